//! The counts of one worker, and the violations that it saw.

use std::time::Duration;

use hdrhistogram::Histogram;
use serde::Serialize;

/// An error of the manager that a worker can see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Violation {
    /// Two live leases of one key (I1).
    Exclusion,
    /// A token not above every earlier one of its key (I2).
    TokenRegression,
    /// A lease over before its time, unrevoked (I3, I5).
    EarlyExpiry,
    /// A lease renewed, released or called live past its deadline (I4).
    Resurrection,
    /// A waiter granted a key before another that had come earlier.
    FifoInversion,
    /// A waiter that was not woken though its turn had come.
    LostWakeup,
    /// A wait that was woken more than once.
    ExtraWake,
    /// A lease or a waiter that is still there though its owner has given it up.
    Ghost,
    /// A row that was written under the lock of another transaction.
    Phantom,
    /// An error that nothing in the run accounts for.
    UnexpectedError,
}

/// How many violations are described in words; all of them are counted.
const DESCRIBED: usize = 5;

/// The counts of one worker, or of all workers together. Each field is a key of the JSON report.
///
/// For a new count, add a field here. The compiler then asks for it in [`merge`](Self::merge).
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Counts {
    /// Leases that were granted.
    pub(super) grants: u64,
    /// Acquisitions that were refused because another lease, or the delay after one, kept the key.
    pub(super) refusals: u64,
    /// Renewals that succeeded.
    pub(super) renewals: u64,
    /// Leases that their holder ended before their deadline.
    pub(super) releases: u64,
    /// Releases that were refused because the lease was over already.
    pub(super) late_releases: u64,
    /// Pauses of a holder during its lease.
    pub(super) pauses: u64,
    /// Leases that their holder abandoned without a release, as after a crash.
    pub(super) crashes: u64,
    /// Critical sections that ended while the lease was live. Only these prove exclusion.
    pub(super) sections: u64,
    /// Critical sections during which the lease ended. They prove nothing.
    pub(super) lapsed_sections: u64,
    /// Writes that the resource accepted.
    pub(super) accepted_writes: u64,
    /// Writes and reads that the resource rejected because it had seen a later token.
    #[serde(rename = "stale_writes_rejected")]
    pub(super) rejected_writes: u64,
    /// Proofs that two leases of one key were live at once though their modes forbid it (I1).
    pub(super) exclusion_violations: u64,
    /// Grants with a token that was not above every earlier token of the key (I2).
    pub(super) token_regressions: u64,
    /// Leases that ended before their deadline without a revocation, or were given too short a TTL (I3, I5).
    pub(super) early_expiries: u64,
    /// Leases that were live, or were renewed or released, after their deadline (I4).
    pub(super) resurrections: u64,
    /// Grants to a waiter before one that had come earlier.
    pub(super) fifo_inversions: u64,
    /// Waiters that were not woken though their turn had come.
    pub(super) lost_wakeups: u64,
    /// Waits that were woken more often than they had to wait.
    pub(super) extra_wakes: u64,
    /// Leases and waiters that were still there though their owner had given them up.
    pub(super) ghosts: u64,
    /// Errors that no event of the run explains. A panic of a worker counts as one.
    pub(super) unexpected_errors: u64,
    /// Waits that ended with a grant, and had their wakes counted. An acquisition of several keys may wait several
    /// times, and counts as often.
    #[serde(rename = "waited_grants")]
    pub(super) waited: u64,
    /// The wakes of those waits.
    #[serde(skip)]
    pub(super) woken: u64,
    /// Acquisitions that their worker gave up. A grant may have come at the same moment.
    pub(super) cancelled: u64,
    /// Leases that were proven to be live at the same time as another of the key, as their modes allow.
    #[serde(rename = "accompanied_leases")]
    pub(super) accompanied: u64,
    /// Transactions that were committed.
    pub(super) commits: u64,
    /// Transactions that were given up, or had lost a lock.
    pub(super) aborts: u64,
    /// Locks that were refused to break a deadlock, or to prevent one.
    pub(super) deadlocks: u64,
    /// Locks that were over before their transaction had ended.
    pub(super) lost_locks: u64,
    /// Rows that were written while another transaction had a lock on them, or on a range around them.
    pub(super) phantoms: u64,
    /// Locks on positions that were granted.
    pub(super) position_locks: u64,
    /// Locks on ranges that were granted.
    pub(super) range_locks: u64,
    /// Locks that were released before the end of their transaction.
    pub(super) early_unlocks: u64,
    /// Transactions that another thread aborted.
    pub(super) aborts_by_handle: u64,
    /// Transactions that began again with their age.
    pub(super) restarts: u64,
    /// Locks that a transaction kept alive after a move of their shard.
    #[serde(skip)]
    pub(super) followed_locks: u64,
    /// The most leases that may have been granted and ended unseen, because their worker gave up at that moment.
    #[serde(skip)]
    pub(super) unseen: u64,
    /// The most leases that may have ended with their session or their set. No other count has these.
    #[serde(skip)]
    pub(super) closed: u64,
}

impl Counts {
    /// The counts that only transactions have, by their keys in the JSON report.
    pub(super) fn of_transactions(&self) -> [(&'static str, u64); 7] {
        [
            ("deadlocks", self.deadlocks),
            ("lost_locks", self.lost_locks),
            ("position_locks", self.position_locks),
            ("range_locks", self.range_locks),
            ("early_unlocks", self.early_unlocks),
            ("aborts_by_handle", self.aborts_by_handle),
            ("restarts", self.restarts),
        ]
    }

    /// Adds another worker's counts. The pattern names each field, so the compiler reports a count that is missing.
    fn merge(&mut self, other: Self) {
        let Self {
            grants,
            refusals,
            renewals,
            releases,
            late_releases,
            pauses,
            crashes,
            sections,
            lapsed_sections,
            accepted_writes,
            rejected_writes,
            exclusion_violations,
            token_regressions,
            early_expiries,
            resurrections,
            fifo_inversions,
            lost_wakeups,
            extra_wakes,
            ghosts,
            unexpected_errors,
            waited,
            woken,
            cancelled,
            accompanied,
            commits,
            aborts,
            deadlocks,
            lost_locks,
            phantoms,
            position_locks,
            range_locks,
            early_unlocks,
            aborts_by_handle,
            restarts,
            followed_locks,
            unseen,
            closed,
        } = other;
        self.grants += grants;
        self.refusals += refusals;
        self.renewals += renewals;
        self.releases += releases;
        self.late_releases += late_releases;
        self.pauses += pauses;
        self.crashes += crashes;
        self.sections += sections;
        self.lapsed_sections += lapsed_sections;
        self.accepted_writes += accepted_writes;
        self.rejected_writes += rejected_writes;
        self.exclusion_violations += exclusion_violations;
        self.token_regressions += token_regressions;
        self.early_expiries += early_expiries;
        self.resurrections += resurrections;
        self.fifo_inversions += fifo_inversions;
        self.lost_wakeups += lost_wakeups;
        self.extra_wakes += extra_wakes;
        self.ghosts += ghosts;
        self.unexpected_errors += unexpected_errors;
        self.waited += waited;
        self.woken += woken;
        self.cancelled += cancelled;
        self.accompanied += accompanied;
        self.commits += commits;
        self.aborts += aborts;
        self.deadlocks += deadlocks;
        self.lost_locks += lost_locks;
        self.phantoms += phantoms;
        self.position_locks += position_locks;
        self.range_locks += range_locks;
        self.early_unlocks += early_unlocks;
        self.aborts_by_handle += aborts_by_handle;
        self.restarts += restarts;
        self.followed_locks += followed_locks;
        self.unseen += unseen;
        self.closed += closed;
    }
}

/// The findings of one worker, or of all workers together.
#[derive(Debug)]
pub(super) struct Tally {
    pub(super) counts: Counts,
    /// The greatest lag of the manager's clock at a grant or a renewal.
    pub(super) clock_lag: Duration,
    /// The first few violations in words.
    pub(super) details: Vec<String>,
    /// Nanoseconds of `try_acquire`.
    pub(super) latency: Histogram<u64>,
}

impl Tally {
    /// An empty one.
    pub(super) fn new() -> Self {
        Self {
            counts: Counts::default(),
            clock_lag: Duration::ZERO,
            details: Vec::new(),
            // One nanosecond to a minute with three digits: about 200 KiB.
            latency: Histogram::new_with_bounds(1, 60_000_000_000, 3)
                .expect("the bounds are constants that the histogram accepts"),
        }
    }

    /// The tally of a worker that has panicked. It only does if the manager does, and that is a violation (I11).
    pub(super) fn panicked() -> Self {
        let mut tally = Self::new();
        tally.violate(Violation::UnexpectedError, || {
            "a worker panicked; its counts are missing".to_owned()
        });
        tally
    }

    /// Counts a violation, and describes it if it is among the first.
    #[cold]
    pub(super) fn violate(&mut self, violation: Violation, detail: impl FnOnce() -> String) {
        let counts = &mut self.counts;
        match violation {
            Violation::Exclusion => counts.exclusion_violations += 1,
            Violation::TokenRegression => counts.token_regressions += 1,
            Violation::EarlyExpiry => counts.early_expiries += 1,
            Violation::Resurrection => counts.resurrections += 1,
            Violation::FifoInversion => counts.fifo_inversions += 1,
            Violation::LostWakeup => counts.lost_wakeups += 1,
            Violation::ExtraWake => counts.extra_wakes += 1,
            Violation::Ghost => counts.ghosts += 1,
            Violation::Phantom => counts.phantoms += 1,
            Violation::UnexpectedError => counts.unexpected_errors += 1,
        }
        if self.details.len() < DESCRIBED {
            self.details.push(format!("{violation:?}: {}", detail()));
        }
    }

    /// Counts an error that no event of the run explains.
    pub(super) fn unexpected(&mut self, key: u32, error: &dyn std::fmt::Display) {
        self.violate(Violation::UnexpectedError, || format!("key {key}: {error}"));
    }

    /// All violations that a worker can see.
    pub(super) fn violations(&self) -> u64 {
        let counts = &self.counts;
        counts.exclusion_violations
            + counts.token_regressions
            + counts.early_expiries
            + counts.resurrections
            + counts.fifo_inversions
            + counts.lost_wakeups
            + counts.extra_wakes
            + counts.ghosts
            + counts.phantoms
            + counts.unexpected_errors
    }

    /// Adds another worker's counts to these.
    pub(super) fn merge(&mut self, other: Self) {
        self.counts.merge(other.counts);
        self.clock_lag = self.clock_lag.max(other.clock_lag);
        let room = DESCRIBED.saturating_sub(self.details.len());
        self.details.extend(other.details.into_iter().take(room));
        self.latency
            .add(other.latency)
            .expect("all tallies have histograms of the same bounds");
    }
}
