//! The request for a key's value, or else for the turn to load it. `loads.rs` has the protocol.

use std::any::TypeId;
use std::borrow::Borrow;
use std::convert::Infallible;
use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use super::claim::{EntryClaim, Hold, UnresolvedKey};
use super::loads::{Failure, LoadAnswer};
use super::member::RoundMember;
use super::one::Loaded;
use crate::locks::state::Access;
use crate::locks::waiting::{cooperate, poll_now, poll_until_ready, poll_within};
use crate::sync::Arc;
use crate::types::FencingToken;

/// The future of [`LockMap::lookup`](super::LockMap::lookup) and
/// [`lookup_shared`](super::LockMap::lookup_shared), which resolves to a [`Found`].
///
/// It begins to wait at the first poll. Once it has resolved, it stays pending.
///
/// # Cancel safety
///
/// May be dropped at any time, such as by a timeout. If it was next to load, another caller is.
#[must_use = "a key is not looked up until it is awaited"]
pub struct Lookup<'m, 'k, K, V, Q: ?Sized = K, E = Infallible> {
    /// `None` once the key has been looked up.
    wanted: Option<UnresolvedKey<'m, 'k, K, V, Q>>,
    /// `None` until it has to wait or to load.
    member: Option<RoundMember<'m, K, V>>,
    /// Without a pin while the member waits for an answer.
    claim: EntryClaim<'m, K, V>,
    errors: PhantomData<fn(E) -> E>,
}

impl<'m, 'k, K, V, Q, E> Lookup<'m, 'k, K, V, Q, E>
where
    K: Borrow<Q>,
    Q: Eq + ?Sized,
    E: Clone + 'static,
{
    #[inline]
    pub(super) fn new(wanted: UnresolvedKey<'m, 'k, K, V, Q>) -> Self {
        Self {
            wanted: Some(wanted),
            member: None,
            claim: EntryClaim::none(),
            errors: PhantomData,
        }
    }

    /// Returns the same future without the borrows of the map and the key. It keeps its place.
    pub fn into_owned(self) -> Lookup<'static, 'static, K, V, K, E> {
        let claim = match self.wanted {
            Some(wanted) => wanted.pin(Access::Read),
            None => self.claim,
        };
        Lookup {
            wanted: None,
            member: self.member.map(RoundMember::into_owned),
            claim: claim.into_owned(),
            errors: PhantomData,
        }
    }

    /// Returns the value or the vacancy if that needs no wait.
    #[must_use = "dropping the result releases the lock"]
    pub fn try_now(mut self) -> Option<Found<'m, K, V, E>> {
        poll_now(|waker| self.poll_key(waker))
    }

    /// Blocks the thread until there is a result; see [`Lock::wait`](crate::locks::Lock::wait).
    pub fn wait(mut self) -> Found<'m, K, V, E> {
        poll_until_ready(|waker| self.poll_key(waker))
    }

    /// Blocks the thread until there is a result. Returns `None` after `timeout` of real time.
    #[must_use = "dropping the result releases the lock"]
    pub fn wait_timeout(mut self, timeout: Duration) -> Option<Found<'m, K, V, E>> {
        poll_within(timeout, |waker| self.poll_key(waker))
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn poll_key(&mut self, waker: Option<&Waker>) -> Poll<Found<'m, K, V, E>> {
        if let Some(wanted) = self.wanted.take()
            && let Some(hold) = wanted.arrive(Access::Read, None, &mut self.claim)
        {
            if hold.value().is_some() {
                return Poll::Ready(Found::Value(Loaded::new(hold)));
            }
            self.claim = wanted.pin(Access::Read);
        }
        self.poll_slow(waker)
    }

    #[cold]
    fn poll_slow(&mut self, waker: Option<&Waker>) -> Poll<Found<'m, K, V, E>> {
        if self.member.is_none() {
            self.member = RoundMember::join(&self.claim, TypeId::of::<E>());
        }
        let Some(member) = &self.member else {
            return Poll::Pending;
        };
        let end = ready!(poll_member(member, &mut self.claim, waker));
        let member = self.member.take().expect("it has just been polled");
        Poll::Ready(match end {
            Ok(hold) if hold.value().is_some() => Found::Value(member.publish(hold)),
            Ok(hold) => {
                member.begin_load();
                Found::Vacancy(Vacancy {
                    member,
                    hold,
                    errors: PhantomData,
                })
            }
            Err(failure) => {
                let error = failure.downcast_ref::<E>();
                Found::Failure(error.expect("it accepts no other type").clone())
            }
        })
    }
}

/// Takes the steps of a member until it holds the key with a value, or for a load.
fn poll_member<'m, K, V>(
    member: &RoundMember<'m, K, V>,
    claim: &mut EntryClaim<'m, K, V>,
    waker: Option<&Waker>,
) -> Poll<Result<Hold<'m, K, V>, Failure>> {
    loop {
        // It is held during the miss (rule 1).
        let mut reading = None;
        if claim.has_pin() {
            let hold = ready!(claim.poll(waker));
            if hold.value().is_some() || claim.access == Access::Write {
                return Poll::Ready(Ok(hold));
            }
            reading = Some(hold);
        }
        *claim = match ready!(member.poll(waker)) {
            LoadAnswer::Turn if reading.is_some() => member.claim(Access::Write),
            // A writer may have inserted a value since the miss, and readers may hold that.
            LoadAnswer::Turn => member.claim(Access::Read),
            LoadAnswer::Value(value) => return Poll::Ready(Ok(member.hold(value))),
            LoadAnswer::Failure(failure) => return Poll::Ready(Err(failure)),
        };
    }
}

impl<'m, K, V, Q, E> Future for Lookup<'m, '_, K, V, Q, E>
where
    K: Borrow<Q>,
    Q: Eq + ?Sized,
    E: Clone + 'static,
{
    type Output = Found<'m, K, V, E>;

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        cooperate(
            context,
            #[inline(always)]
            |waker| self.poll_key(Some(waker)),
        )
    }
}

impl<K, V, Q: ?Sized, E> fmt::Debug for Lookup<'_, '_, K, V, Q, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lookup")
            .field("waiting", &self.member.is_some())
            .finish_non_exhaustive()
    }
}

/// The result of a [`Lookup`].
#[derive(Debug)]
#[must_use = "dropping it releases the lock"]
pub enum Found<'m, K, V, E = Infallible> {
    /// The key has a value.
    Value(Loaded<'m, K, V>),
    /// The key has none, and this caller is to load it.
    Vacancy(Vacancy<'m, K, V, E>),
    /// Another caller's load has failed during the wait. Only
    /// [`lookup_shared`](super::LockMap::lookup_shared) returns this, and needs an arm for it.
    Failure(E),
}

/// A load under way: the write lock of a key without a value. Other callers wait for its end.
///
/// Dropping it gives up the load. Then [another caller](super::LockMap::get_or_load) loads.
#[must_use = "dropping it gives up the load"]
pub struct Vacancy<'m, K, V, E = Infallible> {
    member: RoundMember<'m, K, V>,
    hold: Hold<'m, K, V>,
    errors: PhantomData<fn(E) -> E>,
}

impl<'m, K, V, E> Vacancy<'m, K, V, E> {
    /// Inserts the value, and turns the lock into a read lock. The waiting callers get that value.
    pub fn fill(mut self, value: V) -> Loaded<'m, K, V> {
        *self.hold.slot() = Some(value);
        self.member.publish(self.hold)
    }

    /// Ends the load with its result. A value is [inserted](Self::fill).
    ///
    /// # Errors
    ///
    /// Returns the error of `result`. Each caller that waits to share an `E` gets a clone of it.
    pub fn finish(self, result: Result<V, E>) -> Result<Loaded<'m, K, V>, E>
    where
        E: Clone + Send + Sync + 'static,
    {
        match result {
            Ok(value) => Ok(self.fill(value)),
            Err(error) => {
                self.member.fail(&(Arc::new(error.clone()) as Failure));
                Err(error)
            }
        }
    }

    /// Returns the [fencing token](super::Guard::token).
    #[must_use]
    pub fn token(&self) -> FencingToken {
        self.hold.token()
    }

    /// Returns the same vacancy without the borrow of the map. In a task of its own, a load
    /// outlasts the timeout of its caller.
    pub fn into_owned(self) -> Vacancy<'static, K, V, E> {
        Vacancy {
            member: self.member.into_owned(),
            hold: self.hold.into_owned(),
            errors: PhantomData,
        }
    }
}

impl<K, V, E> fmt::Debug for Vacancy<'_, K, V, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Vacancy")
            .field("token", &self.token())
            .finish_non_exhaustive()
    }
}
