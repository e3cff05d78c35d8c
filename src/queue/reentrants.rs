//! The waiters of a key that would enter a lease of their owner.

use std::collections::{BTreeSet, HashMap};

use foldhash::fast::RandomState;

use crate::sync::shrink::shrink;
use crate::types::OwnerId;

/// The numbers of those waiters, by owner. Most owners have one at most, which takes no tree.
#[derive(Debug, Default)]
pub(super) struct Reentrants {
    one: HashMap<OwnerId, u64, RandomState>,
    further: BTreeSet<(OwnerId, u64)>,
}

impl Reentrants {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.one.is_empty() && self.further.is_empty()
    }

    #[inline(never)]
    pub(super) fn insert(&mut self, owner: OwnerId, number: u64) {
        if let Some(earlier) = self.one.insert(owner, number) {
            self.further.insert((owner, earlier));
        }
    }

    #[inline(never)]
    pub(super) fn remove(&mut self, owner: OwnerId, number: u64) {
        if self.further.is_empty() || !self.further.remove(&(owner, number)) {
            self.one.remove(&owner);
            shrink(&mut self.one);
        }
    }

    #[inline]
    pub(super) fn has(&self, owner: OwnerId) -> bool {
        self.one.contains_key(&owner) || !self.further.is_empty() && !self.of(owner).is_empty()
    }

    /// In their order.
    #[inline(never)]
    pub(super) fn of(&self, owner: OwnerId) -> Vec<u64> {
        let mut numbers: Vec<u64> = self.one.get(&owner).copied().into_iter().collect();
        if !self.further.is_empty() {
            let further = self.further.range((owner, 0)..=(owner, u64::MAX));
            numbers.extend(further.map(|&(_, number)| number));
            numbers.sort_unstable();
        }
        numbers
    }
}
