//! The gates of ranges, in a form that a grant reads without a lock.
//!
//! An *index* is a copy of the map's bounds and gates that never changes. It has the number of
//! [`generation`](NodeRoutes::generation) that it was made at. Each thread keeps the index that it
//! used last.
//!
//! A change of the map raises that number *first*, under the write lock. An index is made under the
//! read lock. A grant loads the number where it would load the gate of a slot (rule `gates`). Both
//! accesses are sequentially consistent:
//!
//! - If the load comes first, no change has begun, and the index has the present gate. A sweep
//!   stops that grant.
//! - If the change comes first, the numbers differ. The grant takes the read lock, and so waits for
//!   the change.
//!
//! Making an index takes time for each shard. So after a change, grants search the map itself until
//! that has cost about as much. A series of changes then does not make an index for each.
//!
//! A caller that knows the shard of its key keeps a [`KnownGate`] instead, by the same rules.

use std::cell::RefCell;
use std::sync::Arc;

use super::span_tree::SpanTree;
use super::{Gate, NodeRoutes, ShardMap, Span};
use crate::sync::{AtomicUsize, Mutex, Ordering};
use crate::types::Key;

/// See the head of this file.
#[derive(Debug)]
struct GateIndex {
    generation: u64,
    /// The fast path of a grant may use it: there are no common words, and the grant has no key to
    /// note.
    is_fast: bool,
    gates: SpanTree<Gate>,
}

/// The newest index of a node.
#[derive(Debug)]
pub(super) struct SharedIndex {
    /// Locked after the map, and no lock is taken inside it.
    newest: Mutex<Option<Arc<GateIndex>>>,
    /// Searches of the map since it has changed. The map's lock orders them with the change.
    searches: AtomicUsize,
    /// [`GateIndex::new`]. It is a pointer, so that a program without a node does not link it.
    make: fn(&ShardMap, u64, bool) -> GateIndex,
}

/// The index that a thread used last.
#[derive(Debug, Default)]
pub(crate) struct LastIndex(RefCell<Option<Arc<GateIndex>>>);

/// The gate of one shard at one generation, for grants that note their keys by themselves.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KnownGate {
    generation: u64,
    gate: Gate,
}

impl Default for KnownGate {
    fn default() -> Self {
        Self {
            generation: 0,
            gate: Gate::UNKNOWN,
        }
    }
}

impl KnownGate {
    /// The gate, unless it may have changed.
    #[inline]
    pub(crate) fn get(&self, routes: &NodeRoutes) -> Option<Gate> {
        (self.generation == routes.generation()).then_some(self.gate)
    }

    /// Makes it the present gate of that shard.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn refresh(&mut self, routes: &NodeRoutes, span: &Span) {
        if self.get(routes).is_none() {
            self.refresh_slow(routes, span);
        }
    }

    #[cold]
    fn refresh_slow(&mut self, routes: &NodeRoutes, span: &Span) {
        let map = routes.map();
        self.generation = routes.generation();
        self.gate = match map.find(span.start()) {
            // With an index by shard, the table has to note each key.
            Some(record) if record.span == *span && !routes.indexes_shards => {
                record.grant_gate().noting()
            }
            _ => Gate::UNKNOWN,
        };
    }
}

impl GateIndex {
    fn new(map: &ShardMap, generation: u64, notes_keys: bool) -> Self {
        let gates = map.iter().map(|record| (&record.span, record.grant_gate()));
        let gates = SpanTree::new(gates, Gate::UNKNOWN);
        Self {
            generation,
            is_fast: !gates.has_common_words() && !notes_keys,
            gates,
        }
    }
}

impl SharedIndex {
    pub(super) fn new() -> Self {
        Self {
            newest: Mutex::default(),
            searches: AtomicUsize::new(0),
            make: GateIndex::new,
        }
    }

    /// Called under the write lock of the map.
    pub(super) fn invalidate(&self) {
        *self.newest.lock() = None;
        self.searches.store(0, Ordering::Relaxed);
    }
}

impl NodeRoutes {
    /// The gate of an integer key, if the thread has the present index and one search of it finds
    /// the gate.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn indexed_gate_fast(&self, last: &LastIndex, key: Key) -> Option<Gate> {
        let number = u64::try_from(key.as_raw()).ok()?;
        let last = last.0.try_borrow().ok()?;
        let index = last.as_ref()?;
        if index.generation != self.generation() || !index.is_fast {
            return None;
        }
        index.gates.get_fast(number)
    }

    /// The gate for a grant at that position among ranges, by the thread's index if that is the
    /// present one.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn gate_at(&self, last: &LastIndex, position: &[u8]) -> Gate {
        if let Some(index) = &*last.0.borrow()
            && index.generation == self.generation()
        {
            return index.gates.get(position);
        }
        self.renew_index(last);
        self.gate_in_map(position)
    }

    /// Gives the thread the present index, if there is one or it is time to make one.
    #[cold]
    #[inline(never)]
    fn renew_index(&self, last: &LastIndex) {
        let map = self.map();
        let shared = &self.index;
        if shared.searches.fetch_add(1, Ordering::Relaxed) == map.len() / 2 {
            let index = Arc::new((shared.make)(&map, self.generation(), self.indexes_shards));
            *shared.newest.lock() = Some(index);
        }
        let newest = shared.newest.lock().clone();
        last.0.replace(newest);
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
