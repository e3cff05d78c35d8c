//! Renewals of one lease by its holder, and the cost of the clocks and of a compare-and-swap.

use crate::bench::Bench;
use crate::field::{Condition, field, lanes};
use crate::floors;
use crate::tasks::Task;

pub(crate) fn run(bench: &mut Bench) {
    let cases = [
        ("renew/guard", "renew a lease for the same TTL", Task::Renew),
        (
            "renew/guard, later",
            "renew a lease to a later deadline",
            Task::RenewLater,
        ),
    ];
    for (name, operation, task) in cases {
        if !bench.wants(name) {
            continue;
        }
        let entrants = field(&bench.options, &Condition::default());
        let mut lanes = lanes(&entrants, task);
        lanes.push(floors::one_cas());
        lanes.extend(floors::readings());
        bench.slices(name, operation, 1, &lanes);
    }
}
