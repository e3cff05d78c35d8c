//! A simulation gives the same tokens and wake-ups in each run, on any thread and in any process.

use std::process::Command;
use std::{env, fs, thread};

use tenure::node::{LogReplica, Node, NodeBuilder, Routing};
use tenure::{LockManager, ManualClock, Mode};
use tenure_test_support::setup::ms;
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::tokio_time::paused;
use crate::workload::{Trace, spawn_caller, spawn_crowd, spawn_retries};

/// In a child process: the file for its trace.
const OUTPUT: &str = "TENURE_TEST_TRACE";
/// The number of seeds, if more than one.
const SEEDS: &str = "TENURE_REPLAY_SEEDS";

/// Compares the traces of a simulation. Each of the `expected` words has to occur in them.
pub(crate) fn assert_replays(expected: &[&str], simulate: impl Fn(u64, &Trace) + Sync) {
    let seeds = env::var(SEEDS).map_or(1, |seeds| seeds.parse().expect("a number"));
    let run = || {
        let trace = Trace::default();
        (0..seeds).for_each(|seed| simulate(seed, &trace));
        trace.lines().join("\n")
    };
    let first = run();
    if let Some(file) = env::var_os(OUTPUT) {
        return fs::write(file, first).expect("writable");
    }
    for word in expected {
        assert!(first.contains(word), "the trace lacks {word}");
    }
    let on_thread = thread::scope(|scope| scope.spawn(run).join()).expect("no panic");
    for other in [run(), on_thread, trace_of_child()] {
        for (at, (one, other)) in first.lines().zip(other.lines()).enumerate() {
            assert_eq!(one, other, "line {at}");
        }
        assert_eq!(first.len(), other.len());
    }
}

/// Runs this test in another process. On Linux, that has one processor.
fn trace_of_child() -> String {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let program = env::current_exe().expect("a program has a path");
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let allowed = status
        .lines()
        .find_map(|line| line.strip_prefix("Cpus_allowed_list:"));
    let mut command = Command::new(&program);
    if let Some(processor) = allowed.and_then(|list| list.trim().split([',', '-']).next()) {
        command = Command::new("taskset");
        command.args(["-c", processor]).arg(program);
    }
    command.args(["--exact", thread::current().name().expect("a test")]);
    let output = command
        .env(OUTPUT, file.path())
        .output()
        .expect("it starts");
    assert!(output.status.success(), "{output:?}");
    fs::read_to_string(file).expect("written")
}

fn assert_replays_paused(expected: &[&str], simulate: impl AsyncFn(u64, &Trace) + Sync) {
    assert_replays(expected, |seed, trace| {
        paused().block_on(async {
            simulate(seed, trace).await;
            sleep(ms(5000)).await;
        });
    });
}

pub(crate) fn node() -> NodeBuilder {
    Node::builder("bank", Routing::Hashed { slots: 4 }).tokio_time()
}

fn spawn_all(locks: &LockManager, seed: u64, trace: &Trace) {
    spawn_crowd(locks, trace);
    for owner in 0..24 {
        spawn_caller(locks, owner, seed, trace);
        spawn_retries(locks, owner, trace);
    }
}

/// Carries the calls of `from` to each of the nodes in turn, unless they name a leader.
fn connect(from: &Node, to: &[Node]) {
    let (network, mut calls) = mpsc::unbounded_channel();
    from.forward_with(ms(200), move |call| _ = network.send(call));
    let to = to.to_vec();
    tokio::spawn(async move {
        let mut turn = 0;
        while let Some(call) = calls.recv().await {
            turn += 1;
            let receiver = &to[call.leader().unwrap_or(turn) as usize % to.len()];
            let bytes = call.bytes().to_vec();
            receiver
                .receive_with(&bytes, move |answer| _ = call.answer(&answer))
                .expect("intact");
        }
    });
}

/// Runs a log with a replica on each server.
fn start_log(servers: &[Node], slot: u32) -> Vec<LogReplica> {
    let replica = |server| LogReplica::new(server, u64::from(slot) + 1, slot).expect("valid");
    let replicas: Vec<_> = servers.iter().map(replica).collect();
    let (log, mut entries) = mpsc::unbounded_channel();
    for own in replicas.clone() {
        let log = log.clone();
        tokio::spawn(async move { while log.send(own.next_proposal().await).is_ok() {} });
    }
    let all = replicas.clone();
    tokio::spawn(async move {
        let mut index = 0;
        while let Some(entry) = entries.recv().await {
            sleep(ms(2)).await;
            index += 1;
            for replica in &all {
                replica.apply(index, entry.bytes()).expect("in order");
            }
        }
    });
    replicas
}

#[test]
fn a_manager_replays_in_paused_time() {
    assert_replays_paused(&["Deadlock", "Expired", "Elapsed"], async |seed, trace| {
        let builder = LockManager::builder().deadlock_detection(16).tokio_time();
        let locks = builder.build().expect("valid");
        spawn_all(&locks, seed, trace);
        sleep(ms(500)).await;
        trace.note(locks.snapshot());
        let mut events = locks.events(10_000);
        sleep(ms(1000)).await;
        while let Some(event) = events.try_next() {
            trace.note(event);
        }
    });
}

#[test]
fn a_manager_replays_on_a_manual_clock_without_a_seed() {
    assert_replays_paused(&["Expired"], async |seed, trace| {
        let clock = ManualClock::new();
        let locks = LockManager::builder()
            .clock(clock.clone())
            .build()
            .expect("valid");
        spawn_all(&locks, seed, trace);
        for _ in 0..300 {
            sleep(ms(10)).await;
            clock.advance(ms(10));
            locks.advance();
        }
    });
}

#[test]
fn the_drop_of_a_manager_replays() {
    assert_replays_paused(&["Closed"], async |_, trace| {
        let locks = LockManager::builder().tokio_time().build().expect("valid");
        spawn_crowd(&locks, trace);
        sleep(ms(10)).await;
    });
}

#[test]
fn the_lapse_of_a_term_replays() {
    assert_replays_paused(&["SessionOver"], async |_, trace| {
        let node = node().with_term().build().expect("valid");
        node.open(0..4, 1).expect("new");
        node.extend_term(node.now().saturating_add(ms(100)));
        spawn_crowd(&node, trace);
        sleep(ms(200)).await;
        node.extend_term(node.now().saturating_add(ms(100)));
        sleep(ms(2000)).await;
    });
}

#[test]
fn the_moves_of_a_shard_replay() {
    assert_replays_paused(&["NotServed"], async |seed, trace| {
        let nodes = [node(), node()].map(|node| node.build().expect("valid"));
        nodes[0].open(0..4, 1).expect("new");
        connect(&nodes[0], &nodes[1..]);
        connect(&nodes[1], &nodes[..1]);
        spawn_all(&nodes[0], seed, trace);
        let client = node().coordinating().build().expect("valid");
        connect(&client, &nodes);
        for owner in 30..42 {
            spawn_caller(&nodes[1], owner, seed, trace);
            spawn_caller(&client, 100 + owner, seed, trace);
        }
        let [mut from, mut to] = nodes.each_ref();
        for epoch in 2..8 {
            sleep(ms(130)).await;
            from.freeze(0..4).expect("open");
            to.import(&from.export(0..4, epoch).expect("frozen"), epoch)
                .expect("new");
            from.close(0..4).expect("exported");
            (from, to) = (to, from);
        }
    });
}

#[test]
fn the_failovers_of_logs_replay() {
    assert_replays_paused(&["Ok(Ok(()))"], async |seed, trace| {
        let servers = [node(), node()].map(|node| node.coordinating().build().expect("valid"));
        let logs: Vec<_> = (0..4).map(|slot| start_log(&servers, slot)).collect();
        for (first, server) in [0, 100].into_iter().zip(&servers) {
            connect(server, &servers);
            (first..first + 10).for_each(|owner| spawn_caller(server, owner, seed, trace));
        }
        for leader in [0, 1, 0, 1] {
            for log in &logs {
                log[leader].elected(leader as u64);
            }
            sleep(ms(300)).await;
        }
    });
}

#[test]
fn a_failover_within_a_backlog_of_several_entries_replays() {
    assert_replays_paused(&["partly"], async |_, trace| {
        const LOCKS: usize = 12_000;
        let node = || Node::builder("bank", Routing::Hashed { slots: 1 }).tokio_time();
        let servers = [node(), node()].map(|node| node.coordinating().build().expect("valid"));
        connect(&servers[0], &servers);
        let log = start_log(&servers, 0);
        log[0].elected(0);
        sleep(ms(100)).await;
        let mut transaction = servers[0].transaction(1, ms(1000));
        let keys = (0..LOCKS).map(|key| (key, Mode::Exclusive));
        transaction.lock_all(keys).await.expect("free");
        let _flush = servers[0].flush(0);
        sleep(ms(1)).await;
        log[1].elected(1);
        log[1].ready().await.expect("it leads");
        let survivors: Vec<_> = servers[1].iter().map(|holder| holder.key).collect();
        if (1..LOCKS).contains(&survivors.len()) {
            trace.note("partly");
            for key in survivors {
                trace.note(key);
            }
        }
    });
}
