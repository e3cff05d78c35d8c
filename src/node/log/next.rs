//! The wait for a replica's next proposal.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use super::proposal::Proposal;
use super::shared::SharedReplica;
use crate::engine::block_on::block_on;

/// A future for the next proposal, made by
/// [`LogReplica::next_proposal`](crate::node::LogReplica::next_proposal).
///
/// # Cancel safety
///
/// May be dropped at any time. It takes a proposal only in the poll that returns it.
#[must_use = "it does nothing until it is awaited or waited for"]
pub struct NextProposal {
    pub(super) shared: Arc<SharedReplica>,
    /// Its id among the journal's wakers.
    pub(super) number: Option<u64>,
}

impl NextProposal {
    /// Returns a proposal if there is one, for a loop that polls. Call it until it returns `None`.
    #[must_use]
    pub fn now(self) -> Option<Proposal> {
        self.shared.proposal()
    }

    /// Blocks the thread until there is a proposal.
    #[must_use]
    pub fn wait(mut self) -> Proposal {
        loop {
            if let Some(proposal) = self.block(None) {
                return proposal;
            }
        }
    }

    /// Blocks the thread for `timeout` of real time at most.
    #[must_use]
    pub fn wait_timeout(mut self, timeout: Duration) -> Option<Proposal> {
        self.block(Instant::now().checked_add(timeout))
    }

    fn block(&mut self, deadline: Option<Instant>) -> Option<Proposal> {
        let shared = Arc::clone(&self.shared);
        block_on(self, deadline, Some(shared.setup.node.locks.engine()))
    }
}

impl Future for NextProposal {
    type Output = Proposal;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Proposal> {
        let Self { shared, number } = self.get_mut();
        // First, so that a change during the call wakes the task.
        let log = shared.setup.journal.log();
        drop(log.add_cutter(number, context.waker().clone()));
        shared.proposal().map_or(Poll::Pending, Poll::Ready)
    }
}

impl Drop for NextProposal {
    fn drop(&mut self) {
        if let Some(number) = self.number {
            drop(self.shared.setup.journal.log().remove_cutter(number));
        }
    }
}

impl fmt::Debug for NextProposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NextProposal").finish_non_exhaustive()
    }
}
