use std::collections::HashSet;

use super::*;
use crate::types::OwnerId;

#[test]
fn words_are_mixed_as_by_splitmix64() {
    // The first values of the reference generator with the seed 0.
    let expected = [
        0xE220_A839_7B1D_CDAF,
        0x6E78_9E6A_A1B9_65F4,
        0x06C4_5D18_8009_454F,
        0xF88B_B8A8_724C_81EC,
    ];
    for (step, expected) in (1..).zip(expected) {
        assert_eq!(mix(GAMMA.wrapping_mul(step)), expected, "step {step}");
    }
}

#[test]
fn every_worker_weighs_every_shard_differently_and_the_same_every_time() {
    let locks = LockManager::new();
    let pool = ShardPool::new(&locks, "pool", 100);
    let mut seen = HashSet::new();
    for worker in 0..100_u64 {
        let weigh = || {
            let weights = (0..100).map(|shard| pool.weight(OwnerId(worker), Some(shard)));
            weights.collect::<Vec<_>>()
        };
        let weights = weigh();
        assert_eq!(weigh(), weights);
        seen.extend(weights);
    }
    assert_eq!(seen.len(), 100 * 100);
}
