//! Finds the transactions of a shard's leases for its export. A lease stores only its owner, and
//! not its transaction.

use std::collections::{BTreeMap, HashMap};

use foldhash::fast::RandomState;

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
pub(crate) struct Publishers(Mutex<BTreeMap<OwnerId, HashMap<LockName, u64, RandomState>>>);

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
            let mut found = vec![];
            for lock in locks {
                match ids.get(lock).and_then(|&id| self.get(owner, id)) {
                    Some(core) if core.state.lock().lists(*lock) => found.push(core),
                    _ => return self.of_owner(owner),
                }
            }
            return found;
        }
        let all = self.of_owner(owner);
        if all.len() >= MANY {
            let mut ids = HashMap::default();
            for core in &all {
                for lock in core.locks() {
                    ids.insert(lock, core.id);
                }
            }
            hints.insert(owner, ids);
        }
        all
    }
}
