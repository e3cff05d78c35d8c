//! The counts of one worker, and the violations that it saw.

use std::fmt::Display;
use std::ops::{Index, IndexMut};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

/// The number of violations that are described in words. All of them are counted.
const DESCRIBED: usize = 10;

/// Declares an enum of counters, each with its key in the JSON report and its label in a table.
macro_rules! counters {
    ($(#[$doc:meta])* $name:ident { $($(#[$own:meta])* $variant:ident: $key:literal, $label:literal;)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(super) enum $name { $($(#[$own])* $variant,)* }

        impl $name {
            pub(super) const ALL: &[Self] = &[$(Self::$variant,)*];

            /// The key and the label.
            pub(super) fn names(self) -> (&'static str, &'static str) {
                match self { $(Self::$variant => ($key, $label),)* }
            }
        }
    };
}

counters! {
    /// An event of a run. `report.rs` explains those that a report has.
    Count {
        Grants: "grants", "leases granted";
        Refusals: "refusals", "refused, key held";
        Renewals: "renewals", "renewed";
        Releases: "releases", "released";
        LateReleases: "late_releases", "released too late";
        Pauses: "pauses", "holders paused";
        Crashes: "crashes", "holders crashed";
        Sections: "sections", "critical sections";
        LapsedSections: "lapsed_sections", "  that outlasted their lease";
        AcceptedWrites: "accepted_writes", "writes accepted";
        RejectedWrites: "stale_writes_rejected", "stale writes rejected";
        /// A violation, unless the resource ignores tokens.
        LostWrites: "lost_writes", "writes lost";
        Cancelled: "cancelled", "waits given up";
        /// An acquisition of several keys may wait several times, and counts as often.
        Waited: "waited_grants", "waits counted to their grant";
        Wakes: "wakes", "wake-ups of those waits";
        Accompanied: "accompanied_leases", "overlapping leases";
        Commits: "commits", "transactions committed";
        Aborts: "aborts", "transactions aborted";
        Deadlocks: "deadlocks", "deadlocks";
        LostLocks: "lost_locks", "lost locks";
        PositionLocks: "position_locks", "position locks";
        RangeLocks: "range_locks", "range locks";
        EarlyUnlocks: "early_unlocks", "early unlocks";
        AbortsByHandle: "aborts_by_handle", "aborts by handle";
        Restarts: "restarts", "restarts";
        Moves: "moves", "moves";
        MovedLeases: "moved_leases", "leases that moved";
        ConfirmedAfterMove: "confirmed_after_a_move", "confirmed after a move";
        CalledOffMoves: "called_off_moves", "moves called off";
        RefusedExports: "refused_exports", "bad exports refused";
        Splits: "splits", "splits";
        Merges: "merges", "merges";
        RaisedEpochs: "raised_epochs", "epochs raised";
        NodeCrashes: "crashes", "crashes of a node";
        FailedCommands: "errors", "commands that failed";
        /// An upper bound: their worker gave up at the moment of the grant.
        Unseen: "unseen", "leases that no worker saw";
        /// An upper bound. These are not among `Releases`.
        Closed: "closed", "leases that ended with their set or transaction";
    }
}

counters! {
    /// A broken promise. Each one fails the run.
    Violation {
        Exclusion: "exclusion_violations", "two live leases of one key";
        TokenRegression: "token_regressions", "token regression";
        EarlyExpiry: "early_expiries", "early expiry";
        Resurrection: "resurrections", "lease live past its end";
        Unaccounted: "unaccounted_leases", "lease not ended exactly once";
        Leak: "leaked_leases", "leaked lease";
        FifoInversion: "fifo_inversions", "FIFO inversion";
        LostWakeup: "lost_wakeups", "lost wake-up";
        ExtraWake: "extra_wakes", "extra wake-up";
        Ghost: "ghosts", "orphaned lease or waiter";
        Phantom: "phantoms", "phantom";
        UnexpectedError: "unexpected_errors", "unexpected error";
        LateExpiry: "late_expiries", "late expiry";
        MemoryGrowth: "memory_growth", "memory growth";
    }
}

/// The findings of one worker, or of all workers together. Index it with a [`Count`] or a
/// [`Violation`].
#[derive(Debug)]
pub(super) struct Tally {
    counts: [u64; Count::ALL.len()],
    violations: [u64; Violation::ALL.len()],
    /// The first few violations in words.
    pub(super) details: Vec<String>,
    /// The greatest lag of the subject's clock at a grant or a renewal.
    pub(super) clock_lag: Duration,
    /// Nanoseconds of the acquisitions that do not wait.
    pub(super) latency: Histogram<u64>,
}

impl Tally {
    pub(super) fn new() -> Self {
        Self {
            counts: [0; _],
            violations: [0; _],
            details: Vec::new(),
            clock_lag: Duration::ZERO,
            // One nanosecond to a minute with three digits: about 200 KiB.
            latency: Histogram::new_with_bounds(1, 60_000_000_000, 3)
                .expect("the bounds are constants that the histogram accepts"),
        }
    }

    /// Makes an acquisition that does not wait, and records its latency.
    pub(super) fn timed<T>(&mut self, acquire: impl FnOnce() -> T) -> T {
        let begun = Instant::now();
        let answer = acquire();
        let nanos = begun.elapsed().as_nanos() as u64;
        self.latency.saturating_record(nanos.max(1));
        answer
    }

    /// Counts the end of a transaction.
    pub(super) fn count_end(&mut self, has_committed: bool) {
        self[Count::Commits] += u64::from(has_committed);
        self[Count::Aborts] += u64::from(!has_committed);
    }

    /// Counts a violation, and describes it if it is among the first.
    pub(super) fn violate(&mut self, violation: Violation, detail: impl Display) {
        self.violate_times(1, violation, detail);
    }

    /// The same for any number of them, also for none.
    #[cold]
    pub(super) fn violate_times(&mut self, times: u64, violation: Violation, detail: impl Display) {
        self.violations[violation as usize] += times;
        if times > 0 && self.details.len() < DESCRIBED {
            self.details.push(format!("{violation:?}: {detail}"));
        }
    }

    /// Counts an error that no event of the run explains.
    pub(super) fn unexpected(&mut self, about: impl Display, error: impl Display) {
        self.violate(Violation::UnexpectedError, format!("{about}: {error}"));
    }

    /// The number of violations of all kinds.
    pub(super) fn violations(&self) -> u64 {
        self.violations.iter().sum()
    }

    /// Adds the findings of a worker that has ended. It panics only if the subject does, which
    /// violates I11.
    pub(super) fn merge(&mut self, ending: std::thread::Result<Self>) {
        let Ok(other) = ending else {
            return self.unexpected("a worker", "it panicked, and its counts are missing");
        };
        let sums = self.counts.iter_mut().chain(&mut self.violations);
        for (sum, count) in sums.zip(other.counts.iter().chain(&other.violations)) {
            *sum += count;
        }
        self.details.extend(other.details);
        self.details.truncate(DESCRIBED);
        self.clock_lag = self.clock_lag.max(other.clock_lag);
        self.latency
            .add(other.latency)
            .expect("all tallies have histograms of the same bounds");
    }
}

impl Index<Count> for Tally {
    type Output = u64;

    fn index(&self, count: Count) -> &u64 {
        &self.counts[count as usize]
    }
}

impl IndexMut<Count> for Tally {
    fn index_mut(&mut self, count: Count) -> &mut u64 {
        &mut self.counts[count as usize]
    }
}

impl Index<Violation> for Tally {
    type Output = u64;

    fn index(&self, violation: Violation) -> &u64 {
        &self.violations[violation as usize]
    }
}
