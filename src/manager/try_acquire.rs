//! Acquiring a lease without options and without a wait.

use std::time::Duration;

use super::{Lease, LockManager, coordinated};
use crate::engine::LocatedLease;
use crate::error::AcquireError;
use crate::queue::PlainRequest;
use crate::table::{GateChecks, Given};
use crate::types::{Key, Mode, OwnerId, ToKey, Token};

/// # A lease without a wait
impl LockManager {
    /// Acquires a lease of length `ttl` on `key` for `owner`, if the key is free.
    ///
    /// Never waits. The deadline counts from now and is rounded up to a tick.
    ///
    /// Under the authority lease (the *term*) of a [reservation](crate::reservation) or a node, the
    /// lease lasts for its TTL as long as the term is renewed. [`Lease::deadline`] says how long it
    /// is safe if the term is not.
    ///
    /// # Errors
    ///
    /// - [`AcquireError::Held`] if the key is held. It has the owner, the token and the remaining
    ///   time of that lease. It is no grant, not even if the owner is the caller itself.
    /// - [`AcquireError::Delayed`] if the key is in a lock-delay or minimum hold after its last
    ///   lease.
    /// - [`AcquireError::TtlTooShort`] and [`AcquireError::TtlTooLong`] if the TTL is out of range.
    /// - [`AcquireError::CapacityExceeded`] if the manager has no capacity for another lease.
    /// - [`AcquireError::TokensExhausted`] if the next token is out of range.
    /// - [`AcquireError::AuthorityLost`] and [`AcquireError::TokensNotReserved`] if the reservation
    ///   does not allow a grant at the moment.
    ///
    /// Nothing changes in any of these cases.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::LockManager;
    ///
    /// let locks = LockManager::new();
    /// let first = locks.try_acquire(42u64, 1, Duration::from_secs(10))?.token();
    /// // The guard above was dropped at once, which released the lease.
    /// let second = locks.try_acquire(42u64, 1, Duration::from_secs(10))?.token();
    /// assert!(second > first);
    /// # Ok::<(), tenure::AcquireError>(())
    /// ```
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn try_acquire(
        &self,
        key: impl ToKey,
        owner: impl Into<OwnerId>,
        ttl: Duration,
    ) -> Result<Lease<'_>, AcquireError> {
        self.acquire_now(self.key(&key), key, owner.into(), ttl, GateChecks::Ungated)
    }

    /// A caller that knows the manager to be a node's passes other `checks` than `Ungated`, for a
    /// shorter path.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn acquire_now(
        &self,
        key: Key,
        named: impl ToKey,
        owner: OwnerId,
        ttl: Duration,
        checks: GateChecks<'_>,
    ) -> Result<Lease<'_>, AcquireError> {
        let plain = PlainRequest {
            key,
            owner,
            ttl,
            at_least: Token::NONE,
        };
        let acquired =
            match self.engine.grant_fast(plain, Mode::Exclusive, checks) {
                Some(answer) => answer?,
                // Copies: the originals stay in registers.
                None if !self.engine.shards().wants_names() => self.engine.locate(
                    coordinated::grant(&self.engine, &{ plain }, Mode::Exclusive)?,
                ),
                None => self.acquire_named(&{ plain }, &{ named })?,
            };
        Ok(Lease::new(&self.engine, key, owner, &acquired))
    }

    /// Acquires a lease and stores the name of its key, for a manager that keeps names.
    #[inline(never)]
    pub(crate) fn acquire_named(
        &self,
        plain: &PlainRequest,
        named: &impl ToKey,
    ) -> Result<LocatedLease<'_>, AcquireError> {
        self.engine.shards().with_name(
            plain.key,
            named,
            #[inline(always)]
            |given| match self.engine.grant_named(plain, given) {
                Some(answer) => answer,
                None => self.acquire_pinned(plain, given),
            },
        )
    }

    #[cold]
    #[inline(never)]
    fn acquire_pinned(
        &self,
        plain: &PlainRequest,
        given: Given<'_>,
    ) -> Result<LocatedLease<'_>, AcquireError> {
        let engine = &*self.engine;
        if let Some(coordinator) = engine.coordinator() {
            return Ok(engine.locate(coordinated::try_acquire(
                engine,
                coordinator,
                plain,
                Mode::Exclusive,
                given,
            )?));
        }
        if engine.observers.is_on()
            && let Some(acquired) = engine.queues().grant_named(plain, Mode::Exclusive, given)
        {
            return Ok(engine.locate(acquired));
        }
        let _pin = engine.shards().pin_given(plain.key, given);
        Ok(engine.locate(engine.grants().grant(plain, Mode::Exclusive)?))
    }
}
