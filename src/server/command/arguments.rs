//! The arguments of commands, read as strictly as Redis reads them.

use std::time::Duration;

use super::error::{CommandError, NOT_AN_INTEGER};
use crate::FencingToken;
use crate::server::resp;

/// A word that is a command or an option, in upper case.
#[derive(Clone, Copy)]
pub(super) struct Upper {
    letters: [u8; 16],
    length: usize,
}

/// A word that is too long for a command or an option becomes the empty word.
pub(super) fn upper(word: &[u8]) -> Upper {
    let mut upper = Upper {
        letters: [0; 16],
        length: 0,
    };
    if let Some(letters) = upper.letters.get_mut(..word.len()) {
        letters.copy_from_slice(word);
        upper.letters.make_ascii_uppercase();
        upper.length = word.len();
    }
    upper
}

impl Upper {
    /// A number that is equal for equal words, and quick to compare.
    pub(super) fn key(self) -> u128 {
        u128::from_le_bytes(self.letters)
    }
}

/// The [key](Upper::key) of the last part of a name such as `SCRIPT|LOAD`. It is 0 if that is too
/// long.
pub(super) const fn key_of(name: &str) -> u128 {
    let name = name.as_bytes();
    let mut letters = [0; 16];
    let mut at = 0;
    let mut length = 0;
    while at < name.len() {
        if name[at] == b'|' {
            letters = [0; 16];
            length = 0;
        } else if length == letters.len() {
            return 0;
        } else {
            letters[length] = name[at];
            length += 1;
        }
        at += 1;
    }
    u128::from_le_bytes(letters)
}

impl std::ops::Deref for Upper {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.letters[..self.length]
    }
}

/// Whether these are the arguments of a command that flushes.
pub(super) fn is_flush_mode(words: &[&[u8]]) -> bool {
    words.len() <= 1
        && words
            .iter()
            .all(|word| matches!(&*upper(word), b"SYNC" | b"ASYNC"))
}

pub(super) fn integer(word: &[u8]) -> Result<i64, CommandError> {
    resp::integer(word).ok_or_else(|| NOT_AN_INTEGER.into())
}

/// A number of elements.
pub(super) fn count(word: &[u8]) -> Result<usize, CommandError> {
    let count = resp::integer(word).and_then(|count| u64::try_from(count).ok());
    Ok(
        usize::try_from(count.ok_or("ERR value is out of range, must be positive")?)
            .unwrap_or(usize::MAX),
    )
}

/// A score. It may be infinite, but not by overflow.
pub(super) fn float(word: &[u8]) -> Option<f64> {
    let number = lenient_float(word)?;
    let mut digits = word
        .iter()
        .take_while(|byte| !byte.eq_ignore_ascii_case(&b'e'));
    let is_out_of_range =
        (number.is_infinite() || number == 0.0) && digits.any(|byte| matches!(byte, b'1'..=b'9'));
    (!is_out_of_range).then_some(number)
}

/// A number that becomes infinite or zero if it is out of range.
pub(super) fn lenient_float(word: &[u8]) -> Option<f64> {
    let number: f64 = str::from_utf8(word).ok()?.parse().ok()?;
    (!number.is_nan()).then_some(number)
}

/// A timeout; `None` for none.
pub(super) fn seconds(word: &[u8]) -> Result<Option<Duration>, CommandError> {
    let number = lenient_float(word).ok_or("ERR timeout is not a float or out of range")?;
    // Redis gives the same error for a negative timeout and for one that overflows.
    let time = Duration::try_from_secs_f64(number)
        .ok()
        .filter(|time| i64::try_from(time.as_millis()).is_ok());
    let time = time.ok_or("ERR timeout is negative")?;
    Ok((number > 0.0).then_some(time))
}

pub(super) fn token(word: &[u8]) -> Result<FencingToken, CommandError> {
    FencingToken::try_from(lenient_integer(word)?)
        .map_err(|error| CommandError(format!("ERR {error}")))
}

pub(super) fn invalid_expiry(command: &str) -> CommandError {
    let command = command.to_lowercase();
    CommandError(format!("ERR invalid expire time in '{command}' command"))
}

pub(super) fn unix_millis() -> i64 {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    i64::try_from(now.as_millis()).unwrap_or(i64::MAX)
}

/// Converts a number of units to milliseconds. As in Redis, the deadline must fit 63 bits of Unix
/// time.
pub(super) fn to_millis(number: i64, (unit, command): (i64, &str)) -> Result<i64, CommandError> {
    // The first test saves reading the clock.
    let fits = |millis: &i64| *millis < i64::MAX / 2 || millis.checked_add(unix_millis()).is_some();
    number
        .checked_mul(unit)
        .filter(fits)
        .ok_or_else(|| invalid_expiry(command))
}

/// `None` if no time is left.
pub(super) fn positive(millis: i64) -> Option<Duration> {
    (millis > 0).then(|| Duration::from_millis(millis.unsigned_abs()))
}

/// A TTL that has to be positive.
pub(super) fn milliseconds_in(word: &[u8], unit: (i64, &str)) -> Result<Duration, CommandError> {
    positive(to_millis(integer(word)?, unit)?).ok_or_else(|| invalid_expiry(unit.1))
}

/// The milliseconds that are left by the option `EX`, `PX`, `EXAT` or `PXAT`.
pub(super) fn expiry(option: &[u8], number: &[u8], command: &str) -> Result<i64, CommandError> {
    let option = upper(option);
    let millis = integer(number)?.checked_mul(if option[0] == b'E' { 1000 } else { 1 });
    let millis = millis
        .filter(|millis| *millis > 0)
        .ok_or_else(|| invalid_expiry(command))?;
    if option.ends_with(b"AT") {
        Ok(millis - unix_millis())
    } else {
        to_millis(millis, (1, command))
    }
}

/// The TTL of a `TENURE` command, which has no upper limit.
pub(super) fn lock_ttl(word: &[u8]) -> Result<Duration, CommandError> {
    positive(lenient_integer(word)?).ok_or_else(|| "ERR invalid expire time".into())
}

/// A number of a `TENURE` command, which may have a plus sign or leading zeros.
pub(super) fn lenient_integer(word: &[u8]) -> Result<i64, CommandError> {
    str::from_utf8(word)
        .ok()
        .and_then(|text| text.parse().ok())
        .ok_or_else(|| NOT_AN_INTEGER.into())
}
