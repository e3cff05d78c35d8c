//! One wait for a lock, and the search for deadlocks beside it.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use super::calls::ItemOutcome;
use super::deadlock::{Detection, DetectionNews};
use super::delivery::{Asker, CallFuture};
use super::holder::{CoordinatedHolder, HolderState};
use super::turns::Waited;
use crate::error::AcquireError;
use crate::node::wire::RequestItem;
use crate::node::wire::waits::WaitTurn;
use crate::queue::VictimStanding;
use crate::sync::Mutex;
use crate::types::Timestamp;

impl CoordinatedHolder {
    /// The turn for a request that may wait.
    #[inline]
    pub(super) fn turn_for(&self, state: &mut HolderState, item: &RequestItem) -> WaitTurn {
        let restarts = state.requests.as_ref().map_or(0, |own| own.restarts);
        let standing = VictimStanding {
            begun: self.coordinator.stamps.at(self.begun).0,
            locks: state.locks.len(),
            was_restarted: restarts > 0,
            is_spared: !self.is_transaction(),
            rule: self.coordinator.victim,
        };
        if self.is_transaction() {
            state.requests().waited.turn_for(item, restarts, standing)
        } else {
            // A lease asks for each key once.
            Waited::default().turn_for(item, restarts, standing)
        }
    }

    /// Whether its next wait may well close a cycle.
    #[inline]
    pub(super) fn expects_cycle(&self) -> bool {
        let has_queued =
            (self.state.lock().requests.as_ref()).is_some_and(|own| own.waited.has_queued);
        has_queued && !self.coordinator.busy_nodes().is_empty()
    }

    /// Waits for the outcome of a request until the `end`. `placeholders` is the item of those.
    pub(super) async fn wait(
        &self,
        call: &mut CallFuture<'_>,
        item: &RequestItem,
        placeholders: Option<&RequestItem>,
        end: Timestamp,
    ) -> Result<Vec<ItemOutcome>, AcquireError> {
        let news = Mutex::new(DetectionNews::default());
        // No cycle begins at a holder that is in the way of nothing.
        let is_in_way = self.len() > 0 || placeholders.is_some();
        let mut detection = pin!(Detection::new(self, item, placeholders, &news).run());
        poll_fn(|context| {
            let answer = call.poll_until(end, context);
            if let Some(queued) = call.take_queued() {
                self.note_queued(&queued);
                news.lock().queued = Some(queued);
            }
            if let Poll::Ready(answer) = answer {
                return Poll::Ready(answer.ok_or(AcquireError::TimedOut));
            }
            if !is_in_way {
                return Poll::Pending;
            }
            if detection.as_mut().poll(context).is_ready() {
                return Poll::Ready(Err(AcquireError::Closed));
            }
            let cycle = news.lock().cycle.take().map(Box::new);
            if let Some(cycle) = cycle {
                self.state.lock().end_turn(&[item.target.key]);
                return Poll::Ready(Err(AcquireError::Deadlock { cycle }));
            }
            Poll::Pending
        })
        .await
    }
}
