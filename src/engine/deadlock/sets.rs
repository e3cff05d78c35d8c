//! The waits of a *set*, an unfinished `acquire_all`, beside transactions.
//!
//! Sets take their keys in one order, so they form no cycle among themselves. A transaction has an
//! order of its own. Both keep their locks alive while they wait, so no TTL would end their cycle.
//! Therefore a search follows the key of a set to its waiter, and a set searches when it begins to
//! wait. On a manager without transactions it does not, and needs no session.
//!
//! # Races
//!
//! A set joins its queue, *then* asks whether there are transactions. A transaction gets its id,
//! *then* searches. If the set has the lock of its queue first, that search finds its waiter. If
//! the search has it first, the set learns of the transaction, and searches by itself.

use std::sync::Weak;

use super::WaitHandler;
use crate::queue::{SessionCore, Waiter};
use crate::sync::Arc;
use crate::sync::wake::postpone;
use crate::table::{Layout, SlotInSession};
use crate::types::{Key, Token};

impl<L: Layout> WaitHandler<'_, L> {
    /// The session of a waiter's set, if it could be in a cycle with a transaction.
    #[inline]
    pub(super) fn set_of(self, waiter: &Waiter) -> Option<&SessionCore> {
        let session = &**waiter.session()?;
        (session.gathers() && self.engine.transactions.is_used()).then_some(session)
    }

    /// Without `deadlock_detection`, where the set itself is no victim.
    #[cold]
    #[inline(never)]
    pub(super) fn break_cycles_of_set(self, waiter: &Arc<Waiter>) {
        let _postponed = postpone();
        self.break_cycles(waiter);
    }

    /// Fails a set that has a key, if its queue has come to wait for a slot. The slots may all be
    /// those of callers that wait for the set.
    pub(crate) fn refuse_slot_of_set(self, session: &SessionCore) {
        if self.engine.capacity.is_limited() {
            let _postponed = postpone();
            if let Some(waiter) = self.waiter_of_set(session) {
                self.refuse_slot(&waiter);
            }
        }
    }

    /// Called when a set that has a key has joined a queue without a session.
    #[inline]
    pub(crate) fn begin_set(self, set: SlotInSession) {
        if self.engine.transactions.is_used() {
            self.begin_set_slow(set);
        }
    }

    #[cold]
    #[inline(never)]
    fn begin_set_slow(self, set: SlotInSession) {
        let _postponed = postpone();
        let session = self.engine.sessions().session_of_set(set);
        if let Some(waiter) = self.waiter_of_set(&session) {
            self.break_cycles(&waiter);
        }
    }

    /// The waiter of the set that has this lease, if any.
    pub(super) fn waiter_of_set_with(self, key: Key, token: Token) -> Option<Arc<Waiter>> {
        if !self.engine.sessions.is_used() {
            return None;
        }
        let session = self.engine.queues().session_of(key, token)?;
        self.waiter_of_set(&session)
    }

    fn waiter_of_set(self, session: &SessionCore) -> Option<Arc<Waiter>> {
        if !session.gathers() {
            return None;
        }
        let awaited = session.book.lock().awaited;
        if let Some(key) = awaited {
            self.engine.queues().open_sets_of(key);
        }
        // A set waits for one key at a time.
        let newest = session.book.lock().waiters.last().and_then(Weak::upgrade);
        newest.filter(|waiter| !waiter.is_answered())
    }
}
