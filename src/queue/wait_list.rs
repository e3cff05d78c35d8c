//! The waiters of one key, in the order of their numbers.
//!
//! Each waiter has a *class*: the kind of the mode that it wants, and for an upgrade also of the
//! mode that it has. The same leases block all waiters of a class. So the first of a class stands
//! for the others, and a long list is never scanned.

use std::collections::VecDeque;
use std::ops::{Bound, RangeBounds};

use super::{Rank, Waiter};
use crate::collections::{SortedMap, SortedSet};
use crate::sync::Arc;
use crate::types::{Mode, Token};

/// A list with more waiters than this has an index.
const FEW: usize = 16;

/// See the head of this file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Class(u8);

impl Class {
    pub(super) fn new(held: Option<Mode>, wanted: Mode) -> Self {
        let held = held.map_or(0, |held| held.kind() + 1);
        Self((held << 3 | wanted.kind()) as u8)
    }
}

#[derive(Debug)]
struct ListItem {
    number: u64,
    class: Class,
    waiter: Arc<Waiter>,
}

#[derive(Debug, Default)]
struct Many {
    by_number: SortedMap<u64, ListItem>,
    by_class: SortedSet<(Class, u64)>,
    /// The tokens of the leases that are to be upgraded, and the numbers of their waiters.
    upgrades: SortedSet<(Token, u64)>,
    /// The numbers of the waiters whose transactions have an age.
    by_rank: SortedSet<(Rank, u64)>,
}

impl Many {
    fn insert(&mut self, new: ListItem) {
        self.by_class.insert((new.class, new.number));
        let upgrade = new.waiter.request.upgrade;
        self.upgrades
            .extend(upgrade.map(|token| (token, new.number)));
        let rank = new.waiter.request.rank();
        self.by_rank.extend(rank.map(|rank| (rank, new.number)));
        self.by_number.insert(new.number, new);
    }

    fn remove(&mut self, number: u64) -> Option<()> {
        let old = self.by_number.remove(&number)?;
        self.by_class.remove(&(old.class, number));
        if let Some(token) = old.waiter.request.upgrade {
            self.upgrades.remove(&(token, number));
        }
        if let Some(rank) = old.waiter.request.rank() {
            self.by_rank.remove(&(rank, number));
        }
        Some(())
    }

    fn firsts(&self) -> impl Iterator<Item = &ListItem> {
        let next = |&&(class, _): &&(Class, u64)| self.by_class.range((class, u64::MAX)..).next();
        let firsts = std::iter::successors(self.by_class.first(), next);
        firsts.filter_map(|first| self.by_number.get(&first.1))
    }
}

/// The waiters are all in `few`, or all in `many`.
#[derive(Debug, Default)]
pub(super) struct WaitList {
    few: VecDeque<ListItem>,
    many: Option<Box<Many>>,
}

impl WaitList {
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.few.len() + self.many.as_ref().map_or(0, |many| many.by_number.len())
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.few.is_empty() && self.many.is_none()
    }

    pub(super) fn is_long(&self) -> bool {
        self.many.is_some()
    }

    #[inline]
    pub(super) fn first(&self) -> Option<&Arc<Waiter>> {
        let first = match &self.many {
            Some(many) => many.by_number.values().next(),
            None => self.few.front(),
        };
        first.map(|item| &item.waiter)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<Waiter>> {
        self.before(u64::MAX)
    }

    /// The waiters with a lower number.
    pub(super) fn before(&self, number: u64) -> impl DoubleEndedIterator<Item = &Arc<Waiter>> {
        let few = self.few.iter().filter(move |item| item.number < number);
        let many = self.many.iter();
        let many = many.flat_map(move |many| many.by_number.range(..number).map(|entry| entry.1));
        few.chain(many).map(|item| &item.waiter)
    }

    /// The first waiter of each class, in no order.
    pub(super) fn firsts(&self) -> impl Iterator<Item = &Arc<Waiter>> {
        let mut seen = 0_u64;
        let few = self.few.iter().filter(move |item| {
            let bit = 1 << item.class.0;
            let is_first = seen & bit == 0;
            seen |= bit;
            is_first
        });
        let many = self.many.iter().flat_map(|many| many.firsts());
        few.chain(many).map(|item| &item.waiter)
    }

    /// The waiters whose transactions have a rank within these bounds, of which one is open and the
    /// other excluded.
    pub(super) fn ranked(
        &self,
        ranks: (Bound<Rank>, Bound<Rank>),
    ) -> impl Iterator<Item = &Arc<Waiter>> {
        let is_selected = move |item: &&ListItem| {
            item.waiter
                .request
                .rank()
                .is_some_and(|rank| ranks.contains(&rank))
        };
        let bounds = (
            ranks.0.map(|rank| (rank, u64::MAX)),
            ranks.1.map(|rank| (rank, 0)),
        );
        let many = self.many.iter().flat_map(move |many| {
            many.by_rank
                .range(bounds)
                .filter_map(|ranked| many.by_number.get(&ranked.1))
        });
        self.few
            .iter()
            .filter(is_selected)
            .chain(many)
            .map(|item| &item.waiter)
    }

    /// Whether the list is long, and one of its waiters upgrades the lease with that token.
    pub(super) fn hides_upgrade_of(&self, token: Token) -> bool {
        let has = |many: &Many| {
            let mut upgrades = many.upgrades.range((token, 0)..=(token, u64::MAX));
            upgrades.next().is_some()
        };
        self.many.as_deref().is_some_and(has)
    }

    pub(super) fn get(&self, number: u64) -> Option<&Arc<Waiter>> {
        let found = match &self.many {
            Some(many) => many.by_number.get(&number),
            None => self.few.iter().find(|item| item.number == number),
        };
        found.map(|item| &item.waiter)
    }

    /// Adds a waiter in the order of its number, which is unique.
    #[inline]
    pub(super) fn insert(&mut self, class: Class, waiter: Arc<Waiter>) {
        let number = waiter.number();
        let new = ListItem {
            number,
            class,
            waiter,
        };
        let is_last = self.few.back().is_none_or(|last| last.number < number);
        if is_last && self.many.is_none() && self.few.len() < FEW {
            self.few.push_back(new);
        } else {
            self.insert_slow(new);
        }
    }

    #[inline(never)]
    fn insert_slow(&mut self, new: ListItem) {
        let number = new.number;
        if self.many.is_none() && self.few.len() < FEW {
            let earlier = self.few.iter().rposition(|item| item.number < number);
            self.few.insert(earlier.map_or(0, |at| at + 1), new);
            return;
        }
        let many = self.many.get_or_insert_default();
        for item in self.few.drain(..).chain([new]) {
            many.insert(item);
        }
    }

    #[inline]
    pub(super) fn remove_first(&mut self) {
        if self.few.pop_front().is_none()
            && let Some(first) = self.first().cloned()
        {
            self.remove(&first);
        }
    }

    /// False if it was not there.
    pub(super) fn remove(&mut self, waiter: &Arc<Waiter>) -> bool {
        let is_same = |item: &ListItem| Arc::ptr_eq(&item.waiter, waiter);
        if let Some(at) = self.few.iter().position(is_same) {
            self.few.remove(at);
            return true;
        }
        let number = waiter.number();
        if !self
            .get(number)
            .is_some_and(|found| Arc::ptr_eq(found, waiter))
        {
            return false;
        }
        match &mut self.many {
            Some(many) if many.by_number.len() > 1 => _ = many.remove(number),
            _ => self.many = None,
        }
        true
    }
}
