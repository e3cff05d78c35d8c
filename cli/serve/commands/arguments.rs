//! The arguments of commands, read as strictly as Redis reads them.

use std::time::Duration;

use tenure::FencingToken;

use super::{Failed, NO_INTEGER};
use crate::serve::resp;

/// A word that is a command or an option, in capital letters.
#[derive(Clone, Copy)]
pub(super) struct Upper {
    letters: [u8; 16],
    length: usize,
}

/// A word that is too long for any of them is the empty one.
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

pub(super) fn few(command: &str) -> Failed {
    let name = command.to_lowercase();
    Failed(format!(
        "ERR wrong number of arguments for '{name}' command"
    ))
}

/// Whether these are the arguments of a command that flushes.
pub(super) fn is_flush_mode(words: &[&[u8]]) -> bool {
    words.len() <= 1
        && words
            .iter()
            .all(|word| matches!(&*upper(word), b"SYNC" | b"ASYNC"))
}

pub(super) fn integer(word: &[u8]) -> Result<i64, Failed> {
    resp::integer(word).ok_or_else(|| NO_INTEGER.into())
}

/// A timeout; `None` for as long as it takes.
pub(super) fn seconds(word: &[u8]) -> Result<Option<Duration>, Failed> {
    let number = str::from_utf8(word)
        .ok()
        .and_then(|text| text.parse::<f64>().ok());
    let number = number
        .filter(|number| !number.is_nan())
        .ok_or("ERR timeout is not a float or out of range")?;
    // Redis says the same of a timeout that overflows.
    let time = Duration::try_from_secs_f64(number)
        .ok()
        .filter(|time| i64::try_from(time.as_millis()).is_ok());
    let time = time.ok_or("ERR timeout is negative")?;
    Ok((number > 0.0).then_some(time))
}

pub(super) fn token(word: &[u8]) -> Result<FencingToken, Failed> {
    FencingToken::try_from(lenient_integer(word)?).map_err(|error| Failed(format!("ERR {error}")))
}

pub(super) fn invalid_expiry(command: &str) -> Failed {
    Failed(format!("ERR invalid expire time in '{command}' command"))
}

pub(super) fn unix_millis() -> i64 {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    i64::try_from(now.as_millis()).unwrap_or(i64::MAX)
}

/// So many units of time in milliseconds. As in Redis, the deadline must fit 63 bits of Unix time.
pub(super) fn to_millis(number: i64, (unit, command): (i64, &str)) -> Result<i64, Failed> {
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
pub(super) fn milliseconds(word: &[u8], command: &str) -> Result<Duration, Failed> {
    positive(to_millis(integer(word)?, (1, command))?).ok_or_else(|| invalid_expiry(command))
}

/// The TTL of a `TENURE` command, which has no upper limit.
pub(super) fn lock_ttl(word: &[u8]) -> Result<Duration, Failed> {
    positive(lenient_integer(word)?).ok_or_else(|| "ERR invalid expire time".into())
}

/// A number of a `TENURE` command, which may have a plus sign or leading zeros.
pub(super) fn lenient_integer(word: &[u8]) -> Result<i64, Failed> {
    str::from_utf8(word)
        .ok()
        .and_then(|text| text.parse().ok())
        .ok_or_else(|| NO_INTEGER.into())
}
