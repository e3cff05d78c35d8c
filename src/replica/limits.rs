//! The options on which replicas have to agree, and their common limits.

use std::time::Duration;

use crate::checkpoint::{Checkpoint, Log, RestoreError};
use crate::clock::ManualClock;
use crate::clock::limits::MAX_TICK;
use crate::engine::MAX_AT_LEAST;
use crate::engine::ticks::LAST_TICK;
use crate::manager::LockManager;
use crate::manager::builder::{Builder, DEFAULT_TICK};
use crate::types::{Nanos, Timestamp, Token};

/// The largest limit on leases. A lease takes two cells of the table at most, and the table always
/// has six times as many. So whether a lease fits depends on the number of leases only.
pub(super) const MOST_LEASES: usize = 1 << 20;

/// The longest TTL, lock-delay and minimum hold: 366 days, if that many ticks can be counted.
const LONGEST: Duration = Duration::from_hours(366 * 24);

/// Ticks that are reserved for times beyond a lease's deadline. So no time that a replica computes
/// is cut off at the end of what its manager can count, which depends on when that was built.
const SPARE_TICKS: u64 = 3 << 35;

/// The options of a replica. All replicas have to use the same ones.
///
/// ```
/// use std::time::Duration;
/// use tenure::HashSeed;
/// use tenure::replica::{Replica, ReplicaOptions};
///
/// let options = ReplicaOptions::new().max_leases(1000).tick(Duration::from_millis(10));
/// let replica = Replica::with_options(HashSeed::new(7), options)?;
/// assert_eq!(replica.last_applied(), 0);
/// # Ok::<(), tenure::BuildError>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "options do nothing until a replica is made with them"]
pub struct ReplicaOptions {
    pub(super) max_leases: usize,
    pub(super) tick: Duration,
}

impl Default for ReplicaOptions {
    fn default() -> Self {
        Self {
            max_leases: MOST_LEASES,
            tick: DEFAULT_TICK,
        }
    }
}

impl ReplicaOptions {
    /// Returns the default options.
    ///
    /// ```
    /// use tenure::replica::ReplicaOptions;
    ///
    /// assert_eq!(ReplicaOptions::new(), ReplicaOptions::default());
    /// ```
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets how many leases may be held at once, up to 1,048,576. Default: 1,048,576.
    ///
    /// A key in a lock-delay or minimum hold counts as one.
    ///
    /// ```
    /// let options = tenure::replica::ReplicaOptions::new().max_leases(1000);
    /// ```
    pub fn max_leases(mut self, leases: usize) -> Self {
        self.max_leases = leases;
        self
    }

    /// Sets the length of a tick, to which deadlines are rounded up, from 100 microseconds to an
    /// hour. Default: 1 ms.
    ///
    /// The replica's time ends after some 2^42 ticks; see [`Replica::end`](super::Replica::end).
    ///
    /// ```
    /// let tick = std::time::Duration::from_millis(10);
    /// let options = tenure::replica::ReplicaOptions::new().tick(tick);
    /// ```
    pub fn tick(mut self, tick: Duration) -> Self {
        self.tick = tick;
        self
    }
}

pub(super) fn builder(clock: &ManualClock, tick: Duration, max_leases: usize) -> Builder {
    LockManager::builder()
        .clock(clock.clone())
        .driver(false)
        .tick(tick)
        .max_keys(max_leases)
}

/// Returns the last possible deadline.
pub(super) fn end(tick: Duration) -> Timestamp {
    let tick = tick.min(MAX_TICK).as_nanos() as u64;
    let most = u64::MAX - 4 * LONGEST.as_nanos() as u64;
    let last = (LAST_TICK - SPARE_TICKS).saturating_mul(tick).min(most);
    Timestamp::from_nanos(last - last % tick)
}

/// Returns the longest TTL, lock-delay and minimum hold. A manager with that tick accepts them.
pub(super) fn max_ttl(tick: Duration) -> Duration {
    let tick = tick.min(MAX_TICK).as_nanos() as u64;
    LONGEST.min(Duration::from_nanos(tick.saturating_mul((1 << 35) - 8)))
}

/// Checks the rules that apply only to checkpoints of replicas.
pub(super) fn check(checkpoint: &Checkpoint, log: Log) -> Result<(), RestoreError> {
    let content = checkpoint.content();
    if !(1..=MOST_LEASES).contains(&(log.max_leases as usize)) {
        return refuse("its number of leases is out of range");
    }
    if Token(log.last_applied) > MAX_AT_LEAST {
        return refuse("its log index is no token");
    }
    let end = end(checkpoint.tick());
    let most = Nanos(max_ttl(checkpoint.tick()).as_nanos() as u64);
    if content.now > end {
        return refuse("its time is after the end");
    }
    for lease in &content.leases {
        let options = lease.options.unwrap_or_default();
        if lease.remaining > end.nanos_since(content.now)
            || options.lock_delay > most
            || options.min_hold > most * 2
        {
            return refuse("a lease lasts longer than any can");
        }
    }
    if content.kept.iter().any(|kept| kept.remaining > most * 2) {
        return refuse("a key is kept free for longer than any can be");
    }
    Ok(())
}

fn refuse(reason: &'static str) -> Result<(), RestoreError> {
    Err(RestoreError::Replica { reason })
}
