//! Sources of a manager's tokens, for tokens that outlive the process, and for shards that change
//! hands.
//!
//! A manager counts its tokens in memory, from the date of its start on. So they can fall if the
//! date is set back, or between two machines. A [`Reservation`] prevents both: it hands the
//! manager a *block* of tokens, above every block that was ever handed out for that shard. Grants
//! inside the block cost nothing extra. The next owner's block is above it, so a resource that has
//! seen one of the next owner's tokens rejects the previous owner's.
//!
//! Some backends also give an *authority lease* on the shard. It lasts for a *term* and has to be
//! kept alive, like an etcd lease. A lease on a key lasts for its TTL while the authority is kept
//! alive, and ends if the authority is lost. The manager stops granting a safety margin before the
//! authority could have lapsed. From then on it answers `AuthorityLost`, and campaigns anew.
//!
//! A thread of the manager calls the backend. No operation on a lease ever waits for it.
//!
//! Here a *shard* is all the keys of one manager. A [`Node`](crate::Node) needs no reservation,
//! since it has epochs. The manual says [when you need
//! one](crate::manual::fencing#tokens-after-a-restart), and
//! [`Builder::block_size`](crate::Builder::block_size) says when blocks are reserved.
//!
//! # Backends
//!
//! | backend | keeps the highest token in | authority |
//! |---|---|---|
//! | [`Memory`] | a counter that the managers of one process share | none |
//! | [`File`] | a file that is replaced atomically and synced | the file's lock |
//! | `Etcd` | a key | a term |
//! | `Postgres` | a row | a term |
//!
//! The last two need the features `etcd` and `postgres`. For another one, implement
//! [`Reservation`].
//!
//! No client can detect that a backend was restored from a backup, or has failed over to a lagging
//! standby. Only the date of a new manager then keeps its tokens above the earlier ones. To be
//! independent of it, raise the highest token with [`FileOptions::above`], or in the key or column.
//!
//! # Authority over a shard
//!
//! With `Etcd` and `Postgres`, one manager at a time has the authority. For many shards in one
//! process, use a [cluster](crate::manual::cluster) instead.
//!
//! - While another manager has the authority, calls fail with `AuthorityLost`, and this manager
//!   campaigns. Waiters stay in their queues.
//! - If the heartbeats fail, the manager stops granting a
//!   [margin](crate::Builder::authority_margin) before the end of the term. Unlike on a node, its
//!   leases end there.
//! - If the process is killed, the next manager waits for the rest of the term.
//! - [`resign`](crate::LockManager::resign) hands the shard over as soon as no lease is held.
//!
//! So a successor never overlaps with a live lease, even if the first process is paused. But it
//! does not know the lock-delays and minimum holds of the first manager, unless it is restored from
//! a [`Checkpoint`](crate::Checkpoint).
//!
//! [`standing`](crate::LockManager::standing) returns the status of the reservation, and
//! [`wait_for_authority`](crate::LockManager::wait_for_authority) blocks until the manager may
//! grant.
//!
//! # A machine that sleeps
//!
//! A term continues while the machine of its holder is suspended, but `Instant` pauses then on
//! Linux and macOS. So a manager with a term counts that time too, with any real-time
//! [`Clock`](crate::Clock): it reads `CLOCK_BOOTTIME` on Linux and Android, and
//! `CLOCK_MONOTONIC_RAW` on macOS. When the machine wakes after the term, nothing is granted or
//! renewed, and no lease is live. The manager's timestamps are ahead of those of other clocks from
//! then on: compare deadlines with [`LockManager::now`](crate::LockManager::now).
//!
//! - On a [`SystemClock`](crate::SystemClock) the first operation after the suspension notices it.
//!   On a [`CoarseClock`](crate::CoarseClock), the default, a thread that was granting leases when
//!   the machine was suspended may continue until the clock's next tick, usually a millisecond
//!   later. Leases granted in between end with that tick.
//! - Holders that wait for the end of a lease are notified up to a second after the machine has
//!   woken.
//! - **The clock of a virtual machine need not count the time for which its host has paused it**,
//!   or moved it to another host. Then two managers may grant at once until the next keep-alive,
//!   and only the tokens protect the resource.
//!
//! On Windows, `Instant` itself continues. On a system without such a clock, a manager that was
//! suspended learns of its loss with its next keep-alive.

#[cfg(feature = "conformance")]
pub mod conformance;
#[cfg(feature = "etcd")]
mod etcd;
pub(crate) mod file;
mod memory;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(any(feature = "etcd", feature = "postgres"))]
pub(crate) mod remote;

use std::fmt;
use std::num::NonZeroU64;
use std::time::Duration;

#[cfg(feature = "etcd")]
pub use self::etcd::{Etcd, EtcdOptions};
pub use self::file::{File, FileOptions};
pub use self::memory::Memory;
#[cfg(feature = "postgres")]
pub use self::postgres::{Postgres, PostgresOptions};
#[cfg(any(feature = "etcd", feature = "postgres"))]
pub use self::remote::ConnectError;
#[cfg(any(feature = "etcd-tls", feature = "postgres-tls"))]
pub use self::remote::{Tls, TlsError};
use crate::types::FencingToken;

/// A source of token blocks for one shard, and of the authority over it.
///
/// The manager calls it from one thread: [`campaign`](Self::campaign), then
/// [`keep_alive`](Self::keep_alive) and [`reserve`](Self::reserve) in turns until one says
/// [`Lost`](ReservationError::Lost) or the term is over, then `campaign` again; at the end
/// [`resign`](Self::resign). All may block, for a few seconds at most.
///
/// # Promises of a backend
///
/// - No two blocks overlap, and each block is above all blocks before it, whichever managers they
///   are handed to. This holds through crashes, kills and lost answers: a block is durable before
///   it is handed out. A store that may lose its last writes at a failover, such as Redis, can't
///   promise that.
/// - While the authority of a manager lasts, as `keep_alive` has said, no other manager is handed
///   blocks.
/// - A backend never begins anew: content that it doesn't understand is an error, not a reason to
///   start at 1.
///
/// # Examples
///
/// Only [`reserve`](Self::reserve) is required. The other methods are for backends with a term.
/// Test your backend with the module `conformance`, which needs the feature of that name.
///
/// ```
/// use std::num::NonZeroU64;
/// use tenure::LockManager;
/// use tenure::reservation::{Block, Reservation, ReservationError};
///
/// struct Counter {
///     highest: u64,
/// }
///
/// impl Reservation for Counter {
///     fn has_term(&self) -> bool {
///         false
///     }
///
///     fn reserve(&mut self, tokens: NonZeroU64) -> Result<Block, ReservationError> {
///         let block = Block::after(self.highest, tokens)?;
///         self.highest = block.last().get(); // a real backend stores this before it returns
///         Ok(block)
///     }
/// }
///
/// let locks = LockManager::builder().reservation(Counter { highest: 500 }).build()?;
/// let lease = locks.try_acquire("a", 1, std::time::Duration::from_secs(10))?;
/// assert!(lease.token().get() > 500);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub trait Reservation: Send + 'static {
    /// Whether [`keep_alive`](Self::keep_alive) may ever return a term. True unless overridden.
    ///
    /// The manager asks once, before its other calls.
    ///
    /// If so, the manager uses a clock that counts the time for which the machine is suspended.
    ///
    /// ```
    /// use tenure::reservation::{Memory, Reservation};
    ///
    /// assert!(!Memory::new().has_term());
    /// ```
    fn has_term(&self) -> bool {
        true
    }

    /// Asks for the authority over the shard, and waits up to `timeout` for it.
    ///
    /// [`keep_alive`](Self::keep_alive) says for how long it lasts. In a backend without authority,
    /// every campaign succeeds.
    ///
    /// # Errors
    ///
    /// [`Held`](ReservationError::Held) if another manager has it, and every other error of a
    /// backend.
    fn campaign(&mut self, timeout: Duration) -> Result<(), ReservationError> {
        let _ = timeout;
        Ok(())
    }

    /// Extends the authority, and says for how long it lasts, counted from when this call *began*.
    ///
    /// `None` means that it never expires; then this is not called again.
    ///
    /// # Errors
    ///
    /// [`Lost`](ReservationError::Lost) if it is gone. After any other error the authority lasts as
    /// it did.
    fn keep_alive(&mut self) -> Result<Option<Duration>, ReservationError> {
        Ok(None)
    }

    /// Hands out the next block, of so many tokens.
    ///
    /// # Errors
    ///
    /// [`Lost`](ReservationError::Lost) if the authority is gone. After any error, tokens may be
    /// lost, but none is handed out twice.
    fn reserve(&mut self, tokens: NonZeroU64) -> Result<Block, ReservationError>;

    /// Gives the authority up, so that a successor need not wait for its end. The manager grants
    /// nothing any more.
    fn resign(&mut self) {}
}

/// Tokens that one manager may grant, and no other manager ever: from the first to the last.
///
/// ```
/// use std::num::NonZeroU64;
/// use tenure::reservation::Block;
///
/// let block = Block::after(100, NonZeroU64::new(50).unwrap())?;
/// assert_eq!((block.first().get(), block.last().get()), (101, 150));
/// # Ok::<(), tenure::reservation::ReservationError>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Block {
    first: FencingToken,
    last: FencingToken,
}

impl Block {
    /// The block of so many tokens that follow on `mark`, the highest token that was ever handed
    /// out; 0 if none was. The last of them is the new high-water mark.
    ///
    /// # Errors
    ///
    /// [`Exhausted`](ReservationError::Exhausted) if there are not as many tokens left.
    pub fn after(mark: u64, tokens: NonZeroU64) -> Result<Self, ReservationError> {
        let first = mark.checked_add(1).map(FencingToken::new);
        let last = mark.checked_add(tokens.get()).map(FencingToken::new);
        match (first, last) {
            (Some(Ok(first)), Some(Ok(last))) => Ok(Self { first, last }),
            _ => Err(ReservationError::Exhausted { mark }),
        }
    }

    /// The lowest of them.
    #[must_use]
    pub const fn first(self) -> FencingToken {
        self.first
    }

    /// The highest of them.
    #[must_use]
    pub const fn last(self) -> FencingToken {
        self.last
    }
}

/// The status of a manager's reservation; see
/// [`LockManager::standing`](crate::LockManager::standing).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Standing {
    /// Whether it may grant leases.
    pub authority: Authority,
    /// The block that it grants from, the last one it was handed.
    pub block: Option<Block>,
    /// The number of blocks that it was handed since the start.
    pub blocks: u64,
    /// How often it began to grant: it won the authority, or was handed tokens after another
    /// manager was.
    pub terms: u64,
    /// The error of the last call of the backend, if it failed.
    pub error: Option<ReservationError>,
}

/// Whether a manager may grant leases, and for how long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Authority {
    /// Unlimited: the backend has no terms.
    Unlimited,
    /// For this duration, if it isn't kept alive; the margin is taken off. No lease lasts longer.
    For(Duration),
    /// It may not grant leases, and campaigns for the authority.
    Without,
    /// It may not grant leases any more: [`LockManager::resign`](crate::LockManager::resign) was
    /// called.
    Resigned,
}

/// Why a call of a backend failed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReservationError {
    /// Another process, or another node, has the shard.
    Held {
        /// The name of that holder, as far as the backend knows it.
        holder: String,
    },
    /// The authority is gone; campaign for it again.
    Lost,
    /// The backend did not answer, not in time, or not as it should. The next try may succeed.
    Unavailable {
        /// The last error.
        reason: String,
    },
    /// The stored content is torn, or was not written by this crate. Nothing was changed: tokens
    /// must not begin anew.
    Corrupt {
        /// The content that was found, its location, and the remedy.
        reason: String,
    },
    /// The reservation could not be stored: the disk is full, the directory can't be written to,
    /// and so on.
    Storage {
        /// The answer of the operating system or the server, and the file or table.
        reason: String,
    },
    /// The backend's term leaves no time to grant leases in.
    TermTooShort {
        /// The term.
        term: Duration,
        /// The time that the manager takes off it, its clock's resolution included.
        margin: Duration,
    },
    /// There are not as many tokens above the high-water mark.
    Exhausted {
        /// The highest token that was handed out.
        mark: u64,
    },
}

impl fmt::Display for ReservationError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Held { holder } => write!(
                f,
                "the shard belongs to {holder}: wait until it gives it up, or stop it first"
            ),
            Self::Lost => {
                f.write_str("the authority over the shard is gone: campaign for it again")
            }
            Self::Unavailable { reason } => {
                write!(
                    f,
                    "the backend is not available: {reason}; it is tried again"
                )
            }
            Self::Corrupt { reason } => write!(
                f,
                "the stored content is no reservation, and was left as it is: {reason}"
            ),
            Self::Storage { reason } => write!(
                f,
                "the reservation could not be stored: {reason}; free some space, or allow writing"
            ),
            Self::TermTooShort { term, margin } => write!(
                f,
                "an authority that lasts for {term:?} is too short for a margin of {margin:?}, which may be \
                 less than half of it: lengthen the term, or lower `authority_margin`"
            ),
            Self::Exhausted { mark } => write!(
                f,
                "too few tokens are left above {mark}: ask for a smaller block, and check that the \
                 mark is what it should be"
            ),
        }
    }
}

impl std::error::Error for ReservationError {}
