//! The number of leases of each shard, on a node that limits it.
//!
//! A lease is counted before it is granted, so a shard never has too many. The thread that reports its end takes it
//! off again. Leases are counted by key, so that a split can divide them. A count changes under the read lock of the
//! map, and a split holds the write lock: no count goes to a record that is being replaced.

use std::collections::HashMap;

use foldhash::fast::RandomState;
use parking_lot::Mutex;

use super::{Record, Routes, ShardMap};
use crate::sync::shrink::shrink;
use crate::types::Key;

#[derive(Debug, Default)]
pub(crate) struct Quota(Mutex<Counts>);

#[derive(Debug, Default)]
struct Counts {
    total: usize,
    by_key: HashMap<Key, usize, RandomState>,
}

impl Counts {
    fn add(&mut self, key: Key, leases: usize) {
        *self.by_key.entry(key).or_default() += leases;
        self.total += leases;
    }
}

impl Routes {
    fn with_counts<R>(&self, key: Key, f: impl FnOnce(&mut Counts) -> R) -> Option<R> {
        self.at(key, None, |position| {
            Some(f(&mut self.map().find(position)?.quota.0.lock()))
        })?
    }

    /// Counts one more lease of the key. False if its shard has `limit` already.
    pub(crate) fn count(&self, key: Key, limit: usize) -> bool {
        let counted = self.with_counts(key, |counts| {
            (counts.total < limit).then(|| counts.add(key, 1))
        });
        // A key without a shard is refused by its gate.
        counted != Some(None)
    }

    /// Takes a lease of the key off the count.
    #[cold]
    #[inline(never)]
    pub(crate) fn uncount(&self, key: Key) {
        self.with_counts(key, |counts| {
            let Some(leases) = counts.by_key.get_mut(&key) else {
                return;
            };
            *leases -= 1;
            counts.total -= 1;
            if *leases == 0 {
                counts.by_key.remove(&key);
                shrink(&mut counts.by_key);
            }
        });
    }

    /// Whether a lease of the key has yet to be taken off the count.
    pub(crate) fn is_counted(&self, key: Key) -> bool {
        let has = |counts: &mut Counts| counts.by_key.contains_key(&key);
        self.limit.is_some() && self.with_counts(key, has) == Some(true)
    }

    /// Moves the counts of records that were replaced to those that have their keys now.
    pub(crate) fn recount(&self, map: &ShardMap, old: Vec<Record>) {
        for (key, leases) in old
            .into_iter()
            .flat_map(|it| it.quota.0.into_inner().by_key)
        {
            self.at(key, None, |position| {
                if let Some(record) = map.find(position) {
                    record.quota.0.lock().add(key, leases);
                }
            });
        }
    }
}
