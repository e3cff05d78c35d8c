//! The cost of one more range, position, waiter or upgrade among 100,000, over its cost among 1,000.
//!
//! Each operation is undone at once, so the crowd keeps its size. A row that exceeds a time limit is printed as too slow.

mod cases;
mod crowd;

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tenure::{LockManager, Mode};
use tenure_benches::measure::statistics::quantile;
use tenure_benches::measure::{Budget, Kind, Lane, interleave};

use crate::nodes::{Numbers, OWNER, TTL};
use crate::plan::{Plan, Table, Target};
use crate::rounds::Calm;
use cases::{CASES, Case};
use crowd::{Limit, TooSlow};

const LEVEL: Target = Target::AtMost(3.0);
const PATIENCE: Duration = Duration::from_secs(3);

pub(crate) fn run(plan: &Plan) {
    let columns = ["1,000, ns", "100,000, ns", "multiple"];
    let mut table = Table::new(plan, "one more among 100,000, against among 1,000", columns);
    for (name, case) in CASES {
        if table.wants(name) {
            match compare(plan, name, case) {
                Ok(figures) => table.print(name, &figures, LEVEL),
                Err(reason) => table.print_failure(name, &reason.to_string(), LEVEL),
            }
        }
    }
    let mut table = Table::new(plan, "one transaction", ["", "", "ms"]);
    let name = "4,000 ranges, and the commit";
    if table.wants(name) {
        match many_ranges(if plan.test { 40 } else { 4_000 }) {
            Ok(millis) => table.print(name, &[millis], Target::None),
            Err(reason) => table.print_failure(name, &reason.to_string(), Target::None),
        }
    }
}

/// The nanoseconds in the small crowd and in the large one, and their ratio.
fn compare(plan: &Plan, name: &str, case: Case) -> Result<[f64; 3], TooSlow> {
    const ROUNDS: u64 = 21;
    /// A round repeats a slow operation about so often: to warm up, and after a disturbance.
    const CALLS_IN_A_ROUND: u32 = 6;
    let sizes = if plan.test {
        [10, 100]
    } else {
        [1_000, 100_000]
    };
    let managers = sizes.map(|_| LockManager::new());
    let (mut lanes, mut slowest) = (vec![], Duration::from_nanos(1));
    for (locks, size) in managers.iter().zip(sizes) {
        let mut operation = case(locks, size)?;
        let start = Instant::now();
        assert!(operation(0), "{name}: the first call has failed");
        slowest = slowest.max(start.elapsed());
        let operation = Mutex::new(operation);
        lanes.push(Lane {
            name: "tenure",
            kind: Kind::Tenure,
            run: Box::new(move |seat| {
                let mut numbers = Numbers::new(seat.thread, seat.round);
                let mut operation = operation.lock();
                seat.measure(move || operation((numbers.draw() >> 32) % size))
            }),
        });
    }
    let affordable = Limit::LENGTH.as_nanos() / (slowest * CALLS_IN_A_ROUND).as_nanos();
    let (rounds, budget) = match affordable {
        _ if plan.test => (1, Budget::Operations(10)),
        0 => return Err(TooSlow::Operation(slowest)),
        rounds => (
            ROUNDS.min(rounds as u64),
            Budget::Time(Duration::from_millis(4)),
        ),
    };
    let tracks = interleave(&lanes, 1, rounds, budget);
    Ok(Calm::new(name, &tracks).compare(&tracks[0], &tracks[1]))
}

/// The milliseconds of a transaction of so many ranges: the median of a few runs.
fn many_ranges(count: u64) -> Result<f64, TooSlow> {
    const RUNS: usize = 9;
    let locks = LockManager::new();
    let space = locks.space("ranges");
    let (limit, mut millis) = (Limit::start(), vec![]);
    while millis.len() < RUNS && !limit.is_over() {
        let (start, own_limit) = (Instant::now(), Limit::start());
        let mut transaction = locks.transaction(OWNER, TTL);
        for done in 0..count {
            own_limit.check(done)?;
            let range = cases::held(cases::scattered(done, count));
            let granted = transaction
                .lock_range(&space, range, Mode::Exclusive)
                .wait();
            granted.expect("a free range");
        }
        transaction.commit().expect("no lock was lost");
        millis.push(start.elapsed().as_secs_f64() * 1e3);
    }
    Ok(quantile(&millis, 0.5))
}
