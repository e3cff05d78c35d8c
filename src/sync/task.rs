//! The waker of a task that a manager has in place of a thread.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::task::Waker;

/// The task is Tokio's own, so its waker never changes, and may be called under a lock.
#[derive(Debug, Default)]
pub(crate) struct TaskSlot {
    /// Set before another thread has the manager.
    is_used: AtomicBool,
    waker: OnceLock<Waker>,
}

impl TaskSlot {
    #[cfg(feature = "tokio")]
    pub(crate) fn set_used(&self) {
        self.is_used.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_used(&self) -> bool {
        cfg!(feature = "tokio") && self.is_used.load(Ordering::Relaxed)
    }

    /// The task calls this before it looks for work.
    #[cfg(feature = "tokio")]
    pub(crate) fn register(&self, waker: &Waker) {
        self.waker.get_or_init(|| waker.clone());
        // Partner: the fence in `wake`. If ours comes first, that thread finds the waker. If theirs
        // does, the task finds the work.
        fence(Ordering::SeqCst);
    }

    /// Returns `false` if there is no task.
    pub(crate) fn wake(&self) -> bool {
        if !self.is_used() {
            return false;
        }
        fence(Ordering::SeqCst);
        if let Some(waker) = self.waker.get() {
            waker.wake_by_ref();
        }
        true
    }
}
