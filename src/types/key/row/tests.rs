use super::*;
use proptest::prelude::*;

const SEED: HashSeed = HashSeed::new(1);

fn key(table: u32, row: u64) -> Key {
    RowKey::new(table, row).to_key(&SEED)
}

#[test]
fn a_row_has_the_same_identity_in_every_version() {
    let key = key(0x0012_3456, 0x0123_4567_89ab_cdef);
    assert_eq!(key.0, 0x0800_0000_0012_3456_0123_4567_89ab_cdef);
    assert_eq!(
        key.in_slot(7, &SEED).0,
        0x0600_0007_0812_3456_0123_4567_89ab_cdef
    );
}

#[test]
fn a_row_prints_as_its_numbers() {
    assert_eq!(format!("{:?}", key(3, 42)), "Key(table 3, row 42)");
    assert_eq!(
        key(3, 42).in_slot(7, &SEED).to_string(),
        "table 3, row 42 in slot 7"
    );
    let stray_bit = Key(key(3, 42).0 | 1 << 96);
    assert!(stray_bit.to_string().starts_with("0x"));
}

#[test]
fn rows_of_tables_that_do_not_fit_a_slot_stay_apart() {
    let in_slot = |table| key(table, 42).in_slot(7, &SEED);
    assert_ne!(in_slot(1 << 24), in_slot(0));
    assert_ne!(in_slot(1 << 24), in_slot(1 << 25));
}

proptest! {
    #[test]
    fn a_key_keeps_both_numbers(table in any::<u32>(), row in any::<u64>()) {
        prop_assert_eq!(RowKey::of(key(table, row)), Some(RowKey::new(table, row)));
        prop_assert_eq!(RowKey::of(row.to_key(&SEED)), None);
        prop_assert_eq!(RowKey::of((table, row).to_key(&SEED)), None);
    }
}
