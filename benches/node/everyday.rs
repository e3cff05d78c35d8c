//! The everyday calls, uncontended, on a manager and on the shards of a node, each beside its
//! baseline.

mod baselines;

use tenure::{LockManager, Node};
use tenure_harness::calls::{Call, Locks};
use tenure_harness::measure::Lane;
use tenure_harness::plan::{Pace, Plan};
use tenure_harness::table::Target::AtLeast;
use tenure_harness::table::{Table, Target};
use tenure_harness::turns::geometric_mean;

/// A name, a call, and the target for the baseline's time over that of `tenure`.
type Row = (&'static str, Call, Target);

/// The rows of the geometric mean.
const HEADLINE: [Row; 18] = [
    ("try_acquire, integer key", Call::TryAcquire, AtLeast(1.8)),
    ("text key of 12 bytes", Call::Text(12), AtLeast(1.3)),
    ("text key of 40 bytes", Call::Text(40), AtLeast(1.3)),
    ("text key of 120 bytes", Call::Text(120), AtLeast(1.3)),
    ("acquire().wait()", Call::Wait, AtLeast(1.3)),
    ("transaction of 10, lock()", Call::Lock(10), AtLeast(1.2)),
    (
        "transaction of 10, try_lock",
        Call::TryLock(10),
        AtLeast(1.2),
    ),
    ("acquire_all of 4", Call::AcquireAll, AtLeast(1.0)),
    (
        "IX beside 64 others, and 3 rows",
        Call::Intention,
        AtLeast(0.8),
    ),
    ("key (u32, u64), a tuple", Call::Tuple, AtLeast(1.2)),
    ("key of 16 bytes, a slice", Call::Bytes, AtLeast(1.2)),
    ("100 leases held", Call::Outstanding(100), AtLeast(1.1)),
    (
        "10,000 leases held",
        Call::Outstanding(10_000),
        AtLeast(1.1),
    ),
    (
        "max_keys or max_leases_per_shard",
        Call::Limited,
        AtLeast(1.1),
    ),
    ("reentrant, first entry", Call::Reentrant, AtLeast(1.0)),
    ("auto_renew", Call::AutoRenew, AtLeast(0.5)),
    ("introspection", Call::Introspection, AtLeast(0.6)),
    (
        "session of 7 S and 3 X; baseline: lock-db",
        Call::Session,
        AtLeast(2.0),
    ),
];

const COLUMNS: [&str; 3] = ["tenure, ns", "baseline, ns", "ratio"];

const MEAN: Target = AtLeast(1.2);

/// Other forms of the calls above. They don't count for the mean.
const VARIANTS: [Row; 4] = [
    ("acquire().await", Call::Await, AtLeast(1.3)),
    ("acquire().wait_timeout()", Call::WaitTimeout, AtLeast(1.3)),
    ("key (u32, u64) as a RowKey", Call::Row, AtLeast(1.2)),
    ("key of 16 bytes, an array", Call::Array, AtLeast(1.2)),
];

/// Transactions of other sizes. No two threads ask for the same key.
const SIZES: [Row; 3] = [
    ("2 locks", Call::Lock(2), Target::None),
    ("10 locks", Call::Lock(10), Target::None),
    ("100 locks", Call::Lock(100), AtLeast(0.8)),
];

pub(crate) fn run(plan: &Plan) {
    headline::<LockManager, false>(plan, "everyday, manager");
    headline::<Node, true>(plan, "everyday, shards");
    for (threads, label) in [(1, "1 thread"), (2, "2 threads")] {
        let name = format!("transactions by size, {label}");
        let mut table = Table::new(plan, &name, &COLUMNS);
        compare::<LockManager, false>(plan, &mut table, &SIZES, threads);
    }
}

fn headline<L: Locks + 'static, const SHARDED: bool>(plan: &Plan, name: &str) {
    let mut table = Table::new(plan, name, &COLUMNS);
    let ratios = compare::<L, SHARDED>(plan, &mut table, &HEADLINE, 1);
    if ratios.len() == HEADLINE.len() {
        let name = format!("geometric mean of these {}", ratios.len());
        table.print(&name, &[geometric_mean(ratios.into_iter())], MEAN);
    }
    compare::<L, SHARDED>(plan, &mut table, &VARIANTS, 1);
}

/// Measures and prints the rows that are wanted, and returns their ratios.
fn compare<L: Locks + 'static, const SHARDED: bool>(
    plan: &Plan,
    table: &mut Table<'_>,
    rows: &[Row],
    threads: u64,
) -> Vec<f64> {
    let mut ratios = vec![];
    for &(name, call, target) in rows {
        if !table.wants(name) {
            continue;
        }
        let locks: L = call.build(LockManager::builder());
        let tenure = Lane::tenure(move |seat| call.repeat(&locks, seat));
        let lanes = [tenure, baselines::lane::<SHARDED>(call)];
        let figures = plan.compare(name, &lanes, threads, Pace::BRIEF);
        table.print(name, &figures, target);
        ratios.push(figures[2]);
    }
    ratios
}
