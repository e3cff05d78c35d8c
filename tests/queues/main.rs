//! Leases that are waited for, or are more than plain exclusive ones: shared, permits, reentrant, in sessions, on many
//! keys at once, and kept. On the manual clock, unless said otherwise.

mod abandoned;
mod acquire_all;
mod authority;
mod auto_renew;
mod cancelling;
mod closing;
mod deadlocks;
mod deferred;
mod driverless;
mod late_polls;
mod limits;
mod lock_delay;
mod lost;
mod min_hold;
mod order;
mod own_leases;
mod permits;
mod places;
mod reentrant;
mod session_leases;
mod sessions;
mod shared;
mod upgrades;
mod wait_for;
mod wakers;

use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::thread;
use std::time::{Duration, Instant};

use tenure::{Acquire, AcquireError, FencingToken, Lease, LockManager, ManualClock};
use tenure_test_support::setup::{
    HOUR, SECOND, assert_idle, just_under, manual, manual_with, ms, on, pass,
};
use tenure_test_support::task::Task;

/// Counts how often it is woken.
#[derive(Default)]
struct Wakes(AtomicUsize);

impl Wakes {
    fn count(&self) -> usize {
        self.0.load(Ordering::SeqCst)
    }
}

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

/// A pinned acquisition with its own waker, polled by hand.
struct Waiter<'m> {
    acquire: Pin<Box<Acquire<'m>>>,
    wakes: Arc<Wakes>,
}

type Answer<'m> = Poll<Result<Lease<'m>, AcquireError>>;

impl<'m> Waiter<'m> {
    fn new(acquire: Acquire<'m>) -> Self {
        Self {
            acquire: Box::pin(acquire),
            wakes: Arc::default(),
        }
    }

    fn poll(&mut self) -> Answer<'m> {
        let waker = Waker::from(Arc::clone(&self.wakes));
        self.acquire.as_mut().poll(&mut Context::from_waker(&waker))
    }

    fn is_granted(&mut self) -> Option<Lease<'m>> {
        match self.poll() {
            Poll::Ready(result) => Some(result.expect("granted")),
            Poll::Pending => None,
        }
    }
}

/// As many tasks that wait for `key`, in the order of their owners from 10.
fn queue<'m>(locks: &'m LockManager, key: &str, count: u64) -> Vec<Waiter<'m>> {
    (10..10 + count)
        .map(|owner| {
            let mut task = Waiter::new(locks.acquire(key, owner, HOUR));
            assert!(task.poll().is_pending());
            task
        })
        .collect()
}
