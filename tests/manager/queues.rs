//! Leases that are waited for, or are more than plain exclusive ones: shared, permits, reentrant,
//! in sessions, on many keys at once, and kept. On the manual clock, unless said otherwise.

mod abandoned;
mod acquire_all;
mod authority;
mod auto_renew;
mod cancelling;
mod capacity;
mod closing;
mod deadlocks;
mod deferred;
mod driverless;
mod late_polls;

mod loads;
mod lock_delay;
mod lock_map;
mod lost;
mod min_hold;
mod order;
mod own_leases;
mod permits;
mod plain_locks;
mod plain_waiters;
mod reentrant;
mod session_leases;
mod sessions;
mod shared;
mod upgrades;
mod values;
mod wait_for;
mod wakers;
mod weights;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use tenure::{Acquire, AcquireError, FencingToken, Lease, LockManager, ManualClock};
use tenure_test_support::setup::{HOUR, SECOND, hold, manual, manual_with, ms, share};
use tenure_test_support::task::Task;
use tenure_test_support::threads::on_threads;

/// As many tasks that wait for `key`, in the order of their owners from 10.
fn queue<'m>(locks: &'m LockManager, key: &str, count: u64) -> Vec<Task<Acquire<'m>>> {
    let wait = |owner| Task::pending(locks.acquire(key, owner, HOUR));
    (10..10 + count).map(wait).collect()
}
