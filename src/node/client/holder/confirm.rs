//! The calls that *confirm* all locks of a holder: a check, a heartbeat, or `prepare`.

use std::time::Duration;

use super::{CoordinatedHolder, error_of};
use crate::engine::seam::coordination::{Calling, Confirmed};
use crate::engine::ticks::nanos;
use crate::error::TransactionError;
use crate::node::client::NEVER;
use crate::node::client::calls::{CallArguments, ItemOutcome};
use crate::node::client::locks::GrantedStep;
use crate::node::wire::{OpResult, RequestItem, RequestOp};
use crate::sync::Arc;
use crate::sync::wake::wake_all;
use crate::types::{Loss, Timestamp};

impl CoordinatedHolder {
    /// Checks all locks, and with a TTL renews them.
    pub(crate) async fn confirm(
        &self,
        ttl: Option<Duration>,
    ) -> Result<Confirmed, TransactionError> {
        let op = RequestOp::Confirm(ttl);
        self.ask_all(self.coordinator.timeout_for(&op), op).await
    }

    pub(crate) async fn keep_alive(
        self: &Arc<Self>,
    ) -> Result<Option<Timestamp>, TransactionError> {
        if let Err(lost @ TransactionError::Lost { .. }) = self.check() {
            self.renew_the_rest();
            return Err(lost);
        }
        Ok(self.spawn_confirm(Some(self.ttl)).await?.until)
    }

    /// Renews the other locks of a transaction that has lost one. A rollback may undo that loss.
    #[cold]
    fn renew_the_rest(self: &Arc<Self>) {
        let op = RequestOp::Confirm(Some(self.ttl));
        let state = self.state.lock();
        let items = state.locks.items(self.head(&state));
        drop(state);
        let order = CallArguments {
            timeout: self.coordinator.timeout_for(&op),
            op: op.clone(),
            earlier: self.earlier(),
            items,
            cleans_up_since: None,
        };
        let this = Arc::clone(self);
        self.coordinator
            .begin_call(order, move |_, items, outcomes| {
                // The caller knows of the loss.
                let _ = this.end_call(&op, &items, &outcomes);
            });
    }

    pub(crate) async fn prepare(&self) -> Result<(), TransactionError> {
        self.check()?;
        // Also if an error follows: some shards may be prepared.
        self.state.lock().is_prepared = true;
        self.ask_until_safe(self.coordinator.call_timeout(), &RequestOp::Prepare)
            .await
            .map(drop)
    }

    /// Makes a call for all locks. It succeeds only if they are still safe at its end.
    ///
    /// The future is boxed, so that its many callers share its code and stay small.
    #[inline(never)]
    pub(in crate::node::client) fn ask_all(
        &self,
        call_timeout: Duration,
        op: RequestOp,
    ) -> Calling<'_, Confirmed> {
        debug_assert!(
            matches!(op, RequestOp::Confirm(_) | RequestOp::Prepare),
            "the call keeps the locks"
        );
        Box::pin(async move { self.ask_until_safe(call_timeout, &op).await })
    }

    async fn ask_until_safe(
        &self,
        call_timeout: Duration,
        op: &RequestOp,
    ) -> Result<Confirmed, TransactionError> {
        let coordinator = &self.coordinator;
        let mut start = coordinator.now();
        let end = start.saturating_add(call_timeout);
        loop {
            let items = self.begin_call(op)?;
            let left = end.saturating_duration_since(start);
            let (items, outcomes) = (coordinator
                .call(op.clone(), self.earlier(), items, left)
                .with_items())
            .await;
            if let Some(result) = self.conclude(op, &items, &outcomes, end) {
                return result;
            }
            // An answer may come at once, so the loop would spin without a pause.
            (coordinator.sleep_until(start.saturating_add(coordinator.tick))).await;
            start = coordinator.now();
        }
    }

    /// The result of a call for all locks. `None` if its answers are so old that the locks may be
    /// over, and there is time until the `end` to ask again.
    pub(in crate::node::client) fn conclude(
        &self,
        op: &RequestOp,
        items: &[RequestItem],
        outcomes: &[ItemOutcome],
        end: Timestamp,
    ) -> Option<Result<Confirmed, TransactionError>> {
        let confirmed = match self.end_call(op, items, outcomes) {
            Ok(confirmed) => confirmed,
            Err(error) => return Some(Err(error)),
        };
        let now = self.coordinator.now();
        let is_safe = |until: Option<Timestamp>| until.is_none_or(|own| own > now);
        if is_safe(confirmed.until) || is_safe(self.deadline_of_whole()) {
            return Some(Ok(confirmed));
        }
        (end <= now).then_some(Err(TransactionError::Unanswered))
    }

    /// The items of a call for all locks.
    pub(in crate::node::client) fn begin_call(
        &self,
        op: &RequestOp,
    ) -> Result<Vec<RequestItem>, TransactionError> {
        self.check()?;
        let mut state = self.state.lock();
        if let RequestOp::Confirm(Some(ttl)) = *op
            && ttl > self.longest_ttl(&state)
        {
            state.rare().longest_ttl = ttl;
        }
        Ok(state.locks.items(self.head(&state)))
    }

    /// Takes the outcomes of that call. Those of steps that were given up meanwhile don't count.
    pub(in crate::node::client) fn end_call(
        &self,
        op: &RequestOp,
        items: &[RequestItem],
        outcomes: &[ItemOutcome],
    ) -> Result<Confirmed, TransactionError> {
        debug_assert_eq!(items.len(), outcomes.len(), "each item has an outcome");
        self.compare_with_cohort(outcomes);
        let now = self.coordinator.now();
        let drift = self.coordinator.drift;
        let mut state = self.state.lock();
        let number = self.coordinator.next_number();
        let mut failure = None;
        let mut answered = Ok(());
        let mut until = NEVER;
        // Both lists are in the order of their steps.
        let mut at = 0;
        let mut expired = None;
        let early_loss = state.early_loss;
        for lock in state.locks.iter_mut() {
            at += items[at..]
                .iter()
                .take_while(|sent| sent.step < lock.step)
                .count();
            if let Some(sent) = items.get(at).filter(|sent| sent.step == lock.step) {
                let loss = if lock.until <= now {
                    expired = Some(lock.until);
                    Loss::Expired
                } else {
                    early_loss
                };
                match outcomes[at]
                    .result
                    .as_ref()
                    .map_err(|error| error_of(sent, error))
                {
                    // The call has named the token from before an upgrade.
                    Err(TransactionError::Lost { .. })
                        if lock.names_hold && lock.token != sent.token =>
                    {
                        answered = Err(TransactionError::Unanswered);
                    }
                    Ok(_) => lock.note(&outcomes[at], number, self.is_transaction()),
                    Err(error @ TransactionError::Lost { .. }) => {
                        _ = failure.get_or_insert((lock.grant, error, loss));
                    }
                    Err(aborted @ TransactionError::Aborted { .. }) => {
                        failure = Some((0, aborted, loss));
                    }
                    Err(error) => answered = Err(error),
                }
            }
            until = until.min(lock.until);
        }
        let needs_review = state.watch.is_some() && (failure.is_some() || until < state.until);
        state.until = until;
        let mut wakers = vec![];
        if let Some((step, error, loss)) = failure {
            let error = state.locks.grant(step).map_or(error, GrantedStep::lost);
            let loss = match (loss, expired) {
                (Loss::Expired, Some(until)) => state.expiry(until, self.slack()),
                _ => loss,
            };
            wakers = self.fail(&mut state, step, error, loss);
        }
        if let [
            outcome @ ItemOutcome {
                result: Ok(OpResult::Leases(_)),
                ..
            },
        ] = outcomes
        {
            state.note_whole(outcome, drift);
        } else if let (Err(_), Some(whole)) = (answered, &mut state.whole) {
            *whole = Timestamp::ZERO;
        }
        let ttl = op
            .renewal()
            .or(matches!(op, RequestOp::Prepare).then_some(self.ttl));
        let first = outcomes
            .iter()
            .filter(|own| own.result.is_ok())
            .min_by_key(|own| own.until);
        let is_short = ttl
            .zip(first)
            .is_some_and(|(ttl, first)| state.chores.note(first, nanos(ttl), drift));
        drop(state);
        if failure.is_some() {
            self.leave_group();
        }
        if is_short {
            self.schedule();
        }
        wake_all(wakers);
        if needs_review {
            self.review_watch();
        }
        self.check().and(answered)?;
        let is_durable = outcomes.iter().all(|outcome| outcome.is_durable);
        Ok(Confirmed {
            until: self.deadline(),
            is_durable,
        })
    }
}
