//! The program that a manager is embedded in: wakers, keys, clocks and backends of the user's that
//! panic, block or call the manager; guards that are dropped at any time by any thread; processes
//! that fork; queues of a million, keys that were chosen to collide, and arguments at the ends of
//! their ranges.
//!
//! No call may hang, lose a lease, give a wrong answer, or panic unless the user's own code does.
//! Full sizes in release; a hundredth of them in debug. `TENURE_TEST_SCALE=100` has any build do it
//! at full size, and other numbers at as many hundredths.
//!
//! ```console
//! $ cargo test --test embedding                            # a few seconds
//! $ cargo test --release --test embedding -- --nocapture   # a minute or two, with measurements
//! $ bash .ci/leaks                                         # no memory leaks
//! ```

#![allow(
    clippy::similar_names,
    reason = "a waker counts its wakes, a lease has a least token"
)]

mod arguments;
mod calls;
mod collisions;
#[cfg(unix)]
mod fork;
mod leaving;
mod long_queues;
mod user_code;
mod wakers;

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::thread;
use std::time::{Duration, Instant};

use tenure::{Acquire, AcquireError, Lease, LockManager, ManualClock};
use tenure_test_support::setup::{HOUR, SECOND, hold, manual, on};
use tenure_test_support::task::{Wakes, poll_with, waiting};
use tenure_test_support::threads::within;
use tenure_test_support::timeout::{TIMEOUT, eventually};

const MS: Duration = Duration::from_millis(1);

/// So much of the full size as this build is to do.
fn scaled(full: u64) -> u64 {
    let default = if cfg!(debug_assertions) { 1 } else { 100 };
    let scale = std::env::var("TENURE_TEST_SCALE").ok();
    let hundredths = scale.map_or(default, |text| {
        text.parse().expect("a number of hundredths")
    });
    (full * hundredths / 100).max(1)
}

/// Some bodies compute for seconds, and a busy machine may give them a small share of a processor.
fn in_time(body: impl FnOnce() + Send + 'static) {
    within(10 * TIMEOUT, body);
}

/// Has an acquisition wait for a lease that expires after `ttl`. The TTL begins when it waits,
/// however late that is.
fn waiting_for_expiry(
    locks: &LockManager,
    (key, ttl): (&str, Duration),
    waker: &Waker,
) -> Acquire<'static> {
    let token = hold(locks, key, 1, HOUR);
    let task = waiting(locks.acquire(key, 2, HOUR).into_owned(), waker);
    locks.set_ttl(key, token, ttl).expect("it is live");
    task
}

type Answer<'m> = Poll<Result<Lease<'m>, AcquireError>>;

fn poll<'m>(acquire: &mut Acquire<'m>) -> Answer<'m> {
    poll_with(acquire, Waker::noop())
}

/// There are no leases and no waiters, and each of the keys can be acquired.
fn assert_idle(locks: &LockManager, keys: impl IntoIterator<Item = &'static str>) {
    assert_eq!((locks.len(), locks.waiting()), (0, 0));
    for key in keys {
        let lease = locks.try_acquire(key, 99, HOUR);
        lease.expect("it is free").release().expect("it is live");
    }
    assert_eq!((locks.len(), locks.waiting()), (0, 0));
}
