//! The waiters of one key, in the order of their numbers.
//!
//! Each waiter has a *class*: the kind of the mode that it wants, and for an upgrade also of the
//! mode that it has. The same leases block all waiters of a class. So the first of a class stands
//! for the others, and a long list is never scanned.
//!
//! Most waiters only join at the end and leave at the head, however many there are. So a waiter
//! enters the index only when a long list is searched, or changed in its middle.

use std::collections::{BTreeMap, BTreeSet, VecDeque, btree_map, vec_deque};
use std::ops::{Bound, RangeBounds};

use super::{AgeRank, Waiter};
use crate::sync::shrink::SMALL;
use crate::sync::{Arc, Ordering};
use crate::types::Token;

/// So many waiters are scanned or moved at most.
const FEW: usize = 16;

/// See the head of this file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Class(u8);

impl Class {
    fn of(waiter: &Waiter) -> Self {
        let held = u64::from(waiter.held_kind.load(Ordering::Relaxed));
        let wanted = waiter.request.mode.kind();
        debug_assert!(held < 8 && wanted < 8, "a class is one of 64 bits");
        Self((held << 3 | wanted) as u8)
    }
}

/// Asks for the waiters whose transactions are older than a rank, or younger. One bound is open,
/// and the other one is excluded.
#[derive(Clone, Copy)]
pub(crate) struct RankQuery {
    pub(crate) start: Bound<AgeRank>,
    pub(crate) end: Bound<AgeRank>,
    /// The search stops when it has this many.
    pub(crate) most: usize,
}

/// The index. A hand-over removes the first waiter. That must not take longer in a long queue
/// (`.ci/hand-over`).
#[derive(Debug, Default)]
struct Indexed {
    by_number: BTreeMap<u64, Arc<Waiter>>,
    by_class: BTreeSet<(Class, u64)>,
    /// The tokens of the leases that are to be upgraded, and the numbers of their waiters.
    upgrades: BTreeSet<(Token, u64)>,
    /// The numbers of the waiters whose transactions have an age.
    by_rank: BTreeSet<(AgeRank, u64)>,
}

impl Indexed {
    #[inline(never)]
    fn insert(&mut self, new: Arc<Waiter>) {
        let number = new.number();
        self.by_class.insert((Class::of(&new), number));
        if let Some(token) = new.request.upgrade {
            self.upgrades.insert((token, number));
        }
        if let Some(rank) = new.request.rank() {
            self.by_rank.insert((rank, number));
        }
        self.by_number.insert(number, new);
    }

    #[inline(never)]
    fn first(&self) -> Option<&Arc<Waiter>> {
        Some(self.by_number.first_key_value()?.1)
    }

    fn remove(&mut self, number: u64) -> Option<()> {
        let old = self.by_number.remove(&number)?;
        self.by_class.remove(&(Class::of(&old), number));
        if let Some(token) = old.request.upgrade {
            self.upgrades.remove(&(token, number));
        }
        if let Some(rank) = old.request.rank() {
            self.by_rank.remove(&(rank, number));
        }
        Some(())
    }
}

/// The waiters of a list, in order.
pub(super) struct WaitListIter<'l> {
    indexed: Option<btree_map::Iter<'l, u64, Arc<Waiter>>>,
    tail: vec_deque::Iter<'l, Arc<Waiter>>,
}

impl<'l> Iterator for WaitListIter<'l> {
    type Item = &'l Arc<Waiter>;

    fn next(&mut self) -> Option<Self::Item> {
        match self.indexed.as_mut().and_then(Iterator::next) {
            Some((_, waiter)) => Some(waiter),
            None => self.tail.next(),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct WaitList {
    /// Never empty.
    indexed: Option<Box<Indexed>>,
    /// These come after all indexed ones.
    tail: VecDeque<Arc<Waiter>>,
    /// No waiter has a higher number.
    highest: u64,
}

impl WaitList {
    #[inline]
    pub(crate) fn len(&self) -> usize {
        let indexed = self.indexed.as_ref();
        self.tail.len() + indexed.map_or(0, |indexed| indexed.by_number.len())
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.tail.is_empty() && self.indexed.is_none()
    }

    pub(super) fn is_long(&self) -> bool {
        self.indexed.is_some()
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn first(&self) -> Option<&Arc<Waiter>> {
        match &self.indexed {
            Some(indexed) => indexed.first(),
            None => self.tail.front(),
        }
    }

    pub(super) fn iter(&self) -> WaitListIter<'_> {
        WaitListIter {
            indexed: (self.indexed.as_ref()).map(|indexed| indexed.by_number.iter()),
            tail: self.tail.iter(),
        }
    }

    /// Appends all waiters, in order.
    #[inline(never)]
    pub(super) fn copy_to(&self, all: &mut Vec<Arc<Waiter>>) {
        for waiter in self.iter() {
            all.push(Arc::clone(waiter));
        }
    }

    /// The waiters from that number on, in order.
    pub(super) fn copy_from(&self, number: u64) -> Vec<Arc<Waiter>> {
        let mut found = vec![];
        if let Some(indexed) = &self.indexed {
            for (_, waiter) in indexed.by_number.range(number..) {
                found.push(Arc::clone(waiter));
            }
        }
        for waiter in self.tail.range(self.place_in_tail(number)..) {
            found.push(Arc::clone(waiter));
        }
        found
    }

    /// The count of the waiters in the tail that have a lower number.
    #[inline(never)]
    fn place_in_tail(&self, number: u64) -> usize {
        self.tail.partition_point(|waiter| waiter.number() < number)
    }

    /// The last waiter with a lower number.
    pub(super) fn last_before(&self, number: u64) -> Option<&Arc<Waiter>> {
        if let Some(at) = self.place_in_tail(number).checked_sub(1) {
            return self.tail.get(at);
        }
        let by_number = &self.indexed.as_ref()?.by_number;
        Some(by_number.range(..number).next_back()?.1)
    }

    /// The first waiter with a higher number.
    pub(super) fn first_after(&self, number: u64) -> Option<&Arc<Waiter>> {
        let indexed = self.indexed.as_ref();
        match indexed.and_then(|indexed| indexed.by_number.range(number + 1..).next()) {
            Some((_, waiter)) => Some(waiter),
            None => self.tail.get(self.place_in_tail(number + 1)),
        }
    }

    /// Indexes all waiters, unless the list is short.
    #[inline]
    pub(super) fn index(&mut self) {
        if self.tail.len() > FEW || self.indexed.is_some() {
            self.index_all();
        }
    }

    #[inline(never)]
    fn index_all(&mut self) -> &mut Indexed {
        let indexed = self.indexed.get_or_insert_default();
        for waiter in std::mem::take(&mut self.tail) {
            indexed.insert(waiter);
        }
        indexed
    }

    /// Gives the memory of a long list back. It is empty.
    #[inline]
    pub(crate) fn trim(&mut self) {
        if self.tail.capacity() > SMALL {
            self.tail = VecDeque::new();
        }
    }

    /// The first waiter of each class, in no order. The caller has called [`index`](Self::index).
    #[inline(never)]
    pub(super) fn firsts(&self) -> Vec<&Arc<Waiter>> {
        let mut firsts = vec![];
        let mut seen_classes = 0_u64;
        debug_assert!(self.is_indexed(), "a long list is not scanned");
        for waiter in &self.tail {
            let bit = 1 << Class::of(waiter).0;
            if seen_classes & bit == 0 {
                firsts.push(waiter);
            }
            seen_classes |= bit;
        }
        if let Some(indexed) = &self.indexed {
            let mut next = indexed.by_class.first();
            while let Some(&(class, number)) = next {
                if let Some(waiter) = indexed.by_number.get(&number) {
                    firsts.push(waiter);
                }
                // Skips the other waiters of this class.
                next = indexed.by_class.range((class, u64::MAX)..).next();
            }
        }
        firsts
    }

    fn is_indexed(&self) -> bool {
        self.tail.len() <= if self.is_long() { 0 } else { FEW }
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
        debug_assert!(self.is_indexed(), "a long list is not scanned");
        for waiter in &self.tail {
            if found.len() < most
                && let Some(rank) = waiter.request.rank()
                && (start, end).contains(&rank)
                && is_selected(waiter)
            {
                found.push(Arc::clone(waiter));
            }
        }
        let Some(indexed) = &self.indexed else {
            return;
        };
        // The index is by rank and number. With these numbers, the bounds exclude all waiters of
        // their own ranks.
        let start = start.map(|rank| (rank, u64::MAX));
        let end = end.map(|rank| (rank, 0));
        for (_, number) in indexed.by_rank.range((start, end)) {
            if found.len() >= most {
                break;
            }
            if let Some(waiter) = indexed.by_number.get(number)
                && is_selected(waiter)
            {
                found.push(Arc::clone(waiter));
            }
        }
    }

    /// Whether the list is long, and one of its waiters upgrades the lease with that token.
    #[inline]
    pub(super) fn hides_upgrade_of(&self, token: Token) -> bool {
        let Some(indexed) = &self.indexed else {
            return false;
        };
        let next = indexed.upgrades.range((token, 0)..).next();
        next.is_some_and(|&(upgraded, _)| upgraded == token)
    }

    pub(super) fn get(&self, number: u64) -> Option<&Arc<Waiter>> {
        match self.tail.get(self.place_in_tail(number)) {
            Some(waiter) if waiter.number() == number => Some(waiter),
            _ => self.indexed.as_ref()?.by_number.get(&number),
        }
    }

    /// Adds a waiter whose number is the highest.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn push(&mut self, waiter: Arc<Waiter>) {
        debug_assert!(waiter.number() > self.highest);
        self.highest = waiter.number();
        self.tail.push_back(waiter);
    }

    /// Adds a waiter in the order of its number, which is unique.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn insert(&mut self, waiter: Arc<Waiter>) {
        if waiter.number() > self.highest {
            self.push(waiter);
        } else {
            self.insert_slow(waiter);
        }
    }

    #[inline(never)]
    fn insert_slow(&mut self, waiter: Arc<Waiter>) {
        if self.indexed.is_none() && self.tail.len() < FEW {
            (self.tail).insert(self.place_in_tail(waiter.number()), waiter);
        } else {
            self.index_all().insert(waiter);
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn remove_first(&mut self) {
        if self.indexed.is_none() {
            self.tail.pop_front();
        } else {
            self.remove_first_slow();
        }
    }

    #[inline(never)]
    fn remove_first_slow(&mut self) {
        if let Some(first) = self.first().cloned() {
            self.remove(&first);
        }
    }

    /// False if it was not there.
    pub(crate) fn remove(&mut self, waiter: &Arc<Waiter>) -> bool {
        let number = waiter.number();
        let at = self.place_in_tail(number);
        let in_tail = self.tail.get(at).filter(|found| found.number() == number);
        let found = in_tail.or_else(|| self.indexed.as_ref()?.by_number.get(&number));
        if !found.is_some_and(|found| Arc::ptr_eq(found, waiter)) {
            return false;
        }
        if in_tail.is_some() {
            // A removal moves the waiters on its shorter side. Deep in a long list, many removals
            // would take quadratic time, so the list moves to the index first.
            if at.min(self.tail.len() - at) <= FEW {
                self.tail.remove(at);
                return true;
            }
            self.index_all();
        }
        match &mut self.indexed {
            Some(indexed) if indexed.by_number.len() > 1 => _ = indexed.remove(number),
            _ => self.indexed = None,
        }
        true
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
