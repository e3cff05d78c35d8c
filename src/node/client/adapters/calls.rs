//! The calls of release 0.3.0 that stand in for those that its nodes don't know.
//!
//! A first hold needs none: its record is there. A further hold that has moved to such a node is
//! renewed by its token, and is left to expire.

use std::slice;

use crate::error::AcquireError;
use crate::node::client::Coordinator;
use crate::node::client::delivery::Outcome;
use crate::node::wire::{Found, Item, Op, TokenOp};
use crate::types::{Loss, Timestamp};

impl Outcome {
    #[inline]
    pub(in crate::node::client) fn is_of_old_node(&self) -> bool {
        matches!(self.result, Ok(Found::OldNode))
    }
}

impl Coordinator {
    /// Replaces the outcomes of old nodes, as far as those have a call for that.
    pub(in crate::node::client) async fn ask_old_nodes(
        &self,
        op: &Op,
        items: &[Item],
        outcomes: &mut [Outcome],
    ) {
        for (item, outcome) in items.iter().zip(outcomes) {
            if !outcome.is_of_old_node() {
                continue;
            }
            let mut item = Item {
                names_hold: false,
                ..item.clone()
            };
            let old = match *op {
                Op::Confirm(Some(ttl)) => {
                    item.ttl = ttl;
                    Op::ByToken(TokenOp::Renew)
                }
                Op::Commit if item.is_by_token => {
                    *outcome = self.release_by_old_call(&item).await;
                    continue;
                }
                // The release of a further hold can only say whether that was in force.
                Op::Confirm(None) | Op::Commit => Op::ByToken(TokenOp::Validate),
                _ => continue,
            };
            *outcome = self.ask_one(old, &item).await;
            // The deadline may be that of another hold.
            if matches!(op, Op::Confirm(None)) && !item.is_by_token {
                outcome.until = Timestamp::ZERO;
            }
        }
    }

    /// An old node takes this hold for a guarded one, so its release by token ends the newest
    /// hold instead. The later guards can't count on theirs: a shield goes with its first hold.
    pub(in crate::node::client) fn note_unheard_detach(&self, hold: &Item) {
        for holder in self.leases_of(hold.target.key, hold.id.owner()) {
            if holder.guarded_reentry().is_some_and(|own| own > hold.step) {
                holder.lose(Loss::Released);
            }
        }
    }

    /// Releases a lease by token, on an old node or with a tally.
    pub(in crate::node::client) async fn release_by_old_call(&self, item: &Item) -> Outcome {
        let item = Item {
            names_hold: false,
            ..item.clone()
        };
        let release = |epoch| self.ask_one(Op::ByToken(TokenOp::Release(epoch)), &item);
        match release(None).await {
            Outcome {
                result: Ok(Found::Epoch(epoch)),
                ..
            } => release(Some(epoch)).await,
            outcome => outcome,
        }
    }

    pub(in crate::node::client) async fn ask_one(&self, op: Op, item: &Item) -> Outcome {
        let call = self.call(op, None, slice::from_ref(item), self.call_timeout());
        let outcome = call.await.pop();
        outcome.unwrap_or_else(|| Outcome::failed(AcquireError::Unanswered))
    }
}
