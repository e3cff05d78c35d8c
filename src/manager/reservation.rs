//! The methods of a manager that has a reservation.

use std::panic::resume_unwind;
use std::time::Duration;

use super::LockManager;
use crate::engine::authority::{Keeper, maintain};
use crate::error::BuildError;
use crate::reservation::{ReservationError, Standing};

/// # Under a reservation
impl LockManager {
    /// Blocks the thread until the manager may grant leases, for `timeout` of real time at most.
    ///
    /// Returns `false` if the manager may not grant leases by then: it has no authority, or has
    /// resigned. Returns `true` at once if the manager has no reservation. A [`Node`](crate::Node)
    /// with a term waits for that to be extended, but not for shards: `Cluster::served` does that.
    #[must_use]
    pub fn wait_for_authority(&self, timeout: Duration) -> bool {
        let has_keeper = self.engine.authority().standing().is_some();
        !(has_keeper || self.engine.shards().is_node())
            || self.engine.authority().wait_until_open(timeout)
    }

    /// Returns the state of the manager's [reservation](crate::reservation), or `None` if it has
    /// none.
    ///
    /// ```
    /// use tenure::LockManager;
    /// use tenure::reservation::{Authority, Memory};
    ///
    /// let locks = LockManager::builder().reservation(Memory::new()).build()?;
    /// let standing = locks.standing().expect("it has a reservation");
    /// assert_eq!(standing.authority, Authority::Unlimited);
    /// assert_eq!(LockManager::new().standing(), None);
    /// # Ok::<(), tenure::BuildError>(())
    /// ```
    #[must_use]
    pub fn standing(&self) -> Option<Standing> {
        self.engine.authority().standing()
    }

    /// Stops granting and renewing leases, and gives up the authority once no lease is held.
    ///
    /// A successor then need not wait for the end of the authority. Existing leases last to
    /// their deadlines, and can be released. From now on, [`standing`](Self::standing) reports
    /// [`Authority::Resigned`](crate::reservation::Authority::Resigned). Without a driver thread,
    /// [`tend_reservation`](Self::tend_reservation) gives up the authority.
    ///
    /// The lock of a [`File`](crate::reservation::File) is released only when the manager is
    /// dropped.
    ///
    /// Dropping the manager resigns too, if no lease is held. If one is, its holder may not know of
    /// the drop, so the authority is left to run out.
    ///
    /// Takes time in the number of buckets. Does nothing without a reservation, and so on a node.
    /// To step down there, call `LogReplica::deposed`, `Cluster::leave` or `Group::shutdown`.
    pub fn resign(&self) {
        if self.engine.authority().standing().is_some() {
            self.engine.authority().resign();
        }
    }

    /// Runs one round of the reservation: asks for authority for up to `timeout`, keeps it alive,
    /// and reserves blocks of tokens.
    ///
    /// Returns the time after which to call it again, or `None` if there is nothing to do before a
    /// token is asked for. Call it in a loop if you built the manager with
    /// [`driver(false)`](crate::Builder::driver); otherwise a thread of the manager does this.
    ///
    /// Waits for the backend. Does nothing without a reservation. Does nothing either if it is
    /// called from within a call of the backend; then call it again once that has returned.
    #[allow(
        clippy::must_use_candidate,
        reason = "a caller may have a schedule of its own"
    )]
    pub fn tend_reservation(&self, timeout: Duration) -> Option<Duration> {
        let next = maintain(&self.engine, timeout).unwrap_or_else(|panic| resume_unwind(panic));
        // If there is a thread as well, the time that it waits for may have changed.
        self.engine.authority.wake();
        next
    }

    /// Installs the reservation. The manager is built even if another one has the authority; every
    /// other error is returned.
    pub(crate) fn keep(&self, keeper: Keeper) -> Result<(), BuildError> {
        if !self.engine.authority().start_closed() {
            return Err(BuildError::OutOfMemory);
        }
        self.engine.authority.install(keeper);
        self.tend_reservation(Duration::ZERO);
        match self.engine.authority.error() {
            None | Some(ReservationError::Held { .. }) => Ok(()),
            Some(error) => Err(BuildError::Reservation { error }),
        }
    }
}
