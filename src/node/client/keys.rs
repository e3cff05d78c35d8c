//! The calls by key and by token. Each has an id of its own, under which its shard keeps the
//! receipt (`holder_records/leases.rs`).

use std::time::Duration;

use super::Coordinator;
use super::delivery::Outcome;
use super::holder::Holder as GuardHolder;
use super::upkeep::LONGEST_PAUSE;
use crate::engine::seam::coordination::{KeyFailure, KeyOp, KeyReply, KeyResult, Target};
use crate::engine::ticks::nanos;
use crate::error::AcquireError;
use crate::node::wire::leases::{LeaseOp, LeaseState, MOST_LEASES, Refusal};
use crate::node::wire::{Digest, Found, Item, Op};
use crate::snapshot::Holder;
use crate::sync::Arc;
use crate::table::{BY_TOKEN, FIRST_HOLD};
use crate::types::{FencingToken, Key, Loss, Mode, OwnerId, Timestamp, Token};

/// A shard keeps a receipt for twice the call timeout, and for so long at least.
const SHORTEST_MEMORY: Duration = Duration::from_secs(10);

impl Coordinator {
    /// The item of a call that names a lease by its token, or only a key.
    pub(super) fn item_of(&self, target: Target, token: Token, hold: u64) -> Item {
        Item {
            id: self.new_id(OwnerId::default()),
            ttl: self.call_timeout().saturating_mul(2).max(SHORTEST_MEMORY),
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
    pub(super) fn items_of(&self, op: KeyOp, leases: Vec<(Target, Token)>) -> Vec<Item> {
        let hold = match op {
            KeyOp::ValidateOwn | KeyOp::ReleaseOwn => FIRST_HOLD,
            _ => BY_TOKEN,
        };
        let items = leases.into_iter();
        items
            .map(|(target, token)| self.item_of(target, token, hold))
            .collect()
    }

    /// Makes the call for each item.
    pub(super) async fn on_keys(self: Arc<Self>, op: KeyOp, items: Vec<Item>) -> Vec<KeyResult> {
        let together = match op {
            KeyOp::Validate | KeyOp::ValidateOwn => Some(Op::Confirm(None)),
            KeyOp::Renew(ttl) => Some(Op::Confirm(Some(ttl))),
            KeyOp::ReleaseOwn => Some(Op::Commit),
            KeyOp::Holder => Some(Op::Lease(LeaseOp::Holder)),
            _ => None,
        };
        let mut results = Vec::with_capacity(items.len());
        if let Some(wire) = together {
            let outcomes = self.call(wire, None, &items, self.call_timeout()).await;
            let answered = items.iter().zip(&outcomes);
            results.extend(answered.map(|(item, outcome)| self.reply(item, outcome)));
        } else {
            for item in &items {
                results.push(self.on_key(op, item).await);
            }
        }
        for (item, result) in items.iter().zip(&results) {
            self.tell_guards(op, item, result).await;
        }
        results
    }

    async fn on_key(&self, op: KeyOp, item: &Item) -> KeyResult {
        let op = match op {
            KeyOp::Release => LeaseOp::Release(self.guarded_holds(item)),
            KeyOp::Holders => return self.holders(item.clone()).await,
            KeyOp::SetTtl(ttl) => LeaseOp::SetTtl(nanos(ttl)),
            KeyOp::Transfer(owner) => LeaseOp::Transfer(owner),
            KeyOp::Revoke => LeaseOp::Revoke,
            KeyOp::LiftDelay => LeaseOp::LiftDelay,
            _ => unreachable!("the other calls travel together"),
        };
        self.reply(item, &self.ask_one(Op::Lease(op), item).await)
    }

    /// The digest of the lease's further holds whose guards are on this node.
    fn guarded_holds(&self, item: &Item) -> Digest {
        let key = item.target.key;
        let guards = self.guards_of(key, Some(item.token));
        let holds = guards.iter().filter_map(|own| own.guarded_reentry());
        Digest::of_holds(key, holds)
    }

    /// Reads all leases of a key, in as many replies as they take.
    async fn holders(&self, mut item: Item) -> KeyResult {
        let mut all = vec![];
        loop {
            let outcome = self.ask_one(Op::Lease(LeaseOp::Holders), &item).await;
            let mut reply = self.reply(&item, &outcome)?;
            let is_full = reply.leases.len() == MOST_LEASES;
            all.append(&mut reply.leases);
            match all.last() {
                Some(last) if is_full => item.token = last.token.to_token(),
                _ => {
                    return Ok(KeyReply {
                        leases: all,
                        ..reply
                    });
                }
            }
        }
    }

    /// Waits until the longest lease of the key is not that of this token and owner, and returns
    /// it.
    pub(super) async fn await_change(
        &self,
        target: Target,
        (token, owner): (Token, OwnerId),
    ) -> KeyResult {
        let item = &self.item_of(target, token, BY_TOKEN);
        loop {
            let op = Op::Lease(LeaseOp::AwaitChange(owner));
            let outcome = self.ask_one(op, item).await;
            // The node has no room for a watch.
            let is_unchanged = matches!(outcome.result, Ok(Found::Nothing));
            if !is_unchanged {
                return self.reply(item, &outcome);
            }
            if !self
                .sleep_until(self.now().saturating_add(LONGEST_PAUSE))
                .await
            {
                return Err(KeyFailure::Closed);
            }
        }
    }

    fn reply(&self, item: &Item, outcome: &Outcome) -> KeyResult {
        let describe = |lease: &LeaseState| self.describe(item.target.key, lease, outcome.sent);
        let leases = match &outcome.result {
            Ok(Found::Leases(leases)) => leases.iter().map(describe).collect(),
            Ok(Found::Refused(Refusal::InSession)) => return Err(KeyFailure::InSession),
            Ok(Found::Refused(Refusal::NoMemory)) => return Err(KeyFailure::NoMemory),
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
        }
    }

    /// The holders of this node's leases on the key that have that token, or any.
    pub(super) fn guards_of(&self, key: Key, token: Option<Token>) -> Vec<Arc<GuardHolder>> {
        let mut guards = self.leases_on(key);
        guards.retain(|own| {
            let known = own.token(key).map(FencingToken::to_token);
            own.check().is_ok() && token.is_none_or(|token| known == Some(token))
        });
        guards
    }

    /// Lets the guards of this node see what a call has done to their leases.
    async fn tell_guards(&self, op: KeyOp, item: &Item, result: &KeyResult) {
        let key = item.target.key;
        match (op, result) {
            (KeyOp::Revoke, Ok(_)) => self.refresh_guards(key, None).await,
            (KeyOp::Release, Ok(_) | Err(KeyFailure::Unanswered)) => {
                self.note_release(key, item.token, result.is_ok()).await;
            }
            (KeyOp::SetTtl(_), Ok(_) | Err(KeyFailure::Unanswered)) => {
                for guard in self.guards_of(key, Some(item.token)) {
                    guard.stop_renewing();
                }
                self.refresh_guards(key, Some(item.token)).await;
            }
            (KeyOp::Renew(_) | KeyOp::Transfer(_) | KeyOp::ReleaseOwn, Ok(_)) => {
                self.refresh_guards(key, Some(item.token)).await;
            }
            _ => {}
        }
    }

    /// Lets the guards of a lease see a release by token, which may have had no answer.
    async fn note_release(&self, key: Key, token: Token, is_answered: bool) {
        let guards = self.guards_of(key, Some(token));
        let mut is_for_other = false;
        for guard in &guards {
            let mut state = guard.state.lock();
            is_for_other |= state.detached_others > 0;
            state.detached_others = state.detached_others.saturating_sub(1);
        }
        let is_checked = is_answered && self.confirm_as(&guards, Loss::Released).await;
        if let ([only], false) = (&guards[..], is_checked || is_for_other) {
            // The release may have freed the key (I1).
            only.lose(Loss::Released);
        }
    }

    /// Checks this node's leases on the key that have that token, or any.
    pub(super) async fn refresh_guards(&self, key: Key, token: Option<Token>) {
        let mut guards = self.guards_of(key, token);
        guards.extend(token.and_then(|token| self.watcher_of((key, token))));
        self.confirm_as(&guards, Loss::Revoked).await;
    }

    /// Checks these leases. One that is over before its deadline has ended in that way. False if
    /// their node does not answer soon: the caller has its result, and must not wait for that.
    async fn confirm_as(&self, guards: &[Arc<GuardHolder>], loss: Loss) -> bool {
        if guards.is_empty() {
            return true;
        }
        for guard in guards {
            guard.state.lock().early_loss = loss;
        }
        let check = Box::pin(self.confirm_each(guards, None, || ()));
        let checked = self.within(self.call_timeout() / 4, check).await;
        for guard in guards {
            guard.state.lock().early_loss = Loss::Revoked;
        }
        matches!(checked, Some(Ok(_)))
    }
}
