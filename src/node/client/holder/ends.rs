//! The calls that give locks up: a rollback, an unlock, a commit or an abort. Each goes on in the
//! background, until it is durable or the locks have expired.

use std::mem;
use std::ops::Range;
use std::sync::Weak;
use std::time::Duration;

use super::{CoordinatedHolder, HolderState, error_of};
use crate::engine::seam::coordination::{Answer, PendingEnd};
use crate::error::{AcquireError, TransactionError};
use crate::node::client::Coordinator;
use crate::node::client::caller::Caller;
use crate::node::client::calls::{CallArguments, ItemOutcome};
use crate::node::wire::leases::LeaseOp;
use crate::node::wire::{Earlier, MOST_ITEMS, RequestItem, RequestOp};
use crate::sync::wake::wake_all;
use crate::sync::{Arc, MutexGuard};
use crate::types::{FencingToken, Key, Loss, Timestamp, Token};

/// An end or a rollback is retried for so long at most.
const LONGEST_ENDING: Duration = Duration::from_secs(300);

/// The calls that the later requests of a holder bring along ("clean-ups first" in `client.rs`).
#[derive(Default)]
pub(super) struct CleanUps {
    /// Its rollbacks and aborts that have no answer yet.
    pub(super) earlier: Option<Arc<Earlier>>,
    attempt: Option<Arc<TransactionAttempt>>,
}

/// One id of a transaction, which its rollbacks and its abort share. Later requests bring that
/// abort along until all these are over: a rollback may be for a node that the abort misses.
struct TransactionAttempt {
    holder: Weak<CoordinatedHolder>,
    number: u64,
}

impl TransactionAttempt {
    fn change_earlier(&self, change: impl FnOnce(&mut Earlier)) {
        if let Some(holder) = self.holder.upgrade() {
            holder.state.lock().change_earlier(change);
        }
    }
}

impl Drop for TransactionAttempt {
    fn drop(&mut self) {
        self.change_earlier(|earlier| earlier.aborts.retain(|&own| own != self.number));
    }
}

impl HolderState {
    /// Changes the calls that later requests bring along. Beyond the limit of a message, the oldest
    /// ones come only by themselves.
    fn change_earlier(&mut self, change: impl FnOnce(&mut Earlier)) {
        let place = &mut self.rare().clean_ups.earlier;
        let earlier = Arc::make_mut(place.get_or_insert_default());
        change(earlier);
        let Earlier { rollbacks, aborts } = earlier;
        rollbacks.drain(..rollbacks.len().saturating_sub(MOST_ITEMS));
        aborts.drain(..aborts.len().saturating_sub(MOST_ITEMS));
        if rollbacks.is_empty() && aborts.is_empty() {
            *place = None;
        }
    }
}

impl Coordinator {
    /// Gives up locks in the background, until that is durable or they have expired. It calls
    /// `answered` if each shard has the call.
    pub(in crate::node::client) fn give_up(
        self: &Arc<Self>,
        op: RequestOp,
        earlier: Option<Arc<Earlier>>,
        items: Vec<RequestItem>,
        ttl: Duration,
        answered: impl FnOnce() + Send + 'static,
    ) -> PendingEnd {
        let (ending, mut caller) = Caller::new();
        self.give_up_then(op, earlier, items, ttl, move |_, ended| {
            caller.tell(ended.map(|()| answered()));
        });
        ending
    }

    /// The same, with a sequel for the result. That is dropped if the node is dropped first.
    pub(in crate::node::client) fn give_up_then(
        self: &Arc<Self>,
        op: RequestOp,
        earlier: Option<Arc<Earlier>>,
        items: Vec<RequestItem>,
        ttl: Duration,
        then: impl FnOnce(&Arc<Self>, Result<(), TransactionError>) + Send + 'static,
    ) {
        debug_assert!(!op.waits(), "an end waits in no queue");
        let start = self.now();
        let is_release = matches!(op, RequestOp::Commit | RequestOp::UnawaitedCommit);
        let frees = is_release || matches!(op, RequestOp::Abort);
        let order = CallArguments {
            op,
            earlier,
            items,
            timeout: self.persistence(ttl),
            cleans_up_since: Some(start),
        };
        self.begin_end(order, move |this, items, outcomes| {
            let ended = worst(&items, &outcomes)
                .map_err(|error| this.explain_end(error, &items[0], start, is_release));
            if ended == Err(TransactionError::Unanswered) && frees {
                this.add_strays(&items);
            }
            then(this, ended);
        });
    }

    /// The error for the caller of an end that has failed. It reports a loss that a release finds.
    #[cold]
    fn explain_end(
        &self,
        error: TransactionError,
        first: &RequestItem,
        start: Timestamp,
        is_release: bool,
    ) -> TransactionError {
        let owner = first.id.owner();
        match (error, FencingToken::new(first.token.0)) {
            // A shard remembers an end for the TTL. A later retry finds its locks gone.
            (TransactionError::Lost { .. }, _) if start.saturating_add(first.ttl) <= self.now() => {
                return TransactionError::Unanswered;
            }
            (TransactionError::Lost { key, token }, Ok(_)) if is_release => {
                self.telemetry.lost_at_release(owner, key, token);
            }
            (TransactionError::Aborted { by: None }, Ok(token)) if is_release => {
                self.telemetry.revoked(owner, first.target.key, token);
            }
            _ => {}
        }
        error
    }

    /// For how long an end is retried, for locks with that TTL.
    pub(in crate::node::client) fn persistence(&self, ttl: Duration) -> Duration {
        let time = ttl.saturating_mul(2).min(LONGEST_ENDING);
        time.saturating_add(self.call_timeout())
    }

    /// Waits for that as long as a caller does.
    pub(crate) async fn await_ending(&self, ending: PendingEnd) -> Result<(), TransactionError> {
        let ended = self.within(self.call_timeout(), ending).await;
        ended.unwrap_or(Err(TransactionError::Unanswered))
    }
}

/// The most significant error of a call.
fn worst(items: &[RequestItem], outcomes: &[ItemOutcome]) -> Result<(), TransactionError> {
    debug_assert_eq!(items.len(), outcomes.len(), "each item has an outcome");
    let errors = outcomes.iter().map(|outcome| outcome.result.as_ref().err());
    let failed = items
        .iter()
        .zip(errors)
        .filter_map(|(item, error)| Some((item, error?)));
    let worst = failed.min_by_key(|&(item, error)| match &**error {
        AcquireError::Aborted { .. } => 0,
        AcquireError::Lapsed { token } if token.to_token() == item.token => 1,
        // The commit of its shard has found another lock lost.
        AcquireError::Lapsed { .. } => 2,
        _ => 3,
    });
    worst.map_or(Ok(()), |(item, error)| Err(error_of(item, error)))
}

impl CoordinatedHolder {
    pub(in crate::node::client) fn give_up(
        &self,
        op: RequestOp,
        items: Vec<RequestItem>,
    ) -> PendingEnd {
        let state = self.state.lock();
        let ttl = self.longest_ttl(&state);
        let earlier = state.earlier();
        drop(state);
        self.coordinator.give_up(op, earlier, items, ttl, || ())
    }

    /// Sends the rollback of these steps. Each later request brings it along, until it is durable.
    pub(in crate::node::client) fn send_rollback(
        &self,
        mut state: MutexGuard<'_, HolderState>,
        steps: Range<u64>,
        items: Vec<RequestItem>,
    ) -> PendingEnd {
        if items.is_empty() {
            return Answer::ready(Ok(()));
        }
        state.change_earlier(|earlier| earlier.rollbacks.push(steps.clone()));
        let ttl = self.longest_ttl(&state);
        let attempt = self.attempt(&mut state);
        drop(state);
        let op = RequestOp::Rollback(steps.clone());
        let answered =
            move || attempt.change_earlier(|earlier| earlier.rollbacks.retain(|own| *own != steps));
        self.coordinator.give_up(op, None, items, ttl, answered)
    }

    fn attempt(&self, state: &mut HolderState) -> Arc<TransactionAttempt> {
        let number = state.id.number();
        let new = || {
            Arc::new(TransactionAttempt {
                holder: Weak::clone(&self.me),
                number,
            })
        };
        Arc::clone(state.rare().clean_ups.attempt.get_or_insert_with(new))
    }

    /// Gives up the steps from `first` on, and forgets their losses.
    pub(crate) fn roll_back(&self, first: u64) -> PendingEnd {
        self.roll_back_with(first, |_| ())
    }

    /// The same for a request that has failed. Its caller has got no token, so its items name none,
    /// and each shard returns the permits that it has upgraded.
    pub(in crate::node::client) fn take_back(&self, first: u64) {
        self.roll_back_with(first, |item| item.token = Token::NONE);
    }

    fn roll_back_with(&self, first: u64, change: fn(&mut RequestItem)) -> PendingEnd {
        let mut state = self.state.lock();
        let mut items = self.take_from(&mut state, first);
        items.iter_mut().for_each(change);
        let steps = first..state.next_step;
        let failure = state.rare.as_mut().map(|rare| &mut rare.failure);
        let undone = failure.and_then(|failure| failure.take_if(|(step, _)| *step >= first));
        if undone.is_some() && !state.has_ended {
            state.loss = None;
        }
        self.send_rollback(state, steps, items)
    }

    /// Releases the lock on a key. False if there is none. Unless it is known to have been in
    /// force, it counts as lost.
    pub(crate) async fn unlock(&self, key: Key) -> Result<bool, TransactionError> {
        let (grant, mut items) = {
            let state = self.state.lock();
            let head = self.head(&state);
            (state.locks.grant_of(key), state.locks.items_of(key, head))
        };
        let Some(grant) = grant else {
            return match self.check() {
                Err(TransactionError::Lost { .. }) | Ok(()) => Ok(false),
                Err(error) => Err(error),
            };
        };
        // A summary would have to have its other locks too.
        for item in &mut items {
            item.seen = None;
        }
        let first = (items.first()).map_or(grant.step, |item| item.step.min(grant.step));
        let lose = || {
            let wakers = self.state.lock().fail(first, grant.lost(), Loss::Released);
            wake_all(wakers);
        };
        // A rollback does not say whether its lock was in force, so a check comes first. If that
        // has no answer or is dropped, the key is released all the same, and counts as lost.
        let unconfirmed = scopeguard::guard((), |()| {
            lose();
            self.roll_back_key(key);
        });
        let coordinator = &self.coordinator;
        let outcomes = coordinator
            .call(
                RequestOp::Confirm(None),
                self.earlier(),
                &items,
                coordinator.call_timeout(),
            )
            .await;
        let confirmed = worst(&items, &outcomes);
        if let Err(lost @ TransactionError::Lost { .. }) = confirmed {
            // As on a manager, a lock that is lost stays in the list.
            scopeguard::ScopeGuard::into_inner(unconfirmed);
            lose();
            return Err(lost);
        }
        confirmed.inspect_err(|&error| {
            let is_revoked = error == TransactionError::Aborted { by: None };
            if is_revoked && self.state.lock().loss.is_none() {
                coordinator.telemetry.revoked(self.owner, key, grant.token);
            }
        })?;
        scopeguard::ScopeGuard::into_inner(unconfirmed);
        for ending in self.roll_back_key(key) {
            coordinator.await_ending(ending).await?;
        }
        Ok(true)
    }

    /// Gives up a key, with a rollback for each of its grants.
    fn roll_back_key(&self, key: Key) -> Vec<PendingEnd> {
        let mut state = self.state.lock();
        let head = self.head(&state);
        let grants = state.locks.take_key(key, head);
        drop(state);
        let mut endings = vec![];
        for (first, items) in grants {
            let last = items.last().map_or(first, |item| item.step);
            endings.push(self.send_rollback(self.state.lock(), first..last + 1, items));
        }
        endings
    }

    /// Gives up all steps. Later calls fail with that error. Returns their items, and the failure
    /// that has come before.
    pub(in crate::node::client) fn take_all(
        &self,
        error: TransactionError,
        loss: Loss,
    ) -> (Vec<RequestItem>, Result<(), TransactionError>) {
        let mut state = self.state.lock();
        state.read_cohort();
        let before = state.check();
        let until = state.until;
        let is_loss = loss == Loss::SessionOver;
        // Before the locks go, since the report names the first of them.
        let report = is_loss.then(|| self.loss_report(&state, error, loss));
        let items = self.take_from(&mut state, 0);
        state.has_ended |= error == TransactionError::Ended;
        let mut wakers = state.fail(0, error, loss);
        wakers.extend(report.flatten());
        // `take_from` has reset it. If it has passed, `deadline` still has to name it.
        state.until = until;
        let is_member = state.chores.member().is_some();
        let is_scheduled = state.chores.is_scheduled();
        let is_watched = state.watch.is_some();
        drop(state);
        if is_member {
            self.leave_group();
        }
        if is_scheduled {
            self.schedule();
        }
        wake_all(wakers);
        if is_watched {
            self.review_watch();
        }
        (items, before)
    }

    /// Releases all locks. The answer says whether each was in force until then.
    pub(crate) fn end(&self) -> Result<PendingEnd, TransactionError> {
        self.end_by(RequestOp::Commit)
    }

    /// Like [`end`](Self::end), with that kind of commit.
    pub(in crate::node::client) fn end_by(
        &self,
        commit: RequestOp,
    ) -> Result<PendingEnd, TransactionError> {
        let running = self.check();
        let (items, before) = self.take_all(TransactionError::Ended, Loss::Released);
        // The reply to its request is missing, so no caller has had the lease. A grant must then
        // leave no trace.
        if let [item] = &items[..]
            && self.terms().has_any
            && item.token == Token::NONE
        {
            return Ok(self.give_up(RequestOp::Lease(LeaseOp::Withdraw), items));
        }
        if let Err(error) = running.and(before) {
            // An abort would free the key at once. A lease with a lock-delay is left to expire.
            if !items.is_empty() && !self.has_lock_delay() {
                self.give_up(RequestOp::Abort, items);
            }
            return Err(error);
        }
        Ok(self.give_up(commit, items))
    }

    pub(crate) async fn commit(&self) -> Result<(), TransactionError> {
        self.coordinator.await_ending(self.end()?).await
    }

    /// Releases all locks of a guard that is dropped. Its work may not be done, so it is no commit.
    pub(crate) fn abandon(&self) {
        if self.state.lock().has_ended {
            return;
        }
        let (items, _) = self.take_all(TransactionError::Ended, Loss::Released);
        if !items.is_empty() {
            self.give_up(RequestOp::Abort, items);
        }
    }

    /// Releases all locks, and fails later calls. False if it was aborted or had ended before.
    pub(crate) fn abort(&self) -> bool {
        let (items, before) = self.take_all(TransactionError::Aborted { by: None }, Loss::Revoked);
        self.give_up(RequestOp::Abort, items);
        matches!(before, Ok(()) | Err(TransactionError::Lost { .. }))
    }

    /// Releases all locks, and begins again under a new id.
    pub(crate) fn restart(&self) {
        let mut state = self.state.lock();
        let items = self.take_from(&mut state, 0);
        let attempt = self.attempt(&mut state);
        state.rare().clean_ups.attempt = None;
        let old = mem::replace(&mut state.id, self.coordinator.new_id(self.owner)).number();
        let earlier = state.earlier();
        state.change_earlier(|earlier| {
            // A node would apply these to the new id. The abort of the old one covers them.
            earlier.rollbacks.clear();
            earlier.aborts.push(old);
        });
        let ttl = self.longest_ttl(&state);
        state.requests().restarts += 1;
        state.rare().failure = None;
        state.loss = None;
        state.is_prepared = false;
        drop(state);
        let answered = move || drop(attempt);
        self.coordinator
            .give_up(RequestOp::Abort, earlier, items, ttl, answered);
    }
}
