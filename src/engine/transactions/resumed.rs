//! A lock that was resumed has had two transactions. Only one may release it (I1).
//!
//! A record by id goes with its shard, and so lists only what is true. But a guard may have resumed
//! the lock under a lead that has ended before that was committed. So the record that arrives with
//! the shard decides. If it is of another transaction, the guard has *forfeited* the lock, and
//! fails with `Lost`.
//!
//! A record says nothing about the pieces of a range that are here already. A transaction that has
//! resumed one of these keeps it, and gets those that arrive.
//!
//! An abort empties the list of a guard, so that guard forfeits all its locks at once. A forwarded
//! call changes no lock that only another transaction lists.
//!
//! A guard looks for a forfeit and changes a resumed lock inside one
//! [call](crate::engine::shards::ShardHandler::calling). An import notes the forfeits, *then* waits
//! for the calls under way, and only then adds the leases. So the guard finds its forfeit, or finds
//! that the lock is elsewhere.

use std::collections::HashMap;

use foldhash::fast::RandomState;

use super::TransactionHandler;
use super::locks::lost;
use crate::engine::Exported;
use crate::error::TransactionError;
use crate::queue::{LockName, Phase, Published, TransactionCore};
use crate::table::Layout;
use crate::types::HolderId;

/// The locks in the records of one owner, each with the number of its transaction.
type Recorded = HashMap<LockName, u64, RandomState>;

impl Published {
    /// Lets other threads see locks of a guard.
    pub(crate) fn publish(&mut self, lock @ (key, token): LockName) {
        if !self.forfeited.contains(&lock) {
            self.locks.insert(key, token);
        }
    }

    /// Fails if a lock was forfeited. An abort is the better explanation.
    pub(crate) fn check_forfeits(&self) -> Result<(), TransactionError> {
        match (self.forfeited.first(), self.phase) {
            (None, _) => Ok(()),
            (Some(_), Phase::Aborted(by)) => Err(TransactionError::Aborted { by }),
            (Some(&(key, token)), _) => Err(lost(key, token)),
        }
    }

    /// Takes time in the number of its locks or of the recorded ones, whichever is lower.
    fn yield_to(&mut self, recorded: &Recorded) {
        let number = self.number;
        let is_of_another = |lock: &LockName| recorded.get(lock).is_some_and(|&of| of != number);
        let mut locks: Vec<LockName> = if self.locks.len() < recorded.len() {
            let own = self.locks.iter().map(|(&key, &token)| (key, token));
            own.collect()
        } else {
            let all = recorded.keys().copied();
            all.filter(|&lock| self.lists(lock)).collect()
        };
        locks.retain(is_of_another);
        for &lock in &locks {
            self.unlist(lock);
        }
        if matches!(self.phase, Phase::Aborted(_)) {
            // Its abort may not have committed. Then the guard releases them again.
            let is_own = |lock: &LockName| recorded.get(lock) == Some(&number);
            self.forfeited.retain(|lock| !is_own(lock));
        }
        self.forfeited.extend(locks);
    }
}

impl<L: Layout> TransactionHandler<'_, L> {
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

    /// Whether an arriving piece of a range goes to another transaction, which has resumed a piece
    /// here.
    pub(crate) fn joins_resumed(self, core: &TransactionCore, lock: LockName) -> bool {
        let is_range = self.engine.spaces().of(lock.0).is_some();
        let other = is_range.then(|| self.publisher(core.owner, lock)).flatten();
        other.is_some_and(|other| {
            let state = other.state.lock();
            other.id != core.id && state.has_resumed && state.lists(lock)
        })
    }

    /// The locks in the records of that owner, but for ranges that have a piece here.
    fn recorded(self, export: &Exported, owner: u64) -> Recorded {
        let records = &export.holders.transactions;
        let first = records.partition_point(|saved| saved.id < HolderId::new(owner, 0));
        let own = records[first..].iter();
        let mut recorded = Recorded::default();
        for saved in own.take_while(|saved| saved.id.owner().0 == owner) {
            for &(lock @ (key, token), _) in &saved.locks {
                if key.space_of_lock().is_none() || self.find(key, token).is_none() {
                    recorded.insert(lock, saved.id.number());
                }
            }
        }
        recorded
    }

    /// Takes the locks in the records of an export from other guards here. Called before its
    /// leases are added.
    pub(in crate::engine) fn yield_to_records(self, export: &Exported) {
        let all = &self.engine.transactions;
        let interventions = &self.engine.interventions;
        let records = export.holders.transactions.iter();
        let mut owners: Vec<_> = records.map(|saved| saved.id.owner().0).collect();
        owners.dedup();
        owners.retain(|&owner| interventions.resumptions(owner) > 0);
        for &owner in &owners {
            let recorded = self.recorded(export, owner);
            for core in all.of_owner(owner) {
                let mut state = core.state.lock();
                if state.has_resumed && !state.is_by_id {
                    state.yield_to(&recorded);
                }
            }
        }
        if let Some(node) = self.engine.node().filter(|_| !owners.is_empty()) {
            interventions.count_for_all();
            node.routes.await_calls();
        }
    }
}
