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
        let check = || {
            shards
                .iter()
                .try_for_each(|shard| Holders::check_stayed(self.engine, shard))
        };
        check()?;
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
        check()?;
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
        let Some(core) = asked.space_of_lock().and_then(|_| self.core()) else {
            return asked;
        };
        let keys = std::iter::successors(Some(asked), |key| Some(key.next_range()));
        let mut locks = keys.map_while(|key| Some((key, core.token_of(key)?)));
        locks
            .find(|lock| lock.1 == token)
            .map_or(asked, |lock| lock.0)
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
            let lock = book.records.get(&id).and_then(|record| record.get(key));
            lacks |= lock.is_some_and(|lock| lock.steps.iter().all(|own| own.0 != step));
        });
        lacks
    }
}
