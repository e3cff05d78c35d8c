//! What the waits of a coordinator need of its holder.

use std::task::{Context, Poll};

use super::call::Addressee;
use super::{HolderRecords, RecordShard};
use crate::engine::Engine;
use crate::error::AcquireError;
use crate::queue::{
    AcquireRequest, Age, AskingTransaction, EnterResult, LockName, RangeOrder, Waiter,
};
use crate::sync::Arc;
use crate::transaction::{InSpace, enter_request};
use crate::types::{HolderId, Key, Mode};

impl HolderRecords {
    /// Whether a holder that waits here has just so many keys on this node, and no range.
    pub(in crate::node) fn has_keys(&self, id: HolderId, count: usize) -> bool {
        let stripe = self.stripe(id);
        stripe.active.get(&id).is_some_and(|holder| {
            !holder.has_ranges
                && !holder.shards.iter().any(|shard| shard.is_gone())
                && holder.core.state.lock().locks.len() == count
        })
    }

    /// Whether the node has a record of the holder, or has had one lately.
    pub(in crate::node) fn knows(&self, id: HolderId) -> bool {
        let stripe = self.stripe(id);
        stripe.active.contains_key(&id) || stripe.resting.contains_key(&id)
    }

    /// Whether the node knows the holder, and that has not given up the step.
    pub(in crate::node) fn may_ask(&self, engine: &Engine, id: HolderId, step: u64) -> bool {
        let mut may_ask = false;
        self.call_if_known(engine, id, |call| {
            may_ask = call.check_request(step).is_ok();
        });
        may_ask
    }
}

impl Addressee<'_> {
    /// Adds a waiter that is never granted. The caller has to take it out.
    pub(in crate::node) fn add_placeholder(
        self,
        shard: &Arc<RecordShard>,
        key: Key,
        place: &InSpace,
        (step, mode): (u64, Mode),
        order: RangeOrder,
    ) -> Option<Arc<Waiter>> {
        place.check(self.engine, mode).ok()?;
        let core = self.evaluate(|call| {
            call.check_request(step).ok()?;
            // The record keeps the holder known, so that its wait can be announced here.
            let mut book = Some(shard.lock()).filter(|book| book.is_serving())?;
            call.record_in(shard, &mut book);
            Some(Arc::clone(&call.holder.core))
        })?;
        let mut request = AcquireRequest::in_mode(self.plain(key), mode);
        request.work = Some(AskingTransaction {
            core: Some(core),
            age: Age::default(),
            locks: 0,
            weight: None,
            position: None,
            is_in_space: true,
            order,
        });
        let own = None::<&std::iter::Empty<LockName>>;
        match enter_request(self.engine, request, Some(place), own, true).ok()? {
            EnterResult::Waiting(waiter) => Some(waiter),
            EnterResult::Granted(_) => None,
        }
    }

    /// Ready once the transaction is aborted. This leaves its waker, *then* checks. An abort sets
    /// the phase and takes the waker, under the same lock.
    pub(in crate::node) fn poll_abort(self, context: &Context<'_>) -> Poll<AcquireError> {
        if let Some(core) = self.core() {
            let waker = context.waker().clone();
            let mut state = core.state.lock();
            let old = state.remote.get_or_insert_default().watch.replace(waker);
            drop(state);
            drop(old);
        }
        match self.evaluate(|call| call.check_not_aborted()) {
            Ok(()) => Poll::Pending,
            Err(error) => Poll::Ready(error.into()),
        }
    }
}
