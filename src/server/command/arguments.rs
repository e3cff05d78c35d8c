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

/// A timeout; `None` for none.
pub(super) fn seconds(word: &[u8]) -> Result<Option<Duration>, CommandError> {
    let number = str::from_utf8(word)
        .ok()
        .and_then(|text| text.parse::<f64>().ok());
    let number = number
        .filter(|number| !number.is_nan())
        .ok_or("ERR timeout is not a float or out of range")?;
    // Redis gives the same error for a timeout that overflows.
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
    CommandError(format!("ERR invalid expire time in '{command}' command"))
}

pub(super) fn unix_millis() -> i64 {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    i64::try_from(now.as_millis()).unwrap_or(i64::MAX)
}

/// Converts a number of units to milliseconds. As in Redis, the deadline must fit 63 bits of Unix time.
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
pub(super) fn milliseconds(word: &[u8], command: &str) -> Result<Duration, CommandError> {
    positive(to_millis(integer(word)?, (1, command))?).ok_or_else(|| invalid_expiry(command))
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
