//! The figures at the end, as a table or as JSON.

use std::io::{self, Write};
use std::time::Duration;

use anstyle::{AnsiColor, Style};
use comfy_table::{CellAlignment, Table, presets};
use serde::Serialize;

use super::args::{Args, Kind, Scenario};
use super::lateness::Late;
use super::memory::Memory;
use super::tally::{Counts, Tally};

/// The measurements that no worker makes. They become columns of the [`Report`], which explains them.
#[derive(Debug, Default)]
pub(super) struct Measured {
    pub(super) seed: u64,
    pub(super) fill: Duration,
    pub(super) churn: Duration,
    pub(super) grants_per_s: u64,
    /// Leases granted, by the manager's count.
    pub(super) granted: u64,
    pub(super) expiries: u64,
    pub(super) revocations: u64,
    pub(super) lost_writes: u64,
    pub(super) leaked_leases: u64,
    pub(super) max_expiry_lag: Duration,
    pub(super) timer_lag: Duration,
    /// An expiry that was later than the timers of the machine explain.
    pub(super) late: Option<Late>,
    pub(super) peak_leases: u64,
    pub(super) manager_bytes: u64,
    pub(super) memory_before: Option<Memory>,
    pub(super) memory_at_rest: Option<Memory>,
    pub(super) memory_at_end: Option<Memory>,
}

/// The figures of a run. `--json` prints them all, by these names.
#[expect(
    clippy::struct_excessive_bools,
    reason = "each is an option or a verdict, with a key of its own in the JSON"
)]
#[derive(Debug, Serialize)]
pub(super) struct Report {
    /// The value of `--mode`; `mixed` with `--soak`, and null if workers do not wait.
    mode: Option<Scenario>,
    /// Whether workers ran as tasks of two runtimes.
    #[serde(rename = "async")]
    asynchronous: bool,
    /// The value of `--threads`.
    threads: u32,
    /// The number of distinct keys.
    keys: u32,
    /// The requested length of the run in seconds.
    seconds: u64,
    /// The seed of the workers' choices. `--seed` repeats them.
    seed: u64,
    /// The length of a lease in milliseconds.
    ttl_ms: f64,
    /// The longest pause of a holder in milliseconds.
    pause_ms: f64,
    /// The kind of resource that the keys protect.
    resource: Kind,
    /// Whether the resource ignored tokens.
    unfenced: bool,

    #[serde(flatten)]
    counts: Counts,
    /// Leases that expired, by the manager's count.
    expiries: u64,
    /// Leases that were revoked, by the manager's count. If a holder releases at the moment of a revocation, both calls
    /// may succeed, and the lease counts once.
    revocations: u64,

    /// Accepted writes that are missing from the resource at the end, because a stale write replaced them.
    lost_writes: u64,
    /// The average number of wakes for each of `waited_grants`.
    wakes_per_grant: f64,
    /// The difference between the manager's count of grants and ends and the workers' count. Leases that workers may
    /// have missed are not part of it.
    unaccounted_leases: u64,
    /// Leases that were still held when every TTL had passed.
    leaked_leases: u64,
    /// Whether an expiry was later than the timers of the machine explain.
    late_expiries: bool,
    /// The longest time from a deadline to the moment when the manager acted on it, in milliseconds.
    max_expiry_lag_ms: f64,
    /// The machine's own delay in milliseconds: the most that a sleep of one tick was late, or that the manager's
    /// driver waited for a CPU.
    timer_lag_ms: f64,
    /// The greatest lag of the manager's clock at a grant or a renewal, in milliseconds.
    clock_lag_ms: f64,

    /// Leases granted in a second, on average.
    grants_per_s: u64,
    /// The median latency of `try_acquire` in nanoseconds, with refusals and with the two clock readings around it.
    p50_ns: u64,
    /// The 99th percentile of the same.
    p99_ns: u64,
    /// The 99.9th percentile of the same.
    p999_ns: u64,
    /// Seconds in which all keys were acquired before the main part; 0 with up to 65,536 keys.
    fill_s: f64,
    /// Seconds of the main part, in which the workers do everything at random.
    churn_s: f64,

    /// The most leases that were held at once.
    peak_leases: u64,
    /// The manager's own count of its memory with all keys held; null with up to 65,536 keys.
    manager_bytes: Option<u64>,
    /// Bytes of resident memory that the process gained for each lease, with all keys held and the table at rest. Null
    /// with up to 65,536 keys, and on systems that do not tell it.
    rss_bytes_per_lease_at_rest: Option<f64>,
    /// The same at its highest, while the table was resized.
    rss_bytes_per_lease_peak: Option<f64>,

    /// The first violations, in words.
    pub(super) violations: Vec<String>,
    /// The verdict: nothing was violated, and with `--unfenced` writes were lost. Exit code 0 says the same.
    pub(super) passed: bool,
}

impl Report {
    pub(super) fn new(args: &Args, mut tally: Tally, measured: &Measured) -> Self {
        let unaccounted_leases = unaccounted(&tally, measured);
        if let Some(Late { expiry, timers }) = measured.late {
            tally.details.push(format!(
                "LateExpiry: acted on {expiry:?} late, while sleeps and the driver were at most {timers:?} late"
            ));
        }
        if unaccounted_leases > 0 {
            tally.details.push(format!(
                "Unaccounted: {} granted, {} expired and {} revoked by the manager's count; workers saw {} grants \
                 and {} releases, and at most {} grants and {} ends have escaped them",
                measured.granted,
                measured.expiries,
                measured.revocations,
                tally.counts.grants,
                tally.counts.releases,
                tally.counts.unseen,
                tally.counts.closed
            ));
        }
        let writes_as_expected = args.unfenced == (measured.lost_writes > 0);
        let passed = tally.violations() == 0
            && shows_something(args.mode, &tally.counts)
            && writes_as_expected
            && unaccounted_leases == 0
            && measured.leaked_leases == 0
            && measured.late.is_none();
        let per_lease = |bytes: Option<u64>| {
            let bytes = bytes?.saturating_sub(measured.memory_before?.resident);
            Some(ratio(bytes, measured.peak_leases))
        };
        Self {
            mode: args.scenario(),
            asynchronous: args.asynchronous || args.soak,
            threads: args.threads,
            keys: args.keys(),
            seconds: args.seconds(),
            seed: measured.seed,
            ttl_ms: millis(args.ttl),
            pause_ms: millis(args.pause()),
            resource: args.resource,
            unfenced: args.unfenced,
            counts: tally.counts,
            expiries: measured.expiries,
            revocations: measured.revocations,
            lost_writes: measured.lost_writes,
            wakes_per_grant: ratio(tally.counts.woken, tally.counts.waited),
            unaccounted_leases,
            leaked_leases: measured.leaked_leases,
            late_expiries: measured.late.is_some(),
            max_expiry_lag_ms: millis(measured.max_expiry_lag),
            timer_lag_ms: millis(measured.timer_lag),
            clock_lag_ms: millis(tally.clock_lag),
            grants_per_s: measured.grants_per_s,
            p50_ns: tally.latency.value_at_quantile(0.5),
            p99_ns: tally.latency.value_at_quantile(0.99),
            p999_ns: tally.latency.value_at_quantile(0.999),
            fill_s: measured.fill.as_secs_f64(),
            churn_s: measured.churn.as_secs_f64(),
            peak_leases: measured.peak_leases,
            manager_bytes: args.fills().then_some(measured.manager_bytes),
            rss_bytes_per_lease_at_rest: per_lease(
                measured.memory_at_rest.map(|memory| memory.resident),
            ),
            rss_bytes_per_lease_peak: per_lease(measured.memory_at_end.map(|memory| memory.peak)),
            violations: tally.details,
            passed,
        }
    }

    /// Prints the figures and the verdict as text.
    pub(super) fn print(&self, out: &mut impl Write) -> io::Result<()> {
        self.print_figures(out)?;
        self.verdict(out)
    }

    /// Prints the figures.
    pub(super) fn print_figures(&self, out: &mut impl Write) -> io::Result<()> {
        if let Some(mode) = self.mode {
            let how = if self.asynchronous { ", async" } else { "" };
            write!(out, "{}{how}: ", format!("{mode:?}").to_lowercase())?;
        }
        writeln!(
            out,
            "{} threads, {} keys, {} s, TTL {} ms, pauses up to {} ms, seed {}{}{}",
            self.threads,
            self.keys,
            self.seconds,
            self.ttl_ms,
            self.pause_ms,
            self.seed,
            match self.resource {
                Kind::Memory => "",
                Kind::Sqlite => ", SQLite",
            },
            if self.unfenced { ", UNFENCED" } else { "" },
        )?;
        writeln!(out, "{}", self.work())?;
        writeln!(out, "{}", self.checks())?;
        for violation in &self.violations {
            writeln!(out, "{violation}")?;
        }
        Ok(())
    }

    fn work(&self) -> Table {
        let mut table = table(&["what happened", ""]);
        let mut row = |name: &str, value: String| {
            table.add_row([name.to_owned(), value]);
        };
        row("leases granted", self.counts.grants.to_string());
        row("  per second", self.grants_per_s.to_string());
        row("refused, key held", self.counts.refusals.to_string());
        row("renewed", self.counts.renewals.to_string());
        row("released", self.counts.releases.to_string());
        row("expired", self.expiries.to_string());
        row("revoked", self.revocations.to_string());
        row("holders paused", self.counts.pauses.to_string());
        row("holders crashed", self.counts.crashes.to_string());
        if self.mode.is_some() {
            row("waits given up", self.counts.cancelled.to_string());
            row(
                "waits counted to their grant",
                self.counts.waited.to_string(),
            );
            row(
                "  wake-ups per wait",
                format!("{:.3}", self.wakes_per_grant),
            );
            row("overlapping leases", self.counts.accompanied.to_string());
        }
        if self.mode == Some(Scenario::Transactions) {
            row("transactions committed", self.counts.commits.to_string());
            row("  aborted", self.counts.aborts.to_string());
            for (name, count) in self.counts.of_transactions() {
                row(&name.replace('_', " "), count.to_string());
            }
        }
        row("writes accepted", self.counts.accepted_writes.to_string());
        row(
            "stale writes rejected",
            self.counts.rejected_writes.to_string(),
        );
        row("try_acquire, median", format!("{} ns", self.p50_ns));
        row("  99 %", format!("{} ns", self.p99_ns));
        row("  99.9 %", format!("{} ns", self.p999_ns));
        row("most leases out at once", self.peak_leases.to_string());
        if let Some(bytes) = self.rss_bytes_per_lease_at_rest {
            row("  resident memory for each", format!("{bytes:.1} B"));
        }
        if let Some(bytes) = self.rss_bytes_per_lease_peak {
            row("  at the highest, resizing", format!("{bytes:.1} B"));
        }
        table
    }

    fn checks(&self) -> Table {
        let mut table = table(&["violation", ""]);
        let mut row = |name: &str, value: u64| {
            table.add_row([name.to_owned(), value.to_string()]);
        };
        row(
            "two live leases of one key",
            self.counts.exclusion_violations,
        );
        row("token regression", self.counts.token_regressions);
        row("early expiry", self.counts.early_expiries);
        row("lease live past its deadline", self.counts.resurrections);
        row("lost write", self.lost_writes);
        row("lease not ended exactly once", self.unaccounted_leases);
        row("leaked lease", self.leaked_leases);
        if self.mode.is_some() {
            row("FIFO inversion", self.counts.fifo_inversions);
            row("lost wake-up", self.counts.lost_wakeups);
            row("extra wake-up", self.counts.extra_wakes);
            row("orphaned lease or waiter", self.counts.ghosts);
        }
        if self.mode == Some(Scenario::Transactions) {
            row("phantom", self.counts.phantoms);
        }
        row("unexpected error", self.counts.unexpected_errors);
        table.add_row([
            "expiry lag, max".to_owned(),
            format!("{:.2} ms", self.max_expiry_lag_ms),
        ]);
        table
    }

    /// Prints the last line.
    pub(super) fn verdict(&self, out: &mut impl Write) -> io::Result<()> {
        let (style, text) = match (self.passed, self.unfenced) {
            (true, false) => (GOOD, "Nothing was violated.".to_owned()),
            (true, true) => (
                GOOD,
                format!(
                    "As expected without fencing: {} of {} accepted writes were lost.",
                    self.lost_writes, self.counts.accepted_writes
                ),
            ),
            (false, true) if self.lost_writes == 0 => (
                BAD,
                "No write was lost without fencing: the control shows nothing.".to_owned(),
            ),
            (false, _) if self.counts.grants == 0 => {
                (BAD, "No lease was granted: this shows nothing.".to_owned())
            }
            (false, _) if !shows_something(self.mode, &self.counts) => (
                BAD,
                "No transaction was committed: this shows nothing.".to_owned(),
            ),
            (false, _) => (BAD, "VIOLATED: see above.".to_owned()),
        };
        writeln!(out, "{style}{text}{style:#}")
    }
}

/// Whether enough has happened for the run to prove anything.
pub(super) fn shows_something(mode: Option<Scenario>, counts: &Counts) -> bool {
    counts.grants > 0 && (mode != Some(Scenario::Transactions) || counts.commits > 0)
}

/// The difference between the manager's count of leases and the workers' count. Leases that workers may have missed are
/// not held against the manager.
fn unaccounted(tally: &Tally, measured: &Measured) -> u64 {
    let outside = |count: u64, least: u64, most: u64| {
        least.saturating_sub(count).max(count.saturating_sub(most))
    };
    let granted = outside(
        measured.granted,
        tally.counts.grants,
        tally.counts.grants + tally.counts.unseen,
    );
    let by_itself = measured.expiries + measured.revocations;
    let ended = outside(
        measured.granted.saturating_sub(by_itself),
        tally.counts.releases,
        tally.counts.releases + tally.counts.closed + tally.counts.unseen,
    );
    granted.max(ended)
}

pub(crate) const GOOD: Style = AnsiColor::Green.on_default();
pub(crate) const BAD: Style = AnsiColor::Red.on_default().bold();

pub(crate) fn table(header: &[&str]) -> Table {
    let mut table = Table::new();
    table
        .load_preset(presets::UTF8_BORDERS_ONLY)
        .set_header(header);
    align_right(&mut table, 1..2);
    table
}

/// Aligns the numbers of some columns to the right.
pub(crate) fn align_right(table: &mut Table, columns: std::ops::Range<usize>) {
    for column in columns {
        if let Some(column) = table.column_mut(column) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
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
