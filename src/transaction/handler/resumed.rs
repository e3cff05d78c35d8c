//! A lock that was resumed has had two transactions. Only one may release it (I1).
//!
//! A record goes with its shard, and so lists only what is true. But a guard may have resumed
//! the lock under a lead that has ended before that was committed. So the record that arrives with
//! the shard decides. If it is of another transaction, the lock was *taken over*, and the guard
//! fails with `Lost`.
//!
//! A record says nothing about the pieces of a range that are here already. A transaction that has
//! resumed one of these keeps it, and gets those that arrive.
//!
//! An abort empties the list of a guard, so all its locks count as taken over.
//!
//! A guard checks that a resumed lock is still its own, and changes it, inside one
//! [call](crate::engine::seam::ShardHandler::calling). An import notes the locks that were taken
//! over, *then* waits for the calls under way, and only then adds the leases. So the guard finds
//! that note, or finds that the lock is elsewhere.

use super::TransactionHandler;
use super::locks::lost;
use crate::error::TransactionError;
use crate::queue::{LockName, Published, TransactionPhase};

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
            (Some(_), TransactionPhase::Aborted(by)) => Err(TransactionError::Aborted { by }),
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
}
