//! Changes of leases that servers make for remote clients.

use std::time::Duration;

use super::lease::renew_error;
use super::remote::{Wait, blocking};
use super::{Lease, LockManager};
use crate::engine::RaiseFailure;
use crate::engine::seam::coordination::KeyOp;
use crate::error::{AcquireError, RenewError};
use crate::queue::{AcquireRequest, PlainRequest};
use crate::table::{GrantId, RenewalFailure};
use crate::types::{FencingToken, OwnerId, Timestamp, ToKey, Token};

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
        if let Some(asked) = self.ask(KeyOp::SetTtl(ttl), &key, Some(token), Wait::Block) {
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
            drop(self.ask(KeyOp::SetTtl(ttl), &key, Some(token), Wait::Yield));
        }
        Ok(engine.time.start_of(deadline.min(term)))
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
            let asked = self.renew_at_least_anywhere(self.named(&key), tokens, ttl, Wait::Block);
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
        if let Some(asked) = self.ask(KeyOp::Transfer(owner), &key, Some(token), Wait::Block) {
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
        let elsewhere = engine
            .coordinator()
            .and_then(|_| blocking(self.replace_anywhere(self.named(&key), &plain, Wait::Block)));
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
}
