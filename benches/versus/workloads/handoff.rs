//! Taking turns on one key: how long it takes from a release until the next holder runs.
//!
//! See [`tenure_harness::hand_over`]. Threads release as soon as another wants the lock.

use std::time::Duration;

use tenure_harness::hand_over::{tasks, threads};
use tenure_harness::turns::{Kind, Trial};

use crate::bench::Bench;

pub(crate) fn run(bench: &mut Bench) {
    for (name, threads) in [("handoff/threads/2", 2), ("handoff/threads/4", 4)] {
        row(bench, name, |slice| threads::trials(threads, slice));
    }
    for (name, count) in [("handoff/tasks/2", 2), ("handoff/tasks/16", 16)] {
        let runtime = tasks::runtime(2);
        row(bench, name, |slice| tasks::trials(&runtime, count, slice));
    }
    for (name, count) in [("handoff/permits/2", 2), ("handoff/permits/16", 16)] {
        let runtime = tasks::runtime(2);
        row(bench, name, |slice| {
            tasks::weighted_trials(&runtime, count, slice)
        });
    }
}

/// `trials` makes the contenders, with slices of that length.
fn row<'t>(bench: &mut Bench, name: &str, trials: impl Fn(Duration) -> Vec<Trial<'t>>) {
    if !bench.wants(name) {
        return;
    }
    let options = &bench.options;
    let wanted = |slice| {
        let wants = |trial: &Trial<'_>| trial.kind == Kind::Tenure || options.wants(trial.name);
        trials(slice).into_iter().filter(wants)
    };
    // Latencies need a sample: no more rounds than have that.
    let rounds = options.rounds().min(15);
    let turns = rounds as f64 * wanted(Duration::ZERO).count() as f64;
    let seconds = if options.test {
        0.002
    } else {
        options.seconds / turns
    };
    let trials = wanted(Duration::from_secs_f64(seconds)).collect();
    let operation = "release a key that another waits for, until that one runs";
    bench.trials(name, operation, rounds, trials);
}
