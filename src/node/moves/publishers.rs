//! Finds the transactions of a shard's leases for its export. A lease stores only its owner, and
//! not its transaction.

use std::collections::HashMap;

use foldhash::fast::RandomState;

use crate::collections::SortedMap;
use crate::engine::transactions::Transactions;
use crate::queue::{LockName, TransactionCore};
use crate::sync::{Arc, Mutex};
use crate::table::Wide;
use crate::types::OwnerId;

/// An owner with fewer transactions gets no index. Each export asks all of them.
const MANY: usize = 16;

/// By owner: the id of the transaction that had published each lock at the first export of some
/// shards that have frozen together.
///
/// It is only a hint: an export that does not find all of an owner's leases by it asks all
/// transactions of that owner. Its mutex is taken only during a change of shards.
#[derive(Debug, Default)]
pub(crate) struct Publishers(Mutex<SortedMap<OwnerId, HashMap<LockName, u64, RandomState>>>);

impl Transactions<Wide> {
    /// The transactions of that owner that may have published one of these locks. One may come
    /// several times.
    pub(super) fn publishers(
        &self,
        owner: OwnerId,
        locks: &[LockName],
        hints: Option<&Publishers>,
    ) -> Vec<Arc<TransactionCore>> {
        let Some(mut hints) = hints.map(|hints| hints.0.lock()) else {
            return self.of_owner(owner);
        };
        if let Some(ids) = hints.get(&owner) {
            let find = |lock: &LockName| {
                self.get(owner, *ids.get(lock)?)
                    .filter(|core| core.state.lock().lists(*lock))
            };
            let found: Option<_> = locks.iter().map(find).collect();
            return found.unwrap_or_else(|| self.of_owner(owner));
        }
        let all = self.of_owner(owner);
        if all.len() >= MANY {
            let ids = all
                .iter()
                .flat_map(|core| core.locks().into_iter().map(|lock| (lock, core.id)));
            hints.insert(owner, ids.collect());
        }
        all
    }
}
