//! Operations while a million other leases are held, and the memory of those.

use super::large::row;
use super::weighing::Weighing;
use crate::bench::Bench;
use crate::field::{Condition, field, lanes};
use crate::floors;
use crate::keys::Spread;
use crate::tasks::{Task, Universe};
use crate::weights::{Load, Weight};

pub(crate) fn run(bench: &mut Bench) {
    let held = bench.options.size(1_000_000);
    let of = |first| Universe {
        first,
        keys: held,
        spread: Spread::Uniform,
        parts: 1,
    };
    let (kept, others) = (of(1), of(held + 1));
    let cases = [
        (
            "held/1M/pair",
            "acquire and release another key",
            Task::Pair(others),
        ),
        (
            "held/1M/refused",
            "ask for a key that is held",
            Task::Refused(kept),
        ),
        (
            "held/1M/renew by key",
            "renew one of the leases by key and token",
            Task::RenewByKey(kept),
        ),
    ];
    let weighing = Weighing(Load::Held { leases: held }, |Weight { end, .. }| {
        let each = |metric, bytes: u64| (metric, bytes as f64 / held as f64);
        let resident = end
            .resident
            .map(|bytes| each("resident_bytes_per_lease", bytes));
        let allocated = each("allocated_bytes_per_lease", end.allocated);
        resident.into_iter().chain([allocated]).collect()
    });
    row(bench, "held/1M/memory", "a lease that is held", &weighing);
    if !cases.iter().any(|(name, ..)| bench.wants(name)) {
        return;
    }
    let condition = Condition {
        seen: held + 1..2 * held + 1,
        held: 1..held + 1,
    };
    let entrants = field(&bench.options, &condition);
    for (name, operation, task) in cases {
        if bench.wants(name) {
            let mut lanes = lanes(&entrants, task);
            lanes.extend(floors::random(held));
            bench.slices(name, operation, 1, &lanes);
        }
    }
}
