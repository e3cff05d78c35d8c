//! `--shards`: workers use leases on several nodes, while shards move, split and merge, and nodes
//! crash.
//!
//! ```text
//! cluster.rs      the nodes, and the directory by which workers and their client find them
//! placer.rs       the one thread that changes shards, in the role of a consensus
//! leases.rs       the way of leases, sessions and transactions on one node at a time
//! coordinator.rs  the calls of `../ranges.rs` across nodes, for `--mode transactions`
//! ```
//!
//! With `--mode transactions`, shards are ranges of keys.
//!
//! Each node has an authority lease, and the shards of a crashed node are opened again only after
//! its end. A crash ends the locks in those shards before their TTL. Every other check holds across
//! it, and a move excuses nothing.

mod cluster;
mod coordinator;
mod leases;
mod placer;

use std::io;

use std::time::{Duration, Instant};

use self::cluster::{Cluster, NODES};
use self::coordinator::Coordinator;
use self::leases::Leases;
use self::placer::Placer;
use super::args::Args;
use super::checker::{self, resource};
use super::progress::progress_bar;
use super::ranges::Table;
use super::report::{OF_LEASES, OF_TRANSACTIONS, Report};
use super::tally::{Count, Tally};
use super::worker::hosts;
use super::worker::{Control, Worker};

const OF_SHARDS: &[Count] = &[
    Count::Moves,
    Count::MovedLeases,
    Count::ConfirmedAfterMove,
    Count::CalledOffMoves,
    Count::RefusedExports,
    Count::Splits,
    Count::Merges,
    Count::RaisedEpochs,
    Count::NodeCrashes,
];

/// Runs the test.
///
/// # Errors
///
/// The errors of building a node.
pub(super) fn run(args: &Args, shards: u32) -> io::Result<Report> {
    let control = Control::new(args);
    let cluster = Cluster::new(args, shards, control.seed).map_err(io::Error::other)?;
    let (jobs, checked) = if args.mode.is_some() {
        let table = Table::new(args, cluster);
        let coordinator = |owner| Coordinator::new(cluster, owner, args.ttl);
        let jobs = table.jobs(control, 0, coordinator);
        (jobs, vec![table.keys, table.positions])
    } else {
        let keys = checker::keys("key", args.keys(), resource::in_memory(true, args.keys()));
        let job = |index| hosts::job(Worker::new(control, index).run(Leases::new(cluster, keys)));
        ((0..args.threads).map(job).collect(), vec![keys])
    };
    let keys = checked[0];
    let mut placer = Placer::new(cluster, checked, control.seed);
    let bar = progress_bar(args);
    let begun = Instant::now();
    let workers = hosts::start(jobs, args.threads);
    let outcome = placer.run(Duration::from_secs(args.seconds()), &bar);
    control.stop();
    let outcome = outcome.and_then(|()| placer.serve_until(|| workers.is_finished()));
    let ending = workers.join();
    bar.finish_and_clear();
    let seconds = begun.elapsed().as_secs_f64();
    let mut tally = placer.finish(outcome, args.ttl);
    tally.merge(ending);
    checker::count_lost_writes(keys, &mut tally);
    Ok(report(args, control.seed, seconds, tally))
}

fn report(args: &Args, seed: u64, seconds: f64, tally: Tally) -> Report {
    let title = format!(
        "{} shards on {NODES} nodes, {} threads, {} keys, {seconds:.1} s, seed {seed}",
        args.shards.unwrap_or_default(),
        args.threads,
        args.keys()
    );
    let violations = tally.violations() + tally[Count::LostWrites];
    let mut report = Report::new(args, title, tally);
    report.details_key = "details";
    report.options(args, seed);
    report.column("shards", args.shards);
    report.column("nodes", NODES);
    report.column("seconds", seconds);
    report.counts(OF_SHARDS, true);
    report.counts(OF_LEASES, true);
    report.counts(&[Count::Commits, Count::Aborts], true);
    if args.mode.is_some() {
        report.counts(OF_TRANSACTIONS, true);
    }
    report.figure("violations", "violations", violations);
    report.end_table("what happened");
    report
}
