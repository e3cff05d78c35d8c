//! Many idle logs without elections: their standbys share the probes, and still take over in time.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Waker};

use super::*;

const STEP: Duration = Duration::from_millis(100);
/// The two seconds of the manual, and the steps in which the entries are noticed.
const TAKEOVER: Duration = Duration::from_millis(2400);

/// Three nodes, each with an elected replica of each log. Node 2 leads them all. An entry commits
/// at once.
struct Idle {
    clock: ManualClock,
    nodes: Vec<Node>,
    logs: Vec<Vec<LogReplica>>,
}

fn key(log: usize) -> String {
    format!("{log:04}")
}

impl Idle {
    fn new(logs: usize) -> Self {
        let clock = ManualClock::new();
        let nodes: Vec<_> = (0..3).map(|_| node(&clock)).collect();
        let replicas = |log| {
            let span = Span::keys(key(log).as_str(), key(log + 1).as_str());
            let replica = |node| LogReplica::new(node, log as u64, &span).unwrap();
            nodes.iter().map(replica).collect()
        };
        let logs = (0..logs).map(replicas).collect();
        let idle = Self { clock, nodes, logs };
        for name in 0..3 {
            for replicas in &idle.logs {
                replicas[name].elected(name as u64);
            }
            idle.commit();
        }
        idle.run(3 * SECOND);
        assert_eq!(idle.led_by(2), idle.logs.len());
        idle
    }

    /// Commits all proposals, and returns their number. The replicas of a log propose at once.
    fn commit(&self) -> usize {
        let mut entries = 0;
        for replicas in &self.logs {
            let propose = || replicas.iter().filter_map(|own| own.next_proposal().now());
            let mut queue: VecDeque<_> = propose().collect();
            while let Some(entry) = queue.pop_front() {
                entries += 1;
                for replica in replicas {
                    replica.apply(replica.applied() + 1, entry.bytes()).unwrap();
                }
                queue.extend(propose());
            }
        }
        entries
    }

    fn run(&self, length: Duration) -> usize {
        let mut entries = 0;
        for _ in 0..length.as_millis() / STEP.as_millis() {
            self.clock.advance(STEP);
            for node in &self.nodes {
                node.advance();
            }
            entries += self.commit();
        }
        entries
    }

    fn led_by(&self, name: usize) -> usize {
        let logs = self.logs.iter();
        logs.filter(|replicas| replicas[name].is_leader()).count()
    }

    fn has_new_leader(&self, log: usize) -> bool {
        self.logs[log][..2].iter().any(LogReplica::is_leader)
    }
}

/// Over the time in which each log is probed by itself at least once.
fn entries_a_second(logs: usize) -> usize {
    let idle = Idle::new(logs);
    let entries = idle.run(120 * SECOND) / 120;
    println!("{logs} idle logs on three nodes: {entries} entries a second");
    assert_eq!(idle.led_by(2), logs);
    entries
}

#[test]
fn a_hundred_idle_logs_write_about_as_much_as_three_would_alone() {
    assert!(entries_a_second(100) <= 10);
}

#[test]
#[ignore = "it takes a minute: `.ci/long figures` runs it"]
fn a_thousand_idle_logs_write_few_entries() {
    assert!(entries_a_second(1_000) <= 40);
}

#[test]
fn all_idle_logs_of_a_node_that_stops_are_taken_over_in_two_seconds() {
    for tenths in 0..10 {
        let idle = Idle::new(20);
        idle.run(10 * SECOND + tenths * STEP);
        for replicas in &idle.logs {
            replicas[2].deposed();
        }
        idle.run(TAKEOVER);
        assert_eq!(idle.led_by(0) + idle.led_by(1), 20);
    }
}

#[test]
fn an_idle_log_whose_replica_stops_alone_is_taken_over_when_a_caller_looks_for_it() {
    let idle = Idle::new(20);
    for log in [10, 11, 12, 13] {
        idle.logs[log][2].deposed();
    }
    assert_eq!(idle.logs[10][0].leader(), Some(2));
    let span = Span::keys(key(11).as_str(), key(12).as_str());
    assert_eq!(idle.nodes[1].leader_of(span), Some(2));

    let client = Node::builder("test", Routing::Ranges).locks(on(&idle.clock));
    let client = client.coordinating().build().unwrap();
    let calls = Arc::new(Mutex::new(Vec::new()));
    let sent = Arc::clone(&calls);
    client.forward_with(SECOND, move |call| sent.lock().unwrap().push(call));
    let mut query = pin!(client.holder_async(key(12)));
    let mut context = Context::from_waker(Waker::noop());
    assert!(query.as_mut().poll(&mut context).is_pending());
    let call = calls.lock().unwrap().remove(0);
    idle.nodes[0].receive(call.bytes()).unwrap();

    idle.run(TAKEOVER);
    let taken = [10, 11, 12, 13].map(|log| idle.has_new_leader(log));
    assert_eq!(taken, [true, true, true, false]);
    idle.run(120 * SECOND);
    assert!(idle.has_new_leader(13));
}

#[test]
fn a_log_that_was_busy_is_taken_over_in_two_seconds_although_its_node_lives() {
    let idle = Idle::new(20);
    hold(&idle.nodes[2], key(10).as_str(), 1, HOUR);
    idle.run(STEP);
    idle.logs[10][2].deposed();
    idle.run(TAKEOVER);
    assert!(idle.has_new_leader(10));
}
