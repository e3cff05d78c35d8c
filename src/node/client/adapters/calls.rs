//! The calls of release 0.3.0 that stand in for those that its nodes don't know.
//!
//! A first entry needs none: its record is there. A further entry that has moved to such a node is
//! renewed by its token, and is left to expire.

use std::slice;

use crate::error::AcquireError;
use crate::node::client::Coordinator;
use crate::node::client::delivery::Outcome;
use crate::node::wire::{Found, Item, Op, TokenOp};
use crate::table::BY_TOKEN;
use crate::types::Timestamp;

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
                names_entry: false,
                ..item.clone()
            };
            let old = match *op {
                Op::Confirm(Some(ttl)) => {
                    item.ttl = ttl;
                    Op::ByToken(TokenOp::Renew)
                }
                Op::Confirm(None) => Op::ByToken(TokenOp::Validate),
                _ => continue,
            };
            *outcome = self.ask_one(old, &item).await;
            // The deadline may be that of another entry.
            if matches!(op, Op::Confirm(None)) && item.step != BY_TOKEN {
                outcome.until = Timestamp::ZERO;
            }
        }
    }

    /// Releases a lease by token, on an old node or with a tally.
    pub(in crate::node::client) async fn release_by_old_call(&self, item: &Item) -> Outcome {
        let item = Item {
            names_entry: false,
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
        let call = self.call(op, None, slice::from_ref(item), self.patience());
        let outcome = call.await.pop();
        outcome.unwrap_or_else(|| Outcome::failed(AcquireError::Unanswered))
    }
}
