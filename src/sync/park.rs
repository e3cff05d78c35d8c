//! Lets a thread sleep until its waker is called.

use std::task::Wake;
use std::time::{Duration, Instant};

use super::facade::AtomicBool;
use super::facade::thread::{self, Thread};
use super::{Arc, Ordering};

/// Parks the calling thread until it is unparked, or for `timeout` if there is one.
pub(crate) fn park(timeout: Option<Duration>) {
    match timeout {
        None => thread::park(),
        Some(timeout) => thread::park_timeout(timeout),
    }
}

pub(crate) fn time_left(deadline: Option<Instant>) -> Option<Duration> {
    Some(deadline?.saturating_duration_since(Instant::now()))
}

/// The waker of a blocked thread.
#[derive(Debug)]
pub(crate) struct Parker {
    pub(crate) thread: Thread,
    /// Other code of the thread may use `unpark` too, so this flag decides.
    woken: AtomicBool,
}

impl Parker {
    /// For the calling thread.
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            thread: thread::current(),
            woken: AtomicBool::new(false),
        })
    }

    /// Whether the waker was called since the last time.
    pub(crate) fn take_wake(&self) -> bool {
        self.woken.swap(false, Ordering::Acquire)
    }

    /// Sleeps for that time at most. Does not sleep if the waker was called: other code may have
    /// used up the unpark, but not the flag.
    pub(crate) fn sleep(&self, left: Option<Duration>) {
        if !self.woken.load(Ordering::Acquire) {
            park(left);
        }
    }
}

impl Wake for Parker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.woken.store(true, Ordering::Release);
        self.thread.unpark();
    }
}
