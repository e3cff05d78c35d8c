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
mod precedence;
mod ranges;
mod sets;
#[cfg(feature = "node")]
mod shards;
mod stored;

use std::task::{Poll, Waker};
use std::time::Duration;

use tenure::Mode::{Exclusive, IntentionExclusive, IntentionShared, Shared};
use tenure::{AcquireError, FencingToken, LockManager, Mode, OwnerId, TransactionError};
use tenure_test_support::setup::{HOUR, assert_idle, manual, manual_with, ms, on, pass};
use tenure_test_support::task::{Task, poll_with};

/// 30 ticks.
const SHORT: Duration = Duration::from_millis(30);

type Answer = Option<Result<FencingToken, AcquireError>>;

fn is_deadlock(answer: &Answer) -> bool {
    matches!(answer, Some(Err(AcquireError::Deadlock { .. })))
}

/// Whether a lock is granted, once it has its answer.
fn poll<T, E>(lock: &mut (impl Future<Output = Result<T, E>> + Unpin)) -> Poll<bool> {
    poll_with(lock, Waker::noop()).map(|answer| answer.is_ok())
}
