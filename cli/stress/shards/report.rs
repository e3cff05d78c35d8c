//! The figures at the end of a run with shards, as a table or as JSON.

use std::collections::BTreeMap;
use std::io::{self, Write};

use serde::Serialize;

use super::cluster::NODES;
use super::placer::Changes;
use crate::stress::args::{Args, Scenario};
use crate::stress::report::{BAD, GOOD, millis, shows_something, table};
use crate::stress::tally::Tally;

/// `--json` prints all fields, by these names.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    mode: Option<Scenario>,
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
    /// The further counts of `--mode transactions`.
    #[serde(flatten)]
    of_transactions: BTreeMap<&'static str, u64>,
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
            mode: args.mode,
            shards: args.shards,
            nodes: NODES,
            threads: args.threads,
            keys: args.keys(),
            seconds,
            seed,
            ttl_ms: millis(args.ttl),
            pause_ms: millis(args.pause()),
            passed: violations == 0 && shows_something(args.mode, &counts),
            violations,
            details: tally.details,
            changes,
            confirmed_after_a_move: confirmed_after_a_move + counts.followed_locks,
            grants: counts.grants,
            refusals: counts.refusals,
            renewals: counts.renewals,
            releases: counts.releases,
            late_releases: counts.late_releases,
            pauses: counts.pauses,
            commits: counts.commits,
            aborts: counts.aborts,
            of_transactions: args
                .mode
                .iter()
                .flat_map(|_| counts.of_transactions())
                .collect(),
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
        let rows = [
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
        ];
        let rows = rows.into_iter().chain(self.of_transactions.clone());
        for (name, count) in rows.chain([("violations", self.violations)]) {
            figures.add_row([name.replace('_', " "), count.to_string()]);
        }
        writeln!(out, "{figures}")?;
        for detail in &self.details {
            writeln!(out, "{BAD}{detail}{BAD:#}")?;
        }
        let (style, verdict) = match (self.passed, self.violations) {
            (true, _) => (GOOD, "Nothing was violated."),
            (false, 0) => (
                BAD,
                "Nothing was granted or committed, so the run shows nothing.",
            ),
            (false, _) => (BAD, "VIOLATED: see above."),
        };
        writeln!(out, "{style}{verdict}{style:#}")
    }
}
