//! Checkpoints: the complete state of a manager's leases, as a value that can be persisted.
//!
//! A checkpoint is taken while other threads use the manager (`engine/checkpoint`). This module
//! checks every checkpoint, whatever its source.

#[cfg(feature = "serde")]
mod bytes;
pub(crate) mod content;
mod error;
mod ranges;

use std::fmt;
use std::time::Duration;

pub(crate) use self::content::{Content, Log, Renewal, Saved, SavedDelay, SavedOptions};
pub use self::error::RestoreError;
pub(crate) use self::ranges::{Bounds, SavedRange};
use crate::snapshot::{Holder, SpaceRange};
use crate::types::{FencingToken, HashSeed, Key, Nanos, Timestamp};

/// A saved state of a manager: its live leases with their tokens and remaining times, the keys in a
/// lock-delay or minimum hold, and a floor for all future tokens.
///
/// Made by [`LockManager::checkpoint`](crate::LockManager::checkpoint), or by a
/// [`Replica`](crate::replica::Replica), which adds its log index.
/// [`Builder::restore`](crate::Builder::restore) builds a manager that continues from it.
///
/// This is a [low-level interface](crate::manual::low_level), for the planned restart of one
/// manager. For locks that survive a crash, use a [cluster](crate::manual::cluster).
///
/// # Across a restart
///
/// - Stop granting and renewing before you take it. A change during the call may or may not be in
///   it.
/// - It knows no token that was granted after it, so a manager that is restored after a crash could
///   grant those again. To prevent that, add a [reservation](crate::reservation), or call
///   [`raise_floor`](Self::raise_floor) with the highest token that a resource has seen.
/// - A lease with little time left may expire before its holder has reconnected.
///   [`Builder::restore_with_grace`](crate::Builder::restore_with_grace) gives holders more time.
///
/// Guards, sessions and transactions end with the old process. Their leases are restored, and the
/// holders continue by token:
///
/// - A lease of a session stands alone, for the time that the session had left.
/// - A lock of a transaction stands alone, until a new transaction of its owner
///   [resumes](crate::Transaction::resume) it.
/// - A lease with automatic renewal has to be renewed by its holder.
///
/// # Storage
///
/// With the feature `serde`, a checkpoint can be written and read in any format; `to_bytes` and
/// `from_bytes` use a compact one with a checksum. Every checkpoint is validated when it is read.
/// So an existing checkpoint can be restored, if the options of the new manager allow it.
///
/// A checkpoint contains the manager's [`HashSeed`], since long keys are hashed with it. Keep it as
/// secret as the seed.
///
/// Checkpoints are stored in format 6. All later versions read it, and formats 1 to 5 too.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use tenure::{LockManager, ManualClock};
///
/// let locks = LockManager::builder().clock(ManualClock::new()).build()?;
/// let token = locks.try_acquire("a", 1, Duration::from_secs(10))?.detach();
/// let checkpoint = locks.checkpoint();
/// assert_eq!((checkpoint.len(), checkpoint.floor()), (1, Some(token)));
///
/// let restored = LockManager::builder().clock(ManualClock::new()).restore(&checkpoint)?;
/// restored.renew("a", token, Duration::from_secs(20))?;
/// restored.release("a", token)?;
/// assert!(restored.try_acquire("a", 2, Duration::from_secs(10))?.token() > token);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct Checkpoint {
    content: Content,
}

impl Checkpoint {
    /// Wraps the state of a manager or a replica, which is valid. Only its floor may be too high to
    /// be restored, if the manager itself was restored with a floor near the limit.
    pub(crate) fn new(content: Content) -> Self {
        debug_assert!(
            matches!(content.check(), Ok(()) | Err(RestoreError::Floor { .. })),
            "{:?}",
            content.check()
        );
        Self { content }
    }

    pub(crate) fn content(&self) -> &Content {
        &self.content
    }

    /// Returns the number of leases in the checkpoint.
    ///
    /// ```
    /// assert_eq!(tenure::LockManager::new().checkpoint().len(), 0);
    /// ```
    #[must_use]
    pub fn len(&self) -> usize {
        self.content.len()
    }

    /// Returns `true` if the checkpoint has no lease.
    ///
    /// ```
    /// assert!(tenure::LockManager::new().checkpoint().is_empty());
    /// ```
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.content.leases.is_empty() && self.content.ranges.is_empty()
    }

    /// Returns the leases, sorted by key, and those of one key by token.
    ///
    /// Their deadlines are on the clock of the original manager. Their remaining times count from
    /// [`now`](Self::now).
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::LockManager;
    ///
    /// let locks = LockManager::new();
    /// let lease = locks.try_acquire("a", 7, Duration::from_secs(10))?;
    /// let checkpoint = locks.checkpoint();
    /// let saved = checkpoint.leases().next().expect("one lease");
    /// assert_eq!((saved.owner, saved.token), (lease.owner(), lease.token()));
    /// # Ok::<(), tenure::AcquireError>(())
    /// ```
    pub fn leases(&self) -> impl Iterator<Item = Holder> + '_ {
        let mut ranges = self.ranges().map(|(holder, _)| holder).peekable();
        let leases = self.content.by_lease().map(|holds| {
            let saved = &holds[0];
            let remaining = holds.iter().map(|hold| hold.remaining).max();
            let remaining = remaining.unwrap_or(Nanos::ZERO);
            let mode = content::mode_of(holds);
            let attributes = saved.attributes();
            Holder {
                key: saved.key,
                owner: saved.owner,
                mode,
                permits: attributes.permits_in(mode),
                value: attributes.value,
                token: FencingToken::granted(saved.token),
                deadline: self.content.now.saturating_plus(remaining),
                remaining: remaining.to_duration(),
            }
        });
        let mut leases = leases.peekable();
        std::iter::from_fn(move || {
            let next = leases.peek().map(|holder| holder.key);
            let range = ranges.next_if(|range| next.is_none_or(|next| range.key < next));
            range.or_else(|| leases.next())
        })
    }

    /// Returns those of the [`leases`](Self::leases) that are locks in a [`Space`](crate::Space),
    /// each with its bounds.
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{LockManager, Mode};
    ///
    /// let locks = LockManager::new();
    /// let mut scan = locks.transaction(7, Duration::from_secs(10));
    /// scan.try_lock_range(&locks.space("rows"), 10..20, Mode::Shared)?;
    /// let (lock, range) = locks.checkpoint().ranges().next().expect("one range");
    /// assert_eq!((lock.mode, range.to_string()), (Mode::Shared, "rows[10..=19]".into()));
    /// # Ok::<(), tenure::AcquireError>(())
    /// ```
    pub fn ranges(&self) -> impl Iterator<Item = (Holder, SpaceRange)> + '_ {
        self.content.ranges.iter().map(|saved| {
            let holder = Holder {
                key: saved.key,
                owner: saved.owner,
                mode: saved.mode,
                permits: 0,
                value: None,
                token: FencingToken::granted(saved.token),
                deadline: self.content.now.saturating_plus(saved.remaining),
                remaining: saved.remaining.to_duration(),
            };
            let range = SpaceRange::new(saved.space, &saved.bounds.interval(), saved.is_numeric);
            (holder, range)
        })
    }

    /// Returns the keys that are in a lock-delay or minimum hold, sorted, each with the time that
    /// is left.
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::LockManager;
    ///
    /// let locks = LockManager::new();
    /// let ttl = Duration::from_secs(10);
    /// let lease = locks.acquire("a", 1, ttl).min_hold(ttl).try_now()?;
    /// lease.release()?;
    /// let checkpoint = locks.checkpoint();
    /// let (key, remaining) = checkpoint.delayed().next().expect("one key");
    /// assert_eq!(key, locks.key("a"));
    /// assert!(remaining > Duration::from_secs(9));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn delayed(&self) -> impl Iterator<Item = (Key, Duration)> + '_ {
        let kept = self.content.kept.iter();
        kept.map(|kept| (kept.key, kept.remaining.to_duration()))
    }

    /// Returns the floor: all tokens of a restored manager are above it. `None` if no token had
    /// been granted.
    ///
    /// Every token that was granted before the call of `checkpoint`, and every token of a saved
    /// lease, is at most the floor.
    ///
    /// ```
    /// let locks = tenure::LockManager::new();
    /// let token = locks.try_acquire("a", 1, std::time::Duration::from_secs(10))?.token();
    /// assert!(locks.checkpoint().floor() >= Some(token));
    /// # Ok::<(), tenure::AcquireError>(())
    /// ```
    #[must_use]
    pub fn floor(&self) -> Option<FencingToken> {
        FencingToken::new(self.content.floor.0).ok()
    }

    /// Raises the floor to `token`, if it is lower.
    ///
    /// Use it if you know of tokens that were granted after the checkpoint, for example from the
    /// resource that has seen them.
    ///
    /// # Errors
    ///
    /// [`RestoreError::Floor`] if hardly any tokens are left above `token`: it is 2^63 - 2^56 or
    /// more. [`RestoreError::Replica`] if the checkpoint is of a replica, since a replica's tokens
    /// come from its log.
    ///
    /// ```
    /// use tenure::{FencingToken, LockManager};
    ///
    /// let mut checkpoint = LockManager::new().checkpoint();
    /// let seen = FencingToken::new(3 << 61)?;
    /// checkpoint.raise_floor(seen)?;
    /// assert_eq!(checkpoint.floor(), Some(seen));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn raise_floor(&mut self, token: FencingToken) -> Result<(), RestoreError> {
        let floor = token.to_token();
        if floor > content::MAX_RAISED {
            return Err(RestoreError::Floor { floor: floor.0 });
        }
        if self.content.log.is_some() {
            let reason = "its floor is its log index, which must not be raised";
            return Err(RestoreError::Replica { reason });
        }
        self.content.floor = self.content.floor.max(floor);
        Ok(())
    }

    /// Returns the time on the manager's clock when the checkpoint was begun, from which the
    /// remaining times count.
    ///
    /// ```
    /// let locks = tenure::LockManager::new();
    /// let before = locks.now();
    /// assert!(locks.checkpoint().now() >= before);
    /// ```
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.content.now
    }

    /// Returns the length of the manager's tick.
    ///
    /// ```
    /// let locks = tenure::LockManager::new();
    /// assert_eq!(locks.checkpoint().tick(), locks.tick());
    /// ```
    #[must_use]
    pub fn tick(&self) -> Duration {
        self.content.tick.to_duration()
    }

    /// Returns the seed with which long keys are hashed.
    ///
    /// ```
    /// use tenure::{HashSeed, LockManager};
    ///
    /// let seed = HashSeed::new(5);
    /// let locks = LockManager::builder().hash_seed(seed).build()?;
    /// assert_eq!(locks.checkpoint().hash_seed(), seed);
    /// # Ok::<(), tenure::BuildError>(())
    /// ```
    #[must_use]
    pub fn hash_seed(&self) -> HashSeed {
        self.content.key_seed()
    }

    /// Returns the index of the last command that a replica had applied, or `None` for a manager.
    ///
    /// ```
    /// assert_eq!(tenure::LockManager::new().checkpoint().last_applied(), None);
    /// ```
    #[must_use]
    pub fn last_applied(&self) -> Option<u64> {
        self.content.log.map(|log| log.last_applied)
    }
}

/// Omits the leases, of which there may be millions.
impl fmt::Debug for Checkpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Checkpoint")
            .field("leases", &self.len())
            .field("floor", &self.floor())
            .field("now", &self.now())
            .field("tick", &self.tick())
            .field("last_applied", &self.last_applied())
            .finish_non_exhaustive()
    }
}
