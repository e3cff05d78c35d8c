//! Rule `notes`: the dirty keys of each thread, in shards with a journal (`node/journal`).
//!
//! A thread *notes* each key of which it changes a lease, before its call returns. It writes only
//! to a list of its own. One thread at a time, the *collector*, takes the notes of all threads, for
//! the next *cut*: a batch of changes for the journal.
//!
//! - A fast grant notes its key in the thread's ring, by ordinary stores, before the CAS. The
//!   collector drops the note if the key has no lease any more.
//! - A release by rule `word-release` notes nothing.
//! - Any other change notes its key in the thread's list afterwards, under a mutex that only the
//!   collector shares. The collector keeps the note.
//! - A recorded lock is noted in the records of its shard instead (`node/holder_records/cut.rs`).
//!   That covers its own lease, and no expiry or hand-over that the call causes.
//!
//! So a lease that begins and ends between two cuts costs a few stores and one load of its bucket.
//!
//! # A note against its grant
//!
//! A fast grant notes its key after it has loaded the bucket, and before its CAS. So nothing
//! follows that CAS on the fast path. Only the last note of a ring can be of a CAS that is still to
//! come. For that one, the collector raises the version of the bucket, *then* looks for the key. If
//! the CAS comes first, it finds the lease, and notes the key itself. If the raise does, the grant
//! fails, and notes its key again.
//!
//! # Why rule `word-release` needs no note
//!
//! A cut that has read a lease raises the version of its bucket, *then* looks for the lease again.
//! If the release comes first, the cut misses the lease, and notes the key itself. If the raise
//! comes first, rule `word-release` fails, and a slower release notes it.
//!
//! # Orderings
//!
//! The thread stores a key in its ring, then `tail` with release. The collector acquires `tail`,
//! reads the keys, and stores `head` with release. The thread acquires `head` before it reuses an
//! entry. A caller that waits for a cut takes the mutex of its journal after its change, and the
//! cut takes that mutex before the notes. So that cut finds them.

use super::layout::Layout;
use super::local::{RING, TableLocal, ThreadNotes};
use super::{Due, GrantAsk, Table};
use crate::sync::cold_drop::ColdDrop;
use crate::sync::{Arc, AtomicBool, Mutex, Ordering};
use crate::types::Key;

/// At this many notes in one list they are collected at once. So they are bounded even if no time
/// passes.
const MANY: usize = 4096;

/// The notes of all threads.
#[derive(Debug, Default)]
pub(super) struct DirtyKeys {
    /// Set before the first shard with a journal opens.
    is_on: AtomicBool,
    /// An alarm is set that will take the notes.
    is_watched: AtomicBool,
    /// Held while notes are taken, until their journals have them.
    threads: Mutex<ColdDrop<Vec<Arc<ThreadNotes>>>>,
}

impl<L: Layout> Table<L> {
    /// Whether a shard of the node has or had a journal.
    #[inline]
    pub(crate) fn has_journals(&self) -> bool {
        // Relaxed: the gate of that shard publishes it.
        self.changes.is_on.load(Ordering::Relaxed)
    }

    pub(crate) fn begin_journals(&self) {
        self.changes.is_on.store(true, Ordering::SeqCst);
    }

    /// Notes the key of a fast grant, after it has loaded the bucket and before its CAS. If this
    /// returns false, the grant has to take the slow path, which empties the ring and sets the
    /// alarm.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn note_grant(&self, local: &TableLocal, ask: &GrantAsk) -> bool {
        let Some(notes) = local.notes.as_deref() else {
            return false;
        };
        let tail = notes.tail.load(Ordering::Relaxed);
        if tail.wrapping_sub(notes.head.load(Ordering::Acquire)) == RING {
            return false;
        }
        let [low, high, hash] = &notes.ring[tail % RING];
        low.store(ask.key.as_raw() as u64, Ordering::Relaxed);
        high.store((ask.key.as_raw() >> 64) as u64, Ordering::Relaxed);
        hash.store(ask.hash, Ordering::Relaxed);
        notes.tail.store(tail.wrapping_add(1), Ordering::Release);
        self.changes.is_watched.load(Ordering::Relaxed)
    }

    /// Notes a key whose leases have changed, or that the thread has locked, unless its shard has
    /// no journal. May leave deferred work.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn note_change(&self, local: &mut TableLocal, key: Key) {
        if self.has_journals() {
            self.note_change_slow(local, key);
        }
    }

    /// Notes a key even during the call of a record, which does not know of this change.
    #[cold]
    #[inline(never)]
    pub(crate) fn note_side_effect(&self, local: &mut TableLocal, key: Key) {
        let recorded = local.recorded.take();
        self.note_change(local, key);
        local.recorded = recorded;
    }

    #[cold]
    #[inline(never)]
    fn note_change_slow(&self, local: &mut TableLocal, key: Key) {
        // Only a shard without a journal has a fast gate that is open.
        if let Some(routes) = &*self.routes
            && local.recorded != Some(key)
            && !routes.fast_gate(key).load().is_open()
        {
            self.note_slow(local, key);
        }
    }

    #[cold]
    #[inline(never)]
    fn note_slow(&self, local: &mut TableLocal, key: Key) {
        if local.notes.is_none() {
            let notes = Arc::new(ThreadNotes::new());
            self.changes.threads.lock().push(Arc::clone(&notes));
            local.notes = Some(notes);
        }
        let Some(notes) = local.notes.as_deref() else {
            return;
        };
        let mut list = notes.list.lock();
        self.empty_ring(local, notes, &mut list);
        if list.last() != Some(&key) {
            list.push(key);
        }
        let is_long = list.len() >= MANY;
        drop(list);
        local.has_many_notes |= is_long;
        if is_long || !self.changes.is_watched.load(Ordering::Relaxed) {
            local.add_due(Due::Changes);
        }
    }

    /// Moves the keys of a ring that have a lease to its locked list. Returns the last key of the
    /// ring.
    fn empty_ring(
        &self,
        local: &TableLocal,
        notes: &ThreadNotes,
        list: &mut Vec<Key>,
    ) -> Option<Key> {
        let head = notes.head.load(Ordering::Relaxed);
        let tail = notes.tail.load(Ordering::Acquire);
        let array = &*local.array;
        for at in (0..tail.wrapping_sub(head)).map(|count| head.wrapping_add(count)) {
            let hash = notes.ring[at % RING][2].load(Ordering::Relaxed);
            if !array.bucket(hash).load::<L>().is_empty() && self.may_have(local, notes.key_at(at))
            {
                list.push(notes.key_at(at));
            }
        }
        let newest = (head != tail).then(|| notes.key_at(tail.wrapping_sub(1)));
        notes.head.store(tail, Ordering::Release);
        newest
    }

    /// Passes the notes of all threads to `deliver`. No other call of this takes notes before that
    /// has returned. May leave deferred work.
    pub(crate) fn take_changes<R>(
        &self,
        local: &mut TableLocal,
        deliver: impl FnOnce(Vec<Key>) -> R,
    ) -> R {
        let mut threads = self.changes.threads.lock();
        let mut keys = vec![];
        let mut undecided = vec![];
        threads.retain_mut(|notes| {
            // First: a thread that has ended notes nothing more.
            let has_ended = Arc::get_mut(notes).is_some();
            let mut list = notes.list.lock();
            if let Some(newest) = self.empty_ring(local, notes, &mut list) {
                undecided.push(newest);
            }
            keys.append(&mut list);
            list.shrink_to(RING);
            !has_ended
        });
        let delivered = deliver(keys);
        drop(threads);
        for key in undecided {
            if self.sweep_key(local, key).is_err() || self.may_have(local, key) {
                self.note_slow(local, key);
            }
        }
        delivered
    }

    /// Sets whether an alarm will take the notes, and returns whether one would have.
    pub(crate) fn watch_changes(&self, is_watched: bool) -> bool {
        self.changes.is_watched.swap(is_watched, Ordering::SeqCst)
    }
}
