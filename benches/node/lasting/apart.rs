//! The rows that take a process of their own for each run: memory that was freed earlier would hide
//! a growth, and the locks of one run would slow down the next.
//!
//! `a member joins` counts the locks that a join loses, beside four spinning threads for each
//! processor. `--runs` sets the number of runs.

use std::process::{self, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{env, hint, thread};

use scopeguard::defer;
use tenure::node::Routing;
use tenure::node::cluster::{Cluster, Memory};
use tenure::{Mode, Transaction};
use tenure_harness::nodes::{self, Long, Name, OWNER, TTL};
use tenure_harness::plan::Plan;
use tenure_harness::table::{Table, Target};

use crate::footprint::{NO_STATUS, usage};

/// The first argument of such a process. The name of its job and the number of locks follow.
const CHILD: &str = "--apart";
const SLOTS: u32 = 16_384;
const LOCKS_A_TRANSACTION: u64 = 100;
/// Threads that spin during a join, for each processor.
const LOAD: usize = 4;
/// A join that takes longer has failed.
const TIMEOUT: Duration = Duration::from_secs(600);

/// If this process was started for one run, makes it, prints its figures and exits.
pub(crate) fn run_if_child() {
    let args: Vec<String> = env::args().skip(1).collect();
    if let [flag, job, locks] = &args[..]
        && flag == CHILD
    {
        let locks = locks.parse().expect("a number");
        match job.as_str() {
            "join" => join_once(locks),
            job if job.starts_with("freeze") => freeze_once(locks, job == "freeze-indexed"),
            job => finish(&super::spread::run_once(job, locks)),
        }
    }
}

/// Ends a run, without the time that it would take to release its locks.
fn finish(figures: &[f64]) -> ! {
    for figure in figures {
        println!("{figure}");
    }
    process::exit(0)
}

/// The figures of one run.
fn run_apart(plan: &Plan, job: &str) -> Vec<f64> {
    let locks = plan.size("1000000", "1000");
    let mut command = Command::new(env::current_exe().expect("this program"));
    let output = command.args([CHILD, job, locks]).stderr(Stdio::inherit());
    let output = output.output().expect("this program runs");
    assert!(output.status.success(), "{job}: {}", output.status);
    let text = String::from_utf8_lossy(&output.stdout);
    let figure = |line: &str| line.parse().expect("a number");
    text.lines().map(figure).collect()
}

pub(super) fn spread(plan: &Plan, runs: Option<u64>) {
    let columns = ["move, ms", "longest call", "ratio"];
    let mut table = Table::new(plan, "lasting locks, unserved keys", &columns);
    for job in ["a join", "a leave", "a join, journal", "a leave, journal"] {
        if table.wants(job) {
            let runs = 0..runs.unwrap_or(plan.rounds(5));
            let mut runs: Vec<_> = runs.map(|_| run_apart(plan, job)).collect();
            runs.sort_by(|one, other| one[2].total_cmp(&other[2]));
            table.print(job, &runs[runs.len() / 2], Target::AtMost(0.1));
        }
    }
}

pub(super) fn join(plan: &Plan, runs: Option<u64>) {
    let columns = ["runs", "longest, s", "locks lost"];
    let mut table = Table::new(plan, "lasting locks, a member joins", &columns);
    let name = "beside a million locks, on a loaded machine";
    if table.wants(name) {
        let runs = runs.unwrap_or(plan.rounds(20));
        let (mut longest, mut lost) = (0.0_f64, 0.0);
        for figures in (0..runs).map(|_| run_apart(plan, "join")) {
            longest = longest.max(figures[0]);
            lost += figures[1];
        }
        table.print(name, &[runs as f64, longest, lost], Target::AtMost(0.0));
    }
}

/// Gives the seconds until a second member has its shards, and the locks that neither member has
/// then.
fn join_once(locks: u64) -> ! {
    let store = Memory::new();
    let join = |address: &str| {
        let node = nodes::builder(Routing::Hashed { slots: SLOTS }).grant_before_durable();
        let member = Cluster::builder(node, store.connect(), address)
            .lose_locks_on_crash()
            .join();
        let member = member.wait_timeout(TIMEOUT).expect("the member joins");
        let spread = member.rebalance().wait_timeout(TIMEOUT);
        spread.expect("the shards are spread");
        member
    };
    let first = join("first");
    let (mut transactions, mut held) = (Vec::<Transaction<'_>>::new(), vec![]);
    for number in 0..locks {
        if number % LOCKS_A_TRANSACTION == 0 {
            transactions.push(first.node().transaction(number, TTL));
        }
        let (name, last) = (Long::of(number), transactions.len() - 1);
        let token = transactions[last].try_lock(name.as_slice(), Mode::Exclusive);
        held.push((name, token.expect("free")));
    }

    let start = Instant::now();
    let second = under_load(|| join("second"));
    let time = start.elapsed();
    // A member may be between two terms for a moment.
    for pause in [0, 1] {
        thread::sleep(Duration::from_secs(pause));
        held.retain(|(name, token)| {
            let mut nodes = [first.node(), second.node()].into_iter();
            nodes.all(|node| node.validate(name.as_slice(), *token).is_err())
        });
    }
    let has_moved = !second.node().is_empty();
    assert!(has_moved || !held.is_empty(), "no lock has moved");
    finish(&[time.as_secs_f64(), held.len() as f64])
}

fn under_load<R>(work: impl FnOnce() -> R) -> R {
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        defer!(is_over.store(true, Ordering::Relaxed));
        for _ in 0..LOAD * thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    hint::spin_loop();
                }
            });
        }
        work()
    })
}

pub(super) fn freeze(plan: &Plan) {
    let columns = ["before, MB", "then, MB", "multiple"];
    let mut table = Table::new(plan, "lasting locks, memory of a million", &columns);
    for (job, label) in [("freeze", "no index"), ("freeze-indexed", "index_shards")] {
        let [frozen, thawed] =
            ["while frozen", "after the thaw"].map(|time| format!("{time}, {label}"));
        if !table.wants(&frozen) && !table.wants(&thawed) {
            continue;
        }
        if usage().is_none() {
            table.skip(&frozen, NO_STATUS);
            continue;
        }
        let figures = run_apart(plan, job);
        for (name, then, most) in [(frozen, figures[1], 2.0), (thawed, figures[2], 1.1)] {
            let figures = [figures[0], then, then / figures[0]];
            table.print(&name, &figures, Target::AtMost(most));
        }
    }
}

/// Gives the resident megabytes of a node with so many leases in one shard: before a freeze, during
/// it, and afterwards.
fn freeze_once(leases: u64, is_indexed: bool) -> ! {
    let megabytes = || usage().expect("read before").kibibytes * 1024.0 / 1e6;
    let (empty, mut builder) = (megabytes(), nodes::builder(Routing::Hashed { slots: 1 }));
    if is_indexed {
        builder = builder.index_shards();
    }
    let node = nodes::of_slots(builder, 1);
    for number in 0..leases {
        let lease = node.try_acquire(Long::of(number).as_slice(), OWNER, TTL);
        lease.expect("free").detach();
    }
    let at_rest = || {
        while node.stats().resizing {
            thread::sleep(Duration::from_millis(10));
        }
        // This thread may still have the buckets from before the last resize.
        node.trim();
        megabytes() - empty
    };
    let before = at_rest();
    node.freeze(0).expect("open");
    let frozen = at_rest();
    node.thaw(0, 1).expect("frozen");
    assert_eq!(node.len() as u64, leases);
    finish(&[before, frozen, at_rest()])
}
