//! The result of a coordinator's background work.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use crate::sync::wake::wake_one;
use crate::sync::{Arc, Mutex};

/// The result of some work, which goes on if this is dropped.
pub(crate) struct Answer<T>(Arc<Mutex<AnswerState<T>>>);

struct AnswerState<T> {
    result: Option<T>,
    waker: Option<Waker>,
}

impl<T> Answer<T> {
    pub(crate) fn ready(result: T) -> Self {
        Self(Arc::new(Mutex::new(AnswerState {
            result: Some(result),
            waker: None,
        })))
    }

    /// An answer that has yet to come, and the place for its result.
    pub(crate) fn with_slot() -> (Self, AnswerSlot<T>) {
        let shared = Arc::new(Mutex::new(AnswerState {
            result: None,
            waker: None,
        }));
        (Self(Arc::clone(&shared)), AnswerSlot(shared))
    }
}

/// The place for the result of an [`Answer`].
pub(crate) struct AnswerSlot<T>(Arc<Mutex<AnswerState<T>>>);

impl<T> AnswerSlot<T> {
    pub(crate) fn fill(self, result: T) {
        let mut state = self.0.lock();
        state.result = Some(result);
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            wake_one(waker);
        }
    }
}

impl<T: Clone> Answer<T> {
    pub(crate) fn now(&self) -> Option<T> {
        self.0.lock().result.clone()
    }

    pub(crate) fn poll_ref(&self, context: &Context<'_>) -> Poll<T> {
        let waker = context.waker().clone();
        let mut state = self.0.lock();
        let old = state.waker.replace(waker);
        let result = state.result.clone();
        drop(state);
        drop(old);
        result.map_or(Poll::Pending, Poll::Ready)
    }
}

impl<T: Clone> Future for Answer<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        self.poll_ref(context)
    }
}
