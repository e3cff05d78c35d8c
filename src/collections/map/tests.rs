use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds};

use proptest::collection::vec;
use proptest::prelude::*;

use super::{MAX_RUN, SortedMap};
use crate::sync::shrink::SMALL;

const KEYS: u32 = 8 * MAX_RUN as u32;

#[derive(Clone, Debug)]
enum Step {
    /// With the first key, and the number of keys.
    Insert(u32, u32),
    Remove(u32, u32),
    Count(u32),
    PopBelow(u32),
    SplitOff(u32),
    KeepMultiplesOf(u32),
    Read(Bound<u32>, Bound<u32>),
}

fn bound() -> impl Strategy<Value = Bound<u32>> {
    prop_oneof![
        3 => (0..KEYS).prop_map(Bound::Included),
        3 => (0..KEYS).prop_map(Bound::Excluded),
        1 => Just(Bound::Unbounded),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (0..KEYS, 1..60_u32).prop_map(|(key, count)| Step::Insert(key, count)),
        4 => (0..KEYS, 1..60_u32).prop_map(|(key, count)| Step::Remove(key, count)),
        4 => (0..KEYS).prop_map(Step::Count),
        1 => (0..2 * KEYS).prop_map(Step::PopBelow),
        1 => (0..KEYS).prop_map(Step::SplitOff),
        1 => (1..40_u32).prop_map(Step::KeepMultiplesOf),
        8 => (bound(), bound()).prop_map(|(start, end)| Step::Read(start, end)),
    ]
}

fn take_step(step: &Step, map: &mut SortedMap<u32, u32>, oracle: &mut BTreeMap<u32, u32>) {
    match *step {
        Step::Insert(first, count) => {
            for key in first..first + count {
                assert_eq!(map.insert(key, count), oracle.insert(key, count));
            }
        }
        Step::Remove(first, count) => {
            for key in first..first + count {
                assert_eq!(map.get(&key), oracle.get(&key));
                assert_eq!(map.remove(&key), oracle.remove(&key));
            }
        }
        Step::Count(key) => {
            *map.entry(key).or_default() += 1;
            *oracle.entry(key).or_default() += 1;
        }
        Step::PopBelow(end) => {
            map.remove_below(&end);
            oracle.retain(|key, _| *key >= end);
        }
        Step::SplitOff(first) => {
            assert!(map.split_off(&first).iter().eq(&oracle.split_off(&first)));
        }
        Step::KeepMultiplesOf(factor) => {
            map.retain(|key, _| key % factor == 0);
            oracle.retain(|key, _| key % factor == 0);
        }
        Step::Read(start, end) => {
            let range = (start, end);
            let expected = oracle.iter().filter(|(key, _)| range.contains(*key));
            assert!(map.range(range).eq(expected.clone()));
            assert!(map.range(range).rev().eq(expected.rev()));
        }
    }
}

proptest! {
    #[test]
    fn it_behaves_like_a_b_tree(steps in vec(step(), 0..60)) {
        let mut map = SortedMap::new();
        let mut oracle = BTreeMap::new();
        for step in &steps {
            take_step(step, &mut map, &mut oracle);
            prop_assert!(map.iter().eq(&oracle));
            prop_assert_eq!(map.len(), oracle.len());
            prop_assert_eq!(map.first_key_value(), oracle.first_key_value());
            prop_assert_eq!(map.last_key_value(), oracle.last_key_value());
        }
        prop_assert!(map.into_iter().eq(oracle));
    }
}

#[test]
fn a_large_map_has_few_and_short_runs_and_gives_their_memory_back() {
    let keys = (0..100_000_u32).map(|number| number.wrapping_mul(0x9e37_79b9));
    let mut map: SortedMap<_, _> = keys.clone().map(|key| (key, ())).collect();
    assert!(map.keys().is_sorted());
    assert!(map.runs.len() <= 2_000);
    assert!(map.runs.iter().all(|run| run.len() <= 128));
    for key in keys {
        assert_eq!(map.remove(&key), Some(()));
    }
    assert_eq!(map.runs.len(), 1);
    assert!(map.runs.capacity() <= SMALL && map.runs[0].capacity() <= 2 * SMALL);
}
