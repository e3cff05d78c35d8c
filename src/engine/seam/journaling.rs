//! Notes of changes for the journals of a node (`node/journal.rs`), and waits for their commits.
//!
//! The table collects the keys of changed leases by itself (`table/changes.rs`). These calls are
//! for what it does not see: holders, and locks in spaces.

use std::sync::Arc;

use super::Commit;
use crate::engine::Engine;
use crate::engine::thread_state::{self, ThreadState};
use crate::queue::{LockName, SessionCore, TransactionCore};
use crate::routing::{KeyRouter, Span};
use crate::table::{HeldName, Layout};
use crate::types::{Key, Timestamp};

/// The journals of a node.
pub(crate) trait JournalHost<L: Layout> {
    /// Notes that a holder has that lock, or has changed in a way that its shard has to know. The
    /// caller holds no lock of a queue, a space or a holder's state.
    fn note_holder(&self, engine: &Engine<L>, core: NotedHolder, lock: LockName);
    /// Notes for the shards of these spans that a session has a later deadline, or an id.
    fn note_session(&self, engine: &Engine<L>, core: &Arc<SessionCore>, spans: &[Span]);
    /// Called under the lock of the space, so it must not start an operation.
    fn note_range(&self, routes: KeyRouter<'_>, thread: &mut ThreadState, note: &RangeNoted<'_>);
    /// The thread has left a note in the table that no alarm would take, or has very many.
    fn follow_notes(&self, engine: &Engine<L>, thread: &mut ThreadState);

    /// Waits for locks, each of which needs a shard here with a journal. The answer is no later
    /// than the reading `until`.
    fn wait_for_all(&self, engine: &Engine<L>, locks: &[LockName], until: Timestamp)
    -> Arc<Commit>;
    /// Waits for those of the locks that are in shards with a journal.
    fn wait_for_journaled(&self, engine: &Engine<L>, locks: &[LockName]) -> Arc<Commit>;
    /// Waits for all changes that were made in the span.
    fn flush(&self, engine: &Engine<L>, span: Span) -> Arc<Commit>;
}

/// A holder that has or had a noted lock.
#[derive(Clone, Debug)]
pub(crate) enum NotedHolder {
    Transaction(Arc<TransactionCore>),
    Session(Arc<SessionCore>),
}

/// The kind of change of a lock in a space.
#[derive(Clone, Debug)]
pub(crate) enum RangeChange {
    Begun,
    /// It has come from another node, and an image may have it already.
    Restored,
    Changed,
    Listed(NotedHolder),
    Ended,
}

/// A change of a lock in a space.
pub(crate) struct RangeNoted<'a> {
    /// The name of the space.
    pub(crate) space: Key,
    pub(crate) lock: LockName,
    /// It overlaps all shards of the lock.
    pub(crate) span: Span,
    pub(crate) change: &'a RangeChange,
}

impl<L: Layout> Engine<L> {
    /// `None` unless a shard of the engine has or had a journal.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn journaling(&self) -> Option<&dyn JournalHost<L>> {
        if !self.table.has_journals() {
            return None;
        }
        Some(self.host()?)
    }

    /// While the result lives, the thread's changes of that key leave no note in the table. The
    /// caller notes them in the key's records. An expiry or a hand-over is noted all the same.
    #[inline]
    #[must_use = "its drop ends the effect"]
    pub(crate) fn record(&self, key: Key) -> impl Sized {
        self.set_recorded(Some(key));
        scopeguard::guard(self, |engine| engine.set_recorded(None))
    }

    #[inline]
    fn set_recorded(&self, key: Option<Key>) {
        let mut state = thread_state::take(self);
        state.recorded = key;
        thread_state::put(state);
    }

    /// Notes a key in the table, even while it is [recorded](Self::record).
    #[cold]
    pub(crate) fn note_side_effect(&self, key: Key) {
        self.with_cold(self.time.now(), |thread| {
            self.table.note_side_effect(thread, key);
        });
    }

    /// Keeps the name of a key as long as the result lives.
    pub(crate) fn hold_name(&self, key: Key, name: &Arc<[u8]>) -> Option<HeldName> {
        self.table.hold_name(key, name)
    }

    /// Notes a key whose lease a fast path has renewed.
    #[inline]
    pub(crate) fn note_renewal(&self, key: Key) {
        if self.table.has_journals() {
            self.note_renewal_slow(key);
        }
    }

    #[cold]
    #[inline(never)]
    fn note_renewal_slow(&self, key: Key) {
        self.with(self.time.now(), |thread| {
            self.table.note_change(thread, key);
        });
    }
}
