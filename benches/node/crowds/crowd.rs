//! Many transactions or leases, which are made and ended within a time limit.

use std::time::{Duration, Instant};
use std::{fmt, mem};

/// The reason for a row without figures.
#[derive(Clone, Copy, Debug)]
pub(super) enum TooSlow {
    /// Only so many were made within the limit.
    SetUp(u64),
    /// One operation took that long.
    Operation(Duration),
}

impl fmt::Display for TooSlow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SetUp(done) => write!(f, "too slow: {done} in {:?}", Limit::LENGTH),
            Self::Operation(time) => write!(f, "too slow: one takes {time:.1?}"),
        }
    }
}

/// The time limit of one phase: filling, measuring or cleaning up.
pub(super) struct Limit(Instant);

impl Limit {
    pub(super) const LENGTH: Duration = super::PATIENCE;

    pub(super) fn start() -> Self {
        Self(Instant::now())
    }

    pub(super) fn is_over(&self) -> bool {
        self.0.elapsed() > Self::LENGTH
    }

    /// Fails if the time is over after so many steps of a set-up.
    pub(super) fn check(&self, done: u64) -> Result<(), TooSlow> {
        if self.is_over() {
            return Err(TooSlow::SetUp(done));
        }
        Ok(())
    }
}

pub(super) struct Crowd<T>(Vec<T>);

impl<T> Crowd<T> {
    /// Makes members with the numbers below `size`.
    pub(super) fn new(size: u64, member: impl Fn(u64) -> T) -> Result<Self, TooSlow> {
        let (limit, mut crowd) = (Limit::start(), Self(vec![]));
        for number in 0..size {
            limit.check(number)?;
            crowd.0.push(member(number));
        }
        Ok(crowd)
    }

    pub(super) fn member(&mut self, number: u64) -> &mut T {
        &mut self.0[number as usize]
    }
}

/// Ends the members, the newest first, and leaks those that are left at the time limit.
impl<T> Drop for Crowd<T> {
    fn drop(&mut self) {
        let limit = Limit::start();
        while !limit.is_over() && self.0.pop().is_some() {}
        self.0.drain(..).for_each(mem::forget);
    }
}
