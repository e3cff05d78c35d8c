//! The locks of spaces in snapshots, checkpoints and exports.
//!
//! # Checkpoints of formats 1 to 3
//!
//! These have a position or a range as a lease of its key, and not the bounds of a range. A raw key
//! of the user's may have the same form. So such a lease is restored into the table, and noted as a
//! *stray*. It moves into its space when that is first named. A range then covers the whole space,
//! so that it excludes all that it did.

use super::shards::positions_of;
use super::{LockedSpace, SpaceHandler, contents};
use crate::checkpoint::{Bounds, SavedRange};
use crate::clock::limits::LONGEST_TTL;
use crate::engine::SeenLease;
use crate::engine::seam::RangeChange;
use crate::engine::ticks::nanos;
use crate::queue::{LockName, RangeLock};
use crate::routing::Span;
use crate::snapshot::{HolderSnapshot, KeySnapshot, SpaceRange, WaiterSnapshot};
use crate::table::Layout;
use crate::types::{FencingToken, Interval, Key, Loss, SharedSort, SlabMap, Tick, Timestamp};

impl<L: Layout> SpaceHandler<'_, L> {
    /// All live locks. Each space is read at one moment.
    pub(crate) fn all_live(self) -> Vec<SeenLease> {
        let mut all = vec![];
        self.with_each(&mut |locked| {
            for (name, lock) in locked.local_locks() {
                all.push(SeenLease::plain(contents(name, lock)));
            }
        });
        all
    }

    /// Adds a snapshot of each position and range that is locked or waited for.
    pub(in crate::engine) fn snapshot(self, keys: &mut SlabMap<Key, KeySnapshot>) {
        self.with_each(&mut |locked| locked.snapshot(keys));
    }

    /// The locks for a checkpoint, sorted. Their times count from the clock reading `now`.
    pub(in crate::engine) fn save(self, now: Timestamp) -> Vec<SavedRange> {
        let mut saved = vec![];
        self.with_each(&mut |locked| {
            for (name, lock) in locked.local_locks() {
                saved.push(locked.save(name, lock, now));
            }
        });
        saved.order_by_key(SavedRange::name);
        saved
    }

    /// The locks for the export of a frozen shard, sorted, each with its part that is in the shard.
    pub(crate) fn export(self, span: &Span, now: Timestamp) -> Vec<SavedRange> {
        let mut saved = vec![];
        let positions = positions_of(span);
        self.in_span(span, &mut |locked, names| {
            locked.notify_holders(&names, Loss::Moved);
            for name in names {
                let Some(lock) = locked.get(name) else {
                    continue;
                };
                let mut range = locked.save(name, lock, now);
                range.parts.clear();
                for interval in lock.intervals() {
                    if let Some(part) = interval.within(&positions)
                        && part != lock.whole
                    {
                        range.parts.push(Bounds::of(&part));
                    }
                }
                saved.push(range);
            }
        });
        saved.order_by_key(SavedRange::name);
        saved
    }

    /// Whether a shard with that span could have had the lock.
    pub(crate) fn fits(self, span: &Span, saved: &SavedRange) -> bool {
        let number = Key::space(saved.space, &self.engine.seed);
        let is_inside = if let Some(slots) = span.as_slots()
            && let Some(routes) = self.engine.shards().routes()
        {
            saved.parts.is_empty() && slots.contains(&routes.routing.slot(saved.space))
        } else {
            let positions = positions_of(span);
            saved
                .intervals()
                .iter()
                .all(|part| part.within(&positions).as_ref() == Some(part))
        };
        is_inside && saved.key.space_of_lock() == Some(number)
    }

    /// Adds a saved lock with that deadline. If this node has another part of it, the two become
    /// one lock.
    pub(in crate::engine) fn restore(self, saved: &SavedRange, deadline: Tick) {
        self.with(&self.open(saved.space), |locked| {
            let mut lock = RangeLock {
                is_numeric: saved.is_numeric,
                parts: (!saved.parts.is_empty()).then(|| saved.intervals()),
                was_transferred: saved.was_transferred,
                ..RangeLock::new(saved.owner, saved.mode, saved.bounds.interval(), deadline)
            };
            for part in lock.intervals() {
                locked.add_region(part);
            }
            match locked.state.table.remove(saved.name()) {
                Some(mut other) if !other.has_left() => {
                    join(&mut other, &lock);
                    locked.state.table.insert(saved.name(), other);
                }
                left => {
                    lock.transaction = left.map_or(0, |old| old.transaction);
                    locked.begin(saved.name(), lock);
                }
            }
            locked.note_present(saved.name(), || RangeChange::Restored);
        });
    }

    /// Notes a restored lease, if it may be the lock of a space; see the head of this file.
    pub(in crate::engine) fn note_stray(self, key: Key) {
        if let Some(number) = key.space_of_lock() {
            let mut stripe = self.engine.spaces.stripe(number);
            stripe.strays.entry(number).or_default().push(key);
        }
    }

    /// Moves the strays of a space into it; see the head of this file. The caller has postponed
    /// wakers.
    #[cold]
    #[inline(never)]
    pub(super) fn adopt_strays(self, locked: &mut LockedSpace<'_, L>) {
        for key in std::mem::take(&mut locked.state.strays) {
            let leases = self.engine.leases().revoke(key, locked.now);
            let interval = key
                .as_position()
                .map_or_else(Interval::all, Interval::of_position);
            for SeenLease { contents, mode, .. } in leases {
                let lock =
                    RangeLock::new(contents.owner, mode, interval.clone(), contents.deadline);
                locked.begin((key, contents.token), lock);
            }
        }
    }
}

/// Adds another part of the same lock. Its holder was promised the deadline and the mode of each.
fn join(lock: &mut RangeLock, other: &RangeLock) {
    let mut parts = [lock.intervals(), other.intervals()].concat();
    parts.order();
    lock.parts = Some(parts);
    if lock.missing().is_empty() && lock.whole == other.whole {
        lock.parts = None;
    }
    lock.mode = lock.mode.join(other.mode);
    lock.deadline = lock.deadline.max(other.deadline);
    lock.was_transferred |= other.was_transferred;
}

impl<L: Layout> LockedSpace<'_, L> {
    #[inline(never)]
    pub(super) fn save(&self, name: LockName, lock: &RangeLock, now: Timestamp) -> SavedRange {
        let (key, token) = name;
        let parts = lock.parts.as_deref().unwrap_or_default();
        let remaining = self.base.time.nanos_until(lock.deadline, now);
        SavedRange {
            space: self.space.name,
            key,
            owner: lock.owner,
            token,
            mode: lock.mode,
            remaining: remaining.min(nanos(LONGEST_TTL)),
            is_numeric: lock.is_numeric,
            was_transferred: lock.was_transferred,
            bounds: Bounds::of(&lock.whole),
            parts: parts.iter().map(Bounds::of).collect(),
        }
    }

    /// The snapshot of a position or range among `keys`, which is added if there is none.
    #[inline(never)]
    fn snapshot_of<'k>(
        &self,
        keys: &'k mut SlabMap<Key, KeySnapshot>,
        key: Key,
        interval: &Interval,
        is_numeric: bool,
    ) -> &'k mut KeySnapshot {
        keys.entry(key).or_insert_with(|| KeySnapshot {
            key,
            name: None,
            range: Some(SpaceRange::new(self.space.name, interval, is_numeric)),
            holders: vec![],
            waiters: vec![],
            delayed: None,
            limit: None,
        })
    }

    fn snapshot(&self, keys: &mut SlabMap<Key, KeySnapshot>) {
        for ((key, token), lock) in self.local_locks() {
            let found = self.snapshot_of(keys, key, &lock.whole, lock.is_numeric);
            found.holders.push(HolderSnapshot {
                owner: lock.owner,
                token: FencingToken::granted(token),
                mode: lock.mode,
                entries: 1,
                age: lock
                    .granted
                    .map(|granted| self.now.saturating_duration_since(granted)),
                remaining: self.base.time.until(lock.deadline, self.now),
                in_session: false,
                permits: 0,
                value: None,
            });
        }
        let mut waiters: Vec<_> = self.state.table.waiters().collect();
        waiters.order_by_key(|(waiter, ask)| (!ask.passes, waiter.number()));
        for (waiter, ask) in waiters {
            let found = self.snapshot_of(keys, waiter.key(), &ask.interval, ask.is_numeric);
            found.waiters.push(WaiterSnapshot {
                owner: waiter.request.plain.owner,
                mode: ask.mode,
                age: self.now.saturating_duration_since(waiter.since),
                upgrades: waiter.request.upgrade.is_some(),
                permits: 0,
            });
        }
    }
}
