use super::*;
use crate::ToKey;

const SEED: HashSeed = HashSeed::new(0x0123_4567_89ab_cdef_0011_2233_4455_6677);

fn key(name: impl ToKey) -> Key {
    name.to_key(&SEED)
}

#[test]
fn seeds_are_random_and_stay_out_of_logs() {
    let seeds: Vec<_> = (0..64).map(|_| HashSeed::random().get()).collect();
    for bit in 0..128 {
        let ones = seeds.iter().filter(|&seed| seed >> bit & 1 == 1).count();
        // Each is 32 ± 4; all 64 alike has a chance of 2^-63.
        assert!((1..64).contains(&ones), "bit {bit} is constant");
    }
    assert_eq!(format!("{SEED:?}"), "HashSeed(..)");
}

/// Chi-square of `keys` over 1024 buckets, in standard deviations from its mean.
fn unevenness(keys: impl Iterator<Item = Key>, shift: u32, hasher: &BucketHasher) -> f64 {
    let mut counts = [0_u32; 1024];
    for key in keys {
        counts[(hasher.hash(key) >> shift) as usize & 1023] += 1;
    }
    let mean = f64::from(counts.iter().sum::<u32>()) / 1024.0;
    let chi: f64 = counts
        .iter()
        .map(|&n| (f64::from(n) - mean).powi(2) / mean)
        .sum();
    (chi - 1023.0) / (2.0_f64 * 1023.0).sqrt()
}

#[test]
fn every_bit_of_the_bucket_hash_is_usable_for_likely_keys() {
    for seed in [0, u128::MAX, SEED.get()] {
        let hasher = BucketHasher::new(&HashSeed::new(seed));
        for shift in [0, 11, 32, 54] {
            let check = |name: String, key: &dyn Fn(u64) -> Key| {
                let spread = unevenness((0..16_384).map(key), shift, &hasher);
                assert!(
                    spread < 8.0,
                    "seed {seed:#x}, bits from {shift}, {name}: {spread}"
                );
            };
            for by in (0..64).step_by(3) {
                let rotated = |i: u64| Key(i.rotate_left(by).into());
                check(format!("integers << {by}"), &rotated);
            }
            for by in (64..112).step_by(3) {
                check(format!("identities << {by}"), &|i| Key(u128::from(i) << by));
            }
            for prefix in ["", "orders/"] {
                check(prefix.to_owned(), &|i| key(format!("{prefix}{i}")));
            }
        }
    }
}
