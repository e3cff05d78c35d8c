//! The median time from a release until the next task runs with the lock, beside Tokio's `Semaphore`.
//!
//! See [`tenure_benches::turns`].

use std::time::Duration;

use tenure_benches::measure::statistics::quantile;
use tenure_benches::turns::{interleave, tasks};

use crate::plan::{Plan, Table, Target};

pub(crate) fn run(plan: &Plan) {
    let (rounds, slice) = if plan.test { (1, 2) } else { (21, 10) };
    let columns = ["tenure, ns", "Tokio, ns", "multiple"];
    let mut table = Table::new(plan, "hand-over between tasks", columns);
    for (workers, runtime) in [(0, "the current thread"), (2, "2 workers")] {
        for count in [2, 16] {
            let name = format!("{count} tasks on {runtime}");
            if !table.wants(&name) {
                continue;
            }
            let runtime = tasks::runtime(workers);
            let lanes = tasks::lanes(&runtime, count);
            let tracks = interleave(&lanes, rounds, Duration::from_millis(slice));
            let median = |figure: fn(f64, f64) -> f64| {
                let rounds = tracks[0].outcomes.iter().zip(&tracks[1].outcomes);
                let figures = rounds.map(|(tenure, tokio)| figure(tenure.median, tokio.median));
                // A round without a hand-over has no latency.
                let figures: Vec<f64> = figures.filter(|figure| figure.is_finite()).collect();
                quantile(&figures, 0.5)
            };
            let figures = [
                median(|tenure, _| tenure),
                median(|_, tokio| tokio),
                median(|tenure, tokio| tenure / tokio),
            ];
            table.print(&name, &figures, Target::AtMost(2.0));
        }
    }
}
