//! The commands of a replica.

use std::time::Duration;

use crate::types::{FencingToken, Key, Mode, OwnerId};

/// An entry of the log, without its index and its time.
///
/// With the feature `serde`, it can be stored and sent.
///
/// ```
/// use std::time::Duration;
/// use tenure::replica::Command;
/// use tenure::{Key, Mode, OwnerId};
///
/// let command = Command::acquire(Key::from_raw(7), OwnerId(1), Duration::from_secs(10)).shared();
/// assert!(matches!(command, Command::Acquire { mode: Mode::Shared, .. }));
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(
    feature = "serde",
    derive(serde::Serialize, serde::Deserialize),
    serde(rename_all = "snake_case")
)]
#[non_exhaustive]
pub enum Command {
    /// Acquires a lease, or refuses it at once; no command waits. [`Command::acquire`] is shorter.
    Acquire {
        /// The key to lease. For a name, use [`Replica::key`](super::Replica::key).
        key: Key,
        /// The owner of the lease.
        owner: OwnerId,
        /// How long the lease lasts from the time of the command.
        ttl: Duration,
        /// The mode of the lease, which says if others may hold the key at the same time.
        mode: Mode,
        /// Whether to enter the owner's own lease once more, if there is one.
        reentrant: bool,
        /// How long the key is blocked after an unclean end; zero for no lock-delay.
        lock_delay: Duration,
        /// How long the key is granted to no other acquisition, even if the lease is released
        /// earlier; zero for no minimum hold.
        min_hold: Duration,
    },
    /// Renews the lease with that token: makes it last for `ttl` from the time of the command at
    /// least.
    Renew {
        /// The key of the lease.
        key: Key,
        /// The fencing token of the lease.
        token: FencingToken,
        /// How long the lease is to last.
        ttl: Duration,
    },
    /// Releases the lease with that token. A lease that was entered several times is left once.
    Release {
        /// The key of the lease.
        key: Key,
        /// The fencing token of the lease.
        token: FencingToken,
    },
    /// Revokes all leases of the key.
    Revoke {
        /// The key of the leases.
        key: Key,
    },
    /// Upgrades a shared lease to an exclusive one, with a new token, if no other lease shares the
    /// key.
    ///
    /// The exclusive lease has one hold, however often the shared one was entered: one release
    /// ends it.
    Upgrade {
        /// The key of the lease.
        key: Key,
        /// The fencing token of the shared lease.
        token: FencingToken,
        /// How long the exclusive lease lasts from the time of the command. It lasts at least until
        /// the old deadline.
        ttl: Duration,
    },
    /// Downgrades an exclusive lease to a shared one, with the same token and deadline.
    Downgrade {
        /// The key of the lease.
        key: Key,
        /// The fencing token of the lease.
        token: FencingToken,
    },
    /// Advances the time, and reclaims the leases that are over by then.
    Advance,
    /// Ends the lock-delay or minimum hold of a key after a lease; see
    /// [`LockManager::lift_delay`](crate::LockManager::lift_delay).
    ///
    /// Older replicas can't read this command. Propose it only once all replicas know it.
    // New variants go at the end: logs store the commands by their position in this enum.
    LiftDelay {
        /// The key whose delay is to end.
        key: Key,
    },
    /// Stops each replica whose settings differ from these. Otherwise it is like
    /// [`Advance`](Self::Advance). [`Replica::settings_check`](super::Replica::settings_check)
    /// makes it.
    ///
    /// Older replicas can't read this command. Propose it only once all replicas know it.
    #[non_exhaustive]
    CheckSettings {
        /// A fingerprint of the seed and its key hash. It does not reveal a random seed.
        keys: u64,
        /// The length of a tick.
        tick: Duration,
        /// The number of leases that may be held.
        max_leases: u64,
    },
}

impl Command {
    /// Returns a command that acquires an exclusive lease without options. The methods below add
    /// options.
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::replica::Command;
    /// use tenure::{Key, OwnerId};
    ///
    /// let command = Command::acquire(Key::from_raw(7), OwnerId(1), Duration::from_secs(10));
    /// ```
    #[must_use]
    pub const fn acquire(key: Key, owner: OwnerId, ttl: Duration) -> Self {
        Self::Acquire {
            key,
            owner,
            ttl,
            mode: Mode::Exclusive,
            reentrant: false,
            lock_delay: Duration::ZERO,
            min_hold: Duration::ZERO,
        }
    }

    /// Returns a [`Command::Renew`].
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::replica::Command;
    /// use tenure::{FencingToken, Key};
    ///
    /// let command = Command::renew(Key::from_raw(7), FencingToken::MIN, Duration::from_secs(10));
    /// ```
    #[must_use]
    pub const fn renew(key: Key, token: FencingToken, ttl: Duration) -> Self {
        Self::Renew { key, token, ttl }
    }

    /// Returns a [`Command::Release`].
    ///
    /// ```
    /// use tenure::replica::Command;
    /// use tenure::{FencingToken, Key};
    ///
    /// let command = Command::release(Key::from_raw(7), FencingToken::MIN);
    /// ```
    #[must_use]
    pub const fn release(key: Key, token: FencingToken) -> Self {
        Self::Release { key, token }
    }

    /// Makes the command acquire a shared lease.
    ///
    /// This and the methods below only change a [`Command::Acquire`]. Other commands stay as they
    /// are.
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::replica::Command;
    /// use tenure::{Key, OwnerId};
    ///
    /// let ttl = Duration::from_secs(10);
    /// let command = Command::acquire(Key::from_raw(7), OwnerId(1), ttl).shared();
    /// ```
    #[must_use]
    pub const fn shared(self) -> Self {
        self.with_mode(Mode::Shared)
    }

    /// Makes the command acquire one of `of` permits of the key.
    ///
    /// Only its own `of` counts, and not that of the holders: a stored log has to give the same
    /// outcomes for ever. So pass one number for a key.
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::replica::Command;
    /// use tenure::{Key, OwnerId};
    ///
    /// let ttl = Duration::from_secs(10);
    /// let command = Command::acquire(Key::from_raw(7), OwnerId(1), ttl).permit(3);
    /// ```
    #[must_use]
    pub const fn permit(self, of: u32) -> Self {
        self.with_mode(Mode::Permit { of })
    }

    const fn with_mode(mut self, to: Mode) -> Self {
        if let Self::Acquire { mode, .. } = &mut self {
            *mode = to;
        }
        self
    }

    /// Makes the command enter the owner's own lease once more, if there is one.
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::replica::Command;
    /// use tenure::{Key, OwnerId};
    ///
    /// let ttl = Duration::from_secs(10);
    /// let command = Command::acquire(Key::from_raw(7), OwnerId(1), ttl).reentrant();
    /// ```
    #[must_use]
    pub const fn reentrant(mut self) -> Self {
        if let Self::Acquire { reentrant, .. } = &mut self {
            *reentrant = true;
        }
        self
    }

    /// Blocks the key for `length` after the lease has expired or was revoked.
    ///
    /// The limit is 366 days, or less with ticks of less than 0.92 ms.
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::replica::Command;
    /// use tenure::{Key, OwnerId};
    ///
    /// let ttl = Duration::from_secs(10);
    /// let command = Command::acquire(Key::from_raw(7), OwnerId(1), ttl).lock_delay(ttl);
    /// ```
    #[must_use]
    pub const fn lock_delay(mut self, length: Duration) -> Self {
        if let Self::Acquire { lock_delay, .. } = &mut self {
            *lock_delay = length;
        }
        self
    }

    /// Keeps the key locked for `length`, even if the lease is released earlier.
    ///
    /// The limit is 366 days, or less with ticks of less than 0.92 ms.
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::replica::Command;
    /// use tenure::{Key, OwnerId};
    ///
    /// let ttl = Duration::from_secs(10);
    /// let command = Command::acquire(Key::from_raw(7), OwnerId(1), ttl).min_hold(ttl);
    /// ```
    #[must_use]
    pub const fn min_hold(mut self, length: Duration) -> Self {
        if let Self::Acquire { min_hold, .. } = &mut self {
            *min_hold = length;
        }
        self
    }
}
