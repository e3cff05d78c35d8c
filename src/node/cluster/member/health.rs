//! The health of a member: its check, and its reports to `node/telemetry.rs`.

use std::sync::Arc;
use std::time::Duration;

use super::shared::SharedMember;
use crate::Timestamp;
use crate::engine::Engine;
use crate::node::cluster::map::record::{MapRecord, ShardPhase};
use crate::node::cluster::map::{Map, MemberFitness, Membership};
use crate::node::cluster::{ClusterError, SessionId, StoreError};
use crate::node::pacing::LastCommit;
use crate::node::telemetry::{
    MapCounts, ReportedStatus, SampleSource, ShardMovement, StoreFailure, Telemetry,
};

impl SharedMember {
    pub(crate) fn check_serving(&self) -> Result<(), ClusterError> {
        if self.only_routes {
            return Ok(());
        }
        let session = self.current_term().ok_or(ClusterError::NoTerm)?.session;
        #[cfg(feature = "network")]
        if let Some(direct) = &self.direct {
            direct.listener.check_certificate()?;
            let routes = self.routes.load();
            let is_fit = routes.map().is_fit(session);
            let own = routes.map().members.get(&session);
            let is_accused = own.is_some_and(|own| !own.answered.is_empty());
            if (is_accused && !is_fit) || (direct.misses_itself() && !direct.is_called()) {
                let address = direct.listener.address().to_owned();
                return Err(ClusterError::Unreachable { address });
            }
            if !is_fit {
                return Err(ClusterError::NotServing);
            }
        }
        if self.state.lock().ready_session != Some(session) {
            return Err(ClusterError::NotServing);
        }
        Ok(())
    }

    /// Notes whether the member with that session has begun to serve.
    pub(super) fn observe_readiness(&self, map: &Map, session: SessionId) {
        if self.state.lock().ready_session == Some(session) || !map.is_fit(session) {
            return;
        }
        let is_settled = !map.is_uneven && map.is_quiet(self.node.last_epoch());
        let serves = |record: &MapRecord| record.owner == session && map.is_open(record);
        if is_settled || (map.shards.count_of(session) > 0 && map.shards.iter().any(serves)) {
            self.state.lock().ready_session = Some(session);
        }
    }

    pub(crate) fn commit_delay(&self) -> Duration {
        let Some(writer) = self.writer() else {
            return Duration::ZERO;
        };
        let now = self.node.precise_now();
        let journals = self.node.handler().journals();
        let wait = journals.longest_wait(writer.journal.log(), now);
        let state = self.state.lock();
        wait.max(state.last_append.delay(state.append_began, now))
    }

    /// Notes that the writer begins to store a change.
    pub(super) fn begin_append(&self) {
        let now = self.node.precise_now();
        self.state.lock().append_began = Some(now);
    }

    /// Notes that the change is stored, or given up.
    pub(super) fn end_append(&self) {
        let ended = self.node.precise_now();
        let mut state = self.state.lock();
        let began = state.append_began.take().unwrap_or(ended);
        let took = ended.saturating_duration_since(began);
        state.last_append = LastCommit { ended, took };
    }

    #[inline]
    pub(super) fn telemetry(&self) -> &Telemetry {
        self.node.locks.engine().telemetry()
    }

    /// Reports the status from now on, also while all threads of the member wait for the store.
    pub(crate) fn start_reports(self: &Arc<Self>) {
        self.observe_status();
        self.telemetry().add_source(self);
        self.telemetry().sample_later();
    }

    /// Reports the status, if it has changed. The caller does not hold the lock of the state.
    pub(super) fn observe_status(&self) {
        self.probe.observe(|| {
            let stopped = self.state.lock().stopped.clone();
            match stopped {
                Some(ClusterError::Stopped) => ReportedStatus::Dropped,
                Some(error) => ReportedStatus::Failed(error.to_string()),
                None if self.node.term_left() == Some(Duration::ZERO) => ReportedStatus::Rejoining,
                None => ReportedStatus::Joined,
            }
        });
    }

    /// Reports how a map differs from the published one, for the member with that session.
    pub(super) fn observe_map(&self, map: &Map, session: Option<SessionId>) {
        self.probe.observe_map(|| {
            let routes = self.routes.load();
            let before = routes.map();
            self.report_peers(before, map);
            for record in map.shards.missing_in(&before.shards) {
                if Some(record.owner) == session
                    && let Some(old) = before.shards.find(&record.span)
                    && let Some(how) = arrival(old, record)
                {
                    self.telemetry().moved(&record.span, how);
                }
            }
            let unopened = map.shards.unsettled().filter(|record| {
                let is_on_owner = matches!(
                    record.phase,
                    ShardPhase::Changing | ShardPhase::Offered(_) | ShardPhase::Departing(_)
                );
                !is_on_owner && !map.is_orphan(record)
            });
            MapCounts {
                members: map.members.len(),
                unserved_shards: unopened.count() + map.orphans().count(),
            }
        });
    }

    fn report_peers(&self, before: &Map, map: &Map) {
        let is_peer = |address: &str| address != &*self.address;
        for (session, member) in &before.members {
            if !map.members.contains_key(session) && is_peer(&member.address) {
                self.probe.peer_gone(&member.address, member.is_leaving);
            }
        }
        for (session, member) in &map.members {
            let is_evicted = |member: &Membership| member.standing == MemberFitness::Evicted;
            if is_evicted(member) && !before.members.get(session).is_some_and(is_evicted) {
                self.probe.evicted(&member.address);
            }
            if !before.members.contains_key(session) && is_peer(&member.address) {
                self.probe.peer_joined(&member.address);
            }
        }
    }

    pub(super) fn observe_error(&self, error: &StoreError) {
        let kind = match error {
            StoreError::Refused(_) => StoreFailure::Refused,
            StoreError::SessionEnded => StoreFailure::SessionEnded,
            StoreError::RolledBack => StoreFailure::RolledBack,
            StoreError::Unavailable(_) | StoreError::Conflict => StoreFailure::Unavailable,
        };
        self.probe.store_failed(kind, error);
    }
}

/// How a shard has come to the owner of its new record, if it has. That owner sees the first phase,
/// since only it makes the next transition.
fn arrival(old: &MapRecord, new: &MapRecord) -> Option<ShardMovement> {
    let is_same_owner = old.owner == new.owner;
    match (old.phase, new.phase) {
        (ShardPhase::Departing(_), ShardPhase::Changing) if is_same_owner => {
            Some(ShardMovement::Cancelled)
        }
        (ShardPhase::Vacant, _) | (_, ShardPhase::Changing) => None,
        _ if is_same_owner => None,
        (_, ShardPhase::Arriving(_)) => Some(ShardMovement::Received),
        _ => Some(ShardMovement::TakenOver),
    }
}

impl SampleSource for SharedMember {
    fn sample(&self, _: &Engine, now: Timestamp) -> Option<Duration> {
        self.observe_status();
        let state = self.state.lock();
        let since = state.append_began.unwrap_or(now);
        (state.stopped.is_none()).then(|| now.saturating_duration_since(since))
    }
}
