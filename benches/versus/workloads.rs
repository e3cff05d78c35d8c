//! The workloads.

mod batches;
mod churn;
mod growth;
mod handoff;
mod held;
mod large;
mod pair;
mod renew;
mod storm;
mod timers;
mod weighing;

use crate::bench::Bench;

/// A name, a description, and the function that runs the wanted rows.
type Workload = (&'static str, &'static str, fn(&mut Bench));

/// The workloads, in their order.
pub(crate) const WORKLOADS: &[Workload] = &[
    ("pair", "acquire and release, few leases held", pair::run),
    ("renew", "renew one lease", renew::run),
    ("held", "a million leases held", held::run),
    ("batch", "16 keys at once", batches::run),
    (
        "growth",
        "keys never seen before, into an empty table",
        growth::run,
    ),
    (
        "churn",
        "keys that never come again, and the memory that they leave",
        churn::run,
    ),
    ("storm", "a million leases due at once", storm::run),
    ("timers", "timers alone, a million pending", timers::run),
    ("handoff", "one key that several wait for", handoff::run),
];
