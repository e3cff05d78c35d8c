//! The durations of all commands, in flags, variables and files.

use std::time::Duration;

/// A longer duration means "never", and is cut to this century, so that no deadline overflows.
const LONGEST: Duration = Duration::from_hours(100 * 365 * 24);

/// Reads `300us`, `20ms`, `1.5s` or `1h30m`. Only zero needs no unit: tools differ in whether a
/// bare number is seconds or milliseconds.
pub(crate) fn parse(text: &str) -> Result<Duration, String> {
    // In lower case, or `5M` would be five months.
    let mut text = text.trim().trim_start_matches('+').to_lowercase();
    // `humantime` needs a digit before the point.
    if text.starts_with('.') {
        text.insert(0, '0');
    }
    match humantime::parse_duration(&text) {
        Ok(duration) => Ok(duration.min(LONGEST)),
        Err(_) if text.parse::<u64>().is_ok() => Err(format!(
            "a duration needs its unit: write {text}ms or {text}s"
        )),
        Err(_) => Err("write a number and its unit, such as 500ms, 30s, 5m or 1h".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_with_their_unit() {
        for (text, micros) in [
            ("0", 0),
            ("300us", 300),
            ("20ms", 20_000),
            (".5s", 500_000),
            ("1.5 s", 1_500_000),
            ("2M", 120_000_000),
            ("1h30m", 5_400_000_000),
        ] {
            assert_eq!(parse(text), Ok(Duration::from_micros(micros)), "{text}");
        }
    }

    #[test]
    fn a_text_that_is_no_duration_is_refused() {
        for text in [
            "", ".", "20", "1.5", "ms", "-1ms", "1e400s", "nan", "inf", "1ms2",
        ] {
            assert!(parse(text).is_err(), "{text:?} was accepted");
        }
    }
}
