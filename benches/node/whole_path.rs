//! The whole path of a client's transaction, beside a hand-written service.

use std::sync::Mutex;

use tenure::Node;
use tenure_harness::baseline::Baseline;
use tenure_harness::baseline::replicated::{self, Locks};
use tenure_harness::measure::{Lane, NS, Seat};
use tenure_harness::plan::{Pace, Plan};
use tenure_harness::table::{Table, Target};
use tenure_harness::turns::Kind;
use tenure_harness::whole_path::{Batches, Service, Shape, TASKS};

const PACE: Pace = Pace::millis(21, 20);
const BASELINE: &str = "the baseline";
const FLOOR: &str = "the baseline on tenure's table";

pub(crate) fn run(plan: &Plan) {
    beside_the_baseline(plan, 1, "whole path, 1 thread");
    beside_the_baseline(plan, 2, "whole path, 2 threads");
    by_shape(plan);
    bytes(plan);
}

/// Each thread runs a client of its own, and serves its requests on the same three servers.
fn beside_the_baseline(plan: &Plan, threads: u64, name: &str) {
    let mut table = Table::new(plan, name, &["tenure, ns", "baseline, ns", "ratio"]);
    if table.wants(BASELINE) {
        table.print(
            BASELINE,
            &compare::<Baseline<[u8]>>(plan, threads),
            Target::None,
        );
    }
    if table.wants(FLOOR) {
        table.print(FLOOR, &compare::<Node>(plan, threads), Target::None);
    }
}

fn compare<L: Locks>(plan: &Plan, threads: u64) -> [f64; 3] {
    let service = Service::new(Shape::LockAll);
    let tables = L::of_servers();
    let baseline = replicated::Service::new(&tables);
    let lanes = [
        lane(
            "tenure",
            Kind::Tenure,
            (0..threads).map(|number| service.client(number)),
        ),
        lane(
            "baseline",
            Kind::Product,
            (0..threads).map(|number| baseline.client(number)),
        ),
    ];
    plan.compare("whole path", &lanes, threads, PACE)
}

/// Takes one client for each thread.
fn lane<'s>(
    name: &'static str,
    kind: Kind,
    clients: impl IntoIterator<Item = impl Batches + Send + 's>,
) -> Lane<'s> {
    let clients: Vec<_> = clients.into_iter().map(Mutex::new).collect();
    Lane::new(name, kind, move |seat: Seat<'_>| {
        let mut client = clients[seat.thread as usize].lock().expect("no panic");
        seat.measure_many(TASKS as u64, || {
            client.run_batch();
            TASKS as u64
        })
    })
}

fn by_shape(plan: &Plan) {
    let mut table = Table::new(plan, "whole path by shape", &["ns"]);
    let shapes = Shape::ALL.into_iter().filter(|(name, _)| table.wants(name));
    let services: Vec<_> = shapes
        .map(|(name, shape)| (name, Service::new(shape)))
        .collect();
    let lanes: Vec<_> = services
        .iter()
        .map(|(name, service)| lane(name, Kind::Tenure, [service.client(0)]))
        .collect();
    for track in plan.measure("whole path", &lanes, 1, PACE) {
        table.print(track.name, &[track.median(NS)], Target::None);
    }
}

fn bytes(plan: &Plan) {
    let mut table = Table::new(plan, "whole path, bytes", &["messages", "log"]);
    for (name, shape) in Shape::ALL {
        if table.wants(name) {
            let service = Service::new(shape);
            table.print(name, &weigh(plan, service.client(0)), Target::None);
            assert!(service.is_empty(), "a lock has outlived its holder");
        }
    }
    if table.wants(BASELINE) {
        let tables = Baseline::of_servers();
        let baseline = replicated::Service::new(&tables);
        table.print(BASELINE, &weigh(plan, baseline.client(0)), Target::None);
    }
}

/// Returns the bytes of messages and of the log for one transaction.
fn weigh(plan: &Plan, mut client: impl Batches) -> [f64; 2] {
    let batches = plan.size(10, 1);
    for _ in 0..batches {
        client.run_batch();
    }
    let transactions = (batches * TASKS) as f64;
    client
        .traffic()
        .take()
        .map(|bytes| bytes as f64 / transactions)
}
