//! The roles of a node's replicas of logs, and the age of their proposals.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::{IfOn, SampleSource, Series, Telemetry, TelemetryEvent};
use crate::engine::Engine;
use crate::types::Timestamp;

/// The role of a replica, as an operator sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) enum ReportedRole {
    Follower,
    /// It was elected, and its claim has not committed.
    Elected,
    /// Its lead has ended since a command did not commit, and it claims the log again.
    TimedOut,
    Standby,
    Leader,
}

impl ReportedRole {
    fn series(self) -> Series {
        match self {
            Self::Follower => Series::Followers,
            Self::Elected | Self::TimedOut => Series::Candidates,
            Self::Standby => Series::Standbys,
            Self::Leader => Series::Leaders,
        }
    }
}

/// The state of a replica after a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) struct ReplicaStanding {
    pub(in crate::node) role: ReportedRole,
    /// When it first handed out the proposal that has not committed yet.
    pub(in crate::node) proposed_at: Option<Timestamp>,
}

/// Reports the changes of one replica. It is behind the replica's lock.
pub(in crate::node) struct LogProbe(IfOn<ObservedReplica>);

struct ObservedReplica {
    telemetry: Telemetry,
    log: u64,
    standing: ReplicaStanding,
    waiting: Arc<CommitWaitStart>,
}

/// Since when the replica has waited for a commit. No other lock is taken under this one.
#[derive(Default)]
struct CommitWaitStart(Mutex<Option<Timestamp>>);

impl SampleSource for CommitWaitStart {
    fn sample(&self, _: &Engine, now: Timestamp) -> Option<Duration> {
        let since = *self.0.lock();
        since.map(|since| now.saturating_duration_since(since))
    }
}

impl LogProbe {
    /// For a new replica, which is a follower.
    #[inline]
    pub(in crate::node) fn new(telemetry: &Telemetry, log: u64) -> Self {
        Self(IfOn::new(|| {
            let waiting = Arc::default();
            telemetry.add_source(&waiting);
            if let Some(reporter) = telemetry.0.get() {
                reporter.count(Series::Followers);
            }
            ObservedReplica {
                telemetry: telemetry.clone(),
                log,
                standing: ReplicaStanding {
                    role: ReportedRole::Follower,
                    proposed_at: None,
                },
                waiting,
            }
        }))
    }

    /// Reports how the replica has changed since the last call.
    #[inline]
    pub(in crate::node) fn observe(
        &mut self,
        standing: impl FnOnce() -> ReplicaStanding,
        now: impl FnOnce() -> Timestamp,
    ) {
        let Some(observed) = self.0.get_mut() else {
            return;
        };
        let standing = standing();
        let before = mem::replace(&mut observed.standing, standing);
        if standing == before {
            return;
        }
        let mut waiting = observed.waiting.0.lock();
        *waiting = match standing.role {
            // The log has committed nothing of this replica since, whatever it proposes now.
            ReportedRole::TimedOut => waiting.or(standing.proposed_at),
            ReportedRole::Elected if before.role == ReportedRole::Elected => *waiting,
            ReportedRole::Elected => Some(now()),
            ReportedRole::Follower | ReportedRole::Standby | ReportedRole::Leader => {
                standing.proposed_at
            }
        };
        drop(waiting);
        if standing.role != ReportedRole::Follower {
            observed.telemetry.sample_later();
        }
        if standing.role != before.role {
            observed.report_role(before.role);
        }
    }

    /// Reports a proposal that was handed out.
    #[inline]
    pub(in crate::node) fn proposed(&self, is_retry: impl FnOnce() -> bool) {
        if let Some(reporter) = self.0.get().and_then(|own| own.telemetry.0.get())
            && is_retry()
        {
            reporter.count(Series::Retries);
        }
    }
}

impl ObservedReplica {
    #[cold]
    fn report_role(&self, before: ReportedRole) {
        let Some(reporter) = self.telemetry.0.get() else {
            return;
        };
        let (log, role) = (self.log, self.standing.role);
        reporter.shift(Some(before.series()), Some(role.series()));
        if role == ReportedRole::Leader {
            reporter.count(Series::Leads);
            reporter.emit(|| TelemetryEvent::LeadBegan { log });
        } else if before == ReportedRole::Leader {
            let cause = match role {
                ReportedRole::TimedOut => Series::TimedOut,
                ReportedRole::Standby => Series::Displaced,
                _ => Series::Deposed,
            };
            reporter.count(cause);
            reporter.emit(|| match cause {
                Series::TimedOut => TelemetryEvent::LeadTimedOut { log },
                _ => TelemetryEvent::LeadEnded {
                    log,
                    cause: cause.label(),
                },
            });
        }
    }
}

impl Drop for ObservedReplica {
    fn drop(&mut self) {
        if let Some(reporter) = self.telemetry.0.get() {
            reporter.add(self.standing.role.series(), -1);
        }
    }
}
