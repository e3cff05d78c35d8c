//! A renewal whose answer may come after its caller has left.
//!
//! The caller of a heartbeat waits for a third of the TTL at most, to leave time for the next one.
//! But a later answer still prolongs the locks, and on a slow node it is the only kind. So the call
//! goes on listening. It sends no further retry: the next heartbeat takes that place.

use std::future::poll_fn;
use std::time::Duration;

use super::Coordinator;
use super::delivery::{Call, Outcome};
use crate::engine::seam::coordination::{Answer, Confirmed};
use crate::error::{AcquireError, TransactionError};
use crate::node::wire::Op;

/// A call listens for the rest of its TTL, and for so long at most.
const LONGEST_LISTENING: Duration = Duration::from_secs(60);

type Confirmation = Result<Confirmed, TransactionError>;

/// The caller of a heartbeat. It gets the first answer, or `Closed` if the node is dropped before.
pub(super) struct Caller(Option<Box<dyn FnOnce(Confirmation) + Send + Sync>>);

impl Caller {
    pub(super) fn new() -> (Answer<Confirmation>, Self) {
        let (answer, give) = Answer::pending();
        (answer, Self(Some(Box::new(give))))
    }

    pub(super) fn tell(&mut self, confirmation: Confirmation) {
        if let Some(give) = self.0.take() {
            give(confirmation);
        }
    }
}

impl Drop for Caller {
    fn drop(&mut self) {
        self.tell(Err(TransactionError::Closed));
    }
}

impl Coordinator {
    /// Awaits a call of that operation. If its call timeout passes, `overdue` gets the outcomes so
    /// far. The result of a renewal then has the late ones too.
    pub(super) async fn await_heartbeat(
        &self,
        call: &mut Call<'_>,
        op: &Op,
        overdue: impl FnOnce(&[Outcome]),
    ) -> Vec<Outcome> {
        if let Some(ttl) = op.renewal() {
            if let Some(outcomes) = poll_fn(|context| call.poll_within_timeout(context)).await {
                return outcomes;
            }
            self.telemetry.undelivered(&AcquireError::Unanswered);
            overdue(&call.outcomes_so_far());
            let rest = ttl
                .saturating_sub(self.timeout_for(op))
                .min(LONGEST_LISTENING);
            call.listen_until(self.now().saturating_add(rest));
        }
        call.await
    }
}
