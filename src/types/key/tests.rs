use super::*;
use proptest::prelude::*;

const SEED: HashSeed = HashSeed::new(0x0123_4567_89ab_cdef_0011_2233_4455_6677);

fn key(name: impl ToKey) -> Key {
    name.to_key(&SEED)
}

#[test]
fn a_key_prints_as_what_it_came_from() {
    for (key, text) in [
        (key(0), "0"),
        (key(u64::MAX), "18446744073709551615"),
        (key(-1), "-1"),
        (key("\na"), "0x4200000000000000000000000000610a"),
    ] {
        assert_eq!(format!("{key} {key:?}"), format!("{text} Key({text})"));
    }
    for text in ["", "a \"b\"", "café", "orders/17 abcde"] {
        let key = key(text);
        assert_eq!(format!("{key} {key:?}"), format!("{text} Key({text:?})"));
    }
    assert_eq!(format!("[{:>5}]", key("ab")), "[   ab]");
}

#[test]
fn an_identity_of_no_known_form_prints_in_hexadecimal() {
    for raw in [
        1 << 64,                           // an integer that is too wide
        TAG_NEGATIVE | 1,                  // "negative", but it isn't
        TAG_NEGATIVE | 1 << 100 | 1 << 63, // as above with a stray bit
        TAG_BYTES | 0x61,                  // an empty string with a byte in it
        (0x42 << TAG_SHIFT) | 0x80_80,     // not UTF-8
        0x50 << TAG_SHIFT,                 // no string is that long
        u128::MAX,
    ] {
        let hex = format!("{raw:#034x}");
        assert_eq!(Key::from_raw(raw).to_string(), hex);
        assert_eq!(hex.len(), 34);
    }
    let long = key("a name of more than fifteen bytes").to_string();
    assert!(long.starts_with("0x") && long.len() == 34, "{long}");
}

proptest! {
    #[test]
    fn short_names_are_exact(bytes in prop::collection::vec(any::<u8>(), 0..=SHORT)) {
        // Against the ordinary definition: copy, then tag.
        let mut raw = [0_u8; 16];
        raw[..bytes.len()].copy_from_slice(&bytes);
        raw[SHORT] = 0x40 + bytes.len() as u8;
        prop_assert_eq!(key(bytes).as_raw(), u128::from_le_bytes(raw));
    }

    #[test]
    fn printing_text_and_integers_loses_nothing(text in "[ -~]{0,15}", value in any::<i64>()) {
        prop_assert_eq!(key(text.as_str()).to_string(), text);
        prop_assert_eq!(key(value).to_string(), value.to_string());
    }
}
