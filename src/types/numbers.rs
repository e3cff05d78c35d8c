//! The numbers that the library passes around, each with a type of its own.
//!
//! Each is one word, and compiles to the same code as a `u64`. Its field is for the borders: the
//! public API, bits that are packed into a word or an atomic, and stored bytes. Each is printed and
//! serialized as its number alone.

use std::fmt;
use std::ops::{Add, AddAssign, Div, Mul, Sub};
use std::time::Duration;

/// Orders a wrapper of a `u64` by that number.
///
/// Derived comparisons go through `partial_cmp`. That takes several calls in a debug build, and the
/// optimizer does not always reduce it to one instruction.
macro_rules! order_by_number {
    ($name:ident) => {
        impl PartialOrd for $name {
            #[inline]
            fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
                Some(self.cmp(other))
            }

            #[inline]
            fn lt(&self, other: &Self) -> bool {
                self.0 < other.0
            }

            #[inline]
            fn le(&self, other: &Self) -> bool {
                self.0 <= other.0
            }

            #[inline]
            fn gt(&self, other: &Self) -> bool {
                self.0 > other.0
            }

            #[inline]
            fn ge(&self, other: &Self) -> bool {
                self.0 >= other.0
            }
        }

        impl Ord for $name {
            #[inline]
            fn cmp(&self, other: &Self) -> std::cmp::Ordering {
                self.0.cmp(&other.0)
            }

            #[inline]
            fn min(self, other: Self) -> Self {
                Self(self.0.min(other.0))
            }

            #[inline]
            fn max(self, other: Self) -> Self {
                Self(self.0.max(other.0))
            }
        }
    };
}
pub(super) use order_by_number;

/// Defines a wrapper of a `u64`.
macro_rules! number {
    ($(#[$attribute:meta])* $name:ident) => {
        $(#[$attribute])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
        #[cfg_attr(
            feature = "serde",
            derive(serde::Serialize, serde::Deserialize),
            serde(transparent)
        )]
        pub(crate) struct $name(pub(crate) u64);

        order_by_number!($name);

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&self.0, f)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }
    };
}

/// The arithmetic of a position in a sequence: a count moves it, and two of them differ by a count.
macro_rules! position {
    ($name:ident) => {
        impl Add<u64> for $name {
            type Output = Self;

            #[inline]
            fn add(self, count: u64) -> Self {
                Self(self.0 + count)
            }
        }

        impl Sub<u64> for $name {
            type Output = Self;

            #[inline]
            fn sub(self, count: u64) -> Self {
                Self(self.0 - count)
            }
        }

        impl Sub for $name {
            type Output = u64;

            #[inline]
            fn sub(self, earlier: Self) -> u64 {
                self.0 - earlier.0
            }
        }

        impl AddAssign<u64> for $name {
            #[inline]
            fn add_assign(&mut self, count: u64) {
                self.0 += count;
            }
        }
    };
}

number! {
    /// A point in time, in the unit of the table and the wheel. A lease is live in each tick before
    /// its deadline. The engine's `Timeline` converts between ticks and clock readings.
    Tick
}
position!(Tick);

impl Tick {
    /// The first tick. As a deadline, it has always passed.
    pub(crate) const ZERO: Self = Self(0);
    /// A tick that never comes.
    pub(crate) const ENDLESS: Self = Self(u64::MAX);

    #[inline]
    pub(crate) const fn saturating_add(self, count: u64) -> Self {
        Self(self.0.saturating_add(count))
    }

    #[inline]
    pub(crate) const fn saturating_sub(self, count: u64) -> Self {
        Self(self.0.saturating_sub(count))
    }

    /// The number of ticks from `earlier` to this one; 0 if `earlier` is the later one.
    #[inline]
    pub(crate) const fn ticks_since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

number! {
    /// A fencing token, a bound of tokens, or [`NONE`](Self::NONE). It becomes a
    /// [`FencingToken`](super::FencingToken) only at the public API, since that takes instructions.
    ///
    /// The table's *counters* have this type too. They are the tokens of a manager without shards.
    /// On a node, the gate of a shard moves them into its epoch.
    Token
}
position!(Token);

impl Token {
    /// No lease has this token. It is below all others.
    pub(crate) const NONE: Self = Self(0);
    /// The upper end of a search by token. It is above all tokens that can be granted.
    pub(crate) const ABOVE_ALL: Self = Self(u64::MAX);

    #[inline]
    pub(crate) const fn saturating_add(self, count: u64) -> Self {
        Self(self.0.saturating_add(count))
    }

    /// The number of tokens above `lower`, up to this one; 0 if `lower` is the higher one.
    #[inline]
    pub(crate) const fn count_above(self, lower: Self) -> u64 {
        self.0.saturating_sub(lower.0)
    }
}

number! {
    /// The epoch of a shard: the upper bits of its tokens.
    Epoch
}
position!(Epoch);

impl Epoch {
    /// The epoch of a shard that was never open. It is below all others.
    pub(crate) const NONE: Self = Self(0);

    #[inline]
    pub(crate) const fn saturating_add(self, count: u64) -> Self {
        Self(self.0.saturating_add(count))
    }
}

number! {
    /// A length of time in nanoseconds. A [`Duration`] takes two words, and a division to make.
    Nanos
}

impl Nanos {
    pub(crate) const ZERO: Self = Self(0);
    pub(crate) const MAX: Self = Self(u64::MAX);

    #[inline]
    pub(crate) const fn to_duration(self) -> Duration {
        Duration::from_nanos(self.0)
    }

    #[inline]
    pub(crate) const fn saturating_add(self, other: Self) -> Self {
        Self(self.0.saturating_add(other.0))
    }

    #[inline]
    pub(crate) const fn saturating_sub(self, other: Self) -> Self {
        Self(self.0.saturating_sub(other.0))
    }
}

impl Sub for Nanos {
    type Output = Self;

    #[inline]
    fn sub(self, other: Self) -> Self {
        Self(self.0 - other.0)
    }
}

impl Mul<u64> for Nanos {
    type Output = Self;

    #[inline]
    fn mul(self, factor: u64) -> Self {
        Self(self.0 * factor)
    }
}

impl Div<u64> for Nanos {
    type Output = Self;

    #[inline]
    fn div(self, parts: u64) -> Self {
        Self(self.0 / parts)
    }
}
