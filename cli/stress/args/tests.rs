use super::*;

#[test]
fn durations_are_read_with_their_unit() {
    assert_eq!(parse_duration("20ms"), Ok(Duration::from_millis(20)));
    assert_eq!(parse_duration("20"), Ok(Duration::from_millis(20)));
    assert_eq!(parse_duration("1.5 s"), Ok(Duration::from_millis(1500)));
    assert_eq!(parse_duration("300us"), Ok(Duration::from_micros(300)));
    assert_eq!(parse_duration("2m"), Ok(Duration::from_secs(120)));
    assert_eq!(parse_duration("1.5h"), Ok(Duration::from_secs(5400)));
    assert_eq!(parse_duration("1d"), Ok(Duration::from_secs(86_400)));
}

#[test]
fn a_text_that_is_no_duration_is_refused() {
    for text in ["", "ms", "-1ms", "1w", "1e400s", "nan", "inf", "1ms2"] {
        assert!(parse_duration(text).is_err(), "{text:?} was accepted");
    }
}

#[test]
fn a_ttl_below_the_tick_or_above_the_limit_is_refused() {
    for text in ["0", "999us", "61s", "1h"] {
        assert!(parse_ttl(text).is_err(), "{text:?} was accepted");
    }
    assert_eq!(parse_ttl("1ms"), Ok(TICK));
}
