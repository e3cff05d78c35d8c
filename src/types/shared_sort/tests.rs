use super::SharedSort;

#[test]
fn it_gives_the_order_of_a_stable_sort() {
    for length in 0..200 {
        let mut random = fastrand::Rng::with_seed(length);
        let mut items: Vec<_> = (0..length).map(|at| (random.u8(..20), at)).collect();
        let mut expected = items.clone();
        expected.sort_by_key(|item| item.0);
        items.order_by_key(|item| item.0);
        assert_eq!(items, expected);
    }
}
