//! The state that a cut has read of one shard, before it is compared with the image.

use std::collections::{BTreeMap, BTreeSet};

use super::delta::{HolderChange, RecordName};
use super::image::Image;
use super::row::KeyRow;
use crate::checkpoint::SavedRange;
use crate::engine::seam::NotedHolder;
use crate::queue::LockName;
use crate::sync::MODELLED;
use crate::types::{Key, Timestamp};

/// A cut reads no further shard, key or space once its sections take about this many bytes.
pub(super) const SIZE: usize = if MODELLED { 1 } else { 400 << 10 };

/// See the head of this file.
#[derive(Debug, Default)]
pub(super) struct Reading {
    /// Sorted up to `sorted`, since a round reads its keys in order. The records add others, and
    /// the last row of a key counts.
    pub(super) rows: Vec<(Key, KeyRow)>,
    pub(super) sorted: usize,
    pub(super) ranges: BTreeMap<LockName, Option<SavedRange>>,
    /// Those of the ranges that are over, and that an end in this section frees.
    pub(super) freed_ranges: BTreeSet<LockName>,
    /// The sessions and the guards that have or had one of these locks.
    pub(super) holders: BTreeMap<RecordName, Touched>,
    /// The keys that the records have read, and whose other holders are not among these yet.
    pub(super) unwatched: Vec<Key>,
    /// Those of the records.
    pub(super) changes: Vec<HolderChange>,
}

#[derive(Debug, Default)]
pub(super) struct Touched {
    /// Set if a note or a lease has named it.
    pub(super) core: Option<NotedHolder>,
    /// In any order, and with duplicates.
    pub(super) keys: Vec<Key>,
    /// The leases that a queue holds for a session.
    pub(super) leases: BTreeSet<LockName>,
    /// The shard has a record of it.
    pub(super) is_recorded: bool,
}

impl Reading {
    /// Whether it has nothing to compare with the image.
    #[inline]
    pub(super) fn has_only_operations(&self) -> bool {
        self.rows.is_empty()
            && self.ranges.is_empty()
            && self.holders.is_empty()
            && self.changes.is_empty()
    }

    #[inline]
    pub(super) fn row(&self, key: Key) -> Option<&KeyRow> {
        let at = self.rows[..self.sorted].binary_search_by_key(&key, |(own, _)| *own);
        Some(&self.rows[at.ok()?].1)
    }

    pub(super) fn sort(&mut self) {
        if self.sorted < self.rows.len() && !self.rows.is_sorted_by(|one, next| one.0 < next.0) {
            self.rows.reverse();
            self.rows.sort_by_key(|(key, _)| *key);
            self.rows.dedup_by_key(|(key, _)| *key);
        }
        debug_assert!(
            self.rows.is_sorted_by(|one, next| one.0 < next.0),
            "each key has one row"
        );
        self.sorted = self.rows.len();
    }

    /// The deadline that the cut has read for a lock. The inner `None` says that it is over.
    #[expect(clippy::option_option, reason = "three outcomes")]
    pub(super) fn deadline(&self, lock @ (key, token): LockName) -> Option<Option<Timestamp>> {
        if let Some(range) = self.ranges.get(&lock) {
            return Some(range.as_ref().map(|range| range.remaining.after_origin()));
        }
        Some(self.row(key)?.deadline(token))
    }

    /// Whether the image has the lock once this reading is in it.
    pub(super) fn is_live(&self, lock: LockName, image: &Image) -> bool {
        match self.deadline(lock) {
            // A lease may have a key of the same form as a range.
            Some(None) if !self.ranges.contains_key(&lock) => image.ranges.contains_key(&lock),
            Some(deadline) => deadline.is_some(),
            None => image.deadline(lock).is_some(),
        }
    }

    /// Notes the key for the holders that the image lists for it, and for these `cores`. Returns
    /// the number of those for which it is new.
    pub(super) fn touch(
        &mut self,
        key: Key,
        image: &Image,
        cores: Vec<(RecordName, NotedHolder)>,
    ) -> usize {
        let known = image.holders_of(key).map(|holder| (holder, None));
        let named = cores.into_iter().map(|(holder, core)| (holder, Some(core)));
        let mut count = 0;
        for (holder, core) in known.chain(named) {
            let touched = self.holders.entry(holder).or_default();
            touched.core = core.or(touched.core.take());
            if touched.keys.last() != Some(&key) {
                touched.keys.push(key);
                count += 1;
            }
        }
        count
    }
}
