//! `--shards`: workers use leases on several nodes, while shards move, split and merge, and nodes crash.
//!
//! ```text
//! cluster.rs      the nodes, and the directory by which workers and forwarded calls find them
//! placer.rs       the one thread that changes shards, in the role of a consensus
//! client.rs       one worker: its calls, and the checks of their answers
//! coordinator.rs  the calls of a worker of `--mode transactions`
//! report.rs       the figures at the end
//! ```
//!
//! With `--mode transactions`, the workers are those of `../ranges.rs`, and shards are ranges of keys.
//!
//! Each node has a term of authority, and the shards of a crashed node are opened again only after its term. A crash ends
//! the locks in those shards before their TTL. Every other check holds across it, and a move or a term excuses nothing.

mod client;
mod cluster;
mod coordinator;
mod placer;
mod report;

use std::io::{self, Write};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

use self::client::{Client, KeyChecks};
use self::cluster::Cluster;
use self::coordinator::Coordinator;
use self::placer::Placer;
use self::report::Report;
use super::args::Args;
use super::progress::progress_bar;
use super::ranges::Table;
use super::tally::Tally;

/// Runs the test and prints its report; `Ok(true)` if nothing was violated.
///
/// # Errors
///
/// The errors of writing to `out`, and of building a node.
pub(super) fn run(args: &Args, shards: u32, out: &mut impl Write) -> io::Result<bool> {
    let seed = args.seed.unwrap_or_else(rand::random);
    let cluster = Cluster::new(args, shards, seed).map_err(io::Error::other)?;
    let keys: Vec<_> = (0..args.keys()).map(|_| KeyChecks::default()).collect();
    let mut placer = Placer::new(&cluster, args.keys(), seed);
    let (mut tally, mut carried) = (Tally::new(), 0);
    let stop = AtomicBool::new(false);
    let bar = progress_bar(args);
    let begun = Instant::now();
    let outcome = thread::scope(|scope| {
        let spawn = |index| {
            let client = Client::new(args, &cluster, &keys, index, seed);
            scope.spawn(|| client.work(&stop))
        };
        let transactions = || {
            let coordinator = |owner| Coordinator::new(&cluster, owner, args.ttl);
            (
                Table::new(args).run(seed, coordinator, &|| stop.load(SeqCst)),
                0,
            )
        };
        let workers: Vec<_> = match args.mode {
            Some(_) => vec![scope.spawn(transactions)],
            None => (0..args.threads).map(spawn).collect(),
        };
        let outcome = {
            // Also after a panic, or the scope would wait for ever.
            let _stop = scopeguard::guard((), |()| stop.store(true, SeqCst));
            placer.run(Duration::from_secs(args.seconds()), &bar)
        };
        let have_ended = || workers.iter().all(ScopedJoinHandle::is_finished);
        let outcome = outcome.and_then(|()| placer.serve_until(have_ended));
        for worker in workers {
            let (own, moved) = worker.join().unwrap_or_else(|_| (Tally::panicked(), 0));
            tally.merge(own);
            carried += moved;
        }
        outcome
    });
    bar.finish_and_clear();
    let seconds = begun.elapsed().as_secs_f64();
    let changes = placer.finish(outcome, args.ttl, &mut tally);
    let report = Report::new(args, seed, seconds, changes, carried, tally);
    if args.json {
        serde_json::to_writer(&mut *out, &report)?;
        writeln!(out)?;
    } else {
        report.print(out)?;
    }
    Ok(report.passed)
}
