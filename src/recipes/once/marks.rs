//! A *mark* tells all callers that an operation is done, also those that can't have its outcome.
//!
//! A caller reads the mark after it has got its turn, and sets it before it ends that turn. So the
//! next caller sees it. A mark lasts for as long as the outcome is kept.
//!
//! On a node, it is a shared lease without a guard, on a key next to that of the turn. So it moves
//! with its shard, and a journal keeps it through a failover. Any other manager has its marks in
//! memory, where they take none of its leases.

use std::collections::{BTreeSet, HashMap};

use parking_lot::Mutex;

use super::Once;
use crate::manager::remote::Wait;
use crate::recipes::keys::{MARK_ATTEMPTS, RecipeKey, holders_of, try_to_keep};
use crate::{AcquireError, Key, Lease, OwnerId, Timestamp};

/// The mark of an operation. Its owner is a hash of the fingerprint.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Mark(OwnerId);

impl Mark {
    const WITHOUT_FINGERPRINT: Self = Self(OwnerId(0));
}

/// The marks of a manager that is no node.
#[derive(Default)]
struct Marks {
    by_key: HashMap<Key, (Mark, Timestamp)>,
    ends: BTreeSet<(Timestamp, Key)>,
}

impl Marks {
    fn get(&mut self, key: Key, now: Timestamp) -> Option<Mark> {
        while let Some(&(until, key)) = self.ends.first()
            && until <= now
        {
            self.ends.pop_first();
            self.by_key.remove(&key);
        }
        Some(self.by_key.get(&key)?.0)
    }

    fn insert(&mut self, key: Key, mark: Mark, until: Timestamp) {
        if let Some((_, earlier)) = self.by_key.insert(key, (mark, until)) {
            self.ends.remove(&(earlier, key));
        }
        self.ends.insert((until, key));
    }
}

impl<T> Once<T> {
    /// `None` on a node.
    fn marks(&self) -> Option<&Mutex<Marks>> {
        let engine = self.locks.engine();
        if engine.shards().is_node() {
            return None;
        }
        let new = || Box::new(Mutex::new(Marks::default())) as _;
        engine.of_recipes.get_or_init(new).downcast_ref()
    }

    fn own_mark(&self) -> Mark {
        let Some(fingerprint) = &self.fingerprint else {
            return Mark::WITHOUT_FINGERPRINT;
        };
        let hash = self.locks.engine().seed.derive(fingerprint).get();
        Mark(OwnerId(hash as u64 | 1))
    }

    /// Whether the mark is that of a request with another fingerprint.
    pub(super) fn is_of_other_request(&self, mark: Mark) -> bool {
        let own = self.own_mark();
        own != mark && ![own, mark].contains(&Mark::WITHOUT_FINGERPRINT)
    }

    pub(super) async fn read_mark(
        &self,
        key: &RecipeKey,
        wait: Wait,
    ) -> Result<Option<Mark>, AcquireError> {
        if let Some(marks) = self.marks() {
            let now = self.locks.now();
            return Ok(marks.lock().get(key.key, now));
        }
        let holder = holders_of(&self.locks, &[key.key], wait).await?.pop();
        Ok(holder.flatten().map(|holder| Mark(holder.owner)))
    }

    /// Returns `false` if the node has refused the mark, or has not answered.
    pub(super) async fn set_mark(&self, key: &RecipeKey, turn: &Lease<'_>, wait: Wait) -> bool {
        if self.kept.is_zero() {
            return true;
        }
        let mark = self.own_mark();
        if let Some(marks) = self.marks() {
            let until = self.locks.now().saturating_add(self.kept);
            marks.lock().insert(key.key, mark, until);
            return true;
        }
        let ttl = self.locks.engine().time.nearest_ttl(self.kept);
        for _ in 0..MARK_ATTEMPTS {
            let acquire = self.locks.acquire(key.key, mark.0, ttl).shared();
            match try_to_keep(acquire, wait).await {
                Ok(_) => return true,
                Err(AcquireError::Unanswered) => super::renew(turn, self.ttl, wait).await,
                Err(_) => break,
            }
        }
        false
    }
}
