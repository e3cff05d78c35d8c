//! Blocks a thread on a future. Blocking calls and tasks thus share one state machine.
//!
//! # Without a driver
//!
//! A manager may have no driver thread. Then the blocked threads turn the wheel: otherwise a lease
//! that expires would never pass on to them. One thread at a time does it, the *first* in the list
//! of blocked threads, in exactly the way of a driver ([`turn`]): it sleeps until the wheel's next
//! tick, and a registration for an earlier tick wakes it. The others sleep until they are woken. So
//! a tick wakes one thread, however many wait. A thread that is no longer blocked leaves the list.
//! If it was the first, it wakes the new first.
//!
//! | thread | is | until |
//! |---|---|---|
//! | the first | turning the wheel, or asleep until its next tick | it is ready, or times out |
//! | any other | asleep | it is woken, times out, or is first |
//!
//! - *A thread becomes the first* against *it goes to sleep*. The thread that leaves changes the
//!   list, and then unparks the new first. Each thread checks the list, and then parks. If the
//!   change comes before the check, the thread sees that it is the first. If the change comes after
//!   the check, so does the unpark, and `park` returns at once. No user code runs between the check
//!   and `park`: it could park the thread itself, and use up the unpark.
//! - *A registration* against *the first thread goes to sleep*. The rules are those of a driver
//!   (`wheel.rs`), with one more step: a thread that registers an earlier tick than the sleep
//!   allows searches the list for the thread to wake. A thread is the first in the list before it
//!   publishes the length of its sleep. So the registering thread finds it, or finds a later first
//!   thread that has yet to check the wheel.
//!
//! # In a waker
//!
//! A waker may block the thread that has called it. If that is the driver, the driver turns the
//! wheel from there, and if it is the keeper of the reservation, the keeper runs its rounds from
//! there. The waker may wait for a lease that expires, or for the manager's authority.
//!
//! # Beside a task
//!
//! A driver that is a task may not run: the blocked thread may be the only one of its runtime, or
//! the runtime is gone. The wheel wakes only one sleeper, the task. So the first blocked thread
//! turns the wheel at a fixed interval.
//!
//! # On a manual clock
//!
//! If the manager's clock does not run in real time, no thread can know how long to sleep. Then all
//! threads sleep until the thread that moves the clock calls `advance`, which wakes them. When the
//! time of a blocked thread is up, it turns the wheel once, in case a lease is over by then.

use std::future::Future;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use super::driver::turn;
use crate::engine::authority::run_round_in_waker;
use crate::engine::{Engine, earlier};
use crate::sync::failpoint::failpoint;
use crate::sync::park::{Parker, time_left};
use crate::sync::wake::wake_before_blocking;
use crate::sync::{Arc, Mutex};

/// How often the first blocked thread turns the wheel if the driver is a task.
const BESIDE_TASK: Duration = Duration::from_millis(10);

/// Blocks until the future is ready. `None` once the deadline has passed. `engine` is the engine
/// that the future waits for, if it still exists.
pub(crate) fn block_on<F: Future>(
    future: F,
    deadline: Option<Instant>,
    engine: Option<&Engine>,
) -> Option<F::Output> {
    let parker = Parker::new();
    let waker = Waker::from(Arc::clone(&parker));
    let mut context = Context::from_waker(&waker);
    let mut future = pin!(future);
    // The role is chosen only when the thread has to wait, since that may take a lock.
    let mut role = None;
    let mut has_timed_out = false;
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut context) {
            return Some(output);
        }
        if has_timed_out {
            return None;
        }
        // After the deadline, one more poll follows: the future may be ready at the last moment.
        has_timed_out = !parker.park(deadline, engine, &mut role);
    }
}

impl Parker {
    /// Blocks until woken. False once the deadline has passed.
    #[inline(never)]
    fn park<'e>(
        self: &'e Arc<Self>,
        deadline: Option<Instant>,
        engine: Option<&'e Engine>,
        role: &mut Option<BlockedRole<'e>>,
    ) -> bool {
        let role = role.get_or_insert_with(|| BlockedRole::take(engine, self));
        failpoint!("wait/parking");
        let mut slept = false;
        while !self.take_wake() {
            if time_left(deadline) == Some(Duration::ZERO) {
                if slept {
                    role.advance_once_more();
                }
                return false;
            }
            slept = true;
            wake_before_blocking();
            match role.engine_to_turn() {
                Some(engine) if engine.timers.task.is_used() => {
                    engine.expiry().advance();
                    wake_before_blocking();
                    self.sleep(earlier(Some(BESIDE_TASK), time_left(deadline)));
                }
                Some(engine) => turn(engine, &|due| self.sleep(earlier(due, time_left(deadline)))),
                None => self.sleep(earlier(role.run_keeper_round(), time_left(deadline))),
            }
        }
        true
    }
}

/// The threads that are blocked in a manager without a driver, on a clock that runs in real time.
/// The first one turns the wheel; see the head of this file.
///
/// While this lock is held, no other lock is taken and no user code runs.
#[derive(Debug, Default)]
pub(super) struct BlockedThreads(Mutex<Vec<Arc<Parker>>>);

impl BlockedThreads {
    /// Wakes the first thread: something is due earlier than its sleep ends.
    pub(super) fn wake_first(&self) {
        if let Some(first) = self.0.lock().first() {
            first.thread.unpark();
        }
    }

    /// Whether this thread is the first. Threads are compared, not parkers: a waker that this
    /// thread calls may block on a future of its own, and then the thread is in the list twice.
    fn is_first(&self, parker: &Parker) -> bool {
        let blocked = self.0.lock();
        let first = blocked.first();
        first.is_some_and(|first| first.thread.id() == parker.thread.id())
    }

    #[inline(never)]
    fn leave(&self, parker: &Arc<Parker>) {
        let mut blocked = self.0.lock();
        let index = blocked.iter().position(|other| Arc::ptr_eq(other, parker));
        if let Some(index) = index {
            // The last thread of the list takes the free index. It came last, so it will probably
            // wait for longest.
            blocked.swap_remove(index);
            if index == 0
                && let Some(first) = blocked.first()
            {
                first.thread.unpark();
            }
        }
    }
}

/// The work that a blocked thread does for its engine.
enum BlockedRole<'e> {
    /// Nothing: there is a driver, or the engine is gone.
    Driven,
    /// Turns the wheel once when its time is up: the clock does not run in real time.
    Manual(&'e Engine),
    /// Turns the wheel if it is the first of the list.
    Listed(&'e Engine, &'e Arc<Parker>),
    /// Turns the wheel: it is the driver, in a waker.
    Driver(&'e Engine),
    /// Maintains the reservation: it is the keeper, in a waker.
    Keeper(&'e Engine),
}

impl<'e> BlockedRole<'e> {
    fn take(engine: Option<&'e Engine>, parker: &'e Arc<Parker>) -> Self {
        match engine {
            Some(engine) if engine.timers.task.is_used() && engine.authority.is_keeper_thread() => {
                Self::Keeper(engine)
            }
            Some(engine) if !engine.timers.has_driver() => {
                if !engine.time.is_real_time() {
                    return Self::Manual(engine);
                }
                engine.timers.blocked.0.lock().push(Arc::clone(parker));
                Self::Listed(engine, parker)
            }
            Some(engine) if engine.timers.is_driver_thread() => Self::Driver(engine),
            Some(engine) if engine.authority.is_keeper_thread() => Self::Keeper(engine),
            _ => Self::Driven,
        }
    }

    /// The engine, if this thread has to turn its wheel. A closed engine has answered all waiters,
    /// and its wheel stands still.
    fn engine_to_turn(&self) -> Option<&'e Engine> {
        match *self {
            Self::Listed(engine, parker) => {
                let turns = !engine.is_closed() && engine.timers.blocked.is_first(parker);
                turns.then_some(engine)
            }
            Self::Driver(engine) => (!engine.is_closed()).then_some(engine),
            Self::Driven | Self::Manual(_) | Self::Keeper(_) => None,
        }
    }

    /// Runs a round of the keeper, if this thread has to. Returns how long it may sleep.
    fn run_keeper_round(&self) -> Option<Duration> {
        match *self {
            Self::Keeper(engine) if !engine.is_closed() => run_round_in_waker(engine),
            _ => None,
        }
    }

    fn advance_once_more(&self) {
        if let Self::Listed(engine, _) | Self::Manual(engine) = self
            && !engine.is_closed()
        {
            engine.expiry().advance();
        }
    }
}

impl Drop for BlockedRole<'_> {
    fn drop(&mut self) {
        if let Self::Listed(engine, parker) = self {
            engine.timers.blocked.leave(parker);
        }
    }
}
