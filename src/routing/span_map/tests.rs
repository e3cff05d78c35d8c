use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

const BOUNDS: u32 = 24;

/// Spans of slots, of short keys, and of keys that differ only behind their first words.
fn span(kind: usize, start: u32, length: u32) -> Span {
    let key = |number| match number {
        1..BOUNDS => format!("{number:0width$}", width = [0, 2, 20][kind]),
        _ => String::new(),
    };
    match kind {
        0 => Span::slots(start..start + length),
        _ => Span::keys(key(start), key(start + length)),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn each_search_finds_what_a_scan_finds(
        kind in 0..3_usize,
        changes in vec((0..BOUNDS, 1..6_u32, any::<bool>()), 1..20),
    ) {
        let mut map = SpanMap::default();
        for (value, (start, length, is_insertion)) in changes.into_iter().enumerate() {
            map.take(&span(kind, start, length), |value, _| *value);
            if is_insertion {
                map.insert(span(kind, start, length), value);
            }
            // The first searches after a change have no index.
            let others = (0..BOUNDS).map(|first| span(kind, first, length));
            for asked in others.chain(map.iter().map(|(own, _)| own.clone())) {
                let around = map.iter().find(|(own, _)| own.has(asked.start()));
                prop_assert_eq!(map.find(asked.start()), around);
                let same = map.iter().find(|(own, _)| *own == asked);
                prop_assert_eq!(map.get(&asked), same.map(|(_, value)| value));
                let overlapping = map.iter().filter(|(own, _)| own.overlaps(&asked));
                prop_assert!(map.overlapping(&asked).eq(overlapping));
            }
            prop_assert!(map.index.get().is_some());
        }
    }
}
