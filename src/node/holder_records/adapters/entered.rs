//! Calls by token for a coordinator's lease that was entered again. `client/adapters/tally.rs` has
//! the protocol.

use std::collections::BTreeSet;

use crate::engine::Engine;
use crate::error::TransactionError;
use crate::node::client::adapters::tally;
use crate::node::holder_records::Holders;
use crate::node::holder_records::book::State;
use crate::node::holder_records::call::Call;
use crate::queue::LockName;
use crate::sync::{AtomicBool, Mutex, Ordering};
use crate::types::{HolderId, Key, Token};

/// The holders of such leases, by key. Some may have ended. A holder is added and removed under the
/// lock of its stripe, and no lock is taken inside this one.
#[derive(Debug, Default)]
pub(in crate::node::holder_records) struct Entered {
    holders: Mutex<BTreeSet<(Key, HolderId)>>,
    /// Saves all other calls the mutex. It is set before the second entry is granted, and before
    /// the gate of an import opens.
    has_any: AtomicBool,
}

impl Entered {
    pub(in crate::node::holder_records) fn insert(&self, key: Key, id: HolderId) {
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
    /// Runs `f` if the lock is such a lease, and is in force. Returns its present token.
    #[inline]
    pub(in crate::node::holder_records) fn with_entered(
        &self,
        engine: &Engine,
        lock: LockName,
        f: fn(&mut Call<'_>),
    ) -> Option<Token> {
        if !self.entered.has_any.load(Ordering::SeqCst) {
            return None;
        }
        self.with_entered_slow(engine, lock, f)
    }

    /// Takes time in the number of the key's leases that were entered again.
    #[cold]
    #[inline(never)]
    fn with_entered_slow(
        &self,
        engine: &Engine,
        lock: LockName,
        f: fn(&mut Call<'_>),
    ) -> Option<Token> {
        self.entered.of_key(lock.0).into_iter().find_map(|id| {
            let mut token = None;
            self.call_if_known(engine, id, |call| {
                token = call.present_token(lock);
                if token.is_some() {
                    f(call);
                }
            });
            self.unlist_if_ended(lock.0, id);
            token
        })
    }

    fn unlist_if_ended(&self, key: Key, id: HolderId) {
        let stripe = self.stripe(id);
        if !stripe.contains_key(&id) {
            self.entered.remove(key, id);
        }
    }

    pub(in crate::node::holder_records) fn sweep_entered(&self) {
        let holders = self.entered.holders.lock().clone();
        for (key, id) in holders {
            self.unlist_if_ended(key, id);
        }
    }
}

impl Call<'_> {
    /// `None` unless the holder has a lease in force that has had this token. A holder without a
    /// lease on the key leaves the index.
    fn present_token(&mut self, named: LockName) -> Option<Token> {
        let mut has_lease = false;
        let mut token = None;
        self.each_record(None, |call, _, book| {
            let record = &book.records[&call.id];
            has_lease |= record.get(named.0).is_some();
            if let Some(lock) = record.find(named)
                && !matches!(book.state, State::Left)
                && !matches!(call.check(lock), Err(TransactionError::Lost { .. }))
            {
                token = Some(lock.token);
            }
        });
        if !has_lease {
            self.holders.entered.remove(named.0, self.id);
        }
        token
    }

    pub(in crate::node::holder_records) fn count_release(&mut self) {
        let steps = tally::next_release(&self.holder.core.state.lock().undone);
        self.undo(&steps);
    }

    /// Runs after a count has risen.
    #[cold]
    pub(in crate::node::holder_records) fn settle_tally(&mut self) {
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
