//! The date, as the start of a counter of tokens that is stored nowhere.

use std::time::SystemTime;

use super::Token;

/// The year 2116. It leaves half of all tokens, however wrong the date is.
const LATEST: u64 = 1 << 62;

/// Returns the nanoseconds since 1970, as a token.
///
/// No counter rises by more than one in a nanosecond. So a counter that has begun at an earlier
/// date is still below this token, unless the date was set back since (I2). A longer unit would
/// not do: a busy key gets some fifty tokens in a microsecond.
#[inline(never)]
pub(crate) fn token_of_now() -> Token {
    let passed = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    Token(passed.as_nanos().min(LATEST.into()) as u64)
}
