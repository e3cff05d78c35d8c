//! Counts and logs the requests that a limit has refused.
//!
//! A library may hide such an error from its application, as watchdogs do with a failed renewal. So
//! the operator has to see it here. Each limit has its own throttle, so that a flood of one kind
//! does not hide the first refusal of another. Each client that is dropped for its memory is
//! logged, since the operator needs its address.

use std::fmt::Display;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The shortest time between two log lines about one limit.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The limits, grouped by the operator's remedy.
#[derive(Clone, Copy, Debug)]
pub(super) enum RefusingLimit {
    /// The bytes of one argument.
    Argument,
    /// The bytes of the buffers of all clients.
    ClientMemory,
    Clients,
    /// The bytes of the holders or elements of one name.
    Collection,
    Disk,
    Memory,
    /// The work of matching a pattern.
    Pattern,
    /// The bytes of a reply, or of the replies and messages that a client has not read.
    Reply,
    /// The bytes of a request, or of those that a client sends while it waits.
    Request,
    /// The time, memory or changes of a script.
    Script,
    Transaction,
    Waiting,
}

impl RefusingLimit {
    /// With the labels of the metric.
    pub(super) const ALL: [(Self, &str); 12] = [
        (Self::Argument, "argument"),
        (Self::ClientMemory, "client_memory"),
        (Self::Clients, "clients"),
        (Self::Collection, "collection"),
        (Self::Disk, "disk"),
        (Self::Memory, "memory"),
        (Self::Pattern, "pattern"),
        (Self::Reply, "reply"),
        (Self::Request, "request"),
        (Self::Script, "script"),
        (Self::Transaction, "transaction"),
        (Self::Waiting, "waiting"),
    ];
}

#[derive(Debug, Default)]
pub(super) struct Refusals([Mutex<RefusalTally>; RefusingLimit::ALL.len()]);

#[derive(Debug, Default)]
struct RefusalTally {
    count: u64,
    logged_at: Option<Instant>,
}

impl RefusalTally {
    /// Counts a refusal. Returns the new count if a log line is due.
    fn add(&mut self, now: Instant) -> Option<u64> {
        self.count += 1;
        let is_due = self
            .logged_at
            .is_none_or(|logged_at| now - logged_at >= LOG_INTERVAL);
        is_due.then(|| {
            self.logged_at = Some(now);
            self.count
        })
    }
}

impl Refusals {
    /// Counts and logs a refusal. `why` must not contain a part of the request, which could be a
    /// secret.
    #[cold]
    pub(super) fn add(&self, limit: RefusingLimit, why: impl Display) {
        let mut tally = self.0[limit as usize].lock();
        let due = tally.add(Instant::now());
        let due = due.or(matches!(limit, RefusingLimit::ClientMemory).then_some(tally.count));
        drop(tally);
        if let Some(total) = due {
            let limit = RefusingLimit::ALL[limit as usize].1;
            tracing::warn!(limit, total, "refused at a limit: {why}");
        }
    }

    pub(super) fn count(&self, limit: RefusingLimit) -> u64 {
        self.0[limit as usize].lock().count
    }

    pub(super) fn total(&self) -> u64 {
        RefusingLimit::ALL
            .iter()
            .map(|&(limit, _)| self.count(limit))
            .sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_due_once_in_an_interval_and_counts_the_refusals_between() {
        let origin = Instant::now();
        let mut tally = RefusalTally::default();
        let lines =
            [0, 1, 9, 10, 19, 60].map(|seconds| tally.add(origin + Duration::from_secs(seconds)));
        assert_eq!(lines, [Some(1), None, None, Some(4), None, Some(6)]);
    }
}
