//! An executor on simulated time. It polls a task only once it is woken, so a lost wake-up shows.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use parking_lot::Mutex;

use super::Millis;

/// The numbers of the futures that were woken.
#[derive(Clone, Default)]
pub(super) struct Woken(Arc<Mutex<BTreeSet<usize>>>);

struct Signal(Woken, usize);

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.0.0.lock().insert(self.1);
    }
}

impl Woken {
    /// Returns the waker of a new future, which is due its first poll.
    pub(super) fn add(&self, number: usize) -> Waker {
        self.0.lock().insert(number);
        Arc::new(Signal(self.clone(), number)).into()
    }

    pub(super) fn pop(&self) -> Option<usize> {
        self.0.lock().pop_first()
    }
}

struct Running {
    future: Pin<Box<dyn Future<Output = ()>>>,
    waker: Waker,
}

#[derive(Default)]
pub(super) struct Tasks {
    now: Cell<Millis>,
    running: RefCell<Vec<Option<Running>>>,
    woken: Woken,
    /// By their time and their number.
    timers: RefCell<BTreeMap<(Millis, u64), Waker>>,
    timer_count: Cell<u64>,
}

impl Tasks {
    pub(super) fn now(&self) -> Millis {
        self.now.get()
    }

    pub(super) fn spawn<T: 'static>(&self, future: impl Future<Output = T> + 'static) -> Task<T> {
        let slot = Rc::new(Slot {
            output: RefCell::new(None),
            waker: Cell::new(None),
        });
        let task = Task(Rc::clone(&slot));
        let future = Box::pin(async move {
            slot.output.replace(Some(future.await));
            if let Some(waker) = slot.waker.take() {
                waker.wake();
            }
        });
        let mut running = self.running.borrow_mut();
        let waker = self.woken.add(running.len());
        running.push(Some(Running { future, waker }));
        task
    }

    pub(super) async fn sleep_until(&self, time: Millis) {
        let timer = (time, self.timer_count.replace(self.timer_count.get() + 1));
        scopeguard::defer! { self.timers.borrow_mut().remove(&timer); }
        poll_fn(|context| {
            if self.now() >= time {
                return Poll::Ready(());
            }
            let waker = context.waker().clone();
            self.timers.borrow_mut().insert(timer, waker);
            Poll::Pending
        })
        .await;
    }

    /// Sets the time, and polls until no task is woken.
    pub(super) fn run_at(&self, now: Millis) {
        self.now.set(now);
        for (_, waker) in self.timers.borrow().range(..(now + 1, 0)) {
            waker.wake_by_ref();
        }
        while let Some(number) = self.woken.pop() {
            let Some(mut task) = self.running.borrow_mut()[number].take() else {
                continue;
            };
            let mut context = Context::from_waker(&task.waker);
            if task.future.as_mut().poll(&mut context).is_pending() {
                self.running.borrow_mut()[number] = Some(task);
            }
        }
    }

    pub(super) fn cancel_all(&self) {
        self.running.take();
    }
}

struct Slot<T> {
    output: RefCell<Option<T>>,
    waker: Cell<Option<Waker>>,
}

/// The output of a task. The task goes on if this is dropped.
pub struct Task<T>(Rc<Slot<T>>);

impl<T> Task<T> {
    pub fn is_finished(&self) -> bool {
        self.0.output.borrow().is_some()
    }

    pub(super) fn take(&self) -> Option<T> {
        self.0.output.take()
    }

    /// Waits for all outputs.
    pub async fn join(tasks: impl IntoIterator<Item = Self>) -> Vec<T> {
        // A lazy iterator would start each task only after the end of the one before.
        let tasks: Vec<_> = tasks.into_iter().collect();
        let mut outputs = vec![];
        for task in tasks {
            outputs.push(task.await);
        }
        outputs
    }
}

impl<T> Future for Task<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        self.0.waker.set(Some(context.waker().clone()));
        self.take().map_or(Poll::Pending, Poll::Ready)
    }
}
