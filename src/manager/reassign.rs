//! Changes of leases that operators make, and servers for remote clients.

use std::time::Duration;

use super::lease::renew_error;
use super::remote::{WaitForAnswer, blocking};
use super::{Lease, LockManager};
use crate::engine::RaiseFailure;
use crate::engine::seam::coordination::KeyOp;
use crate::error::{AcquireError, LiftError, RenewError, RevokeError};
use crate::queue::{AcquireRequest, PlainRequest};
use crate::routing::ShardState;
use crate::snapshot::Holder;
use crate::table::{GrantId, RenewalFailure};
use crate::types::{FencingToken, OwnerId, Timestamp, ToKey, Token};

/// # Ending the lease of another holder
impl LockManager {
    /// Revokes all live leases of `key`, and returns the first of them.
    ///
    /// The former holder learns of it at its next renewal or release. A fenced resource rejects its
    /// writes once the next holder has written. A release at the very same moment may return `Ok`
    /// as well; the lease ends once, and is counted once.
    ///
    /// A [lock-delay](crate::Acquire::lock_delay) or [minimum hold](crate::Acquire::min_hold) of
    /// the lease still blocks the key afterwards. To end that too, call
    /// [`lift_delay`](Self::lift_delay). To end one of several leases of a key,
    /// [release](Self::release) it by its token.
    ///
    /// # Errors
    ///
    /// [`RevokeError::NotHeld`] if the key has no live lease.
    pub fn revoke(&self, key: impl ToKey) -> Result<Holder, RevokeError> {
        if let Some(asked) = self.ask(KeyOp::Revoke, &key, None, WaitForAnswer::Block) {
            return blocking(asked.revoked());
        }
        let raw = self.key(&key);
        if let Some(space) = self.engine.spaces().of(raw) {
            let now = self.engine.time.now();
            let revoked = self.engine.spaces().revoke(&space, raw)?;
            return Ok(self.holder_of(revoked.first().ok_or(RevokeError::NotHeld)?, now));
        }
        self.in_shard(raw, &key, || {
            let now = self.engine.time.now();
            let revoked = self.engine.leases().revoke(raw, now);
            let Some(first) = revoked.first() else {
                // After a lapse, another node may have granted the key.
                return Err(match self.engine.terms().check_known(raw) {
                    Err(lapse) if lapse.state == ShardState::Open => lapse.into(),
                    _ => RevokeError::NotHeld,
                });
            };
            Ok(self.holder_of(first, now))
        })
    }

    /// Ends all leases of `key` and acquires a new one for `owner`, in one step.
    ///
    /// No other caller is granted the key in between, also if some have waited for it: they
    /// continue waiting. The new lease has a higher token, so a resource rejects what the former
    /// holders still write. For them it is like [`revoke`](Self::revoke). A lock-delay or minimum
    /// hold of the key ends too. Deadlocks are detected as after a [`transfer`](Self::transfer).
    ///
    /// # Errors
    ///
    /// Those of [`try_acquire`](Self::try_acquire), except [`Held`](AcquireError::Held) and
    /// [`Delayed`](AcquireError::Delayed). The former leases may have ended then.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::LockManager;
    ///
    /// let locks = LockManager::new();
    /// let ttl = Duration::from_secs(10);
    /// let old = locks.try_acquire("a", 1, ttl)?;
    /// let new = locks.replace("a", 2, ttl)?;
    /// assert!(new.token() > old.token());
    /// assert!(new.is_live() && !old.is_live());
    /// # Ok::<(), tenure::AcquireError>(())
    /// ```
    pub fn replace(
        &self,
        key: impl ToKey,
        owner: impl Into<OwnerId>,
        ttl: Duration,
    ) -> Result<Lease<'_>, AcquireError> {
        let engine = &*self.engine;
        let plain = PlainRequest {
            key: key.to_key(&engine.seed),
            owner: owner.into(),
            ttl,
            at_least: Token::NONE,
        };
        if engine.spaces().of(plain.key).is_some() {
            return Err(AcquireError::NotInSpace);
        }
        let elsewhere = engine.coordinator().and_then(|_| {
            blocking(self.replace_anywhere(self.named(&key), &plain, WaitForAnswer::Block))
        });
        let acquired = elsewhere.unwrap_or_else(|| {
            let mut request = AcquireRequest::plain(plain);
            request.name = engine.shards().name_of(plain.key, &key);
            engine.requests().replace(&request)
        })?;
        Ok(Lease::new(
            engine,
            plain.key,
            plain.owner,
            &self.engine.locate(acquired),
        ))
    }

    /// Ends the lock-delay or minimum hold of `key` early, and returns the time that was left.
    ///
    /// For operators that know that the former holder has stopped.
    ///
    /// That time is a [lock-delay](crate::Acquire::lock_delay) after an unclean end, or the rest of
    /// a [minimum hold](crate::Acquire::min_hold) after a release. The first waiter is granted the
    /// key at once. The key no longer counts for [`max_keys`](crate::Builder::max_keys).
    ///
    /// A live lease keeps its options, so its own lock-delay still follows if it ends uncleanly. To
    /// end the lease too, call [`revoke`](Self::revoke) first, and then this method.
    ///
    /// # Errors
    ///
    /// [`LiftError::NotDelayed`] if the key has neither.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{AcquireError, LockManager};
    ///
    /// let locks = LockManager::new();
    /// let (ttl, minute) = (Duration::from_secs(10), Duration::from_secs(60));
    /// let crashed = locks.acquire("a", 1, ttl).lock_delay(minute).wait()?;
    /// locks.revoke("a")?;
    /// let refused = locks.try_acquire("a", 2, ttl);
    /// assert!(matches!(refused, Err(AcquireError::Delayed { .. })));
    ///
    /// let left = locks.lift_delay("a")?;
    /// assert!(left > Duration::from_secs(50));
    /// let next = locks.try_acquire("a", 2, ttl)?;
    /// assert!(next.token() > crashed.token());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[doc(alias = "clear_lock_delay")]
    #[doc(alias = "force_unlock")]
    pub fn lift_delay(&self, key: impl ToKey) -> Result<Duration, LiftError> {
        if let Some(asked) = self.ask(KeyOp::LiftDelay, &key, None, WaitForAnswer::Block) {
            return blocking(asked.lifted());
        }
        let raw = self.key(&key);
        self.in_shard(raw, &key, || {
            self.engine
                .queues()
                .lift_delay(raw)
                .ok_or(LiftError::NotDelayed)
        })
    }
}

/// # Changing a lease by its token
impl LockManager {
    /// Makes a lease last for `ttl` from now, also if that is shorter than it would have lasted,
    /// and returns its deadline.
    ///
    /// [`renew`](Self::renew) never shortens a lease, since two renewals may overtake each other.
    /// With this method, the last call sets the deadline. Of a lease that was entered
    /// more than once, all holds get that deadline. An [`auto_renew`](crate::Acquire::auto_renew)
    /// lease is not renewed by itself any more.
    ///
    /// Costs several times as much as a renewal, as the lease moves to another cell.
    ///
    /// # Errors
    ///
    /// Those of [`renew`](Self::renew). The lease then stays as it was.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::LockManager;
    ///
    /// let locks = LockManager::new();
    /// let token = locks.try_acquire("a", 1, Duration::from_secs(60))?.detach();
    /// // The work is done, but the next holder should not start at once.
    /// locks.set_ttl("a", token, Duration::from_secs(1))?;
    /// assert!(locks.validate("a", token)?.remaining <= Duration::from_millis(1_010));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn set_ttl(
        &self,
        key: impl ToKey,
        token: FencingToken,
        ttl: Duration,
    ) -> Result<Timestamp, RenewError> {
        let engine = &*self.engine;
        let name = engine.name(self.key(&key), token.to_token());
        if engine.coordinator().is_some() {
            self.check_ttl(ttl)?;
        }
        if let Some(asked) = self.ask(KeyOp::SetTtl(ttl), &key, Some(token), WaitForAnswer::Block) {
            return blocking(asked.deadline());
        }
        let term = engine.authority().term_end(name.key, name.token);
        let deadline = engine.terms().deadline_within(term, engine.time.now(), ttl);
        let deadline = deadline.map_err(|bad| self.ttl_error(name.key, &key, ttl, bad))?;
        let deadline = match self.in_space(name.key, token) {
            Some(lock) => lock.set_deadline(deadline),
            None => self.in_shard(name.key, &key, || {
                let deadline = engine.leases().set_deadline(&name, deadline);
                deadline.map_err(|unchanged| renew_error(unchanged, token))
            }),
        }?;
        if engine.coordinator().is_some() {
            // No caller waits for this copy. It stops the coordinator's renewal, and tells its
            // guards.
            drop(self.ask(KeyOp::SetTtl(ttl), &key, Some(token), WaitForAnswer::Yield));
        }
        Ok(engine.time.start_of(deadline.min(term)))
    }

    /// Gives a lease to another owner. Its token and its deadline stay.
    ///
    /// Writes under the old owner's token are accepted as before: a resource does not know of
    /// owners. If the old owner may still be at work, use [`replace`](Self::replace).
    ///
    /// The lease leaves its [`Lease`] guards, and its [`Session`](crate::Session),
    /// [`MultiLease`](crate::MultiLease), [`Transaction`](crate::Transaction),
    /// [`Leadership`](crate::recipes::Leadership) or [`Member`](crate::recipes::Member), and
    /// outlives them. All but the session count it as lost, even if it is transferred back. Its
    /// automatic renewal ends; its holds and its other options stay. The new owner renews it by the
    /// token, and releases it by the token once for each hold.
    ///
    /// From now on the key's queue holds the lease, so calls for it take a mutex.
    ///
    /// If the transfer closes a cycle that [deadlock detection](AcquireError::Deadlock) covers, one
    /// of the waiters fails with `Deadlock`.
    ///
    /// The token stays, so it does not show whether the transfer has survived a failover.
    ///
    /// # Errors
    ///
    /// [`RenewError::Expired`] if the lease is over, [`RenewError::NeverGranted`] if `token` was
    /// never granted for `key`, [`RenewError::OfRange`] for the lease of a range,
    /// and [`RenewError::OutOfMemory`].
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::LockManager;
    ///
    /// let locks = LockManager::new();
    /// let token = locks.try_acquire("a", 1, Duration::from_secs(60))?.detach();
    /// locks.transfer("a", token, 2)?;
    /// assert_eq!(locks.validate("a", token)?.owner, 2.into());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn transfer(
        &self,
        key: impl ToKey,
        token: FencingToken,
        owner: impl Into<OwnerId>,
    ) -> Result<(), RenewError> {
        let name = self.engine.name(self.key(&key), token.to_token());
        let owner = owner.into();
        if let Some(asked) = self.ask(
            KeyOp::Transfer(owner),
            &key,
            Some(token),
            WaitForAnswer::Block,
        ) {
            return blocking(asked.deadline()).map(drop);
        }
        if let Some(lock) = self.in_space(name.key, token) {
            return lock.transfer(owner);
        }
        self.in_shard(name.key, &key, || {
            let transferred = self.engine.requests().transfer(&name, owner);
            transferred.map_err(|unchanged| renew_error(unchanged, token))
        })
    }

    /// Renews a lease like [`renew`](Self::renew), and raises the tokens of its key: every later
    /// lease gets a higher one than `at_least`.
    ///
    /// The lease keeps its own token. For several managers that have to agree on a token, as in a
    /// [quorum](crate::recipes::Quorum).
    ///
    /// # Errors
    ///
    /// Those of [`renew`](Self::renew), [`RenewError::TokensNotReserved`], and
    /// [`RenewError::RaiseTooFar`]. The tokens may have been raised if the lease is over.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{FencingToken, LockManager};
    ///
    /// let locks = LockManager::new();
    /// let ttl = Duration::from_secs(10);
    /// let token = locks.try_acquire("a", 1, ttl)?.detach();
    /// let agreed = FencingToken::new(token.get() + 100)?;
    /// locks.renew_at_least("a", token, ttl, agreed)?;
    /// locks.release("a", token)?;
    /// assert!(locks.try_acquire("a", 2, ttl)?.token() > agreed);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn renew_at_least(
        &self,
        key: impl ToKey,
        token: FencingToken,
        ttl: Duration,
        at_least: FencingToken,
    ) -> Result<Timestamp, RenewError> {
        let engine = &*self.engine;
        let name = engine.name(self.key(&key), token.to_token());
        if self.in_space(name.key, token).is_some() {
            // All locks of a space count on one counter, which is never raised.
            if at_least > token {
                return Err(RenewError::RaiseTooFar {
                    wanted: at_least,
                    most: 0,
                });
            }
            return self.renew(name.key, token, ttl);
        }
        if engine.coordinator().is_some() {
            let tokens = (token, at_least);
            let asked =
                self.renew_at_least_anywhere(self.named(&key), tokens, ttl, WaitForAnswer::Block);
            if let Some(renewed) = blocking(asked) {
                return renewed;
            }
            // The renewal may wait for a journal, and must not hold up the shard meanwhile.
            self.in_shard(name.key, &key, || self.raise(&name, at_least))?;
            return self.renew(key, token, ttl);
        }
        self.in_shard(name.key, &key, || {
            self.raise(&name, at_least)?;
            self.renew(name.key, token, ttl)
        })
    }

    /// Makes all later tokens of the lease's key higher than `at_least`.
    #[inline(never)]
    fn raise(&self, name: &GrantId, at_least: FencingToken) -> Result<(), RenewError> {
        let token = FencingToken::granted(name.token);
        let raised = self.engine.leases().raise(name, at_least.to_token());
        raised.map_err(|failure| match failure {
            RaiseFailure::Ended(ended) => renew_error(RenewalFailure::Ended(ended), token),
            RaiseFailure::Other(error) => error,
        })
    }
}
