//! The transactions of guards in exports. The next node makes a record of each. If the shard comes
//! back, the guard takes its locks again.

use std::collections::HashMap;

use foldhash::fast::RandomState;

use super::publishers::Publishers;
use crate::checkpoint::Content;
use crate::node::export_content::{Exported, SavedRecord};
use crate::queue::{LockName, Published, Steps, TransactionCore, TransactionPhase};
use crate::transaction::handler::TransactionHandler;
use crate::types::{HolderId, OwnerId, SlabMap, Timestamp};

impl TransactionHandler<'_> {
    /// The transactions whose guards have a lock in the content.
    pub(crate) fn export(self, content: &Content, hints: Option<&Publishers>) -> Vec<SavedRecord> {
        let mut by_owner = SlabMap::<OwnerId, Vec<LockName>>::new();
        for lease in content.by_lease().map(|holds| &holds[0]) {
            by_owner.entry(lease.owner).or_default().push(lease.name());
        }
        let mut cores = SlabMap::new();
        for (&owner, leases) in &by_owner {
            for core in self.engine.transactions.publishers(owner, leases, hints) {
                cores.insert(core.id, core);
            }
        }
        for range in &content.ranges {
            by_owner.entry(range.owner).or_default().push(range.name());
            if let Some(core) = self.publisher(range.owner, range.name()) {
                cores.insert(core.id, core);
            }
        }
        for locks in by_owner.values_mut() {
            locks.sort_unstable();
        }
        let now = self.engine.time.now();
        let mut all = vec![];
        for core in cores.values() {
            if let Some(locks) = by_owner.get(&core.owner)
                && let Some(saved) = self.save(core, locks, now)
            {
                all.push(saved);
            }
        }
        all
    }

    /// Takes time in the number of the transaction's locks or of the sorted ones `in_shard`,
    /// whichever is lower.
    fn save(
        self,
        core: &TransactionCore,
        in_shard: &[LockName],
        now: Timestamp,
    ) -> Option<SavedRecord> {
        let state = core.state.lock();
        let mut locks = vec![];
        if state.locks.len() < in_shard.len() {
            for (&key, &token) in &state.locks {
                if in_shard.binary_search(&(key, token)).is_ok() {
                    locks.push((key, token));
                }
            }
        } else {
            for &lock in in_shard {
                if state.lists(lock) {
                    locks.push(lock);
                }
            }
        }
        if locks.is_empty() || state.is_recorded {
            return None;
        }
        locks.sort_unstable();
        Some(SavedRecord {
            age: state.age,
            phase: state.phase,
            renewed_for: self.engine.time.until(state.renew_until, now),
            locks: locks.into_iter().map(|lock| (lock, Steps::new())).collect(),
            ..SavedRecord::new(core.id_in(&state), core.ttl, core.ttl)
        })
    }

    /// Gives a record back to its guard, before the gate opens. Returns the locks that the guard
    /// still lists: it may have passed one on since.
    pub(crate) fn return_to_guard(
        self,
        core: &TransactionCore,
        saved: &SavedRecord,
    ) -> Vec<LockName> {
        // After the gate has opened, a lock that the abort has released would look lost.
        if let TransactionPhase::Aborted(by) = saved.phase {
            self.abort(core, by);
        }
        let mut locks: Vec<_> = saved.locks.iter().map(|(lock, _)| *lock).collect();
        let state = core.state.lock();
        locks.retain(|&lock| state.lists(lock));
        drop(state);
        for &lock in &locks {
            self.link(core, lock);
        }
        locks
    }
}

/// The locks in the records of one owner, each with the number of its transaction.
type OwnerLocks = HashMap<LockName, u64, RandomState>;

impl Published {
    /// Takes time in the number of its locks or of the recorded ones, whichever is lower.
    fn yield_to(&mut self, recorded: &OwnerLocks) {
        let number = self.number;
        let mut locks = vec![];
        if self.locks.len() < recorded.len() {
            for (&key, &token) in &self.locks {
                if recorded.get(&(key, token)).is_some_and(|&of| of != number) {
                    locks.push((key, token));
                }
            }
        } else {
            for (&lock, &of) in recorded {
                if of != number && self.lists(lock) {
                    locks.push(lock);
                }
            }
        }
        for &lock in &locks {
            self.unlist(lock);
        }
        if matches!(self.phase, TransactionPhase::Aborted(_)) {
            // Its abort may not have committed. Then the guard releases them again.
            self.taken_over
                .retain(|lock| recorded.get(lock) != Some(&number));
        }
        self.taken_over.extend(locks);
    }
}

/// See `transaction/handler/resumed.rs`.
impl TransactionHandler<'_> {
    /// Whether an arriving piece of a range goes to another transaction, which has resumed a piece
    /// here.
    pub(crate) fn joins_resumed(self, core: &TransactionCore, lock: LockName) -> bool {
        if self.engine.spaces().of(lock.0).is_none() {
            return false;
        }
        self.publisher(core.owner, lock).is_some_and(|other| {
            let state = other.state.lock();
            other.id != core.id && state.has_resumed && state.lists(lock)
        })
    }

    /// The locks in the records of that owner, but for ranges that have a piece here.
    fn recorded(self, export: &Exported, owner: OwnerId) -> OwnerLocks {
        let records = &export.holders.records;
        let first = records.partition_point(|saved| saved.id < HolderId::new(owner, 0));
        let own = records[first..].iter();
        let mut recorded = OwnerLocks::default();
        for saved in own.take_while(|saved| saved.id.owner() == owner) {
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
    pub(crate) fn yield_to_records(self, export: &Exported) {
        let interventions = &self.engine.interventions;
        let records = export.holders.records.iter();
        let mut owners: Vec<_> = records.map(|saved| saved.id.owner()).collect();
        debug_assert!(owners.is_sorted(), "the transactions are sorted by id");
        owners.dedup();
        owners.retain(|&owner| interventions.resumptions(owner) > 0);
        for &owner in &owners {
            let recorded = self.recorded(export, owner);
            for core in self.engine.transactions.of_owner(owner) {
                let mut state = core.state.lock();
                if state.has_resumed && !state.is_recorded {
                    state.yield_to(&recorded);
                }
            }
        }
        if !owners.is_empty()
            && let Some(routes) = self.engine.shards().routes()
        {
            interventions.count_for_all();
            routes.await_calls();
        }
    }
}
