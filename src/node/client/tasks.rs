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
use crate::sync::shrink::shrink;
use crate::sync::wake::wake_all;
use crate::sync::{Arc, Mutex, Ordering};
use crate::types::Timestamp;

/// The tasks that are pending, by their numbers.
pub(super) type Tasks = foldhash::HashMap<u64, Arc<Task>>;

pub(super) struct Task {
    /// Dangling if the task is not among its tasks.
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

impl Running {
    pub(crate) fn waker(&self) -> Waker {
        Arc::clone(&self.0).into()
    }

    /// Later tasks have higher numbers.
    pub(crate) fn number(&self) -> u64 {
        self.0.number
    }
}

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
        if at <= coordinator.now() {
            self.clear();
            return Poll::Ready(());
        }
        if !self.is_set(at, context.waker()) {
            self.clear();
            let entry = *self.entry.insert((at, coordinator.next_number()));
            let waker = context.waker().clone();
            let mut timers = coordinator.timers.lock();
            let old = timers.sleeping.insert(entry, waker);
            debug_assert!(old.is_none(), "each timer has its own number");
            if timers.alarm.is_none_or(|alarm| at < alarm) {
                drop(timers);
                coordinator.set_alarm();
            }
        }
        // Afterwards: a close that comes later finds the waker.
        if coordinator.is_closed() {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }

    /// Whether it wakes that waker by that time.
    fn is_set(&self, at: Timestamp, waker: &Waker) -> bool {
        self.entry.is_some_and(|entry| {
            let timers = self.coordinator.timers.lock();
            entry.0 <= at
                && timers
                    .sleeping
                    .get(&entry)
                    .is_some_and(|own| own.will_wake(waker))
        })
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
        self.tasks.lock().insert(task.number, Arc::clone(&task));
        if self.is_closed() {
            task.end();
        }
        task.wake_by_ref();
        task
    }

    /// A task that begins when it is woken. The caller has to drop it when the node closes.
    #[inline]
    pub(crate) fn task(&self, future: impl Future<Output = ()> + Send + 'static) -> Running {
        Running(Arc::new(Task {
            coordinator: Weak::new(),
            number: self.next_number(),
            stage: Mutex::new(Stage::Idle(Box::pin(future))),
        }))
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

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    pub(super) fn close_tasks(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        let pending: BTreeMap<_, _> = self.tasks.lock().drain().collect();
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
