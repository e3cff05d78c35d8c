//! A waiter: one acquisition in a key's queue, and its answer.

use std::task::{Context, Poll, Waker};

use super::{Acquired, Request};
use crate::error::AcquireError;
use crate::sync::{Arc, AtomicBool, AtomicU64, Mutex, Ordering, wake};
use crate::types::{Key, Timestamp};

/// The result of an acquisition that may wait.
#[derive(Debug)]
pub(crate) enum Entered {
    Granted(Acquired),
    Waiting(Arc<Waiter>),
}

/// The answer to a waiting acquisition.
#[derive(Debug)]
enum Answer {
    Waiting(Option<Waker>),
    Given(Result<Acquired, AcquireError>),
    /// The caller has taken the answer.
    Taken,
}

/// One acquisition that waits.
#[derive(Debug)]
pub(crate) struct Waiter {
    pub(crate) request: Request,
    pub(crate) hash: u64,
    /// When it joined the queue.
    pub(crate) since: Timestamp,
    /// Its number in the queue. Written under the queue's lock.
    pub(super) number: AtomicU64,
    answer: Mutex<Answer>,
    /// Set under the lock of the answer, when it is given. A reader that finds it unset needs no
    /// lock. It publishes nothing: a reader that finds it set takes the lock before it reads the
    /// answer.
    is_answered: AtomicBool,
}

impl Waiter {
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn new(request: Request, hash: u64, since: Timestamp) -> Arc<Self> {
        Arc::new(Self {
            request,
            hash,
            since,
            number: AtomicU64::new(0),
            answer: Mutex::new(Answer::Waiting(None)),
            is_answered: AtomicBool::new(false),
        })
    }

    /// A waiter with a copy of the request. Unlike [`new`](Self::new), this is not inlined.
    #[inline(never)]
    pub(crate) fn for_request(request: &Request, hash: u64, since: Timestamp) -> Arc<Self> {
        Self::new(request.clone(), hash, since)
    }

    #[inline]
    pub(crate) fn key(&self) -> Key {
        self.request.plain.key
    }

    /// Its number in the queue.
    #[inline]
    pub(crate) fn number(&self) -> u64 {
        self.number.load(Ordering::Relaxed)
    }

    /// Gives a new waiter the waker that it had as a light one.
    pub(super) fn set_first_waker(&self, waker: Waker) {
        *self.answer.lock() = Answer::Waiting(Some(waker));
    }

    /// Takes the answer. If there is none yet, the context's task is woken when it comes.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn poll(&self, context: &Context<'_>) -> Poll<Result<Acquired, AcquireError>> {
        std::task::ready!(self.poll_answered(context));
        self.take().map_or(Poll::Pending, Poll::Ready)
    }

    /// Ready if there is an answer, which stays where it is. If there is none yet, the context's
    /// task is woken when it comes.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn poll_answered(&self, context: &Context<'_>) -> Poll<()> {
        if !self.is_answered.load(Ordering::Relaxed) {
            // Cloning and dropping a waker runs user code, which must not happen under the lock.
            let waker = context.waker().clone();
            let mut answer = self.answer.lock();
            let unused = match &mut *answer {
                Answer::Waiting(before) => {
                    let before = before.replace(waker);
                    drop(answer);
                    drop(before);
                    return Poll::Pending;
                }
                Answer::Given(_) | Answer::Taken => waker,
            };
            drop(answer);
            // Dropped before the answer is taken: if the drop panicked later, the answer would be
            // lost.
            drop(unused);
        }
        Poll::Ready(())
    }

    /// The lease that was granted, if the caller has not taken it yet.
    #[inline]
    pub(crate) fn untaken(&self) -> Option<Acquired> {
        if !self.is_answered.load(Ordering::Relaxed) {
            return None;
        }
        match &*self.answer.lock() {
            Answer::Given(Ok(acquired)) => Some(*acquired),
            _ => None,
        }
    }

    /// Whether there is an answer, taken or not.
    pub(crate) fn is_answered(&self) -> bool {
        !matches!(*self.answer.lock(), Answer::Waiting(_))
    }

    /// Takes the waker, to be woken although there is no answer. A new poll shows that the task is
    /// still there.
    pub(crate) fn ask(&self) -> Option<Waker> {
        match &mut *self.answer.lock() {
            Answer::Waiting(waker) => waker.take(),
            Answer::Given(_) | Answer::Taken => None,
        }
    }

    /// Takes the answer, if there is one that was not taken before.
    #[inline]
    pub(crate) fn take(&self) -> Option<Result<Acquired, AcquireError>> {
        let mut answer = self.answer.lock();
        if matches!(*answer, Answer::Waiting(_)) {
            return None;
        }
        match std::mem::replace(&mut *answer, Answer::Taken) {
            Answer::Given(result) => Some(result),
            Answer::Waiting(_) | Answer::Taken => None,
        }
    }

    /// Takes the answer if it is an error.
    pub(crate) fn take_error(&self) -> Option<AcquireError> {
        let mut answer = self.answer.lock();
        let Answer::Given(Err(error)) = &*answer else {
            return None;
        };
        let error = error.clone();
        *answer = Answer::Taken;
        Some(error)
    }

    /// Sets the answer. The caller wakes the returned waker, when it holds no lock.
    #[inline]
    pub(crate) fn answer(&self, result: Result<Acquired, AcquireError>) -> Option<Waker> {
        let mut answer = self.answer.lock();
        let before = std::mem::replace(&mut *answer, Answer::Given(result));
        self.is_answered.store(true, Ordering::Relaxed);
        drop(answer);
        match before {
            Answer::Waiting(waker) => waker,
            Answer::Given(_) | Answer::Taken => None,
        }
    }

    /// Sets the answer, and adds the waker to `wakes`.
    #[inline(never)]
    pub(crate) fn answer_into(
        &self,
        result: Result<Acquired, AcquireError>,
        wakes: &mut Vec<Waker>,
    ) {
        if let Some(waker) = self.answer(result) {
            wakes.push(waker);
        }
    }
}

/// A search for a cycle may have the last reference to a waiter. Its waker is user code, and the
/// search has postponed such code.
impl Drop for Waiter {
    fn drop(&mut self) {
        if let Answer::Waiting(waker) = self.answer.get_mut()
            && let Some(waker) = waker.take()
        {
            wake::drop_unless_postponed(waker);
        }
    }
}
