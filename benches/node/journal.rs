//! The costs of a journal: of a pair, a takeover, and an idle shard.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use tenure::node::{LogReplica, Routing, Span};
use tenure::{Mode, Node};
use tenure_harness::measure::{Lane, Meter};
use tenure_harness::nodes::{self, Long, Name, OWNER, SHARDS, TTL, shard_of, ten};
use tenure_harness::plan::{Pace, Plan};
use tenure_harness::table::{Table, Target};
use tenure_harness::turns::quantile;

use crate::footprint::usage;

const BETWEEN_CUTS: Duration = Duration::from_millis(1);

/// A node with local guards, and its replica of a log that commits at once.
struct Replica {
    node: Node,
    log: LogReplica,
}

impl Replica {
    fn new(routing: Routing, shards: impl IntoIterator<Item = impl Into<Span>>) -> Self {
        let node = nodes::builder(routing).grant_before_durable();
        let node = node.build().expect("valid options");
        let log = LogReplica::builder(&node, 1).shards(shards);
        // Its log stands still between two measurements.
        let log = log.patience(Duration::MAX).build().expect("valid options");
        Self { node, log }
    }

    /// It leads the shards of that node.
    fn like(node: &Node) -> Self {
        let shards = node.shards().into_iter().map(|shard| shard.span);
        let replica = Self::new(node.routing(), shards);
        replica.lead();
        replica
    }

    fn lead(&self) {
        self.log.elected(1);
        self.commit();
    }

    /// False if it has no proposal.
    fn commit_one(&self) -> bool {
        let Some(proposal) = self.log.next_proposal().now() else {
            return false;
        };
        let applied = self.log.apply(self.log.applied() + 1, proposal.bytes());
        applied.expect("in order");
        true
    }

    fn commit(&self) {
        while self.commit_one() {}
    }

    fn snapshot(&self) -> (u64, Vec<u8>) {
        (self.log.applied(), self.log.snapshot().expect("no gap"))
    }

    fn install(&self, (index, snapshot): &(u64, Vec<u8>)) {
        self.log.install(*index, snapshot).expect("a snapshot");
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
        let replica = Replica::new(routing, 0..SHARDS);
        replica.lead();
        for shard in 0..SHARDS {
            let lease = replica.node.shard(shard).try_acquire(1, OWNER, TTL);
            replica.commit();
            drop(lease);
            replica.commit();
        }
        replica
    });
    let snapshot = leader.as_ref().map(Replica::snapshot);
    let follower = snapshot.as_ref().and_then(|snapshot| {
        measure("on a follower", &|| {
            let replica = Replica::new(routing, 0..SHARDS);
            replica.install(snapshot);
            replica
        })
    });
    (leader, follower, snapshot)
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
                    } else {
                        leader.commit_one();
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

/// From its election until its first delta is applied, on a follower that has never led.
fn takeovers(plan: &Plan) {
    type Acquire = fn(&Node, u64);
    let mut table = Table::new(plan, "journal, takeover", &["longest, ms", "median, ms"]);
    let (all, target) = (Span::keys("", ""), Target::AtMost(50.0));
    let rows: [(&str, u64, Acquire, Target); 3] = [
        ("10,000 leases, 40-byte keys", 10_000, leases, target),
        ("10,000 locks of 1,000 transactions", 10_000, locks, target),
        (
            "100,000 leases, 40-byte keys",
            100_000,
            leases,
            Target::None,
        ),
    ];
    let new = || Replica::new(Routing::Ranges, [&all]);
    for (name, count, acquire, target) in rows {
        if !table.wants(name) {
            continue;
        }
        let (leader, count) = (new(), plan.size(count, 100));
        leader.lead();
        acquire(&leader.node, count);
        leader.commit();
        let take_over = |_| {
            let follower = new();
            follower.install(&leader.snapshot());
            let start = Instant::now();
            follower.lead();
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

fn leases(node: &Node, count: u64) {
    for number in 0..count {
        let lease = node.try_acquire(format!("{number:040}"), OWNER, TTL);
        let _ = lease.expect("free").detach();
    }
}

/// Ten in each transaction.
fn locks(node: &Node, count: u64) {
    for first in (0..count).step_by(10) {
        let mut work = node.transaction(first, TTL);
        for number in first..count.min(first + 10) {
            let lock = work.try_lock(format!("{number:040}"), Mode::Exclusive);
            lock.expect("free");
        }
        let _ = work.detach();
    }
}
