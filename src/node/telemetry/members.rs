//! The status of a cluster's member, its view of the cluster, and the errors of its store.

use std::fmt::Display;
use std::mem;
use std::sync::Arc;

use parking_lot::Mutex;

use super::{IfOn, NodeReporter, Series, Telemetry, TelemetryEvent, amount};
use crate::sync::wake::postpone;

/// The status of a member, as an operator sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::node) enum ReportedStatus {
    Joined,
    Rejoining,
    Left,
    Dropped,
    /// With the text of the error.
    Failed(String),
}

impl ReportedStatus {
    fn series(&self) -> Option<Series> {
        match self {
            Self::Joined => Some(Series::Joined),
            Self::Rejoining => Some(Series::Rejoining),
            Self::Failed(_) => Some(Series::Failed),
            Self::Left | Self::Dropped => None,
        }
    }

    fn is_final(&self) -> bool {
        !matches!(self, Self::Joined | Self::Rejoining)
    }
}

/// The numbers in the map of a cluster.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::node) struct MapCounts {
    pub(in crate::node) members: usize,
    pub(in crate::node) unserved_shards: usize,
}

/// The kinds of errors of a store.
#[derive(Clone, Copy, Debug)]
pub(in crate::node) enum StoreFailure {
    Unavailable,
    Refused,
    SessionEnded,
    RolledBack,
}

/// Reports the changes of one member. Its lock comes before that of the member's state.
pub(in crate::node) struct MemberProbe(IfOn<ObservedMember>);

struct ObservedMember {
    telemetry: Telemetry,
    state: Mutex<ObservedMemberState>,
}

#[derive(Default)]
struct ObservedMemberState {
    status: Option<ReportedStatus>,
    has_joined: bool,
    counts: MapCounts,
}

impl MemberProbe {
    pub(in crate::node) fn new(telemetry: &Telemetry) -> Self {
        Self(IfOn::new(|| ObservedMember {
            telemetry: telemetry.clone(),
            state: Mutex::default(),
        }))
    }

    #[inline]
    fn reporter(&self) -> Option<&Arc<NodeReporter>> {
        self.0.get()?.telemetry.0.get()
    }

    /// Changes the state under its lock, unless the member has stopped.
    #[inline]
    fn change(&self, change: impl FnOnce(&Arc<NodeReporter>, &mut ObservedMemberState)) {
        if let (Some(observed), Some(reporter)) = (self.0.get(), self.reporter()) {
            let _postponed = postpone();
            let mut state = observed.state.lock();
            if !state.status.as_ref().is_some_and(ReportedStatus::is_final) {
                change(reporter, &mut state);
            }
        }
    }

    /// Reports how the status has changed. It reads that under its lock, so that two threads don't
    /// report an old status after a new one.
    #[inline]
    pub(in crate::node) fn observe(&self, status: impl FnOnce() -> ReportedStatus) {
        self.change(|reporter, state| state.set_status(reporter, status()));
    }

    /// Reports a new map. `read` may report its differences too.
    #[inline]
    pub(in crate::node) fn observe_map(&self, read: impl FnOnce() -> MapCounts) {
        self.change(|reporter, state| state.set_counts(reporter, read()));
    }

    pub(in crate::node) fn peer_joined(&self, address: &str) {
        if let Some(reporter) = self.reporter() {
            reporter.emit(|| TelemetryEvent::PeerJoined {
                address: address.to_owned(),
            });
        }
    }

    pub(in crate::node) fn evicted(&self, address: &str) {
        if let Some(reporter) = self.reporter() {
            reporter.count(Series::Evictions);
            reporter.emit(|| TelemetryEvent::Evicted {
                address: address.to_owned(),
            });
        }
    }

    /// Reports a member that is in the map no more. Unless it `has_left`, its session has run out.
    pub(in crate::node) fn peer_gone(&self, address: &str, has_left: bool) {
        if let Some(reporter) = self.reporter() {
            reporter.emit(|| {
                let address = address.to_owned();
                if has_left {
                    TelemetryEvent::PeerLeft { address }
                } else {
                    TelemetryEvent::PeerLost { address }
                }
            });
        }
    }

    #[inline]
    pub(in crate::node) fn store_failed(&self, kind: StoreFailure, error: &dyn Display) {
        if let Some(reporter) = self.reporter() {
            reporter.count(match kind {
                StoreFailure::Unavailable => Series::StoreUnavailable,
                StoreFailure::Refused => Series::StoreRefused,
                StoreFailure::SessionEnded => Series::SessionEnded,
                StoreFailure::RolledBack => Series::RolledBack,
            });
            reporter.emit(|| TelemetryEvent::StoreFailed {
                error: error.to_string(),
            });
        }
    }
}

impl ObservedMemberState {
    fn set_status(&mut self, reporter: &Arc<NodeReporter>, status: ReportedStatus) {
        if self.status.as_ref() == Some(&status) {
            return;
        }
        let before = self.status.as_ref().and_then(ReportedStatus::series);
        reporter.shift(before, status.series());
        match &status {
            ReportedStatus::Joined if self.has_joined => {
                reporter.emit(|| TelemetryEvent::TermResumed {});
            }
            ReportedStatus::Joined => reporter.emit(|| TelemetryEvent::Joined {}),
            ReportedStatus::Rejoining if self.has_joined => {
                reporter.count(Series::Lapses);
                reporter.emit(|| TelemetryEvent::TermLapsed {});
            }
            ReportedStatus::Rejoining => {}
            ReportedStatus::Left => reporter.emit(|| TelemetryEvent::Stopped { cause: "left" }),
            ReportedStatus::Dropped => {
                reporter.emit(|| TelemetryEvent::Stopped { cause: "dropped" });
            }
            ReportedStatus::Failed(error) => reporter.emit(|| TelemetryEvent::Failed {
                error: error.clone(),
            }),
        }
        if status.is_final() {
            // Its map gets no further changes.
            self.set_counts(reporter, MapCounts::default());
        }
        self.has_joined |= status == ReportedStatus::Joined;
        self.status = Some(status);
    }

    fn set_counts(&mut self, reporter: &Arc<NodeReporter>, counts: MapCounts) {
        let before = mem::replace(&mut self.counts, counts);
        let members = amount(counts.members) - amount(before.members);
        reporter.add(Series::Members, members);
        let unserved = amount(counts.unserved_shards) - amount(before.unserved_shards);
        reporter.add(Series::UnservedShards, unserved);
    }
}

impl Drop for ObservedMember {
    fn drop(&mut self) {
        if let Some(reporter) = self.telemetry.0.get() {
            let state = self.state.get_mut();
            reporter.shift(state.status.as_ref().and_then(ReportedStatus::series), None);
            state.set_counts(reporter, MapCounts::default());
        }
    }
}
