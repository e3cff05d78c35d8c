//! The waiters of each owner, for a manager on which every acquisition looks for cycles.

use std::collections::{HashMap, HashSet};
use std::sync::Weak;

use foldhash::fast::RandomState;

use crate::queue::Waiter;
use crate::sync::Arc;
use crate::sync::shrink::shrink;
use crate::types::{OwnerId, SharedSort};

/// With fewer owners than this, the waiters that have ended are not swept.
const FEW: usize = 16;

/// The caller has postponed wakers: the last reference to a waiter may be dropped here.
#[derive(Debug, Default)]
pub(super) struct Owners {
    /// Those that have ended are dropped now and then.
    waiters: HashMap<OwnerId, Vec<Weak<Waiter>>, RandomState>,
    /// The number of owners after the last sweep.
    cleared: usize,
    /// The owners that may have several waiters, of which one is outside of a transaction.
    several: HashSet<OwnerId, RandomState>,
}

impl Owners {
    pub(super) fn add(&mut self, waiter: &Arc<Waiter>) {
        if self.waiters.len() >= 2 * self.cleared + FEW {
            self.clear();
        }
        let owner = waiter.request.plain.owner;
        let waiters = self.waiters.entry(owner).or_default();
        waiters.retain(|other| other.strong_count() > 0);
        waiters.push(Arc::downgrade(waiter));
        if waiters.len() > 1 {
            self.several.insert(owner);
        }
    }

    /// Drops the waiters that have ended.
    fn clear(&mut self) {
        self.waiters.retain(|_, waiters| {
            waiters.retain(|waiter| waiter.strong_count() > 0);
            !waiters.is_empty()
        });
        self.several.retain(|owner| {
            self.waiters
                .get(owner)
                .is_some_and(|waiters| waiters.len() > 1)
        });
        self.cleared = self.waiters.len();
    }

    pub(super) fn trim(&mut self) {
        self.clear();
        shrink(&mut self.waiters);
        self.several.shrink_to_fit();
    }

    /// The waiters of that owner that have no answer yet.
    #[inline(never)]
    pub(super) fn of(&self, owner: OwnerId) -> Vec<Arc<Waiter>> {
        let mut waiting = vec![];
        let Some(waiters) = self.waiters.get(&owner) else {
            return waiting;
        };
        for waiter in waiters {
            if let Some(waiter) = waiter.upgrade()
                && !waiter.is_answered()
            {
                waiting.push(waiter);
            }
        }
        waiting
    }

    /// Whether that owner does not wait, and no other one has several waiters.
    pub(super) fn lead_nowhere(&self, owner: OwnerId) -> bool {
        let mut waiters = self.waiters.get(&owner).into_iter().flatten();
        self.several.is_empty()
            && waiters.all(|waiter| waiter.upgrade().is_none_or(|own| own.is_answered()))
    }

    /// The other waiters of each owner that comes before this waiter in its key's queue, outside of
    /// a transaction.
    pub(super) fn other_waits_ahead_of(&mut self, waiter: &Arc<Waiter>) -> Vec<Arc<Waiter>> {
        let request = &waiter.request;
        let mut others = vec![];
        if request.upgrade.is_some() {
            return others;
        }
        let mut several = std::mem::take(&mut self.several);
        several.retain(|&owner| {
            let waiters = self.of(owner);
            // A reentrant acquisition enters its owner's lease.
            let enters = request.reentrant && request.plain.owner == owner;
            if !enters && let Some(ahead) = waiters.iter().find(|other| is_ahead(other, waiter)) {
                for other in &waiters {
                    // With a coordinator, an equal number may be another owner.
                    let is_local = |own: &Waiter| !own.request.is_of_coordinator();
                    if !Arc::ptr_eq(other, ahead) && is_local(ahead) && is_local(other) {
                        others.push(Arc::clone(other));
                    }
                }
            }
            waiters.len() > 1 && waiters.iter().any(|other| other.request.work.is_none())
        });
        self.several = several;
        // The order decides which cycle is found, so it has to be the same in each run.
        others.order_by_key(|other| other.number());
        others
    }
}

/// Whether `other` is outside of a transaction, and comes before `waiter` in the same queue.
fn is_ahead(other: &Waiter, waiter: &Waiter) -> bool {
    let is_earlier = other.request.upgrade.is_some() || other.number() < waiter.number();
    other.request.work.is_none() && other.key() == waiter.key() && is_earlier
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
