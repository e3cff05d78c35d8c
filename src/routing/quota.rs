//! The number of leases of each shard, on a node that limits it.
//!
//! A lease is counted before it is granted, so a shard never has too many. The thread that reports
//! its end takes it off again. Leases are counted by slot, or by key under [`Routing::Ranges`], so
//! that a split can divide them.
//!
//! # Slots
//!
//! Each slot has a word, `[allowance : 32 | leases : 32]`. The *allowance* is the part of the
//! shard's limit that is lent to the slot. A shard's [`Quota`] counts it as taken, and recalls all
//! allowances before it refuses a lease.
//!
//! | allowance | the quota counts | `leases` is changed |
//! |---|---|---|
//! | 0 | `leases` | under the lock of the quota |
//! | `leases` or more | the allowance | by a CAS, within the allowance, without a lock |
//!
//! An allowance changes under the lock of the quota, by a read-modify-write of the same word. If
//! the CAS of a grant or an end comes first, the recall reads its result. If the recall comes
//! first, that CAS fails, and its thread takes the lock. All changes are acquire-release, so the
//! end that frees capacity comes before the grant that takes it.
//!
//! A quota is locked under the read lock of the map. A split holds the write lock, recalls the
//! allowances, and adds up the slots of each new shard. So no count goes to a record that is being
//! replaced.

use std::hash::Hash;

use super::map::{LeasesPerKey, QuotaCounts};
use super::{KeyRouter, NodeRoutes, RoutedShard, Routing, ShardMap, Span};
use crate::sync::shrink::shrink;
use crate::sync::{AtomicU64, Ordering};
use crate::types::Key;

const LEASES: u64 = u32::MAX as u64;

/// The calls that may take the lock of a quota.
///
/// Only [`NodeRoutes::new`] refers to these pointers. So a program without a node does not link the
/// functions, although each grant has a branch that leads to them.
#[derive(Debug)]
pub(super) struct LockedCounts {
    count_key: fn(KeyRouter<'_>, Key, usize) -> bool,
    uncount_key: fn(KeyRouter<'_>, Key),
    count_position: fn(&NodeRoutes, &[u8], usize) -> bool,
    uncount_position: fn(&NodeRoutes, &[u8]),
}

pub(super) static LOCKED_COUNTS: LockedCounts = LockedCounts {
    count_key,
    uncount_key,
    count_position,
    uncount_position,
};

fn count_key(router: KeyRouter<'_>, key: Key, over: usize) -> bool {
    let mut pin = if router.needs_name(key) {
        router.names.hold(key)
    } else {
        None
    };
    let is_counted = router.at(key, None, move |position| {
        router.add(position, over, &mut |counts| {
            counts.by_key.entry(key).or_insert((0, pin.take())).0 += 1;
        })
    });
    is_counted == Some(true)
}

fn uncount_key(router: KeyRouter<'_>, key: Key) {
    router.at(key, None, |position| {
        router.remove(position, &|counts| take_off(&mut counts.by_key, &key));
    });
}

fn count_position(routes: &NodeRoutes, position: &[u8], over: usize) -> bool {
    if let Some((_, slot)) = routes.slot_at(position)
        && slot.count_fast()
    {
        return true;
    }
    routes.add(position, over, &mut |counts| {
        counts.by_bytes.entry(position.into()).or_default().0 += 1;
    })
}

fn uncount_position(routes: &NodeRoutes, position: &[u8]) {
    if let Some((_, slot)) = routes.slot_at(position)
        && slot.uncount_fast()
    {
        return;
    }
    routes.remove(position, &|counts| take_off(&mut counts.by_bytes, position));
}

/// The word of a slot.
#[derive(Clone, Copy)]
struct QuotaWord<'r>(&'r AtomicU64);

impl QuotaWord<'_> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn change(self, new: impl FnMut(u64) -> Option<u64>) -> bool {
        let changed = self.0.try_update(Ordering::AcqRel, Ordering::Relaxed, new);
        changed.is_ok()
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn count_fast(self) -> bool {
        self.change(|word| (word & LEASES < word >> u32::BITS).then(|| word + 1))
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn uncount_fast(self) -> bool {
        self.change(|word| (word > LEASES && word & LEASES > 0).then(|| word - 1))
    }

    /// Ends the allowance. Returns it, and the leases.
    fn recall(self) -> (usize, usize) {
        let word = self.0.fetch_and(LEASES, Ordering::AcqRel);
        ((word >> u32::BITS) as usize, (word & LEASES) as usize)
    }
}

/// Takes one off the count of that key. False if it has none.
fn take_off<K, Q, V>(tally: &mut LeasesPerKey<K, V>, key: &Q) -> bool
where
    K: Hash + Eq + std::borrow::Borrow<Q>,
    Q: Hash + Eq + ?Sized,
{
    let Some((count, _)) = tally.get_mut(key) else {
        return false;
    };
    debug_assert!(*count > 0, "a key without leases is removed");
    *count -= 1;
    if *count == 0 {
        tally.remove(key);
        shrink(tally);
    }
    true
}

/// Adds to the quota of that position, whatever its limit.
fn move_count<R>(
    map: &ShardMap,
    at: &[u8],
    count: usize,
    note: impl FnOnce(&mut QuotaCounts) -> R,
) {
    if let Some(record) = map.find(at) {
        let counts = &mut *record.quota.lock();
        counts.taken += count;
        note(counts);
    }
}

impl NodeRoutes {
    /// `None` if the node has no such slot, or no limit.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn slot_count(&self, slot: u32) -> Option<QuotaWord<'_>> {
        self.slot_counts.get(slot as usize).map(QuotaWord)
    }

    /// Counts one more lease of the key, if its slot has an allowance for it.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn count_fast(&self, key: Key) -> bool {
        let slot = self.slot_count(self.routing.slot(key));
        slot.is_some_and(QuotaWord::count_fast)
    }

    /// Takes a lease of the key off the count, if its slot has an allowance.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn uncount_fast(&self, key: Key) -> bool {
        let slot = self.slot_count(self.routing.slot(key));
        slot.is_some_and(QuotaWord::uncount_fast)
    }

    /// Counts a lock that has no key, at a position as [`ShardMap::find`] takes it. A split leaves
    /// it with the shard of that position. False if the shard would go above its limit by more than
    /// `over`, or there is no shard. Always true on a node without a limit.
    pub(crate) fn count_at(&self, position: &[u8], over: usize) -> bool {
        self.limit.is_none() || (self.locked_counts.count_position)(self, position, over)
    }

    /// Takes a lock off the count that [`count_at`](Self::count_at) has counted.
    pub(crate) fn uncount_at(&self, position: &[u8]) {
        if self.limit.is_some() {
            (self.locked_counts.uncount_position)(self, position);
        }
    }

    fn slot_at(&self, position: &[u8]) -> Option<(u32, QuotaWord<'_>)> {
        let number = u32::from_be_bytes(position.try_into().ok()?);
        Some((number, self.slot_count(number)?))
    }

    /// Counts one more under the lock of the quota. `note` counts it by key, if the node has no
    /// slots.
    #[inline(never)]
    fn add(&self, position: &[u8], over: usize, note: &mut dyn FnMut(&mut QuotaCounts)) -> bool {
        let map = self.map();
        let (Some(record), Some(limit)) = (map.find(position), self.limit) else {
            return false;
        };
        let counts = &mut *record.quota.lock();
        if counts.taken >= limit {
            for slot in counts
                .lent
                .drain(..)
                .filter_map(|number| self.slot_count(number))
            {
                let (allowance, leases) = slot.recall();
                counts.taken -= allowance - leases;
            }
        }
        if counts.taken >= limit.saturating_add(over) {
            return false;
        }
        counts.taken += 1;
        let Some((number, slot)) = self.slot_at(position) else {
            note(counts);
            return true;
        };
        let (allowance, before) = slot.recall();
        counts.taken -= allowance.saturating_sub(before);
        let leases = before + 1;
        let mut lent = 0;
        // A shard above its limit lends nothing: the end of a lease frees no capacity there.
        if let Some(free) = limit.checked_sub(counts.taken) {
            let slots = record.span.as_slots().map_or(1, |slots| slots.len());
            let more = (free / slots).min(u32::MAX as usize - leases);
            counts.taken += more;
            if allowance == 0 {
                counts.lent.push(number);
            }
            lent = leases + more;
        }
        let word = (lent as u64) << u32::BITS | leases as u64;
        slot.0.store(word, Ordering::Release);
        true
    }

    /// Takes one off under the lock of the quota. `take_off` does that by key, if the node has no
    /// slots.
    #[inline(never)]
    fn remove(&self, position: &[u8], take_off: &dyn Fn(&mut QuotaCounts) -> bool) {
        let map = self.map();
        let Some(record) = map.find(position) else {
            return;
        };
        let counts = &mut *record.quota.lock();
        let is_freed = match self.slot_at(position) {
            // Another thread may have lent to the slot since.
            Some((_, slot)) => {
                !slot.uncount_fast() && slot.change(|word| (word & LEASES > 0).then(|| word - 1))
            }
            None => take_off(counts),
        };
        counts.taken -= usize::from(is_freed);
    }

    /// Recalls the allowances of the record's slots, and counts their leases anew.
    fn add_up(&self, record: &RoutedShard) {
        let slots = record.span.as_slots().unwrap_or_default();
        let slots = slots.filter_map(|slot| self.slot_count(slot));
        *record.quota.lock() = QuotaCounts {
            taken: slots.map(|slot| slot.recall().1).sum(),
            ..QuotaCounts::default()
        };
    }

    /// Counts the leases of all records that overlap the span anew.
    #[inline(never)]
    fn add_up_all(&self, map: &ShardMap, span: &Span) {
        for record in map.overlapping(span) {
            self.add_up(record);
        }
    }

    /// Forgets what was counted in a shard that has no leases. The caller holds the write lock of
    /// the map.
    pub(crate) fn clear_count(&self, record: &RoutedShard) {
        let slots = record.span.as_slots().unwrap_or_default();
        for slot in slots.filter_map(|slot| self.slot_count(slot)) {
            slot.0.store(0, Ordering::Release);
        }
        if self.limit.is_some() {
            *record.quota.lock() = QuotaCounts::default();
        }
    }
}

impl KeyRouter<'_> {
    /// Counts one more lease of the key. False if its shard is full, or it has none. The node has a
    /// limit.
    #[inline(never)]
    pub(crate) fn count(self, key: Key) -> bool {
        self.count_fast(key) || self.count_over(key, 0)
    }

    /// Counts one more lease of the key. False if it has no shard, or if that would go above its
    /// limit by more than `over` leases.
    #[inline(never)]
    pub(crate) fn count_over(self, key: Key, over: usize) -> bool {
        (self.locked_counts.count_key)(self, key, over)
    }

    /// Takes a lease of the key off the count.
    #[inline]
    pub(crate) fn uncount(self, key: Key) {
        if !self.uncount_fast(key) {
            self.uncount_slow(key);
        }
    }

    #[cold]
    #[inline(never)]
    fn uncount_slow(self, key: Key) {
        (self.locked_counts.uncount_key)(self, key);
    }

    /// Moves the counts of the `old` records, which were within `whole` or reached into it, to
    /// those that have their keys now.
    pub(crate) fn recount(self, map: &ShardMap, whole: &Span, old: &[RoutedShard]) {
        if self.limit.is_none() {
            return;
        }
        if self.routing != Routing::Ranges {
            // A closed record may have been cut, and its other parts have new quotas too.
            if let (Some(first), Some(last)) = (old.first(), old.last()) {
                self.add_up_all(map, &first.span);
                self.add_up_all(map, &last.span);
            }
            self.add_up_all(map, whole);
            return;
        }
        for record in old {
            let old = std::mem::take(&mut *record.quota.lock());
            for (key, count) in old.by_key {
                self.at(key, None, |position| {
                    move_count(map, position, count.0, |counts| {
                        counts.by_key.insert(key, count)
                    });
                });
            }
            for (position, count) in old.by_bytes {
                move_count(map, &position, count.0, |counts| {
                    counts.by_bytes.insert(position.clone(), count)
                });
            }
        }
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
