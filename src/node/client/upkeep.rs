//! The heartbeats of one holder while its request waits.

use std::task::{Context, Poll, ready};
use std::time::Duration;

use super::holder::CoordinatedHolder;
use super::timers::CoordinatorTimer;
use crate::error::TransactionError;
use crate::sync::Arc;
use crate::types::Timestamp;

/// The bounds of the pause between two checks of a watch or a wait.
pub(super) const SHORTEST_PAUSE: Duration = Duration::from_millis(20);
pub(super) const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// Watches the locks of a holder during its request, and may keep them alive.
pub(super) struct RequestWatch<'h> {
    holder: &'h Arc<CoordinatedHolder>,
    renews: bool,
    /// For the next heartbeat, which most requests don't wait for.
    timer: CoordinatorTimer<'h>,
    /// After its first poll, the task is woken by then in any case.
    woken_by: Timestamp,
}

impl<'h> RequestWatch<'h> {
    pub(super) fn new(
        holder: &'h Arc<CoordinatedHolder>,
        renews: bool,
        woken_by: Timestamp,
    ) -> Self {
        Self {
            holder,
            renews,
            timer: holder.coordinator.timer(),
            woken_by,
        }
    }

    /// Ready once a lock is lost.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<TransactionError> {
        let holder = self.holder;
        let waker = context.waker().clone();
        let mut state = holder.state.lock();
        let old = state.requests().waker.replace(waker);
        let due = (self.renews && !state.locks.is_empty()).then_some(state.renew_at);
        drop(state);
        drop(old);
        if let Err(error) = holder.check() {
            return Poll::Ready(error);
        }
        let woken_by = std::mem::replace(&mut self.woken_by, super::NEVER);
        let Some(due) = due.filter(|&due| due <= woken_by) else {
            return Poll::Pending;
        };
        ready!(self.timer.poll(due, context));
        holder.send_heartbeat(holder.ttl);
        self.poll(context)
    }
}

impl Drop for RequestWatch<'_> {
    fn drop(&mut self) {
        let waker = self.holder.state.lock().take_waker();
        drop(waker);
    }
}
