//! The positions at which a broadcast looks for further nodes.
//!
//! A transport takes a message to the node of one position, and a silent node does not say where
//! its shards end. So a broadcast tries the start of each *gap*, a span for which it has no node
//! yet. It also tries the positions at which other nodes have seen a shard. Without a map of all
//! shards, it then guesses: positions that spread more and more finely over the gaps.

use std::collections::BTreeSet;

use super::messages::{MOST_HINTS, NodeHint, NodeLocation};
use super::spans::SpanSet;
use crate::routing::Span;
use crate::types::SharedSort;

/// After an answer, so many gaps are tried at once.
const FIRST_GAPS: usize = 4;
/// The most guesses of a round. Rounds with more would crowd a slow transport.
const MOST_GUESSES: usize = 128;
/// The most hints that a broadcast keeps.
const MOST_KEPT: usize = 1 << 14;

/// See the head of this file.
#[derive(Default)]
pub(super) struct Probes {
    hints: Vec<NodeHint>,
    known: BTreeSet<NodeHint>,
    /// The number of hints that were tried once.
    tried_hints: usize,
    tried_starts: BTreeSet<Vec<u8>>,
    /// The spans of the nodes that have answered.
    located: SpanSet,
    knows_all: bool,
    rounds: usize,
    guesses: u32,
}

fn at(position: Vec<u8>) -> NodeHint {
    NodeHint {
        position,
        leader: None,
    }
}

impl Probes {
    pub(super) fn add_hints(&mut self, hints: impl IntoIterator<Item = NodeHint>) {
        for hint in hints {
            if self.hints.len() < MOST_KEPT && self.known.insert(hint.clone()) {
                self.hints.push(hint);
            }
        }
    }

    pub(super) fn learn(&mut self, located: &NodeLocation) {
        self.located = self.located.with(&located.serves);
        self.knows_all |= located.knows_all;
        self.add_hints(located.hints.iter().cloned());
    }

    /// Whether the hint may lead to a node that has not answered, or to the next one of a gap.
    fn is_useful(&self, hint: &NodeHint, gaps: &SpanSet) -> bool {
        gaps.has(&hint.position) || !self.located.has(&hint.position)
    }

    /// Positions that are worth a first try.
    pub(super) fn news(&mut self, gaps: &SpanSet) -> Vec<NodeHint> {
        let new = self.hints[self.tried_hints..].iter().take(MOST_HINTS);
        let count = new.len();
        let mut probes: Vec<_> = new
            .filter(|hint| self.is_useful(hint, gaps))
            .cloned()
            .collect();
        self.tried_hints += count;
        for gap in gaps.as_slice().iter().take(FIRST_GAPS) {
            if self.tried_starts.insert(gap.start().to_vec()) {
                probes.push(at(gap.start().to_vec()));
            }
        }
        probes
    }

    /// The positions to try after a silence.
    pub(super) fn round(&mut self, gaps: &SpanSet) -> Vec<NodeHint> {
        let hints = self.hints.iter().filter(|hint| self.is_useful(hint, gaps));
        let hints: Vec<_> = hints.collect();
        let mut probes: Vec<_> = share(&hints, self.rounds, MOST_HINTS)
            .copied()
            .cloned()
            .collect();
        let count = if self.knows_all {
            FIRST_GAPS
        } else {
            (FIRST_GAPS << self.rounds.min(8)).min(MOST_GUESSES)
        };
        for gap in share(gaps.as_slice(), self.rounds, count) {
            probes.push(at(gap.start().to_vec()));
            if !self.knows_all {
                probes.extend(last_of(gap).map(at));
            }
        }
        if !self.knows_all {
            for _ in 0..count {
                self.guesses = self.guesses.wrapping_add(1);
                probes.extend(guess(gaps.as_slice(), self.guesses).map(at));
            }
        }
        self.rounds += 1;
        probes.order();
        probes.dedup();
        probes
    }
}

/// Up to `most` of the items. Successive rounds get all of them in turn.
fn share<T>(items: &[T], round: usize, most: usize) -> impl Iterator<Item = &T> {
    let first = (round * most).checked_rem(items.len()).unwrap_or(0);
    items[first..].iter().chain(&items[..first]).take(most)
}

/// A position at the end of the gap.
fn last_of(gap: &Span) -> Option<Vec<u8>> {
    if let Some(slots) = gap.as_slots() {
        return Some((slots.end - 1).to_be_bytes().to_vec());
    }
    let mut last = gap.end().to_vec();
    match last.pop() {
        Some(0) => {}
        byte => last.extend(byte.map(|byte| byte - 1).into_iter().chain([u8::MAX; 16])),
    }
    gap.has(&last).then_some(last)
}

/// The guess with that number. With its bits reversed, each number halves one of the largest
/// distances between those before.
fn guess(gaps: &[Span], number: u32) -> Option<Vec<u8>> {
    let slots = gaps.iter().filter_map(Span::as_slots);
    let count: u64 = slots.clone().map(|slots| slots.len() as u64).sum();
    if count == 0 {
        let index = (number as usize).checked_rem(gaps.len())?;
        return guess_key(&gaps[index], number / gaps.len() as u32);
    }
    let mut offset = ((u64::from(number.reverse_bits()) * count) >> u32::BITS) as u32;
    for slots in slots {
        match offset.checked_sub(slots.end - slots.start) {
            Some(rest) => offset = rest,
            None => return Some((slots.start + offset).to_be_bytes().to_vec()),
        }
    }
    None
}

/// Borders of shards tend to have long prefixes in common. So a guess has a part of one bound of
/// the gap, and then two bytes that keep it inside.
fn guess_key(gap: &Span, number: u32) -> Option<Vec<u8>> {
    const LONGEST_PREFIX: usize = 32;
    let (start, end) = (gap.start(), gap.end());
    let shared = start
        .iter()
        .zip(end)
        .take_while(|(one, other)| one == other)
        .count();
    let of_start = (shared..=start.len())
        .take(LONGEST_PREFIX)
        .map(|length| &start[..length]);
    let of_end = (shared + 1..end.len())
        .take(LONGEST_PREFIX)
        .map(|length| &end[..length]);
    let prefixes: Vec<_> = of_start.chain(of_end).collect();
    let prefix = prefixes[number as usize % prefixes.len()];
    let next_of = |bound: &[u8]| {
        let rest = bound.strip_prefix(prefix).filter(|rest| !rest.is_empty())?;
        Some(u64::from(rest[0]) << 8 | u64::from(rest.get(1).copied().unwrap_or(0)))
    };
    let low = next_of(start).unwrap_or(0);
    let width = next_of(end).unwrap_or(1 << 16).checked_sub(low)?;
    let fraction = u64::from((number / prefixes.len() as u32).reverse_bits());
    let next = (low + ((fraction * width) >> u32::BITS)) as u16;
    Some([prefix, &next.to_be_bytes()].concat()).filter(|key| gap.has(key))
}
