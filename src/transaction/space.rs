//! Spaces: ordered positions that a transaction locks one by one or in ranges. `engine/spaces` has
//! the algorithm.

#![expect(
    clippy::needless_pass_by_value,
    reason = "callers write a range in place"
)]

use std::fmt;
use std::future::Future;
use std::ops::{
    Bound, Range, RangeBounds, RangeFrom, RangeFull, RangeInclusive, RangeTo, RangeToInclusive,
};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use super::Transaction;
use super::request::{InSpace, LockRequest, Target};
use crate::engine::seam::coordination::RangeInSpace;
use crate::engine::{Engine, SpaceCore};
use crate::error::AcquireError;
use crate::manager::LockManager;
use crate::sync::Arc;
use crate::types::{FencingToken, HashSeed, Interval, Key, Mode, ToKey};

/// Ordered positions that [transactions](Transaction) lock one by one or in ranges, made by
/// [`LockManager::space`]: the keys of an index or of a table.
///
/// A position is a number or a byte string; a number counts as its 8 bytes, big-endian. Positions
/// have nothing to do with keys that are leased by other methods. A space grants no permits, and
/// works only in transactions of the manager that made it.
///
/// - **One order of arrival.** No lock passes an earlier one that waits and that it excludes, be
///   they positions or ranges. Only a transaction that such a waiter waits for goes ahead, as an
///   upgrade does. Suppose that A holds 5, B waits for `0..10`, and A asks for 6. Behind B it would
///   deadlock, so it goes first.
/// - **One order of tokens.** Each lock has a greater token than all earlier ones that overlap it.
///   Write to a position with the newest token of the transaction that covers it.
/// - **Like other leases**, its locks are in [snapshots](LockManager::snapshot), events,
///   [checkpoints](LockManager::checkpoint) and exports, and count for
///   [`max_keys`](crate::Builder::max_keys) and for the limit of their shard. The calls by key and
///   token take their [`key`](Self::key).
///
/// # On a node
///
/// With slots, a space is in the shard of its name, and moves with it. Under `Routing::Caller`, get
/// it by `node.shard(slot).space(name)`. Under [`Routing::Ranges`](crate::node::Routing::Ranges),
/// each position is in the shard of its bytes. A range may lie in several shards of the node that
/// have the same epoch, as the halves of a split do. Each part moves with its shard, under the same
/// key and token.
///
/// A lock has one token, and a token contains one epoch. So if the epochs differ, the request fails
/// with [`AcrossShards`](AcquireError::AcrossShards). For shards that meet at `"m"`, lock
/// `"a".."m"` and `"m".."z"` in place of `"a".."z"`, also for an upgrade. A coordinating node
/// divides ranges by itself. If you choose the epochs, `raise_epoch` can give the shards the same
/// one.
///
/// # Cost
///
/// A space has one mutex. A lock takes time in the logarithm of the number of the space's locks and
/// waiters, and in the number of those that exclude it, or would if they were of another
/// transaction. If many different ranges wait for a transaction, its further locks may visit each
/// pair of them.
#[derive(Clone)]
pub struct Space {
    core: Arc<SpaceCore>,
    seed: HashSeed,
}

/// # Range locks
impl LockManager {
    /// Returns the space of that name: ordered positions that transactions lock one by one or in
    /// ranges.
    ///
    /// Every call with one name returns the same space.
    ///
    /// # Examples
    ///
    /// A transaction counts the orders of a day, and no other one can add one meanwhile.
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{AcquireError, LockManager, Mode};
    ///
    /// let locks = LockManager::new();
    /// let orders = locks.space("orders by time");
    /// let ttl = Duration::from_secs(10);
    /// let mut report = locks.transaction(1, ttl);
    /// report.lock_range(&orders, 1_000..2_000, Mode::Shared).wait()?;
    /// let mut writer = locks.transaction(2, ttl);
    /// let new = writer.try_lock_at(&orders, 1_500, Mode::Exclusive);
    /// assert!(matches!(new, Err(AcquireError::Held { .. })));
    /// writer.try_lock_at(&orders, 2_000, Mode::Exclusive)?;
    /// # Ok::<(), AcquireError>(())
    /// ```
    #[must_use]
    pub fn space(&self, name: impl ToKey) -> Space {
        Space {
            core: self.engine.spaces().open(self.key(name)),
            seed: self.engine.seed,
        }
    }
}

impl Space {
    /// Returns the key that names the locks on a range of numbers. That of the position 5 is the
    /// one of `5..=5`.
    ///
    /// Pass it to [`Transaction::unlock`] or [`Transaction::token`], or to the manager's calls by
    /// key such as [`revoke`](LockManager::revoke). Acquiring it as an ordinary key locks nothing
    /// in the space.
    #[must_use]
    pub fn key(&self, range: impl RangeBounds<u64>) -> Key {
        self.key_of(&numbers(&range))
    }

    /// Returns the key that names the locks on a range of byte strings; see [`key`](Self::key).
    #[must_use]
    pub fn byte_key(&self, range: impl ByteRange) -> Key {
        self.key_of(&bytes(&range))
    }

    /// The key of a lock in this space, and the rest of its request.
    pub(crate) fn target(&self, shape: Shape) -> (Key, Box<InSpace>) {
        let is_backwards = matches!(shape, Shape::Backwards);
        let is_numeric = !matches!(shape, Shape::String(_) | Shape::Strings(_));
        let is_range = !matches!(shape, Shape::Number(_) | Shape::String(_));
        let interval = match shape {
            Shape::Number(position) => Interval::of_position(position),
            Shape::Numbers(interval) | Shape::String(interval) | Shape::Strings(interval) => {
                interval
            }
            Shape::Backwards => numbers(&(0..0)),
        };
        let key = self.key_of(&interval);
        let asked = InSpace {
            space: Arc::clone(&self.core),
            interval,
            is_numeric,
            is_range,
            is_backwards,
        };
        (key, Box::new(asked))
    }

    fn key_of(&self, interval: &Interval) -> Key {
        match interval.as_numbers() {
            Some((first, last)) if first == last => Key::position(self.core.number, first),
            _ => Key::range(self.core.number, interval, &self.seed),
        }
    }
}

impl fmt::Debug for Space {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Space")
            .field("name", &self.core.name)
            .finish_non_exhaustive()
    }
}

/// A range of byte strings, in the order of their bytes: `"a".."m"`, `from..=to`, `..`, or a pair
/// of [`Bound`]s, of anything that is `AsRef<[u8]>`.
pub trait ByteRange {
    /// Returns the lower and the upper bound.
    fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>);
}

macro_rules! byte_ranges {
    ($($range:ty),*) => { $(
        impl<K: AsRef<[u8]>> ByteRange for $range {
            fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
                (self.start_bound().map(K::as_ref), self.end_bound().map(K::as_ref))
            }
        }
    )* };
}
byte_ranges!(
    Range<K>,
    RangeFrom<K>,
    RangeInclusive<K>,
    RangeTo<K>,
    RangeToInclusive<K>,
    (Bound<K>, Bound<K>)
);

impl ByteRange for RangeFull {
    fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        (Bound::Unbounded, Bound::Unbounded)
    }
}

fn numbers(range: &impl RangeBounds<u64>) -> Interval {
    Interval::of_numbers(range.start_bound().cloned(), range.end_bound().cloned())
}

fn is_backwards<T: Ord>(start: Bound<T>, end: Bound<T>) -> bool {
    use Bound::{Excluded, Included};
    matches!((start, end), (Included(start) | Excluded(start), Included(end) | Excluded(end)) if start > end)
}

fn bytes(range: &impl ByteRange) -> Interval {
    let (start, end) = range.bounds();
    Interval::of_bytes(start, end)
}

/// The position or range of a request.
pub(crate) enum Shape {
    Number(u64),
    Numbers(Interval),
    String(Interval),
    Strings(Interval),
    /// A range that ends before it begins.
    Backwards,
}

impl Shape {
    pub(crate) fn numbers(range: &impl RangeBounds<u64>) -> Self {
        if is_backwards(range.start_bound(), range.end_bound()) {
            return Self::Backwards;
        }
        Self::Numbers(numbers(range))
    }

    pub(crate) fn strings(range: &impl ByteRange) -> Self {
        let (start, end) = range.bounds();
        if is_backwards(start, end) || matches!(end, Bound::Excluded([])) {
            return Self::Backwards;
        }
        Self::Strings(Interval::of_bytes(start, end))
    }

    fn string(position: &[u8]) -> Self {
        Self::String(bytes(&(position..=position)))
    }
}

impl InSpace {
    /// The key and the rest of a request that a coordinator has sent.
    pub(crate) fn of(engine: &Engine, bounds: &RangeInSpace) -> (Key, Box<Self>) {
        let space = Space {
            core: engine.spaces().open(bounds.space),
            seed: engine.seed,
        };
        let shape = if bounds.is_numeric {
            Shape::Numbers
        } else {
            Shape::Strings
        };
        space.target(shape(bounds.interval.clone()))
    }
}

/// # Locking positions and ranges
impl Transaction<'_> {
    /// Waits until a position of a space can be locked in that mode, and locks it.
    ///
    /// Like [`lock`](Self::lock). A position that is locked again keeps its token, unless it gets a
    /// stronger mode or the transaction has locked a range since.
    ///
    /// # Errors
    ///
    /// Those of [`lock_range`](Self::lock_range).
    pub fn lock_at<'t>(&'t mut self, space: &Space, position: u64, mode: Mode) -> SpaceLock<'t> {
        SpaceLock(self.ask_in(space, Shape::Number(position), mode))
    }

    /// Waits until a range of positions can be locked in that mode, and locks it: against other
    /// ranges that overlap, and against all positions in it, whether they are in use or not.
    ///
    /// Returns a [`SpaceLock`]: `.await` it, or block with [`SpaceLock::wait`]. It resolves to a
    /// new fencing token. The transaction itself still locks positions and ranges in it as it
    /// likes.
    ///
    /// # Errors
    ///
    /// Those of [`lock`](Self::lock), [`NotInSpace`](AcquireError::NotInSpace),
    /// [`BackwardsRange`](AcquireError::BackwardsRange) and
    /// [`AcrossShards`](AcquireError::AcrossShards). No lock of a space waits for capacity under
    /// [`max_keys`](crate::Builder::max_keys).
    pub fn lock_range<'t>(
        &'t mut self,
        space: &Space,
        range: impl RangeBounds<u64>,
        mode: Mode,
    ) -> SpaceLock<'t> {
        SpaceLock(self.ask_in(space, Shape::numbers(&range), mode))
    }

    /// Like [`lock_at`](Self::lock_at), for a byte string.
    pub fn lock_bytes<'t>(
        &'t mut self,
        space: &Space,
        position: impl AsRef<[u8]>,
        mode: Mode,
    ) -> SpaceLock<'t> {
        SpaceLock(self.ask_in(space, Shape::string(position.as_ref()), mode))
    }

    /// Like [`lock_range`](Self::lock_range), for byte strings.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{LockManager, Mode};
    ///
    /// let locks = LockManager::new();
    /// let (names, ttl) = (locks.space("users by name"), Duration::from_secs(10));
    /// let mut scan = locks.transaction(1, ttl);
    /// scan.lock_byte_range(&names, "a".."m", Mode::Shared).wait()?;
    /// let mut insert = locks.transaction(2, ttl);
    /// assert!(insert.try_lock_bytes(&names, "linus", Mode::Exclusive).is_err());
    /// insert.try_lock_bytes(&names, "m", Mode::Exclusive)?;
    /// # Ok::<(), tenure::AcquireError>(())
    /// ```
    pub fn lock_byte_range<'t>(
        &'t mut self,
        space: &Space,
        range: impl ByteRange,
        mode: Mode,
    ) -> SpaceLock<'t> {
        SpaceLock(self.ask_in(space, Shape::strings(&range), mode))
    }

    /// Locks a position of a space now, or returns why that is not possible, like
    /// [`try_lock`](Self::try_lock).
    ///
    /// # Errors
    ///
    /// Those of [`try_lock_range`](Self::try_lock_range).
    pub fn try_lock_at(
        &mut self,
        space: &Space,
        position: u64,
        mode: Mode,
    ) -> Result<FencingToken, AcquireError> {
        self.ask_in(space, Shape::Number(position), mode)
            .answer_now_slow()
    }

    /// Locks a range of positions now, or returns why that is not possible, like
    /// [`try_lock`](Self::try_lock).
    ///
    /// # Errors
    ///
    /// Those of [`try_lock`](Self::try_lock) and of [`lock_range`](Self::lock_range). The lease in
    /// the way may be a position or a range.
    pub fn try_lock_range(
        &mut self,
        space: &Space,
        range: impl RangeBounds<u64>,
        mode: Mode,
    ) -> Result<FencingToken, AcquireError> {
        self.ask_in(space, Shape::numbers(&range), mode)
            .answer_now_slow()
    }

    /// Like [`try_lock_at`](Self::try_lock_at), for a byte string.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub fn try_lock_bytes(
        &mut self,
        space: &Space,
        position: impl AsRef<[u8]>,
        mode: Mode,
    ) -> Result<FencingToken, AcquireError> {
        self.ask_in(space, Shape::string(position.as_ref()), mode)
            .answer_now_slow()
    }

    /// Like [`try_lock_range`](Self::try_lock_range), for byte strings.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub fn try_lock_byte_range(
        &mut self,
        space: &Space,
        range: impl ByteRange,
        mode: Mode,
    ) -> Result<FencingToken, AcquireError> {
        self.ask_in(space, Shape::strings(&range), mode)
            .answer_now_slow()
    }

    /// Returns the token for a write to a position of a space: the newest of the transaction's
    /// locks there. Pass a number as its `to_be_bytes()`. Takes time in the number of its locks.
    /// A lock that is over has no token.
    ///
    /// On a [coordinating](crate::node::NodeBuilder::coordinating) node, a range across shards may
    /// have another token in each. Its request returns the lowest, and this method the right one.
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{LockManager, Mode};
    ///
    /// let locks = LockManager::new();
    /// let names = locks.space("names");
    /// let mut rename = locks.transaction(1, Duration::from_secs(10));
    /// let token = rename.try_lock_byte_range(&names, "a".."m", Mode::Exclusive)?;
    /// assert_eq!(rename.token_at(&names, "linus"), Some(token));
    /// assert_eq!(rename.token_at(&names, "m"), None);
    /// # Ok::<(), tenure::AcquireError>(())
    /// ```
    #[must_use]
    pub fn token_at(&self, space: &Space, position: impl AsRef<[u8]>) -> Option<FencingToken> {
        let engine = self.engine.get();
        let position = bytes(&(position.as_ref()..=position.as_ref()));
        if space.core.engine != engine.id {
            return None;
        }
        if let Some(holder) = self.state.coordinated() {
            return holder.token_at(space.core.name, &position);
        }
        let spaces = engine.spaces();
        let mut newest = None;
        for (key, token) in self.tokens() {
            if spaces.covers(&space.core, (key, token.to_token()), &position) {
                newest = newest.max(Some(token));
            }
        }
        newest
    }

    /// Makes the request for a lock in a space. No fast path grants one, so its callers skip those.
    fn ask_in(&mut self, space: &Space, shape: Shape, mode: Mode) -> LockRequest<'_> {
        let engine = self.engine.get();
        let (key, asked) = space.target(shape);
        // A range moves with the record of its transaction, which needs it published.
        if engine.shards().is_node()
            && !self.state.is_shared()
            && self.state.coordinated().is_none()
        {
            self.state.share(engine);
        }
        LockRequest::new(
            engine,
            &mut self.state,
            key,
            mode,
            Some(Target::InSpace(asked)),
        )
    }
}

/// A pending lock in a [`Space`], made by [`Transaction::lock_at`], [`Transaction::lock_range`] or
/// their forms for byte strings: a future that resolves to the lock's fencing token.
///
/// It has the calls of a [`TransactionLock`](crate::TransactionLock).
///
/// # Cancel safety
///
/// That of a [`TransactionLock`](crate::TransactionLock).
#[must_use = "a lock does nothing until it is awaited or waited for"]
pub struct SpaceLock<'t>(LockRequest<'t>);

impl SpaceLock<'_> {
    /// Blocks the thread until the lock is granted.
    ///
    /// # Errors
    ///
    /// See [`Transaction::lock_range`].
    pub fn wait(mut self) -> Result<FencingToken, AcquireError> {
        self.0.block(None)
    }

    /// Blocks the thread until the lock is granted, for `timeout` of real time at most.
    ///
    /// # Errors
    ///
    /// See [`Transaction::lock_range`], and [`AcquireError::TimedOut`].
    pub fn wait_timeout(mut self, timeout: Duration) -> Result<FencingToken, AcquireError> {
        self.0.block(Some(timeout))
    }

    /// Like [`wait_timeout`](Self::wait_timeout), with a `deadline` in real time.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub fn wait_until(self, deadline: Instant) -> Result<FencingToken, AcquireError> {
        self.wait_timeout(deadline.saturating_duration_since(Instant::now()))
    }

    /// Blocks the thread for `timeout` of real time at most, and stays in the queue at the timeout,
    /// like [`TransactionLock::wait_for`](crate::TransactionLock::wait_for).
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub fn wait_for(&mut self, timeout: Duration) -> Result<FencingToken, AcquireError> {
        self.0.wait_for(timeout)
    }

    /// Takes the lock now, or returns why that is not possible, like
    /// [`Transaction::try_lock_range`].
    ///
    /// # Errors
    ///
    /// Those of that method. [`AcquireError::TimedOut`] if the lock was polled before: it then
    /// leaves the queue.
    pub fn try_now(mut self) -> Result<FencingToken, AcquireError> {
        self.0.try_now()
    }

    /// Like [`try_now`](Self::try_now), but awaits the answer on a
    /// [coordinating](crate::node::NodeBuilder::coordinating) node.
    ///
    /// # Errors
    ///
    /// Those of that method.
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any time. A lock that was granted stays with the transaction.
    pub async fn try_async(mut self) -> Result<FencingToken, AcquireError> {
        self.0.try_async().await
    }
}

impl Future for SpaceLock<'_> {
    type Output = Result<FencingToken, AcquireError>;

    /// Polls the lock. Does not panic: after it has resolved, it stays pending.
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.poll(context)
    }
}

impl fmt::Debug for SpaceLock<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.describe(f, "SpaceLock")
    }
}
