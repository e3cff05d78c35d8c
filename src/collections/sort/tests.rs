use proptest::collection::vec;
use proptest::prelude::*;

use super::{CompactSort, SHORT};

proptest! {
    #[test]
    fn the_order_is_that_of_a_stable_sort(keys in vec(0..20_u8, 0..5 * SHORT)) {
        let mut items: Vec<_> = keys.into_iter().enumerate().collect();
        let mut expected = items.clone();
        expected.sort_by_key(|(_, key)| *key);
        items.compact_sort_by_key(|(_, key)| *key);
        prop_assert_eq!(items, expected);
    }
}
