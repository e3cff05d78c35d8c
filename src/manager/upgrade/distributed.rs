//! An upgrade on a node: by the coordinator, or in a shard that has closed.

use std::task::{Context, Poll};

use super::Upgrading;
use crate::engine::Engine;
use crate::engine::seam::coordination::Patience;
use crate::error::{AcquireError, Remedy};
use crate::manager::Lease;
use crate::manager::acquire::AcquireState;
use crate::manager::coordinated::{self, CoordinatedRequest};
use crate::queue::Acquired;
use crate::types::Key;

impl Upgrading {
    /// Makes the request for the coordinator.
    #[cold]
    pub(super) fn coordinate(
        &self,
        lease: &Lease<'_>,
        patience: Patience,
    ) -> CoordinatedRequest<Acquired> {
        let token = lease.token();
        let asking = coordinated::check(lease.engine_ref().get(), self.ttl, self.mode)
            .and(lease.coordinated().ok_or(AcquireError::Closed))
            .map(|guard| guard.upgrade(self.mode, self.ttl, patience));
        CoordinatedRequest::new(async move {
            asking?.await.map_err(|error| match error {
                AcquireError::Aborted { .. } | AcquireError::Lapsed { .. } => {
                    AcquireError::Lapsed { token }
                }
                error => error,
            })
        })
    }

    /// Lets the timeout of the caller count in place of the node's `max_wait`.
    pub(super) fn lift_max_wait(&mut self, lease: &Lease<'_>) {
        if lease.is_coordinated() && self.coordinated.is_none() {
            self.coordinated = Some(self.coordinate(lease, Patience::Endless));
        }
    }

    #[cold]
    #[inline(never)]
    pub(super) fn poll_coordinated(
        &mut self,
        lease: &mut Lease<'_>,
        context: &Context<'_>,
    ) -> Poll<Result<(), AcquireError>> {
        let pending = self
            .coordinated
            .take()
            .unwrap_or_else(|| self.coordinate(lease, Patience::Default));
        let upgraded = std::task::ready!(self.coordinated.insert(pending).poll(context));
        self.state = AcquireState::Done;
        Poll::Ready(upgraded.map(|acquired| lease.become_upgraded(&acquired)))
    }
}

/// A shard that was closed without an export has ended the lease, so no other node has it.
pub(super) fn explain(lease: &Lease<'_>, error: AcquireError) -> AcquireError {
    let engine = lease.engine_ref().get();
    let key = lease.key();
    if matches!(error, AcquireError::NotServed { .. })
        && engine.shards().for_holder(key, || is_closed(engine, key)) == Some(true)
    {
        let token = lease.token();
        return AcquireError::Lapsed { token };
    }
    error
}

/// Whether the shard of the key refuses calls, and a retry would not help.
fn is_closed(engine: &Engine, key: Key) -> bool {
    let served = engine.shards().check(key);
    served.is_err_and(|refusal| refusal.remedy() != Remedy::Retry)
}
