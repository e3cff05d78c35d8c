//! The cost of one more range, position, waiter or upgrade among 100,000, over its cost among
//! 1,000.
//!
//! Each operation is undone at once, so the crowd keeps its size.

use std::time::Instant;

use parking_lot::Mutex;
use tenure::{LockManager, Mode};
use tenure_harness::crowds::{CASES, Case, held, scattered};
use tenure_harness::measure::{Lane, Meter};
use tenure_harness::nodes::{OWNER, TTL};
use tenure_harness::plan::{Pace, Plan};
use tenure_harness::table::{Table, Target};
use tenure_harness::turns::quantile;

pub(crate) fn run(plan: &Plan) {
    let columns = ["1,000, ns", "100,000, ns", "multiple"];
    let mut table = Table::new(
        plan,
        "one more among 100,000, against among 1,000",
        &columns,
    );
    for (name, case) in CASES {
        if table.wants(name) {
            let sizes = plan.size([1_000, 100_000], [10, 100]);
            let managers = sizes.map(|size| (LockManager::new(), size));
            let lanes = managers
                .each_ref()
                .map(|(locks, size)| lane(case, locks, *size));
            let figures = plan.compare(name, &lanes, 1, Pace::millis(21, 4));
            table.print(name, &figures, Target::AtMost(3.0));
        }
    }
    let mut table = Table::new(plan, "one transaction", &["ms"]);
    let name = "4,000 ranges, and the commit";
    if table.wants(name) {
        table.print(name, &[many_ranges(plan)], Target::None);
    }
}

fn lane(case: Case, locks: &LockManager, size: u64) -> Lane<'_> {
    let operation = Mutex::new(case(locks, size));
    Lane::tenure(move |seat| {
        let (mut numbers, mut operation) = (seat.numbers(), operation.lock());
        seat.measure(move || operation((numbers.draw() >> 32) % size))
    })
}

/// The milliseconds of a transaction of many ranges: the median of a few runs.
fn many_ranges(plan: &Plan) -> f64 {
    let (locks, count) = (LockManager::new(), plan.size(4_000, 40));
    let space = locks.space("ranges");
    let run = |_| {
        let start = Instant::now();
        let mut transaction = locks.transaction(OWNER, TTL);
        for done in 0..count {
            let granted =
                transaction.lock_range(&space, held(scattered(done, count)), Mode::Exclusive);
            granted.wait().expect("a free range");
        }
        transaction.commit().expect("no lock was lost");
        start.elapsed().as_secs_f64() * 1e3
    };
    quantile(&(0..plan.rounds(9)).map(run).collect::<Vec<_>>(), 0.5)
}
