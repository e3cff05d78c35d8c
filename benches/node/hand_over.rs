//! The median time from a release until the next task runs with the lock, beside Tokio's
//! `Semaphore`.
//!
//! See [`tenure_harness::hand_over`].

use std::time::Duration;

use tenure_harness::hand_over::{P50, tasks};
use tenure_harness::plan::Plan;
use tenure_harness::table::{Table, Target};
use tenure_harness::turns::take_turns;

pub(crate) fn run(plan: &Plan) {
    let slice = Duration::from_millis(plan.size(10, 2));
    let columns = ["tenure, ns", "Tokio, ns", "multiple"];
    let mut table = Table::new(plan, "hand-over between tasks", &columns);
    for (workers, runtime) in [(0, "the current thread"), (2, "2 workers")] {
        for count in [2, 16] {
            let name = format!("{count} tasks on {runtime}");
            if table.wants(&name) {
                let runtime = tasks::runtime(workers);
                let tracks = take_turns(tasks::trials(&runtime, count, slice), plan.rounds(21));
                let [tokio, tenure, multiple] = tracks[1].beside(&tracks[0], P50);
                table.print(
                    &name,
                    &[tenure * 1e3, tokio * 1e3, multiple],
                    Target::AtMost(2.0),
                );
            }
        }
    }
}
