//! The heartbeats of one holder: during a wait, and for the automatic renewal of a transaction.

use std::task::{Context, Poll, ready};
use std::time::Duration;

use super::holder::Holder;
use super::tasks::race;
use super::timers::Timer;
use crate::engine::seam::coordination::Boxed;
use crate::error::TransactionError;
use crate::sync::Arc;
use crate::types::Timestamp;

/// The bounds of the pause between two checks of a watch or a wait.
pub(super) const SHORTEST_PAUSE: Duration = Duration::from_millis(20);
pub(super) const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// Watches the locks of a holder during its request, and may keep them alive.
pub(super) struct Watch<'h> {
    holder: &'h Arc<Holder>,
    renews: bool,
    /// For the first heartbeat, which most requests don't wait for.
    timer: Timer<'h>,
    /// After its first poll, the task is woken by then in any case.
    woken_by: Timestamp,
    heartbeats: Option<Boxed<'h, ()>>,
}

impl<'h> Watch<'h> {
    pub(super) fn new(holder: &'h Arc<Holder>, renews: bool, woken_by: Timestamp) -> Self {
        Self {
            holder,
            renews,
            timer: holder.coordinator.timer(),
            woken_by,
            heartbeats: None,
        }
    }

    /// Ready once a lock is lost.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<TransactionError> {
        let holder = self.holder;
        let waker = context.waker().clone();
        let mut state = holder.state.lock();
        let old = state.requests().waker.replace(waker);
        let due = state.renew_at;
        drop(state);
        drop(old);
        if let Err(error) = holder.check() {
            return Poll::Ready(error);
        }
        if !self.renews || std::mem::replace(&mut self.woken_by, super::NEVER) < due {
            return Poll::Pending;
        }
        if self.heartbeats.is_none() {
            ready!(self.timer.poll(due, context));
        }
        let heartbeats = self
            .heartbeats
            .get_or_insert_with(|| Box::pin(holder.send_heartbeats(super::NEVER)));
        heartbeats
            .as_mut()
            .poll(context)
            .map(|()| TransactionError::Closed)
    }
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        let waker = self.holder.state.lock().take_waker();
        drop(waker);
    }
}

impl Holder {
    /// Renews all locks three times in a TTL. No renewal reaches beyond the `end`.
    pub(super) async fn send_heartbeats(self: &Arc<Self>, end: Timestamp) {
        let coordinator = &self.coordinator;
        let period = (self.ttl / 3).max(coordinator.tick);
        let mut own_turn = Timestamp::ZERO;
        loop {
            let now = coordinator.now();
            let next = now.saturating_add(period);
            let due = self.state.lock().renew_at.max(own_turn);
            if due > now {
                if !coordinator.sleep_until(due.min(next)).await {
                    return;
                }
                continue;
            }
            let ttl = self.ttl.min(end.saturating_duration_since(now));
            if ttl.is_zero() {
                return;
            }
            own_turn = next;
            // One that is cut short does not stand for the heartbeat of a wait.
            if ttl == self.ttl {
                self.state.lock().renew_at = next;
            }
            // It goes on if the request ends that has sent it.
            match self.spawn_confirm(Some(ttl)).await {
                Ok(_) | Err(TransactionError::Unanswered) => {}
                // A guard may yet restart, or roll the loss back.
                Err(_) if !self.state.lock().is_detached => {}
                Err(_) => return,
            }
        }
    }

    /// Keeps a transaction's locks alive for so long. They are left to expire then (invariant 5).
    pub(crate) fn auto_renew(self: &Arc<Self>, max_hold: Duration) {
        let holder = Arc::clone(self);
        let end = self.coordinator.now().saturating_add(max_hold);
        let mut state = self.state.lock();
        // A slow grant has used up a part of the TTL, and no heartbeat has covered it.
        if !state.locks.is_empty() {
            state.renew_at = state
                .renew_at
                .min(state.until.saturating_sub(self.ttl / 3 * 2));
        }
        drop(state);
        let renewal = self.coordinator.run(async move {
            let limit = async { _ = holder.coordinator.sleep_until(end).await };
            race(limit, holder.send_heartbeats(end)).await;
        });
        self.keep(renewal, |state| &mut state.renewal);
    }
}
