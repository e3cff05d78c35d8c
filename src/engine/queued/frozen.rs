//! The keys of a shard that is exported or closed (`node/moves.rs`), or whose term is lost.
//!
//! A frozen lease stays where it is, in the table or in its queue, and its waiters keep their
//! positions.
//!
//! An export marks its shard, *then* reads each key under the lock of its queue. A guard releases a
//! lease of the queue under that lock, and reads the mark there. So the release is in the export,
//! or the guard knows that it is not.
//!
//! A keep-alive of a session takes no such lock. So the export first notes the lease in the
//! session's book, *then* reads the session's deadline. A keep-alive changes the deadline, *then*
//! reads the book. If the note comes first, the keep-alive finds it and fails. If the
//! keep-alive does, the export has the new deadline. The same holds for a close.
//!
//! Another node may end or transfer an exported lease. So an export is an intervention in each
//! lease (`lease/interventions.rs`): it marks the shard, *then* changes the owner's counter. A
//! transaction reads the counter, *then* the mark. So it finds the mark, or it validates again at
//! its next grant.

use super::{LockedKey, LockedQueue, QueueHandler};
use crate::engine::observe::Scanned;
use crate::error::AcquireError;
use crate::queue::{EndSignal, Numbering, SessionCore};
use crate::routing::NotServed;
use crate::sync::Arc;
use crate::sync::wake::wake_all;
use crate::table::Layout;
use crate::types::{Key, Loss, SharedSort, Tick, Timestamp, Token};

impl<L: Layout> QueueHandler<'_, L> {
    /// Visits the leases of a key for a cut, and makes sure that their releases are noted
    /// (`table/changes.rs`).
    pub(crate) fn read_for_journal(self, key: Key, visit: &mut impl FnMut(Scanned<'_>, Timestamp)) {
        let engine = self.engine;
        let table = &engine.table;
        engine.with(engine.time.now(), |thread| {
            if !table.may_have(thread, key) {
                return;
            }
            let mut locked = self.lock_unnoted(thread, key, table.hash(key));
            let mut tokens = vec![];
            locked.open_sets();
            locked.scan(&mut |part, now| {
                if let Scanned::Lease(lease) = part {
                    tokens.push(lease.token);
                }
                visit(part, now);
            });
            drop(locked);
            let is_watched = tokens.is_empty()
                || table.sweep_key(thread, key).is_ok()
                    && tokens
                        .into_iter()
                        .all(|token| table.find_named(thread, &engine.name(key, token)).is_ok());
            if !is_watched {
                table.note_change(thread, key);
            }
        });
    }

    /// Sets the signals of all leases of the keys that `is_selected` picks. The leases stay.
    pub(in crate::engine) fn signal_all(self, is_selected: impl Fn(Key) -> bool, loss: Loss) {
        for stripe in self.engine.queues.0.stripes() {
            let mut wakes = vec![];
            let stripe = stripe.lock();
            let mut watched = vec![];
            for (key, queue) in stripe.queues.iter() {
                let signals = queue.signals();
                if !signals.is_empty() {
                    watched.push((key, signals));
                }
            }
            watched.order_by_key(|(key, _)| *key);
            for (key, signals) in watched {
                if is_selected(key) {
                    for signal in signals {
                        EndSignal::set_if_watched(signal, loss, &mut wakes);
                    }
                }
            }
            drop(stripe);
            wake_all(wakes);
        }
    }
}

impl<L: Layout> LockedKey<'_, L> {
    #[inline]
    pub(super) fn check_served(&self) -> Result<(), AcquireError> {
        self.base.shards().check_grant(self.key)
    }

    /// Visits the leases of a key whose shard has just been marked as exported, and notifies their
    /// holders.
    pub(crate) fn export(&mut self, mut visit: impl FnMut(&Scanned<'_>, Timestamp)) {
        let base = self.base;
        let key = self.key;
        let mut signals = vec![];
        self.scan(&mut |part, now| {
            match part {
                Scanned::Lease(lease) => drop(base.interventions.begin(lease.owner, key)),
                Scanned::Queue(_, queue) => {
                    signals.extend(queue.signals().into_iter().cloned());
                    for holder in queue.holders.iter() {
                        drop(base.interventions.begin(holder.owner, key));
                        // An export has no automatic part: its leases enter the next one by name.
                        if let Some(session) = &holder.session
                            && !session.is_automatic()
                        {
                            signals.extend(session.book.lock().note_moved(key, holder.token));
                        }
                    }
                }
            }
            visit(&part, now);
        });
        self.thread.signal_loss(&signals, Loss::Moved);
    }

    /// Serves the waiters of a key whose shard has thawed.
    pub(crate) fn thaw(&mut self) {
        if self.has_queue() {
            self.serve();
        }
    }

    /// Lets the key's leases expire at that tick, which has passed. Their lock-delays and minimum
    /// holds follow.
    pub(in crate::engine) fn expire(&mut self, end: Tick) {
        self.serve();
        self.take_over(&|_| true);
        if let Some(queued) = self.queue() {
            let holders = &mut queued.queue.holders;
            for (token, owner) in holders.tokens_and_owners() {
                drop(queued.base.interventions.begin(owner, queued.key));
                holders.change(token, |holder| holder.set_deadline(end, end));
            }
            // The coarse clock may be behind.
            queued.thread.tick = queued.thread.tick.max(end);
        }
        self.revoke_in_table();
        self.serve();
    }

    /// Ends the key's leases and refuses its waiters, and leaves no lock-delay and no limit. Its
    /// gate is closed, and the table was swept. Returns their sessions.
    pub(crate) fn evict(&mut self, loss: Loss) -> Vec<Arc<SessionCore>> {
        let base = self.base;
        let key = self.key;
        self.serve();
        // So that subscribers and watchers learn why the leases end.
        if self.thread.observed || self.has_queue() {
            self.take_over(&|_| true);
        }
        let mut sessions = vec![];
        if let Some(mut queued) = self.queue() {
            for holder in queued.queue.holders.iter() {
                if let Some(session) = &holder.session {
                    sessions.push(Arc::clone(session));
                }
            }
            for (token, owner) in queued.queue.holders.tokens_and_owners() {
                let _intervention = base.interventions.begin(owner, key);
                queued.end_holder(token, loss);
            }
            queued.end_lock_delay();
            queued.queue.holders.set_limit = None;
            queued.signal_grant(loss);
        }
        self.revoke_in_table();
        self.serve();
        sessions
    }

    /// Ends the leases that the table holds. Needs no memory.
    fn revoke_in_table(&mut self) {
        let table = &self.base.table;
        while let Ok(found) = table.live(self.thread, self.key, self.hash) {
            let lease = found.contents;
            let _intervention = self.base.interventions.begin(lease.owner, self.key);
            // This fails if its guard has released it first, which ends it too.
            let _ = table.revoke(self.thread, (self.key, self.hash), lease.token);
        }
    }

    /// Marks an imported lease as transferred (`reassign.rs`). False if there is no memory for it.
    pub(crate) fn mark_transferred(&mut self, token: Token) -> bool {
        let is_taken = self.take_over(&|lease| lease.token == token);
        if let Some(queued) = self.queue() {
            let holders = &mut queued.queue.holders;
            holders.change(token, |holder| holder.was_transferred = true);
        }
        is_taken
    }

    /// Gives the holds of an imported lease the numbers and tokens that their guards know. False
    /// if there is no memory.
    pub(crate) fn number_holds(&mut self, token: Token, numbering: &Numbering) -> bool {
        let is_taken = self.take_over(&|lease| lease.token == token);
        if let Some(queued) = self.queue()
            && let Some(mut holder) = queued.queue.holders.remove(token)
        {
            holder.renumber(numbering, queued.thread.tick);
            queued.queue.holders.insert(holder);
        }
        is_taken
    }
}

impl<L: Layout> LockedQueue<'_, L> {
    /// Answers all waiters, upgrades included.
    #[cold]
    pub(super) fn refuse_waiters(&mut self, refusal: NotServed, now: Timestamp) {
        let mut waiters = vec![];
        self.queue.copy_waiters(&mut waiters);
        for waiter in waiters {
            self.answer(&waiter, Err(refusal.into()), now);
            // The last reference to a waiter drops a waker, which must not happen under the lock.
            self.thread.waiters.push(waiter);
        }
    }
}
