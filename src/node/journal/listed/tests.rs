use super::*;

#[test]
fn it_behaves_as_a_set_of_pairs() {
    let mut random = fastrand::Rng::with_seed(1);
    let (mut listed, mut model) = (ListedPairs::default(), std::collections::BTreeSet::new());
    for _ in 0..5000 {
        let key = Key::from_raw(random.u128(..3));
        let holder = RecordName {
            id: HolderId::new(random.u64(..3), 0),
            is_session: random.bool(),
        };
        if random.bool() {
            listed.insert(key, holder);
            model.insert((key, holder));
        } else {
            listed.remove(key, holder);
            model.remove(&(key, holder));
        }
        let mut found: Vec<_> = listed.holders_of(key).map(|own| (key, own)).collect();
        found.sort_unstable();
        assert!(found.iter().eq(model.iter().filter(|(own, _)| *own == key)));
    }
}
