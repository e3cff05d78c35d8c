//! How many digits a number has as text.
//!
//! Lua prints 14 digits, so neighbouring tokens from 10^14 on would be one string. That format is
//! compiled into its C code. So each conversion gets the digits of a *long integer* instead of the
//! number: in Rust by [`Digits::of`], in C functions by `digits.lua`, and in the operator `..` by
//! `concat.rs`.
//!
//! That slows scripts, and differs from Redis. So it begins only when the server has such tokens.

use std::ops::RangeInclusive;

use mlua::Value;

/// The digits that Lua and `cjson` print.
pub(super) const PRECISION: usize = 14;
/// The sizes of long integers. Beyond them, Lua's numbers themselves are not exact.
pub(super) const LONG: RangeInclusive<u64> = 100_000_000_000_000..=1 << 53;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Digits {
    /// As in Redis.
    Rounded,
    /// Long integers have all their digits.
    All,
}

impl Digits {
    pub(super) fn for_token(token: u64) -> Self {
        if token < *LONG.start() {
            Self::Rounded
        } else {
            Self::All
        }
    }

    /// The text of a value, if it differs from Lua's own.
    pub(super) fn of(self, value: &Value) -> Option<String> {
        // `mlua` presents whole numbers as integers.
        let integer = value.as_i64().filter(|_| self == Self::All)?;
        LONG.contains(&integer.unsigned_abs())
            .then(|| integer.to_string())
    }
}
