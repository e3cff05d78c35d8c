//! A lock that was resumed has had two transactions. Only one may release it (I1).
//!
//! A record by id goes with its shard, and so lists only what is true. But a guard may have resumed
//! the lock under a lead that has ended before that was committed. So the record that arrives with
//! the shard decides. If it is of another transaction, the lock was *taken over*, and the guard
//! fails with `Lost`.
//!
//! A record says nothing about the pieces of a range that are here already. A transaction that has
//! resumed one of these keeps it, and gets those that arrive.
//!
//! An abort empties the list of a guard, so all its locks count as taken over. A forwarded
//! call changes no lock that only another transaction lists.
//!
//! A guard checks that a resumed lock is still its own, and changes it, inside one
//! [call](crate::engine::seam::ShardHandler::calling). An import notes the locks that were taken
//! over, *then* waits for the calls under way, and only then adds the leases. So the guard finds
//! that note, or finds that the lock is elsewhere.

use super::TransactionHandler;
use super::locks::lost;
use crate::error::TransactionError;
use crate::queue::{LockName, Phase, Published, TransactionCore};

impl Published {
    /// Lets other threads see locks of a guard.
    pub(crate) fn publish(&mut self, lock @ (key, token): LockName) {
        if !self.taken_over.contains(&lock) {
            self.locks.insert(key, token);
        }
    }

    /// Fails if a lock was taken over. An abort is the better explanation.
    pub(crate) fn check_not_taken_over(&self) -> Result<(), TransactionError> {
        match (self.taken_over.first(), self.phase) {
            (None, _) => Ok(()),
            (Some(_), Phase::Aborted(by)) => Err(TransactionError::Aborted { by }),
            (Some(&(key, token)), _) => Err(lost(key, token)),
        }
    }
}

impl TransactionHandler<'_> {
    /// Runs a resumption, one at a time.
    pub(crate) fn resuming<R>(self, resume: impl FnOnce() -> R) -> R {
        let _postponed = crate::sync::wake::postpone();
        let _resuming = self.engine.transactions.resuming.lock();
        resume()
    }

    /// Whether the lock is there, and a transaction other than that one lists it. Takes time in the
    /// number of its owner's transactions.
    pub(crate) fn is_of_another(self, core: Option<&TransactionCore>, lock: LockName) -> bool {
        if core.is_some_and(|core| core.state.lock().lists(lock)) {
            return false;
        }
        let seen = self.find(lock.0, lock.1);
        let other = seen.and_then(|seen| self.publisher(seen.contents.owner, lock));
        other.is_some_and(|other| other.state.lock().lists(lock))
    }
}
