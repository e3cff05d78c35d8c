//! The figures at the end, as a table or as JSON.

use std::io::{self, Write};
use std::time::Duration;

use comfy_table::Table;
use serde::Serialize;

use super::args::{Args, Kind};
use super::lives::Ledger;
use crate::stress::report::{BAD, GOOD, millis, ratio, table};

/// The figures of a run. `--json` prints them all, by these names.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    /// The backend of the reservation.
    reservation: Kind,
    /// The value of `--rounds`.
    rounds: u64,
    /// The seed of the moments of the kills.
    seed: u64,
    /// The number of tokens in a block.
    block: u64,
    /// The number of distinct keys.
    keys: u64,
    /// The value of `--crowd`.
    crowd: u64,
    /// The number of threads that grant.
    threads: u64,

    /// Kills after which the next process was started.
    restarts: u64,
    /// Processes that were killed before their first grant.
    kills_before_a_grant: u64,
    /// Leases granted by all processes.
    grants: u64,
    /// Lines that a kill truncated. They are not checked.
    torn_lines: u64,
    /// Tokens that were reserved and never granted, on average from one process to the next.
    tokens_skipped_mean: f64,
    /// The most of these.
    tokens_skipped_max: u64,
    /// Milliseconds from the start of a process to its first grant: the median.
    first_grant_ms_median: f64,
    /// The longest of these.
    first_grant_ms_max: f64,
    /// The length of the run in seconds.
    seconds: f64,

    /// Grants with a token that was not above every earlier token of the key, and blocks that began
    /// at or below a token that was granted already.
    token_regressions: u64,
    /// Processes that ended by themselves, did not grant in time, or printed an unknown line.
    unexpected_errors: u64,
    /// Processes that granted and did not print their first block.
    unbegun_lives: u64,
    /// The most leases of the crowd that were held at once.
    crowd_taken: u64,
    /// The fewest buckets that the table had.
    fewest_buckets: u64,
    /// The most buckets that the table had.
    most_buckets: u64,
    /// The first violations, in words.
    violations: Vec<String>,
    /// The verdict: nothing was violated, and leases were granted. Exit code 0 says the same.
    pub(super) passed: bool,
}

impl Report {
    pub(super) fn new(args: &Args, seed: u64, mut ledger: Ledger, took: Duration) -> Self {
        ledger.first_grants.sort_unstable();
        let first_grants = &ledger.first_grants;
        let median = first_grants.get(first_grants.len() / 2);
        let buckets = ledger.buckets.unwrap_or_default();
        let skipped: u64 = ledger.skipped.iter().sum();
        Self {
            reservation: args.shard.reservation,
            rounds: args.rounds,
            seed,
            block: args.shard.block.get(),
            keys: args.shard.keys,
            crowd: args.shard.crowd,
            threads: args.shard.threads,
            restarts: ledger.lives.saturating_sub(1),
            kills_before_a_grant: ledger.barren_lives,
            grants: ledger.grants,
            torn_lines: ledger.torn_lines,
            tokens_skipped_mean: ratio(skipped, ledger.skipped.len() as u64),
            tokens_skipped_max: ledger.skipped.iter().max().copied().unwrap_or(0),
            first_grant_ms_median: millis(median.copied().unwrap_or_default()),
            first_grant_ms_max: millis(first_grants.last().copied().unwrap_or_default()),
            seconds: took.as_secs_f64(),
            token_regressions: ledger.token_regressions,
            unexpected_errors: ledger.unexpected_errors,
            unbegun_lives: ledger.unbegun_lives,
            crowd_taken: ledger.crowd,
            fewest_buckets: buckets.0,
            most_buckets: buckets.1,
            // A run without a grant proves nothing, and one without a crowd nothing about a table
            // that grows.
            passed: ledger.is_clean()
                && ledger.unbegun_lives == 0
                && ledger.grants > 0
                && (args.shard.crowd == 0 || ledger.crowd > 0),
            violations: ledger.details,
        }
    }

    /// Prints the figures and the verdict as text.
    pub(super) fn print(&self, out: &mut impl Write) -> io::Result<()> {
        writeln!(
            out,
            "{}: {} threads, {} keys, blocks of {}, seed {}, {:.1} s",
            format!("{:?}", self.reservation).to_lowercase(),
            self.threads,
            self.keys,
            self.block,
            self.seed,
            self.seconds,
        )?;
        writeln!(out, "{}", self.work())?;
        let mut checks = table(&["violation", ""]);
        checks.add_row(["token regression", &self.token_regressions.to_string()]);
        checks.add_row(["unexpected error", &self.unexpected_errors.to_string()]);
        checks.add_row([
            "a life that did not print its block",
            &self.unbegun_lives.to_string(),
        ]);
        writeln!(out, "{checks}")?;
        for violation in &self.violations {
            writeln!(out, "{violation}")?;
        }
        match self.passed {
            true => writeln!(out, "{GOOD}Nothing was violated.{GOOD:#}"),
            false if self.grants == 0 => {
                writeln!(out, "{BAD}Nothing was granted: this shows nothing.{BAD:#}")
            }
            false if self.is_clean() && self.crowd > 0 && self.crowd_taken == 0 => writeln!(
                out,
                "{BAD}No process lived long enough to take a crowd of {} leases, so the table has not grown. \
                 Try a release build, or a smaller --crowd.{BAD:#}",
                self.crowd
            ),
            false => writeln!(out, "{BAD}VIOLATED: see above.{BAD:#}"),
        }
    }

    fn is_clean(&self) -> bool {
        self.token_regressions + self.unexpected_errors + self.unbegun_lives == 0
    }

    fn work(&self) -> Table {
        let mut table = table(&["what happened", ""]);
        let mut row = |name: &str, value: String| {
            table.add_row([name.to_owned(), value]);
        };
        row("killed, and started again", self.restarts.to_string());
        row(
            "  killed before a grant",
            self.kills_before_a_grant.to_string(),
        );
        row("leases granted", self.grants.to_string());
        row("lines cut off", self.torn_lines.to_string());
        row("leases of a crowd, at most", self.crowd_taken.to_string());
        row(
            "buckets of the table",
            format!("{} to {}", self.fewest_buckets, self.most_buckets),
        );
        row(
            "tokens skipped, mean",
            format!("{:.1}", self.tokens_skipped_mean),
        );
        row("  at most", self.tokens_skipped_max.to_string());
        row(
            "start to first grant, median",
            format!("{:.2} ms", self.first_grant_ms_median),
        );
        row("  at most", format!("{:.2} ms", self.first_grant_ms_max));
        table
    }
}

#[cfg(test)]
mod tests;
