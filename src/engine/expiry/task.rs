//! The driver as a task of Tokio.
//!
//! It follows the rules of the thread (`driver.rs`). A poll is one turn, and the time between two
//! polls is the sleep. While nothing is registered it has no timer, so it moves no paused clock.
//!
//! It ends when the engine closes. If its runtime ends first, the manager goes on as one without a
//! driver: each operation checks deadlines itself, so exclusion never depends on this task.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Weak;
use std::task::Poll;
use std::time::Duration;

use tokio::time::sleep;

use crate::engine::Engine;
use crate::engine::authority::run_round_within;
use crate::sync::task::TaskSlot;

/// After so many steps without a sleep, the task sleeps for [`SHORTEST_SLEEP`]. A paused clock
/// moves only while all tasks sleep, and the work may be waiting for it.
const MOST_BUSY_STEPS: u32 = 256;
/// The resolution of Tokio's timers.
const SHORTEST_SLEEP: Duration = Duration::from_millis(1);
/// Within the range of Tokio's timers.
const LONGEST_SLEEP: Duration = Duration::from_hours(365 * 24);

/// The work of a task.
#[derive(Clone, Copy)]
pub(crate) enum Duty {
    Driver,
    /// Only for simulations: the backend of a reservation blocks.
    Keeper,
}

impl Duty {
    /// Starts the task on the caller's runtime.
    pub(crate) fn spawn(self, engine: &Engine) {
        self.slot(engine).set_used();
        tokio::spawn(self.run(engine.weak_share()));
    }

    fn slot(self, engine: &Engine) -> &TaskSlot {
        match self {
            Self::Driver => &engine.timers.task,
            Self::Keeper => &engine.authority.task,
        }
    }

    /// Does the work that is due. Returns how long the task may sleep; `None` until it is woken.
    fn step(self, engine: &Engine) -> Option<Duration> {
        match self {
            Self::Driver => turn(engine),
            // A thread would wait within the campaign, and then ask again at once.
            Self::Keeper => Some(run_round_within(engine, Duration::ZERO)?.max(SHORTEST_SLEEP)),
        }
    }

    async fn run(self, engine: Weak<Engine>) {
        let mut timer = pin!(None);
        let mut busy_steps = 0;
        let steps = poll_fn(|context| {
            let Some(engine) = engine.upgrade() else {
                return Poll::Ready(());
            };
            self.slot(&engine).register(context.waker());
            if engine.is_closed() {
                return Poll::Ready(());
            }
            let left = self.step(&engine);
            if left == Some(Duration::ZERO) && busy_steps < MOST_BUSY_STEPS {
                busy_steps += 1;
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            busy_steps = 0;
            timer.set(left.map(|left| match left {
                Duration::ZERO => sleep(SHORTEST_SLEEP),
                left => sleep(left.min(LONGEST_SLEEP)),
            }));
            if let Some(timer) = timer.as_mut().as_pin_mut()
                && timer.poll(context).is_ready()
            {
                context.waker().wake_by_ref();
            }
            Poll::Pending
        });
        steps.await;
    }
}

fn turn(engine: &Engine) -> Option<Duration> {
    let wheel = engine.timers.wheel();
    wheel.woke();
    engine.expiry().advance();
    let next = engine.expiry().next_due();
    if !wheel.prepare_sleep(next) {
        return Some(Duration::ZERO);
    }
    let left = engine.time.until(next?, engine.time.precise_now());
    Some(engine.time.max_sleep(left))
}
