//! Runs parts of a test on several threads.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Barrier, mpsc};
use std::thread;
use std::time::Duration;

/// Runs `body` for each number on a thread of its own. All start together.
pub fn on_threads(numbers: impl IntoIterator<Item = u64>, body: impl Fn(u64) + Sync) {
    let numbers: Vec<_> = numbers.into_iter().collect();
    let start = Barrier::new(numbers.len());
    thread::scope(|scope| {
        for number in numbers {
            let (start, body) = (&start, &body);
            scope.spawn(move || {
                start.wait();
                body(number);
            });
        }
    });
}

/// Repeats `step` on another thread until `body` has returned or panicked.
pub fn while_repeating(mut step: impl FnMut() + Send, body: impl FnOnce()) {
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                step();
            }
        });
        scopeguard::defer! { is_over.store(true, Ordering::Relaxed); }
        body();
    });
}

/// Runs `body` on a thread of its own, so that a deadlock is a failure instead of a hang.
pub fn within(timeout: Duration, body: impl FnOnce() + Send + 'static) {
    let (done, finished) = mpsc::channel();
    let thread = thread::spawn(move || {
        body();
        let _ = done.send(());
    });
    let hangs = finished.recv_timeout(timeout) == Err(mpsc::RecvTimeoutError::Timeout);
    assert!(!hangs, "a call did not return");
    if let Err(panic) = thread.join() {
        std::panic::resume_unwind(panic);
    }
}

/// Shifts a thread by a few nanoseconds against another.
pub fn spin(turns: u64) {
    (0..turns).for_each(|_| std::hint::spin_loop());
}
