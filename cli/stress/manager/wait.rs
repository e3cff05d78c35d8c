//! One wait: a future with a waker that counts, and that can be told from outside to give up.
//!
//! The manager gets a [`WakeCounter`] in place of the task's own waker. It counts the wakes by the
//! manager, and no others: runtimes may poll whenever they like, and a cancellation wakes the task
//! directly.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU8, AtomicU32, AtomicU64};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tenure::{
    Acquire, AcquireAll, AcquireError, FencingToken, Lease, MultiLease, TransactionLock, Upgrade,
};

use crate::stress::tally::{Count, Tally, Violation};

/// The wakes of all waits of a run.
#[derive(Debug, Default)]
pub(super) struct Wakes {
    /// Waits that ended with a grant and had their wakes counted.
    waited: AtomicU64,
    /// The wakes of those waits.
    woken: AtomicU64,
    /// Waits that were woken more often than they had to wait.
    woken_too_often: AtomicU64,
}

impl Wakes {
    /// Adds the counts to a tally.
    pub(super) fn report(&self, tally: &mut Tally) {
        tally[Count::Waited] += self.waited.load(SeqCst);
        tally[Count::Wakes] += self.woken.load(SeqCst);
        let detail = "a wait was woken more often than it had to wait";
        tally.violate_times(
            self.woken_too_often.load(SeqCst),
            Violation::ExtraWake,
            detail,
        );
    }
}

/// No order was given.
const NO_ORDER: u8 = 0;

/// An order to a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Order {
    /// Give up, even if the lease was granted meanwhile.
    Cancel = 1,
    /// Poll once more, and then give up: the wait should have ended long ago.
    Rescue = 2,
}

/// The waker of one wait.
#[derive(Debug)]
pub(super) struct WakeCounter {
    task: Mutex<Waker>,
    wakes: AtomicU32,
    order: AtomicU8,
    /// The number of times that the future had to wait: at first, and again after a wake.
    waits: AtomicU32,
    /// The number of wakes that are allowed, once the wait has ended with a grant; 0 if it doesn't
    /// count.
    most: AtomicU32,
    totals: Arc<Wakes>,
}

impl WakeCounter {
    fn new(totals: &Arc<Wakes>) -> Arc<Self> {
        Arc::new(Self {
            task: Mutex::new(Waker::noop().clone()),
            wakes: AtomicU32::new(0),
            order: AtomicU8::new(NO_ORDER),
            waits: AtomicU32::new(0),
            most: AtomicU32::new(0),
            totals: Arc::clone(totals),
        })
    }

    /// The wakes by the manager so far.
    pub(super) fn wakes(&self) -> u32 {
        self.wakes.load(SeqCst)
    }

    /// Gives an order, and wakes the task to read it.
    pub(super) fn order(&self, order: Order) {
        self.order.store(order as u8, SeqCst);
        self.wake_task();
    }

    /// Records that the wait has ended with a grant, and that it had to wait so often at most: once
    /// for a key.
    pub(super) fn granted(&self, most: u32) {
        self.most.store(most, SeqCst);
    }

    /// Passes the wakes on to another task.
    fn listen(&self, context: &Context<'_>) {
        let before = std::mem::replace(&mut *self.task.lock(), context.waker().clone());
        drop(before);
    }

    fn wake_task(&self) {
        // Not under the lock: a waker may do anything.
        let task = self.task.lock().clone();
        task.wake();
    }
}

impl Wake for WakeCounter {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.wakes.fetch_add(1, SeqCst);
        self.wake_task();
    }
}

impl Drop for WakeCounter {
    /// Adds the count to the totals. It is complete only now, when no waker is left that could
    /// raise it.
    fn drop(&mut self) {
        let most = *self.most.get_mut();
        if most > 0 {
            let wakes = *self.wakes.get_mut();
            let waits = *self.waits.get_mut();
            // A wake that comes late, after the task has polled for another reason, is one for its
            // wait.
            let waits = waits.max(wakes).min(most);
            self.totals.waited.fetch_add(waits.into(), SeqCst);
            self.totals.woken.fetch_add(wakes.into(), SeqCst);
            if wakes > most {
                self.totals.woken_too_often.fetch_add(1, SeqCst);
            }
        }
    }
}

/// A future and its counter.
#[derive(Debug)]
pub(super) struct Wait<F> {
    future: F,
    counter: Arc<WakeCounter>,
    waker: Waker,
    /// The number of wakes before the last poll that was pending.
    seen: Option<u32>,
}

impl<F: Future + Unpin> Wait<F> {
    pub(super) fn new(future: F, totals: &Arc<Wakes>) -> Self {
        let counter = WakeCounter::new(totals);
        let waker = Waker::from(Arc::clone(&counter));
        Self {
            future,
            counter,
            waker,
            seen: None,
        }
    }

    pub(super) fn counter(&self) -> &Arc<WakeCounter> {
        &self.counter
    }

    /// Returns the future alone. Its later wakes are not counted.
    pub(super) fn into_future(self) -> F {
        self.future
    }

    /// Polls the future. A wake by the manager wakes the context's task.
    pub(super) fn poll(&mut self, context: &Context<'_>) -> Poll<F::Output> {
        self.counter.listen(context);
        let wakes = self.counter.wakes();
        let polled = Pin::new(&mut self.future).poll(&mut Context::from_waker(&self.waker));
        if polled.is_pending() && self.seen.replace(wakes) != Some(wakes) {
            self.counter.waits.fetch_add(1, SeqCst);
        }
        polled
    }

    /// Waits for the future. `None` if an order has ended the wait, and the future was dropped.
    pub(super) async fn end(mut self) -> Option<F::Output> {
        poll_fn(|context| {
            // The waker is in place before the order is read, so a later order wakes this task.
            self.counter.listen(context);
            let order = self.counter.order.load(SeqCst);
            if order == Order::Cancel as u8 {
                return Poll::Ready(None);
            }
            match self.poll(context) {
                Poll::Ready(output) => Poll::Ready(Some(output)),
                Poll::Pending if order == NO_ORDER => Poll::Pending,
                Poll::Pending => Poll::Ready(None),
            }
        })
        .await
    }
}

/// An acquisition that the stress test can wait for, as a task or as a blocked thread.
pub(super) trait Waitable:
    Future<Output = Result<Self::Lease, AcquireError>> + Unpin
{
    /// The lease that is granted.
    type Lease;

    /// Blocks for so long at most.
    fn wait_at_most(self, time: Duration) -> Self::Output;

    /// The token of the one lease that was granted, if its key grants in order of arrival.
    fn token(_: &Self::Lease) -> Option<FencingToken> {
        None
    }
}

impl<'m> Waitable for Acquire<'m> {
    type Lease = Lease<'m>;

    fn wait_at_most(self, time: Duration) -> Self::Output {
        self.wait_timeout(time)
    }

    fn token(lease: &Self::Lease) -> Option<FencingToken> {
        Some(lease.token())
    }
}

impl<'m> Waitable for AcquireAll<'m> {
    type Lease = MultiLease<'m>;

    fn wait_at_most(self, time: Duration) -> Self::Output {
        self.wait_timeout(time)
    }
}

impl Waitable for Upgrade<'_, '_> {
    type Lease = ();

    fn wait_at_most(self, time: Duration) -> Self::Output {
        self.wait_timeout(time)
    }
}

impl Waitable for TransactionLock<'_, '_> {
    type Lease = FencingToken;

    fn wait_at_most(self, time: Duration) -> Self::Output {
        self.wait_timeout(time)
    }

    fn token(lease: &Self::Lease) -> Option<FencingToken> {
        Some(*lease)
    }
}
