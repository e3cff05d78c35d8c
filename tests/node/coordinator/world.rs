//! Three nodes with a shard each, and a client, on one manual clock.

use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::thread;
use std::time::Duration;

use tenure::node::{LogReplica, Node, Routing, Span};
use tenure::{Builder, HashSeed, LockManager, ManualClock};
use tenure_test_support::timeout;

pub(crate) const TTL: Duration = Duration::from_secs(3);
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(2);
pub(crate) const STEP: Duration = Duration::from_millis(10);
pub(crate) const CLIENT: usize = 3;

/// The keys from "a", from "i" and from "r" on.
pub(crate) fn span(shard: usize) -> Span {
    let borders = ["", "i", "r", ""];
    Span::keys(borders[shard], borders[shard + 1])
}

#[derive(Clone)]
pub(crate) struct Message {
    pub(crate) from: usize,
    pub(crate) to: usize,
    pub(crate) bytes: Vec<u8>,
}

#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Network {
    pub(crate) messages: Vec<Message>,
    /// The node of each shard.
    pub(crate) owners: [usize; 3],
    /// How many requests each node was sent.
    pub(crate) requests: [usize; 4],
    pub(crate) longest: usize,
    /// A node that gets and sends nothing.
    pub(crate) cut_off: Option<usize>,
    /// That node is cut off from its logs only.
    pub(crate) reaches_clients: bool,
    /// Delivers within `send`, so that blocking calls work.
    pub(crate) is_instant: bool,
    /// Uses `receive` in place of `receive_with`.
    pub(crate) polls: bool,
    /// Routes by `Forwarded::leader` alone.
    pub(crate) follows_leaders: bool,
    epoch: u64,
    /// The first two shards are one.
    is_merged: bool,
    turn: usize,
    logs: [Vec<Vec<u8>>; 3],
}

pub(crate) struct World {
    pub(crate) nodes: Vec<Node>,
    /// For each shard, its replica on each of the three nodes.
    journals: Vec<Vec<LogReplica>>,
    clock: ManualClock,
    network: Mutex<Network>,
}

pub(crate) fn poll<F: Future + ?Sized>(future: Pin<&mut F>) -> Poll<F::Output> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

impl World {
    /// One whose network delivers at once.
    pub(crate) fn instant() -> Arc<Self> {
        let world = Self::new(false);
        world.network().is_instant = true;
        world
    }

    pub(crate) fn new(has_journals: bool) -> Arc<Self> {
        Self::with(has_journals, |locks| locks)
    }

    /// Node 1 does not coordinate, so its guards are local.
    pub(crate) fn with(has_journals: bool, options: impl Fn(Builder) -> Builder) -> Arc<Self> {
        let clock = ManualClock::new();
        let node = |at| {
            let locks = options(
                LockManager::builder()
                    .clock(clock.clone())
                    .driver(false)
                    .hash_seed(HashSeed::new(7)),
            );
            let node = Node::builder("bank", Routing::Ranges).locks(locks);
            let node = if at == 1 {
                node.grant_before_durable()
            } else {
                node.coordinating()
            };
            node.build().unwrap()
        };
        let nodes: Vec<_> = (0..4).map(node).collect();
        let mut journals: Vec<Vec<_>> = vec![];
        for shard in 0..3 {
            if has_journals {
                journals.push(
                    nodes[..3]
                        .iter()
                        .map(|node| LogReplica::new(node, shard as u64, span(shard)).unwrap())
                        .collect(),
                );
                journals[shard][shard].elected(shard as u64);
            } else {
                nodes[shard].open(span(shard), 1).unwrap();
            }
        }
        let network = Mutex::new(Network {
            owners: [0, 1, 2],
            epoch: 1,
            ..Network::default()
        });
        let world = Arc::new(Self {
            nodes,
            journals,
            clock,
            network,
        });
        world.connect(CALL_TIMEOUT);
        world.commit();
        world
    }

    /// Gives each node its transport. For a blocking call, the timeout is also a real time.
    pub(crate) fn connect(self: &Arc<Self>, timeout: Duration) {
        for (from, node) in self.nodes.iter().enumerate() {
            let world = Arc::downgrade(self);
            node.forward_with(timeout, move |call| {
                let Some(world) = world.upgrade() else { return };
                let shard = (0..3)
                    .find(|&shard| span(shard).contains(call.span()))
                    .unwrap();
                let mut network = world.network();
                let to = match call.leader() {
                    _ if !network.follows_leaders => network.owners[shard],
                    Some(leader) => leader as usize,
                    None => network.turn % 3,
                };
                network.turn += 1;
                network.requests[to] += 1;
                drop(network);
                world.post(Message {
                    from,
                    to,
                    bytes: call.into_bytes(),
                });
            });
        }
    }

    pub(crate) fn client(&self) -> &Node {
        &self.nodes[CLIENT]
    }

    pub(crate) fn network(&self) -> MutexGuard<'_, Network> {
        self.network
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    fn post(self: &Arc<Self>, message: Message) {
        let mut network = self.network();
        network.longest = network.longest.max(message.bytes.len());
        if network.is_instant {
            drop(network);
            return self.deliver(&message);
        }
        network.messages.push(message);
    }

    pub(crate) fn take(&self) -> Vec<Message> {
        std::mem::take(&mut self.network().messages)
    }

    pub(crate) fn deliver(
        self: &Arc<Self>,
        &Message {
            from,
            to,
            ref bytes,
        }: &Message,
    ) {
        if self
            .network()
            .cut_off
            .is_some_and(|node| node == from || node == to)
            && !self.network().reaches_clients
        {
            return;
        }
        let world = Arc::downgrade(self);
        let reply = move |bytes| {
            if let Some(world) = world.upgrade() {
                world.post(Message {
                    from: to,
                    to: from,
                    bytes,
                });
            }
        };
        if !self.network().polls {
            self.nodes[to].receive_with(bytes, reply).unwrap();
        } else if let Some(answer) = self.nodes[to].receive(bytes).unwrap() {
            reply(answer);
        }
    }

    /// Commits the deltas of the true leaders. A node that is cut off learns nothing of them.
    pub(crate) fn commit(&self) {
        for (shard, replicas) in self.journals.iter().enumerate() {
            let (leader, cut_off) = {
                let network = self.network();
                (network.owners[shard], network.cut_off)
            };
            while let Some(proposal) = replicas[leader].next_proposal().now() {
                self.network().logs[shard].push(proposal.into_bytes());
                let end = self.network().logs[shard].len();
                for at in (0..3).filter(|&at| Some(at) != cut_off) {
                    for index in replicas[at].applied() as usize..end {
                        let entry = self.network().logs[shard][index].clone();
                        replicas[at].apply(index as u64 + 1, &entry).unwrap();
                    }
                }
            }
        }
    }

    /// Delivers and commits until nothing is left. No time passes.
    pub(crate) fn settle(self: &Arc<Self>) {
        self.commit();
        while !self.network().messages.is_empty() {
            self.take().iter().for_each(|message| self.deliver(message));
            self.commit();
        }
    }

    pub(crate) fn tick(&self) {
        self.jump(STEP);
    }

    pub(crate) fn jump(&self, time: Duration) {
        self.clock.advance(time);
        for node in &self.nodes {
            node.advance();
        }
    }

    /// Polls a future for so long, unless it is ready before.
    pub(crate) fn run_for<F: Future>(
        self: &Arc<Self>,
        time: Duration,
        mut future: Pin<&mut F>,
    ) -> Option<F::Output> {
        for _ in 0..time.as_millis() / STEP.as_millis() {
            if let Poll::Ready(output) = poll(future.as_mut()) {
                return Some(output);
            }
            self.settle();
            self.tick();
        }
        None
    }

    pub(crate) fn run<T>(self: &Arc<Self>, future: impl Future<Output = T>) -> T {
        self.run_for(Duration::from_secs(100), pin!(future))
            .expect("it hangs")
    }

    /// Runs a future while no log commits, so that a failover loses its grants.
    pub(crate) fn run_without_commits<T>(self: &Arc<Self>, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        loop {
            if let Poll::Ready(output) = poll(future.as_mut()) {
                return output;
            }
            let messages = self.take();
            assert!(!messages.is_empty(), "it hangs");
            for message in &messages {
                self.deliver(message);
            }
        }
    }

    /// Makes a blocking call on another thread, and meanwhile keeps running the `work`.
    pub(crate) fn block<T: Send>(
        self: &Arc<Self>,
        call: impl FnOnce() -> T + Send,
        mut work: impl FnMut(),
    ) -> T {
        self.connect(timeout::TIMEOUT);
        thread::scope(|scope| {
            let caller = scope.spawn(call);
            while !caller.is_finished() {
                work();
                timeout::give_way();
            }
            caller.join().unwrap()
        })
    }

    pub(crate) fn pass(self: &Arc<Self>, time: Duration) {
        self.run_for(time, pin!(std::future::pending::<()>()));
    }

    /// Moves a shard, and merges the first two while they are on one node.
    /// With journals it fails over, and the old leader is not told.
    pub(crate) fn relocate(&self, shard: usize, to: usize) {
        let mut network = self.network();
        network.epoch += 3;
        let (first, was_merged) = (network.owners[0], std::mem::take(&mut network.is_merged));
        let (from, epoch) = (
            std::mem::replace(&mut network.owners[shard], to),
            network.epoch,
        );
        drop(network);
        if let Some(replicas) = self.journals.get(shard) {
            replicas[to].deposed();
            return replicas[to].elected(to as u64);
        }
        if was_merged {
            self.nodes[first]
                .split(span(0), span(1), epoch - 1)
                .unwrap();
        }
        if from != to {
            self.nodes[from].freeze(span(shard)).unwrap();
            let export = self.nodes[from].export(span(shard), epoch).unwrap();
            self.nodes[to].import(&export, epoch).unwrap();
            self.nodes[from].close(span(shard)).unwrap();
        }
        let [left, right, _] = self.network().owners;
        if left == right {
            self.nodes[left].merge(span(0), span(1), epoch + 1).unwrap();
            self.network().is_merged = true;
        }
    }

    /// The number of entries in all logs.
    pub(crate) fn entries(&self) -> usize {
        self.network().logs.iter().map(Vec::len).sum()
    }

    /// The number of locks on all nodes.
    pub(crate) fn locks(&self) -> usize {
        self.nodes.iter().map(|node| node.len()).sum()
    }
}
