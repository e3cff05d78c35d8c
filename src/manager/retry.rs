//! Retries with exponential backoff and full jitter, for callers that must not wait in a queue.

use std::future::Future;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use backon::{BackoffBuilder, BlockingRetryable, ExponentialBuilder, Retryable};

use crate::error::AcquireError;
use crate::manager::Lease;
use crate::manager::LockManager;
use crate::types::{HashSeed, Key, OwnerId, Timestamp, ToKey};

/// A policy for retrying an acquisition: exponential backoff with full jitter. Needs the feature
/// `retry`.
///
/// Prefer [`LockManager::acquire`] where you can. It waits in a queue, is woken when its turn
/// comes, and is fair. `Retry` is for callers that must not queue, for example because they would
/// delay the waiters behind them. It tries, sleeps, and tries again. Any other acquisition may
/// overtake it, queued ones included.
///
/// The sleep before retry `n`, counted from 0, is random between zero and the lesser of `cap` and
/// `base` · 2ⁿ. Drawing from the whole range, and not only from its upper part, best spreads
/// callers that were refused at the same moment (Marc Brooker, *Exponential Backoff and Jitter*,
/// 2015).
///
/// # What is retried
///
/// - [`AcquireError::Held`] and [`AcquireError::Delayed`]. This includes a key that `owner` holds
///   itself. It also includes a free key that others wait for, since it is granted to the first of
///   them.
/// - [`AcquireError::TokensNotReserved`], which passes when the next block of tokens arrives.
///
/// Every other error is returned at once. When the retries are used up, the error of the last
/// attempt is returned.
///
/// # The holder's remaining time
///
/// `Retry` ignores the remaining time that `Held` reports. If refused callers slept no longer than
/// that, all of them would wake at the same deadline, which jitter is meant to prevent. If they
/// slept at least that long, they would miss every holder that releases before its deadline, as
/// most do. To get the lease as soon as it is free, wait in the queue.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use tenure::{AcquireError, LockManager, Retry};
///
/// let locks = LockManager::new();
/// let retry = Retry::new()
///     .base(Duration::from_millis(1))
///     .cap(Duration::from_millis(5))
///     .max_times(3);
/// let lease = retry.acquire(&locks, "a", 1, Duration::from_secs(10))?;
/// // Held until the last of four attempts.
/// let refused = retry.acquire(&locks, "a", 2, Duration::from_secs(10));
/// assert!(matches!(refused, Err(AcquireError::Held { owner, .. }) if owner == lease.owner()));
/// # Ok::<(), AcquireError>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retry {
    base: Duration,
    cap: Duration,
    max_times: usize,
    max_elapsed: Option<Duration>,
}

impl LockManager {
    /// The key, and the pin of its name, by which a node routes it meanwhile.
    fn pinned(&self, named: impl ToKey) -> (NamedKey, Option<crate::table::Pin>) {
        let key = self.key(&named);
        let shards = self.engine.shards();
        let name = if shards.wants_name_of(key) || shards.tells_name_of(key) {
            named.name()
        } else {
            None
        };
        (NamedKey { key, name }, shards.pin(key, &named))
    }
}

/// The key of all attempts. A borrow of the caller's own type would need it to be `Sync`.
struct NamedKey {
    key: Key,
    name: Option<Arc<str>>,
}

impl ToKey for NamedKey {
    fn to_key(&self, _: &HashSeed) -> Key {
        self.key
    }

    fn name(&self) -> Option<Arc<str>> {
        self.name.clone()
    }

    fn is_key_identity(&self) -> bool {
        true
    }
}

impl Retry {
    /// Creates the default policy: a base of 10 ms, a cap of 1 s, and 10 retries at most. That is
    /// some 2 s of sleep on average.
    #[must_use]
    pub const fn new() -> Self {
        Self {
            base: Duration::from_millis(10),
            cap: Duration::from_secs(1),
            max_times: 10,
            max_elapsed: None,
        }
    }

    /// Sets the longest sleep before the first retry, which doubles with each further retry.
    ///
    /// With a base of zero, retries follow each other without a sleep.
    #[must_use]
    pub const fn base(mut self, base: Duration) -> Self {
        self.base = base;
        self
    }

    /// Sets the longest sleep before any retry, including the first one.
    #[must_use]
    pub const fn cap(mut self, cap: Duration) -> Self {
        self.cap = cap;
        self
    }

    /// Sets how many retries may follow the first attempt. With zero there is one attempt;
    /// [`usize::MAX`] is no limit.
    #[must_use]
    pub const fn max_times(mut self, retries: usize) -> Self {
        self.max_times = retries;
        self
    }

    /// Sets how long to continue, counted from the first attempt on the manager's clock. Default:
    /// no limit.
    ///
    /// A sleep that would go beyond the limit is cut short, and the attempt after it is the last
    /// one. With zero there is one attempt.
    #[must_use]
    pub const fn max_elapsed(mut self, elapsed: Duration) -> Self {
        self.max_elapsed = Some(elapsed);
        self
    }

    /// Acquires a lease by [`try_acquire`](LockManager::try_acquire), and retries according to this
    /// policy.
    ///
    /// Blocks the thread in [`thread::sleep`] between attempts. The TTL counts from the grant. An
    /// attempt costs as much as `try_acquire`, and a random number; nothing is allocated.
    ///
    /// # Errors
    ///
    /// Those of [`try_acquire`](LockManager::try_acquire). The errors that are
    /// [retried](Self#what-is-retried) are returned only when the retries are used up.
    pub fn acquire(
        self,
        locks: &LockManager,
        key: impl ToKey,
        owner: impl Into<OwnerId>,
        ttl: Duration,
    ) -> Result<Lease<'_>, AcquireError> {
        self.acquire_with(locks, key, owner, ttl, thread::sleep)
    }

    /// Acquires a lease like [`acquire`](Self::acquire), but calls `sleep` between attempts.
    ///
    /// For a clock other than the system's, or to observe the sleeps.
    ///
    /// # Errors
    ///
    /// Those of [`acquire`](Self::acquire).
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{LockManager, ManualClock, Retry};
    ///
    /// let clock = ManualClock::new();
    /// let locks = LockManager::builder().clock(clock.clone()).driver(false).build()?;
    /// let second = Duration::from_secs(1);
    /// let token = locks.try_acquire("a", 1, second)?.detach();
    /// // In simulated time, until the first lease is over.
    /// let retry = Retry::new().max_times(usize::MAX);
    /// let lease = retry.acquire_with(&locks, "a", 2, second, move |delay| clock.advance(delay))?;
    /// assert!(lease.token() > token);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn acquire_with(
        self,
        locks: &LockManager,
        key: impl ToKey,
        owner: impl Into<OwnerId>,
        ttl: Duration,
        sleep: impl Fn(Duration) + 'static,
    ) -> Result<Lease<'_>, AcquireError> {
        let (key, _pin) = locks.pinned(key);
        let owner = owner.into();
        let attempt = || locks.try_acquire(&key, owner, ttl);
        let retrying = BlockingRetryable::retry(attempt, self.delays(locks));
        retrying.sleep(sleep).when(is_transient).call()
    }

    /// Acquires a lease like [`acquire`](Self::acquire), without blocking the thread.
    ///
    /// `sleep` is the runtime's, such as `tokio::time::sleep`. Works on every async runtime.
    ///
    /// # Cancel safety
    ///
    /// The future may be dropped at any time. Between attempts it holds no lease, and is in no
    /// queue.
    ///
    /// # Errors
    ///
    /// Those of [`acquire`](Self::acquire).
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{AcquireError, LockManager, Retry};
    ///
    /// # mod tokio { pub mod time { pub async fn sleep(_: std::time::Duration) {} } }
    /// async fn work(locks: &LockManager) -> Result<(), AcquireError> {
    ///     let ttl = Duration::from_secs(10);
    ///     let lease = Retry::new()
    ///         .acquire_async(locks, "a", 1, ttl, tokio::time::sleep)
    ///         .await?;
    ///     // ... write under `lease.token()` ...
    ///     drop(lease);
    ///     Ok(())
    /// }
    /// # let locks = LockManager::new();
    /// # let work = std::pin::pin!(work(&locks));
    /// # let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    /// # assert!(work.poll(&mut context).is_ready());
    /// ```
    pub async fn acquire_async<S: Future<Output = ()>>(
        self,
        locks: &LockManager,
        key: impl ToKey,
        owner: impl Into<OwnerId>,
        ttl: Duration,
        sleep: impl Fn(Duration) -> S + 'static,
    ) -> Result<Lease<'_>, AcquireError> {
        let (key, _pin) = locks.pinned(key);
        let owner = owner.into();
        let attempt = || locks.acquire(&key, owner, ttl).try_async();
        let retrying = Retryable::retry(attempt, self.delays(locks));
        retrying.sleep(sleep).when(is_transient).await
    }

    /// Returns the sleeps of one acquisition that begins now.
    fn delays<'m>(&self, locks: &'m LockManager) -> Delays<'m> {
        let seed = if locks.engine.time.is_simulated() {
            let number = locks.engine.queues().take_number() - crate::queue::FIRST_NUMBER;
            locks.engine.seed.derive(&number.to_le_bytes()).get() as u64
        } else {
            fastrand::u64(..)
        };
        let ranges = ExponentialBuilder::new()
            .with_min_delay(self.base.min(self.cap))
            .with_max_delay(self.cap)
            .with_max_times(self.max_times);
        Delays {
            ranges: ranges.build(),
            locks,
            start: locks.now(),
            jitter: fastrand::Rng::with_seed(seed),
            max_elapsed: self.max_elapsed,
        }
    }
}

impl Default for Retry {
    fn default() -> Self {
        Self::new()
    }
}

/// Returns `true` if the error is transient.
fn is_transient(error: &AcquireError) -> bool {
    matches!(
        error,
        AcquireError::Held { .. }
            | AcquireError::Delayed { .. }
            | AcquireError::TokensNotReserved { .. }
    )
}

/// The sleeps between attempts.
///
/// The jitter of `backon` is added to the delay, so no sleep would be below the range. Therefore
/// `backon` only computes the range, and the sleep is drawn here.
#[derive(Debug)]
struct Delays<'m> {
    ranges: <ExponentialBuilder as BackoffBuilder>::Backoff,
    locks: &'m LockManager,
    start: Timestamp,
    jitter: fastrand::Rng,
    max_elapsed: Option<Duration>,
}

impl Iterator for Delays<'_> {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        let left = self.max_elapsed.map(|most| {
            let elapsed = self.locks.now().saturating_duration_since(self.start);
            most.saturating_sub(elapsed)
        });
        if left == Some(Duration::ZERO) {
            return None;
        }
        let drawn = within(self.ranges.next()?, &mut self.jitter);
        Some(left.map_or(drawn, |left| drawn.min(left)))
    }
}

/// Returns a random time from zero to `most`, both included.
fn within(most: Duration, jitter: &mut fastrand::Rng) -> Duration {
    let nanos = u64::try_from(most.as_nanos()).unwrap_or(u64::MAX);
    Duration::from_nanos(jitter.u64(..=nanos))
}
