use super::super::{SHORT, TAG_SHIFT};
use super::*;
use proptest::prelude::*;
use siphasher::sip128::SipHasher13;

const SEED: HashSeed = HashSeed::new(0x0123_4567_89ab_cdef_0011_2233_4455_6677);

fn key(name: impl ToKey) -> Key {
    name.to_key(&SEED)
}

#[test]
fn an_integer_is_one_key_whatever_its_type() {
    let seven = [
        key(7_u8),
        key(7_u16),
        key(7_u32),
        key(7_u64),
        key(7_usize),
        key(7_u128),
        key(7_i8),
        key(7_i16),
        key(7_i32),
        key(7_i64),
        key(7_isize),
        key(7_i128),
        (&&7_u8).to_key(&SEED),
    ];
    assert!(seven.iter().all(|&seven| seven == Key::from_raw(7)));
    let minus = [
        key(-7_i8),
        key(-7_i16),
        key(-7_i32),
        key(-7_i64),
        key(-7_isize),
        key(-7_i128),
    ];
    assert!(minus.iter().all(|&other| other == minus[0]));
    assert_eq!(key(0_i64), key(0_u64));
    assert_eq!(key(u64::MAX), key(i128::from(u64::MAX)));
    assert_eq!(key(i64::MIN), key(i128::from(i64::MIN)));
    assert_eq!(key(i128::MAX), key(i128::MAX.cast_unsigned()));
}

#[test]
fn kinds_of_names_never_meet() {
    // The top byte tells them apart, at the extremes of every kind.
    for value in [0, 1, u64::MAX / 2, u64::MAX] {
        assert_eq!(key(value).0 >> 64, 0);
    }
    for value in [-1, i64::MIN, i64::from(i32::MIN)] {
        assert_eq!(key(value).0 >> TAG_SHIFT, 0x01);
    }
    for length in 0..=SHORT {
        for fill in [0x00, 0x7f, 0xff] {
            let name = key(vec![fill; length]);
            assert_eq!(name.0 >> TAG_SHIFT, 0x40 + length as u128);
        }
    }
    for length in SHORT + 1..100 {
        assert_eq!(key(vec![0_u8; length]).0 >> 127, 1);
    }
}

#[test]
fn a_trailing_zero_makes_another_name() {
    let mut names: Vec<_> = (0..=40).map(|length| key(vec![0_u8; length])).collect();
    names.sort_unstable();
    names.dedup();
    assert_eq!(names.len(), 41);
}

#[test]
fn all_kinds_of_strings_of_the_same_bytes_are_one_key() {
    for text in [
        "",
        "a",
        "fifteen bytes !",
        "sixteen bytes !!",
        "and a good deal more than that",
    ] {
        let name = key(text);
        assert_eq!(name, key(text.to_owned()));
        assert_eq!(name, key(text.as_bytes()));
        assert_eq!(name, key(text.as_bytes().to_vec()));
    }
}

#[test]
fn a_uuid_is_its_own_identity() {
    let uuid = 0x550e_8400_e29b_41d4_a716_4466_5544_0000_u128;
    assert_eq!(key(uuid), Key::from_raw(uuid));
}

#[test]
fn long_names_follow_the_seed_and_the_published_algorithm() {
    // Fixed for ever: replicas of different versions must agree on it.
    let name = "a name of more than fifteen bytes";
    // Computed from the published algorithm, apart from the library used here.
    assert_eq!(
        key(name).as_raw(),
        0xd829_f16c_1ca7_72d2_2a15_bb7f_3eae_359c
    );
    assert_ne!(key(name), name.to_key(&HashSeed::new(SEED.get() ^ 1)));
    assert_ne!(key(name), name.to_key(&HashSeed::new(SEED.get() ^ 1 << 64)));
    // Everything else is the same under every seed.
    assert_eq!(key("short"), "short".to_key(&HashSeed::new(0)));
}

proptest! {
    #[test]
    fn a_tuple_is_the_published_hash_of_its_parts(table in any::<u32>(), row in any::<u64>()) {
        let expected = |parts: &[u128]| {
            let bytes: Vec<u8> = parts.iter().flat_map(|part| part.to_le_bytes()).collect();
            let hash = SipHasher13::new_with_key(&SEED.get().to_le_bytes()).hash(&bytes);
            0x05 << TAG_SHIFT | u128::from(hash) << 8 >> 8
        };
        let parts = [table.into(), row.into(), key("name").0];
        prop_assert_eq!(key((table, row)).0, expected(&parts[..2]));
        prop_assert_eq!(key((table, row, "name")).0, expected(&parts));
    }

    #[test]
    fn different_integers_are_different_keys(a in any::<i64>(), b in any::<u64>()) {
        prop_assert_eq!(key(a) == key(b), i128::from(a) == i128::from(b));
    }
}
