//! Transactions: their life, their locks on keys, positions and ranges, and their deadlocks.

mod across;
mod busy_tables;
mod crowds;
mod cycles;
mod edges;
mod keys;
mod life;
mod lost_locks;
mod order;
#[allow(dead_code, reason = "other tests use more of it")]
#[path = "../common/patience.rs"]
mod patience;
mod ranges;
#[path = "../common/setup.rs"]
#[expect(dead_code, reason = "not every target needs all of it")]
mod setup;
mod shards;
mod stored;
#[path = "../common/task.rs"]
mod task;

use std::time::Duration;

use setup::{HOUR, assert_idle, manual, manual_with, ms, on, pass};
use task::Task;
use tenure::Mode::{Exclusive, IntentionExclusive, IntentionShared, Shared};
use tenure::{AcquireError, FencingToken, LockManager, Mode, OwnerId, TransactionError};

/// 30 ticks.
const SHORT: Duration = Duration::from_millis(30);

type Answer = Option<Result<FencingToken, AcquireError>>;

#[track_caller]
fn granted(answer: Answer) -> FencingToken {
    answer.expect("it still waits").expect("it was refused")
}

fn is_deadlock(answer: &Answer) -> bool {
    matches!(answer, Some(Err(AcquireError::Deadlock { .. })))
}
