//! The transactions of guards in exports. The next node makes a record of each. If the shard comes
//! back, the guard takes its locks again.

use super::{Publishers, TransactionHandler};
use crate::checkpoint::Content;
use crate::collections::{CompactSort, SortedMap};
use crate::engine::exported::SavedTransaction;
use crate::queue::{LockName, Phase, Steps, TransactionCore};
use crate::sync::Arc;
use crate::table::Layout;

impl<L: Layout> TransactionHandler<'_, L> {
    /// The transactions whose guards have a lock in the content.
    pub(in crate::engine) fn export(
        self,
        content: &Content,
        hints: Option<&Publishers>,
    ) -> Vec<SavedTransaction> {
        let mut by_owner = SortedMap::<u64, Vec<LockName>>::new();
        for lease in content.by_lease().map(|entries| &entries[0]) {
            by_owner.entry(lease.owner).or_default().push(lease.name());
        }
        let mut cores = SortedMap::new();
        for (&owner, leases) in &by_owner {
            let own = self.engine.transactions.publishers(owner, leases, hints);
            cores.extend(own.into_iter().map(|core| (core.id, core)));
        }
        for range in &content.ranges {
            by_owner.entry(range.owner).or_default().push(range.name());
            let own = self.publisher(range.owner, range.name());
            cores.extend(own.map(|core| (core.id, core)));
        }
        for locks in by_owner.values_mut() {
            locks.compact_sort();
        }
        let now = self.engine.time.now();
        let save = |core: &Arc<TransactionCore>| self.save(core, by_owner.get(&core.owner)?, now);
        cores.values().filter_map(save).collect()
    }

    /// Takes time in the number of the transaction's locks or of the sorted ones `in_shard`,
    /// whichever is lower.
    fn save(
        self,
        core: &TransactionCore,
        in_shard: &[LockName],
        now: u64,
    ) -> Option<SavedTransaction> {
        let state = core.state.lock();
        let mut locks: Vec<LockName> = if state.locks.len() < in_shard.len() {
            let own = state.locks.iter().map(|(&key, &token)| (key, token));
            own.filter(|lock| in_shard.binary_search(lock).is_ok())
                .collect()
        } else {
            let all = in_shard.iter().copied();
            all.filter(|&lock| state.lists(lock)).collect()
        };
        if locks.is_empty() || state.is_by_id {
            return None;
        }
        locks.compact_sort();
        Some(SavedTransaction {
            age: state.age,
            phase: state.phase,
            renewed_for: self.engine.time.until(state.renew_until, now),
            locks: locks.into_iter().map(|lock| (lock, Steps::new())).collect(),
            ..SavedTransaction::new(core.id_in(&state), core.ttl, core.ttl)
        })
    }

    /// Gives a record back to its guard, before the gate opens. Returns the locks that the guard
    /// still lists: it may have passed one on since.
    pub(crate) fn return_to_guard(
        self,
        core: &TransactionCore,
        saved: &SavedTransaction,
    ) -> Vec<LockName> {
        // After the gate has opened, a lock that the abort has released would look lost.
        if let Phase::Aborted(by) = saved.phase {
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
