//! A signal that notifies a guard of the end of its lease or session.

use std::sync::Weak;
use std::task::{Context, Poll, Waker};

use crate::sync::{Arc, Mutex};
use crate::types::Loss;

/// Set once, when a lease or a session ends.
#[derive(Debug)]
pub(crate) struct EndSignal(Mutex<SignalState>);

#[derive(Debug)]
enum SignalState {
    Unset(Option<Waker>),
    Set(Loss),
}

impl EndSignal {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self(Mutex::new(SignalState::Unset(None))))
    }

    /// Sets the signal, unless it was set before. The caller wakes the returned waker, when it
    /// holds no lock.
    #[inline(never)]
    pub(crate) fn set(&self, loss: Loss) -> Option<Waker> {
        let mut state = self.0.lock();
        match &mut *state {
            SignalState::Unset(waker) => {
                let waker = waker.take();
                *state = SignalState::Set(loss);
                waker
            }
            SignalState::Set(_) => None,
        }
    }

    /// Sets a signal unless its guard has dropped it, and adds its waker to `wakes`.
    #[inline(never)]
    pub(crate) fn set_if_watched(signal: &Weak<Self>, loss: Loss, wakes: &mut Vec<Waker>) {
        if let Some(signal) = signal.upgrade()
            && let Some(waker) = signal.set(loss)
        {
            wakes.push(waker);
        }
    }

    pub(crate) fn get(&self) -> Option<Loss> {
        match &*self.0.lock() {
            SignalState::Set(loss) => Some(*loss),
            SignalState::Unset(_) => None,
        }
    }

    pub(crate) fn poll(&self, context: &Context<'_>) -> Poll<Loss> {
        // Cloning and dropping a waker runs user code, which must not happen under the lock.
        let waker = context.waker().clone();
        let mut state = self.0.lock();
        match &mut *state {
            SignalState::Set(loss) => Poll::Ready(*loss),
            SignalState::Unset(before) => {
                let before = before.replace(waker);
                drop(state);
                drop(before);
                Poll::Pending
            }
        }
    }
}
