//! The gates of ranges, in a form that a grant reads without a lock.
//!
//! An *index* is a copy of the map's bounds and gates that never changes. It has the number of
//! [`generation`](Routes::generation) that it was made at. Each thread keeps the index that it used
//! last.
//!
//! A change of the map raises that number *first*, under the write lock. An index is made under the
//! read lock. A grant loads the number where it would load the gate of a slot (rule N). Both
//! accesses are sequentially consistent:
//!
//! - If the load comes first, no change has begun, and the index has the present gate. A sweep
//!   stops that grant.
//! - If the change comes first, the numbers differ. The grant takes the read lock, and so waits for
//!   the change.
//!
//! Making an index takes time for each shard. So after a change, grants search the map itself until
//! that has cost about as much. A series of changes then does not make an index for each.

use std::cell::RefCell;
use std::sync::Arc;

use super::{Gate, Routes, ShardMap};
use crate::sync::{AtomicUsize, Mutex, Ordering};
use crate::types::Key;

const WORD: usize = size_of::<u64>();

/// The bounds of all spans in their order, and the gates between them.
#[derive(Debug)]
struct Index {
    generation: u64,
    /// The fast path of a grant may use it: there are no common words, and the grant has no key to
    /// note.
    is_fast: bool,
    /// The first words, as far as all bounds have the same.
    common: Box<[u64]>,
    /// The next word of each bound, which decides most comparisons: a complete search tree, in
    /// which the children of `n` are `2n` and `2n + 1` (Eytzinger's layout). It begins at 1, and is
    /// filled up with the highest word.
    tree: Box<[u64]>,
    /// The same words in their order, and then the highest. Each is with the gate below its bound.
    leaves: Box<[(u64, Gate)]>,
    bounds: Box<[Box<[u8]>]>,
}

/// The newest index of a node.
#[derive(Debug, Default)]
pub(super) struct SharedIndex {
    /// Locked after the map, and no lock is taken inside it.
    newest: Mutex<Option<Arc<Index>>>,
    /// Searches of the map since it has changed. The map's lock orders them with the change.
    searches: AtomicUsize,
}

/// The index that a thread used last.
#[derive(Debug, Default)]
pub(crate) struct LastIndex(RefCell<Option<Arc<Index>>>);

/// The eight bytes of that number, filled up with zeros. If the words of two positions differ first
/// here, they are in the order of these words.
#[inline(always)]
fn word(bytes: &[u8], number: usize) -> u64 {
    let rest = bytes.get(number * WORD..).unwrap_or_default();
    if let Some(whole) = rest.first_chunk() {
        return u64::from_be_bytes(*whole);
    }
    let shifts = (0..WORD).rev().map(|at| 8 * at);
    let bytes = rest.iter().zip(shifts);
    bytes.fold(0, |word, (&byte, shift)| word | u64::from(byte) << shift)
}

impl Index {
    fn new(map: &ShardMap, generation: u64, notes_keys: bool) -> Self {
        let (mut bounds, mut gates) = (Vec::<Box<[u8]>>::new(), vec![Gate::UNKNOWN]);
        for record in map.iter() {
            let (start, end) = (record.span.start(), record.span.end());
            if bounds.last().map_or(&[][..], |last| last) == start {
                // There is no gap before this span.
                gates.pop();
            } else {
                bounds.push(start.into());
            }
            gates.push(record.grant_gate());
            if !end.is_empty() {
                bounds.push(end.into());
                gates.push(Gate::UNKNOWN);
            }
        }
        let [first, last] =
            [bounds.first(), bounds.last()].map(|bound| bound.map_or(&[][..], |bytes| bytes));
        let common: Box<[u64]> = (0..last.len().saturating_sub(1) / WORD)
            .map_while(|at| Some(word(first, at)).filter(|&prefix| prefix == word(last, at)))
            .collect();
        let words = bounds.iter().map(|bound| word(bound, common.len()));
        let leaves: Box<[_]> = words.chain([u64::MAX]).zip(gates).collect();
        let size = leaves.len().next_power_of_two();
        let node = |number: usize| {
            let depth = number.checked_ilog2()?;
            let rank = (2 * (number - (1 << depth)) + 1) * (size >> (depth + 1));
            Some(leaves.get(rank - 1)?.0)
        };
        Self {
            generation,
            is_fast: common.is_empty() && !notes_keys,
            common,
            tree: (0..size)
                .map(|number| node(number).unwrap_or(u64::MAX))
                .collect(),
            leaves,
            bounds: bounds.into(),
        }
    }

    #[inline(always)]
    fn gate(&self, position: &[u8]) -> Gate {
        let (words, _) = position.as_chunks();
        let mut pairs = self.common.iter().zip(words);
        let gate = words
            .get(self.common.len())
            .filter(|_| pairs.all(|(&common, &word)| common == u64::from_be_bytes(word)))
            .and_then(|&word| self.gate_fast(u64::from_be_bytes(word)));
        gate.unwrap_or_else(|| self.gate_slow(position))
    }

    /// The gate of the positions with that word after the common ones, unless a bound has the same.
    #[inline(always)]
    fn gate_fast(&self, word: u64) -> Option<Gate> {
        let mut node = 1;
        while let Some(&bound) = self.tree.get(node) {
            node = 2 * node + usize::from(bound < word);
        }
        let &(above, gate) = self.leaves.get(node - self.tree.len())?;
        (above != word).then_some(gate)
    }

    /// For a position that is short, or has the word of a bound, or lacks the common ones.
    #[inline(never)]
    fn gate_slow(&self, position: &[u8]) -> Gate {
        let (mut first, mut end) = (0, self.bounds.len());
        let mut common = self.common.iter().enumerate();
        if common.all(|(at, &common)| word(position, at) == common) {
            let word = word(position, self.common.len());
            if let Some(gate) = self.gate_fast(word) {
                return gate;
            }
            first = self.leaves[..end].partition_point(|leaf| leaf.0 < word);
            end = self.leaves[..end].partition_point(|leaf| leaf.0 <= word);
        }
        let passed = self.bounds[first..end].partition_point(|bound| **bound <= *position);
        self.leaves[first + passed].1
    }
}

impl SharedIndex {
    /// Called under the write lock of the map.
    pub(super) fn invalidate(&self) {
        *self.newest.lock() = None;
        self.searches.store(0, Ordering::Relaxed);
    }
}

impl Routes {
    /// The gate of an integer key, if the thread has the present index and one search of it finds
    /// the gate.
    #[inline(always)]
    pub(crate) fn indexed_gate_fast(&self, last: &LastIndex, key: Key) -> Option<Gate> {
        let (number, last) = (u64::try_from(key.as_raw()).ok()?, last.0.try_borrow().ok()?);
        let index = last.as_ref()?;
        if index.generation != self.generation() || !index.is_fast {
            return None;
        }
        index.gate_fast(number)
    }

    /// The gate for a grant at that position among ranges, by the thread's index if that is the
    /// present one.
    #[inline(always)]
    pub(crate) fn gate_at(&self, last: &LastIndex, position: &[u8]) -> Gate {
        if let Some(index) = &*last.0.borrow()
            && index.generation == self.generation()
        {
            return index.gate(position);
        }
        self.renew_index(last);
        self.gate_in_map(position)
    }

    /// Gives the thread the present index, if there is one or it is time to make one.
    #[cold]
    #[inline(never)]
    fn renew_index(&self, last: &LastIndex) {
        let (map, shared) = (self.map(), &self.index);
        if shared.searches.fetch_add(1, Ordering::Relaxed) == map.len() / 2 {
            let index = Arc::new(Index::new(&map, self.generation(), self.indexes_shards));
            *shared.newest.lock() = Some(index);
        }
        let newest = shared.newest.lock().clone();
        last.0.replace(newest);
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
