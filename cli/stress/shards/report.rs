//! The figures at the end of a run with shards, as a table or as JSON.

use std::io::{self, Write};

use serde::Serialize;

use super::cluster::NODES;
use super::placer::Changes;
use crate::stress::args::Args;
use crate::stress::report::{BAD, GOOD, millis, table};
use crate::stress::tally::Tally;

/// `--json` prints all fields, by these names.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    shards: Option<u32>,
    nodes: usize,
    threads: u32,
    keys: u32,
    seconds: f64,
    seed: u64,
    ttl_ms: f64,
    pause_ms: f64,
    pub(super) passed: bool,
    violations: u64,
    /// The first few violations in words.
    details: Vec<String>,
    #[serde(flatten)]
    changes: Changes,
    confirmed_after_a_move: u64,
    grants: u64,
    refusals: u64,
    renewals: u64,
    releases: u64,
    late_releases: u64,
    pauses: u64,
    commits: u64,
    aborts: u64,
}

impl Report {
    pub(super) fn new(
        args: &Args,
        seed: u64,
        seconds: f64,
        changes: Changes,
        confirmed_after_a_move: u64,
        tally: Tally,
    ) -> Self {
        let (counts, violations) = (tally.counts, tally.violations());
        Self {
            shards: args.shards,
            nodes: NODES,
            threads: args.threads,
            keys: args.keys(),
            seconds,
            seed,
            ttl_ms: millis(args.ttl),
            pause_ms: millis(args.pause()),
            passed: violations == 0 && counts.grants > 0,
            violations,
            details: tally.details,
            changes,
            confirmed_after_a_move,
            grants: counts.grants,
            refusals: counts.refusals,
            renewals: counts.renewals,
            releases: counts.releases,
            late_releases: counts.late_releases,
            pauses: counts.pauses,
            commits: counts.commits,
            aborts: counts.aborts,
        }
    }

    pub(super) fn print(&self, out: &mut impl Write) -> io::Result<()> {
        writeln!(
            out,
            "{} shards on {NODES} nodes, {} threads, {} keys, {:.1} s, seed {}",
            self.shards.unwrap_or_default(),
            self.threads,
            self.keys,
            self.seconds,
            self.seed
        )?;
        let mut figures = table(&["", "count"]);
        for (name, count) in [
            ("moves", self.changes.moves),
            ("leases that moved", self.changes.moved_leases),
            ("confirmed after a move", self.confirmed_after_a_move),
            ("moves called off", self.changes.called_off_moves),
            ("bad exports refused", self.changes.refused_exports),
            ("splits", self.changes.splits),
            ("merges", self.changes.merges),
            ("epochs raised", self.changes.raised_epochs),
            ("crashes of a node", self.changes.crashes),
            ("grants", self.grants),
            ("refusals", self.refusals),
            ("renewals", self.renewals),
            ("releases", self.releases),
            ("late releases", self.late_releases),
            ("pauses", self.pauses),
            ("commits", self.commits),
            ("aborts", self.aborts),
            ("violations", self.violations),
        ] {
            figures.add_row([name.to_owned(), count.to_string()]);
        }
        writeln!(out, "{figures}")?;
        for detail in &self.details {
            writeln!(out, "{BAD}{detail}{BAD:#}")?;
        }
        let (style, verdict) = match (self.passed, self.violations) {
            (true, _) => (GOOD, "Nothing was violated."),
            (false, 0) => (BAD, "No lease was granted, so the run shows nothing."),
            (false, _) => (BAD, "VIOLATED: see above."),
        };
        writeln!(out, "{style}{verdict}{style:#}")
    }
}
