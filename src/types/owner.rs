//! The owner of a lease.

use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::time::SystemTime;

use super::numbers::order_by_number;

/// The owner of a lease: a number that the caller chooses (a task, a job, a connection).
///
/// The manager gives it back in [`AcquireError::Held`](crate::AcquireError), so that a request that
/// is retried after a lost answer can be recognised. Any value is allowed. Reentrant leases and
/// deadlock detection, also that of `acquire_all`, take all leases of an owner for those of one
/// holder. So give each task, job or transaction its own, for example by [`unique`](Self::unique).
///
/// An owner belongs to its manager or [coordinator](crate::node::NodeBuilder::coordinating). The
/// same number on another coordinator is another owner, also after a restart of the process.
///
/// ```
/// use tenure::OwnerId;
///
/// assert_eq!(OwnerId::from(7).to_string(), "7");
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(
    feature = "serde",
    derive(serde::Serialize, serde::Deserialize),
    serde(transparent)
)]
pub struct OwnerId(pub u64);

order_by_number!(OwnerId);

impl OwnerId {
    /// Returns an owner that no other caller has, in this process or in another one.
    ///
    /// It is a random number of 64 bits. It costs a reading of the clock and a system call.
    ///
    /// ```
    /// use tenure::OwnerId;
    ///
    /// assert_ne!(OwnerId::unique(), OwnerId::unique());
    /// ```
    #[must_use]
    pub fn unique() -> Self {
        // A process that was forked has its parent's secrets, but another id.
        let process = (std::process::id(), SystemTime::now());
        Self(RandomState::new().hash_one(process))
    }
}

impl From<u64> for OwnerId {
    fn from(id: u64) -> Self {
        Self(id)
    }
}

impl fmt::Display for OwnerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}
