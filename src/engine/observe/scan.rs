//! Scans all keys: for `iter`, snapshots and checkpoints.
//!
//! # Why no lease is missed, and each key is seen as it was at one moment
//!
//! The table is read one class of buckets after the other, and each bucket at one moment
//! ([`Table::collect`](crate::table::Table::collect)). A key has a queue as long as it has a mark
//! in its bucket (rule `queue-mark`). So a key without a mark has all of its leases in the bucket,
//! at the moment at which that was read.
//!
//! A key with a mark is read again, with its queue locked. Under that lock no lease of the key is
//! granted, and none moves from the table to the queue. So the two together have all of its leases,
//! also if the queue has gone meanwhile.
//!
//! The clock is read before the leases, and time passes in between. Of two shared leases, one may
//! expire meanwhile, and then the other may be released. By the first reading the expired one would
//! appear as the only holder, which it never was. So the clock is read again afterwards. If a
//! shared lease is over at that reading, its key is read again.

use crate::engine::thread_state::ThreadState;
use crate::engine::{Engine, SeenLease};
use crate::queue::KeyQueue;
use crate::table::{CellContents, Collected, Layout};
use crate::types::{Key, Mode, Tick, Timestamp};

/// One item of a scan.
pub(crate) enum Scanned<'q> {
    /// A live lease in the table.
    Lease(&'q CellContents),
    /// A queue, with the leases that it holds. Some of them may be over. Those that the table holds
    /// of the same key come right before it.
    Queue(Key, &'q KeyQueue),
}

/// Scans all keys of an engine.
#[derive(Clone, Copy)]
pub(crate) struct Scan<'e, L: Layout> {
    pub(super) engine: &'e Engine<L>,
}

impl<'e, L: Layout> Scan<'e, L> {
    pub(in crate::engine) fn new(engine: &'e Engine<L>) -> Self {
        Self { engine }
    }

    /// The number of classes, as a power of two: one class for each bucket.
    pub(crate) fn class_bits(self) -> u32 {
        self.engine.table.size().0.ilog2()
    }

    /// Calls `visit` for all keys, each with the clock reading at which it was seen.
    #[inline(never)]
    pub(in crate::engine) fn all(self, visit: &mut dyn FnMut(Scanned<'_>, Timestamp)) {
        let bits = self.class_bits();
        let mut collected = Collected::default();
        for class in 0..1 << bits {
            self.class(class, bits, &mut collected, visit);
        }
    }

    /// Calls `visit` for the keys of one of the 2^`bits` classes. `collected` is a buffer.
    #[inline(never)]
    fn class(
        self,
        class: usize,
        bits: u32,
        collected: &mut Collected,
        mut visit: &mut dyn FnMut(Scanned<'_>, Timestamp),
    ) {
        let engine = self.engine;
        let now = engine.time.now();
        engine.with(now, |thread| {
            engine.table.collect(thread, class, bits, collected);
            thread.refresh_now(&engine.time);
            let Collected { leases, marked } = &mut *collected;
            for lease in &*leases {
                // A shared lease that is over by now has its key read again: see the head of this
                // file.
                if lease.deadline <= thread.tick && lease.mode != Mode::Exclusive.into() {
                    marked.push(lease.key);
                }
            }
            marked.sort_unstable();
            marked.dedup();
            let Collected { leases, marked } = &*collected;
            for lease in leases {
                if marked.binary_search(&lease.key).is_err()
                    && let Some(lease) = self.seen_live(thread, lease)
                {
                    visit(Scanned::Lease(&lease), now);
                }
            }
            for &key in marked {
                let hash = engine.table.hash(key);
                engine.queues().lock(thread, key, hash).scan(&mut visit);
            }
        });
    }

    /// The lease, if it is live. One that is over is ended: if a scan leaves out a lease, the
    /// caller must not see it renewed later by a thread that read the clock before (I4).
    fn seen_live(self, thread: &mut ThreadState, lease: &CellContents) -> Option<CellContents> {
        if lease.deadline > thread.tick {
            return Some(*lease);
        }
        let name = self.engine.name(lease.key, lease.token);
        let queues = self.engine.queues();
        let live = queues.in_event_order(thread, name.key, name.hash, |thread| {
            self.engine.table.validate(thread, &name)
        });
        // It may have been renewed.
        live.ok().map(|found| found.contents)
    }

    /// The live leases of one class of keys.
    pub(crate) fn collect(self, class: usize, bits: u32) -> Vec<SeenLease> {
        self.collect_and_visit(class, bits, &mut |_, _, _| {})
    }

    /// The same, and it shows `visit` each queue with the tick at which that was read.
    pub(super) fn collect_and_visit(
        self,
        class: usize,
        bits: u32,
        visit: &mut dyn FnMut(Key, &KeyQueue, Tick),
    ) -> Vec<SeenLease> {
        let mut seen = vec![];
        self.class(
            class,
            bits,
            &mut Collected::default(),
            &mut |part, now| match part {
                Scanned::Lease(lease) => seen.push(SeenLease::plain(*lease)),
                Scanned::Queue(key, queue) => {
                    let tick = self.engine.time.tick_of(now);
                    visit(key, queue, tick);
                    // This ends a session whose deadline has passed, so that no late keep-alive
                    // revives the lease (I4).
                    for holder in queue.holders.iter() {
                        if holder.over(tick).is_none() {
                            seen.push(SeenLease {
                                mode: holder.mode_at(tick),
                                ..SeenLease::reported(&self.engine.time, key, holder)
                            });
                        }
                    }
                }
            },
        );
        seen
    }
}
