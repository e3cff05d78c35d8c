//! The clock of one Tokio runtime.
//!
//! `tokio::time::Instant::now` reads the clock of the caller's runtime, or the system's outside of
//! one. In a simulation these are far apart, and one reading of the wrong clock would end leases
//! early. So each reading is made within the runtime in which the manager was built. Its handle
//! keeps that clock readable after a shutdown.
//!
//! A task of another runtime must not enter it. A `spawn` on a runtime that has shut down drops its
//! task at once, with any guard in it, and `Handle::enter` panics within that call. Tokio does not
//! tell such a task from others. So a short-lived thread reads a paused clock for them, and a clock
//! that runs equals the system's.

use std::panic::catch_unwind;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::time::Instant;

use super::Clock;
use super::boot::{BootClock, Suspension};
use crate::Timestamp;

#[derive(Debug)]
pub(crate) struct TokioClock {
    /// `None` if the runtime can't be paused. Its workers then share no reference count here.
    runtime: Option<Handle>,
    origin: Instant,
    began_paused: bool,
    /// Added to each reading.
    suspension: Option<Suspension>,
}

impl TokioClock {
    /// The clock of the caller's runtime, from zero. `None` without a runtime that has timers.
    pub(crate) fn current() -> Option<Self> {
        let runtime = Handle::try_current().ok()?;
        // Tokio has only a panic to say that timers are off. In the driver's task it would go
        // unnoticed. No program with timers panics here.
        catch_unwind(|| drop(tokio::time::sleep(Duration::ZERO))).ok()?;
        let can_pause = runtime.runtime_flavor() != RuntimeFlavor::MultiThread;
        Some(Self {
            runtime: can_pause.then_some(runtime),
            origin: Instant::now(),
            began_paused: can_pause && is_paused(),
            suspension: None,
        })
    }

    /// `None` if the runtime can't be entered.
    fn read(&self) -> Option<Instant> {
        let Some(runtime) = &self.runtime else {
            return Some(system_now());
        };
        match Handle::try_current() {
            Ok(current) if current.id() == runtime.id() => Some(Instant::now()),
            Err(error) if error.is_thread_local_destroyed() => None,
            Ok(_) if tokio::task::try_id().is_some() => {
                self.began_paused.then(|| read_on_new_thread(runtime))?
            }
            _ => Some(read_within(runtime)),
        }
    }
}

fn read_within(runtime: &Handle) -> Instant {
    let _entered = runtime.enter();
    Instant::now()
}

#[cold]
fn read_on_new_thread(runtime: &Handle) -> Option<Instant> {
    let runtime = runtime.clone();
    let reader = thread::Builder::new().spawn(move || read_within(&runtime));
    reader.ok()?.join().ok()
}

fn system_now() -> Instant {
    std::time::Instant::now().into()
}

/// Whether Tokio's clock stands still while the system's moves. Tokio has no call for this.
///
/// A wrong `true` would give a manager in production a known seed. It can't happen: a clock that
/// runs follows the system's, which has moved between the two readings that are compared.
fn is_paused() -> bool {
    /// The system's clock may be simulated too, and never move.
    const ATTEMPTS: usize = 1_000_000;
    let before = Instant::now();
    let moved = system_now() + Duration::from_micros(1);
    (0..ATTEMPTS).any(|_| system_now() > moved) && Instant::now() == before
}

impl Clock for TokioClock {
    fn now(&self) -> Timestamp {
        let now = match self.read() {
            Some(now) => now,
            // The manager raises this to its latest reading.
            None if self.began_paused => self.origin,
            None => system_now(),
        };
        let suspended = self.suspension.map_or(Duration::ZERO, Suspension::length);
        Timestamp::ZERO.saturating_add(now.saturating_duration_since(self.origin) + suspended)
    }

    fn is_real_time(&self) -> bool {
        !self.began_paused
    }

    fn is_simulated(&self) -> bool {
        self.began_paused
    }

    fn counting_suspend(&self) -> Option<Arc<dyn Clock>> {
        if self.runtime.is_none() {
            return Some(Arc::new(BootClock::from_zero()?));
        }
        // A test may still pause it, so it must not follow the boot clock.
        Some(Arc::new(Self {
            runtime: self.runtime.clone(),
            suspension: Some(Suspension::from_now()),
            ..*self
        }))
    }
}
