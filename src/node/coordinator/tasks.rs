//! Background work and timers, without a thread. A task is polled by the thread that wakes it: the
//! one that brings a reply, applies a journal's entry, or advances the node.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::mem;
use std::pin::{Pin, pin};
use std::sync::Weak;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use super::{Coordinator, NEVER};
use crate::engine::seam::coordination::Answer;
use crate::sync::wake::wake_all;
use crate::sync::{Arc, Mutex};
use crate::types::Timestamp;

/// The tasks that are pending, by their numbers.
#[derive(Default)]
pub(super) struct Tasks {
    pending: BTreeMap<u64, Arc<Task>>,
    is_closed: bool,
}

struct Task {
    coordinator: Weak<Coordinator>,
    number: u64,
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
            coordinator.tasks.lock().pending.remove(&self.number);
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
            if future
                .as_mut()
                .poll(&mut Context::from_waker(&waker))
                .is_ready()
            {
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
pub(crate) struct Running(Arc<Task>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.end();
    }
}

/// The futures that sleep. They share the node's alarms, which can't be cancelled.
#[derive(Default)]
pub(super) struct Timers {
    sleeping: BTreeMap<(Timestamp, u64), Waker>,
    alarm: Option<Timestamp>,
}

/// Wakes one future at a time that may change.
pub(super) struct Timer<'c> {
    coordinator: &'c Coordinator,
    entry: Option<(Timestamp, u64)>,
}

impl Timer<'_> {
    /// Ready once that time has come, or the node was dropped.
    pub(super) fn poll(&mut self, at: Timestamp, context: &Context<'_>) -> Poll<()> {
        let coordinator = self.coordinator;
        self.clear();
        if at <= coordinator.now() {
            return Poll::Ready(());
        }
        let entry = *self.entry.insert((at, coordinator.next_number()));
        let waker = context.waker().clone();
        let old = coordinator.timers.lock().sleeping.insert(entry, waker);
        debug_assert!(old.is_none(), "each timer has its own number");
        coordinator.set_alarm();
        // Afterwards: a close that comes later finds the waker.
        if coordinator.is_closed() {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }

    fn clear(&mut self) {
        if let Some(entry) = self.entry.take() {
            let waker = self.coordinator.timers.lock().sleeping.remove(&entry);
            drop(waker);
        }
    }
}

impl Drop for Timer<'_> {
    fn drop(&mut self) {
        self.clear();
    }
}

impl Coordinator {
    fn start(self: &Arc<Self>, future: Pin<Box<dyn Future<Output = ()> + Send>>) -> Arc<Task> {
        let task = Arc::new(Task {
            coordinator: Arc::downgrade(self),
            number: self.next_number(),
            stage: Mutex::new(Stage::Idle(future)),
        });
        self.tasks
            .lock()
            .pending
            .insert(task.number, Arc::clone(&task));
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
    /// `closed`.
    pub(crate) fn spawn<T: Send + 'static>(
        self: &Arc<Self>,
        closed: T,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Answer<T> {
        let (answer, give) = Answer::pending();
        let result = scopeguard::guard(closed, give);
        self.start(Box::pin(async move {
            let mut result = result;
            *result = future.await;
        }));
        answer
    }

    pub(super) fn timer(&self) -> Timer<'_> {
        Timer {
            coordinator: self,
            entry: None,
        }
    }

    /// Returns false, at once, if the node was dropped.
    pub(crate) async fn sleep_until(&self, at: Timestamp) -> bool {
        let mut timer = self.timer();
        poll_fn(|context| timer.poll(at, context)).await;
        !self.is_closed()
    }

    /// The result of a future, unless that takes longer.
    pub(super) async fn within<T>(
        &self,
        limit: Duration,
        future: impl Future<Output = T>,
    ) -> Option<T> {
        let end = self.now().saturating_add(limit);
        let timeout = async {
            self.sleep_until(end).await;
            None
        };
        race(async { Some(future.await) }, timeout).await
    }

    fn set_alarm(&self) {
        let mut timers = self.timers.lock();
        let first = timers
            .sleeping
            .first_key_value()
            .map_or(NEVER, |(entry, _)| entry.0);
        if first < timers.alarm.unwrap_or(NEVER) {
            timers.alarm = Some(first);
            drop(timers);
            self.host.set_alarm(first);
        }
    }

    /// Wakes the futures that are due. The alarm for that time has gone off.
    pub(crate) fn fire(&self, alarm: Timestamp) {
        let now = self.now().max(alarm);
        let mut timers = self.timers.lock();
        timers.alarm.take_if(|set| *set == alarm);
        let mut due = vec![];
        while let Some(first) = timers.sleeping.first_entry()
            && first.key().0 <= now
        {
            due.push(first.remove());
        }
        drop(timers);
        wake_all(due);
        self.set_alarm();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.tasks.lock().is_closed
    }

    pub(super) fn close_tasks(&self) {
        self.tasks.lock().is_closed = true;
        let pending = mem::take(&mut self.tasks.lock().pending);
        for task in pending.values() {
            task.end();
        }
        let sleeping = mem::take(&mut self.timers.lock().sleeping);
        wake_all(sleeping.into_values().collect());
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
