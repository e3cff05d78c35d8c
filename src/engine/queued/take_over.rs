//! How a lease that exists already comes into a queue: from the table, or from a checkpoint.

use scopeguard::{ScopeGuard, guard};

use super::{LockedKey, LockedQueue};
use crate::engine::observe::ObservedChange;
use crate::engine::session::LeaseBacking;
use crate::events::EventKind;
use crate::queue::{KeyQueue, QueuedLease};
use crate::sync::failpoint::failpoint;
use crate::table::{CellContents, FIRST_HOLD, GrantRefusal, Layout, Marked};
use crate::types::{Tick, Token};

impl<L: Layout> LockedKey<'_, L> {
    /// Moves the key's live leases that are `selected` from the table into its queue. Token, owner,
    /// mode and deadline stay the same, and no other caller can be granted the key in between.
    /// False if there is no memory for it.
    #[inline(never)]
    pub(super) fn take_over(&mut self, selected: &dyn Fn(&CellContents) -> bool) -> bool {
        if !self.has_in_table(selected) {
            return true;
        }
        self.changing(|locked| {
            if !locked.has_queue() {
                match locked.mark() {
                    Marked::Yes | Marked::Ended => {}
                    Marked::Free => return true,
                    Marked::Full => return false,
                }
            }
            let taken = locked.queue_or_new().take_over(selected);
            locked.tidy();
            taken
        })
    }

    /// Whether the table holds a live lease of the key that is `selected`.
    #[inline(never)]
    pub(super) fn has_in_table(&mut self, selected: &dyn Fn(&CellContents) -> bool) -> bool {
        let table = &self.base.table;
        table
            .live_of(self.thread, (self.key, self.hash), selected)
            .is_ok()
    }

    /// If the key has no queue, and the table holds a session's lease on it, makes a queue that
    /// holds this lease (`session/leases.rs`).
    #[inline]
    pub(super) fn take_over_session_lease(&mut self) {
        // Most managers have no sessions.
        if self.sessions.is_used() && !self.stripe.is_closed() && !self.has_queue() {
            self.take_over_session_lease_slow();
        }
    }

    #[inline(never)]
    fn take_over_session_lease_slow(&mut self) {
        let base = self.base;
        let key = self.key;
        let hash = self.hash;
        while let Some(lease) = base.table.session_lease(self.thread, key, hash) {
            let Some((backing, holder)) = self.sessions.holder_of(base, key, &lease) else {
                // It has just ended, its session has gone with the manager, or a panic has
                // interrupted its grant.
                base.table.end_session_lease(self.thread, &lease, key, hash);
                continue;
            };
            // The queue comes first: a mark without a queue would stay for ever.
            self.stripe.get_or_insert(key).holders.insert(holder);
            if base.table.take_session_lease(self.thread, &lease, hash) {
                let mut queued = self.queue_or_new();
                match backing {
                    LeaseBacking::Session(session, slot) => {
                        if session
                            .book
                            .lock()
                            .queue_lease(slot, key, lease.token, hash)
                        {
                            queued.queue.holders.unguard(lease.token, FIRST_HOLD);
                        }
                    }
                    LeaseBacking::Deferral => {
                        base.table.stock_for_timer(queued.thread);
                        // This fails only without memory. Each operation on the key tries again.
                        let _ = queued.need_timer();
                    }
                }
                return;
            }
            // It has ended, or moved.
            if let Some(queue) = self.stripe.get(key) {
                queue.holders.remove(lease.token);
            }
            self.stripe.remove(key);
        }
    }

    /// Makes the key's queue from a checkpoint or an export, with its mark and its timer. Its
    /// lock-delay ends at `lock_delay_end`. If it `emits`, subscribers get a grant for each lease.
    pub(in crate::engine) fn restore(
        &mut self,
        holders: Vec<QueuedLease>,
        lock_delay_end: Option<Tick>,
        set_limit: Option<u32>,
        emits: bool,
    ) -> Result<(), GrantRefusal> {
        let key = self.key;
        // On a node, a queue may be left that waits to report the end of an earlier lease.
        if !self.has_queue() {
            self.base
                .table
                .put_first_mark(self.thread, key, self.hash)?;
        }
        let mut queued = self.queue_or_new();
        if let Err(refused) = queued.need_timer() {
            self.tidy();
            return Err(refused);
        }
        for holder in holders {
            queued.thread.counters.add_grant();
            if emits {
                queued.emit(&ObservedChange::of_holder(EventKind::Granted, key, &holder));
            }
            queued.queue.holders.insert(holder);
        }
        queued.queue.holders.set_limit = set_limit;
        if let Some(until) = lock_delay_end {
            queued.delay_until(until);
        }
        self.tidy();
        Ok(())
    }
}

impl<L: Layout> LockedQueue<'_, L> {
    /// Moves the sharers that the table holds into the queue, so that grants need not walk past
    /// them.
    #[cold]
    pub(super) fn take_over_crowd(&mut self) {
        self.take_over(&|_| true);
    }

    /// See [`LockedKey::take_over`].
    #[inline(never)]
    pub(super) fn take_over(&mut self, selected: &dyn Fn(&CellContents) -> bool) -> bool {
        let base = self.base;
        let hashed_key = (self.key, self.hash);
        while let Ok(found) = base.table.live_of(self.thread, hashed_key, selected) {
            // The wheel has to visit the lease here too.
            if self.need_timer().is_err() {
                return false;
            }
            let token = found.contents.token;
            let queue = &mut *self.queue;
            let mut holder =
                QueuedLease::of_contents(&found.contents, base.table.granted_in(found.cell));
            holder.adopt(queue.take_watches(token));
            // The lease goes into the queue first, because it must always be in one of the two. A
            // thread that looks for it in between finds the mark, and waits for the queue's lock.
            queue.holders.insert(holder);
            let untaken = guard(&mut *queue, |queue| undo_take_over(queue, token));
            failpoint!("queue/taking");
            ScopeGuard::into_inner(untaken);
            if base.table.take_out(self.thread, self.hash, &found) {
                failpoint!("queue/taken");
            } else {
                // The lease has been renewed, or is over: try again.
                undo_take_over(queue, token);
            }
        }
        true
    }
}

/// Takes a lease out of the queue again, because the table has not given it up.
#[cold]
fn undo_take_over(queue: &mut KeyQueue, token: Token) {
    if let Some(holder) = queue.holders.remove(token) {
        queue.return_watches(token, holder.into_watches());
    }
}
