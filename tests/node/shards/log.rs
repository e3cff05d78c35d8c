//! Replicas of logs, which run their own protocol. A log is a vector here.

mod changes;
mod costs;
mod epochs;
mod formats;
mod idle;
mod leads;
mod mistakes;
mod replays;
mod slow;
mod threads;

use std::time::Duration;

use tenure::node::{LogError, LogReplica, Node, Proposal, Routing, Span};
use tenure::{AcquireError, FencingToken, ManualClock};
use tenure_test_support::setup::{HOUR, SECOND, hold, on};

const KEY: &str = "zoe/the-balance-of-her-account-in-euros";

fn all() -> Span {
    Span::keys("", "")
}

fn left() -> Span {
    Span::keys("", "m")
}

/// It has [`KEY`].
fn right() -> Span {
    Span::keys("m", "")
}

/// Its guards are local, so a test decides when their changes commit.
fn node(clock: &ManualClock) -> Node {
    Node::builder("test", Routing::Ranges)
        .locks(on(clock))
        .grant_before_durable()
        .build()
        .unwrap()
}

struct Host {
    node: Node,
    replica: LogReplica,
    /// It neither proposes nor applies.
    is_cut_off: bool,
}

/// Two logs without a node in common. Hosts 0 and 1 have log 0, which begins with all keys. Hosts 2
/// and 3 have log 1.
struct Logs {
    clock: ManualClock,
    hosts: Vec<Host>,
    entries: [Vec<Vec<u8>>; 2],
}

impl Host {
    fn new(clock: &ManualClock, at: usize) -> Self {
        let node = node(clock);
        let replica = LogReplica::builder(&node, at as u64 / 2).shards((at < 2).then(all));
        Self {
            replica: replica.build().unwrap(),
            node,
            is_cut_off: false,
        }
    }
}

impl Logs {
    fn without_leaders() -> Self {
        let clock = ManualClock::new();
        Self {
            hosts: (0..4).map(|at| Host::new(&clock, at)).collect(),
            clock,
            entries: Default::default(),
        }
    }

    /// Hosts 0 and 2 lead.
    fn new() -> Self {
        let mut logs = Self::without_leaders();
        logs.elect(0);
        logs.elect(2);
        logs
    }

    fn node(&self, at: usize) -> Node {
        self.hosts[at].node.clone()
    }

    fn replica(&self, at: usize) -> &LogReplica {
        &self.hosts[at].replica
    }

    fn proposal(&self, at: usize) -> Proposal {
        self.replica(at).next_proposal().now().expect("it has work")
    }

    fn elect(&mut self, at: usize) {
        self.replica(at).elected(at as u64);
        self.settle();
    }

    fn restart(&mut self, at: usize) {
        self.hosts[at] = Host::new(&self.clock, at);
    }

    fn restart_from_snapshot(&mut self, at: usize) {
        let index = self.replica(at).applied();
        let snapshot = self.replica(at).snapshot().unwrap();
        self.restart(at);
        self.replica(at).install(index, &snapshot).unwrap();
    }

    fn commit(&mut self, proposal: Proposal) {
        if let Some(entries) = self.entries.get_mut(proposal.log() as usize) {
            entries.push(proposal.into_bytes());
        }
        self.deliver();
    }

    fn deliver(&self) {
        for (at, host) in self
            .hosts
            .iter()
            .enumerate()
            .filter(|(_, host)| !host.is_cut_off)
        {
            let entries = (1..).zip(&self.entries[at / 2]);
            for (index, entry) in entries.skip(host.replica.applied() as usize) {
                host.replica.apply(index, entry).unwrap();
            }
        }
    }

    /// Commits one proposal. False if there is none.
    fn step(&mut self) -> bool {
        let mut hosts = self.hosts.iter().filter(|host| !host.is_cut_off);
        let proposal = hosts.find_map(|host| host.replica.next_proposal().now());
        proposal.map(|proposal| self.commit(proposal)).is_some()
    }

    fn settle(&mut self) {
        while self.step() {}
        self.deliver();
    }

    /// Lets that time pass in small parts, with the embedder's `work` after each.
    fn pass_with(&mut self, length: Duration, mut work: impl FnMut(&mut Self)) {
        for _ in 0..length.as_millis() / 100 {
            self.clock.advance(SECOND / 10);
            for host in &self.hosts {
                host.node.advance();
            }
            work(self);
        }
    }

    fn pass(&mut self, length: Duration) {
        self.pass_with(length, Self::settle);
    }

    fn hold_durably(&mut self, at: usize) -> FencingToken {
        let token = hold(&self.node(at), KEY, 1, HOUR);
        let durable = self.node(at).durable(KEY, token);
        self.settle();
        assert!(matches!(durable.now(), Some(Ok(_))));
        token
    }

    /// The hosts on which the key's shard is open.
    fn servers(&self, key: &str) -> Vec<usize> {
        (0..4)
            .filter(|&at| self.node(at).local_holder(key).is_ok())
            .collect()
    }

    /// Only that host serves the key. It has the lock, and higher tokens after it. (I1, I2)
    #[track_caller]
    fn assert_kept(&self, at: usize, token: FencingToken) {
        assert_eq!(self.servers(KEY), [at]);
        let node = self.node(at);
        let rival = node.try_acquire(KEY, 2, HOUR);
        assert!(matches!(rival, Err(AcquireError::Held { .. })), "{rival:?}");
        node.release(KEY, token).unwrap();
        assert!(node.try_acquire(KEY, 2, HOUR).unwrap().token() > token);
    }
}
