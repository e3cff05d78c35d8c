//! Taking a checkpoint of a manager, and restoring one.

use std::time::Duration;

use super::LockManager;
use super::builder::Builder;
use crate::checkpoint::content::MAX_FLOOR;
use crate::checkpoint::{Checkpoint, RestoreError};
use crate::engine::checkpoint::{restore, save};
use crate::table::TokenOrigin;

/// # Checkpoints
impl LockManager {
    /// Returns a checkpoint: all live leases, the keys in a lock-delay or minimum hold, and a floor
    /// for future tokens. [`Builder::restore`] builds a manager from it.
    ///
    /// Other threads continue meanwhile: the call takes the locks of queues one at a time. Each
    /// key is saved as it was at one moment of the call, and different keys at different moments. A
    /// lease that is held throughout the call is always saved, even if it is shared, upgraded or
    /// renewed meanwhile, or moved because the table grows.
    ///
    /// Changes after a key's moment are not saved: a renewal, a new lease, or the end of a lease.
    /// So stop all operations first if the next manager has to continue at exactly this point. Its
    /// tokens rise in any case, as [after each
    /// restart](crate::manual::fencing#tokens-after-a-restart).
    ///
    /// Waiters, subscribers, statistics and names are not saved. A lease in a session is saved as a
    /// lease of its own, since the session's handle is gone after a restart. It lasts as long as
    /// the session would have lasted without another keep-alive.
    ///
    /// On a node it has only the keys that the node serves, and no shards or epochs. A node keeps
    /// its locks in a journal or a log instead.
    ///
    /// Takes time and memory in the number of leases and buckets.
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::LockManager;
    ///
    /// let locks = LockManager::new();
    /// let _held = locks.try_acquire("a", 1, Duration::from_secs(10))?;
    /// assert_eq!(locks.checkpoint().len(), 1);
    /// # Ok::<(), tenure::AcquireError>(())
    /// ```
    #[must_use]
    pub fn checkpoint(&self) -> Checkpoint {
        Checkpoint::new(save(self.engine()))
    }
}

/// # Building from a checkpoint
impl Builder {
    /// Builds a manager that continues where the manager of the checkpoint was.
    ///
    /// Its leases have the same keys, owners, tokens, modes and options, and can be renewed,
    /// released and validated by token. Their remaining time runs from now on, and is rounded up to
    /// a tick (I3). Restored leases count as granted in the [statistics](LockManager::stats).
    ///
    /// - A lease that was over when the checkpoint was taken stays over (I4).
    /// - A lease that has expired, or was released or revoked, after that moment is live again, for
    ///   as long as it had left.
    /// - A lease that the manager renewed ([`auto_renew`](crate::Acquire::auto_renew)) is no longer
    ///   renewed, since its guard is gone. It ends after its TTL, unless its holder renews it by
    ///   token.
    /// - All new tokens are above the floor, and so above every token that was granted before the
    ///   checkpoint (I2).
    ///
    /// The manager has the hash seed of the checkpoint. All other options are those of this
    /// builder; the tick and the clock may differ. Its limits on TTLs apply to new requests only.
    ///
    /// With a [reservation](Self::reservation), new tokens also come from its blocks, and no lease
    /// lasts longer than the authority. If another manager has the authority, no lease is restored,
    /// since that manager grants the keys.
    ///
    /// # Errors
    ///
    /// - [`RestoreError::HashSeed`] if the builder has another seed than the checkpoint.
    /// - [`RestoreError::MaxKeys`] if the checkpoint has more leases than any manager may hold. If
    ///   it has more than `max_keys` allows, they are all restored, and new leases wait until
    ///   enough have ended.
    /// - [`RestoreError::TooLong`] if a lease would last longer than the manager can count.
    /// - [`RestoreError::Build`] for the errors of [`build`](Self::build).
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::LockManager;
    ///
    /// let locks = LockManager::new();
    /// let token = locks.try_acquire("a", 1, Duration::from_secs(10))?.detach();
    /// let restored = LockManager::builder().restore(&locks.checkpoint())?;
    /// assert_eq!(restored.holder("a")?.map(|holder| holder.token), Some(token));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn restore(self, checkpoint: &Checkpoint) -> Result<LockManager, RestoreError> {
        self.restore_with_grace(checkpoint, Duration::ZERO)
    }

    /// Builds a manager like [`restore`](Self::restore), and prolongs each lease by `grace`.
    ///
    /// For holders that have to find the new manager first. The limit of
    /// [`auto_renew`](crate::Acquire::auto_renew) is prolonged as well.
    ///
    /// # Errors
    ///
    /// Those of [`restore`](Self::restore).
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::LockManager;
    ///
    /// let ttl = Duration::from_secs(10);
    /// let locks = LockManager::new();
    /// locks.try_acquire("a", 1, ttl)?.detach();
    /// let checkpoint = locks.checkpoint();
    /// let restored = LockManager::builder().restore_with_grace(&checkpoint, 2 * ttl)?;
    /// assert!(restored.holder("a")?.is_some_and(|holder| holder.remaining > 2 * ttl));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn restore_with_grace(
        self,
        checkpoint: &Checkpoint,
        grace: Duration,
    ) -> Result<LockManager, RestoreError> {
        let origin = TokenOrigin {
            floor: checkpoint.content().floor,
            exact: false,
        };
        self.restore_from(checkpoint, grace, origin)
    }

    pub(crate) fn restore_from(
        self,
        checkpoint: &Checkpoint,
        grace: Duration,
        origin: TokenOrigin,
    ) -> Result<LockManager, RestoreError> {
        let content = checkpoint.content();
        let floor = content.floor;
        if floor > MAX_FLOOR {
            return Err(RestoreError::Floor { floor: floor.0 });
        }
        if let Some(given) = self.given_seed()
            && given.get() != content.seed.get()
        {
            return Err(RestoreError::HashSeed);
        }
        if self.given_hash().is_some_and(|given| given != content.hash) {
            let found = content.hash;
            return Err(RestoreError::KeyHash { found });
        }
        let builder = self.key_seed(content.key_seed()).origin(origin);
        builder.build_with(|engine| restore(engine, content, grace))
    }
}
