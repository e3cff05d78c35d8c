use super::*;
use proptest::prelude::*;

const SEED: HashSeed = HashSeed::new(0x0123_4567_89ab_cdef_0011_2233_4455_6677);

fn key(name: impl ToKey) -> Key {
    name.to_key(&SEED)
}

#[test]
fn a_key_prints_as_what_it_came_from() {
    let shown = |key: Key| (format!("{key:?}"), key.to_string());
    let both = |debug: &str, display: &str| (debug.to_owned(), display.to_owned());
    assert_eq!(shown(key(0)), both("Key(0)", "0"));
    assert_eq!(
        shown(key(u64::MAX)),
        both("Key(18446744073709551615)", "18446744073709551615")
    );
    assert_eq!(shown(key(-1)), both("Key(-1)", "-1"));
    assert_eq!(shown(key("")), both("Key(\"\")", ""));
    assert_eq!(shown(key("a \"b\"")), both(r#"Key("a \"b\"")"#, "a \"b\""));
    assert_eq!(shown(key("café")), both("Key(\"café\")", "café"));
    assert_eq!(
        shown(key("orders/17 abcde")),
        both("Key(\"orders/17 abcde\")", "orders/17 abcde")
    );
    let newline = "0x4200000000000000000000000000610a";
    assert_eq!(shown(key("\na")), both(&format!("Key({newline})"), newline));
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
        // Against the plain definition: copy, then tag.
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
