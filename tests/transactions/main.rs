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
mod ranges;
mod shards;
mod stored;

use std::time::Duration;

use tenure::Mode::{Exclusive, IntentionExclusive, IntentionShared, Shared};
use tenure::{AcquireError, FencingToken, LockManager, Mode, OwnerId, TransactionError};
use tenure_test_support::setup::{HOUR, assert_idle, manual, manual_with, ms, on, pass};
use tenure_test_support::task::Task;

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
