//! Checks and renewals in the background, whose answers may come after their callers have left.
//!
//! The caller of a heartbeat waits for a third of the TTL at most, to leave time for the next one.
//! But a later answer still prolongs the locks, and on a slow node it is the only kind. So the call
//! goes on for the rest of the TTL.
//!
//! | a [`HolderCheck`] meets | then |
//! |---|---|
//! | the end of the call timeout | the answers so far count, and the caller has its result |
//! | all answers | they count, and the caller has its result unless it had one |
//! | answers so old that the locks may be over | it asks again a tick later, while there is time |

use std::sync::OnceLock;
use std::time::Duration;

use super::Coordinator;
pub(super) use super::caller::Caller;
use super::calls::{CallArguments, ItemOutcome};
use super::holder::CoordinatedHolder;
use crate::engine::seam::coordination::{Confirmation, Confirmed};
use crate::error::{AcquireError, TransactionError};
use crate::node::wire::{RequestItem, RequestOp};
use crate::sync::{Arc, Mutex};
use crate::types::Timestamp;

/// A heartbeat goes on for the rest of its TTL, and for so long at most.
const LONGEST_LISTENING: Duration = Duration::from_secs(60);

type Then = Box<dyn FnOnce(Result<Confirmed, TransactionError>) + Send>;

/// A check or a renewal of all locks of one holder.
struct HolderCheck {
    holder: Arc<CoordinatedHolder>,
    ttl: Option<Duration>,
    /// Its caller waits until then.
    end: Timestamp,
    /// Set until the caller has its result.
    then: Mutex<Option<Then>>,
}

impl HolderCheck {
    fn begin(self: Arc<Self>, start: Timestamp) {
        let holder = Arc::clone(&self.holder);
        let op = RequestOp::Confirm(self.ttl);
        let items = match holder.begin_call(&op) {
            Ok(items) => items,
            Err(error) => return self.tell(Err(error)),
        };
        let order = CallArguments {
            op,
            earlier: holder.earlier(),
            items,
            timeout: self.end.saturating_duration_since(start),
            cleans_up_since: None,
        };
        let this = Arc::clone(&self);
        holder.coordinator.begin_heartbeat(
            order,
            move |_, items, outcomes| {
                let op = RequestOp::Confirm(this.ttl);
                this.tell(this.holder.end_call(&op, items, outcomes));
            },
            move |_, items, outcomes| self.conclude(start, &items, &outcomes),
        );
    }

    fn conclude(
        self: Arc<Self>,
        start: Timestamp,
        items: &[RequestItem],
        outcomes: &[ItemOutcome],
    ) {
        let op = RequestOp::Confirm(self.ttl);
        if let Some(result) = self.holder.conclude(&op, items, outcomes, self.end) {
            return self.tell(result);
        }
        let coordinator = Arc::clone(&self.holder.coordinator);
        let next = start.saturating_add(coordinator.tick);
        coordinator.set_timer(next, |coordinator| self.begin(coordinator.now()));
    }

    fn tell(&self, result: Result<Confirmed, TransactionError>) {
        let then = self.then.lock().take();
        if let Some(then) = then {
            then(result);
        }
    }
}

impl CoordinatedHolder {
    /// Checks all locks in the background, and with a TTL renews them. It calls `then` by the end
    /// of the timeout, unless the node is dropped before.
    pub(super) fn confirm_then(
        self: &Arc<Self>,
        ttl: Option<Duration>,
        call_timeout: Duration,
        then: impl FnOnce(Result<Confirmed, TransactionError>) + Send + 'static,
    ) {
        let now = self.coordinator.now();
        let check = Arc::new(HolderCheck {
            holder: Arc::clone(self),
            ttl,
            end: now.saturating_add(call_timeout),
            then: Mutex::new(Some(Box::new(then))),
        });
        check.begin(now);
    }

    /// Like [`confirm`](Self::confirm), but in the background, where a late answer still counts.
    pub(crate) fn spawn_confirm(self: &Arc<Self>, ttl: Option<Duration>) -> Confirmation {
        let (answer, mut caller) = Caller::new();
        let call_timeout = self.coordinator.timeout_for(&RequestOp::Confirm(ttl));
        self.confirm_then(ttl, call_timeout, move |result| caller.tell(result));
        answer
    }
}

impl Coordinator {
    /// How long the caller of that operation waits. A heartbeat has to leave time for the next one.
    pub(super) fn timeout_for(&self, op: &RequestOp) -> Duration {
        let third = op.renewal().map_or(Duration::MAX, |ttl| ttl / 3);
        self.call_timeout().min(third)
    }

    /// Begins a call. If it is a renewal, it outlasts the timeout of its order, and `overdue` gets
    /// the outcomes at that time. Another thread may run the sequel meanwhile.
    pub(super) fn begin_heartbeat(
        self: &Arc<Self>,
        mut order: CallArguments,
        overdue: impl FnOnce(&Arc<Self>, &[RequestItem], &[ItemOutcome]) + Send + 'static,
        sequel: impl FnOnce(&Arc<Self>, Vec<RequestItem>, Vec<ItemOutcome>) + Send + 'static,
    ) {
        let Some(ttl) = order.op.renewal() else {
            self.begin_call(order, sequel);
            return;
        };
        let call = Arc::new(OnceLock::new());
        let begun = Arc::clone(&call);
        let items = order.items.clone();
        let due = self.now().saturating_add(order.timeout);
        let timer = self.set_timer(due, move |this| {
            let outcomes = match begun.get() {
                Some(&call) => this.outcomes_so_far(call),
                None => Some(vec![
                    ItemOutcome::failed(AcquireError::Unanswered);
                    items.len()
                ]),
            };
            if let Some(outcomes) = outcomes {
                this.telemetry.undelivered(&AcquireError::Unanswered);
                overdue(this, &items, &outcomes);
            }
        });
        order.timeout = ttl.clamp(
            order.timeout,
            order.timeout.saturating_add(LONGEST_LISTENING),
        );
        let id = self.begin_call(order, move |this, items, outcomes| {
            this.cancel_timer(timer);
            sequel(this, items, outcomes);
        });
        call.get_or_init(|| id);
    }
}
