//! The locks that a record in an image lists, and the holders that list a lock of each key.

use std::collections::{BTreeMap, BTreeSet, HashMap, btree_map};

use foldhash::fast::RandomState;

use super::delta::{LockSteps, RecordName};
use crate::queue::LockName;
use crate::sync::shrink::shrink;
use crate::types::{HolderId, Key, Token};

/// A sorted map. Most have one item, which takes no allocation.
#[derive(Clone, Debug, Default)]
pub(super) struct Listings {
    only: Option<(LockName, LockSteps)>,
    /// `None` while there is an `only` one. An empty map is larger, and slower to drop.
    #[expect(clippy::box_collection, reason = "most records have none")]
    all: Option<Box<BTreeMap<LockName, LockSteps>>>,
}

/// Items of [`Listings`], in their order.
pub(super) enum ListingsIter<'l> {
    Only(Option<&'l (LockName, LockSteps)>),
    All(btree_map::Range<'l, LockName, LockSteps>),
}

impl<'l> Iterator for ListingsIter<'l> {
    type Item = (&'l LockName, &'l LockSteps);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::Only(only) => only.take().map(|(lock, listing)| (lock, listing)),
            Self::All(all) => all.next(),
        }
    }
}

impl Listings {
    pub(super) fn len(&self) -> usize {
        usize::from(self.only.is_some()) + self.all.as_ref().map_or(0, |all| all.len())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Its items from that lock on.
    #[inline]
    fn starting_at(&self, first: LockName) -> ListingsIter<'_> {
        match &self.all {
            Some(all) => ListingsIter::All(all.range(first..)),
            None => ListingsIter::Only(self.only.as_ref().filter(|only| only.0 >= first)),
        }
    }

    #[inline]
    pub(super) fn iter(&self) -> ListingsIter<'_> {
        debug_assert!(
            self.only.is_none() || self.all.is_none(),
            "one field has all entries"
        );
        match &self.all {
            Some(all) => ListingsIter::All(all.range(..)),
            None => ListingsIter::Only(self.only.as_ref()),
        }
    }

    #[inline]
    pub(super) fn keys(&self) -> impl Iterator<Item = &LockName> {
        self.iter().map(|(lock, _)| lock)
    }

    #[inline]
    pub(super) fn of_key(&self, key: Key) -> impl Iterator<Item = (&LockName, &LockSteps)> {
        self.starting_at((key, Token::NONE))
            .take_while(move |(lock, _)| lock.0 == key)
    }

    pub(super) fn get(&self, lock: LockName) -> Option<&LockSteps> {
        match &self.only {
            Some((own, listing)) => (*own == lock).then_some(listing),
            None => self.all.as_ref()?.get(&lock),
        }
    }

    pub(super) fn contains(&self, lock: LockName) -> bool {
        self.get(lock).is_some()
    }

    #[inline]
    pub(super) fn insert(&mut self, lock: LockName, listing: LockSteps) {
        debug_assert_eq!(listing.kept_steps, 0, "an image has all steps of a lock");
        if self.all.is_none() && self.only.as_ref().is_none_or(|only| only.0 == lock) {
            self.only = Some((lock, listing));
        } else {
            let all = self.all.get_or_insert_default();
            if let Some((first, its_listing)) = self.only.take() {
                all.insert(first, its_listing);
            }
            all.insert(lock, listing);
        }
    }

    pub(super) fn remove(&mut self, lock: LockName) {
        self.only.take_if(|only| only.0 == lock);
        if let Some(all) = &mut self.all {
            all.remove(&lock);
        }
    }

    #[inline]
    pub(super) fn retain(&mut self, mut keep: impl FnMut(LockName, &LockSteps) -> bool) {
        self.only.take_if(|(lock, listing)| !keep(*lock, listing));
        if let Some(all) = &mut self.all {
            // Mostly none stays, and this is quicker than a removal of each.
            let old = std::mem::take(&mut **all).into_iter();
            all.extend(old.filter(|(lock, listing)| keep(*lock, listing)));
        }
    }
}

/// A set of pairs. Each is in one of the two collections.
///
/// It lacks the locks that have steps and were not upgraded: no cut or wait looks for their
/// holders.
#[derive(Clone, Debug, Default)]
pub(super) struct ListedPairs {
    /// Most keys have only this one.
    first: HashMap<Key, RecordName, RandomState>,
    others: BTreeSet<(Key, RecordName)>,
}

impl ListedPairs {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.first.is_empty() && self.others.is_empty()
    }

    /// Adds the pair, if the lock needs one.
    #[inline]
    pub(super) fn list(&mut self, key: Key, holder: RecordName, listing: &LockSteps) {
        if listing.steps.is_empty() || !listing.earlier.is_empty() {
            self.insert(key, holder);
        }
    }

    fn insert(&mut self, key: Key, holder: RecordName) {
        if !self.others.contains(&(key, holder))
            && *self.first.entry(key).or_insert(holder) != holder
        {
            self.others.insert((key, holder));
        }
    }

    #[inline]
    pub(super) fn remove(&mut self, key: Key, holder: RecordName) {
        if !self.is_empty()
            && !self.others.remove(&(key, holder))
            && self.first.get(&key) == Some(&holder)
        {
            self.first.remove(&key);
            shrink(&mut self.first);
        }
    }

    pub(super) fn holders_of(&self, key: Key) -> impl Iterator<Item = RecordName> {
        let lowest = RecordName::of_caller(HolderId::new(0, 0));
        let later = self.others.range((key, lowest)..);
        let others = later.map_while(move |&(own, holder)| (own == key).then_some(holder));
        self.first.get(&key).copied().into_iter().chain(others)
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
