//! The costs of a journal: of a pair, a takeover, and an idle shard.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use tenure::node::{Journal, Routing, Span};
use tenure::{Mode, Node};
use tenure_harness::measure::{Lane, Meter};
use tenure_harness::nodes::{self, Long, Name, OWNER, SHARDS, TTL, shard_of, ten};
use tenure_harness::plan::{Pace, Plan};
use tenure_harness::table::{Table, Target};
use tenure_harness::turns::quantile;

use crate::footprint::usage;

const BY_CALLER: Routing = Routing::Caller { slots: SHARDS };
const BETWEEN_CUTS: Duration = Duration::from_millis(1);

/// A node, and the journal of its replica.
struct Replica {
    node: Node,
    journal: Journal,
}

impl Replica {
    fn new(routing: Routing) -> Self {
        let node = nodes::builder(routing).build().expect("valid options");
        let journal = Journal::new(&node);
        Self { node, journal }
    }

    /// It leads the shards of that node.
    fn like(node: &Node) -> Self {
        let replica = Self::new(node.routing());
        for shard in node.shards() {
            replica.journal.lead(shard.span, 1).expect("closed");
        }
        replica
    }

    /// Cuts until nothing is left, and applies each delta here and on the others.
    fn commit(&self, others: &[&Self]) {
        while let Some(delta) = self.journal.cut() {
            for replica in [self].iter().chain(others) {
                replica.journal.apply(&delta).expect("in order");
            }
        }
    }
}

/// The result has to be kept, so that no later measurement reuses its memory.
pub(crate) fn weigh(plan: &Plan) -> impl Sized + use<> {
    const SHARDS: u32 = 10_000;
    let mut table = Table::new(plan, "journal, idle shard", &["bytes"]);
    let routing = Routing::Caller { slots: SHARDS };
    let mut measure = |name: &str, build: &dyn Fn() -> Replica| {
        let before = usage().filter(|_| table.wants(name))?;
        let replica = build();
        let bytes = (usage()?.kibibytes - before.kibibytes) * 1024.0 / f64::from(SHARDS);
        table.print(name, &[bytes], Target::AtMost(2048.0));
        Some(replica)
    };
    let leader = measure("on its leader", &|| {
        let replica = Replica::new(routing);
        for shard in 0..SHARDS {
            replica.journal.lead(shard, 1).expect("closed");
            let lease = replica.node.shard(shard).try_acquire(1, OWNER, TTL);
            replica.commit(&[]);
            drop(lease);
            replica.commit(&[]);
        }
        assert_eq!(replica.journal.cut(), None, "an entry at rest");
        replica
    });
    let snapshots =
        (0..SHARDS).filter_map(|shard| leader.as_ref()?.journal.snapshot_of(shard).ok());
    let log: Vec<_> = snapshots.collect();
    let follower = leader.as_ref().and_then(|_| {
        measure("on a follower", &|| {
            let replica = Replica::new(routing);
            for entry in &log {
                replica.journal.apply(entry).expect("a snapshot");
            }
            replica
        })
    });
    (leader, follower, log)
}

pub(crate) fn run(plan: &Plan) {
    pairs(plan);
    takeovers(plan);
}

fn pairs(plan: &Plan) {
    let columns = ["with, ns", "without, ns", "speed"];
    let mut table = Table::new(plan, "journal, cuts each millisecond", &columns);
    let by_caller = |node: &Node, key| nodes::pair_in(node, shard_of(key, SHARDS), key);
    let target = Target::AtLeast(0.6);
    for threads in [1, 2] {
        let mut row =
            |name: &str, build: fn(u32) -> Node, operation: &(dyn Operation + Sync), target| {
                let name = format!("{name}, {threads} thread(s)");
                if table.wants(&name) {
                    let bare = build(SHARDS);
                    let figures = operation.compare(plan, threads, &Replica::like(&bare), &bare);
                    table.print(&name, &figures, target);
                }
            };
        row("pair, Caller", nodes::by_caller, &by_caller, target);
        row(
            "pair, Hashed",
            nodes::hashed,
            &|node: &Node, key: u64| key.pair(node),
            target,
        );
        let long = |node: &Node, key| Long::of(key).pair(node);
        row(
            "pair, Ranges, 40-byte keys",
            nodes::of_ranges::<Long>,
            &long,
            target,
        );
        row("ten locks, Caller", nodes::by_caller, &ten, Target::None);
    }
    let name = "pair in a shard without one, beside one with it";
    if table.wants(name) {
        let (mixed, bare) = (Replica::new(BY_CALLER), nodes::by_caller(SHARDS));
        mixed.journal.lead(0, 1).expect("closed");
        mixed.node.open(1..SHARDS, 1).expect("closed");
        let others = |node: &Node, key| nodes::pair_in(node, shard_of(key, SHARDS).max(1), key);
        table.print(name, &others.compare(plan, 1, &mixed, &bare), Target::None);
    }
}

/// A call for a random number. Each gets a loop of its own, in which it is inlined.
trait Operation {
    /// The nanoseconds with a journal and without one, and the speed of the first as a part of that
    /// of the second.
    fn compare(&self, plan: &Plan, threads: u64, leader: &Replica, bare: &Node) -> [f64; 3];
}

impl<F: Fn(&Node, u64) -> bool + Sync> Operation for F {
    fn compare(&self, plan: &Plan, threads: u64, leader: &Replica, bare: &Node) -> [f64; 3] {
        // The thread that cuts runs only during the turns of its node, and so slows down no other.
        let (running, is_done) = (AtomicUsize::new(0), AtomicBool::new(false));
        thread::scope(|scope| {
            let cutter = scope.spawn(|| {
                while !is_done.load(Ordering::Acquire) {
                    if running.load(Ordering::Acquire) == 0 {
                        thread::park();
                    } else if let Some(delta) = leader.journal.cut() {
                        leader.journal.apply(&delta).expect("in order");
                    }
                    thread::sleep(BETWEEN_CUTS);
                }
            });
            let (running, cutter) = (&running, cutter.thread());
            let lanes = [(&leader.node, 1), (bare, 0)].map(|(node, cutters)| {
                Lane::tenure(move |seat| {
                    running.fetch_add(cutters, Ordering::Release);
                    cutter.unpark();
                    let mut numbers = seat.numbers();
                    let measured = seat.measure(|| self(node, numbers.draw()));
                    running.fetch_sub(cutters, Ordering::Release);
                    measured
                })
            });
            let figures = plan.compare("journal", &lanes, threads, Pace::millis(61, 20));
            is_done.store(true, Ordering::Release);
            cutter.unpark();
            figures
        })
    }
}

/// From the call of `lead` until its first delta is applied, on a follower that has never led.
fn takeovers(plan: &Plan) {
    type Acquire = fn(&Node, u64);
    let mut table = Table::new(plan, "journal, takeover", &["longest, ms", "median, ms"]);
    let (all, target) = (Span::keys("", ""), Target::AtMost(50.0));
    let rows: [(&str, u64, Acquire, Target); 3] = [
        ("10,000 leases, 40-byte keys", 10_000, lease, target),
        ("10,000 locks of 1,000 transactions", 10_000, lock, target),
        ("100,000 leases, 40-byte keys", 100_000, lease, Target::None),
    ];
    for (name, count, acquire, target) in rows {
        if !table.wants(name) {
            continue;
        }
        let (leader, count) = (Replica::new(Routing::Ranges), plan.size(count, 100));
        leader.journal.lead(&all, 1).expect("closed");
        (0..count).for_each(|number| acquire(&leader.node, number));
        leader.commit(&[]);
        let take_over = |_| {
            let follower = Replica::new(Routing::Ranges);
            follower
                .journal
                .apply(&leader.journal.snapshot().expect("no gap"))
                .expect("a snapshot");
            let start = Instant::now();
            follower.journal.lead(&all, 2).expect("closed");
            follower.commit(&[]);
            let time = start.elapsed();
            assert_eq!(follower.node.len() as u64, count);
            time.as_secs_f64() * 1e3
        };
        let times: Vec<f64> = (0..plan.rounds(11)).map(take_over).collect();
        table.print(
            name,
            &[quantile(&times, 1.0), quantile(&times, 0.5)],
            target,
        );
    }
}

fn lease(node: &Node, number: u64) {
    let lease = node.try_acquire(format!("{number:040}"), OWNER, TTL);
    let _ = lease.expect("free").detach();
}

fn lock(node: &Node, number: u64) {
    let part = node.transaction_by_id(tenure::HolderId::new(number / 10, 1), TTL);
    part.try_lock(format!("{number:040}"), Mode::Exclusive)
        .expect("free");
}
