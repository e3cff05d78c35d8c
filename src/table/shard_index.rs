//! Rule `gates` with an index: the keys of a node in the order of their shards, so that a freeze
//! reads only its own.
//!
//! The index is an option, since each grant takes a mutex for it. It is ordered by the *position*
//! of a key: its slot, or its bytes. So it knows nothing of shards, and a split or a merge does not
//! touch it.
//!
//! A thread that links a cell first *notes* the key: after it has loaded the bucket, and before it
//! reads the gate. The note has the counter that its CAS would give the bucket. No end of a lease
//! touches the index. Notes are *settled* in batches instead, and most short leases are over by
//! then. All of this happens under the mutex of the key's stripe.
//!
//! A key is in one of two states:
//!
//! - *Noted*: the CAS of that thread may still come. Once the bucket has that counter, the key is
//!   sorted if it is in use, or else removed.
//! - *Sorted*: the key has had a lease or a mark since it was last checked. A check that finds
//!   neither removes it.
//!
//! So a key is in the index while it has a lease or a mark, and while a CAS that would give it one
//! can succeed.
//!
//! # Settling against a grant
//!
//! A note must not be dropped while its CAS can succeed. So the thread that settles it raises the
//! bucket to the note's counter, if it is lower. Only *then* does it look for the key. If the
//! grant's CAS comes first, the search finds the lease. If the raise comes first, the grant fails,
//! and notes its key again. The check of a sorted key needs no raise: each grant under way has a
//! note of its own.
//!
//! # A freeze against a grant
//!
//! A freeze closes the gate, *then* reads each stripe, and *then* raises the bucket of each key
//! that it has found. If the grant has the mutex first, its key is found, and the argument in
//! `sweep.rs` applies. If the freeze has it first, the grant reads the closed gate.
//!
//! # Locks
//!
//! A stripe may be locked under the lock of a queue. Only the lock of a name is taken inside it.
//! The thread that holds it helps no resize, because that may end leases. A note in a bucket that
//! is being copied waits for a later batch.

use std::collections::BTreeSet;
use std::ops::Bound;

use crossbeam_utils::CachePadded;

use super::Table;
use super::layout::Layout;
use super::local::TableLocal;
use crate::routing::{KeyRouter, Span};
use crate::sync::shrink::{TrimRound, shrinks};
use crate::sync::{MODELLED, Mutex};
use crate::types::{Interval, Key, Point, Token};

/// A freeze searches each of them, so there are fewer than of queues.
const STRIPES: usize = if MODELLED { 1 } else { 32 };
/// The notes of a stripe that are settled together.
const BATCH: usize = if MODELLED { 2 } else { 32 };
/// For each key that is sorted in, this many others are checked. So memory follows the keys in use
/// (I9).
const CHECKED: usize = 2;

/// See the head of this file.
#[derive(Debug)]
pub(super) struct ShardIndex {
    stripes: Box<[CachePadded<Mutex<ShardIndexStripe>>]>,
    trimming: TrimRound,
}

#[derive(Debug, Default)]
struct ShardIndexStripe {
    noted: Vec<Note>,
    /// The notes that the last batch could not settle.
    unsettled: usize,
    sorted: BTreeSet<Sorted>,
    /// The next check begins behind this entry.
    checked: Option<Sorted>,
}

#[derive(Clone, Copy, Debug)]
struct Note {
    key: Key,
    counter: Token,
}

/// A key in the order of the index.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Sorted {
    position: Point,
    key: Key,
}

impl Sorted {
    /// No entry with that position is below this one.
    fn first_at(position: Point) -> Self {
        Self {
            position,
            key: Key::from_raw(0),
        }
    }
}

impl ShardIndex {
    pub(super) fn new() -> Self {
        let mut stripes = vec![];
        while stripes.len() < STRIPES {
            stripes.push(CachePadded::default());
        }
        Self {
            stripes: stripes.into(),
            trimming: TrimRound::default(),
        }
    }

    #[inline(never)]
    fn len(&self) -> usize {
        let mut len = 0;
        for stripe in &self.stripes {
            let stripe = stripe.lock();
            len += stripe.noted.len() + stripe.sorted.len();
        }
        len
    }

    /// The bytes of its entries, without their spare capacity and the bytes of long names.
    pub(super) fn memory(&self) -> usize {
        self.len() * size_of::<Sorted>()
    }
}

impl<L: Layout> Table<L> {
    #[inline]
    fn indexed(&self) -> Option<(&ShardIndex, KeyRouter<'_>)> {
        Some((self.shard_index.as_deref()?, self.router()?))
    }

    /// Notes a key that is about to get a cell, by a CAS that gives its bucket that counter.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn note_key(&self, local: &TableLocal, key: Key, counter: Token) {
        if self.shard_index.is_some() {
            self.note_key_slow(local, Note { key, counter });
        }
    }

    #[inline(never)]
    fn note_key_slow(&self, local: &TableLocal, note: Note) {
        let Some((index, routes)) = self.indexed() else {
            return;
        };
        let stripe = &mut *index.stripes[self.hash(note.key) as usize % STRIPES].lock();
        // Before the new note is added: settling that would make this very grant fail.
        if stripe.noted.len() >= BATCH + 2 * stripe.unsettled {
            self.settle_notes(local, routes, stripe);
        }
        stripe.noted.push(note);
    }

    #[cold]
    fn settle_notes(
        &self,
        local: &TableLocal,
        routes: KeyRouter<'_>,
        stripe: &mut ShardIndexStripe,
    ) {
        let sorted = &mut stripe.sorted;
        let mut added = 0;
        stripe.noted.retain(|&note| {
            if !self.decide(local, note) {
                return true;
            }
            // A key that has lost its name has no lease any more.
            if self.may_have(local, note.key)
                && let Some(position) = routes.point_of(note.key)
            {
                added += usize::from(sorted.insert(Sorted {
                    position,
                    key: note.key,
                }));
            }
            false
        });
        stripe.unsettled = stripe.noted.len();
        if let Some(capacity) = shrinks(stripe.unsettled, stripe.noted.capacity()) {
            stripe.noted.shrink_to(capacity);
        }
        if added > 0 {
            self.check_next(local, stripe, CHECKED * added);
        }
    }

    /// Makes sure that the CAS of a note has succeeded, or never will. False if that can't be done
    /// now.
    #[inline]
    fn decide(&self, local: &TableLocal, Note { key, counter }: Note) -> bool {
        let array = &*local.array;
        let hash = self.hash(key);
        let word = array.bucket(hash).load::<L>();
        // If the note is of an older array, its bucket there was frozen before this one became
        // `NORMAL`. If it is of a newer one, this bucket is frozen.
        word.is_normal() && array.base + word.version() >= counter
            || Self::sweep_bucket(array, array.index(hash))
    }

    /// Checks `count` sorted keys, after those that were checked last.
    fn check_next(&self, local: &TableLocal, stripe: &mut ShardIndexStripe, count: usize) {
        let start = stripe.checked.take();
        let start = start.map_or(Bound::Unbounded, Bound::Excluded);
        let next = stripe.sorted.range((start, Bound::Unbounded));
        let mut unused = vec![];
        for (before, entry) in next.take(count).enumerate() {
            if !self.may_have(local, entry.key) {
                unused.push(entry.clone());
            }
            if before + 1 == count {
                stripe.checked = Some(entry.clone());
            }
        }
        for entry in &unused {
            stripe.sorted.remove(entry);
        }
    }

    /// The keys of these spans that have a lease or a mark, or that a grant under way may give one.
    /// Some may come several times, or have none, or be of other spans. Empty without an index.
    pub(crate) fn indexed_keys(&self, local: &TableLocal, spans: &[Span]) -> Vec<Key> {
        let mut keys = vec![];
        let mut unused = vec![];
        let Some((index, routes)) = self.indexed() else {
            return keys;
        };
        for span in spans {
            let Interval { start, end } = span.positions();
            let start = Sorted::first_at(start);
            let end = Sorted::first_at(end);
            for stripe in &index.stripes {
                let stripe = &mut *stripe.lock();
                self.settle_notes(local, routes, stripe);
                keys.extend(stripe.noted.iter().map(|note| note.key));
                for entry in stripe.sorted.range(&start..&end) {
                    if self.may_have(local, entry.key) {
                        keys.push(entry.key);
                    } else {
                        unused.push(entry.clone());
                    }
                }
                for entry in unused.drain(..) {
                    stripe.sorted.remove(&entry);
                }
            }
        }
        keys
    }

    /// Asks for a check of all keys, if most are not in use: the node has only `leases` leases.
    pub(crate) fn begin_index_trim(&self, leases: usize) {
        if let Some(index) = &*self.shard_index
            && index.len() > 2 * leases
        {
            index.trimming.begin(STRIPES);
        }
    }

    pub(crate) fn wants_index_trim(&self) -> bool {
        let index = self.shard_index.as_ref();
        index.is_some_and(|index| index.trimming.is_under_way())
    }

    /// Does a share of the check that [`begin_index_trim`](Self::begin_index_trim) has asked for.
    pub(crate) fn trim_index(&self, local: &TableLocal) {
        let Some((index, routes)) = self.indexed() else {
            return;
        };
        index.trimming.step(|at| {
            let stripe = &mut *index.stripes[at].lock();
            self.settle_notes(local, routes, stripe);
            let checked = stripe.sorted.len();
            stripe
                .sorted
                .retain(|entry| self.may_have(local, entry.key));
            checked
        });
    }
}
