use std::collections::BTreeMap;

use super::{SMALL, SlabMap};

#[test]
fn it_answers_like_a_b_tree_and_frees_its_memory() {
    for seed in 0..20 {
        let mut random = fastrand::Rng::with_seed(seed);
        let (mut map, mut oracle) = (SlabMap::new(), BTreeMap::new());
        for step in 0..4000_u32 {
            let key = random.u16(..600);
            let is_growing = step % 2000 < 1000;
            match random.u8(..100) {
                0..40 if is_growing => assert_eq!(map.insert(key, step), oracle.insert(key, step)),
                40..80 if is_growing => {
                    *map.entry(key).or_default() += 1;
                    *oracle.entry(key).or_default() += 1;
                }
                0..98 => assert_eq!(map.remove(&key), oracle.remove(&key)),
                98 => assert!(map.iter_mut().eq(&mut oracle)),
                _ if is_growing => assert!(map.iter().eq(&oracle)),
                _ => {
                    map.retain(|own, _| own % 3 != key % 3);
                    oracle.retain(|own, _| own % 3 != key % 3);
                }
            }
            assert_eq!(map.get(&key), oracle.get(&key));
            assert!(map.values.capacity() <= SMALL.max(4 * map.len()));
        }
        assert!(map.into_iter().eq(oracle));
    }
}
