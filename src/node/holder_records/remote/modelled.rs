//! The calls that only the shuttle models make.

use std::future::{Future, poll_fn};
use std::ops::Range;

use super::{ModelledTransaction, RemoteLock};
use crate::error::{AcquireError, TransactionError};
use crate::node::holder_records::{LockExtent, Queueing, WaitingLock};
use crate::node::wire::RequestOp;
use crate::routing::Span;
use crate::types::{Mode, ToKey};

impl<'a> ModelledTransaction<'a> {
    pub(crate) fn at_step(self, step: u64) -> Self {
        Self { step, ..self }
    }

    pub(crate) fn lock(
        self,
        key: u64,
        mode: Mode,
    ) -> impl Future<Output = Result<RemoteLock, AcquireError>> + use<'a> {
        let key = key.to_key(&self.address.engine.seed);
        let asked = self.asked(key, LockExtent::Nameless, mode);
        let mut lock = WaitingLock::new(self.address, asked, Queueing::default());
        poll_fn(move |context| lock.poll_answer(context).map_ok(|token| (key, token)))
    }

    pub(crate) fn keep_alive(self, locks: &[(&Span, RemoteLock)]) -> Result<(), TransactionError> {
        self.call(&RequestOp::Confirm(Some(self.address.ttl)), locks)
    }

    pub(crate) fn commit(self, locks: &[(&Span, RemoteLock)]) -> Result<(), TransactionError> {
        self.call(&RequestOp::Commit, locks)
    }

    pub(crate) fn roll_back(
        self,
        steps: Range<u64>,
        locks: &[(&Span, RemoteLock)],
    ) -> Result<(), TransactionError> {
        self.call(&RequestOp::Rollback(steps), locks)
    }
}
