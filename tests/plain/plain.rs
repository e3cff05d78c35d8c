//! The tests of plain locks, on the crate without its default features:
//! `cargo test -p tenure-plain-tests`. With any other package, cargo turns those features on.

// The real one needs leases.
extern crate self as tenure_test_support;

#[path = "../manager/queues/loads.rs"]
mod loads;
#[path = "../manager/queues/lock_map.rs"]
mod lock_map;
#[path = "../manager/queues/plain_locks.rs"]
mod plain_locks;
#[allow(dead_code, unreachable_pub, reason = "it is a part of a library")]
#[path = "../support/src/task.rs"]
mod task;
#[allow(dead_code, unreachable_pub, reason = "it is a part of a library")]
#[path = "../support/src/threads.rs"]
mod threads;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use tenure::FencingToken;

use self::task::Task;
use self::threads::on_threads;

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_hours(1);

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}
