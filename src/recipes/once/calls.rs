//! The options of a `Once`, and the calls that keep their outcomes in memory.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::marks::Codec;
use super::outcomes::Outcomes;
use super::{KEPT, Once, OnceError};
use crate::engine::block_on::block_on;
use crate::manager::remote::WaitForAnswer;
use crate::{AcquireError, Lease, LockManager};

/// # Name and options
impl<T> Once<T> {
    /// Operations of that name, whose callers hold leases of length `ttl`.
    ///
    /// This value and its clones have the same outcomes. Others of the same name wait for each
    /// other, and learn that an operation is [done](OnceError::AlreadyDone), or get its
    /// [shared](Self::share_outcomes) outcome.
    #[must_use]
    pub fn new(locks: &LockManager, name: impl Into<Arc<str>>, ttl: Duration) -> Self {
        Self {
            locks: locks.clone(),
            name: name.into(),
            ttl,
            kept: KEPT,
            max_wait: None,
            fingerprint: None,
            codec: None,
            #[cfg(feature = "sqlite")]
            allows_savepoints: false,
            outcomes: Arc::new(Mutex::new(Outcomes::new())),
        }
    }

    /// Sets how long outcomes are kept in memory, and their operations count as done. Default: a
    /// day.
    ///
    /// Applies to operations that run through this handle. Its clones that wait for an operation
    /// get the outcome even if this is zero.
    #[must_use]
    pub fn keep_for(mut self, time: Duration) -> Self {
        self.kept = time;
        self
    }

    /// Sets how long a call waits while other callers run the operation. Default: no limit, but for
    /// the `max_wait` of a coordinating node.
    ///
    /// The call then runs nothing, and fails with [`AcquireError::TimedOut`] in
    /// [`OnceError::Acquire`]. With zero it tries once, and never waits. Applies to calls through
    /// this handle. A blocked thread counts real time, and a task the time of the manager's clock.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::recipes::{Once, OnceError};
    /// use tenure::{AcquireError, LockManager};
    ///
    /// let payments = Once::new(&LockManager::new(), "payments", Duration::from_secs(30));
    /// let payments = payments.max_wait(Duration::ZERO);
    /// let paid = payments.run("order 42", |_| {
    ///     // The client retries while its first request is under way.
    ///     let retry = payments.run("order 42", |_| Ok::<_, ()>("paid twice"));
    ///     assert_eq!(retry, Err(OnceError::Acquire(AcquireError::TimedOut)));
    ///     Ok::<_, ()>("paid")
    /// });
    /// assert_eq!(paid, Ok("paid"));
    /// ```
    #[must_use]
    pub fn max_wait(mut self, time: Duration) -> Self {
        self.max_wait = Some(time);
        self
    }

    /// Returns a handle for one request, which refuses the outcome of another request with the same
    /// key.
    ///
    /// The fingerprint is stored with the outcome, byte for byte: take a digest of a request that
    /// is long or secret. A call fails with [`KeyReused`](OnceError::KeyReused) if it and the
    /// outcome both have a fingerprint, and these differ. A table needs the column `fingerprint`;
    /// see [`postgres`](super::postgres) and [`sqlite`](super::sqlite).
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::LockManager;
    /// use tenure::recipes::{Once, OnceError};
    ///
    /// let payments = Once::new(&LockManager::new(), "payments", Duration::from_secs(30));
    /// let pay = |request: &str| {
    ///     payments.with_fingerprint(request).run("order 42", |_| Ok::<_, ()>("paid"))
    /// };
    /// assert_eq!(pay("100 EUR"), Ok("paid"));
    /// assert_eq!(pay("900 EUR"), Err(OnceError::KeyReused));
    /// ```
    #[must_use]
    pub fn with_fingerprint(&self, fingerprint: impl AsRef<[u8]>) -> Self {
        Self {
            fingerprint: Some(fingerprint.as_ref().into()),
            ..self.clone()
        }
    }

    /// Gives outcomes to the other `Once`s of this name, on any machine, and takes theirs. They
    /// travel as text.
    ///
    /// An outcome of up to 1,000 bytes becomes part of the [value](crate::Value) of the lease that
    /// marks its success. For a longer one, the others get [`AlreadyDone`](OnceError::AlreadyDone).
    /// Journals and checkpoints store that value, and operators can list it. So share no secret.
    ///
    /// A single manager then has such a lease for each success too, so that its checkpoints keep
    /// the outcomes.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::LockManager;
    /// use tenure::recipes::Once;
    ///
    /// let locks = LockManager::new();
    /// let machine = || Once::new(&locks, "payments", Duration::from_secs(30)).share_outcomes();
    /// assert_eq!(machine().run("order 42", |_| Ok::<_, ()>(1001)), Ok(1001));
    /// assert_eq!(machine().run("order 42", |_| Ok::<_, ()>(1002)), Ok(1001));
    /// ```
    #[must_use]
    pub fn share_outcomes(self) -> Self
    where
        T: fmt::Display + FromStr,
    {
        self.share_outcomes_with(
            |outcome| Some(outcome.to_string().into_bytes()),
            |bytes| str::from_utf8(bytes).ok()?.parse().ok(),
        )
    }

    /// Like [`share_outcomes`](Self::share_outcomes), in a format of your own.
    ///
    /// If one of the functions returns `None`, the other callers get
    /// [`AlreadyDone`](OnceError::AlreadyDone).
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::LockManager;
    /// use tenure::recipes::Once;
    ///
    /// let payments = Once::new(&LockManager::new(), "payments", Duration::from_secs(30));
    /// let payments: Once<(u16, String)> = payments.share_outcomes_with(
    ///     |response| serde_json::to_vec(response).ok(),
    ///     |bytes| serde_json::from_slice(bytes).ok(),
    /// );
    /// ```
    #[must_use]
    pub fn share_outcomes_with(
        mut self,
        encode: fn(&T) -> Option<Vec<u8>>,
        decode: fn(&[u8]) -> Option<T>,
    ) -> Self {
        self.codec = Some(Codec { encode, decode });
        self
    }
}

/// # With outcomes in memory
impl<T: Clone> Once<T> {
    /// Runs the operation, or waits for the caller that runs it, and returns the outcome. Blocks
    /// the thread.
    ///
    /// Don't call it from within an operation, unless the keys have an order. Two operations that
    /// wait for each other, or one that waits for itself, would run a second time when their TTL is
    /// over.
    ///
    /// # Errors
    ///
    /// See [`OnceError`].
    pub fn run<E>(
        &self,
        key: &str,
        operation: impl FnOnce(&Lease<'_>) -> Result<T, E>,
    ) -> Result<T, OnceError<E>> {
        // It never has to be polled again, since it blocks where it waits.
        let run = self.run_with(key, WaitForAnswer::Block, async |lease| operation(lease));
        let outcome = block_on(run, None, None);
        outcome.unwrap_or(Err(OnceError::Acquire(AcquireError::TimedOut)))
    }

    /// Runs an async operation, or awaits the caller that runs it, and returns the outcome. The
    /// warning of [`run`](Self::run) about nested calls applies here too.
    ///
    /// If the future is dropped, the operation is cancelled, and the next caller runs its own.
    ///
    /// # Errors
    ///
    /// See [`OnceError`].
    pub async fn run_async<E>(
        &self,
        key: &str,
        operation: impl AsyncFnOnce(&Lease<'_>) -> Result<T, E>,
    ) -> Result<T, OnceError<E>> {
        self.run_with(key, WaitForAnswer::Yield, operation).await
    }

    /// Returns the outcome that this value and its clones have for that key, unless it has another
    /// fingerprint. It asks no other caller: only [`run`](Self::run) finds out whether the
    /// operation is done.
    #[must_use]
    pub fn outcome(&self, key: &str) -> Option<T> {
        self.known::<()>(self.key(key).key)?.ok()
    }
}
