//! Renewing, releasing and validating a lease by its key and token.

use std::time::Duration;

use super::lease::release_error;
use super::{LockManager, lease};
use crate::error::{ReleaseError, RenewError, ValidateError};
use crate::snapshot::Holder;
use crate::table::{GrantId, LeaseMiss, WantedDeadline};
use crate::types::{FencingToken, Key, Tick, Timestamp, ToKey};

/// # Calls by key and token
impl LockManager {
    /// Renews a lease by its token, and returns its deadline.
    ///
    /// The lease, with all its holds, then lasts for `ttl` from now at least. Like
    /// [`Lease::renew`](crate::Lease::renew), but looks the key up first. For servers with remote
    /// holders.
    ///
    /// # Errors
    ///
    /// - [`RenewError::Expired`] if the lease is over.
    /// - [`RenewError::NeverGranted`] if `token` was never granted for `key`.
    /// - [`RenewError::InSession`] if the lease lasts as long as its session.
    /// - [`RenewError::TtlTooShort`] and [`RenewError::TtlTooLong`] if the TTL is out of range.
    /// - [`RenewError::AuthorityLost`] if the manager may not renew leases at the moment.
    ///
    /// No other lease is touched (I6).
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::LockManager;
    ///
    /// let locks = LockManager::new();
    /// let ttl = Duration::from_secs(10);
    /// // The server keeps no guard, and sends the token to the client.
    /// let token = locks.try_acquire("a", 1, ttl)?.detach();
    /// // Later, the client's requests name that token.
    /// locks.renew("a", token, ttl)?;
    /// assert_eq!(locks.validate("a", token)?.owner, 1.into());
    /// locks.release("a", token)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[inline]
    pub fn renew(
        &self,
        key: impl ToKey,
        token: FencingToken,
        ttl: Duration,
    ) -> Result<Timestamp, RenewError> {
        let engine = &*self.engine;
        let now = engine.time.now();
        let Some(wanted) = engine.time.plain_renewal(now, ttl) else {
            return self.renew_distributed(self.key(&key), &key, token, ttl);
        };
        let name = engine.name(key.to_key(&engine.seed), token.to_token());
        if let Some(deadline) = engine.renew_by_key_fast(&name, &wanted) {
            return Ok(engine.time.start_of(deadline));
        }
        // Hashed again, so that the fast path need not keep the hash in a register.
        self.renew_slow(&engine.name(name.key, name.token), wanted.ticks().1, now)
    }

    /// Renews a lease that the fast path can't renew.
    #[cold]
    #[inline(never)]
    pub(super) fn renew_slow(
        &self,
        name: &GrantId,
        deadline: Tick,
        now: Timestamp,
    ) -> Result<Timestamp, RenewError> {
        let token = FencingToken::granted(name.token);
        let deadline = match self.in_space(name.key, token) {
            Some(lock) => lock.renew(deadline)?,
            None => lease::renew_by_key(&self.engine, name, deadline, now)?.0,
        };
        Ok(self.engine.time.start_of(deadline))
    }

    /// Releases a lease by its token.
    ///
    /// A lease that was entered more than once ([`reentrant`](crate::Acquire::reentrant)) has to be
    /// released once for each hold. So do not retry a release if its answer was lost: the second
    /// one would end the outer hold.
    ///
    /// # Errors
    ///
    /// [`ReleaseError::Expired`] if the lease was over before, and [`ReleaseError::NeverGranted`]
    /// if `token` was never granted for `key`. No other lease is touched (I6): the successor of an
    /// expired holder keeps its own.
    ///
    /// If the guard's own release or a revocation runs at the same moment, both calls may succeed.
    /// The lease ends once.
    pub fn release(&self, key: impl ToKey, token: FencingToken) -> Result<(), ReleaseError> {
        let engine = &*self.engine;
        let name = engine.name(key.to_key(&engine.seed), token.to_token());
        if engine.time.is_distributed() {
            return self.release_distributed(&name, &key);
        }
        self.release_by_name(&name)
    }

    #[inline(never)]
    pub(super) fn release_by_name(&self, name: &GrantId) -> Result<(), ReleaseError> {
        let engine = &*self.engine;
        let token = FencingToken::granted(name.token);
        let _intervention = engine.leases().intervene(name);
        let now = engine.time.now();
        if engine.release_by_key_fast(name, now) {
            return Ok(());
        }
        if let Some(lock) = self.in_space(name.key, token) {
            return lock.release();
        }
        let released = engine.leases().release_by_key(name, now);
        released.map_err(|ended| release_error(ended, token))
    }

    /// Returns the live lease of `key` that has this `token`.
    ///
    /// The answer may be out of date as soon as it is returned. To protect a resource, let the
    /// resource check the token ([`Fenced`](crate::Fenced)).
    ///
    /// # Errors
    ///
    /// [`ValidateError::Expired`] if the lease is over, and [`ValidateError::NeverGranted`] if
    /// `token` was never granted for `key`. [`ValidateError::AuthorityLost`] while the manager's
    /// term has lapsed.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn validate(&self, key: impl ToKey, token: FencingToken) -> Result<Holder, ValidateError> {
        let engine = &*self.engine;
        let name = engine.name(key.to_key(&engine.seed), token.to_token());
        let now = engine.time.now();
        if let Some(found) = engine.live_fast(name.key, name.hash, now)
            && found.token == name.token
            && !engine.time.is_distributed()
            && let Some(now) = self.now_before(found.deadline)
        {
            return Ok(Holder::plain(engine, &found, now));
        }
        self.validate_slow(name.key, token, key)
    }

    #[cold]
    #[inline(never)]
    fn validate_slow(
        &self,
        key: Key,
        token: FencingToken,
        named: impl ToKey,
    ) -> Result<Holder, ValidateError> {
        let engine = &*self.engine;
        let name = &self.engine.name(key, token.to_token());
        if let Some(found) = self.validate_elsewhere(name, named.key_bytes()) {
            return found;
        }
        let now = engine.time.now();
        let seen = match self.in_space(key, token) {
            Some(lock) => lock.validate(),
            None => engine.shards().while_open(key, &named, || {
                engine
                    .leases()
                    .validate(name, now)
                    .map_err(|ended| match ended {
                        LeaseMiss::Expired | LeaseMiss::Queued => ValidateError::Expired { token },
                        LeaseMiss::NeverGranted => ValidateError::NeverGranted { token },
                    })
            }),
        };
        let confirmed = engine
            .authority()
            .confirm((key, token.to_token()), Tick::ZERO);
        let seen = seen.map_err(|error| match self.unless_deposed(&named, name, error) {
            // The next leader may have renewed it.
            ValidateError::Expired { .. }
                if confirmed.is_none() && engine.journaling().is_some() =>
            {
                ValidateError::AuthorityLost
            }
            error => error,
        })?;
        confirmed.ok_or(ValidateError::AuthorityLost)?;
        Ok(self.holder_of(&seen, now))
    }
}
