//! The counters of `INFO` and of the metrics.

use std::fmt::Display;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::refusals::Refusals;
use crate::raft::{self, RaftObserver};

#[derive(Debug, Default)]
pub(super) struct ServerStats {
    /// Connections since the start. It also numbers the clients.
    pub(super) connections: StatCounter,
    pub(super) clients: StatCounter,
    pub(super) waiting: StatCounter,
    pub(super) commands: StatCounter,
    /// This node's own clients that have used locks, and their commands that do.
    pub(super) lock_users: StatCounter,
    pub(super) lock_commands: StatCounter,
    /// When the certificate for clients expires, in seconds since 1970. 0 if that is not known.
    pub(super) certificate_expiry: StatCounter,
    pub(super) granted: StatCounter,
    pub(super) expired: StatCounter,
    pub(super) stopped_scripts: StatCounter,
    pub(super) compactions: StatCounter,
    /// The estimated bytes of all tables and subscriptions.
    pub(super) memory: StatCounter,
    /// The bytes of the buffers of all clients. `budget.rs` limits them.
    pub(super) client_memory: StatCounter,
    pub(super) refusals: Refusals,
    /// From the execution of a command until its reply may be sent.
    pub(super) request_time: Histogram,
    pub(super) commit_time: Histogram,
    pub(super) sync_time: Histogram,
    failures: [StatCounter; BackgroundTask::ALL.len()],
}

/// Work in the background that can fail without stopping the server.
#[derive(Clone, Copy, Debug)]
pub(super) enum BackgroundTask {
    Accept,
    Commit,
    Disk,
    Forward,
    HandOver,
    Peer,
    Restore,
    Store,
}

impl BackgroundTask {
    /// With the labels of the metric.
    pub(super) const ALL: [(Self, &str); 8] = [
        (Self::Accept, "accept"),
        (Self::Commit, "commit"),
        (Self::Disk, "disk"),
        (Self::Forward, "forward"),
        (Self::HandOver, "hand_over"),
        (Self::Peer, "peer"),
        (Self::Restore, "restore"),
        (Self::Store, "store"),
    ];
}

impl ServerStats {
    pub(super) fn failures(&self, task: BackgroundTask) -> &StatCounter {
        &self.failures[task as usize]
    }

    /// Counts and logs a failure.
    pub(super) fn fail(&self, task: BackgroundTask, what: impl Display) {
        self.failures(task).add(1);
        tracing::warn!(task = BackgroundTask::ALL[task as usize].1, "{what}");
    }
}

impl From<raft::RaftTask> for BackgroundTask {
    fn from(task: raft::RaftTask) -> Self {
        match task {
            raft::RaftTask::Commit => Self::Commit,
            raft::RaftTask::Disk => Self::Disk,
            raft::RaftTask::HandOver => Self::HandOver,
            raft::RaftTask::Peer => Self::Peer,
            raft::RaftTask::Restore => Self::Restore,
        }
    }
}

impl RaftObserver for ServerStats {
    fn count(&self, task: raft::RaftTask) {
        self.failures(task.into()).add(1);
    }

    fn fail(&self, task: raft::RaftTask, what: &dyn Display) {
        Self::fail(self, task.into(), what);
    }

    fn synced(&self, time: Duration) {
        self.sync_time.record(time, 1);
    }
}

#[derive(Debug, Default)]
pub(super) struct StatCounter(AtomicU64);

impl StatCounter {
    pub(super) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(super) fn set(&self, value: u64) {
        self.0.store(value, Ordering::Relaxed);
    }

    /// Returns the previous value.
    pub(super) fn add(&self, count: u64) -> u64 {
        self.0.fetch_add(count, Ordering::Relaxed)
    }

    pub(super) fn subtract(&self, count: u64) {
        self.0.fetch_sub(count, Ordering::Relaxed);
    }

    /// Replaces `part` of the sum by `new`.
    pub(super) fn update(&self, part: &mut usize, new: usize) {
        if *part != new {
            self.add((new as u64).wrapping_sub(std::mem::replace(part, new) as u64));
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Histogram {
    /// The last one has the times above all bounds.
    buckets: [StatCounter; Self::BOUNDS.len() + 1],
    nanos: StatCounter,
}

impl Histogram {
    /// In microseconds.
    const BOUNDS: [u64; 14] = [
        100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
        1_000_000, 5_000_000,
    ];

    pub(super) fn record(&self, time: Duration, count: u64) {
        let nanos = time.as_nanos() as u64;
        self.buckets[Self::BOUNDS.partition_point(|bound| bound * 1000 < nanos)].add(count);
        self.nanos.add(nanos.wrapping_mul(count));
    }

    /// Each upper bound, with the number of times up to it. The last has no bound.
    pub(super) fn cumulative(&self) -> impl Iterator<Item = (Option<Duration>, u64)> {
        self.buckets
            .iter()
            .enumerate()
            .scan(0, |sum, (at, bucket)| {
                *sum += bucket.get();
                Some((
                    Self::BOUNDS
                        .get(at)
                        .map(|bound| Duration::from_micros(*bound)),
                    *sum,
                ))
            })
    }

    pub(super) fn sum(&self) -> Duration {
        Duration::from_nanos(self.nanos.get())
    }
}
