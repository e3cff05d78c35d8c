//! Releases by token of a coordinator's lease that was entered again. `coordinator/tally.rs` has
//! the protocol.

use std::collections::BTreeSet;

use super::Holders;
use super::book::State;
use super::call::Call;
use crate::coordinator::tally;
use crate::engine::Engine;
use crate::error::TransactionError;
use crate::queue::LockName;
use crate::sync::{AtomicBool, Mutex, Ordering};
use crate::types::{HolderId, Key};

/// The holders of such leases, by key. Some may have ended. A holder is added and removed under the
/// lock of its stripe, and no lock is taken inside this one.
#[derive(Debug, Default)]
pub(super) struct Entered {
    holders: Mutex<BTreeSet<(Key, HolderId)>>,
    /// Saves all other releases the mutex. It is set before the second entry is granted, and before
    /// the gate of an import opens.
    has_any: AtomicBool,
}

impl Entered {
    pub(super) fn insert(&self, key: Key, id: HolderId) {
        let mut holders = self.holders.lock();
        holders.insert((key, id));
        self.has_any.store(true, Ordering::SeqCst);
    }

    fn remove(&self, key: Key, id: HolderId) {
        let mut holders = self.holders.lock();
        holders.remove(&(key, id));
        self.has_any.store(!holders.is_empty(), Ordering::SeqCst);
    }

    fn of_key(&self, key: Key) -> Vec<HolderId> {
        let holders = self.holders.lock();
        let later = holders.range((key, HolderId::new(0, 0))..);
        let own = later.take_while(|entry| entry.0 == key);
        own.map(|entry| entry.1).collect()
    }
}

impl Holders {
    /// Counts a release by token. False unless it is for such a lease, which is in force.
    #[inline]
    pub(super) fn count_release(&self, engine: &Engine, lock: LockName) -> bool {
        self.entered.has_any.load(Ordering::SeqCst) && self.count_release_slow(engine, lock)
    }

    /// Takes time in the number of the key's leases that were entered again.
    #[cold]
    #[inline(never)]
    fn count_release_slow(&self, engine: &Engine, lock: LockName) -> bool {
        self.entered.of_key(lock.0).into_iter().any(|id| {
            let mut is_counted = false;
            self.call_if_known(engine, id, |call| is_counted = call.count_release(lock));
            self.unlist_if_ended(lock.0, id);
            is_counted
        })
    }

    fn unlist_if_ended(&self, key: Key, id: HolderId) {
        let stripe = self.stripe(id);
        if !stripe.contains_key(&id) {
            self.entered.remove(key, id);
        }
    }

    pub(super) fn sweep_entered(&self) {
        let holders = self.entered.holders.lock().clone();
        for (key, id) in holders {
            self.unlist_if_ended(key, id);
        }
    }
}

impl Call<'_> {
    fn count_release(&mut self, named: LockName) -> bool {
        let (mut has_lease, mut is_named) = (false, false);
        self.each_record(None, |call, _, book| {
            let record = &book.records[&call.id];
            let is_lost = |lock| matches!(call.check(lock), Err(TransactionError::Lost { .. }));
            has_lease |= record.get(named.0).is_some();
            is_named |= !matches!(book.state, State::Left)
                && record.find(named).is_some_and(|lock| !is_lost(lock));
        });
        if is_named {
            let steps = tally::next_release(&self.holder.core.state.lock().undone);
            self.undo(&steps);
        } else if !has_lease {
            self.holders.entered.remove(named.0, self.id);
        }
        is_named
    }

    /// Runs after a count has risen.
    #[cold]
    pub(super) fn settle_tally(&mut self) {
        if tally::is_over(&self.holder.core.state.lock().undone) {
            self.undo(&tally::REQUESTS);
        }
        self.each_record(None, |call, _, book| {
            for lock in book.records[&call.id].locks() {
                call.holders.entered.insert(lock.key, call.id);
            }
        });
    }
}
