//! The driver: the thread that turns the wheel.
//!
//! It sleeps until the next registered tick, or until it is woken if there is none. So an idle
//! manager costs no wake-up. A thread that registers an earlier tick than the driver sleeps for
//! wakes the driver.
//!
//! In a manager without a driver, one of the blocked threads does the same ([`turn`]; see
//! `block_on.rs`).

use std::io;
use std::panic::{self, AssertUnwindSafe};
use std::time::Duration;

use scopeguard::guard;

use crate::engine::Engine;
use crate::engine::background::BackgroundThread;
use crate::sync::facade::thread;
use crate::sync::failpoint::failpoint;
use crate::sync::park::park;
use crate::sync::wake::wake_before_blocking;
use crate::sync::{Arc, MODELLED};
use crate::types::Tick;
use crate::wheel::Wheel;

/// How long the driver waits after a panic, so that the cause can pass.
const PAUSE: Duration = Duration::from_millis(50);

/// A running driver. When this is dropped, the thread ends and is joined.
#[derive(Debug)]
pub(crate) struct Driver {
    _thread: BackgroundThread,
}

impl Driver {
    pub(crate) fn spawn(engine: &Arc<Engine>, name: String) -> io::Result<Self> {
        if name.contains('\0') {
            let reason = "its name contains a null character";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, reason));
        }
        let thread = BackgroundThread::spawn(engine, name, drive, |engine, thread| {
            engine.timers.set_driver(thread);
        })?;
        Ok(Self { _thread: thread })
    }
}

fn drive(engine: &Engine) {
    while !engine.is_closed() {
        if MODELLED {
            turn(engine, &park);
            continue;
        }
        // As far as known, only the user's clock can panic here. Even then, waiters must not wait
        // for ever. The panic hook reports the panic.
        let turned = panic::catch_unwind(AssertUnwindSafe(|| turn(engine, &park)));
        if turned.is_err() && !engine.is_closed() {
            thread::park_timeout(PAUSE);
        }
    }
}

/// Does the work that is due, and then sleeps until more is due, or until the thread is unparked.
/// `sleep` gets the longest time that it may take.
///
/// Only one thread of a manager does this at a time. No user code runs between the check of the
/// wheel and the sleep: it could use up an unpark.
#[inline(never)]
pub(super) fn turn(engine: &Engine, sleep: &dyn Fn(Option<Duration>)) {
    failpoint!("driver/turning");
    engine.expiry().advance();
    // If this runs within a waker, the turn has only noted which tasks to wake.
    wake_before_blocking();
    // Read before the check of the wheel, because the clock may be user code.
    let now = engine.time.precise_now();
    let next = engine.expiry().next_due();
    if next == Some(Tick::ZERO) {
        // A resize is under way: go on with it.
        return;
    }
    if !engine.timers.wheel().prepare_sleep(next) {
        return;
    }
    let awake = guard(engine.timers.wheel(), Wheel::woke);
    failpoint!("driver/sleeping");
    // An unpark from now on is kept, and `park` returns at once.
    if !engine.is_closed() {
        match next {
            None => sleep(None),
            Some(tick) => {
                let left = engine.time.until(tick, now);
                if left.is_zero() {
                    // Due already: another thread is turning the wheel, or there was too much for
                    // one turn.
                    thread::yield_now();
                } else {
                    sleep(Some(engine.time.max_sleep(left)));
                }
            }
        }
    }
    drop(awake);
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
