use std::ops::Bound::{Excluded, Included};

use proptest::prelude::*;

use super::*;

/// Checks the order, the sizes and the stored bounds of a tree, and returns its height.
fn checked_height(node: &IntervalNode<u64>) -> usize {
    assert!(
        node.len() < FULL && node.is_sorted_by_key(|entry| (&entry.interval.start, entry.serial))
    );
    let height = |entry: &IntervalEntry<u64>| {
        let Below::Node(child) = &entry.below else {
            return 1;
        };
        assert!(node.len() > 1 && child.len() >= LEAST);
        assert_eq!(entry.interval.start, child[0].interval.start);
        assert_eq!(entry.serial, child[0].serial);
        let last_end = child.iter().map(|below| &below.interval.end).max();
        assert_eq!(Some(&entry.interval.end), last_end);
        1 + checked_height(child)
    };
    let mut heights: Vec<_> = node.iter().map(height).collect();
    heights.dedup();
    assert!(heights.len() <= 1);
    heights.pop().unwrap_or(0)
}

/// An index, and a list with the same intervals.
#[derive(Default)]
struct Both {
    index: IntervalIndex<u64>,
    list: Vec<(Interval, u64)>,
}

impl Both {
    /// Returns the height.
    fn check(&self, wanted: &Interval) -> usize {
        let mut found = vec![];
        self.index.find(u64::MAX, wanted, |value| {
            found.push(value);
            None::<()>
        });
        found.sort_unstable();
        let overlapping = self
            .list
            .iter()
            .filter(|entry| entry.0.within(wanted).is_some());
        assert_eq!(found, overlapping.map(|entry| entry.1).collect::<Vec<_>>());
        self.index.0.iter().map(checked_height).sum()
    }

    fn remove(&mut self, at: usize) {
        let (interval, serial) = self.list.remove(at % self.list.len());
        // The second time it is not there.
        for _ in 0..2 {
            self.index.remove(Mode::Shared, &interval, serial);
        }
        self.check(&interval);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn an_index_finds_what_a_list_does(steps in prop::collection::vec((0..300_u64, 0..20_u64, 0..5_000_usize), 500)) {
        let mut both = Both::default();
        for (serial, &(first, length, gone)) in (0..).zip(&steps) {
            let new = Interval::of_numbers(Included(first), Excluded(first + length));
            both.index.insert(Mode::Shared, &new, serial, serial);
            both.list.push((new.clone(), serial));
            both.check(&new);
            if gone < 1_000 {
                both.remove(gone);
            }
        }
        prop_assert_eq!(both.check(&Interval::all()), 3);
        for &(_, _, gone) in &steps[..both.list.len()] {
            both.remove(gone);
        }
        prop_assert_eq!(both.check(&Interval::all()), 0);
    }
}
