//! One answer that a thread gives later, and the waker of the caller that awaits it.
//!
//! Wakers are the user's code. So they are cloned, woken and dropped outside the lock.

use std::mem;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use crate::sync::Mutex;
use crate::sync::wake::wake_all;

/// Either end of an answer.
pub(super) struct OneShot<T>(Arc<Mutex<OneShotStage<T>>>);

enum OneShotStage<T> {
    Waiting(Option<Waker>),
    Answered(T),
    /// The caller has taken the answer, or has left.
    Closed,
}

impl<T> OneShot<T> {
    pub(super) fn pair() -> (Self, Self) {
        let stage = Arc::new(Mutex::new(OneShotStage::Waiting(None)));
        (Self(Arc::clone(&stage)), Self(stage))
    }

    pub(super) fn ready(answer: T) -> Self {
        Self(Arc::new(Mutex::new(OneShotStage::Answered(answer))))
    }

    /// Only the first answer counts.
    pub(super) fn send(&self, answer: T) {
        let mut stage = self.0.lock();
        if let OneShotStage::Waiting(waker) = &mut *stage {
            let waker = waker.take();
            *stage = OneShotStage::Answered(answer);
            drop(stage);
            wake_all(waker.into_iter().collect());
        }
    }

    /// Whether the other end is dropped.
    pub(super) fn is_abandoned(&self) -> bool {
        Arc::strong_count(&self.0) == 1
    }

    /// Ready once it waits no more.
    pub(super) fn poll_ready(&self, context: &Context<'_>) -> Poll<()> {
        let mut waker = Some(context.waker().clone());
        let mut stage = self.0.lock();
        let OneShotStage::Waiting(stored) = &mut *stage else {
            return Poll::Ready(());
        };
        mem::swap(stored, &mut waker);
        Poll::Pending
    }

    /// A copy of the answer, if that is there.
    pub(super) fn get(&self) -> Option<T>
    where
        T: Clone,
    {
        match &*self.0.lock() {
            OneShotStage::Answered(answer) => Some(answer.clone()),
            OneShotStage::Waiting(_) | OneShotStage::Closed => None,
        }
    }

    /// Takes the answer, if that is there. A later one is dropped.
    pub(super) fn close(&self) -> Option<T> {
        let stage = mem::replace(&mut *self.0.lock(), OneShotStage::Closed);
        match stage {
            OneShotStage::Answered(answer) => Some(answer),
            OneShotStage::Waiting(_) | OneShotStage::Closed => None,
        }
    }
}
