//! The report of any run: its figures as a table or as JSON, and its verdict.
//!
//! # The columns of `--json`
//!
//! `.ci/commands` checks that each column is named here in backticks, or is a documented field of a
//! struct that is serialized.
//!
//! These give the options of the run: `mode`, `async`, `threads`, `keys`, `seconds`, `seed`,
//! `ttl_ms`, `pause_ms`, `resource`, `unfenced`, `server`, `shards`, `soak`, `spike` and
//! `introspection`.
//!
//! - `passed`: nothing was violated. With `--unfenced`, writes were lost and nothing else was
//!   wrong.
//! - `violations`: the first few violations in words.
//!
//! ## Work
//!
//! - `grants`, `refusals`: leases granted; acquisitions refused because the key was held.
//! - `renewals`, `releases`, `late_releases`: renewals; releases before and after the deadline.
//! - `expiries`, `revocations`: leases that expired or were revoked, by the manager's count.
//! - `pauses`, `crashes`: pauses of a holder; leases abandoned without a release.
//! - `sections`, `lapsed_sections`: critical sections that ended under a live lease; those during
//!   which the lease ended.
//! - `accepted_writes`, `stale_writes_rejected`: writes that the resource accepted; reads and
//!   writes that it refused for their token.
//! - `waited_grants`, `wakes_per_grant`: waits that ended with a grant; wake-ups for each of them.
//! - `cancelled`: cancelled waits.
//! - `accompanied_leases`: leases that were proven to be live beside others, as their modes allow.
//!
//! ## Transactions
//!
//! - `commits`, `aborts`: transactions that committed; those that were aborted, or had lost a lock.
//! - `position_locks`, `range_locks`: locks that were granted in a space.
//! - `early_unlocks`, `aborts_by_handle`, `restarts`: calls of `unlock`, of a handle's `abort`, and
//!   of `restart`.
//! - `deadlocks`: locks that were refused to break a deadlock, or to prevent one.
//! - `lost_locks`: locks that ended before their transaction, by a pause or a revocation.
//!
//! ## Violations
//!
//! Each must be 0, or false.
//!
//! - `exclusion_violations`: two live leases of one key that exclude each other (I1).
//! - `phantoms`: rows that changed under a lock on their range (I1).
//! - `token_regressions`: tokens that did not rise (I2).
//! - `early_expiries`: leases that ended before their deadline (I3, I5).
//! - `resurrections`: leases that were live after their deadline (I4).
//! - `fifo_inversions`: keys granted out of order (I7).
//! - `lost_wakeups`, `extra_wakes`: waiters that were not woken, or more than once (I7).
//! - `ghosts`: leases or waiters left by cancelled waits (I7).
//! - `late_expiries`: expiries handled later than the machine's own timers explain (I8).
//! - `lost_writes`: accepted writes that the resource does not have in the end.
//! - `unaccounted_leases`, `leaked_leases`: leases that did not end exactly once; those left at the
//!   end.
//! - `unexpected_errors`: errors that nothing in the run explains.
//!
//! ## Time and memory
//!
//! - `max_expiry_lag_ms`: the longest delay from a deadline to the handling of its expiry.
//! - `timer_lag_ms`: the longest overrun of a sleep of one tick, or wait of the driver for a CPU.
//! - `clock_lag_ms`: the largest lag of the manager's clock at a grant or renewal.
//! - `grants_per_s`: grants per second.
//! - `p50_ns`, `p99_ns`, `p999_ns`: the latency of `try_acquire`, with refusals and two clock
//!   readings.
//! - `fill_s`, `churn_s`: seconds spent to fill a large table, and after that.
//! - `peak_leases`: the most leases held at once.
//! - `manager_bytes`: memory that the manager reports; only with more than 65,536 keys.
//! - `rss_bytes_per_lease_at_rest`, `rss_bytes_per_lease_peak`: resident memory per lease, after
//!   filling and at the peak.
//!
//! ## With `--soak`
//!
//! - `memory`, `latency`, `tolerance`: the verdicts, and what counts as growth. See
//!   `soak/report.rs`, and `soak/trend.rs` for a trend.
//! - `warnings`: latencies that have risen.
//! - `samples`: one for each second. See `soak/samples.rs`.
//!
//! Latencies come by kind. `try_acquire`, `renew` and `release` time those calls. `exclusive`,
//! `shared`, `semaphore`, `sessions`, `multi` and `mingled` time the wait for a grant. The last is
//! of keys that are held in all modes.
//!
//! ## With `--server`
//!
//! - `tokens`: whether the server has fencing tokens.
//! - `rejected_writes`: writes that the resource refused for their token.
//! - `lost_updates`: accepted updates that a later one has overwritten unseen. Must be 0.
//! - `errors`: commands that failed, with the nodes of a group or a cluster.
//! - `lost_locks`: acknowledged locks that were gone before their deadline. Must be 0, also while
//!   nodes fail.
//! - `longest_outage_ms`: the longest time in which no server said whether some key was free.
//!
//! ## With `--shards`
//!
//! - `violations`, `details`: the number of violations and lost writes; the first few in words.
//! - `nodes`, `crashes`: the nodes that run at once; nodes that were replaced by empty ones.
//! - `moves`, `moved_leases`: shards that moved to another node; the leases in their exports.
//! - `confirmed_after_a_move`: answers in which a node confirmed a lease that another had granted.
//! - `called_off_moves`: shards that were frozen and thawed, half of them after a lost export.
//! - `refused_exports`: duplicate, stale and damaged exports. Accepting one is a violation.
//! - `splits`, `merges`, `raised_epochs`: the other changes of shards.
//!
//! ## With `--spike`
//!
//! - `stages`: the memory at each `stage`. See `spike/report.rs`.
//! - `cell_bytes_kept`: memory of cells that stays for the next spike.
//! - `other_bytes`: resident memory beyond the start that is neither a cell nor a bucket.

use std::fmt::Display;
use std::io::{self, Write};
use std::time::Duration;

use anstyle::{AnsiColor, Style};
use comfy_table::{CellAlignment, Table, presets};
use serde::{Serialize, Serializer};
use serde_json::Value;

use super::args::{Args, Scenario};
use super::tally::{Count, Tally};

pub(crate) const GOOD: Style = AnsiColor::Green.on_default();
pub(crate) const BAD: Style = AnsiColor::Red.on_default().bold();

/// The counts of every run with workers.
pub(super) const OF_LEASES: &[Count] = &[
    Count::Grants,
    Count::Refusals,
    Count::Renewals,
    Count::Releases,
    Count::LateReleases,
    Count::Pauses,
];
/// The counts that only `--mode transactions` has.
pub(super) const OF_TRANSACTIONS: &[Count] = &[
    Count::Deadlocks,
    Count::LostLocks,
    Count::PositionLocks,
    Count::RangeLocks,
    Count::EarlyUnlocks,
    Count::AbortsByHandle,
    Count::Restarts,
];

/// The figures of a run, in both forms.
#[derive(Debug)]
pub(super) struct Report {
    pub(super) tally: Tally,
    /// The column for the first few violations in words.
    pub(super) details_key: &'static str,
    columns: Vec<(&'static str, Value)>,
    /// Tables and sentences.
    text: Vec<String>,
    /// The labels and the values of the next table.
    rows: Vec<[String; 2]>,
}

impl Report {
    pub(super) fn new(args: &Args, title: String, tally: Tally) -> Self {
        let mut report = Self {
            tally,
            details_key: "violations",
            columns: vec![],
            text: vec![title],
            rows: vec![],
        };
        report.column("threads", args.threads);
        report.column("keys", args.keys());
        report
    }

    /// Adds the options of a run on a manager or on nodes.
    pub(super) fn options(&mut self, args: &Args, seed: u64) {
        self.column("mode", args.scenario());
        self.column("seed", seed);
        self.column("ttl_ms", millis(args.ttl));
        self.column("pause_ms", millis(args.pause()));
    }

    /// Adds a value to the JSON alone.
    pub(super) fn column(&mut self, key: &'static str, value: impl Serialize) {
        let value = serde_json::to_value(value).expect("all maps have strings as keys");
        self.columns.push((key, value));
    }

    /// Adds a value to the JSON and to the next table. A null gets no row.
    pub(super) fn figure(&mut self, key: &'static str, label: &str, value: impl Serialize) {
        self.column(key, value);
        let shown = match &self.columns[self.columns.len() - 1].1 {
            Value::Null => return,
            value if value.is_f64() => format!("{:.2}", value.as_f64().unwrap_or_default()),
            value => value.to_string(),
        };
        self.rows.push([label.to_owned(), shown]);
    }

    /// Adds counts of the tally to the JSON, and to the next table if they are shown.
    pub(super) fn counts(&mut self, counts: &[Count], is_shown: bool) {
        for &count in counts {
            let (key, label) = count.names();
            if is_shown {
                self.figure(key, label, self.tally[count]);
            } else {
                self.column(key, self.tally[count]);
            }
        }
    }

    /// Makes a table of the figures since the last one.
    pub(super) fn end_table(&mut self, heading: &str) {
        let mut table = table(&[heading, ""]);
        table.add_rows(self.rows.drain(..));
        self.text(table);
    }

    /// Adds a table or a sentence to the text alone.
    pub(super) fn text(&mut self, text: impl Display) {
        self.text.push(text.to_string());
    }

    /// Prints the report with its verdict; `Ok(true)` if the run has passed.
    pub(super) fn print(mut self, args: &Args, out: &mut impl Write) -> io::Result<bool> {
        let (passed, sentence) = verdict(&self.tally, args.mode, args.unfenced);
        if args.json {
            self.column(self.details_key, self.tally.details.clone());
            self.column("passed", passed);
            serde_json::Serializer::new(&mut *out).collect_map(self.columns)?;
            writeln!(out)?;
        } else {
            for text in self.text.iter().chain(&self.tally.details) {
                writeln!(out, "{text}")?;
            }
            let style = if passed { GOOD } else { BAD };
            writeln!(out, "{style}{sentence}{style:#}")?;
        }
        Ok(passed)
    }
}

/// Whether the run has passed, and the last line of its text.
fn verdict(tally: &Tally, mode: Option<Scenario>, unfenced: bool) -> (bool, String) {
    let lost = tally[Count::LostWrites];
    let accepted = tally[Count::AcceptedWrites];
    let failure = if tally.violations() > 0 || (lost > 0 && !unfenced) {
        "VIOLATED: see above."
    } else if tally[Count::Grants] == 0 {
        "No lease was granted: this shows nothing."
    } else if mode == Some(Scenario::Transactions) && tally[Count::Commits] == 0 {
        "No transaction was committed: this shows nothing."
    } else if !unfenced {
        return (true, "Nothing was violated.".to_owned());
    } else if lost == 0 {
        "No write was lost without fencing: the control shows nothing."
    } else {
        let lost = format!("{lost} of {accepted} accepted writes were lost");
        return (true, format!("As expected without fencing: {lost}."));
    };
    (false, failure.to_owned())
}

/// A table whose columns after the first are aligned to the right.
pub(crate) fn table(header: &[&str]) -> Table {
    let mut table = Table::new();
    table
        .load_style(presets::UTF8_BORDERS_ONLY)
        .set_header(header);
    for column in table.column_iter_mut().skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table
}

pub(crate) fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

#[expect(
    clippy::cast_precision_loss,
    reason = "these counts stay far below the 53 bits that are exact"
)]
pub(crate) fn ratio(part: u64, whole: u64) -> f64 {
    part as f64 / whole.max(1) as f64
}

#[cfg(test)]
mod tests;
