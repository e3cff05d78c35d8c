//! The locks of a transaction that are on other nodes, and which of them a check has to ask for.
//!
//! A further lock checks all earlier ones. One call for each would make a large transaction
//! quadratic. So the locks whose last verdicts had the same [`Stamp`] form a *group*, and a check
//! asks for one lock of each group. If that stamp has changed, a second round asks for the others.
//!
//! An intervention changes its owner's counter, *then* the lock. A check reads the counter, *then*
//! the lock, and gives no stamp while an intervention is under way. So it finds the loss, or each
//! later check finds another stamp.

use std::collections::{BTreeMap, BTreeSet};

use crate::engine::seam::{Outcome, Stamp};
use crate::queue::LockName;
use crate::types::Tick;

/// See the head of this file. Some of the locks may have been released since.
#[derive(Debug, Default)]
pub(super) struct RemoteLocks {
    ungrouped: BTreeSet<LockName>,
    groups: BTreeMap<Stamp, Group>,
}

#[derive(Debug)]
struct Group {
    /// No lock of it expires before this tick, and neither does the term of one.
    until: Tick,
    /// A check asks for the first.
    locks: BTreeSet<LockName>,
}

impl RemoteLocks {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.ungrouped.is_empty() && self.groups.is_empty()
    }

    pub(super) fn extend(&mut self, locks: Vec<LockName>) {
        self.ungrouped.extend(locks);
    }

    /// The locks to ask for, among those that are held. The groups that end by that tick are asked
    /// for in full.
    pub(super) fn choose(
        &mut self,
        tick: Tick,
        is_held: impl Fn(&LockName) -> bool,
    ) -> Vec<LockName> {
        self.groups.retain(|_, group| {
            if group.until <= tick {
                self.ungrouped.extend(std::mem::take(&mut group.locks));
            }
            while group.locks.first().is_some_and(|lock| !is_held(lock)) {
                group.locks.pop_first();
            }
            !group.locks.is_empty()
        });
        self.ungrouped.retain(is_held);
        let mut chosen = vec![];
        for group in self.groups.values() {
            if let Some(&first) = group.locks.first() {
                chosen.push(first);
            }
        }
        for &lock in &self.ungrouped {
            chosen.push(lock);
        }
        chosen.sort_unstable();
        chosen.dedup();
        chosen
    }

    /// Dissolves the groups whose stamps have changed, and returns their locks that have no
    /// verdict.
    pub(super) fn take_stale(&mut self, outcome: &Outcome) -> Vec<LockName> {
        let mut stale = vec![];
        self.groups.retain(|&stamp, group| {
            let first = group
                .locks
                .first()
                .and_then(|lock| outcome.checked.get(lock));
            let is_same = first.is_some_and(|&(_, new)| new == Some(stamp));
            if !is_same {
                for lock in &group.locks {
                    if !outcome.checked.contains_key(lock) {
                        stale.push(*lock);
                    }
                }
                self.ungrouped.extend(std::mem::take(&mut group.locks));
            }
            is_same
        });
        stale
    }

    /// Puts the locks with a verdict in the groups of their stamps.
    pub(super) fn group(&mut self, outcome: &Outcome) {
        for (lock, &(until, stamp)) in &outcome.checked {
            if let Some(stamp) = stamp
                && self.ungrouped.remove(lock)
            {
                let locks = BTreeSet::new();
                let group = self.groups.entry(stamp).or_insert(Group { until, locks });
                group.until = group.until.min(until);
                group.locks.insert(*lock);
            }
        }
    }
}
