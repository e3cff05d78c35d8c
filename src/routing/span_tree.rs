//! A search tree that finds the span of a position, mostly without comparing bytes. It never
//! changes, and making one takes time for each span.

use std::cmp::Ordering;

use super::Span;

const WORD: usize = size_of::<u64>();

/// The bounds of some spans in their order, and the values between them.
#[derive(Debug)]
pub(super) struct SpanTree<T> {
    /// The first words, as far as all bounds have the same.
    common: Box<[u64]>,
    /// The next word of each bound, which decides most comparisons, and then the highest word. Each
    /// has the value below its bound.
    leaves: Box<[(u64, T)]>,
    root: Root,
    bounds: Box<[Box<[u8]>]>,
}

/// Narrows a search down to a few leaves, by the upper bits of a word. Each step of a binary search
/// that it spares is a load that waits for the one before.
#[derive(Debug)]
struct Root {
    lowest: u64,
    /// From the lowest word on, each 2^`shift` words are one *branch*.
    shift: u32,
    /// For each branch, the first of `width` leaves that include all of its own.
    firsts: Box<[usize]>,
    /// The same for all branches, so that the number of steps is predictable.
    width: usize,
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

impl Root {
    /// The words are sorted. There are at most four branches for each.
    #[inline(never)]
    fn new(words: &[u64]) -> Self {
        let lowest = words.first().copied().unwrap_or(0);
        let range = words.last().map_or(0, |highest| highest - lowest);
        let shift = range
            .bit_width()
            .saturating_sub((words.len() | 1).ilog2() + 2);
        let mut firsts = vec![0; (range >> shift) as usize + 1];
        for word in words {
            firsts[((word - lowest) >> shift) as usize] += 1;
        }
        let width = firsts.iter().copied().fold(0, usize::max);
        let mut passed = 0;
        for first in &mut firsts {
            passed += std::mem::replace(first, passed.min(words.len() - width));
        }
        Self {
            lowest,
            shift,
            firsts: firsts.into(),
            width,
        }
    }

    /// The first of `width` leaves. Those before them are below the word, and the later ones above.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn first_near(&self, word: u64) -> Option<usize> {
        let last = self.firsts.len().checked_sub(1)?;
        let branch = word.saturating_sub(self.lowest) >> self.shift;
        Some(self.firsts[branch.min(last as u64) as usize])
    }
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
            root: Root::new(&words[..bounds.len()]),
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
        let leaves = self.leaves.get(self.root.first_near(word)?..)?;
        let near = leaves.get(..self.root.width)?;
        let passed = near.binary_search_by_key(&word, |leaf| leaf.0).err()?;
        Some(leaves.get(passed)?.1)
    }

    /// For a position that is short, or has the word of a bound, or lacks the common ones.
    #[inline(never)]
    fn get_slow(&self, position: &[u8]) -> T {
        let count = self.bounds.len();
        for (number, common) in self.common.iter().enumerate() {
            match word(position, number).cmp(common) {
                Ordering::Less => return self.leaves[0].1,
                Ordering::Greater => return self.leaves[count].1,
                Ordering::Equal => {}
            }
        }
        let word = word(position, self.common.len());
        if let Some(value) = self.get_fast(word) {
            return value;
        }
        let first = self.leaves[..count].partition_point(|leaf| leaf.0 < word);
        let end = self.leaves[..count].partition_point(|leaf| leaf.0 <= word);
        let passed = self.bounds[first..end].partition_point(|bound| **bound <= *position);
        self.leaves[first + passed].1
    }
}
