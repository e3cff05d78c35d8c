//! Spaces on a node.
//!
//! With slots, a space is in the shard of its name, and moves as a whole. With ranges of keys, each
//! position is in the shard of its bytes. A split touches no lock: a range then simply lies in two
//! shards. An export takes the part of it that is in its shard, under the same key and token, and
//! the close of the shard cuts that part off here.
//!
//! A range is granted over several shards if their gates are equal, so that each would give it the
//! same token. No token fits two epochs: it would be below earlier grants in the shard with the
//! higher epoch, or above later grants in the other.
//!
//! Each change of a lock reads the gates and marks of its shards under the lock of the space. An
//! export marks its shard, *then* takes that lock. So a change that has succeeded is in the export.

use super::locks::{OVER, SpaceLockMiss};
use super::{LockedSpace, SpaceCore, SpaceHandler};
use crate::checkpoint::Bounds;
use crate::error::AcquireError;
use crate::queue::{LockName, RangeLock, Waiter};
use crate::routing::{Gate, KeyRouter, NotServed, Routing, ShardState, Span};
use crate::sync::Arc;
use crate::table::Layout;
use crate::types::{Epoch, Interval, Key, Loss, OwnerId, SharedSort, Tick};

/// How often the node asks whether a lock that has left still has its transaction here.
const ROUTE_CHECK: std::time::Duration = std::time::Duration::from_secs(60);

/// The refusal for a part that no shard of this node has ever had.
const UNKNOWN: NotServed = NotServed {
    state: ShardState::Closed,
    epoch: 0,
};

/// The refusal for a key that names no shard.
const UNROUTED: NotServed = NotServed {
    state: ShardState::Unrouted,
    epoch: 0,
};

/// The positions of a span of keys. A span of slots has all positions of its spaces.
#[inline(never)]
pub(super) fn positions_of(span: &Span) -> Interval {
    match span.as_keys() {
        Some(_) => span.positions(),
        None => Interval::all(),
    }
}

/// The gates of the shards that have a part of the interval, and whether they have all of it.
fn gates(routes: KeyRouter<'_>, interval: &Interval) -> (Vec<Gate>, bool) {
    let span = Span::of_positions(interval);
    let map = routes.map();
    let mut gates = vec![];
    let mut next = interval.start.clone();
    for record in map.overlapping(&span) {
        let positions = positions_of(&record.span);
        if positions.start <= next {
            next = positions.end;
        }
        gates.push(record.gate);
    }
    (gates, next >= interval.end)
}

/// The open gate that all shards of the interval have.
#[cold]
fn common_gate(routes: KeyRouter<'_>, interval: &Interval) -> Result<Gate, AcquireError> {
    let (gates, is_covered) = gates(routes, interval);
    let first = *gates.first().ok_or(UNKNOWN)?;
    first.check()?;
    let frozen = first.with_state(ShardState::Frozen);
    if !is_covered || gates.iter().any(|gate| ![first, frozen].contains(gate)) {
        return Err(AcquireError::AcrossShards);
    }
    gates.into_iter().try_for_each(Gate::check)?;
    Ok(first)
}

/// Whether this node answers for a piece of the interval: its shard is open, or frozen and not
/// exported.
#[inline(never)]
fn is_here(routes: KeyRouter<'_>, interval: &Interval) -> bool {
    let map = routes.map();
    let span = Span::of_positions(interval);
    let mut records = map.overlapping(&span);
    records.any(|record| {
        record.gate.state() != ShardState::Closed && record.exported_for == Epoch::NONE
    })
}

/// The gate of the shard in which the interval begins, and whether it ends there too.
fn first_gate(routes: KeyRouter<'_>, interval: &Interval) -> Result<(Gate, bool), NotServed> {
    let mut start = [0; 16];
    let mut end = [0; 16];
    let start = interval.start.bytes(&mut start).unwrap_or_default();
    let map = routes.map();
    let record = map.find(start).ok_or(UNKNOWN)?;
    let is_within = match (record.span.end(), interval.end.bytes(&mut end)) {
        ([], _) => true,
        (last, end) => end.is_some_and(|end| end <= last),
    };
    Ok((record.gate, is_within))
}

/// Fails unless each shard with a part of the interval is open.
fn check_open(routes: KeyRouter<'_>, interval: &Interval) -> Result<(), NotServed> {
    let (first, is_within) = first_gate(routes, interval)?;
    if is_within {
        return first.check();
    }
    let (all, _) = gates(routes, interval);
    all.into_iter().try_for_each(Gate::check)
}

impl<L: Layout> SpaceHandler<'_, L> {
    /// Runs `f` on each space that may have locks in the span, with their names.
    #[inline(never)]
    pub(super) fn in_span(
        self,
        span: &Span,
        f: &mut dyn FnMut(&mut LockedSpace<'_, L>, Vec<LockName>),
    ) {
        let spaces = &self.engine.spaces;
        let positions = positions_of(span);
        let numbers = spaces.regions.spaces_in(span).into_iter();
        for space in numbers.filter_map(|number| spaces.get(number)) {
            self.with_dyn(&space, &mut |locked| {
                let names = if span.as_keys().is_some() {
                    locked.state.table.overlapping(&positions)
                } else {
                    locked.local_locks().map(|(name, _)| name).collect()
                };
                f(locked, names);
                locked.narrow_regions(&positions);
            });
        }
    }

    /// Refuses the waiters of a shard that is closed, and takes its part out of each lock.
    pub(crate) fn evict(self, span: &Span, refusal: NotServed, loss: Loss) {
        let positions = positions_of(span);
        self.in_span(span, &mut |locked, names| {
            for waiter in locked.waiters_in(span) {
                locked.answer(&waiter, Err(refusal.into()));
            }
            locked.notify_holders(&names, loss);
            for name in names {
                let Some(mut lock) = locked.state.table.remove(name) else {
                    continue;
                };
                let mut rest = vec![];
                for interval in lock.intervals() {
                    rest.extend(interval.without(&positions));
                }
                lock.parts = Some(rest);
                lock.is_known_in_part = false;
                if lock.has_left() {
                    locked.report_end(name, &mut lock, loss);
                } else {
                    locked.uncount(&mut lock);
                    locked.count(&mut lock, usize::MAX);
                }
                locked.state.table.insert(name, lock);
            }
        });
    }

    /// Where a lock on that interval begins among the spans.
    pub(crate) fn position_of(self, space: &SpaceCore, interval: &Interval) -> Vec<u8> {
        match self.engine.shards().routes().map(|routes| routes.routing) {
            Some(Routing::Ranges) | None => interval.start.to_vec().unwrap_or_default(),
            Some(slots) => slots.slot(space.name).to_be_bytes().to_vec(),
        }
    }

    /// The span of the shards that may have a piece of a lock on that interval.
    pub(crate) fn extent_of(self, space: &SpaceCore, interval: &Interval) -> Option<Span> {
        Some(match self.engine.shards().routes()?.routing {
            Routing::Ranges => Span::of_positions(interval),
            slots => slots.slot(space.name).into(),
        })
    }

    /// Where the lock begins, with the span that it covers if the node routes by ranges.
    pub(in crate::engine) fn route_of(
        self,
        space: &SpaceCore,
        name: LockName,
    ) -> Option<(Vec<u8>, Option<Span>)> {
        let is_by_range = self.engine.shards().routes()?.routing == Routing::Ranges;
        if !is_by_range {
            return Some((self.position_of(space, &Interval::all()), None));
        }
        let whole = self.with(space, |locked| Some(locked.get(name)?.whole.clone()))?;
        Some((
            self.position_of(space, &whole),
            Some(Span::of_positions(&whole)),
        ))
    }

    /// The bounds of a lock with the same key and a higher token: an upgrade may have replaced that
    /// one. Takes time in the number of the space's locks.
    #[cold]
    pub(crate) fn span_of_later(self, name: LockName) -> Option<Span> {
        let (key, token) = name;
        let space = self.of(key)?;
        self.with(&space, |locked| {
            locked.ranges()?;
            let mut locks = locked.state.table.locks();
            let (_, later) = locks.find(|((own, later), _)| *own == key && *later > token)?;
            Some(Span::of_positions(&later.whole))
        })
    }

    /// The tick at which the first own term of the lock's shards ends.
    #[inline(never)]
    pub(in crate::engine) fn term_of(self, space: &SpaceCore, name: LockName) -> Tick {
        self.with(space, |locked| {
            let lock = locked.get(name);
            locked.term_over(lock.map_or(&[], RangeLock::intervals))
        })
    }

    /// Whether a lease, or a local piece of a lock in a space, is in a shard that is exported.
    pub(crate) fn is_piece_exported(self, name: LockName) -> bool {
        match self.of(name.0) {
            Some(space) => matches!(
                self.owned(&space, name, true),
                Err(SpaceLockMiss::NotServed(_))
            ),
            None => self.engine.shards().is_exported(name.0),
        }
    }

    /// Whether this node answers for one of these pieces of a range.
    pub(crate) fn answers_for(self, pieces: &[Interval]) -> bool {
        let routes = self.engine.shards().routes();
        routes.is_some_and(|routes| pieces.iter().any(|piece| is_here(routes, piece)))
    }

    /// Whether the lock is a range with a piece that this node answers for, whatever became of the
    /// others.
    pub(crate) fn has_piece_of(self, name: LockName) -> bool {
        self.of(name.0).is_some_and(|space| {
            self.with(&space, |locked| {
                locked.ranges().is_some()
                    && locked
                        .get(name)
                        .is_some_and(|lock| self.answers_for(lock.intervals()))
            })
        })
    }

    /// The pieces of a range that are not on this node, in their order. `None` if it is over here.
    pub(crate) fn missing_pieces(self, name: LockName) -> Option<Vec<Bounds>> {
        let space = self.of(name.0)?;
        let missing = self.with(&space, |locked| locked.get(name).map(RangeLock::missing))?;
        Some(missing.iter().map(Bounds::of).collect())
    }

    /// Whether the lock is a range of that owner that has a piece here, and has lost another one in
    /// a shard of this node.
    pub(crate) fn is_lost_in_part(self, name: LockName, owner: OwnerId) -> bool {
        self.of(name.0).is_some_and(|space| {
            self.with(&space, |locked| {
                locked.get(name).is_some_and(|lock| {
                    lock.owner == owner && !lock.has_left() && locked.elsewhere(lock).is_err()
                })
            })
        })
    }

    /// Fails unless this node can say which locks that key of the space has.
    #[inline(never)]
    pub(crate) fn check_known(self, space: &SpaceCore, key: Key) -> Result<(), NotServed> {
        self.with(space, |locked| locked.check_known(key))
    }

    /// Fails unless the shards of the interval can give it a token.
    pub(crate) fn check_gates(
        self,
        space: &SpaceCore,
        interval: &Interval,
    ) -> Result<(), AcquireError> {
        self.with(space, |locked| locked.gate(interval).map(drop))
    }

    /// The number of locks and of waiters in the span.
    pub(crate) fn count(self, span: &Span) -> (usize, usize) {
        let mut locks = 0;
        let mut waiters = 0;
        self.in_span(span, &mut |locked, names| {
            locks += names.len();
            waiters += locked.waiters_in(span).len();
        });
        (locks, waiters)
    }
}

impl<L: Layout> LockedSpace<'_, L> {
    fn routes(&self) -> Option<KeyRouter<'_>> {
        self.base.shards().routes()
    }

    pub(super) fn ranges(&self) -> Option<KeyRouter<'_>> {
        self.routes()
            .filter(|routes| routes.routing == Routing::Ranges)
    }

    /// On a node with slots, fails unless the shard of the space is open.
    pub(super) fn check_slot(&self) -> Result<(), NotServed> {
        let slots = self
            .routes()
            .filter(|routes| routes.routing != Routing::Ranges);
        slots.map_or(Ok(()), |routes| routes.gate(self.space.name).check())
    }

    fn check_known(&self, key: Key) -> Result<(), NotServed> {
        let held = self.holders(key)?;
        let lock = held
            .first()
            .and_then(|seen| self.state.table.get((key, seen.contents.token)));
        let interval = match (lock, key.as_position(), self.ranges()) {
            (Some(lock), ..) => lock.intervals().first().unwrap_or(&lock.whole).clone(),
            (None, Some(position), _) => Interval::of_position(position),
            // The key is a hash of its bounds, so the lock may be in any shard.
            (None, None, Some(routes)) if !routes.serves_all_keys() => return Err(UNROUTED),
            (None, None, _) => Interval::all(),
        };
        let gate = match self.ranges() {
            Some(routes) => Some(first_gate(routes, &interval)?.0),
            None => self.routes().map(|routes| routes.gate(self.space.name)),
        };
        let intervals = lock.map_or(std::slice::from_ref(&interval), RangeLock::intervals);
        let term_end = self.term_over(intervals);
        gate.map_or(Ok(()), |gate| self.base.terms().check_read(gate, term_end))
    }

    /// The open gate that gives a lock on the interval its token; none on a manager without a node.
    pub(super) fn gate(&self, interval: &Interval) -> Result<Option<Gate>, AcquireError> {
        let Some(routes) = self.ranges() else {
            let gate = self.routes().map(|routes| routes.gate(self.space.name));
            if let Some(gate) = gate {
                gate.check()?;
            }
            return Ok(gate);
        };
        let (gate, is_within) = first_gate(routes, interval)?;
        gate.check()?;
        if !is_within {
            return common_gate(routes, interval).map(Some);
        }
        Ok(Some(gate))
    }

    /// Counts a lock for the limit of the shard in which it begins, unless it is counted. False if
    /// that shard would go above its limit by more than `over`.
    pub(super) fn count(&self, lock: &mut RangeLock, over: usize) -> bool {
        let limited = self.routes().filter(|routes| routes.limit.is_some());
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
        if let Some(position) = lock.counted_at.take()
            && let Some(routes) = self.routes()
        {
            routes.uncount_at(&position);
        }
    }

    /// Fails unless the lock is here, in open shards.
    pub(super) fn check_served(&self, lock: &RangeLock) -> Result<(), SpaceLockMiss> {
        self.check_slot().map_err(SpaceLockMiss::NotServed)?;
        if lock.has_left() {
            return Err(self.elsewhere(lock)?.map_or(OVER, SpaceLockMiss::NotServed));
        }
        let Some(routes) = self.ranges() else {
            return Ok(());
        };
        for part in lock.intervals() {
            if !part.is_empty() {
                check_open(routes, part).map_err(SpaceLockMiss::NotServed)?;
            }
        }
        Ok(())
    }

    /// Fails unless the lock is here for its holder, which is served until the export.
    pub(super) fn check_for_holder(&self, lock: &RangeLock) -> Result<(), SpaceLockMiss> {
        match self.check_served(lock) {
            Err(SpaceLockMiss::NotServed(refusal)) if !self.is_exported(lock) => {
                let is_here = refusal.state == ShardState::Frozen && !lock.has_left();
                if is_here { Ok(()) } else { Err(OVER) }
            }
            checked => checked,
        }
    }

    /// Whether a shard with a local piece of the lock is marked as exported. If no piece is left,
    /// any shard of the lock counts.
    #[inline(never)]
    pub(super) fn is_exported(&self, lock: &RangeLock) -> bool {
        if lock.has_left() {
            return self.is_exported_in(&lock.whole);
        }
        lock.intervals()
            .iter()
            .any(|interval| self.is_exported_in(interval))
    }

    pub(super) fn is_exported_in(&self, interval: &Interval) -> bool {
        let shards = self.base.shards();
        let Some(routes) = self.ranges() else {
            return shards.is_exported(self.space.name);
        };
        if !shards.has_exported() {
            return false;
        }
        let map = routes.map();
        let span = Span::of_positions(interval);
        map.overlapping(&span)
            .any(|record| record.exported_for > Epoch::NONE)
    }

    /// The tick at which the first own term of the shards with these intervals ends.
    #[inline]
    pub(super) fn term_over(&self, intervals: &[Interval]) -> Tick {
        if self.base.time.has_shard_terms() {
            self.term_over_slow(intervals)
        } else {
            Tick::ENDLESS
        }
    }

    #[inline(never)]
    fn term_over_slow(&self, intervals: &[Interval]) -> Tick {
        let Some(routes) = self.routes() else {
            return Tick::ENDLESS;
        };
        if routes.routing != Routing::Ranges {
            return routes.term_of(self.space.name).unwrap_or(Tick::ENDLESS);
        }
        let map = routes.map();
        let mut end = Tick::ENDLESS;
        for interval in intervals {
            let span = Span::of_positions(interval);
            for record in map.overlapping(&span) {
                if record.gate.state() != ShardState::Closed {
                    end = end.min(record.term());
                }
            }
        }
        end
    }

    /// Why a part of the lock is not on this node, if there is one. Fails if its shard is here:
    /// then that part has ended elsewhere, and another owner may have had it.
    pub(super) fn elsewhere(&self, lock: &RangeLock) -> Result<Option<NotServed>, SpaceLockMiss> {
        let (Some(routes), Some(_)) = (self.ranges(), &lock.parts) else {
            return Ok(None);
        };
        let missing = lock.missing();
        if missing.iter().any(|part| is_here(routes, part)) {
            return Err(OVER);
        }
        for part in missing.iter().rev() {
            let (gates, _) = gates(routes, part);
            for gate in gates.iter().rev() {
                if let Err(refusal) = gate.check() {
                    return Ok(Some(refusal));
                }
            }
        }
        Ok(Some(UNKNOWN))
    }

    /// Keeps the bounds of an exported lock whose copy has expired, while its transaction is here.
    /// Its next node may have renewed it, so it counts as moved. False for any other lock.
    pub(super) fn keep_route(&mut self, name: LockName) -> bool {
        let until = self.base.time.after(self.thread.tick, ROUTE_CHECK);
        let is_needed = until > self.thread.tick
            && self.get(name).is_some_and(|lock| {
                self.is_exported(lock) && (self.has_transaction)(lock.owner, lock.transaction)
            });
        if !is_needed {
            return false;
        }
        self.leave_route(name, Loss::Expired, until);
        true
    }

    /// Ends the local pieces of a lock, and keeps its bounds until that tick.
    #[inline(never)]
    fn leave_route(&mut self, name: LockName, loss: Loss, until: Tick) {
        let Some(mut lock) = self.state.table.remove(name) else {
            return;
        };
        if !lock.has_left() {
            self.report_end(name, &mut lock, loss);
        }
        lock.parts = Some(vec![]);
        lock.deadline = until;
        self.state.table.insert(name, lock);
    }

    #[inline(never)]
    fn waiters_in(&self, span: &Span) -> Vec<Arc<Waiter>> {
        let positions = positions_of(span);
        let mut waiters = vec![];
        for (waiter, ask) in self.state.table.waiters() {
            if ask.interval.starts_in(&positions) || ask.interval.within(&positions).is_some() {
                waiters.push(Arc::clone(waiter));
            }
        }
        // In an order that is the same in each run.
        waiters.order_by_key(|waiter| waiter.number());
        waiters
    }

    /// Makes the transactions of these locks validate them, and sets their signals.
    pub(super) fn notify_holders(&mut self, names: &[LockName], loss: Loss) {
        for &name in names {
            if let Some(lock) = self.state.table.get_mut(name) {
                drop(self.base.interventions.begin(lock.owner, name.0));
                self.thread
                    .signal_loss(&std::mem::take(&mut lock.watches), loss);
            }
        }
    }
}
