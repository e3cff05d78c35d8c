use super::*;

#[test]
fn a_mark_is_read_as_it_was_written_and_its_format_stays() {
    for mark in [0, 1, 1 << 30, FencingToken::MAX.get()] {
        assert_eq!(parse(line(mark).as_bytes()), Ok(mark));
        assert!(line(mark).len() <= LONGEST);
    }
    // Files of all versions of this crate have to be read.
    assert_eq!(
        line(1 << 30),
        "tenure-reservation 1 1073741824 a3199fa2ed163c5a\n"
    );
}

#[test]
fn no_token_is_above_the_most() {
    let beyond = line(FencingToken::MAX.get() + 1);
    assert!(parse(beyond.as_bytes()).is_err());
}

#[test]
fn whatever_differs_in_a_bit_or_in_length_is_no_mark() {
    let good = line(123_456);
    for length in 0..good.len() {
        assert!(parse(&good.as_bytes()[..length]).is_err(), "{length}");
    }
    for bit in 0..good.len() * 8 {
        let mut altered = good.clone().into_bytes();
        altered[bit / 8] ^= 1 << (bit % 8);
        assert!(parse(&altered).is_err(), "{bit}");
    }
    for other in [
        format!("{good}\n"),
        format!(" {good}"),
        good.replace(' ', "  "),
        good.to_uppercase(),
        good.replace("1 1", "1 01"),
        good.replace("1 1", "1 +1"),
    ] {
        assert!(parse(other.as_bytes()).is_err(), "{other:?}");
    }
}

#[test]
fn it_says_what_is_wrong() {
    let says = |content: &str, words: &str| {
        let reason = parse(content.as_bytes()).unwrap_err();
        assert!(reason.contains(words), "{reason}");
    };
    says("", "empty");
    says("tenure-reservation 2 abc\n", "another format");
    says("tenure-reservation 1 12", "torn");
    says("tenure-", "something else");
    // A text that begins like this version has no other format.
    says("tenure-reservation 1 12", "is torn or was altered: \"");
    // As much is shown as helps, and it shows where it is truncated.
    let (whole, longer) = ("x".repeat(64), "x".repeat(65));
    says(&whole, &format!("\"{whole}\""));
    says(&longer, &format!("\"{whole}…\""));
    says(&"hello ".repeat(1000), "\"hello hello ");
}
