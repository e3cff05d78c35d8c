//! The leases that a journal gets from their records, one by one (`node/holder_records/cut.rs`).
//!
//! A record notes only the change of its own lease. So a call for it still notes the key in the
//! table if it may serve the queue.

use super::{LockedKey, QueueHandler};
use crate::engine::thread_state::ThreadState;
use crate::queue::{KeyQueue, QueueStripe, Seat};
use crate::table::{CellContents, Handle, Layout, Table};
use crate::types::{Key, Tick, Token};

impl<L: Layout> QueueHandler<'_, L> {
    /// The lease, if it has one hold and no options. This visits no other lease of a queue, and
    /// leaves no note. It may miss a lease that is moving to its queue.
    #[inline]
    pub(crate) fn plain_lease(
        self,
        handle: Handle,
        key: Key,
        token: Token,
    ) -> Option<CellContents> {
        if !handle.is_queued()
            && let Some(lease) = self.engine.table.unchanged_lease(handle, key, token)
        {
            return Some(lease);
        }
        self.plain_lease_slow(handle, key, token)
    }

    #[inline(never)]
    fn plain_lease_slow(self, handle: Handle, key: Key, token: Token) -> Option<CellContents> {
        let engine = self.engine;
        if handle.is_queued()
            && let Some(seat) = handle.seat()
            && let Some(lease) = engine.queues.0.lanes.lease(key, token, Seat(seat))
        {
            return Some(lease);
        }
        let queued = self.peek_at_queue(key, |queue| queue.holders.get(token)?.as_plain(key));
        let lease = queued.or_else(|| {
            engine.with(engine.time.now(), |thread| {
                let found = engine.table.find_named(thread, &engine.name(key, token));
                Some(found.ok()?.contents)
            })
        });
        lease.filter(|lease| lease.token == token)
    }

    /// The end of a lease that its queue has, with that of its session. This leaves no note.
    pub(crate) fn queued_until(self, key: Key, token: Token) -> Option<Tick> {
        self.peek_at_queue(key, |queue| Some(queue.holders.get(token)?.until()))
    }

    /// Whether a release has left further holds of its lease, or a delay. This leaves no note.
    pub(crate) fn has_remains(self, key: Key, token: Token) -> bool {
        let remains = |queue: &KeyQueue| {
            Some(queue.holders.get(token).is_some() || queue.delayed_until.is_some())
        };
        self.peek_at_queue(key, remains) == Some(true)
    }

    pub(super) fn peek_at_queue<R>(
        self,
        key: Key,
        read: impl FnOnce(&KeyQueue) -> Option<R>,
    ) -> Option<R> {
        let mut stripe = self.engine.queues.0.lock(self.engine.table.hash(key));
        read(stripe.get_open(key)?)
    }
}

impl<L: Layout> LockedKey<'_, L> {
    /// Notes the key for its journal. Under the lock, so that a cut that takes the note waits for
    /// the change.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn note_change(&mut self) {
        if self.base.table.has_journals() {
            note_locked(&self.base.table, self.thread, &mut self.stripe, self.key);
        }
    }
}

#[cold]
#[inline(never)]
pub(super) fn note_locked<L: Layout>(
    table: &Table<L>,
    thread: &mut ThreadState,
    stripe: &mut QueueStripe,
    key: Key,
) {
    if stripe
        .get_open(key)
        .is_none_or(|queue| queue.is_quiescent(thread.tick))
    {
        table.note_change(thread, key);
    } else {
        table.note_side_effect(thread, key);
    }
}
