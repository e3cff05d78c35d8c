//! Rule `gates`: gates, and the sweep that stops the grants of a shard.
//!
//! On a node, a grant reads the gate of its key (`routing/gate.rs`) *after* it has loaded the
//! bucket, and *before* its CAS. The gate gives it its token, or refuses. A closed gate alone is
//! not enough to stop a shard: a thread may have read it long ago. So the thread that closes it
//! then *sweeps* the table. It raises the version of each bucket by one CAS.
//!
//! For each bucket, one of three things happens:
//!
//! 1. The grant makes its CAS first. The sweep's CAS fails, and is retried. The lease is in the
//!    table when the sweep ends.
//! 2. The grant has loaded the bucket, but the sweep's CAS comes first. The grant fails, and reads
//!    the gate again.
//! 3. The grant loads the bucket later. The sweep's CAS has published the closed gate, so the grant
//!    is refused.
//!
//! The third case pairs the sweep's CAS with the acquire in the grant's load. Each later word of
//! that bucket, or of its copies, is published by a thread that has read one of them.
//!
//! An open gate may be replaced by one of a higher epoch without a sweep. A grant that has read the
//! old one succeeds only if no other grant has come to its bucket since. So the tokens of a key
//! still rise.
//!
//! With an index by shard, only the buckets of the shard's keys are swept, and no cells are read
//! (`shard_index.rs`).
//!
//! # Finding the keys
//!
//! After the sweep, a *scan* reads all cells in the order of their memory. That is three times as
//! fast as to follow the chains. But a resize or a rebuild may copy a lease from a cell ahead of
//! the scan to one behind it. So from before the sweep until after the scan, each copy *notes* its
//! key, before it is published.
//!
//! - If the copy began before the sweep of its bucket, the sweep has finished it. So the scan finds
//!   the new cell.
//! - If it began later, it has acquired the sweep's word, and so sees that it has to note the key.
//!
//! The original is freed after the note. So the scan finds the original, or the note is there when
//! the scan ends.

use std::ops::Range;

use scopeguard::guard;

use super::array::Array;
use super::grant::GrantRefusal;
use super::layout::Layout;
use super::local::TableLocal;
use super::shard_index::ShardIndex;
use super::{BucketWord, Table};
use crate::routing::NodeRoutes;
use crate::sync::{AtomicBool, Mutex, Ordering};
use crate::types::{Key, Token};

/// The keys that were copied during a scan.
#[derive(Debug)]
pub(super) struct CopiedKeys {
    is_wanted: AtomicBool,
    keys: Mutex<Vec<Key>>,
}

impl CopiedKeys {
    pub(super) fn new() -> Self {
        Self {
            is_wanted: AtomicBool::new(false),
            keys: Mutex::new(vec![]),
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn add(&self, key: Key) {
        // Relaxed: the sweep publishes it by the word of the bucket.
        if self.is_wanted.load(Ordering::Relaxed) {
            self.add_slow(key);
        }
    }

    #[cold]
    #[inline(never)]
    fn add_slow(&self, key: Key) {
        self.keys.lock().push(key);
    }
}

impl<L: Layout> Table<L> {
    /// Makes this the table of a node. No thread has seen it yet.
    pub(crate) fn with_routes(mut self, routes: Option<NodeRoutes>) -> Self {
        self.counts_leases = routes.as_ref().is_some_and(|routes| routes.limit.is_some());
        let is_indexed = routes.as_ref().is_some_and(|routes| routes.indexes_shards);
        *self.shard_index = is_indexed.then(|| Box::new(ShardIndex::new()));
        *self.routes = routes;
        self
    }

    /// No later grant has a lower counter than this.
    pub(crate) fn lowest_counter(&self) -> Token {
        let newest = self.newest();
        newest
            .parent
            .load()
            .map_or(newest.base, |parent| parent.base)
    }

    /// No grant so far has had a higher counter than this.
    pub(crate) fn highest_counter(&self) -> Token {
        self.newest().base + (1 << L::VERSION_BITS)
    }

    /// Sweeps the buckets with hashes whose `bits` low bits are one of these classes. Like
    /// [`collect`](Self::collect), it allows for a resize meanwhile.
    #[inline(never)]
    pub(crate) fn sweep(
        &self,
        local: &mut TableLocal,
        mut classes: Range<usize>,
        bits: u32,
    ) -> Result<(), GrantRefusal> {
        loop {
            let array = &*local.array;
            let is_one_bucket = array.len() == 1 << bits;
            let Some(class) =
                classes.find(|&class| !(is_one_bucket && Self::sweep_bucket(array, class)))
            else {
                return Ok(());
            };
            self.sweep_class(local, class, bits)?;
        }
    }

    /// Sweeps the bucket of one key.
    pub(crate) fn sweep_key(&self, local: &mut TableLocal, key: Key) -> Result<(), GrantRefusal> {
        let hash = self.hash(key);
        while !Self::sweep_bucket(&local.array, local.array.index(hash)) {
            self.prepare_retry(local, hash)?;
        }
        Ok(())
    }

    /// Removes the reason for which the sweep of a bucket has failed. The thread may have another
    /// array afterwards.
    #[cold]
    fn prepare_retry(&self, local: &mut TableLocal, hash: u64) -> Result<(), GrantRefusal> {
        let word = local.array.bucket(hash).load::<L>();
        if word.is_normal() {
            self.version_without_token(local, word)?;
        } else {
            self.help_bucket(local, hash);
        }
        Ok(())
    }

    /// False if the bucket is being copied, has no version left, or has just changed.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn sweep_bucket(array: &Array, index: usize) -> bool {
        let bucket = array.at(index);
        let word = bucket.load::<L>();
        // Publishes the closed gate to every later grant in this bucket, and makes those under way
        // fail. If any change of the bucket comes first, this fails, and is retried.
        word.is_normal()
            && word.version() < array.version_limit
            && bucket.change(word, BucketWord::<L>::new(word.version() + 1, word.head()))
    }

    #[cold]
    fn sweep_class(
        &self,
        local: &mut TableLocal,
        class: usize,
        bits: u32,
    ) -> Result<(), GrantRefusal> {
        let mut index = class & (local.array.len() - 1);
        while index < local.array.len() {
            if Self::sweep_bucket(&local.array, index) {
                index += 1 << bits;
                continue;
            }
            self.prepare_retry(local, index as u64)?;
            index = class & (local.array.len() - 1);
        }
        Ok(())
    }

    /// Runs `sweep`, and then returns the keys with a lease or a mark that `is_meant` selects.
    /// `is_meant` gets the name of a key that needs one, if it is available. A key may be repeated,
    /// or have no lease. One thread at a time scans.
    ///
    /// If `sweep` sweeps nothing, a lease is missed whose copy was under way at the start.
    pub(crate) fn scan_keys<E>(
        &self,
        sweep: impl FnOnce() -> Result<(), E>,
        is_meant: impl Fn(Key, Option<&[u8]>) -> bool,
    ) -> Result<Vec<Key>, E> {
        self.copied_keys.is_wanted.store(true, Ordering::SeqCst);
        let copied_keys = guard(&self.copied_keys, |copied| {
            copied.is_wanted.store(false, Ordering::Relaxed);
        });
        sweep()?;
        let mut keys = vec![];
        // Capacity that is never written takes no memory. A list that doubles would leave its old
        // copies to the allocator.
        _ = keys.try_reserve_exact(self.cells());
        self.slab.for_each(
            #[inline(always)]
            |at, cell| {
                let key = cell.key();
                let is_found = if self.needs_name(key) {
                    cell.state::<L>().is_kept()
                        && self.with_name_in(at, key, |name| is_meant(key, Some(name)))
                            == Some(true)
                } else {
                    is_meant(key, None) && cell.state::<L>().is_kept()
                };
                if is_found {
                    keys.push(key);
                }
            },
        );
        drop(copied_keys);
        let copied = std::mem::take(&mut *self.copied_keys.keys.lock());
        for key in copied {
            if is_meant(key, None) {
                keys.push(key);
            }
        }
        Ok(keys)
    }
}
