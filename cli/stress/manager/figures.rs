//! The measurements that no worker makes, and the report of a run on one manager.

use std::time::Duration;

use super::lateness::Late;
use crate::stress::args::{Args, Kind, Scenario};
use crate::stress::memory::Memory;
use crate::stress::progress::rate;
use crate::stress::report::{OF_LEASES, OF_TRANSACTIONS, Report, millis, ratio};
use crate::stress::tally::{Count, Tally, Violation};

#[derive(Debug, Default)]
pub(super) struct Figures {
    pub(super) fill: Duration,
    pub(super) churn: Duration,
    /// The manager's own counts.
    pub(super) granted: u64,
    pub(super) expiries: u64,
    /// If a holder releases at the moment of a revocation, both calls may succeed, and the lease
    /// counts once.
    pub(super) revocations: u64,
    pub(super) max_expiry_lag: Duration,
    pub(super) timer_lag: Duration,
    /// An expiry that was later than the timers of the machine explain.
    pub(super) late: Option<Late>,
    pub(super) peak_leases: u64,
    /// These three are measured only if the table is filled.
    pub(super) manager_bytes: Option<u64>,
    pub(super) memory_before: Option<Memory>,
    pub(super) memory_at_rest: Option<Memory>,
    pub(super) memory_at_end: Option<Memory>,
}

impl Figures {
    /// Compares the manager's counts with the workers', and judges its expiries.
    fn judge(&self, tally: &mut Tally) {
        let granted = self.granted;
        let expiries = self.expiries;
        let revocations = self.revocations;
        let counts = [Count::Grants, Count::Releases, Count::Unseen, Count::Closed];
        let [grants, releases, unseen, closed] = counts.map(|count| tally[count]);
        let outside =
            |count: u64, least: u64, slack: u64| count.abs_diff(count.clamp(least, least + slack));
        let by_holders = granted.saturating_sub(expiries + revocations);
        let wrong =
            outside(granted, grants, unseen).max(outside(by_holders, releases, closed + unseen));
        let detail = format!(
            "{granted} granted, {expiries} expired and {revocations} revoked by the manager's count; workers saw \
             {grants} grants and {releases} releases, and at most {unseen} grants and {closed} ends have escaped them"
        );
        tally.violate_times(wrong, Violation::Unaccounted, detail);
        if let Some(Late { expiry, timers }) = self.late {
            let detail = format!(
                "acted on {expiry:?} late, while sleeps and the driver were at most {timers:?} late"
            );
            tally.violate(Violation::LateExpiry, detail);
        }
    }

    pub(super) fn report(&self, args: &Args, seed: u64, mut tally: Tally) -> Report {
        self.judge(&mut tally);
        let mut report = Report::new(args, title(args, seed), tally);
        report.options(args, seed);
        report.column("async", args.asynchronous || args.soak);
        report.column("seconds", args.seconds());
        report.column("resource", args.resource);
        report.column("unfenced", args.unfenced);
        report.column("fill_s", self.fill.as_secs_f64());
        report.column("churn_s", self.churn.as_secs_f64());

        let waits = args.scenario().is_some();
        let transactions = args.mode == Some(Scenario::Transactions);
        report.counts(OF_LEASES, true);
        report.counts(&[Count::Crashes], true);
        report.figure("expiries", "expired", self.expiries);
        report.figure("revocations", "revoked", self.revocations);
        report.counts(&[Count::Sections, Count::LapsedSections], false);
        report.counts(&[Count::Accompanied], waits);
        report.counts(&[Count::Cancelled, Count::Waited], waits);
        let wakes = ratio(report.tally[Count::Wakes], report.tally[Count::Waited]);
        if waits {
            report.figure("wakes_per_grant", "wake-ups per wait", wakes);
        } else {
            report.column("wakes_per_grant", wakes);
        }
        report.counts(&[Count::Commits, Count::Aborts], transactions);
        report.counts(OF_TRANSACTIONS, transactions);
        report.counts(&[Count::AcceptedWrites, Count::RejectedWrites], true);
        self.add_speed_and_memory(&mut report);
        report.end_table("what happened");

        report.counts(&[Count::LostWrites], true);
        for &violation in Violation::ALL {
            let (key, label) = violation.names();
            let count = report.tally[violation];
            match violation {
                Violation::LateExpiry => report.figure(key, label, count > 0),
                // A soak has a verdict on it.
                Violation::MemoryGrowth => {}
                _ => report.figure(key, label, count),
            }
        }
        let lag = millis(self.max_expiry_lag);
        report.figure("max_expiry_lag_ms", "expiry lag, max, ms", lag);
        report.column("timer_lag_ms", millis(self.timer_lag));
        report.column("clock_lag_ms", millis(report.tally.clock_lag));
        report.end_table("violation");
        report
    }

    fn add_speed_and_memory(&self, report: &mut Report) {
        let rate = rate(report.tally[Count::Grants], self.fill + self.churn);
        report.figure("grants_per_s", "grants per second", rate);
        let latency = &report.tally.latency;
        let [p50, p99, p999] =
            [0.5, 0.99, 0.999].map(|quantile| latency.value_at_quantile(quantile));
        report.figure("p50_ns", "try_acquire, median, ns", p50);
        report.figure("p99_ns", "  99 %", p99);
        report.figure("p999_ns", "  99.9 %", p999);
        report.figure("peak_leases", "most leases out at once", self.peak_leases);
        report.column("manager_bytes", self.manager_bytes);
        let per_lease = |bytes: Option<u64>| {
            let gained = bytes?.saturating_sub(self.memory_before?.resident);
            Some(ratio(gained, self.peak_leases))
        };
        let at_rest = per_lease(self.memory_at_rest.map(|memory| memory.resident));
        report.figure("rss_bytes_per_lease_at_rest", "  bytes for each", at_rest);
        let peak = per_lease(self.memory_at_end.map(|memory| memory.peak));
        report.figure("rss_bytes_per_lease_peak", "  while resizing", peak);
    }
}

fn title(args: &Args, seed: u64) -> String {
    let threads = args.threads;
    let keys = args.keys();
    let seconds = args.seconds();
    let ttl = millis(args.ttl);
    let pause = millis(args.pause());
    let is_async = args.asynchronous || args.soak;
    let host = if is_async { ", async" } else { "" };
    let mode = args.scenario().map(|mode| format!("{mode:?}{host}: "));
    let is_sqlite = args.resource == Kind::Sqlite;
    format!(
        "{}{threads} threads, {keys} keys, {seconds} s, TTL {ttl} ms, pauses up to {pause} ms, seed {seed}{}{}",
        mode.unwrap_or_default().to_lowercase(),
        if is_sqlite { ", SQLite" } else { "" },
        if args.unfenced { ", UNFENCED" } else { "" },
    )
}

#[cfg(test)]
mod tests;
