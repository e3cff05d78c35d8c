//! How a guard waits for the verdicts of the nodes that have its locks now.

use std::cell::Cell;
use std::future::poll_fn;
use std::time::{Duration, Instant};

use crate::engine::block_on::block_on;
use crate::engine::{Answers, Engine, Member, Op, Outcome};
use crate::queue::LockName;

thread_local! {
    static MAY_WAIT: Cell<bool> = const { Cell::new(true) };
}

/// From now on, a guard's call on this thread waits for no verdict. For a thread that carries them, and runs wakers.
pub(crate) fn never_wait_on_this_thread() {
    MAY_WAIT.set(false);
}

/// Forwards a call for these locks, and blocks for the verdicts.
#[cold]
pub(super) fn ask(engine: &Engine, locks: &[LockName], op: Op, member: Member) -> Outcome {
    let answers = engine.forward().ask(locks.iter().copied(), op, member);
    wait(engine, &answers, locks.first().copied())
}

/// Blocks for as long as the courier allows. A verdict that is missing then counts against that lock.
pub(super) fn wait(engine: &Engine, answers: &Answers, lock: Option<LockName>) -> Outcome {
    let patience = if MAY_WAIT.get() {
        engine.forward().patience()
    } else {
        Duration::ZERO
    };
    let block = || {
        let deadline = Instant::now().checked_add(patience);
        block_on(
            poll_fn(|context| answers.poll(context)),
            deadline,
            Some(engine),
        )
    };
    let lock = lock.unwrap_or((crate::Key::from_raw(0), 1));
    answers
        .outcome()
        .or_else(block)
        .unwrap_or_else(|| answers.outcome_so_far(lock))
}
