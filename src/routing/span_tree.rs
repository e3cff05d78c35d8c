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
    /// The same words in their order, and then the highest. Each has the value below its bound.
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
        let [first, last] =
            [bounds.first(), bounds.last()].map(|bound| bound.map_or(&[][..], |bytes| bytes));
        let common: Box<[u64]> = (0..last.len().saturating_sub(1) / WORD)
            .map_while(|at| Some(word(first, at)).filter(|&prefix| prefix == word(last, at)))
            .collect();
        let words = bounds.iter().map(|bound| word(bound, common.len()));
        let leaves: Box<[_]> = words.chain([u64::MAX]).zip(values).collect();
        let size = leaves.len().next_power_of_two();
        let node = |number: usize| {
            let depth = number.checked_ilog2()?;
            let rank = (2 * (number - (1 << depth)) + 1) * (size >> (depth + 1));
            Some(leaves.get(rank - 1)?.0)
        };
        Self {
            common,
            tree: (0..size)
                .map(|number| node(number).unwrap_or(u64::MAX))
                .collect(),
            leaves,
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
        let value = words
            .get(self.common.len())
            .filter(|_| pairs.all(|(&common, &word)| common == u64::from_be_bytes(word)))
            .and_then(|&word| self.get_fast(u64::from_be_bytes(word)));
        value.unwrap_or_else(|| self.get_slow(position))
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
