//! Interventions: changes of a lease that bypass its guard. These are `revoke`, `replace`,
//! `transfer`, `set_ttl`, a release by token, and the export or close of a shard.
//!
//! A transaction has to know at each grant that it still has all its locks. Before its deadline a
//! lock is lost only by an intervention. So interventions are counted by owner, and the transaction
//! validates its locks only if its owner's counter has changed. Owners share counters, which costs
//! a needless validation now and then.
//!
//! | the counter | meaning | the transaction |
//! |---|---|---|
//! | as before the last validation | no intervention has begun since | trusts that validation |
//! | another value, none under way | some have finished | validates, and remembers the value |
//! | some under way | a lock may end at any moment | validates, and does so the next time too |
//!
//! The counter changes before the lease does, and the transaction reads it after its grant. So a
//! grant that follows the loss of a lock sees the change.
//!
//! # Resumed locks
//!
//! A transaction may resume a lock that the former one still lists. Then the former's release is an
//! intervention for the new one. So resumptions are counted by owner too, before the locks are
//! read. A transaction that has seen another one's resumption since it began makes each release an
//! intervention. A release that has begun before the resumption is no intervention: the new
//! transaction finds that loss only when it renews or commits.
//!
//! # Large transactions
//!
//! Needless validations would make a large transaction quadratic. So at its first one it registers
//! a [`KeyWatch`]: its keys, with a counter of their own. An intervention changes the owner's
//! counter, *then* looks for watches of its key. The transaction adds keys, *then* reads the
//! owner's counter. If that shows none under way, every later intervention finds these keys, and
//! the watch *covers* their locks. Covered locks are validated only if the watch's counter changes.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::sync::OnceLock;

use foldhash::fast::RandomState;

use super::LeaseHandler;
use crate::sync::{Arc, AtomicU64, MODELLED, Mutex, Ordering};
use crate::table::{GrantId, Layout};
use crate::types::{Key, OwnerId};

const COUNTER_BITS: u32 = if MODELLED { 1 } else { 10 };
/// One finished intervention. The bits below count those under way.
const FINISHED: u64 = 1 << 20;

/// The counters of all owners. A manager has none before its first transaction or import.
#[derive(Debug, Default)]
pub(crate) struct Interventions {
    slots: OnceLock<Box<[InterventionSlot; 1 << COUNTER_BITS]>>,
    /// By owner.
    watches: Mutex<HashMap<OwnerId, Vec<Arc<WatchedKeys>>, RandomState>>,
}

/// Shared by some owners.
#[derive(Debug, Default)]
struct InterventionSlot {
    counter: InterventionCounter,
    /// The number of their watches. Without any, an intervention takes no lock.
    watches: AtomicU64,
    /// The number of their calls of `resume`.
    resumptions: AtomicU64,
}

/// The interventions in some leases.
#[derive(Debug, Default)]
pub(crate) struct InterventionCounter(AtomicU64);

#[derive(Debug, Default)]
struct WatchedKeys {
    keys: Mutex<HashSet<Key, RandomState>>,
    counter: InterventionCounter,
}

/// An intervention that is under way until this is dropped.
pub(crate) struct Intervention<'e> {
    counter: &'e InterventionCounter,
    watches: Vec<Arc<WatchedKeys>>,
}

/// Counts the interventions in some keys of one owner, until [`Interventions::unwatch`].
pub(crate) struct KeyWatch {
    owner: OwnerId,
    watched: Arc<WatchedKeys>,
    /// The number of the transaction's first locks that it covers.
    pub(crate) covered: usize,
    /// The version of its counter before these were validated.
    pub(crate) validated: u64,
}

impl Interventions {
    /// The counter of that owner. From now on, interventions are counted.
    #[inline]
    pub(crate) fn counter(&self, owner: OwnerId) -> &InterventionCounter {
        &self.slot(owner).counter
    }

    pub(crate) fn begin_counting(&self) {
        self.slot(OwnerId(0));
    }

    #[inline]
    fn slot(&self, owner: OwnerId) -> &InterventionSlot {
        let at = owner.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - COUNTER_BITS);
        &self.slots.get_or_init(new_slots)[at as usize]
    }

    /// Begins an intervention in a lease of that owner, which the caller has found.
    pub(crate) fn begin(&self, owner: OwnerId, key: Key) -> Option<Intervention<'_>> {
        self.slots.get()?;
        let slot = self.slot(owner);
        slot.counter.begin();
        let mut watches = vec![];
        if slot.watches.load(Ordering::SeqCst) > 0
            && let Some(of_owner) = self.watches.lock().get(&owner)
        {
            for watched in of_owner {
                if watched.keys.lock().contains(&key) {
                    watched.counter.begin();
                    watches.push(Arc::clone(watched));
                }
            }
        }
        Some(Intervention {
            counter: &slot.counter,
            watches,
        })
    }

    /// Makes every transaction validate at its next grant.
    #[inline(never)]
    pub(crate) fn count_for_all(&self) {
        let Some(slots) = self.slots.get() else {
            return;
        };
        for slot in slots {
            slot.counter.0.fetch_add(FINISHED, Ordering::SeqCst);
        }
    }

    /// Called before a transaction of that owner reads the locks that it resumes. Returns the count
    /// before.
    pub(crate) fn count_resumption(&self, owner: OwnerId) -> u64 {
        self.slot(owner).resumptions.fetch_add(1, Ordering::SeqCst)
    }

    #[inline]
    pub(crate) fn resumptions(&self, owner: OwnerId) -> u64 {
        self.slot(owner).resumptions.load(Ordering::SeqCst)
    }

    pub(crate) fn watch(&self, owner: OwnerId) -> KeyWatch {
        let watched = Arc::new(WatchedKeys::default());
        self.watches
            .lock()
            .entry(owner)
            .or_default()
            .push(Arc::clone(&watched));
        self.slot(owner).watches.fetch_add(1, Ordering::SeqCst);
        KeyWatch {
            owner,
            watched,
            covered: 0,
            validated: 0,
        }
    }

    pub(crate) fn unwatch(&self, watch: &KeyWatch) {
        self.slot(watch.owner)
            .watches
            .fetch_sub(1, Ordering::SeqCst);
        let mut watches = self.watches.lock();
        match watches.get_mut(&watch.owner) {
            Some(own) if own.len() > 1 => own.retain(|other| !Arc::ptr_eq(other, &watch.watched)),
            _ => _ = watches.remove(&watch.owner),
        }
    }
}

fn new_slots() -> Box<[InterventionSlot; 1 << COUNTER_BITS]> {
    Box::new(std::array::from_fn(|_| InterventionSlot::default()))
}

impl fmt::Debug for KeyWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyWatch")
            .field("owner", &self.owner)
            .finish_non_exhaustive()
    }
}

impl KeyWatch {
    pub(crate) fn add(&self, keys: impl Iterator<Item = Key>) {
        self.watched.keys.lock().extend(keys);
    }

    pub(crate) fn counter(&self) -> &InterventionCounter {
        &self.watched.counter
    }
}

impl InterventionCounter {
    fn begin(&self) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }

    fn finish(&self) {
        self.0.fetch_add(FINISHED - 1, Ordering::SeqCst);
    }

    /// A value to remember, read before a validation. If an intervention is under way, the counter
    /// never has it.
    #[inline]
    pub(crate) fn version(&self) -> u64 {
        self.0.load(Ordering::SeqCst) & !(FINISHED - 1)
    }

    /// Whether no intervention has been under way since that version was read.
    #[inline]
    pub(crate) fn is_still(&self, version: u64) -> bool {
        self.0.load(Ordering::SeqCst) == version
    }
}

impl Drop for Intervention<'_> {
    #[inline(never)]
    fn drop(&mut self) {
        for watched in &self.watches {
            watched.counter.finish();
        }
        self.counter.finish();
    }
}

impl<'e, L: Layout> LeaseHandler<'e, L> {
    /// Begins an intervention in the lease with that token.
    #[inline]
    pub(crate) fn intervene(self, name: &GrantId) -> Option<Intervention<'e>> {
        self.engine.interventions.slots.get()?;
        let lease = self.find(name, self.engine.time.now())?;
        self.engine
            .interventions
            .begin(lease.contents.owner, name.key)
    }
}
