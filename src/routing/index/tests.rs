use proptest::prelude::*;

use super::*;
use crate::routing::{RoutedShard, Span};
use crate::types::{Epoch, Token};

/// Few different bytes, so that words are often equal, or differ only by the zeros that fill them
/// up.
fn position() -> impl Strategy<Value = (bool, Vec<u8>)> {
    let byte = prop_oneof![8 => Just(0_u8), 1 => Just(1), 1 => Just(255)];
    (
        prop::bool::weighted(0.9),
        prop::collection::vec(byte, 0..20),
    )
}

proptest! {
    #[test]
    fn an_index_has_the_gates_of_its_map(
        prefix in prop::collection::vec(0..3_u8, 0..20),
        bounds in prop::collection::vec(position(), 0..10),
        positions in prop::collection::vec(position(), 30),
        gaps in any::<u16>(),
    ) {
        let whole = |(has_prefix, rest): &(bool, Vec<u8>)| {
            [if *has_prefix { &prefix[..] } else { &[] }, rest].concat()
        };
        let mut bounds: Vec<_> = bounds.iter().map(whole).chain([vec![]]).collect();
        bounds.sort();
        bounds.dedup();
        let mut map = ShardMap::default();
        for (at, start) in bounds.iter().enumerate().filter(|(at, _)| gaps >> at & 1 == 0) {
            let span = Span::keys(start, bounds.get(at + 1).map_or(&[][..], |end| end));
            map.insert(RoutedShard::new(span, Gate::open(Epoch(at as u64 + 1), Token::NONE, 43)));
        }
        let index = GateIndex::new(&map, 0, false);
        for position in positions.iter().map(whole).chain(bounds) {
            let gate = map.find(&position).map_or(Gate::UNKNOWN, |record| record.gate);
            prop_assert_eq!(index.gates.get(&position), gate);
        }
    }

    #[test]
    fn a_position_is_found_among_bounds_that_are_spread_or_crowded(
        words in prop::collection::btree_set(
            (any::<u64>(), prop_oneof![Just(0), 0..64_u32]).prop_map(|(word, by)| word >> by),
            1..80,
        ),
    ) {
        let words: Vec<_> = words.into_iter().collect();
        let span = |pair: &[u64]| Span::keys(pair[0].to_be_bytes(), pair[1].to_be_bytes());
        let spans: Vec<_> = words.windows(2).map(span).collect();
        let tree = SpanTree::new(spans.iter().zip((0..).map(Some)), None);
        let beside = words.iter().flat_map(|&word| [word.wrapping_sub(1), word, word.wrapping_add(1)]);
        for position in beside.chain([0, u64::MAX]).map(u64::to_be_bytes) {
            let expected = spans.iter().position(|span| span.has(&position));
            prop_assert_eq!(tree.get(&position), expected);
        }
    }
}
