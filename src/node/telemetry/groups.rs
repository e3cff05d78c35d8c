//! The state of a group's member, and the failures of its Raft node.

use std::time::Duration;

use super::recorder::Recorder;
use super::series::{Series, is_of_group};
use crate::raft::{RaftMember, RaftTask};
use crate::sync::wake::catch_panic;

/// Reports for one member. It has a recorder of its own, so other nodes lack its series. Its
/// callers are Raft's tasks, which hold no lock of the node.
pub(in crate::node) struct GroupProbe(Recorder);

impl GroupProbe {
    /// Registers the series of the member whose node has that label.
    pub(in crate::node) fn new(label: &str) -> Self {
        Self(Recorder::register(label, is_of_group))
    }

    pub(in crate::node) fn failed(&self, task: RaftTask) {
        let series = match task {
            RaftTask::Commit => Series::CommitFailed,
            RaftTask::Disk => Series::DiskFailed,
            RaftTask::HandOver => Series::HandOverFailed,
            RaftTask::Peer => Series::PeerFailed,
            RaftTask::Restore => Series::RestoreFound,
        };
        catch_panic(|| self.0.add(series, 1));
    }

    pub(in crate::node) fn synced(&self, time: Duration) {
        catch_panic(|| self.0.record(Series::SyncTime, time));
    }

    pub(in crate::node) fn sample(&self, member: &RaftMember) {
        let [is_leader, has_leader, term, voters, online, lag] =
            member.gauges().map(|(_, _, value)| value);
        let gauges = [
            (Series::IsLeader, is_leader),
            (Series::HasLeader, has_leader),
            (Series::RaftTerm, term),
            (Series::Voters, voters),
            (Series::VotersOnline, online),
            (Series::LagEntries, lag),
            (Series::DiskLow, member.capacity().is_low().into()),
        ];
        catch_panic(|| {
            for (series, value) in gauges {
                self.0.set(series, value.try_into().unwrap_or(i64::MAX));
            }
        });
    }

    /// Takes the member's share out of the gauges, for good.
    pub(in crate::node) fn close(&self) {
        catch_panic(|| self.0.close());
    }
}
