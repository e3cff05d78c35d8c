//! The transactions and sessions that have an id in the cluster, and the shards that each has
//! *touched*.
//!
//! An export has the record of each one that has touched its shard, also without a lock there. So
//! the next node knows which ones have ended, and a late call revives nothing.
//!
//! The mutex of a stripe comes before those of transactions and sessions.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::hash::BuildHasher;

use foldhash::fast::{FixedState, RandomState};

use crate::queue::IntervalIndex;
use crate::routing::Span;
use crate::sync::shrink::shrink;
use crate::sync::{Arc, MODELLED, Mutex, MutexGuard};
use crate::types::{HolderId, Mode};

const STRIPES: usize = if MODELLED { 1 } else { 16 };

/// The transactions, or the sessions.
#[derive(Debug)]
pub(in crate::engine) struct ById<T>([Mutex<Stripe<T>>; STRIPES]);

#[derive(Debug)]
struct Stripe<T> {
    holders: HashMap<HolderId, (Arc<T>, HashSet<Span, RandomState>), RandomState>,
    touched: Touched,
}

/// The ids, by the span that a shard had when they touched it. Such spans may overlap.
#[derive(Debug, Default)]
struct Touched {
    /// Each span has a number, which the index finds by its positions. The index's mode is unused.
    numbers: BTreeMap<Span, u64>,
    index: IntervalIndex<u64>,
    ids: BTreeMap<u64, HashSet<HolderId, RandomState>>,
}

impl Touched {
    fn insert(&mut self, span: &Span, id: HolderId) {
        let number = *self.numbers.entry(span.clone()).or_insert_with(|| {
            let number = self.ids.last_key_value().map_or(0, |last| last.0 + 1);
            (self.index).insert(Mode::Exclusive, &span.positions(), number, number);
            number
        });
        self.ids.entry(number).or_default().insert(id);
    }

    fn remove(&mut self, span: &Span, id: HolderId) {
        if let Some(&number) = self.numbers.get(span)
            && let Some(ids) = self.ids.get_mut(&number)
            && ids.remove(&id)
            && ids.is_empty()
        {
            self.numbers.remove(span);
            self.ids.remove(&number);
            (self.index).remove(Mode::Exclusive, &span.positions(), number);
        }
    }

    /// An id may come several times.
    fn overlapping(&self, span: &Span) -> Vec<HolderId> {
        let numbers = self.index.overlapping(&span.positions());
        numbers
            .iter()
            .filter_map(|number| self.ids.get(number))
            .flatten()
            .copied()
            .collect()
    }
}

impl<T> Default for ById<T> {
    fn default() -> Self {
        Self(std::array::from_fn(|_| {
            Mutex::new(Stripe {
                holders: HashMap::default(),
                touched: Touched::default(),
            })
        }))
    }
}

impl<T> ById<T> {
    fn stripe(&self, id: HolderId) -> MutexGuard<'_, Stripe<T>> {
        self.0[FixedState::default().hash_one(id) as usize % STRIPES].lock()
    }

    pub(in crate::engine) fn get(&self, id: HolderId) -> Option<Arc<T>> {
        Some(Arc::clone(&self.stripe(id).holders.get(&id)?.0))
    }

    /// Gives the id to `new`, unless its present holder `stays`. Returns the holder that has it
    /// now.
    pub(in crate::engine) fn insert(
        &self,
        id: HolderId,
        new: &Arc<T>,
        stays: impl FnOnce(&T) -> bool,
    ) -> Arc<T> {
        let mut stripe = self.stripe(id);
        let entry = stripe.holders.entry(id);
        let (holder, _) = entry.or_insert_with(|| (Arc::clone(new), HashSet::default()));
        if !stays(holder) {
            *holder = Arc::clone(new);
        }
        Arc::clone(holder)
    }

    pub(in crate::engine) fn touch(&self, id: HolderId, span: &Span) {
        let stripe = &mut *self.stripe(id);
        if let Some((_, spans)) = stripe.holders.get_mut(&id)
            && !spans.contains(span)
        {
            spans.insert(span.clone());
            stripe.touched.insert(span, id);
        }
    }

    /// Those that have touched a part of the span. Takes time in their number.
    pub(in crate::engine) fn touching(&self, span: &Span) -> BTreeMap<HolderId, Arc<T>> {
        let mut found = BTreeMap::new();
        for stripe in &self.0 {
            let stripe = stripe.lock();
            for id in stripe.touched.overlapping(span) {
                found.extend(
                    stripe
                        .holders
                        .get(&id)
                        .map(|entry| (id, Arc::clone(&entry.0))),
                );
            }
        }
        found
    }

    /// Forgets the holder of that id, if it `goes`.
    pub(in crate::engine) fn remove(
        &self,
        id: HolderId,
        goes: impl FnOnce(&Arc<T>) -> bool,
    ) -> bool {
        let stripe = &mut *self.stripe(id);
        if !stripe.holders.get(&id).is_some_and(|entry| goes(&entry.0)) {
            return false;
        }
        for span in stripe
            .holders
            .remove(&id)
            .into_iter()
            .flat_map(|entry| entry.1)
        {
            stripe.touched.remove(&span, id);
        }
        shrink(&mut stripe.holders);
        true
    }
}
