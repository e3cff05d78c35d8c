//! The steps by which a member leaves. The head of `worker.rs` has its stages.

use std::time::Instant;

use super::{Worker, WorkerStage};
use crate::node::cluster::ClusterError;
use crate::node::cluster::map::Map;
use crate::node::cluster::member::registration::Registration;
use crate::node::cluster::member::shared::MemberTerm;
use crate::node::telemetry::ReportedStatus;
use crate::types::Epoch;

impl Worker {
    /// Takes the steps of leaving. The log shows whether this member is leaving.
    pub(super) fn advance_stage(&mut self) -> Result<(), ClusterError> {
        let Some(registration) = &mut self.registration else {
            return Ok(());
        };
        let map = &self.log.map;
        let term = self.shared.term;
        let node = &self.shared.node;
        let has_successors = map.has_active_member();
        match self.stage {
            WorkerStage::Left => {}
            _ if self.leave_replies.is_empty() => {}
            WorkerStage::Sealing => {
                if registration.local_shards.is_flushed()? {
                    self.leave();
                    return Err(ClusterError::Stopped);
                }
            }
            _ if !has_successors => {
                node.withdraw_waits();
                registration.local_shards.seal();
                self.stage = WorkerStage::Sealing;
                self.shared.wake_worker();
            }
            WorkerStage::Member if is_handing_over(registration, map, node.last_epoch()) => {}
            WorkerStage::Member => {
                node.withdraw_waits();
                self.stage = WorkerStage::Flushing {
                    begun_by: node.precise_now(),
                    since: Instant::now(),
                };
                self.shared.wake_worker();
            }
            WorkerStage::Flushing { begun_by, since } => {
                if !node.has_clean_ups_begun_by(begun_by) || since.elapsed() > term {
                    self.leave();
                }
            }
        }
        Ok(())
    }

    fn leave(&mut self) {
        self.shared.probe.observe(|| ReportedStatus::Left);
        self.stage = WorkerStage::Left;
        self.shared.update(|state| {
            state.stopped.get_or_insert(ClusterError::Stopped);
        });
        self.shared.end_hooks(&ClusterError::Stopped);
        self.end_session();
        self.shared.drain_listener();
        for reply in self.leave_replies.drain(..) {
            reply.send(Ok(()));
        }
        self.refuse_calls(&ClusterError::Stopped);
    }

    pub(super) fn end_session(&mut self) {
        // Otherwise the session has to run out: a holder, or the application, relies on the term.
        let may_close = self.registration.take().is_some_and(|own| {
            self.log.map.shards.count_of(own.id) == 0
                || (own.local_shards.is_sealed() && !self.shared.guards_data)
                || own.local_shards.freeze_if_empty()
        });
        let term = self.shared.update(|state| state.term.take());
        if let Some(MemberTerm { session, .. }) = term
            && may_close
            && let Err(error) = self.store.close_session(session)
        {
            self.shared.report(error);
        }
    }
}

/// Whether a shard of this session can still go to another member, or is in transit there.
fn is_handing_over(registration: &Registration, map: &Map, max_epoch: Epoch) -> bool {
    for record in map.shards.unsettled() {
        if record.owner == registration.id || record.stream() == registration.id {
            return true;
        }
    }
    if registration.local_shards.is_handing_over(map) {
        return true;
    }
    map.shards
        .iter()
        .any(|record| record.owner == registration.id && record.can_move(max_epoch))
}
