//! The locks of a transaction on keys.

use std::fmt;
use std::future::Future;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use super::Transaction;
use super::request::LockRequest;
use crate::error::{AcquireError, TransactionError};
use crate::manager::coordinated;
use crate::manager::remote::{WaitForAnswer, blocking};
use crate::types::{FencingToken, Key, Mode, ToKey};

impl Transaction<'_> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn ask(&mut self, named: &impl ToKey, mode: Mode) -> LockRequest<'_> {
        let engine = self.engine.get();
        let key = Key::of_name(named, self.state.slot, &engine.seed);
        let target = if engine.shards().wants_names() {
            self.state.note_name(engine, key, named)
        } else {
            None
        };
        LockRequest::new(engine, &mut self.state, key, mode, target)
    }
}

/// # Locking a key
impl<'m> Transaction<'m> {
    /// Waits until `key` can be locked in that mode, and locks it.
    ///
    /// Returns a [`TransactionLock`]: `.await` it, or block with [`TransactionLock::wait`]. It
    /// resolves to the fencing token of the lock. Waiting locks are granted in the order of their
    /// arrival, with two exceptions. A transaction that has locked the key already comes before the
    /// others. And one may pass waiting transactions that have fewer locks, since it keeps more
    /// keys idle. It never passes a lease, and at most eight take a place right before one waiter.
    /// That order keeps the chains of waits short, and deadlocks rare.
    ///
    /// The manager renews the transaction's other locks during the wait, however long that takes.
    /// So bound a wait that may be part of a deadlock across managers, or see
    /// [`with_age`](Self::with_age).
    ///
    /// # Errors
    ///
    /// Those of [`LockManager::acquire`](crate::LockManager::acquire) and of
    /// [`try_lock`](Self::try_lock). If the error [`needs_restart`](AcquireError::needs_restart),
    /// as [`Deadlock`](AcquireError::Deadlock) does, call [`restart`](Self::restart) so that the
    /// others can continue. A transaction that has a lock does not wait for capacity under
    /// [`max_keys`](crate::Builder::max_keys): it fails with
    /// [`CapacityExceeded`](AcquireError::CapacityExceeded).
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn lock(&mut self, key: impl ToKey, mode: Mode) -> TransactionLock<'_, 'm> {
        TransactionLock(self.ask(&key, mode), PhantomData)
    }

    /// Locks `key` now, or returns why that is not possible. Never waits for the key.
    ///
    /// Returns the fencing token of the lock. On a
    /// [coordinating](crate::node::NodeBuilder::coordinating) node it blocks for the answer: in a
    /// task, call [`TransactionLock::try_async`].
    ///
    /// # Errors
    ///
    /// Those of [`LockManager::try_acquire`](crate::LockManager::try_acquire).
    /// [`Lapsed`](AcquireError::Lapsed) if the transaction has lost any of its locks, and
    /// [`Aborted`](AcquireError::Aborted): then [`restart`](Self::restart) it. Otherwise its other
    /// locks stay. A coordinating node may find a loss only at the next heartbeat or `prepare`.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn try_lock(&mut self, key: impl ToKey, mode: Mode) -> Result<FencingToken, AcquireError> {
        self.ask(&key, mode).answer_now()
    }

    /// Releases one lock before the end of the transaction, and returns `false` if it has none on
    /// `key`.
    ///
    /// Two-phase locking ends here: another transaction may change the key before this one commits.
    /// Use it for a row that was only read, or under read committed. The key of a position or a
    /// range is that of [`Space::key`](crate::Space::key).
    ///
    /// # Errors
    ///
    /// Those of [`commit`](Self::commit), for this lock. It then counts as lost.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{LockManager, Mode};
    ///
    /// let locks = LockManager::new();
    /// let mut scan = locks.transaction(1, Duration::from_secs(10));
    /// scan.lock("row", Mode::Shared).wait()?;
    /// assert!(scan.unlock("row")?);
    /// assert!(locks.is_empty());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn unlock(&mut self, key: impl ToKey) -> Result<bool, TransactionError> {
        blocking(self.unlock_with(self.key_of(&key), WaitForAnswer::Block))
    }

    /// Like [`unlock`](Self::unlock), but awaits the answer on a
    /// [coordinating](crate::node::NodeBuilder::coordinating) node.
    ///
    /// # Errors
    ///
    /// Those of that method.
    ///
    /// # Cancel safety
    ///
    /// A call that was polled continues, and the transaction no longer has that lock.
    pub async fn unlock_async(&mut self, key: impl ToKey) -> Result<bool, TransactionError> {
        self.unlock_with(self.key_of(&key), WaitForAnswer::Yield)
            .await
    }

    async fn unlock_with(
        &mut self,
        key: Key,
        wait: WaitForAnswer,
    ) -> Result<bool, TransactionError> {
        if let Some(holder) = self.state.coordinated() {
            return coordinated::answer(self.engine.get(), wait, holder.unlock(key)).await;
        }

        let Some(index) = self.state.locks.index_of(key) else {
            return Ok(false);
        };
        self.state.unlock(self.engine.get(), index)?;
        Ok(true)
    }
}

/// A pending lock of a transaction, made by [`Transaction::lock`]: a future that resolves to the
/// lock's fencing token.
///
/// It has the same calls to wait, to try and to time out as an [`Acquire`](crate::Acquire). It
/// borrows the transaction, so for a task of its own, move the
/// [owned transaction](Transaction::into_owned) there.
///
/// # Cancel safety
///
/// May be dropped at any time. The transaction then leaves the queue, and keeps the locks that it
/// has. If its next wait is for the same key, it gets its old position back. So a wait in slices
/// loses no turn, except one that comes between two slices.
///
/// On a manager, each timeout lets the requests go ahead that only this one was holding back. So a
/// range, a `lock_all` or a writer among readers needs a timeout in which its present holders can
/// finish. For a shorter one, call [`wait_for`](Self::wait_for), or put the timeout around `&mut`
/// of the future.
///
/// A stronger mode that was granted at that moment stays, with its new [token](Transaction::token).
#[must_use = "a lock does nothing until it is awaited or waited for"]
pub struct TransactionLock<'t, 'm>(LockRequest<'t>, PhantomData<&'t mut Transaction<'m>>);

impl TransactionLock<'_, '_> {
    /// Blocks the thread until the key is locked.
    ///
    /// # Errors
    ///
    /// See [`Transaction::lock`].
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn wait(self) -> Result<FencingToken, AcquireError> {
        self.0.wait(None)
    }

    /// Blocks the thread until the key is locked, for `timeout` of real time at most.
    ///
    /// With a `timeout` of zero the call tries once, like [`Transaction::try_lock`].
    ///
    /// # Errors
    ///
    /// See [`Transaction::lock`], and [`AcquireError::TimedOut`].
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn wait_timeout(self, timeout: Duration) -> Result<FencingToken, AcquireError> {
        self.0.wait(Some(timeout))
    }

    /// Like [`wait_timeout`](Self::wait_timeout), with a `deadline` in real time.
    ///
    /// # Errors
    ///
    /// Those of that method.
    #[inline]
    pub fn wait_until(self, deadline: Instant) -> Result<FencingToken, AcquireError> {
        self.wait_timeout(deadline.saturating_duration_since(Instant::now()))
    }

    /// Blocks the thread for `timeout` of real time at most, and stays in the queue at the timeout.
    ///
    /// A [coordinating](crate::node::NodeBuilder::coordinating) node renews the transaction's other
    /// locks only during these calls, unless it has [`auto_renew`](Transaction::auto_renew).
    ///
    /// # Errors
    ///
    /// Those of [`wait_timeout`](Self::wait_timeout). After any other result, each later call
    /// returns `TimedOut` at once.
    pub fn wait_for(&mut self, timeout: Duration) -> Result<FencingToken, AcquireError> {
        self.0.wait_for(timeout)
    }

    /// Locks the key now, or returns why that is not possible, like [`Transaction::try_lock`].
    ///
    /// # Errors
    ///
    /// Those of that method. [`AcquireError::TimedOut`] if the lock was polled before: it then
    /// leaves the queue.
    pub fn try_now(mut self) -> Result<FencingToken, AcquireError> {
        self.0.try_now()
    }

    /// Like [`try_now`](Self::try_now), but awaits the answer on a
    /// [coordinating](crate::node::NodeBuilder::coordinating) node.
    ///
    /// # Errors
    ///
    /// Those of that method.
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any time. A lock that was granted stays with the transaction.
    pub async fn try_async(mut self) -> Result<FencingToken, AcquireError> {
        self.0.try_async().await
    }
}

impl Future for TransactionLock<'_, '_> {
    type Output = Result<FencingToken, AcquireError>;

    /// Polls the lock. Does not panic: after it has resolved, it stays pending.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let answer = match self.0.answer_fast() {
            Some(answer) => answer,
            None => ready!(self.0.poll_slow(context)),
        };
        Poll::Ready(answer.map_err(|error| *error))
    }
}

impl fmt::Debug for TransactionLock<'_, '_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.describe(f, "TransactionLock")
    }
}
