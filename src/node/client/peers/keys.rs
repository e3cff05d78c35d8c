//! The waits for the hot keys of a *crowded* node: it is slow, or in a chain of waits through a
//! slow one.
//!
//! A window alone would let waiters in until their retries fill the node. Each hand-over would then
//! wait behind these, and the queue of a hot key would never shrink. So a key has *places* for its
//! exclusive waits, and further ones wait on the coordinator. Their holders have no locks, so that
//! hides no cycle.
//!
//! | the key | event | then |
//! |---|---|---|
//! | has no line | a wait, while the node is crowded | it has a line with one place |
//! | has a line | a wait | that gets a free place, or waits for one |
//! | has a line | the node is crowded | it has one place |
//! | has a line | it has not been so for [`GROWTH`] | it has one more |
//! | has a line | all its waits have places then, or its last one leaves | it has no line |
//!
//! Invariant: [`KeyLines::admit`] runs before each `enter` and after each `leave`, under the same
//! lock. So no request waits beside a free place. The lock and the nudge are those of `line.rs`,
//! which `tests/spin/clusters/window.pml` checks.

use std::collections::{BTreeMap, BTreeSet};

use super::RequestName;
use crate::types::{Key, Nanos, Timestamp};

/// Quicker growth refills the node with waiters before their backlog is gone.
const GROWTH: Nanos = Nanos(10_000_000_000);

/// See the head of this file.
#[derive(Default)]
pub(super) struct KeyLines {
    all: BTreeMap<Key, KeyLine>,
    /// The requests that have got a place, until their calls are nudged.
    pub(super) admitted: Vec<RequestName>,
}

struct KeyLine {
    places: usize,
    changed: Timestamp,
    placed: BTreeSet<RequestName>,
    /// Each with the time at which it has come.
    waiting: BTreeMap<RequestName, Timestamp>,
}

impl KeyLines {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty() && self.admitted.is_empty()
    }

    /// Returns whether the request has a place. Otherwise it waits for one.
    pub(super) fn enter(&mut self, key: Key, name: RequestName, now: Timestamp) -> bool {
        let line = self.all.entry(key).or_insert(KeyLine {
            places: 1,
            changed: now,
            placed: BTreeSet::new(),
            waiting: BTreeMap::new(),
        });
        if line.placed.len() < line.places {
            debug_assert!(line.waiting.is_empty(), "none waits beside a free place");
            line.placed.insert(name);
        }
        let has_place = line.placed.contains(&name);
        if !has_place {
            line.waiting.entry(name).or_insert(now);
        }
        has_place
    }

    /// Returns the time at which the request has come, if it was still waiting.
    pub(super) fn leave(&mut self, key: Key, name: RequestName) -> Option<Timestamp> {
        let line = self.all.get_mut(&key)?;
        line.placed.remove(&name);
        line.waiting.remove(&name)
    }

    /// Gives out the free places of a key. Returns whether it still has a line.
    pub(super) fn admit(&mut self, key: Key, is_crowded: bool, now: Timestamp) -> bool {
        let Some(line) = self.all.get_mut(&key) else {
            return false;
        };
        let is_due = now.nanos_since(line.changed) >= GROWTH;
        if is_crowded || is_due {
            line.places = if is_crowded { 1 } else { line.places + 1 };
            line.changed = now;
        }
        while line.placed.len() < line.places
            && let Some((next, _)) = line.waiting.pop_first()
        {
            line.placed.insert(next);
            self.admitted.push(next);
        }
        let is_needed =
            !line.placed.is_empty() && (is_crowded || !is_due || !line.waiting.is_empty());
        if !is_needed {
            self.all.remove(&key);
        }
        is_needed
    }
}
