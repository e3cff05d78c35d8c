//! The counters of `INFO` and of the metrics.

use std::fmt::Display;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::refusals::Refusals;
use crate::raft::{self, Observer};

#[derive(Debug, Default)]
pub(super) struct Stats {
    /// Connections since the start. It also numbers the clients.
    pub(super) connections: Counter,
    pub(super) clients: Counter,
    pub(super) waiting: Counter,
    pub(super) commands: Counter,
    /// This node's own clients that have used locks, and their commands that do.
    pub(super) lock_users: Counter,
    pub(super) lock_commands: Counter,
    /// When the certificate for clients expires, in seconds since 1970. 0 if that is not known.
    pub(super) certificate_expiry: Counter,
    pub(super) granted: Counter,
    pub(super) expired: Counter,
    pub(super) stopped_scripts: Counter,
    pub(super) compactions: Counter,
    /// The estimated bytes of all tables and subscriptions.
    pub(super) memory: Counter,
    /// The bytes of the buffers of all clients. `budget.rs` limits them.
    pub(super) client_memory: Counter,
    pub(super) refusals: Refusals,
    /// From the execution of a command until its reply may be sent.
    pub(super) request_time: Histogram,
    pub(super) commit_time: Histogram,
    pub(super) sync_time: Histogram,
    failures: [Counter; Task::ALL.len()],
}

/// Work in the background that can fail without stopping the server.
#[derive(Clone, Copy, Debug)]
pub(super) enum Task {
    Accept,
    Commit,
    Disk,
    Forward,
    HandOver,
    Peer,
    Restore,
    Store,
}

impl Task {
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

impl Stats {
    pub(super) fn failures(&self, task: Task) -> &Counter {
        &self.failures[task as usize]
    }

    /// Counts and logs a failure.
    pub(super) fn fail(&self, task: Task, what: impl Display) {
        self.failures(task).add(1);
        tracing::warn!(task = Task::ALL[task as usize].1, "{what}");
    }
}

impl From<raft::Task> for Task {
    fn from(task: raft::Task) -> Self {
        match task {
            raft::Task::Commit => Self::Commit,
            raft::Task::Disk => Self::Disk,
            raft::Task::HandOver => Self::HandOver,
            raft::Task::Peer => Self::Peer,
            raft::Task::Restore => Self::Restore,
        }
    }
}

impl Observer for Stats {
    fn count(&self, task: raft::Task) {
        self.failures(task.into()).add(1);
    }

    fn fail(&self, task: raft::Task, what: &dyn Display) {
        Self::fail(self, task.into(), what);
    }

    fn synced(&self, time: Duration) {
        self.sync_time.record(time, 1);
    }
}

#[derive(Debug, Default)]
pub(super) struct Counter(AtomicU64);

impl Counter {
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
    buckets: [Counter; Self::BOUNDS.len() + 1],
    nanos: Counter,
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
