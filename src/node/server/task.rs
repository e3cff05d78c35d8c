//! The future of a request that waits. The thread that wakes it polls it: the one that frees a
//! lock, applies a journal's entry, or advances the node.
//!
//! A future that panics has ended, as if it were cancelled.

use std::mem;
use std::pin::Pin;
use std::task::{Context, Wake, Waker};

use scopeguard::ScopeGuard;

use crate::sync::{Arc, Mutex};

struct Shared(Mutex<Stage>);

enum Stage {
    Idle(Pin<Box<dyn Future<Output = ()> + Send>>),
    /// A thread has the future, and polls it.
    Polled,
    /// That thread has to poll it once more.
    Woken,
    Ended,
}

impl Shared {
    fn end(&self) {
        let stage = mem::replace(&mut *self.0.lock(), Stage::Ended);
        drop(stage);
    }
}

impl Wake for Shared {
    fn wake(self: Arc<Self>) {
        let mut stage = self.0.lock();
        let mut future = match mem::replace(&mut *stage, Stage::Woken) {
            Stage::Idle(future) => future,
            Stage::Polled | Stage::Woken => return,
            Stage::Ended => {
                *stage = Stage::Ended;
                return;
            }
        };
        let waker = Waker::from(Arc::clone(&self));
        while let Stage::Woken = *stage {
            *stage = Stage::Polled;
            drop(stage);
            let on_panic = scopeguard::guard((), |()| self.end());
            let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
            ScopeGuard::into_inner(on_panic);
            if polled.is_ready() {
                return self.end();
            }
            stage = self.0.lock();
        }
        if let Stage::Polled = *stage {
            *stage = Stage::Idle(future);
        }
        // Before the future of a task that was cancelled meanwhile.
        drop(stage);
    }
}

/// Dropping it cancels the future.
pub(super) struct Task(Arc<Shared>);

impl Task {
    /// It begins when it is woken.
    pub(super) fn new(future: impl Future<Output = ()> + Send + 'static) -> Self {
        Self(Arc::new(Shared(Mutex::new(Stage::Idle(Box::pin(future))))))
    }

    pub(super) fn waker(&self) -> Waker {
        Arc::clone(&self.0).into()
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.end();
    }
}
