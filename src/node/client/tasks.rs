//! Background work, without a thread. A task is polled by the thread that wakes it: the
//! one that brings a reply, applies a journal's entry, or advances the node.
//!
//! A *clean-up* is a task that frees or weakens locks. A node that shuts down waits for those. One
//! that takes several calls is a single task, so that it is never missed between two of them.
//!
//! A task that panics has ended, as if it were cancelled. Its locks are left to expire.

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::mem;
use std::pin::{Pin, pin};
use std::sync::Weak;
use std::task::{Context, Poll, Wake, Waker};

use scopeguard::ScopeGuard;

use super::{Coordinator, NEVER};
use crate::engine::seam::coordination::Answer;
use crate::sync::shrink::shrink;
use crate::sync::{Arc, Mutex};
use crate::types::Timestamp;

/// The tasks that are pending, by their numbers.
pub(super) type Tasks = foldhash::HashMap<u64, Arc<Task>>;

pub(super) struct Task {
    /// Dangling if the task is not among its tasks.
    coordinator: Weak<Coordinator>,
    number: u64,
    /// When it began, if it is a clean-up. Otherwise `NEVER`.
    cleans_up_since: Timestamp,
    stage: Mutex<Stage>,
}

enum Stage {
    Idle(Pin<Box<dyn Future<Output = ()> + Send>>),
    /// A thread has the future, and polls it.
    Polled,
    /// That thread has to poll it once more.
    Woken,
    Ended,
}

impl Task {
    fn end(&self) {
        let stage = mem::replace(&mut *self.stage.lock(), Stage::Ended);
        drop(stage);
        if let Some(coordinator) = self.coordinator.upgrade() {
            let mut tasks = coordinator.tasks.lock();
            tasks.remove(&self.number);
            shrink(&mut tasks);
        }
    }
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        let mut stage = self.stage.lock();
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
            // After a panic, the task would otherwise stay listed, and a shutdown would wait for
            // it.
            let on_panic = scopeguard::guard((), |()| self.end());
            let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
            ScopeGuard::into_inner(on_panic);
            if polled.is_ready() {
                return self.end();
            }
            stage = self.stage.lock();
        }
        debug_assert!(
            matches!(*stage, Stage::Polled | Stage::Ended),
            "only this thread has the future"
        );
        if let Stage::Polled = *stage {
            *stage = Stage::Idle(future);
        }
        // Before the future of a task that was cancelled meanwhile.
        drop(stage);
    }
}

/// Dropping it cancels a task.
pub(crate) struct Running(pub(super) Arc<Task>);

impl Running {
    pub(crate) fn waker(&self) -> Waker {
        Arc::clone(&self.0).into()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.end();
    }
}

impl Coordinator {
    /// Polls a future now, and goes on to its end.
    pub(super) fn start(
        self: &Arc<Self>,
        future: Pin<Box<dyn Future<Output = ()> + Send>>,
    ) -> Arc<Task> {
        self.start_task(future, NEVER)
    }

    pub(super) fn start_task(
        self: &Arc<Self>,
        future: Pin<Box<dyn Future<Output = ()> + Send>>,
        cleans_up_since: Timestamp,
    ) -> Arc<Task> {
        let task = Arc::new(Task {
            coordinator: Arc::downgrade(self),
            number: self.next_number(),
            cleans_up_since,
            stage: Mutex::new(Stage::Idle(future)),
        });
        self.tasks.lock().insert(task.number, Arc::clone(&task));
        if self.is_closed() {
            task.end();
        }
        task.wake_by_ref();
        task
    }

    /// Polls a future now, and goes on with it for as long as the result is kept.
    pub(crate) fn run(
        self: &Arc<Self>,
        future: impl Future<Output = ()> + Send + 'static,
    ) -> Running {
        Running(self.start(Box::pin(future)))
    }

    /// Polls a future now, and goes on to its end. If the node is dropped first, the result is
    /// `closed`. The future is made in place, since a task would keep room for two of it otherwise.
    pub(crate) fn spawn<T: Send + 'static, F: Future<Output = T> + Send>(
        self: &Arc<Self>,
        closed: T,
        make: impl FnOnce() -> F + Send + 'static,
    ) -> Answer<T> {
        self.spawn_task(closed, make, NEVER)
    }

    fn spawn_task<T: Send + 'static, F: Future<Output = T> + Send>(
        self: &Arc<Self>,
        closed: T,
        make: impl FnOnce() -> F + Send + 'static,
        cleans_up_since: Timestamp,
    ) -> Answer<T> {
        let (answer, give) = Answer::pending();
        let result = scopeguard::guard(closed, give);
        let future = Box::pin(async move {
            let mut result = result;
            *result = make().await;
        });
        self.start_task(future, cleans_up_since);
        answer
    }

    /// Whether a clean-up that began by that time is still under way.
    pub(crate) fn has_tasks_begun_by(&self, time: Timestamp) -> bool {
        let tasks = self.tasks.lock();
        let mut starts = tasks.values().map(|task| task.cleans_up_since);
        starts.any(|since| since <= time && since != NEVER)
    }

    pub(super) fn close_tasks(&self) {
        let pending: BTreeMap<_, _> = self.tasks.lock().drain().collect();
        for task in pending.values() {
            task.end();
        }
    }
}

/// The result of the future that is ready first. The second is polled only while the first waits.
pub(super) async fn race<T>(first: impl Future<Output = T>, second: impl Future<Output = T>) -> T {
    let mut first = pin!(first);
    let mut second = pin!(second);
    poll_fn(|context| match first.as_mut().poll(context) {
        Poll::Pending => second.as_mut().poll(context),
        ready @ Poll::Ready(_) => ready,
    })
    .await
}
