//! The future and the guard of one key.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use super::state::{Access, Ticket};
use super::table::{HashedIdentity, TableRef};
use super::waiting::{block, cooperate};
use crate::types::FencingToken;

/// The future of [`Locks::read`](super::Locks::read) and [`Locks::write`](super::Locks::write),
/// which resolves to a [`Guard`].
///
/// It joins the queue of its key at the first poll. When its turn comes, the key is its own, even
/// if it is not polled. Once it has resolved, it stays pending.
///
/// # Cancel safety
///
/// May be dropped at any time, such as by a timeout. It then loses its place in the queue, and a
/// lock that was granted meanwhile passes on to the next waiter.
#[must_use = "a lock is not taken until it is awaited"]
pub struct Lock<'t> {
    /// `None` once the guard has it.
    table: Option<TableRef<'t>>,
    name: HashedIdentity,
    access: Access,
    /// Of its waiter, while it is in the queue.
    ticket: Option<Ticket>,
}

impl<'t> Lock<'t> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn new(table: TableRef<'t>, name: HashedIdentity, access: Access) -> Self {
        Self {
            table: Some(table),
            name,
            access,
            ticket: None,
        }
    }

    /// Returns the same future without the borrow of the table. It keeps its place in the queue.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn into_owned(mut self) -> Lock<'static> {
        Lock {
            table: self.table.take().map(TableRef::into_owned),
            name: self.name,
            access: self.access,
            ticket: self.ticket.take(),
        }
    }

    /// Returns the guard if that needs no wait.
    #[cfg_attr(not(debug_assertions), inline(always))]
    #[must_use = "dropping the guard releases the lock"]
    pub fn try_now(mut self) -> Option<Guard<'t>> {
        match self.poll_key(None) {
            Poll::Ready(token) => Some(self.guard(token)),
            Poll::Pending => None,
        }
    }

    /// Blocks the thread until the key is locked.
    ///
    /// In a task, `.await` the lock instead. A blocked worker thread may be the one that the
    /// holder's task needs.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub fn wait(mut self) -> Guard<'t> {
        loop {
            if let Some(guard) = self.wait_for(Duration::MAX) {
                return guard;
            }
        }
    }

    /// Blocks the thread until the key is locked. Returns `None` after `timeout` of real time.
    #[must_use = "dropping the guard releases the lock"]
    pub fn wait_timeout(mut self, timeout: Duration) -> Option<Guard<'t>> {
        self.wait_for(timeout)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn wait_for(&mut self, timeout: Duration) -> Option<Guard<'t>> {
        // The waker of a thread takes an allocation.
        let token = match self.poll_key(None) {
            Poll::Ready(token) => token,
            Poll::Pending => block(timeout, |waker| self.poll_key(Some(waker)))?,
        };
        Some(self.guard(token))
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn poll_key(&mut self, waker: Option<&Waker>) -> Poll<FencingToken> {
        match &self.table {
            Some(table) => table.poll(&self.name, self.access, &mut self.ticket, waker),
            None => Poll::Pending,
        }
    }

    #[inline]
    fn guard(&mut self, token: FencingToken) -> Guard<'t> {
        Guard {
            table: self.table.take(),
            name: self.name,
            token,
        }
    }
}

impl<'t> Future for Lock<'t> {
    type Output = Guard<'t>;

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Guard<'t>> {
        let token = ready!(cooperate(
            context,
            #[inline(always)]
            |waker| self.poll_key(Some(waker))
        ));
        Poll::Ready(self.guard(token))
    }
}

impl Drop for Lock<'_> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn drop(&mut self) {
        if let Some(table) = &self.table
            && let Some(ticket) = self.ticket
        {
            table.cancel(self.name, ticket);
        }
    }
}

impl fmt::Debug for Lock<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lock")
            .field("access", &self.access)
            .field("waiting", &self.ticket.is_some())
            .finish_non_exhaustive()
    }
}

/// A key that is locked for reading or writing. Dropping the guard releases it, on any thread.
///
/// A `Guard<'static>` is *owned*: it keeps its table alive. A panic releases the lock like any
/// drop, and poisons nothing.
///
/// If the compiler calls a closure that takes an owned guard "not general enough", wrap the guard
/// in a struct of your own, without a lifetime. That also holds for the guards of a `LockMap`.
#[must_use = "dropping the guard releases the lock"]
pub struct Guard<'t> {
    /// `None` once another guard has the lock.
    table: Option<TableRef<'t>>,
    name: HashedIdentity,
    token: FencingToken,
}

impl Guard<'_> {
    /// Returns the fencing token, which is above that of every earlier lock on this key.
    ///
    /// It lets a resource reject a write that outlives its guard, such as that of a cancelled task.
    /// The tokens of a new table begin at the date, so they also [rise across a
    /// restart](crate::manual::fencing#tokens-after-a-restart).
    #[must_use]
    pub fn token(&self) -> FencingToken {
        self.token
    }

    /// Turns a write lock into a read lock with the same token. No writer comes in between, and
    /// readers at the head of the queue go on. A read lock stays as it is.
    ///
    /// ```
    /// let locks = tenure::Locks::<u64>::new();
    /// let reading = locks.blocking_write(&7).downgrade();
    /// assert!(locks.try_read(&7).is_some() && locks.try_write(&7).is_none());
    /// ```
    pub fn downgrade(self) -> Self {
        if let Some(table) = &self.table {
            table.downgrade(&self.name);
        }
        self
    }

    /// Returns the same guard without the borrow of the table.
    #[inline]
    pub fn into_owned(mut self) -> Guard<'static> {
        Guard {
            table: self.table.take().map(TableRef::into_owned),
            name: self.name,
            token: self.token,
        }
    }
}

impl Drop for Guard<'_> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn drop(&mut self) {
        if let Some(table) = &self.table {
            table.unlock(&self.name);
        }
    }
}

impl fmt::Debug for Guard<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Guard")
            .field("token", &self.token())
            .finish_non_exhaustive()
    }
}
