//! The holders that list a lock of each key, in one image.

use std::collections::{BTreeSet, HashMap};

use foldhash::fast::RandomState;

use super::delta::Holder;
use crate::sync::shrink::shrink;
use crate::types::{HolderId, Key};

/// A set of pairs. Each is in one of the two collections.
#[derive(Clone, Debug, Default)]
pub(super) struct Listed {
    /// Most keys have only this one.
    first: HashMap<Key, Holder, RandomState>,
    others: BTreeSet<(Key, Holder)>,
}

impl Listed {
    pub(super) fn insert(&mut self, key: Key, holder: Holder) {
        if !self.others.contains(&(key, holder))
            && *self.first.entry(key).or_insert(holder) != holder
        {
            self.others.insert((key, holder));
        }
    }

    pub(super) fn remove(&mut self, key: Key, holder: Holder) {
        if !self.others.remove(&(key, holder)) && self.first.get(&key) == Some(&holder) {
            self.first.remove(&key);
            shrink(&mut self.first);
        }
    }

    pub(super) fn holders_of(&self, key: Key) -> impl Iterator<Item = Holder> {
        let lowest = Holder {
            id: HolderId::new(0, 0),
            is_session: false,
        };
        let later = self.others.range((key, lowest)..);
        let others = later.map_while(move |&(own, holder)| (own == key).then_some(holder));
        self.first.get(&key).copied().into_iter().chain(others)
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
