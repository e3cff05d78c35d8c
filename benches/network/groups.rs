//! A group of three members, beside three etcd nodes and one Redis that syncs each write.
//!
//! The three take turns, as in `pairs.rs`. Only the group has TLS. The clients of etcd are
//! connected to its leader, which saves each request a hop. Failovers are measured as in
//! `failovers.rs`.

use std::cell::LazyCell;
use std::process;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tenure_harness::plan::Plan;
use tenure_harness::table::{Table, Target};
use tenure_harness::turns::{Kind, Trial, take_turns};
use tenure_test_support::servers::Redis;
use tokio::runtime::Runtime;

use crate::contenders::{Locker, Pair};
use crate::etcd_failovers;
use crate::etcd_nodes::EtcdNodes;
use crate::failovers::{COLUMNS, all_keys, count_lost, figures, hold, probe};
use crate::group_members::Members;
use crate::members::SHORT_TTL;
use crate::pairs::{CPU, MEDIAN, P99, RATE, SWITCHES, Turn};
use crate::usage::Usage;

struct Row {
    name: &'static str,
    pair: Pair,
    tasks: u64,
    clients: usize,
    /// The least ratio to the rate of etcd.
    target: f64,
}

#[rustfmt::skip]
const ROWS: [Row; 6] = [
    Row { name: "1 task", pair: Pair::Released, tasks: 1, clients: 1, target: 2.0 },
    Row { name: "64 tasks", pair: Pair::Released, tasks: 64, clients: 1, target: 8.0 },
    Row { name: "1,024 tasks", pair: Pair::Released, tasks: 1_024, clients: 1, target: 25.0 },
    Row { name: "16 tasks", pair: Pair::HandOver, tasks: 16, clients: 4, target: 8.0 },
    Row { name: "1 task", pair: Pair::TenLocks, tasks: 1, clients: 1, target: 2.0 },
    Row { name: "64 tasks", pair: Pair::TenLocks, tasks: 64, clients: 1, target: 10.0 },
];

struct Size {
    name: &'static str,
    leases: usize,
    /// Set if they have `auto_renew`.
    renewed_ttl: Option<Duration>,
}

#[rustfmt::skip]
const SIZES: [Size; 2] = [
    Size { name: "a million locks", leases: 1_000_000, renewed_ttl: None },
    Size { name: "300,000 renewed", leases: 300_000, renewed_ttl: Some(Duration::from_secs(30)) },
];

pub(crate) fn run(plan: &Plan, runtime: &Runtime) {
    pairs(plan, runtime);
    failovers(plan, runtime);
    let mut table = Table::new(plan, "group: size", &["figure"]);
    for size in &SIZES {
        if table.wants(size.name) {
            with_many(plan, runtime, &mut table, size);
        }
    }
}

fn pairs(plan: &Plan, runtime: &Runtime) {
    let columns = ["tenure", "etcd", "ratio", "Redis", "ratio"];
    let mut table = Table::new(plan, "group: pairs", &columns);
    let servers = LazyCell::new(|| (Members::start(), EtcdNodes::start(), Redis::start()));
    for row in &ROWS {
        let name = format!("{}, {}", row.name, row.pair.name());
        if !table.wants(&name) {
            continue;
        }
        let (members, etcd, redis) = &*servers;
        let turn = Turn {
            server: None,
            processes: [members.ids(), vec![process::id()]].concat(),
            tasks: plan.size(row.tasks, row.tasks.min(16)),
            period: Duration::from_millis(plan.size(800, 50)),
        };
        let leader = &etcd.endpoints[etcd.leader(runtime)];
        let lockers = [
            (
                Kind::Tenure,
                Locker::Tenure((0..row.clients).map(|_| members.client()).collect()),
            ),
            (
                Kind::Product,
                runtime.block_on(Locker::in_etcd(leader, row.clients)),
            ),
            (
                Kind::Product,
                runtime.block_on(Locker::in_redis(&redis.url(), row.clients)),
            ),
        ];
        let trials = lockers.iter().map(|(kind, locker)| {
            let turn = &turn;
            Trial::new(row.name, *kind, move |round| {
                runtime.block_on(turn.measure(locker, row.pair, round))
            })
        });
        let mut tracks = take_turns(trials, plan.rounds(7) + 1);
        for track in &mut tracks {
            track.rounds.remove(0);
        }
        for metric in [RATE, MEDIAN, P99] {
            let [of_etcd, ours, to_etcd] = tracks[1].beside(&tracks[0], metric);
            let [of_redis, _, to_redis] = tracks[2].beside(&tracks[0], metric);
            let figures = [ours, of_etcd, to_etcd, of_redis, to_redis];
            table.print(&format!("{name}: {metric}"), &figures, Target::None);
        }
        for metric in [CPU, SWITCHES] {
            table.print(
                &format!("{name}: {metric}"),
                &[tracks[0].median(metric)],
                Target::None,
            );
        }
        let to_etcd = tracks[1].beside(&tracks[0], RATE)[2];
        table.print(
            &format!("{name}: ratio to etcd"),
            &[to_etcd],
            Target::AtLeast(row.target),
        );
    }
}

#[derive(Clone, Copy)]
enum Fault {
    Signal(Signal),
    Restart,
    ShutDown,
}

fn failovers(plan: &Plan, runtime: &Runtime) {
    let mut table = Table::new(plan, "group: failovers", &COLUMNS);
    for (row, fault, target) in [
        ("killed", Fault::Signal(Signal::KILL), Target::AtMost(1.0)),
        ("killed and restarted", Fault::Restart, Target::AtMost(1.0)),
        ("stopped", Fault::Signal(Signal::STOP), Target::None),
        ("shut down", Fault::ShutDown, Target::None),
    ] {
        if !table.wants(row) {
            continue;
        }
        let (mut ours, mut theirs) = (vec![], vec![]);
        for _ in 0..plan.rounds(9) {
            ours.push(fail_over(plan, runtime, fault));
            if let Fault::Signal(signal) = fault {
                theirs.push((etcd_failovers::measure(runtime, signal), 0));
            }
        }
        table.print(row, &figures(ours.into_iter()), target);
        if !theirs.is_empty() {
            table.print(
                &format!("{row}: etcd"),
                &figures(theirs.into_iter()),
                Target::None,
            );
        }
    }
}

/// Returns the longest time without a grant of some key, and the lost leases.
fn fail_over(plan: &Plan, runtime: &Runtime, fault: Fault) -> (Duration, usize) {
    let mut members = Members::start();
    let client = members.client();
    let keys: Vec<_> = all_keys().take(128).collect();
    let leases = hold(runtime, &client, &keys, Some(SHORT_TTL));
    let gaps = probe(runtime, &client);
    // The fault meets the heartbeats and the renewals at a random phase.
    let settling = SHORT_TTL.mul_f64(rand::random_range(0.2..0.55));
    gaps.longest_after(plan.size(settling, Duration::ZERO));
    let leader = members.leader();
    gaps.reset();
    let process = &mut members.processes[leader];
    match fault {
        Fault::Signal(signal) => kill_process(Pid::from_child(process), signal).expect("it runs"),
        Fault::Restart => members.restart(leader),
        Fault::ShutDown => drop(process.stdin.take()),
    }
    let longest = gaps.longest_after(plan.size(SHORT_TTL, Duration::ZERO));
    gaps.is_over.store(true, Relaxed);
    let lost = count_lost(&leases, &client);
    drop(leases);
    _ = client.close().wait();
    (longest, lost)
}

/// One round. A pause is the longest time without a grant of some other key.
fn with_many(plan: &Plan, runtime: &Runtime, table: &mut Table<'_>, size: &Size) {
    let mut print = |row: &str, figure: f64| {
        table.print(&format!("{}: {row}", size.name), &[figure], Target::None);
    };
    let mut members = Members::start();
    let (client, other) = (members.client(), members.client());
    let keys: Vec<_> = all_keys().take(plan.size(size.leases, 1_000)).collect();
    let gaps = probe(runtime, &other);
    let pause = || {
        let longest = gaps.longest_after(Duration::ZERO);
        gaps.reset();
        longest.as_secs_f64()
    };

    let start = Instant::now();
    let leases = hold(runtime, &client, &keys, size.renewed_ttl);
    print("seconds to take them", start.elapsed().as_secs_f64());
    print("pause meanwhile, with snapshots", pause());
    let leader = members.leader();
    let follower = (leader + 1) % 3;
    for (name, number) in [("leader", leader), ("follower", follower)] {
        let resident = Usage::of(&[members.ids()[number]]).resident_bytes;
        print(&format!("MB on the {name}"), resident / 1e6);
    }

    let start = Instant::now();
    members.replace(follower);
    print(
        "seconds to refill an empty member",
        start.elapsed().as_secs_f64(),
    );
    print("pause meanwhile", pause());

    // Each other member can lead. The refilled one has to, or has to vote.
    members.kill(members.leader());
    print("pause after the leader is killed", pause());
    if let Some(ttl) = size.renewed_ttl {
        let longest = gaps.longest_after(plan.size(ttl, Duration::ZERO));
        print("pause in the next TTL", longest.as_secs_f64());
    }
    gaps.is_over.store(true, Relaxed);
    print("lost leases", count_lost(&leases, &client) as f64);
    for (key, lease) in keys.iter().zip(&leases).step_by(997) {
        other
            .validate(key, lease.token())
            .expect("the lock has survived");
    }
    for lease in leases {
        lease.detach();
    }
}
