//! The resource's side: rejecting the writes of former holders.
//!
//! A lease can't stop its holder. The holder may be paused for longer than its lease (by garbage
//! collection, a swapped page, a suspended machine), and then continue as if nothing had happened.
//! So the resource itself remembers the highest fencing token that it has seen, and rejects lower
//! ones (M. Kleppmann, "How to do distributed locking", 2016).
//!
//! The check and the write must be *atomic*. If the write follows the check separately, the
//! holder can be paused in between, and fencing is there for exactly that pause:
//!
//! ```text
//!   A, token 33                   B, token 34                 resource
//!   check(33): Ok                                             highest 33
//!   ... paused past its lease
//!                                 granted 34
//!                                 check(34): Ok               highest 34
//!                                 write "B"                   "B"
//!   ... wakes up
//!   write "A"                                                 "A"   B's write is lost
//! ```
//!
//! [`Fenced`] makes the check and the write atomic. [`Fence`] is the check alone; its
//! documentation says when that is enough.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::FencingToken;

/// The error for a token that was presented after a higher one. The lease of the stale token is
/// over, and nothing was written.
///
/// ```
/// use tenure::{Fence, FencingToken};
///
/// let (old, new) = (FencingToken::new(33)?, FencingToken::new(34)?);
/// let fence = Fence::new();
/// fence.check(new).expect("nothing higher was seen");
/// let stale = fence.check(old).unwrap_err();
/// assert_eq!((stale.presented, stale.highest), (old, new));
/// # Ok::<(), tenure::TokenError>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StaleToken {
    /// The token that was presented.
    pub presented: FencingToken,
    /// The highest token that the resource has seen.
    pub highest: FencingToken,
}

impl fmt::Display for StaleToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "fencing token {} is stale: token {} was seen before it, so the lease is over; drop \
             this write, acquire the lease again and start from what the resource holds now",
            self.presented, self.highest
        )
    }
}

impl std::error::Error for StaleToken {}

/// Remembers the highest fencing token that was presented, and rejects lower ones.
///
/// A token equal to the highest is accepted: one holder may write many times.
///
/// # When it is enough
///
/// A check followed by a separate write is a race, which [`Fenced`] shows. Use a bare `Fence` only
/// where no other write can come between the check and the write:
///
/// - One thread applies all writes in order (an actor, or the apply loop of a replicated log).
/// - The check runs inside the transaction, or under the lock, that does the write.
/// - The check is an early refusal, in front of a resource that checks the token again as it
///   writes.
///
/// In every other case use [`Fenced`], or make the write itself conditional, as in
/// `UPDATE … SET value = $1, token = $2 WHERE id = $3 AND token <= $2`.
///
/// The fence is in memory. If the resource is persistent, store its highest token with the
/// data, and pass it to [`with_highest`](Self::with_highest) at the start. Otherwise a holder from
/// before the restart is accepted.
///
/// ```
/// use tenure::{Fence, FencingToken};
///
/// let fence = Fence::new();
/// assert!(fence.check(FencingToken::new(33)?).is_ok());
/// assert!(fence.check(FencingToken::new(34)?).is_ok());
/// assert!(fence.check(FencingToken::new(34)?).is_ok());
/// assert!(fence.check(FencingToken::new(33)?).is_err());
/// # Ok::<(), tenure::TokenError>(())
/// ```
#[derive(Debug, Default)]
pub struct Fence {
    /// The highest token seen, or 0 before the first one.
    highest: AtomicU64,
}

impl Fence {
    /// Creates a fence that has seen no token yet, and accepts any.
    ///
    /// ```
    /// static FENCE: tenure::Fence = tenure::Fence::new();
    /// assert_eq!(FENCE.highest(), None);
    /// ```
    #[must_use]
    pub const fn new() -> Self {
        Self::with_highest(None)
    }

    /// Creates a fence that continues from a highest token that was stored earlier.
    ///
    /// ```
    /// use tenure::{Fence, FencingToken};
    ///
    /// let fence = Fence::with_highest(Some(FencingToken::new(34)?));
    /// assert!(fence.check(FencingToken::new(33)?).is_err());
    /// # Ok::<(), tenure::TokenError>(())
    /// ```
    #[must_use]
    pub const fn with_highest(highest: Option<FencingToken>) -> Self {
        let highest = match highest {
            Some(token) => token.get(),
            None => 0,
        };
        Self {
            highest: AtomicU64::new(highest),
        }
    }

    /// Accepts `token`, and from then on rejects every lower one.
    ///
    /// Lock-free. Costs one load if the token is the highest already, and one atomic maximum if it
    /// is new. Does not protect a write that follows; see [`Fence`] for when that is safe.
    ///
    /// # Errors
    ///
    /// [`StaleToken`] if a higher token was accepted before. The caller's lease is over.
    ///
    /// ```
    /// use tenure::{Fence, FencingToken};
    ///
    /// let fence = Fence::new();
    /// fence.check(FencingToken::MIN).expect("the first token is accepted");
    /// ```
    #[inline]
    pub fn check(&self, token: FencingToken) -> Result<(), StaleToken> {
        // The word only rises. So a result from any value that is above or equal to the token stays
        // right. AcqRel and Acquire pair with each other: a holder that is refused sees all that
        // the newer holder did before it presented its token.
        let mut highest = self.highest.load(Ordering::Acquire);
        if highest < token.get() {
            highest = self.highest.fetch_max(token.get(), Ordering::AcqRel);
        }
        match FencingToken::new(highest) {
            Ok(highest) if highest > token => Err(StaleToken {
                presented: token,
                highest,
            }),
            _ => Ok(()),
        }
    }

    /// Returns the highest token that was accepted so far, to be stored with the data.
    ///
    /// ```
    /// use tenure::{Fence, FencingToken};
    ///
    /// let fence = Fence::new();
    /// let _ = fence.check(FencingToken::MIN);
    /// assert_eq!(fence.highest(), Some(FencingToken::MIN));
    /// ```
    #[must_use]
    pub fn highest(&self) -> Option<FencingToken> {
        FencingToken::new(self.highest.load(Ordering::Acquire)).ok()
    }
}

/// A value that checks the writer's fencing token and applies the write under one lock.
///
/// The lock makes it safe. With a check followed by a separate write, this can happen:
///
/// ```text
///   A, token 33                   B, token 34                 value
///   check(33): Ok
///   ... paused past its lease
///                                 check(34): Ok
///                                 write "B"                   "B"
///   ... wakes up
///   write "A"                                                 "A"   B's write is lost
/// ```
///
/// With `Fenced`, A's check and write come either both before B's or both after it. After it, they
/// are rejected.
///
/// The closures run under that lock. It belongs to this value alone, and no lock of the manager is
/// held meanwhile. So the closures of one value exclude each other, and should be short. A closure
/// must not use the same `Fenced` again: it would deadlock.
///
/// If a closure panics, the panic reaches the caller and the lock is released. The value is not
/// poisoned: it stays as the closure left it, and the token stays accepted. If a partial write
/// would be wrong, build the new value first, and assign it as the last step of the closure.
///
/// ```
/// use tenure::{Fenced, FencingToken};
///
/// let (a, b) = (FencingToken::new(33)?, FencingToken::new(34)?);
/// let account = Fenced::new(100);
/// assert_eq!(account.write(b, |balance| *balance -= 30), Ok(()));
/// // A was paused past its lease and wakes up:
/// assert!(account.write(a, |balance| *balance = 0).is_err());
/// assert_eq!(account.read(|balance| *balance), 70);
/// # Ok::<(), tenure::TokenError>(())
/// ```
#[derive(Debug, Default)]
pub struct Fenced<T> {
    guarded: Mutex<Guarded<T>>,
}

#[derive(Debug, Default)]
struct Guarded<T> {
    highest: Option<FencingToken>,
    value: T,
}

impl<T> Fenced<T> {
    /// Wraps a value that no token has written yet.
    ///
    /// ```
    /// assert_eq!(tenure::Fenced::new("free").highest(), None);
    /// ```
    #[must_use]
    pub const fn new(value: T) -> Self {
        Self::with_highest(value, None)
    }

    /// Wraps a value that was stored together with the highest token that wrote it.
    ///
    /// ```
    /// use tenure::{Fenced, FencingToken};
    ///
    /// let row = Fenced::with_highest("B", Some(FencingToken::new(34)?));
    /// assert!(row.write(FencingToken::new(33)?, |value| *value = "A").is_err());
    /// # Ok::<(), tenure::TokenError>(())
    /// ```
    #[must_use]
    pub const fn with_highest(value: T, highest: Option<FencingToken>) -> Self {
        Self {
            guarded: parking_lot::Mutex::new(Guarded { highest, value }),
        }
    }

    /// Runs `f` on the value if no higher token was presented before. The check and the write are
    /// atomic.
    ///
    /// Costs one uncontended lock (two atomic operations) and the closure. Waits while another
    /// thread runs a closure of this value. For panics in `f`, see [`Fenced`].
    ///
    /// # Errors
    ///
    /// [`StaleToken`] if a higher token was presented before. `f` did not run.
    ///
    /// ```
    /// use tenure::{Fenced, FencingToken};
    ///
    /// let log = Fenced::new(Vec::new());
    /// let length = log.write(FencingToken::MIN, |log| {
    ///     log.push("opened");
    ///     log.len()
    /// });
    /// assert_eq!(length, Ok(1));
    /// ```
    pub fn write<R>(
        &self,
        token: FencingToken,
        f: impl FnOnce(&mut T) -> R,
    ) -> Result<R, StaleToken> {
        let mut guarded = self.guarded.lock();
        match guarded.highest {
            Some(highest) if highest > token => Err(StaleToken {
                presented: token,
                highest,
            }),
            _ => {
                // This comes before the closure: after a panic, a lower token must still be
                // rejected.
                guarded.highest = Some(token);
                Ok(f(&mut guarded.value))
            }
        }
    }

    /// Runs `f` on the value. Reading needs no token.
    ///
    /// The value may be overwritten as soon as this method returns. To act on what you read, use
    /// [`write`](Self::write). Costs the same lock.
    ///
    /// ```
    /// assert_eq!(tenure::Fenced::new(5).read(|value| value + 1), 6);
    /// ```
    pub fn read<R>(&self, f: impl FnOnce(&T) -> R) -> R {
        f(&self.guarded.lock().value)
    }

    /// Returns the highest token that was presented so far, to be stored with the value.
    ///
    /// If the token and the value are read separately, the token may belong to a later write. To
    /// store both, read the value inside [`write`](Self::write): the token of that call is the
    /// highest while it runs.
    ///
    /// ```
    /// use tenure::{Fenced, FencingToken};
    ///
    /// let value = Fenced::new(0);
    /// let _ = value.write(FencingToken::MIN, |value| *value = 1);
    /// assert_eq!(value.highest(), Some(FencingToken::MIN));
    /// ```
    #[must_use]
    pub fn highest(&self) -> Option<FencingToken> {
        self.guarded.lock().highest
    }

    /// Returns the value, and forgets the token.
    ///
    /// ```
    /// assert_eq!(tenure::Fenced::new("free").into_inner(), "free");
    /// ```
    #[must_use]
    pub fn into_inner(self) -> T {
        self.guarded.into_inner().value
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
