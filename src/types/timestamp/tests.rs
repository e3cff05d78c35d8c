use super::*;

const fn at(nanos: u64) -> Timestamp {
    Timestamp::from_nanos(nanos)
}

#[test]
fn a_huge_duration_saturates_and_never_wraps() {
    // A wrapped deadline would lie in the past and fire at once.
    let longest = Duration::from_nanos(u64::MAX);
    for start in [0, 1, u64::MAX / 2, u64::MAX] {
        for by in [
            Duration::MAX,
            longest + Duration::from_nanos(1),
            Duration::from_secs(u64::MAX),
        ] {
            assert_eq!(at(start).checked_add(by), None);
            assert_eq!(at(start).saturating_add(by), Timestamp::MAX);
            assert_eq!(at(start).checked_sub(by), None);
            assert_eq!(at(start).saturating_sub(by), Timestamp::ZERO);
        }
    }
    assert_eq!(at(0).checked_add(longest), Some(Timestamp::MAX));
    assert_eq!(at(1).checked_add(longest), None);
    assert_eq!(Timestamp::MAX.checked_sub(longest), Some(Timestamp::ZERO));
    assert_eq!(at(u64::MAX - 1).checked_sub(longest), None);
}

#[test]
fn adding_and_measuring_agree_to_the_nanosecond() {
    for by in [
        0,
        1,
        999_999_999,
        1_000_000_000,
        1_000_000_001,
        u64::MAX - 7,
    ] {
        let by = Duration::from_nanos(by);
        let later = at(7).checked_add(by).unwrap();
        assert_eq!(later.saturating_duration_since(at(7)), by);
        assert_eq!(later.checked_duration_since(at(7)), Some(by));
        assert_eq!(later.checked_sub(by), Some(at(7)));
    }
}

#[test]
fn the_distance_to_a_later_point_is_zero_or_none() {
    assert_eq!(at(1).saturating_duration_since(at(2)), Duration::ZERO);
    assert_eq!(at(1).checked_duration_since(at(2)), None);
    assert_eq!(at(2).checked_duration_since(at(2)), Some(Duration::ZERO));
}

#[test]
fn it_prints_as_seconds_with_nine_decimals() {
    assert_eq!(at(0).to_string(), "0.000000000s");
    assert_eq!(at(1).to_string(), "0.000000001s");
    assert_eq!(at(12_003_000_000).to_string(), "12.003000000s");
    assert_eq!(Timestamp::MAX.to_string(), "18446744073.709551615s");
}

#[test]
fn deadlines_can_be_computed_in_a_constant() {
    const DEADLINE: Timestamp = Timestamp::ZERO.saturating_add(Duration::from_millis(5));
    assert_eq!(DEADLINE.as_nanos(), 5_000_000);
}
