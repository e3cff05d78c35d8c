//! The calls by key and by token. Each has an id of its own, under which its shard keeps the
//! receipt (`holder_records/leases.rs`).
//!
//! A call runs in the background. When an item has its result, the guards of its lease on this node
//! are checked, so that they see what the call has done. The caller has its results when all that
//! is over: then the last reference to its [`Results`] is dropped.

use std::mem;
use std::time::Duration;

use super::Coordinator;
use super::calls::CallArguments;
use super::calls::ItemOutcome;
use super::holder::CoordinatedHolder;
use crate::engine::seam::coordination::{
    Answer, AnswerSlot, CoordinatedTarget, KeyFailure, KeyOp, KeyReply, KeyResult, SeenHolder,
};
use crate::engine::ticks::nanos;
use crate::error::{AcquireError, TransactionError};
use crate::node::stored_record::HolderKind;
use crate::node::wire::leases::{LeaseOp, LeaseRefusal, LeaseState, size_of_lease};
use crate::node::wire::{Digest, MOST_BYTES, OpResult, RequestItem, RequestOp};
use crate::snapshot::Holder;
use crate::sync::{Arc, AtomicBool, Mutex, Ordering};
use crate::table::{BY_TOKEN, FIRST_HOLD};
use crate::types::{FencingToken, Key, Loss, Mode, OwnerId, Timestamp, Token};

/// A shard keeps a receipt for twice the call timeout, and for so long at least.
const SHORTEST_MEMORY: Duration = Duration::from_secs(10);

/// The results of a call. Its drop gives them to the caller.
struct Results {
    op: KeyOp,
    /// One for each item. It stays `Closed` if the node is dropped first.
    each: Mutex<Vec<KeyResult>>,
    caller: Option<AnswerSlot<Vec<KeyResult>>>,
}

impl Drop for Results {
    fn drop(&mut self) {
        let each = mem::take(&mut *self.each.lock());
        if let Some(caller) = self.caller.take() {
            caller.fill(each);
        }
    }
}

type AfterChecks = Box<dyn FnOnce(bool) + Send + Sync>;

/// The checks of some guards. Its drop tells whether all have had an answer.
struct GuardChecks {
    is_answered: AtomicBool,
    then: Option<AfterChecks>,
}

impl Drop for GuardChecks {
    fn drop(&mut self) {
        if let Some(then) = self.then.take() {
            then(self.is_answered.load(Ordering::Relaxed));
        }
    }
}

impl Coordinator {
    /// The item of a call that names a lease by its token, or only a key.
    pub(super) fn item_of(
        &self,
        target: CoordinatedTarget,
        token: Token,
        hold: u64,
    ) -> RequestItem {
        RequestItem {
            id: self.new_id(OwnerId::default()),
            ttl: self.call_timeout().saturating_mul(2).max(SHORTEST_MEMORY),
            kind: HolderKind::Call,
            target,
            step: hold,
            mode: Mode::Exclusive,
            token,
            needs_step: false,
            names_hold: true,
            is_by_token: true,
            seen: None,
        }
    }

    /// The items of a call for each of these keys and tokens.
    pub(super) fn items_of(
        &self,
        op: &KeyOp,
        leases: Vec<(CoordinatedTarget, Token)>,
    ) -> Vec<RequestItem> {
        let hold = match op {
            KeyOp::ValidateOwn | KeyOp::ReleaseOwn | KeyOp::AmendOwn(_) => FIRST_HOLD,
            _ => BY_TOKEN,
        };
        let items = leases.into_iter();
        items
            .map(|(target, token)| self.item_of(target, token, hold))
            .collect()
    }

    /// Makes the call for each item.
    pub(super) fn on_keys(
        self: &Arc<Self>,
        op: KeyOp,
        items: Vec<RequestItem>,
    ) -> Answer<Vec<KeyResult>> {
        let (answer, caller) = Answer::with_slot();
        let results = Arc::new(Results {
            op,
            each: Mutex::new(vec![Err(KeyFailure::Closed); items.len()]),
            caller: Some(caller),
        });
        if let KeyOp::Release = results.op {
            // Each has a digest of its own.
            for (at, item) in items.into_iter().enumerate() {
                self.ask_for_keys(Arc::clone(&results), at, vec![item]);
            }
        } else if !items.is_empty() {
            self.ask_for_keys(results, 0, items);
        }
        answer
    }

    /// Begins one call for the items from that index on.
    fn ask_for_keys(
        self: &Arc<Self>,
        results: Arc<Results>,
        first: usize,
        items: Vec<RequestItem>,
    ) {
        let op = match results.op {
            KeyOp::Validate | KeyOp::ValidateOwn => RequestOp::Confirm(None),
            KeyOp::Renew(ttl) => RequestOp::Confirm(Some(ttl)),
            KeyOp::ReleaseOwn => RequestOp::Commit,
            KeyOp::Holder => RequestOp::Lease(LeaseOp::Holder),
            KeyOp::Holders => RequestOp::Lease(LeaseOp::Holders),
            KeyOp::Release => RequestOp::Lease(LeaseOp::Release(self.guarded_holds(&items[0]))),
            KeyOp::SetTtl(ttl) => RequestOp::Lease(LeaseOp::SetTtl(nanos(ttl))),
            KeyOp::Transfer(owner) => RequestOp::Lease(LeaseOp::Transfer(owner)),
            KeyOp::Amend(ref amendment) | KeyOp::AmendOwn(ref amendment) => {
                RequestOp::Lease(LeaseOp::Amend(amendment.clone()))
            }
            KeyOp::SetLimit(limit) => RequestOp::Lease(LeaseOp::SetLimit(limit)),
            KeyOp::Revoke => RequestOp::Lease(LeaseOp::Revoke),
            KeyOp::LiftDelay => RequestOp::Lease(LeaseOp::LiftDelay),
        };
        let frees = matches!(
            results.op,
            KeyOp::Release | KeyOp::ReleaseOwn | KeyOp::Revoke
        );
        let order = CallArguments {
            op,
            earlier: None,
            items,
            timeout: self.call_timeout(),
            cleans_up_since: frees.then(|| self.now()),
        };
        self.begin_call(order, move |this, items, outcomes| {
            for (at, (item, outcome)) in (first..).zip(items.into_iter().zip(&outcomes)) {
                let result = this.reply(&item, outcome);
                this.take_result(&results, at, item, result);
            }
        });
    }

    fn take_result(
        self: &Arc<Self>,
        results: &Arc<Results>,
        at: usize,
        item: RequestItem,
        mut result: KeyResult,
    ) {
        let mut next_page = None;
        // The leases of a key may take several replies.
        if let (KeyOp::Holders, Ok(reply)) = (&results.op, &mut result) {
            let sizes = (reply.leases.iter()).map(|own| size_of_lease(own.value.as_ref()));
            let is_full = sizes.sum::<usize>() >= MOST_BYTES;
            next_page = (reply.leases.last()).and_then(|last| is_full.then_some(last.token));
            if let Ok(before) = &mut results.each.lock()[at] {
                before.leases.append(&mut reply.leases);
                mem::swap(&mut before.leases, &mut reply.leases);
            }
        }
        self.tell_guards(results, &item, &result);
        results.each.lock()[at] = result;
        if let Some(last) = next_page {
            let token = last.to_token();
            self.ask_for_keys(Arc::clone(results), at, vec![RequestItem { token, ..item }]);
        }
    }

    /// The digest of the lease's further holds whose guards are on this node.
    fn guarded_holds(&self, item: &RequestItem) -> Digest {
        let key = item.target.key;
        let guards = self.guards_of(key, Some(item.token));
        let holds = guards.iter().filter_map(|own| own.guarded_reentry());
        Digest::of_holds(key, holds)
    }

    /// Waits until the longest lease of the key is not as it was seen, and returns it.
    pub(super) async fn await_change(
        &self,
        target: CoordinatedTarget,
        (token, owner, value): SeenHolder,
    ) -> KeyResult {
        let item = &self.item_of(target, token, BY_TOKEN);
        let op = RequestOp::Lease(LeaseOp::AwaitChange(owner, value));
        self.reply(item, &self.ask_one(op, item).await)
    }

    fn reply(&self, item: &RequestItem, outcome: &ItemOutcome) -> KeyResult {
        let describe = |lease: &LeaseState| self.describe(item.target.key, lease, outcome.sent);
        let leases = match &outcome.result {
            Ok(OpResult::Leases(leases)) => leases.iter().map(describe).collect(),
            Ok(OpResult::Refused(LeaseRefusal::InSession)) => return Err(KeyFailure::InSession),
            Ok(OpResult::Refused(LeaseRefusal::NoMemory)) => return Err(KeyFailure::NoMemory),
            Ok(_) => vec![],
            Err(error) => {
                return Err(match **error {
                    AcquireError::Lapsed { .. } => KeyFailure::Over,
                    AcquireError::Closed => KeyFailure::Closed,
                    _ => KeyFailure::Unanswered,
                });
            }
        };
        Ok(KeyReply {
            until: outcome.until,
            lasts: outcome.lasts.to_duration(),
            leases,
        })
    }

    fn describe(&self, key: Key, lease: &LeaseState, sent: Timestamp) -> Holder {
        let deadline = self.drift.end(sent, lease.lasts);
        Holder {
            key,
            owner: lease.owner,
            mode: lease.mode,
            token: FencingToken::granted(lease.token),
            deadline,
            remaining: deadline.saturating_duration_since(self.now()),
            permits: lease.attributes.permits_in(lease.mode),
            value: lease.attributes.value.clone(),
        }
    }

    /// The holders of this node's leases on the key that have that token, or any.
    pub(super) fn guards_of(&self, key: Key, token: Option<Token>) -> Vec<Arc<CoordinatedHolder>> {
        let mut guards = self.leases_on(key);
        guards.retain(|own| {
            let known = own.token(key).map(FencingToken::to_token);
            own.check().is_ok() && token.is_none_or(|token| known == Some(token))
        });
        guards
    }

    /// Lets the guards of this node see what a call has done to their leases.
    fn tell_guards(&self, results: &Arc<Results>, item: &RequestItem, result: &KeyResult) {
        let key = item.target.key;
        let kept = Arc::clone(results);
        let done = move || drop(kept);
        match (&results.op, result) {
            (KeyOp::Revoke, Ok(_)) => self.refresh_guards(key, None, done),
            (KeyOp::Release, Ok(_) | Err(KeyFailure::Unanswered)) => {
                self.note_release(key, item.token, result.is_ok(), done);
            }
            (KeyOp::SetTtl(_), Ok(_) | Err(KeyFailure::Unanswered)) => {
                for guard in self.guards_of(key, Some(item.token)) {
                    guard.stop_renewing();
                }
                self.refresh_guards(key, Some(item.token), done);
            }
            (KeyOp::Renew(_) | KeyOp::Transfer(_) | KeyOp::ReleaseOwn, Ok(_)) => {
                self.refresh_guards(key, Some(item.token), done);
            }
            _ => {}
        }
    }

    /// Lets the guards of a lease see a release by token, which may have had no answer.
    fn note_release(
        &self,
        key: Key,
        token: Token,
        is_answered: bool,
        done: impl FnOnce() + Send + Sync + 'static,
    ) {
        let guards = self.guards_of(key, Some(token));
        let mut is_for_other = false;
        for guard in &guards {
            if let Some(rare) = &mut guard.state.lock().rare {
                is_for_other |= rare.hold.detached_others > 0;
                rare.hold.detached_others = rare.hold.detached_others.saturating_sub(1);
            }
        }
        let only = (guards.first().cloned()).filter(|_| guards.len() == 1 && !is_for_other);
        let conclude = move |is_checked: bool| {
            if let (Some(only), false) = (only, is_checked) {
                // The release may have freed the key (I1).
                only.lose(Loss::Released);
            }
            done();
        };
        if is_answered {
            self.confirm_as(guards, Loss::Released, Box::new(conclude));
        } else {
            conclude(false);
        }
    }

    /// Checks this node's leases on the key that have that token, or any.
    pub(super) fn refresh_guards(
        &self,
        key: Key,
        token: Option<Token>,
        done: impl FnOnce() + Send + Sync + 'static,
    ) {
        let mut guards = self.guards_of(key, token);
        guards.extend(token.and_then(|token| self.watcher_of((key, token))));
        self.confirm_as(guards, Loss::Revoked, Box::new(|_| done()));
    }

    /// Checks these leases. One that is over before its deadline has ended in that way. Their node
    /// has to answer soon: the caller has its result, and must not wait long for this.
    fn confirm_as(&self, guards: Vec<Arc<CoordinatedHolder>>, loss: Loss, then: AfterChecks) {
        let checks = Arc::new(GuardChecks {
            is_answered: AtomicBool::new(true),
            then: Some(then),
        });
        for guard in guards {
            guard.state.lock().early_loss = loss;
            let checks = Arc::clone(&checks);
            Arc::clone(&guard).confirm_then(None, self.call_timeout() / 4, move |checked| {
                guard.state.lock().early_loss = Loss::Revoked;
                if let Err(TransactionError::Unanswered | TransactionError::Closed) = checked {
                    checks.is_answered.store(false, Ordering::Relaxed);
                }
            });
        }
    }
}
