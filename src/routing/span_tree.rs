//! A search tree that finds the span of a position, mostly without comparing bytes. It never
//! changes, and making one takes time for each span.

use super::Span;

const WORD: usize = size_of::<u64>();

/// The bounds of some spans in their order, and the values between them.
#[derive(Debug)]
pub(super) struct SpanTree<T> {
    /// The first words, as far as all bounds have the same.
    common: Box<[u64]>,
    /// The next word of each bound, which decides most comparisons: a complete search tree, in
    /// which the children of `n` are `2n` and `2n + 1` (Eytzinger's layout). It begins at 1, and is
    /// filled up with the highest word.
    tree: Box<[u64]>,
    /// The words of the tree in their order, and then the highest. Each has the value below its
    /// bound.
    leaves: Box<[(u64, T)]>,
    bounds: Box<[Box<[u8]>]>,
}

/// The eight bytes of that number, filled up with zeros. If the words of two positions differ first
/// here, they are in the order of these words.
#[cfg_attr(not(debug_assertions), inline(always))]
fn word(bytes: &[u8], number: usize) -> u64 {
    let rest = bytes.get(number * WORD..).unwrap_or_default();
    if let Some(whole) = rest.first_chunk() {
        return u64::from_be_bytes(*whole);
    }
    let shifts = (0..WORD).rev().map(|at| 8 * at);
    let bytes = rest.iter().zip(shifts);
    bytes.fold(0, |word, (&byte, shift)| word | u64::from(byte) << shift)
}

/// The first words that all of these sorted bounds share. The last bound keeps at least a byte.
#[inline(never)]
fn common_words(bounds: &[Box<[u8]>]) -> Box<[u64]> {
    let mut common = vec![];
    if let (Some(first), Some(last)) = (bounds.first(), bounds.last()) {
        for number in 0..last.len().saturating_sub(1) / WORD {
            let prefix = word(first, number);
            if prefix != word(last, number) {
                break;
            }
            common.push(prefix);
        }
    }
    common.into()
}

/// The word with that number of each bound, and then the highest word.
#[inline(never)]
fn words_of(bounds: &[Box<[u8]>], number: usize) -> Vec<u64> {
    let mut words = vec![u64::MAX; bounds.len() + 1];
    for (slot, bound) in words.iter_mut().zip(bounds) {
        *slot = word(bound, number);
    }
    words
}

/// Sorted words in the layout of [`SpanTree::tree`].
#[inline(never)]
fn tree_of(words: &[u64]) -> Box<[u64]> {
    let size = words.len().next_power_of_two();
    let mut tree = vec![u64::MAX; size];
    for (number, node) in tree.iter_mut().enumerate().skip(1) {
        let depth = number.ilog2();
        let rank = (2 * (number - (1 << depth)) + 1) * (size >> (depth + 1));
        if let Some(&word) = words.get(rank - 1) {
            *node = word;
        }
    }
    tree.into()
}

impl<T: Copy> SpanTree<T> {
    /// The spans are in their order. Positions outside of them have the value `gap`.
    pub(super) fn new<'s>(spans: impl Iterator<Item = (&'s Span, T)>, gap: T) -> Self {
        let mut bounds = Vec::<Box<[u8]>>::new();
        let mut values = vec![gap];
        for (span, value) in spans {
            let start = span.start();
            let end = span.end();
            if bounds.last().map_or(&[][..], |last| last) == start {
                // There is no gap before this span.
                values.pop();
            } else {
                bounds.push(start.into());
            }
            values.push(value);
            if !end.is_empty() {
                bounds.push(end.into());
                values.push(gap);
            }
        }
        let common = common_words(&bounds);
        let words = words_of(&bounds, common.len());
        Self {
            common,
            tree: tree_of(&words),
            leaves: words.iter().copied().zip(values).collect(),
            bounds: bounds.into(),
        }
    }

    pub(super) fn has_common_words(&self) -> bool {
        !self.common.is_empty()
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn get(&self, position: &[u8]) -> T {
        let (words, _) = position.as_chunks();
        let mut pairs = self.common.iter().zip(words);
        if let Some(&next) = words.get(self.common.len())
            && pairs.all(|(&common, &word)| common == u64::from_be_bytes(word))
            && let Some(value) = self.get_fast(u64::from_be_bytes(next))
        {
            return value;
        }
        self.get_slow(position)
    }

    /// The value at positions with that word after the common ones, unless a bound has that word.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn get_fast(&self, word: u64) -> Option<T> {
        let mut node = 1;
        while let Some(&bound) = self.tree.get(node) {
            node = 2 * node + usize::from(bound < word);
        }
        let &(above, value) = self.leaves.get(node - self.tree.len())?;
        (above != word).then_some(value)
    }

    /// For a position that is short, or has the word of a bound, or lacks the common ones.
    #[inline(never)]
    fn get_slow(&self, position: &[u8]) -> T {
        let mut first = 0;
        let mut end = self.bounds.len();
        let mut common = self.common.iter().enumerate();
        if common.all(|(at, &common)| word(position, at) == common) {
            let word = word(position, self.common.len());
            if let Some(value) = self.get_fast(word) {
                return value;
            }
            first = self.leaves[..end].partition_point(|leaf| leaf.0 < word);
            end = self.leaves[..end].partition_point(|leaf| leaf.0 <= word);
        }
        let passed = self.bounds[first..end].partition_point(|bound| **bound <= *position);
        self.leaves[first + passed].1
    }
}
