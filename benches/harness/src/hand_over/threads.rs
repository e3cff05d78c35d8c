//! Turns of threads.

use std::future::Future;
use std::pin::pin;
use std::sync::{Arc, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, ScopedJoinHandle, Thread};
use std::time::Duration;

use tenure::LockManager;
use tokio::sync::Semaphore;

use super::meeting::{Meeting, Tally};
use crate::turns::{Kind, Metrics, Trial};

/// Long enough for any slice.
const TTL: Duration = Duration::from_secs(60);

/// Takes turns. `turn` runs its argument while it holds the lock.
fn among(threads: u64, length: Duration, turn: impl Fn(u64, &mut dyn FnMut()) + Sync) -> Metrics {
    let meeting = Meeting::new(length);
    let part = |me| {
        let mut tally = Tally::default();
        while !meeting.is_over() {
            meeting.want();
            turn(me, &mut || {
                meeting.begin(me, &mut tally);
                while !meeting.may_end() {
                    thread::yield_now();
                }
                meeting.end();
            });
        }
        tally
    };
    let tallies: Vec<Tally> = thread::scope(|scope| {
        let part = &part;
        let threads: Vec<_> = (0..threads)
            .map(|me| scope.spawn(move || part(me)))
            .collect();
        let joined = threads.into_iter().map(ScopedJoinHandle::join);
        joined.map(|tally| tally.expect("no panic")).collect()
    });
    meeting.metrics(tallies)
}

/// Wakes a parked thread.
struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.0.unpark();
    }
}

/// Blocks until the future is ready.
fn block_on<F: Future>(future: F) -> F::Output {
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut context = Context::from_waker(&waker);
    let mut future = pin!(future);
    loop {
        match future.as_mut().poll(&mut context) {
            Poll::Ready(output) => return output,
            Poll::Pending => thread::park(),
        }
    }
}

/// The contenders, each with so many threads and slices of that length.
///
/// A waiter of `parking_lot`'s gives its processor away a few times before it joins the queue, and
/// is overtaken until then, `unlock_fair` or not: on a machine with other things to do, that is
/// most of the time.
pub fn trials(threads: u64, length: Duration) -> Vec<Trial<'static>> {
    let locks = LockManager::new();
    let fair = parking_lot::Mutex::new(());
    let semaphore = Semaphore::new(1);
    let unfair = std::sync::Mutex::new(());
    vec![
        Trial::new("tenure, acquire().wait()", Kind::Tenure, move |_| {
            among(threads, length, |me, during| {
                let lease = locks.acquire(1, me, TTL).wait().expect("its turn");
                during();
                lease.release().expect("live");
            })
        }),
        Trial::new("parking_lot Mutex, unlock_fair", Kind::Product, move |_| {
            among(threads, length, |_, during| {
                let guard = fair.lock();
                during();
                parking_lot::MutexGuard::unlock_fair(guard);
            })
        }),
        Trial::new("tokio Semaphore, blocked on", Kind::Product, move |_| {
            among(threads, length, |_, during| {
                let permit = block_on(semaphore.acquire());
                during();
                drop(permit.expect("never closed"));
            })
        }),
        Trial::new("std Mutex (not fair)", Kind::Product, move |_| {
            among(threads, length, |_, during| {
                let guard = unfair.lock().unwrap_or_else(PoisonError::into_inner);
                during();
                drop(guard);
            })
        }),
    ]
}
