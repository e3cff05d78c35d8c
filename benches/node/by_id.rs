//! Transactions and sessions by id, with and without a journal.

use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use tenure::LockManager;
use tenure::node::Routing;
use tenure_harness::by_id::{self, BATCH, Baseline, Coordinators, Leader, Spread, Table as ById};
use tenure_harness::measure::{Lane, Numbers, Sample, Seat};
use tenure_harness::nodes::SHARDS;
use tenure_harness::plan::{Pace, Plan};
use tenure_harness::table::{Table, Target};
use tenure_harness::turns::{Kind, quantile};

use crate::footprint::usage;

const ROUTINGS: [(&str, Routing); 2] = [
    ("Ranges", Routing::Ranges),
    ("Hashed", Routing::Hashed { slots: SHARDS }),
];
const SPREADS: [(&str, Spread); 2] = [
    ("ten shards", Spread::TenShards),
    ("one shard", Spread::OneShard),
];
const JOURNALS: [(&str, bool); 2] = [("by id", false), ("with a journal", true)];

pub(crate) fn run(plan: &Plan) {
    beside_the_baseline(plan);
    heartbeats(plan);
}

fn beside_the_baseline(plan: &Plan) {
    for (threads, label) in [(1, "1 thread"), (2, "2 threads")] {
        let columns = ["tenure, ns", "baseline, ns", "ratio"];
        let mut table = Table::new(plan, &format!("transaction by id, {label}"), &columns);
        for (routing_name, routing) in ROUTINGS {
            for (journal_name, has_journal) in JOURNALS {
                for (spread_name, spread) in SPREADS {
                    let name = format!("{routing_name}, {journal_name}, {spread_name}");
                    if table.wants(&name) {
                        let leader = Leader::new(routing, LockManager::builder(), has_journal);
                        let figures = compare(plan, &leader, spread, threads);
                        table.print(&name, &figures, Target::None);
                    }
                }
            }
        }
    }
}

fn compare(plan: &Plan, leader: &Leader, spread: Spread, threads: u64) -> [f64; 3] {
    let routing = leader.node.routing();
    let table = Baseline::table(routing);
    let baseline = Baseline::new(&table, routing);
    let of_thread = |thread| Coordinators::new(leader, spread, Numbers::new(thread, 1));
    let idle = Mutex::new((0..threads).map(of_thread).collect());
    let lanes = [
        Lane::tenure(|seat| take_turn(seat, leader, &idle)),
        Lane::new("baseline", Kind::Product, |seat| {
            take_turn(seat, &baseline, &idle)
        }),
    ];
    plan.compare("by id", &lanes, threads, Pace::millis(31, 20))
}

fn take_turn(seat: Seat<'_>, table: &impl ById, idle: &Mutex<Vec<Coordinators>>) -> Sample {
    let coordinators = idle.lock().expect("no panic").pop();
    let mut coordinators = coordinators.expect("one for each thread");
    let sample = seat.measure_many(BATCH as u64, || {
        assert!(coordinators.run(table), "a call has failed");
        BATCH as u64
    });
    idle.lock().expect("no panic").push(coordinators);
    sample
}

fn heartbeats(plan: &Plan) {
    let mut table = Table::new(plan, "heartbeat by id, 1,000 leases", &["median, ns"]);
    for (name, has_journal) in JOURNALS {
        if !table.wants(name) {
            continue;
        }
        let leader = Leader::new(Routing::Ranges, LockManager::builder(), has_journal);
        let mut heartbeat = by_id::heartbeats(&leader, 1_000);
        let time = |_| {
            // Within one tick, a further heartbeat would change nothing.
            thread::sleep(Duration::from_millis(2));
            let start = Instant::now();
            assert!(heartbeat(), "the session is over");
            start.elapsed().as_secs_f64() * 1e9
        };
        let times: Vec<f64> = (0..plan.rounds(201)).map(time).collect();
        table.print(name, &[quantile(&times, 0.5)], Target::None);
    }
}

/// 300,000 transactions within one TTL. The result has to be kept, so that no later measurement
/// reuses its memory.
pub(crate) fn sustain(plan: &Plan) -> Vec<Leader> {
    let mut table = Table::new(plan, "sustained run by id", &["figure"]);
    let mut leaders = vec![];
    for (name, has_journal) in JOURNALS {
        if !table.wants(name) {
            continue;
        }
        let leader = Leader::new(Routing::Ranges, LockManager::builder(), has_journal);
        let mut coordinators = Coordinators::new(&leader, Spread::TenShards, Numbers::new(0, 1));
        let batches = plan.size(300_000_usize, 1_000).div_ceil(BATCH);
        let before = usage();
        let time = |_| {
            let start = Instant::now();
            assert!(coordinators.run(&leader), "a call has failed");
            start.elapsed().as_secs_f64()
        };
        let times: Vec<f64> = (0..batches).map(time).collect();
        let transactions = (batches * BATCH) as f64;
        let mut print = |figure: &str, value, most| {
            table.print(&format!("{name}, {figure}"), &[value], Target::AtMost(most));
        };
        let longest = quantile(&times, 1.0) / quantile(&times, 0.5);
        print("longest batch over median", longest, 20.0);
        if let Some((before, after)) = before.zip(usage()) {
            let bytes = (after.kibibytes - before.kibibytes) * 1024.0;
            print("bytes of an ended one", bytes / transactions, 400.0);
        }
        if has_journal {
            let logged = leader.logged() as f64 / transactions;
            print("its bytes in the log", logged, 1_300.0);
        }
        leaders.push(leader);
    }
    leaders
}
