//! Logs that share a slow disk: retries don't flood it, and still repair losses.

use std::collections::VecDeque;

use tenure::node::Durable;
use tenure_test_support::effort::variants;

use super::*;

/// The disk writes one entry in this time.
const WRITE: Duration = Duration::from_millis(20);

/// Each node has an elected replica of each log. Each log has a caller that takes one durable lock
/// after the other.
struct Disk {
    clock: ManualClock,
    nodes: Vec<Node>,
    logs: Vec<Log>,
    /// With the time that each has spent here.
    queue: VecDeque<(Duration, Proposal)>,
    /// No entry commits sooner.
    latency: Duration,
    is_stalled: bool,
    /// The proposals of the logs with lower ids are lost.
    lost_below: u64,
    is_busy: bool,
    keys: u64,
}

struct Log {
    replicas: Vec<LogReplica>,
    wait: Option<Durable>,
}

impl Disk {
    fn new(nodes: usize, logs: u64) -> Self {
        let clock = ManualClock::new();
        let nodes: Vec<_> = (0..nodes).map(|_| node(&clock)).collect();
        let logs = (0..logs).map(|id| {
            let span = Span::keys(format!("{id:03}").as_str(), format!("{id:03}~").as_str());
            let replicas = (0..).zip(&nodes).map(|(name, node)| {
                let replica = LogReplica::new(node, id, &span).unwrap();
                replica.elected(name);
                replica
            });
            Log {
                replicas: replicas.collect(),
                wait: None,
            }
        });
        Self {
            logs: logs.collect(),
            clock,
            nodes,
            queue: VecDeque::new(),
            latency: Duration::ZERO,
            is_stalled: false,
            lost_below: 0,
            is_busy: true,
            keys: 0,
        }
    }

    /// Returns the number of locks that have become durable.
    fn run(&mut self, length: Duration) -> usize {
        let mut durable = 0;
        for _ in 0..length.as_millis() / WRITE.as_millis() {
            for id in 0..self.logs.len() {
                if self.is_busy {
                    self.lock(id);
                }
                self.propose(id);
            }
            self.write();
            for log in &mut self.logs {
                if let Some(result) = log.wait.as_ref().and_then(Durable::now) {
                    durable += usize::from(result.is_ok());
                    log.wait = None;
                }
            }
        }
        durable
    }

    fn lock(&mut self, id: usize) {
        let log = &mut self.logs[id];
        if log.wait.is_none()
            && let Some(at) = log.replicas.iter().position(LogReplica::is_leader)
        {
            self.keys += 1;
            let key = format!("{id:03}/{}", self.keys);
            let token = hold(&self.nodes[at], key.as_str(), 1, HOUR);
            log.wait = Some(self.nodes[at].durable(key.as_str(), token));
        }
    }

    fn propose(&mut self, id: usize) {
        for replica in &self.logs[id].replicas {
            while let Some(proposal) = replica.next_proposal().now() {
                if proposal.log() >= self.lost_below {
                    self.queue.push_back((Duration::ZERO, proposal));
                }
            }
        }
    }

    fn write(&mut self) {
        self.clock.advance(WRITE);
        for node in &self.nodes {
            node.advance();
        }
        for (age, _) in &mut self.queue {
            *age += WRITE;
        }
        if !self.is_stalled
            && self
                .queue
                .front()
                .is_some_and(|(age, _)| *age >= self.latency)
        {
            let (_, entry) = self.queue.pop_front().unwrap();
            for replica in &self.logs[entry.log() as usize].replicas {
                replica.apply(replica.applied() + 1, entry.bytes()).unwrap();
            }
        }
    }
}

#[test]
fn busy_logs_get_nearly_all_writes_of_their_disk() {
    for &(nodes, logs, start) in variants(&[(1, 45, 0), (3, 45, 20), (1, 450, 20)], 1) {
        let mut disk = Disk::new(nodes, logs);
        disk.run(start * SECOND);
        let locks = disk.run(60 * SECOND);
        println!("{logs} logs on {nodes} nodes: {locks} durable locks a minute");
        assert!(locks >= 2_800);
    }
}

#[test]
fn a_stall_queues_few_retries_and_the_rate_returns_within_ten_seconds() {
    for (nodes, stall, most_queued) in [(1, 2, 70), (1, 60, 180), (3, 2, 200), (3, 60, 400)] {
        let mut disk = Disk::new(nodes, 45);
        disk.run(20 * SECOND);
        disk.is_stalled = true;
        disk.run(stall * SECOND);
        let queued = disk.queue.len();
        disk.is_stalled = false;
        let rates = [(); 15].map(|()| disk.run(SECOND));
        println!("{nodes} nodes, {stall} s: {queued} entries queued, then {rates:?} locks");
        assert!(queued <= most_queued);
        assert!(rates[10..].iter().all(|&rate| rate >= 45));
    }
}

/// One commit takes 9 s here. The longest stall ends the leads, so each log needs a claim too.
#[test]
fn hundreds_of_logs_recover_within_a_few_commits() {
    let mut disk = Disk::new(1, 450);
    disk.run(30 * SECOND);
    for &(stall, recovery) in variants(&[(2, 10), (60, 10), (180, 30)], 0) {
        disk.is_stalled = true;
        disk.run(stall * SECOND);
        disk.is_stalled = false;
        assert_eq!(disk.nodes[0].shards().is_empty(), stall == 180);
        let rates: Vec<_> = (0..recovery).map(|_| disk.run(SECOND)).collect();
        println!("450 logs, {stall} s: {rates:?} locks");
        assert!(disk.run(10 * SECOND) >= 450);
    }
}

#[test]
fn a_log_with_slow_commits_keeps_its_leader_and_gets_each_entry_once() {
    for latency in [SECOND * 7 / 10, 3 * SECOND, 7 * SECOND, 15 * SECOND] {
        let mut disk = Disk::new(3, 1);
        disk.run(5 * SECOND);
        disk.latency = latency;
        disk.run(12 * latency);
        let replica = disk.logs[0].replicas[0].clone();
        let before = replica.applied();
        assert_eq!(disk.run(20 * latency), 20, "{latency:?}");
        assert_eq!(replica.applied() - before, 20, "{latency:?}");
    }
}

#[test]
fn standbys_leave_a_slow_idle_log_to_its_leader() {
    let mut disk = Disk::new(3, 1);
    disk.is_busy = false;
    disk.latency = 4 * SECOND;
    disk.run(30 * SECOND);
    let replica = disk.logs[0].replicas[0].clone();
    let leader = replica.leader().unwrap();
    for _ in 0..120 {
        disk.run(SECOND);
        assert_eq!(replica.leader(), Some(leader));
    }
}

#[test]
fn a_standby_takes_over_quickly_once_the_log_is_fast_again() {
    let mut disk = Disk::new(2, 1);
    disk.latency = 7 * SECOND;
    disk.run(60 * SECOND);
    disk.latency = Duration::ZERO;
    disk.run(SECOND);
    disk.logs[0]
        .replicas
        .iter()
        .find(|own| own.is_leader())
        .unwrap()
        .deposed();
    disk.run(3 * SECOND);
    assert!(disk.logs[0].replicas.iter().any(LogReplica::is_leader));
}

#[test]
fn one_commit_after_an_outage_releases_the_retries_of_all_logs() {
    let mut disk = Disk::new(1, 45);
    disk.is_busy = false;
    disk.run(5 * SECOND);
    disk.lost_below = 45;
    (0..45).for_each(|id| disk.lock(id));
    assert_eq!(disk.run(4 * SECOND), 0);
    disk.lost_below = 0;
    assert_eq!(disk.run(5 * SECOND), 45);
}

#[test]
fn dead_logs_do_not_use_up_the_retries_of_a_live_one() {
    let mut disk = Disk::new(1, 45);
    disk.is_busy = false;
    disk.lost_below = 44;
    disk.run(20 * SECOND);
    disk.lock(44);
    assert!(disk.logs[44].replicas[0].next_proposal().now().is_some());
    assert_eq!(disk.run(SECOND / 2), 1);
}

#[test]
fn neither_a_stall_nor_earlier_losses_slow_the_repair_of_a_loss() {
    let mut disk = Disk::new(1, 1);
    disk.run(SECOND);
    disk.is_stalled = true;
    disk.run(60 * SECOND);
    disk.is_stalled = false;
    disk.run(2 * SECOND);
    disk.is_busy = false;
    for _ in 0..6 {
        disk.lock(0);
        assert!(disk.logs[0].replicas[0].next_proposal().now().is_some());
        assert_eq!(disk.run(SECOND * 3 / 10), 1);
    }
}

#[test]
fn a_fast_log_does_not_make_the_slow_ones_of_its_node_retry() {
    let mut disk = Disk::new(1, 45);
    let fast = LogReplica::new(&disk.nodes[0], 45, right()).unwrap();
    fast.elected(0);
    let mut locks = 0;
    for _ in 0..600 {
        let _flush = disk.nodes[0].flush(right());
        while let Some(entry) = fast.next_proposal().now() {
            fast.apply(fast.applied() + 1, entry.bytes()).unwrap();
        }
        locks += disk.run(SECOND / 10);
    }
    println!("beside a fast log: {locks} durable locks a minute");
    assert!(locks >= 2_500);
}
