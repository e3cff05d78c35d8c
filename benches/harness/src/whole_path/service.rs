//! The servers, logs and clients of `tenure`, connected as the manual shows.

use std::mem;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tenure::node::{Forwarded, LogReplica, NodeBuilder, Routing, Span};
use tenure::{HashSeed, KeyHash, LockManager, ManualClock, Node};

use super::{
    Batches, KEYS, Keys, ROUND, SERVERS, SHARDS, Shape, TASKS, Traffic, WARM_UP, border, run_tasks,
};

const TIMEOUT: Duration = Duration::from_secs(10);
/// Longer than any run.
const TERM: Duration = Duration::from_hours(24);

/// The servers and their logs.
pub struct Service {
    shape: Shape,
    clock: ManualClock,
    servers: [Node; SERVERS],
    logs: [Mutex<Log>; SERVERS],
}

struct Log {
    replicas: [LogReplica; SERVERS],
    last_index: u64,
}

impl Service {
    /// Builds the servers, and elects the leaders.
    pub fn new(shape: Shape) -> Self {
        let clock = ManualClock::new();
        let servers = std::array::from_fn(|number| server(shape, &clock, number));
        let logs = std::array::from_fn(|id| Mutex::new(Log::new(shape, &servers, id)));
        Self {
            shape,
            clock,
            servers,
            logs,
        }
    }

    /// Makes a client, and warms it up. Clients with different numbers share no row.
    /// [`Shape::Leader`] allows only one client.
    pub fn client(&self, number: u64) -> Client<'_> {
        let node = if self.shape == Shape::Leader {
            self.servers[0].clone()
        } else {
            let builder = builder(self.shape, &self.clock).coordinating();
            builder.build().expect("valid settings")
        };
        let network = Network::default();
        let sent = Arc::clone(&network.sent);
        node.forward_with(TIMEOUT, move |call| {
            sent.lock().expect("no panic").push(call);
        });
        let mut client = Client {
            service: self,
            node,
            network,
            keys: Keys::of_client(number),
            first_owner: 1 + number * TASKS as u64,
        };
        // A lease meets only one shard.
        let factor = if self.shape == Shape::Lease { KEYS } else { 1 };
        for _ in 0..WARM_UP * factor {
            client.run_batch();
        }
        client.traffic().take();
        client
    }

    /// Whether the servers have no lock.
    pub fn is_empty(&self) -> bool {
        self.servers.iter().all(|server| server.is_empty())
    }
}

fn builder(shape: Shape, clock: &ManualClock) -> NodeBuilder {
    let mut locks = LockManager::builder()
        .clock(clock.clone())
        .driver(false)
        .hash_seed(HashSeed::new(7));
    if shape != Shape::DefaultHash {
        locks = locks.key_hash(KeyHash::Xxh3);
    }
    let routing = match shape {
        Shape::Hashed => Routing::Hashed { slots: SHARDS },
        _ => Routing::Ranges,
    };
    Node::builder("bench", routing).locks(locks)
}

fn server(shape: Shape, clock: &ManualClock, number: usize) -> Node {
    let builder = builder(shape, clock);
    let builder = match shape {
        Shape::Leader if number == 0 => builder.coordinating(),
        Shape::Term => builder.with_term(),
        _ => builder,
    };
    let node = builder.build().expect("valid settings");
    if shape == Shape::Term {
        node.extend_term(node.now().saturating_add(TERM));
    }
    node
}

impl Log {
    fn new(shape: Shape, servers: &[Node; SERVERS], id: usize) -> Self {
        let span = |shard| match shape {
            Shape::Hashed => Span::from(shard),
            _ => Span::keys(border(shard), border(shard + 1)),
        };
        let replicas = servers.each_ref().map(|server| {
            let shards = (id as u32..SHARDS).step_by(SERVERS).map(span);
            let builder = LogReplica::builder(server, id as u64).shards(shards);
            builder.build().expect("a new log")
        });
        let leader = if shape == Shape::Leader { 0 } else { id };
        replicas[leader].elected(leader as u64);
        let mut log = Self {
            replicas,
            last_index: 0,
        };
        log.commit(&Traffic::default());
        log
    }

    fn commit(&mut self, traffic: &Traffic) {
        for proposer in &self.replicas {
            while let Some(proposal) = proposer.next_proposal().now() {
                traffic.count_entry(proposal.bytes());
                self.last_index += 1;
                for replica in &self.replicas {
                    let applied = replica.apply(self.last_index, proposal.bytes());
                    applied.expect("the log keeps its order");
                }
            }
        }
    }
}

/// A coordinating node. The thread that runs its tasks also serves their requests.
pub struct Client<'s> {
    service: &'s Service,
    node: Node,
    network: Network,
    keys: Keys,
    first_owner: u64,
}

impl Batches for Client<'_> {
    fn run_batch(&mut self) {
        let Service {
            shape,
            clock,
            servers,
            logs,
        } = self.service;
        let owners = (self.first_owner..).take(TASKS);
        let tasks = owners.map(|owner| shape.run(&self.node, owner, self.keys.of_task()));
        run_tasks(tasks, || {
            self.network.deliver(servers);
            for log in logs {
                log.lock().expect("no panic").commit(&self.network.traffic);
            }
            clock.advance(ROUND);
            for node in servers.iter().chain([&self.node]) {
                node.advance();
            }
        });
    }

    fn traffic(&self) -> &Traffic {
        &self.network.traffic
    }
}

/// Carries the calls of one client. An answer arrives as soon as it is ready.
#[derive(Default)]
struct Network {
    sent: Arc<Mutex<Vec<Forwarded>>>,
    arriving: Vec<Forwarded>,
    buffer: Vec<u8>,
    /// The server that got the last call without a known leader.
    turn: u64,
    traffic: Arc<Traffic>,
}

impl Network {
    fn deliver(&mut self, servers: &[Node; SERVERS]) {
        mem::swap(&mut self.arriving, &mut self.sent.lock().expect("no panic"));
        for call in self.arriving.drain(..) {
            let server = call.leader().unwrap_or_else(|| {
                self.turn = (self.turn + 1) % SERVERS as u64;
                self.turn
            });
            call.bytes().clone_into(&mut self.buffer);
            self.traffic.count_message(&self.buffer);
            let traffic = Arc::clone(&self.traffic);
            let received = servers[server as usize].receive_with(&self.buffer, move |answer| {
                traffic.count_message(&answer);
                call.answer(&answer).expect("a valid answer");
            });
            received.expect("a valid request");
        }
    }
}
