//! Finds the keys of some shards: in the table's index by shard if it has one, and otherwise among
//! all of its cells.

use crate::engine::observe::Scanned;
use crate::engine::queued::LockedKey;
use crate::node::handler::NodeHandler;
use crate::routing::{Routing, ShardError, Span};
use crate::table::{CHUNK, Wide};
use crate::types::Key;

/// The number of buckets for one operation. The deferred work of a resize is done between two
/// operations.
const SLICE: usize = 4096;

/// The leases and waiters of a shard.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ShardCounts {
    pub(crate) leases: usize,
    pub(crate) waiters: usize,
}

/// Which of these sorted spans has that position.
fn index_of(spans: &[Span], position: &[u8]) -> Option<usize> {
    let at = spans
        .partition_point(|span| span.start() <= position)
        .checked_sub(1)?;
    spans[at].has(position).then_some(at)
}

impl NodeHandler<'_> {
    /// For each of these sorted spans, its keys that have a lease or a queue. If the scan `stops`
    /// grants, the caller has closed the gates. Then no grant in these spans succeeds any more, and
    /// the bucket of each key has a higher version (`table/sweep.rs`).
    pub(crate) fn scan(self, spans: &[Span], stops: bool) -> Result<Vec<Vec<Key>>, ShardError> {
        let routes = self.routes;
        let mut keys = if routes.indexes_shards {
            self.look_up(spans, stops)
        } else if routes.routing == Routing::Ranges {
            self.scan_for(stops, |key, name| {
                routes.at(key, name, |position| index_of(spans, position).is_some()) == Some(true)
            })
        } else {
            let first = spans.first().and_then(Span::as_slots).unwrap_or_default();
            let last = spans.last().and_then(Span::as_slots).unwrap_or_default();
            let slots = first.start..last.end;
            self.scan_for(stops, |key, _| {
                let slot = routes.routing.slot(key);
                slots.contains(&slot) && index_of(spans, &slot.to_be_bytes()).is_some()
            })
        }?;
        keys.sort_unstable();
        keys.dedup();
        if spans.len() == 1 {
            // One shard may have all keys of the node. A copy would double the memory of its
            // freeze.
            keys.retain(|&key| self.index_of_key(spans, key).is_some());
            return Ok(vec![keys]);
        }
        let mut by_span = vec![vec![]; spans.len()];
        for key in keys {
            if let Some(at) = self.index_of_key(spans, key) {
                by_span[at].push(key);
            }
        }
        Ok(by_span)
    }

    /// Which of these sorted spans has the key. One that has lost its name is in none: it has no
    /// lease any more.
    #[inline(never)]
    fn index_of_key(self, spans: &[Span], key: Key) -> Option<usize> {
        self.routes
            .at(key, None, |position| index_of(spans, position))?
    }

    fn look_up(self, spans: &[Span], stops: bool) -> Result<Vec<Key>, ShardError> {
        let engine = self.engine;
        if stops {
            // A waiter reads the gate under the lock of its queue, and puts its mark later.
            // Afterwards each queue of these spans has a mark, and so is in the index.
            engine.queues.synchronize();
        }
        let keys = engine.with_cold(engine.time.now(), |thread| {
            engine.table.catch_up(thread);
            engine.table.indexed_keys(thread, spans)
        });
        if !stops {
            return Ok(keys);
        }
        for keys in keys.chunks(SLICE) {
            let swept = engine.with_cold(engine.time.now(), |thread| {
                let mut keys = keys.iter();
                keys.try_for_each(|&key| engine.table.sweep_key(thread, key))
            });
            swept.map_err(|_| ShardError::OutOfMemory)?;
        }
        Ok(keys)
    }

    fn scan_for(
        self,
        stops: bool,
        is_selected: impl Fn(Key, Option<&[u8]>) -> bool,
    ) -> Result<Vec<Key>, ShardError> {
        let mut keys = self.engine.table.scan_keys(
            || if stops { self.sweep_all() } else { Ok(()) },
            &is_selected,
        )?;
        // After the cells: a lease gets its queue before it leaves the table, and never goes back.
        self.engine
            .queues
            .keys(|key| is_selected(key, None), &mut keys);
        Ok(keys)
    }

    #[inline(never)]
    fn sweep_all(self) -> Result<(), ShardError> {
        let engine = self.engine;
        let bits = engine.scan().class_bits();
        for first in (0..1 << bits).step_by(SLICE) {
            let classes = first..(first + SLICE).min(1 << bits);
            let swept = engine.with_cold(engine.time.now(), |thread| {
                engine.table.sweep(thread, classes, bits)
            });
            swept.map_err(|_| ShardError::OutOfMemory)?;
        }
        Ok(())
    }

    /// Runs `f` as an operation of its own, under the lock of the key.
    pub(super) fn with_key<R: Default>(
        self,
        key: Key,
        mut f: impl FnMut(&mut LockedKey<'_, Wide>) -> R,
    ) -> R {
        let mut result = R::default();
        self.visit_key(key, &mut |locked| result = f(locked));
        result
    }

    #[inline(never)]
    fn visit_key(self, key: Key, visit: &mut dyn FnMut(&mut LockedKey<'_, Wide>)) {
        let hash = self.engine.table.hash(key);
        self.engine.queues().with_key(key, hash, visit);
    }

    /// The keys, prefetched one chunk ahead, so that their cache misses overlap.
    pub(super) fn fetching(self, keys: &[Key]) -> impl Iterator<Item = Key> {
        let chunks = keys.chunks(CHUNK).inspect(move |keys| self.fetch(keys));
        chunks.flatten().copied()
    }

    #[inline(never)]
    fn fetch(self, keys: &[Key]) {
        let engine = self.engine;
        let mut hashes = [0; CHUNK];
        for (hash, key) in hashes.iter_mut().zip(keys) {
            *hash = engine.table.hash(*key);
        }
        engine.with_cold(engine.time.now(), |thread| {
            engine.table.fetch_buckets(thread, &hashes);
        });
    }

    /// Counts the keys in use and the locks of spaces in each of these sorted spans. Unlike
    /// [`counts`](Self::counts), it locks no key, which would make a journal read that key again.
    pub(crate) fn sizes(self, spans: &[Span]) -> Vec<usize> {
        let mut sizes = vec![];
        for (keys, span) in self.keys_in_use(spans).iter().zip(spans) {
            let (ranges, _) = self.engine.spaces().count(span);
            sizes.push(keys.len() + ranges);
        }
        sizes
    }

    fn keys_in_use(self, spans: &[Span]) -> Vec<Vec<Key>> {
        let keys = self.change(|_| self.scan(spans, false));
        debug_assert!(keys.is_ok(), "only a scan that stops grants can fail");
        keys.unwrap_or_default()
    }

    /// Counts the live leases and the waiters in each of these sorted spans.
    pub(crate) fn counts(self, spans: &[Span]) -> Vec<ShardCounts> {
        let mut all = vec![];
        for (keys, span) in self.keys_in_use(spans).iter().zip(spans) {
            let (leases, waiters) = self.engine.spaces().count(span);
            let mut counts = ShardCounts { leases, waiters };
            for &key in keys {
                self.with_key(key, |locked| self.count_key(locked, &mut counts));
            }
            all.push(counts);
        }
        all
    }

    fn count_key(self, locked: &mut LockedKey<'_, Wide>, counts: &mut ShardCounts) {
        locked.scan(&mut |part, now| match part {
            Scanned::Lease(_) => counts.leases += 1,
            Scanned::Queue(_, queue) => {
                let tick = self.engine.time.tick_of(now);
                counts.leases += queue.holders.len() - queue.holders.over(tick).len();
                counts.waiters += queue.waiters().count();
            }
        });
    }
}
