//! The further calls by id that the requests of a [coordinator](crate::node::coordinator) need.

use super::orders::{Address, Named, Outcome, Scope};
use super::{Holders, Shard};
use crate::error::TransactionError;
use crate::node::coordinator::protocol::Op;
use crate::queue::TransactionCore;
use crate::sync::Arc;
use crate::types::{HolderId, Key, Token};

impl Address<'_> {
    fn core(self) -> Option<Arc<TransactionCore>> {
        Some(Arc::clone(
            &self.holders.stripe(self.id).get(&self.id)?.core,
        ))
    }

    /// Prepares, ends or rolls back in these shards. The span reaches from the first to the last,
    /// and need not be served in between.
    pub(in crate::node) fn order_in(
        self,
        shards: &[Arc<Shard>],
        op: &Op,
        named: Named<'_>,
    ) -> Result<Outcome, TransactionError> {
        debug_assert!(op.is_for_holder(), "no other request may abort");
        debug_assert!(self.span.is_some(), "the call names its shards");
        Holders::check_stayed(self.engine, shards)?;
        let scope = Scope {
            span: self.span,
            shards,
        };
        let ttl = self.engine.time.nearest_ttl(self.ttl);
        let outcome = self
            .holders
            .call(self.engine, self.id, ttl, |call| match op {
                Op::Prepare => call.prepare(scope, named),
                Op::Commit => call.commit(scope, named),
                Op::Rollback(steps) => call.rollback(scope, steps),
                _ => call.abort(scope),
            });
        Holders::check_stayed(self.engine, shards)?;
        outcome
    }

    /// From now on, a wait of the transaction does not renew its locks here.
    pub(in crate::node) fn leave_renewal_to_coordinator(self) {
        if let Some(core) = self.core() {
            core.state.lock().is_coordinated = true;
        }
    }

    /// Lets waiters find the transaction by its locks, if the node knows it.
    #[expect(
        clippy::redundant_closure_for_method_calls,
        reason = "a call has a lifetime"
    )]
    pub(in crate::node) fn publish(self) -> Option<Arc<TransactionCore>> {
        self.holders
            .call_if_known(self.engine, self.id, |call| call.publish());
        self.core()
    }

    /// The key under which a request for that key has got its token. A range gets a later one, if
    /// the transaction has other bounds under its own.
    pub(in crate::node) fn key_of(self, asked: Key, token: Token) -> Key {
        if asked.space_of_lock().is_some()
            && let Some(core) = self.core()
        {
            let mut key = asked;
            while let Some(held) = core.token_of(key) {
                if held == token {
                    return key;
                }
                key = key.next_range();
            }
        }
        asked
    }
}

impl Shard {
    /// Whether the holder has a lock on the key here, but not by that step.
    ///
    /// A request may get the token of an earlier step whose rollback is still on its way. If a
    /// failover loses that request, the token is in force, and yet the rollback ends or weakens its
    /// lock (I1).
    pub(in crate::node) fn lacks_step(self: &Arc<Self>, id: HolderId, key: Key, step: u64) -> bool {
        let mut lacks = false;
        self.visit(|_, book| {
            book.catch_up(id);
            let lock = book.record(id).and_then(|record| record.get(key));
            lacks |= lock.is_some_and(|lock| lock.steps.iter().all(|own| own.0 != step));
        });
        lacks
    }
}
