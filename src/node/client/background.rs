//! Calls and timers that no future awaits. Each has a *sequel*: a function that runs once, outside
//! all locks, on the thread that brings the last reply or the alarm.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use super::Coordinator;
use super::delivery::Outcome;
use super::tasks::Running;
use crate::node::wire::{Earlier, Item, Op};
use crate::sync::{Arc, Mutex};
use crate::types::Timestamp;

/// The arguments of a call.
pub(super) struct Order {
    pub(super) op: Op,
    pub(super) earlier: Option<Arc<Earlier>>,
    pub(super) items: Vec<Item>,
    /// An outcome is `Unanswered` after this.
    pub(super) timeout: Duration,
    /// Set if it frees or weakens locks. A shutdown waits for those that began before it.
    pub(super) cleans_up_since: Option<Timestamp>,
}

/// Names a call. Dropping it has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CallId(u64);

/// Names a timer. Dropping it has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TimerId(u64);

type Progress = Arc<Mutex<Vec<Outcome>>>;
pub(super) type Background = foldhash::HashMap<u64, (Option<Running>, Progress)>;

impl Coordinator {
    /// Begins a call. The sequel gets its items back, with an outcome for each. It may run before
    /// this returns. If the node is dropped first, it is dropped or gets `Closed`.
    pub(super) fn begin_call(
        self: &Arc<Self>,
        order: Order,
        sequel: impl FnOnce(&Arc<Self>, Vec<Item>, Vec<Outcome>) + Send + 'static,
    ) -> CallId {
        let this = Arc::clone(self);
        let since = order.cleans_up_since.unwrap_or(super::NEVER);
        CallId(self.in_background(since, move |progress| async move {
            let mut call = this.call(order.op, order.earlier, &order.items, order.timeout);
            let outcomes = poll_fn(|context| match call.poll_until(super::NEVER, context) {
                Poll::Ready(outcomes) => Poll::Ready(outcomes.unwrap_or_default()),
                Poll::Pending => {
                    *progress.lock() = call.outcomes_so_far();
                    Poll::Pending
                }
            })
            .await;
            drop(call);
            sequel(&this, order.items, outcomes);
        }))
    }

    /// Ends a call, and drops its sequel. A node forgets a request of it that waits there.
    pub(super) fn cancel_call(&self, call: CallId) {
        let task = self.background.lock().remove(&call.0);
        drop(task);
    }

    /// The outcomes that a call would have if it gave up now. `None` if it is over.
    pub(super) fn outcomes_so_far(&self, call: CallId) -> Option<Vec<Outcome>> {
        Some(self.background.lock().get(&call.0)?.1.lock().clone())
    }

    /// Runs the sequel at that time, and never before this returns. If the node is dropped first,
    /// the sequel is dropped.
    pub(super) fn set_timer(
        self: &Arc<Self>,
        at: Timestamp,
        sequel: impl FnOnce(&Arc<Self>) + Send + 'static,
    ) -> TimerId {
        let this = Arc::clone(self);
        let at = at.max(self.now().saturating_add(self.tick));
        TimerId(self.in_background(super::NEVER, move |_| async move {
            if this.sleep_until(at).await {
                sequel(&this);
            }
        }))
    }

    /// Drops the sequel of a timer, unless that has begun.
    pub(super) fn cancel_timer(&self, timer: TimerId) {
        self.cancel_call(CallId(timer.0));
    }

    fn in_background<F: Future<Output = ()> + Send + 'static>(
        self: &Arc<Self>,
        cleans_up_since: Timestamp,
        make: impl FnOnce(Progress) -> F,
    ) -> u64 {
        let number = self.next_number();
        let progress = Progress::default();
        let future = make(Arc::clone(&progress));
        self.background.lock().insert(number, (None, progress));
        let this = Arc::clone(self);
        let future = Box::pin(async move {
            future.await;
            this.cancel_call(CallId(number));
        });
        let mut running = Some(Running(self.start_task(future, cleans_up_since)));
        if let Some((place, _)) = self.background.lock().get_mut(&number) {
            std::mem::swap(place, &mut running);
        }
        number
    }
}
