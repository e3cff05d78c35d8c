//! A lease as the lock of a leader or of an idempotent operation. Unlike a guard of the user's, a lock is lost by a transfer.

use std::time::Duration;

use super::{Lease, unreleased};
use crate::error::ReleaseError;
use crate::manager::Lost;
use crate::sync::Ordering;
use crate::table::Ended;

impl Lease<'_> {
    /// The deadline in ticks, as this guard last saw it.
    #[inline]
    pub(crate) fn known_deadline(&self) -> u64 {
        self.deadline.load(Ordering::Relaxed)
    }

    /// A tick before which the lock does not expire. `None` if it is lost.
    pub(crate) fn owned_until(&self) -> Option<u64> {
        self.engine.get().leases().owned_until(&self.name())
    }

    /// Like [`lost`](Self::lost), but a transfer counts as a revocation.
    pub(crate) fn lost_or_transferred(&self) -> Lost {
        self.lost().or_transferred(self.engine.get(), &self.name())
    }

    /// Has the manager make up for the part of `ttl` that its authority has cut off. False if there is none.
    pub(crate) fn extend(&self, ttl: Duration) -> bool {
        self.engine
            .get()
            .authority()
            .extend_lock(&self.name(), self.known_deadline(), ttl)
    }

    /// Releases the lock unless it was transferred. It may be released already. `dropped` means that its guard is dropped.
    pub(crate) fn release_lock(&mut self, dropped: bool) -> Result<(), ReleaseError> {
        let name = self.name();
        if std::mem::take(&mut self.token) == 0 || self.engine.is_closed() {
            return Err(ReleaseError::Closed);
        }
        let engine = self.engine.get();
        let released = engine
            .leases()
            .release_if_owned(&name, dropped)
            .then_some(());
        released.ok_or_else(|| unreleased(engine, name.key, Ended::Expired, name.token))
    }
}
