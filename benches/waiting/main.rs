//! The time of a hand-over between waiting threads and tasks, and of a grant with each kind of
//! reservation.
//!
//! See [`tenure_harness::hand_over`]. Ratios are to the first contender of a table.

mod reservations;

use std::time::Duration;

use clap::Parser;
use tenure_harness::hand_over::{HAND_OVERS, P50, P99, TURNS, tasks, threads};
use tenure_harness::measure::NS;
use tenure_harness::plan::{Pace, Plan};
use tenure_harness::table::{Table, Target};
use tenure_harness::turns::{Trial, take_turns};

fn main() {
    let plan = &Plan::parse().of_bench();
    // Hand-overs are slow, and their latencies need a sample.
    let slice = Duration::from_millis(plan.size(25, 1));
    for hold in [Duration::ZERO, Duration::from_micros(20)] {
        for threads in [2, 4] {
            let trials = threads::trials(threads::Case { threads, hold }, slice);
            hand_overs(
                plan,
                &format!("{threads} threads, held for {hold:?}"),
                trials,
            );
        }
    }
    for (threads, workers) in [(2, "2 threads"), (0, "1 thread")] {
        let runtime = tasks::runtime(threads);
        for count in [2, 16] {
            let trials = tasks::trials(&runtime, count, slice);
            hand_overs(plan, &format!("{count} tasks on {workers}"), trials);
        }
    }
    let name = "reservations, pair";
    if plan.wants(name) {
        let tracks = plan.measure(name, &reservations::lanes(), 1, Pace::millis(201, 3));
        let mut table = Table::new(plan, name, &["ns", "ratio"]);
        for track in &tracks {
            table.print(track.name, &tracks[0].beside(track, NS)[1..], Target::None);
        }
    }
    plan.finish();
}

fn hand_overs(plan: &Plan, name: &str, trials: Vec<Trial<'_>>) {
    if !plan.wants(name) {
        return;
    }
    let tracks = take_turns(trials, plan.rounds(61));
    let columns = [
        "p50, us",
        "p99, us",
        "hand-offs/s",
        "turns/s",
        "p50 ratio",
        "rate ratio",
    ];
    let mut table = Table::new(plan, name, &columns);
    for track in &tracks {
        let medians = [P50, P99, HAND_OVERS, TURNS].map(|metric| track.median(metric));
        let ratios = [P50, HAND_OVERS].map(|metric| track.ratio(&tracks[0], metric));
        table.print(track.name, &[&medians[..], &ratios].concat(), Target::None);
    }
}
