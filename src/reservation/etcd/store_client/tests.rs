use super::*;

#[test]
fn a_mark_is_what_this_crate_writes_and_nothing_else() {
    assert_eq!(parse(b"0"), Ok(0));
    assert_eq!(parse(b"9223372036854775807"), Ok(i64::MAX as u64));
    let foreign: [&[u8]; 8] = [
        b"",
        b"+1",
        b"-1",
        b"01",
        b"1 ",
        b"9223372036854775808",
        b"one",
        b"\xff\xff",
    ];
    for stored in foreign {
        assert!(parse(stored).is_err(), "{stored:?}");
    }
}
