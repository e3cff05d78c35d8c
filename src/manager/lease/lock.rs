//! A lease as a lock of a transaction. Unlike a guard of the user's, a lock is lost when the lease is transferred.

use std::time::Duration;

use super::Lease;
use crate::sync::Ordering;

impl Lease<'_> {
    /// The deadline in ticks, as this guard last saw it.
    #[inline]
    pub(crate) fn known_deadline(&self) -> u64 {
        self.deadline.load(Ordering::Relaxed)
    }

    /// A tick before which the lock does not expire. `None` if it is lost.
    pub(crate) fn owned_until(&self) -> Option<u64> {
        let (engine, name) = (self.engine.get(), self.name());
        let seen = engine.validate(&name, engine.time.now()).ok();
        let seen = seen.filter(|seen| seen.contents.owner == self.owner.0)?;
        match seen.handle.queued_code() {
            // Another entry may be left at any time, and takes its deadline along.
            Some(_) => engine.entry_deadline(&name),
            None => Some(seen.contents.deadline),
        }
    }

    /// Has the manager make up for the part of `ttl` that its authority has cut off. False if there is none.
    pub(crate) fn extend(&self, ttl: Duration) -> bool {
        self.engine
            .get()
            .extend_lock(&self.name(), self.known_deadline(), ttl)
    }

    /// Releases the lock at the clock reading `now`. False if it was lost. The guard that remains holds nothing.
    #[inline(always)]
    pub(crate) fn release_if_owned(&mut self, now: &mut u64) -> bool {
        let (engine, place) = (self.engine.get(), (self.handle(), self.granted_in));
        // A transfer changes the bucket, so the fast path fails after it.
        let mut released = engine.release_fast(*now, place, self.known_deadline(), self.token);
        if !released {
            released = engine.release_of_owner(&self.name(), self.owner.0);
            *now = engine.time.now();
        }
        self.token = 0;
        released
    }
}
