//! The waiters of one key, in the order of their numbers.
//!
//! Each waiter has a *class*: the kind of the mode that it wants, and for an upgrade also of the
//! mode that it has. The same leases block all waiters of a class. So the first of a class stands
//! for the others, and a long list is never scanned.

use std::collections::{BTreeMap, BTreeSet, VecDeque, btree_map, vec_deque};
use std::ops::{Bound, RangeBounds};

use super::{Rank, Waiter};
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
        debug_assert!(held < 8 && wanted.kind() < 8, "a class is one of 64 bits");
        Self((held << 3 | wanted.kind()) as u8)
    }
}

/// Asks for the waiters whose transactions are older than a rank, or younger. One bound is open,
/// and the other one is excluded.
#[derive(Clone, Copy)]
pub(crate) struct RankQuery {
    pub(crate) start: Bound<Rank>,
    pub(crate) end: Bound<Rank>,
    /// The search stops when it has this many.
    pub(crate) most: usize,
}

#[derive(Debug)]
struct ListItem {
    number: u64,
    class: Class,
    waiter: Arc<Waiter>,
}

/// A hand-over removes the first waiter. That must not take longer in a long queue
/// (`.ci/hand-over`).
#[derive(Debug, Default)]
struct Many {
    by_number: BTreeMap<u64, ListItem>,
    by_class: BTreeSet<(Class, u64)>,
    /// The tokens of the leases that are to be upgraded, and the numbers of their waiters.
    upgrades: BTreeSet<(Token, u64)>,
    /// The numbers of the waiters whose transactions have an age.
    by_rank: BTreeSet<(Rank, u64)>,
}

impl Many {
    #[inline(never)]
    fn insert(&mut self, new: ListItem) {
        self.by_class.insert((new.class, new.number));
        if let Some(token) = new.waiter.request.upgrade {
            self.upgrades.insert((token, new.number));
        }
        if let Some(rank) = new.waiter.request.rank() {
            self.by_rank.insert((rank, new.number));
        }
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
}

/// The waiters of a list, in order.
pub(super) struct Iter<'l> {
    few: vec_deque::Iter<'l, ListItem>,
    many: Option<btree_map::Iter<'l, u64, ListItem>>,
}

impl<'l> Iterator for Iter<'l> {
    type Item = &'l Arc<Waiter>;

    fn next(&mut self) -> Option<Self::Item> {
        let item = match &mut self.many {
            Some(many) => many.next()?.1,
            None => self.few.next()?,
        };
        Some(&item.waiter)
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
            Some(many) => many.by_number.first_key_value().map(|(_, item)| item),
            None => self.few.front(),
        };
        first.map(|item| &item.waiter)
    }

    pub(super) fn iter(&self) -> Iter<'_> {
        debug_assert!(
            self.few.is_empty() || self.many.is_none(),
            "all waiters are in one place"
        );
        Iter {
            few: self.few.iter(),
            many: self.many.as_ref().map(|many| many.by_number.iter()),
        }
    }

    /// Appends all waiters, in order.
    #[inline(never)]
    pub(super) fn copy_to(&self, all: &mut Vec<Arc<Waiter>>) {
        for waiter in self.iter() {
            all.push(Arc::clone(waiter));
        }
    }

    /// The last waiter with a lower number.
    pub(super) fn last_before(&self, number: u64) -> Option<&Arc<Waiter>> {
        let item = match &self.many {
            Some(many) => many.by_number.range(..number).next_back()?.1,
            None => self.few.iter().rfind(|item| item.number < number)?,
        };
        Some(&item.waiter)
    }

    /// The first waiter of each class, in no order.
    #[inline(never)]
    pub(super) fn firsts(&self) -> Vec<&Arc<Waiter>> {
        let mut firsts = vec![];
        let mut seen_classes = 0_u64;
        for item in &self.few {
            let bit = 1 << item.class.0;
            if seen_classes & bit == 0 {
                firsts.push(&item.waiter);
            }
            seen_classes |= bit;
        }
        if let Some(many) = &self.many {
            let mut next = many.by_class.first();
            while let Some(&(class, number)) = next {
                if let Some(item) = many.by_number.get(&number) {
                    firsts.push(&item.waiter);
                }
                next = many.by_class.range((class, u64::MAX)..).next();
            }
        }
        firsts
    }

    /// Appends the waiters of the query that `is_selected` picks, until `found` has enough.
    #[inline(never)]
    pub(super) fn add_ranked(
        &self,
        query: RankQuery,
        is_selected: &dyn Fn(&Waiter) -> bool,
        found: &mut Vec<Arc<Waiter>>,
    ) {
        let RankQuery { start, end, most } = query;
        debug_assert!(
            !matches!(start, Bound::Included(_)) && !matches!(end, Bound::Included(_)),
            "the search in the index excludes its bounds"
        );
        for item in &self.few {
            if found.len() < most
                && let Some(rank) = item.waiter.request.rank()
                && (start, end).contains(&rank)
                && is_selected(&item.waiter)
            {
                found.push(Arc::clone(&item.waiter));
            }
        }
        let Some(many) = &self.many else {
            return;
        };
        let start = start.map(|rank| (rank, u64::MAX));
        let end = end.map(|rank| (rank, 0));
        for (_, number) in many.by_rank.range((start, end)) {
            if found.len() >= most {
                break;
            }
            if let Some(item) = many.by_number.get(number)
                && is_selected(&item.waiter)
            {
                found.push(Arc::clone(&item.waiter));
            }
        }
    }

    /// Whether the list is long, and one of its waiters upgrades the lease with that token.
    pub(super) fn hides_upgrade_of(&self, token: Token) -> bool {
        let Some(many) = &self.many else {
            return false;
        };
        let next = many.upgrades.range((token, 0)..).next();
        next.is_some_and(|&(upgraded, _)| upgraded == token)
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
        while let Some(item) = self.few.pop_front() {
            many.insert(item);
        }
        many.insert(new);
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
        let mut few = self.few.iter();
        if let Some(at) = few.position(|item| Arc::ptr_eq(&item.waiter, waiter)) {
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
