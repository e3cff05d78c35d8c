//! The future of a request that waits. The thread that wakes it polls it: the one that frees a
//! lock, applies a journal's entry, or advances the node.
//!
//! A future that panics has ended, as if it were cancelled.

use std::mem;
use std::pin::Pin;
use std::task::{Context, Wake, Waker};

use scopeguard::ScopeGuard;

use crate::sync::{Arc, Mutex};

struct TaskCell(Mutex<TaskStage>);

enum TaskStage {
    Idle(Pin<Box<dyn Future<Output = ()> + Send>>),
    /// A thread has the future, and polls it.
    Polled,
    /// That thread has to poll it once more.
    Woken,
    Ended,
}

impl TaskCell {
    fn end(&self) {
        let stage = mem::replace(&mut *self.0.lock(), TaskStage::Ended);
        drop(stage);
    }
}

impl Wake for TaskCell {
    fn wake(self: Arc<Self>) {
        let mut stage = self.0.lock();
        let mut future = match mem::replace(&mut *stage, TaskStage::Woken) {
            TaskStage::Idle(future) => future,
            TaskStage::Polled | TaskStage::Woken => return,
            TaskStage::Ended => {
                *stage = TaskStage::Ended;
                return;
            }
        };
        let waker = Waker::from(Arc::clone(&self));
        while let TaskStage::Woken = *stage {
            *stage = TaskStage::Polled;
            drop(stage);
            let on_panic = scopeguard::guard((), |()| self.end());
            let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
            ScopeGuard::into_inner(on_panic);
            if polled.is_ready() {
                return self.end();
            }
            stage = self.0.lock();
        }
        if let TaskStage::Polled = *stage {
            *stage = TaskStage::Idle(future);
        }
        // Before the future of a task that was cancelled meanwhile.
        drop(stage);
    }
}

/// Dropping it cancels the future.
pub(super) struct InlineTask(Arc<TaskCell>);

impl InlineTask {
    /// It begins when it is woken.
    pub(super) fn new(future: impl Future<Output = ()> + Send + 'static) -> Self {
        Self(Arc::new(TaskCell(Mutex::new(TaskStage::Idle(Box::pin(
            future,
        ))))))
    }

    pub(super) fn waker(&self) -> Waker {
        Arc::clone(&self.0).into()
    }
}

impl Drop for InlineTask {
    fn drop(&mut self) {
        self.0.end();
    }
}
