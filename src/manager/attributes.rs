//! The calls that change the value or the permits of a lease, and the limit of a semaphore.

use super::by_key::{Named, ask};
use super::lease::renew_error;
use super::remote::{WaitForAnswer, blocking};
use super::{Lease, LockManager};
use crate::engine::Engine;
use crate::engine::seam::coordination::KeyOp;
use crate::error::{LimitError, RenewError};
use crate::table::{BY_TOKEN, Given, GrantId};
use crate::types::{Amendment, FencingToken, MAX_PERMITS, Mode, ToKey, Value};

/// The lease that a call is for.
#[derive(Clone, Copy)]
struct Subject<'n> {
    named: Named<'n>,
    token: FencingToken,
    /// That of its guard, or [`BY_TOKEN`].
    hold: u64,
}

/// Changes a lease on the node of its key. Returns the number of its permits.
async fn amend(
    engine: &Engine,
    Subject { named, token, hold }: Subject<'_>,
    amendment: Amendment,
    wait: WaitForAnswer,
) -> Result<u32, RenewError> {
    let key = named.key;
    let op = match hold {
        BY_TOKEN => KeyOp::Amend(amendment.clone()),
        _ => KeyOp::AmendOwn(amendment.clone()),
    };
    if let Some(asked) = ask(engine, op, (named, Some(token)), wait) {
        return Ok(asked
            .renewed()
            .await?
            .leases
            .pop()
            .map_or(0, |own| own.permits));
    }
    if engine.spaces().of(key).is_some() {
        return Err(RenewError::OfRange { token });
    }
    let shards = engine.shards();
    let _pin = shards.pin_given(key, named.bytes.map_or(Given::Pinned, Given::Bytes));
    let _pin = shards.pin_or_refuse(key, &key)?;
    shards.in_shard(key, || {
        let name = GrantId {
            hold,
            ..engine.name(key, token.to_token())
        };
        let amended = engine.queues().amend(&name, &amendment);
        let lease = amended.map_err(|failure| renew_error(failure, token))?;
        Ok(lease.attributes.permits_in(lease.mode))
    })
}

async fn set_value(
    engine: &Engine,
    lease: Subject<'_>,
    value: Value,
    wait: WaitForAnswer,
) -> Result<(), RenewError> {
    let length = value.len();
    if length > Value::MAX_LEN {
        return Err(RenewError::ValueTooLong { length });
    }
    let amendment = Amendment::Value(value.non_empty());
    amend(engine, lease, amendment, wait).await.map(drop)
}

async fn keep_permits(
    engine: &Engine,
    lease: Subject<'_>,
    count: u32,
    wait: WaitForAnswer,
) -> Result<(), RenewError> {
    // A count out of range changes nothing, and the error gets the number of the lease's permits.
    let kept = if count == 0 { MAX_PERMITS } else { count };
    let amendment = Amendment::KeepPermits(kept.min(MAX_PERMITS));
    let held = amend(engine, lease, amendment, wait).await?;
    if count == 0 || held < count {
        return Err(RenewError::PermitCount { count, held });
    }
    Ok(())
}

/// # The value and the permits
///
/// On a [coordinating](crate::node::NodeBuilder::coordinating) node these calls block for the
/// answer, which is durable. A task calls the forms that end in `_async`. These may be dropped at
/// any time, and a change that was polled continues.
impl Lease<'_> {
    /// Replaces the [value](crate::Acquire::value) of the lease. An empty value removes it.
    ///
    /// The token and the deadline stay. From now on the key's queue holds the lease, so calls for
    /// it take a mutex.
    ///
    /// # Errors
    ///
    /// - [`RenewError::Expired`] if the lease is over, or was transferred. So a former holder can't
    ///   change the value of a later one.
    /// - [`RenewError::ValueTooLong`] for more than [`Value::MAX_LEN`] bytes.
    /// - [`RenewError::Unanswered`] on a coordinating node. The call may still take effect, even
    ///   after a later one.
    /// - [`RenewError::NotServed`], [`RenewError::OutOfMemory`] and [`RenewError::Closed`].
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::LockManager;
    ///
    /// let locks = LockManager::new();
    /// let lease = locks.try_acquire("import", 1, Duration::from_secs(10))?;
    /// lease.set_value("at row 4000")?;
    /// assert_eq!(locks.validate("import", lease.token())?.value, Some("at row 4000".into()));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn set_value(&self, value: impl Into<Value>) -> Result<(), RenewError> {
        let engine = self.open_engine()?;
        blocking(set_value(
            engine,
            self.subject(),
            value.into(),
            WaitForAnswer::Block,
        ))
    }

    /// Like [`set_value`](Self::set_value), for a task.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub async fn set_value_async(&self, value: impl Into<Value>) -> Result<(), RenewError> {
        set_value(
            self.open_engine()?,
            self.subject(),
            value.into(),
            WaitForAnswer::Yield,
        )
        .await
    }

    /// Gives back all [permits](crate::Acquire::permits) of the lease but `count`. Waiters get them
    /// at once.
    ///
    /// The call names what stays, so it is safe to repeat. The token and the deadline stay. It
    /// applies to all [holds](Self#holds) of the lease.
    ///
    /// # Errors
    ///
    /// - [`RenewError::PermitCount`] if `count` is 0, or more than the lease has. Nothing has
    ///   changed then.
    /// - [`RenewError::Unanswered`] on a coordinating node. The call may still take effect, so rely
    ///   on `count` permits only.
    /// - The other errors of [`set_value`](Self::set_value).
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::LockManager;
    ///
    /// let (locks, ttl) = (LockManager::new(), Duration::from_secs(10));
    /// let query = locks.acquire("memory", 1, ttl).permits(8, 10).wait()?;
    /// assert!(locks.acquire("memory", 2, ttl).permits(5, 10).try_now().is_err());
    /// query.keep_permits(3)?;
    /// assert!(locks.acquire("memory", 2, ttl).permits(5, 10).try_now().is_ok());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[doc(alias = "give_back")]
    #[doc(alias = "release_permits")]
    #[doc(alias = "split")]
    pub fn keep_permits(&self, count: u32) -> Result<(), RenewError> {
        let engine = self.open_engine()?;
        blocking(keep_permits(
            engine,
            self.subject(),
            count,
            WaitForAnswer::Block,
        ))
    }

    /// Like [`keep_permits`](Self::keep_permits), for a task.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub async fn keep_permits_async(&self, count: u32) -> Result<(), RenewError> {
        keep_permits(
            self.open_engine()?,
            self.subject(),
            count,
            WaitForAnswer::Yield,
        )
        .await
    }

    fn open_engine(&self) -> Result<&Engine, RenewError> {
        if self.engine_ref().is_closed() {
            return Err(RenewError::Closed);
        }
        Ok(self.engine_ref().get())
    }

    fn subject(&self) -> Subject<'static> {
        let key = self.key();
        Subject {
            named: Named { key, bytes: None },
            token: self.token(),
            hold: self.hold(),
        }
    }
}

/// # Values, permits and limits
///
/// On a [coordinating](crate::node::NodeBuilder::coordinating) node these calls block for the
/// answer, which is durable. A task calls the forms that end in `_async`. These may be dropped at
/// any time, and a change that was polled continues.
impl LockManager {
    /// Like [`Lease::set_value`], for the lease with that token.
    ///
    /// # Errors
    ///
    /// Those of that method, [`RenewError::NeverGranted`], and [`RenewError::OfRange`].
    pub fn set_value(
        &self,
        key: impl ToKey,
        token: FencingToken,
        value: impl Into<Value>,
    ) -> Result<(), RenewError> {
        let lease = self.subject(&key, token);
        blocking(set_value(
            &self.engine,
            lease,
            value.into(),
            WaitForAnswer::Block,
        ))
    }

    /// Like [`set_value`](Self::set_value), for a task.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub async fn set_value_async(
        &self,
        key: impl ToKey,
        token: FencingToken,
        value: impl Into<Value>,
    ) -> Result<(), RenewError> {
        let lease = self.subject(&key, token);
        set_value(&self.engine, lease, value.into(), WaitForAnswer::Yield).await
    }

    /// Like [`Lease::keep_permits`], for the lease with that token.
    ///
    /// # Errors
    ///
    /// Those of that method, [`RenewError::NeverGranted`], and [`RenewError::OfRange`].
    pub fn keep_permits(
        &self,
        key: impl ToKey,
        token: FencingToken,
        count: u32,
    ) -> Result<(), RenewError> {
        let lease = self.subject(&key, token);
        blocking(keep_permits(
            &self.engine,
            lease,
            count,
            WaitForAnswer::Block,
        ))
    }

    /// Like [`keep_permits`](Self::keep_permits), for a task.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub async fn keep_permits_async(
        &self,
        key: impl ToKey,
        token: FencingToken,
        count: u32,
    ) -> Result<(), RenewError> {
        keep_permits(
            &self.engine,
            self.subject(&key, token),
            count,
            WaitForAnswer::Yield,
        )
        .await
    }

    /// Gives a semaphore a limit of its own, also while its permits are held.
    ///
    /// From now on, `limit` counts in place of the `of` of all holders, all waiters and all later
    /// requests. A higher limit admits waiters at once. A lower one takes no permit away: nothing
    /// is granted until enough have been given back. Requests for more than `limit` permits fail
    /// with [`PermitCount`](crate::AcquireError::PermitCount), also those that wait. So does a
    /// request for more than its own `of`.
    ///
    /// The limit stays until [`clear_limit`](Self::clear_limit), also while the key is free, and
    /// through checkpoints, moves and failovers. Only a crash that loses the key's locks loses it.
    /// Until then the key takes memory, which [`max_keys`](crate::Builder::max_keys) does not
    /// count, and its leases cost as much as those with an option.
    ///
    /// Takes time in the number of the key's waiters.
    ///
    /// # Errors
    ///
    /// [`LimitError::Permits`] unless `limit` is from 1 to 2^30 - 1.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::LockManager;
    ///
    /// let (locks, ttl) = (LockManager::new(), Duration::from_secs(10));
    /// let download = |worker: u64| locks.acquire("downloads", worker, ttl).permit(1).try_now();
    /// let _first = download(1)?;
    /// assert!(download(2).is_err());
    /// locks.set_limit("downloads", 2)?;
    /// assert!(download(2).is_ok());
    /// locks.clear_limit("downloads")?;
    /// assert!(download(2).is_err());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[doc(alias = "add_permits")]
    #[doc(alias = "set_permits")]
    pub fn set_limit(&self, key: impl ToKey, limit: u32) -> Result<(), LimitError> {
        blocking(self.set_limit_with(&key, Some(limit), WaitForAnswer::Block))
    }

    /// Like [`set_limit`](Self::set_limit), for a task.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub async fn set_limit_async(&self, key: impl ToKey, limit: u32) -> Result<(), LimitError> {
        self.set_limit_with(&key, Some(limit), WaitForAnswer::Yield)
            .await
    }

    /// Removes the limit that [`set_limit`](Self::set_limit) has set, if there is one. The `of` of
    /// requests counts again.
    ///
    /// # Errors
    ///
    /// [`LimitError::InUse`] while more permits are held than the lowest `of` among their holders.
    pub fn clear_limit(&self, key: impl ToKey) -> Result<(), LimitError> {
        blocking(self.set_limit_with(&key, None, WaitForAnswer::Block))
    }

    /// Like [`clear_limit`](Self::clear_limit), for a task.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub async fn clear_limit_async(&self, key: impl ToKey) -> Result<(), LimitError> {
        self.set_limit_with(&key, None, WaitForAnswer::Yield).await
    }

    fn subject<'n>(&self, key: &'n impl ToKey, token: FencingToken) -> Subject<'n> {
        Subject {
            named: self.named(key),
            token,
            hold: BY_TOKEN,
        }
    }

    async fn set_limit_with(
        &self,
        key: &impl ToKey,
        limit: Option<u32>,
        wait: WaitForAnswer,
    ) -> Result<(), LimitError> {
        if let Some(of) = limit.filter(|&of| !Mode::Permit { of }.is_valid()) {
            return Err(LimitError::Permits { of });
        }
        if let Some(asked) = self.ask(KeyOp::SetLimit(limit), key, None, wait) {
            return asked.limited().await;
        }
        let raw = self.key(key);
        self.in_shard(raw, key, || self.engine.queues().set_limit(raw, limit))
    }
}
