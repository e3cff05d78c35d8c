//! Spaces on a node.
//!
//! With slots, a space is in the shard of its name, and moves as a whole. With ranges of keys, each position is in the
//! shard of its bytes. A range is granted within one shard, since its token has that shard's epoch. A split touches no
//! lock: a range then simply lies in two shards. An export takes the part of it that is in its shard, under the same key
//! and token, and the close of the shard cuts that part off here.
//!
//! Each change of a lock reads the gates under the lock of the space. A freeze closes the gate, *then* takes that lock. So
//! a change that has succeeded is in the export.

use super::locks::{Gone, OVER};
use super::{LockedSpace, SpaceHandler};
use crate::error::AcquireError;
use crate::queue::{LockName, RangeLock, Waiter};
use crate::routing::{Gate, NotServed, Routes, Routing, ShardState, Span};
use crate::sync::Arc;
use crate::table::Layout;
use crate::types::{Interval, Loss, Point};

/// Of a part that no shard of this node has ever had.
const UNKNOWN: NotServed = NotServed {
    state: ShardState::Closed,
    epoch: 0,
};

/// The positions of a span of keys. A span of slots has all positions of its spaces.
pub(super) fn positions_of(span: &Span) -> Interval {
    match span.as_keys() {
        Some(_) => span.positions(),
        None => Interval::all(),
    }
}

/// The gates of the shards that have a part of the interval, and whether they have all of it.
fn gates(routes: &Routes, interval: &Interval) -> (Vec<Gate>, bool) {
    let bytes = |point: &Point| point.to_vec().unwrap_or_default();
    let span = Span::keys(bytes(&interval.start), bytes(&interval.end));
    let (map, mut gates, mut next) = (routes.map(), vec![], interval.start.clone());
    for record in map.overlapping(&span) {
        let positions = positions_of(&record.span);
        if positions.start <= next {
            next = positions.end;
        }
        gates.push(record.gate);
    }
    (gates, next >= interval.end)
}

/// The gate of the shard in which the interval begins, and whether it ends there too.
fn first_gate(routes: &Routes, interval: &Interval) -> Result<(Gate, bool), NotServed> {
    let (mut start, mut end) = ([0; 16], [0; 16]);
    let (start, map) = (
        interval.start.bytes(&mut start).unwrap_or_default(),
        routes.map(),
    );
    let record = map.find(start).ok_or(UNKNOWN)?;
    let is_within = match (record.span.end(), interval.end.bytes(&mut end)) {
        ([], _) => true,
        (last, end) => end.is_some_and(|end| end <= last),
    };
    Ok((record.gate, is_within))
}

impl<L: Layout> SpaceHandler<'_, L> {
    /// Runs `f` on each space that may have locks in the span, with their names.
    pub(super) fn in_span(
        self,
        span: &Span,
        mut f: impl FnMut(&mut LockedSpace<'_, L>, Vec<LockName>),
    ) {
        let (spaces, positions) = (&self.engine.spaces, positions_of(span));
        let numbers = spaces.regions.spaces_in(span).into_iter();
        for space in numbers.filter_map(|it| spaces.get(it)) {
            self.with(&space, |locked| {
                let names = if span.as_keys().is_some() {
                    locked.state.table.overlapping(&positions)
                } else {
                    let here = locked.state.table.locks().filter(|it| !it.1.has_left());
                    here.map(|it| it.0).collect()
                };
                f(locked, names);
                locked.narrow_regions(&positions);
            });
        }
    }

    /// Refuses the waiters of a shard whose gate is closed, and has the transactions look at their locks there.
    pub(in crate::engine) fn freeze(self, span: &Span, refusal: NotServed) {
        self.in_span(span, |locked, names| locked.freeze(span, &names, refusal));
    }

    /// The same, and takes the shard's part out of each lock.
    pub(in crate::engine) fn evict(self, span: &Span, refusal: NotServed) {
        let positions = positions_of(span);
        self.in_span(span, |locked, names| {
            locked.freeze(span, &names, refusal);
            for name in names {
                let Some(mut lock) = locked.state.table.remove(name) else {
                    continue;
                };
                let rest = lock
                    .intervals()
                    .iter()
                    .flat_map(|it| it.without(&positions));
                (lock.parts, lock.is_known_in_part) = (Some(rest.collect()), false);
                if lock.has_left() {
                    locked.report_end(name, &mut lock, Loss::Moved);
                } else {
                    locked
                        .thread
                        .signal_loss(&std::mem::take(&mut lock.watches), Loss::Moved);
                    locked.uncount(&mut lock);
                    locked.count(&mut lock, usize::MAX);
                }
                locked.state.table.insert(name, lock);
            }
        });
    }

    /// The number of locks and of waiters in the span.
    pub(crate) fn count(self, span: &Span) -> (usize, usize) {
        let (mut locks, mut waiters) = (0, 0);
        self.in_span(span, |locked, names| {
            locks += names.len();
            waiters += locked.waiters_in(span).len();
        });
        (locks, waiters)
    }
}

impl<L: Layout> LockedSpace<'_, L> {
    fn routes(&self) -> Option<&Routes> {
        Some(self.engine.shards().node()?.routes)
    }

    pub(super) fn ranges(&self) -> Option<&Routes> {
        self.routes().filter(|it| it.routing == Routing::Ranges)
    }

    /// On a node with slots, fails unless the shard of the space is open.
    pub(super) fn check_slot(&self) -> Result<(), NotServed> {
        let slots = self.routes().filter(|it| it.routing != Routing::Ranges);
        slots.map_or(Ok(()), |routes| routes.gate(self.space.name).check())
    }

    /// The open gate that gives a lock on the interval its token; none on a plain manager. A waiter `may_straddle`
    /// shards with equal gates: its shard was split during the wait.
    pub(super) fn gate(
        &self,
        interval: &Interval,
        may_straddle: bool,
    ) -> Result<Option<Gate>, AcquireError> {
        let Some(routes) = self.ranges() else {
            let gate = self.routes().map(|routes| routes.gate(self.space.name));
            gate.map(Gate::check).transpose()?;
            return Ok(gate);
        };
        let (gate, is_within) = first_gate(routes, interval)?;
        gate.check()?;
        let is_one = || {
            let (gates, is_covered) = gates(routes, interval);
            is_covered && gates.iter().all(|other| *other == gate)
        };
        let fits = is_within || may_straddle && is_one();
        fits.then_some(Some(gate)).ok_or(AcquireError::AcrossShards)
    }

    /// Counts a lock for the limit of the shard in which it begins, unless it is counted. False if that shard would go
    /// above its limit by more than `over`.
    pub(super) fn count(&self, lock: &mut RangeLock, over: usize) -> bool {
        let limited = self.routes().filter(|it| it.limit.is_some());
        let (Some(routes), None, [first, ..]) = (limited, &lock.counted_at, lock.intervals())
        else {
            return true;
        };
        let position = match routes.routing {
            Routing::Ranges => first.start.to_vec().unwrap_or_default(),
            slots => slots.slot(self.space.name).to_be_bytes().to_vec(),
        };
        lock.counted_at = routes.count_at(&position, over).then(|| position.into());
        lock.counted_at.is_some()
    }

    pub(super) fn uncount(&self, lock: &mut RangeLock) {
        if let Some((routes, position)) = self.routes().zip(lock.counted_at.take()) {
            routes.uncount_at(&position);
        }
    }

    /// Fails unless the lock is here, in open shards.
    pub(super) fn check_served(&self, lock: &RangeLock) -> Result<(), Gone> {
        self.check_slot().map_err(Gone::NotServed)?;
        if lock.has_left() {
            return Err(self.elsewhere(lock)?.map_or(OVER, Gone::NotServed));
        }
        let Some(routes) = self.ranges() else {
            return Ok(());
        };
        let check = |part| match first_gate(routes, part)? {
            (gate, true) => gate.check(),
            _ => gates(routes, part).0.into_iter().try_for_each(Gate::check),
        };
        let mut parts = lock.intervals().iter().filter(|it| !it.is_empty());
        parts.try_for_each(check).map_err(Gone::NotServed)
    }

    /// Why a part of the lock is not on this node, if there is one. Fails if its shard is open here: then that part has
    /// ended elsewhere, and another owner may have had it.
    pub(super) fn elsewhere(&self, lock: &RangeLock) -> Result<Option<NotServed>, Gone> {
        let Some(routes) = self.ranges().filter(|_| lock.parts.is_some()) else {
            return Ok(None);
        };
        let mut refusal = UNKNOWN;
        for gate in lock.missing().iter().flat_map(|part| gates(routes, part).0) {
            refusal = gate.check().err().ok_or(OVER)?;
        }
        Ok(Some(refusal))
    }

    fn waiters_in(&self, span: &Span) -> Vec<Arc<Waiter>> {
        let positions = positions_of(span);
        let is_in = |it: &Interval| it.starts_in(&positions) || it.within(&positions).is_some();
        let waiters = self
            .state
            .table
            .waiters()
            .filter(|it| is_in(&it.1.interval));
        waiters.map(|it| it.0.clone()).collect()
    }

    fn freeze(&mut self, span: &Span, names: &[LockName], refusal: NotServed) {
        for waiter in self.waiters_in(span) {
            self.answer(&waiter, Err(refusal.into()));
        }
        for (name, lock) in names
            .iter()
            .filter_map(|&it| Some((it, self.state.table.get(it)?)))
        {
            drop(self.engine.interventions.begin(lock.owner, name.0));
        }
    }
}
