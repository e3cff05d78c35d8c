//! The simulator's remote callers and their checker, on a Raft that is not ours:
//! [`raft-rs`](https://docs.rs/raft).
//!
//! Time passes only by ticks, and all choices come from the seed. So a seed replays.

mod disk;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;

use fastrand::Rng;
use raft::eraftpb::{Entry, Message, MessageType};
use raft::{Config, RawNode, SnapshotStatus, StateRole};
use tenure_simulator::remote::{Committed, Links, Log};

use self::disk::Disk;

/// In ticks.
const HEARTBEAT: usize = 2;
const ELECTION_TIMEOUT: usize = 10;
const LONGEST_DELAY: u64 = 12;
/// A link carries so many messages in a tick, and drops further ones.
const BANDWIDTH: usize = 6;

/// One Raft group, with a replica on each node.
pub struct RaftGroup {
    replicas: Vec<Replica>,
    /// By the tick of their arrival.
    under_way: BTreeMap<u64, Vec<Message>>,
    /// Without it, a leader that is cut off never steps down.
    checks_quorum: bool,
    has_pre_vote: bool,
    /// Of the election timeouts.
    seed: u64,
    rng: Rng,
}

struct Replica {
    raft: RawNode<Disk>,
    /// Committed, and not yet applied.
    ready: VecDeque<(u64, Committed)>,
    /// The index of the last entry that the node has taken.
    applied: u64,
}

fn id_of(node: usize) -> u64 {
    node as u64 + 1
}

fn node_of(id: u64) -> usize {
    id as usize - 1
}

impl Replica {
    fn start(config: &Config, disk: Disk) -> Self {
        let snapshot = disk.snapshot.clone();
        let index = snapshot.get_metadata().index;
        let config = Config {
            applied: index,
            ..config.clone()
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let mut replica = Self {
            raft: RawNode::new(&config, disk, &logger).expect("the options are in order"),
            ready: VecDeque::new(),
            applied: 0,
        };
        if index > 0 {
            replica
                .ready
                .push_back((index, Committed::Snapshot(snapshot.data.to_vec())));
        }
        replica
    }

    fn add_committed(&mut self, entries: Vec<Entry>) {
        for Entry { index, data, .. } in entries {
            self.ready
                .push_back((index, Committed::Entry(data.to_vec())));
        }
    }

    /// Writes what Raft wants written, and returns the messages that it sends.
    fn persist(&mut self) -> Vec<Message> {
        if !self.raft.has_ready() {
            return vec![];
        }
        let mut ready = self.raft.ready();
        let mut messages = ready.take_messages();
        let snapshot = ready.snapshot();
        if !snapshot.is_empty() {
            self.raft.mut_store().install(snapshot.clone());
            let state = Committed::Snapshot(snapshot.data.to_vec());
            self.ready.push_back((snapshot.get_metadata().index, state));
        }
        self.add_committed(ready.take_committed_entries());
        self.raft.mut_store().append(ready.entries());
        if let Some(state) = ready.hs() {
            self.raft.mut_store().hard_state = state.clone();
        }
        messages.extend(ready.take_persisted_messages());
        let mut rest = self.raft.advance(ready);
        // The commit index is not written here. After a restart, it may be behind.
        self.add_committed(rest.take_committed_entries());
        messages.extend(rest.take_messages());
        self.raft.advance_apply();
        messages
    }
}

impl RaftGroup {
    fn config(&self, node: usize) -> Config {
        Config {
            id: id_of(node),
            heartbeat_tick: HEARTBEAT,
            election_tick: ELECTION_TIMEOUT,
            max_size_per_msg: u64::MAX,
            check_quorum: self.checks_quorum,
            pre_vote: self.has_pre_vote,
            ..Config::default()
        }
    }

    fn send_all(&mut self, node: usize, links: &Links) {
        let mut sent = vec![0; self.replicas.len()];
        for message in self.replicas[node].persist() {
            if message.get_msg_type() == MessageType::MsgSnapshot {
                // The leader finds out by its next probe whether the snapshot has arrived.
                self.replicas[node]
                    .raft
                    .report_snapshot(message.to, SnapshotStatus::Finish);
            }
            // Raft answers each copy of a message. Without a limit, retries would multiply.
            sent[node_of(message.to)] += 1;
            if sent[node_of(message.to)] > BANDWIDTH {
                continue;
            }
            for arrival in links.arrivals(&mut self.rng, LONGEST_DELAY) {
                self.under_way
                    .entry(arrival)
                    .or_default()
                    .push(message.clone());
            }
        }
    }
}

impl Log for RaftGroup {
    fn new(nodes: usize, mut rng: Rng) -> Self {
        let mut group = Self {
            replicas: vec![],
            under_way: BTreeMap::new(),
            checks_quorum: rng.u8(..3) == 0,
            has_pre_vote: rng.bool(),
            seed: rng.u64(..),
            rng,
        };
        for node in 0..nodes {
            let disk = Disk::new((0..nodes).map(id_of).collect());
            let replica = Replica::start(&group.config(node), disk);
            group.replicas.push(replica);
        }
        let first = group.rng.usize(..nodes);
        group.elect(first);
        group
    }

    fn tick(&mut self, links: &Links) {
        for message in self.under_way.remove(&links.now()).unwrap_or_default() {
            let to = node_of(message.to);
            if links.connects(node_of(message.from), to) {
                // Raft refuses a proposal that another node has passed on to a former leader.
                let _ = self.replicas[to].raft.step(message);
            }
        }
        for node in (0..self.replicas.len()).filter(|&node| links.is_running(node)) {
            let raft = &mut self.replicas[node].raft;
            // `raft-rs` has picked this timeout by a generator that no seed controls.
            let mut rng = Rng::with_seed(
                self.seed ^ (raft.raft.term << 8 | id_of(node)).wrapping_mul(0x9e37_79b9),
            );
            raft.raft
                .set_randomized_election_timeout(rng.usize(ELECTION_TIMEOUT..2 * ELECTION_TIMEOUT));
            raft.tick();
            self.send_all(node, links);
        }
    }

    fn is_leader(&self, node: usize) -> bool {
        self.replicas[node].raft.raft.state == StateRole::Leader
    }

    fn propose(&mut self, node: usize, entry: Vec<u8>) {
        // Raft drops a proposal during a transfer of the lead.
        let _ = self.replicas[node].raft.propose(vec![], entry);
    }

    fn next(&mut self, node: usize) -> Option<(u64, Committed)> {
        let replica = &mut self.replicas[node];
        let (index, committed) = replica.ready.pop_front()?;
        replica.applied = index;
        Some((index, committed))
    }

    fn compact(&mut self, node: usize, state: Vec<u8>) {
        let replica = &mut self.replicas[node];
        replica.raft.mut_store().compact(replica.applied, state);
    }

    fn restart(&mut self, node: usize) {
        let disk = self.replicas[node].raft.store().clone();
        self.replicas[node] = Replica::start(&self.config(node), disk);
    }

    fn elect(&mut self, node: usize) {
        self.replicas[node]
            .raft
            .campaign()
            .expect("each node is a voter");
    }

    fn transfer(&mut self, from: usize, to: usize) {
        self.replicas[from].raft.transfer_leader(id_of(to));
    }
}

impl fmt::Debug for RaftGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftGroup").finish_non_exhaustive()
    }
}
