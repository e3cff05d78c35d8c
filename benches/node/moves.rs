//! A shard moves back and forth between two nodes, each of which holds many other leases.
//!
//! Meanwhile a second thread makes pairs on the other shards of the node that is at work, and times
//! each pair. After each move it goes on for as long again, on both nodes at rest. Its times
//! include a reading of the real clock.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_utils::CachePadded;
use hdrhistogram::Histogram;
use scopeguard::defer;
use tenure::Node;
use tenure::node::{Export, Routing};
use tenure_harness::measure::{Numbers, waited};
use tenure_harness::nodes::{self, OWNER, TTL, shard_of};
use tenure_harness::plan::Plan;
use tenure_harness::table::{Table, Target};
use tenure_harness::turns::quantile;

/// The shards that stay are those below this one.
const MOVING: u32 = 100;

/// The steps of a move. The shard is served again before the last one.
const STEPS: [&str; 6] = [
    "freeze",
    "export",
    "to_bytes",
    "from_bytes",
    "import",
    "close",
];

/// The time since the start of a move, and how long the thread has waited for a processor so far.
type Lap = (Duration, Duration);

/// What the second thread does: the index of a node, plus one of these.
type Phase = CachePadded<AtomicUsize>;
const CALM: usize = 0;
const BUSY: usize = 2;
const OVER: usize = 4;

pub(crate) fn run(plan: &Plan) {
    let (leases, moves) = plan.size((10_000, 21), (100, 2));
    let table = format!(
        "move of {leases} leases beside {}",
        leases * u64::from(MOVING)
    );
    if !plan.wants(&table) {
        return;
    }
    let nodes = [filled(leases), filled(leases)];
    nodes[0].open(MOVING, 1).expect("a new shard");
    let grant = |key| nodes[0].shard(MOVING).try_acquire(key, OWNER, TTL);
    let tokens: Vec<_> = (0..leases)
        .map(|key| grant(key).expect("free").detach())
        .collect();

    let phase = Phase::default();
    let (times, latencies) = thread::scope(|scope| {
        let bystander = scope.spawn(|| time_pairs(&nodes, &phase));
        let times: Vec<_> = {
            defer!(phase.store(OVER, Ordering::Relaxed));
            (0..moves)
                .map(|done| move_shard(&nodes, done, &phase))
                .collect()
        };
        (times, bystander.join().expect("no panic"))
    });
    let shard = nodes[moves % 2].shard(MOVING);
    for (key, token) in (0..leases).zip(tokens) {
        shard.validate(key, token).expect("moved with its token");
    }
    print(plan, &table, &times, &latencies);
}

/// A node with so many leases in each of the shards that stay.
fn filled(leases: u64) -> Node {
    let node = nodes::of_slots(
        nodes::builder(Routing::Caller { slots: MOVING + 1 }),
        MOVING,
    );
    for key in 0..leases {
        for shard in 0..MOVING {
            let lease = node.shard(shard).try_acquire(key, OWNER, TTL);
            lease.expect("free").detach();
        }
    }
    node
}

/// Moves the shard after so many earlier moves, and then rests. Returns the times of the [`STEPS`],
/// without the time that this thread waited for a processor.
fn move_shard(nodes: &[Node; 2], done: usize, phase: &Phase) -> Vec<Duration> {
    let (from, to, epoch) = (done % 2, 1 - done % 2, done as u64 + 2);
    let start = Instant::now();
    let mut laps = vec![];
    let mut lap = || laps.push((start.elapsed(), waited()));
    lap();
    phase.store(BUSY + from, Ordering::Relaxed);
    nodes[from].freeze(MOVING).expect("open");
    lap();
    let export = nodes[from].export(MOVING, epoch).expect("frozen");
    lap();
    let bytes = export.to_bytes();
    lap();
    phase.store(BUSY + to, Ordering::Relaxed);
    let export = Export::from_bytes(&bytes).expect("intact");
    lap();
    nodes[to].import(&export, epoch).expect("a new epoch");
    lap();
    phase.store(BUSY + from, Ordering::Relaxed);
    nodes[from].close(MOVING).expect("frozen");
    lap();
    let whole = start.elapsed();
    for node in [from, to] {
        phase.store(CALM + node, Ordering::Relaxed);
        thread::sleep(whole / 2);
    }
    let steps = laps.iter().zip(&laps[1..]);
    let ran = |(from, to): (&Lap, &Lap)| {
        to.0.saturating_sub(from.0)
            .saturating_sub(to.1.saturating_sub(from.1))
    };
    steps.map(ran).collect()
}

/// The nanoseconds of pairs on the shards that stay: at rest, and during moves.
fn time_pairs(nodes: &[Node; 2], phase: &Phase) -> [Histogram<u64>; 2] {
    let mut latencies = [(); 2].map(|()| Histogram::new(3).expect("a valid precision"));
    let mut numbers = Numbers::new(0, 0);
    loop {
        let phase = phase.load(Ordering::Relaxed);
        if phase == OVER {
            return latencies;
        }
        // Above the keys that are held.
        let key = numbers.draw() | 1 << 31;
        let start = Instant::now();
        let is_granted = nodes::pair_in(&nodes[phase % 2], shard_of(key, MOVING), key);
        let nanos = start.elapsed().as_nanos() as u64;
        assert!(is_granted, "other shards are served");
        latencies[phase / BUSY].record(nanos).expect("it grows");
    }
}

fn print(plan: &Plan, name: &str, times: &[Vec<Duration>], [calm, busy]: &[Histogram<u64>; 2]) {
    let mut table = Table::new(plan, &format!("{name}, ms"), &["least", "most", "median"]);
    let mut row = |name: &str, of: &dyn Fn(&[Duration]) -> Duration, target| {
        let millis: Vec<f64> = times
            .iter()
            .map(|steps| of(steps).as_secs_f64() * 1e3)
            .collect();
        table.print(
            name,
            &[0.0, 1.0, 0.5].map(|share| quantile(&millis, share)),
            target,
        );
    };
    for (at, step) in STEPS.iter().enumerate() {
        row(step, &|steps| steps[at], Target::None);
    }
    let unserved = |steps: &[Duration]| steps[..STEPS.len() - 1].iter().sum();
    row("from freeze to import", &unserved, Target::AtMost(50.0));

    let mut table = Table::new(
        plan,
        "pairs on other shards meanwhile",
        &["calm, ns", "moving, ns", "ratio"],
    );
    for (name, share, target) in [
        ("p50", 0.5, Target::None),
        ("p99", 0.99, Target::AtMost(2.0)),
        ("p99.99", 0.9999, Target::None),
        ("longest", 1.0, Target::None),
    ] {
        let [calm, busy] = [calm, busy].map(|nanos| nanos.value_at_quantile(share) as f64);
        table.print(name, &[calm, busy, busy / calm], target);
    }
}
