//! Three servers with three logs, and two clients, on a network with latencies that counts what it
//! carries. A message takes 1 ms of a manual clock, and a commit 2 ms.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::pending;
use std::pin::{Pin, pin};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::task::Poll;
use std::time::Duration;

use tenure::node::{Forwarded, LogReplica, Node, Routing, Span};
use tenure::{AcquireError, HashSeed, LockManager, ManualClock, Mode, Space, Transaction};

use crate::coordinator::world::{CLIENT, Message, poll, span};

pub(crate) type Millis = u64;

/// No lock expires during a test.
pub(crate) const TTL: Duration = Duration::from_secs(600);
/// A request, its commit and its reply.
pub(crate) const ROUND_TRIP: Millis = 4;
/// Long enough for the retry of a lost message.
pub(crate) const QUIET: Millis = 1500;
/// The second client. Its messages meet no fault.
pub(crate) const RIVAL: usize = 4;
const CALL_TIMEOUT: Millis = 60_000;

/// A key, or a position in the space "names".
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Place {
    Key(&'static str),
    Position(&'static str),
}

/// The subject of a request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Target {
    One(&'static str),
    All([&'static str; 4]),
    /// With both ends.
    Range(&'static str, &'static str),
}

impl Target {
    pub(crate) async fn lock(
        self,
        transaction: &mut Transaction<'_>,
        space: &Space,
        mode: Mode,
        waits: bool,
    ) -> Result<(), AcquireError> {
        // The requests have no trait in common.
        macro_rules! answer {
            ($request:expr) => {
                if waits {
                    $request.await.map(drop)
                } else {
                    $request.try_async().await.map(drop)
                }
            };
        }
        match self {
            Self::One(key) => answer!(transaction.lock(key, mode)),
            Self::All(keys) => answer!(transaction.lock_all(keys.map(|key| (key, mode)))),
            Self::Range(first, last) => {
                answer!(transaction.lock_byte_range(space, first..=last, mode))
            }
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Cost {
    /// Requests and replies.
    pub(crate) messages: usize,
    pub(crate) message_bytes: usize,
    pub(crate) commits: usize,
    pub(crate) log_bytes: usize,
    /// Until the caller has its answer.
    pub(crate) latency: Millis,
}

/// Gives the delay of each copy of a message.
type Delays = Box<dyn FnMut(&Message) -> Vec<Millis>>;

enum Arrival {
    Message(Message),
    Entry { log: usize, bytes: Vec<u8> },
}

pub(crate) struct Timed {
    /// Of the servers, only the first coordinates.
    pub(crate) nodes: Vec<Node>,
    /// For each log, its replica on each server.
    pub(crate) logs: Vec<Vec<LogReplica>>,
    clock: ManualClock,
    now: Cell<Millis>,
    calls: Receiver<(usize, Forwarded)>,
    replies: (Sender<Message>, Receiver<Message>),
    under_way: RefCell<BTreeMap<Millis, Vec<Arrival>>>,
    delays: RefCell<Delays>,
    /// For how long an entry is on its way.
    pub(crate) commit_time: Cell<Millis>,
    stalled_until: Cell<Millis>,
    turn: Cell<u64>,
    cost: RefCell<Cost>,
}

impl Timed {
    /// With the shards from "a", from "i" and from "r" on.
    pub(crate) fn new() -> Self {
        Self::with_shards(&[0, 1, 2].map(span))
    }

    /// Deals the shards to the logs in turn. Each server leads the log with its number.
    pub(crate) fn with_shards(shards: &[Span]) -> Self {
        let clock = ManualClock::new();
        let (transport, calls) = channel();
        let node = |at| {
            let locks = LockManager::builder().clock(clock.clone()).driver(false);
            let mut node =
                Node::builder("bank", Routing::Ranges).locks(locks.hash_seed(HashSeed::new(7)));
            if at == 0 || at >= CLIENT {
                node = node.coordinating();
            } else {
                node = node.grant_before_durable();
            }
            let node = node.build().unwrap();
            let transport = transport.clone();
            node.forward_with(Duration::from_millis(CALL_TIMEOUT), move |call| {
                _ = transport.send((at, call));
            });
            node
        };
        let nodes: Vec<_> = (0..=RIVAL).map(node).collect();
        let log = |log: usize| {
            let own = shards.iter().skip(log).step_by(3).cloned();
            let replica = |node| LogReplica::builder(node, log as u64).shards(own.clone());
            let replicas: Vec<_> = nodes[..3]
                .iter()
                .map(|node| replica(node).build().unwrap())
                .collect();
            replicas[log].elected(log as u64);
            replicas
        };
        let world = Self {
            logs: (0..3).map(log).collect(),
            nodes,
            clock,
            now: Cell::new(0),
            calls,
            replies: channel(),
            under_way: RefCell::default(),
            delays: RefCell::new(Box::new(|_| vec![1])),
            commit_time: Cell::new(2),
            stalled_until: Cell::new(0),
            turn: Cell::new(0),
            cost: RefCell::default(),
        };
        world.pass(5 * ROUND_TRIP);
        world
    }

    pub(crate) fn client(&self) -> &Node {
        &self.nodes[CLIENT]
    }

    /// From now on, a message arrives once after each delay that the function gives for it.
    pub(crate) fn set_delays(&self, delays: impl FnMut(&Message) -> Vec<Millis> + 'static) {
        *self.delays.borrow_mut() = Box::new(delays);
    }

    pub(crate) fn heal(&self) {
        self.set_delays(|_| vec![1]);
    }

    /// Gives these delays to the messages that an action sends. Without any, they are lost.
    pub(crate) fn delaying(&self, delays: &'static [Millis], action: impl FnOnce()) {
        self.send();
        self.set_delays(|_| delays.to_vec());
        action();
        self.tick();
        self.heal();
    }

    /// The logs take no proposal for so long.
    pub(crate) fn stall_logs(&self, time: Millis) {
        self.stalled_until.set(self.now.get() + time);
    }

    fn is_stalled(&self) -> bool {
        self.now.get() < self.stalled_until.get()
    }

    fn schedule(&self, delay: Millis, arrival: Arrival) {
        let mut under_way = self.under_way.borrow_mut();
        under_way
            .entry(self.now.get() + delay)
            .or_default()
            .push(arrival);
    }

    fn route(&self, from: usize, call: Forwarded) -> Message {
        let placed = || self.nodes[0].leader_of(call.span());
        let next = || self.turn.replace(self.turn.get() + 1) % 3;
        Message {
            from,
            to: call.leader().or_else(placed).unwrap_or_else(next) as usize,
            bytes: call.into_bytes(),
        }
    }

    /// Puts the new messages and proposals on their way.
    fn send(&self) {
        let mut cost = self.cost.borrow_mut();
        for replica in self.logs.iter().flatten().filter(|_| !self.is_stalled()) {
            while let Some(proposal) = replica.next_proposal().now() {
                let log = proposal.log() as usize;
                let bytes = proposal.into_bytes();
                cost.commits += 1;
                cost.log_bytes += bytes.len();
                self.schedule(self.commit_time.get(), Arrival::Entry { log, bytes });
            }
        }
        let requests = self
            .calls
            .try_iter()
            .map(|(from, call)| self.route(from, call));
        for message in requests.chain(self.replies.1.try_iter()) {
            cost.messages += 1;
            cost.message_bytes += message.bytes.len();
            let delays = if message.from == RIVAL || message.to == RIVAL {
                vec![1]
            } else {
                self.delays.borrow_mut()(&message)
            };
            for delay in delays {
                self.schedule(delay, Arrival::Message(message.clone()));
            }
        }
    }

    fn deliver(&self, arrival: Arrival) {
        match arrival {
            Arrival::Message(Message { from, to, bytes }) => {
                let replies = self.replies.0.clone();
                let reply = move |bytes| {
                    _ = replies.send(Message {
                        from: to,
                        to: from,
                        bytes,
                    });
                };
                self.nodes[to].receive_with(&bytes, reply).unwrap();
            }
            Arrival::Entry { log, bytes } => {
                for replica in &self.logs[log] {
                    replica.apply(replica.applied() + 1, &bytes).unwrap();
                }
            }
        }
    }

    /// Lets 1 ms pass.
    pub(crate) fn tick(&self) {
        self.send();
        self.now.set(self.now.get() + 1);
        self.clock.advance(Duration::from_millis(1));
        for node in &self.nodes {
            node.advance();
        }
        let due = self.under_way.borrow_mut().remove(&self.now.get());
        for arrival in due.into_iter().flatten() {
            self.deliver(arrival);
        }
    }

    /// Polls a future for so long, unless it is ready before.
    pub(crate) fn run_for<F: Future>(
        &self,
        time: Millis,
        mut future: Pin<&mut F>,
    ) -> Option<F::Output> {
        for _ in 0..time {
            if let Poll::Ready(output) = poll(future.as_mut()) {
                return Some(output);
            }
            self.tick();
        }
        None
    }

    pub(crate) fn run<T>(&self, future: impl Future<Output = T>) -> T {
        self.run_for(2 * CALL_TIMEOUT, pin!(future))
            .expect("it hangs")
    }

    pub(crate) fn pass(&self, time: Millis) {
        self.run_for(time, pin!(pending::<()>()));
    }

    /// Runs until no message and no entry is on its way.
    pub(crate) fn settle(&self) {
        for _ in 0..CALL_TIMEOUT {
            self.tick();
            self.send();
            if self.under_way.borrow().is_empty() && !self.is_stalled() {
                return;
            }
        }
        panic!("the messages do not end");
    }

    /// Runs a future. Its cost includes the work that it leaves to the background.
    pub(crate) fn measure<T>(&self, future: impl Future<Output = T>) -> (T, Cost) {
        self.settle();
        self.cost.take();
        let start = self.now.get();
        let output = self.run(future);
        self.cost.borrow_mut().latency = self.now.get() - start;
        self.settle();
        (output, self.cost.take())
    }

    /// The cost of the work in the background for so long.
    pub(crate) fn cost_of(&self, time: Millis) -> Cost {
        self.cost.take();
        self.pass(time);
        self.cost.take()
    }

    fn try_lock(&self, rival: &mut Transaction<'_>, place: Place, mode: Mode) -> bool {
        let space = self.nodes[RIVAL].space("names");
        let answer = match place {
            Place::Key(key) => self.run(rival.lock(key, mode).try_async()),
            Place::Position(at) => self.run(rival.lock_bytes(&space, at, mode).try_async()),
        };
        assert!(
            matches!(answer, Ok(_) | Err(AcquireError::Held { .. })),
            "{answer:?}"
        );
        answer.is_ok()
    }

    /// A transaction of owner 2 on the other client, with shared locks on these places.
    pub(crate) fn reader(&self, places: &[Place]) -> Transaction<'_> {
        let mut reader = self.nodes[RIVAL].transaction(2, TTL);
        for &place in places {
            assert!(self.try_lock(&mut reader, place, Mode::Shared));
        }
        self.run(reader.keep_alive_async()).unwrap();
        reader
    }

    /// The mode in which the other client finds a place locked.
    pub(crate) fn mode_at(&self, place: Place) -> Option<Mode> {
        let is_refused = |mode| {
            let mut probe = self.nodes[RIVAL].transaction(3, TTL);
            let is_granted = self.try_lock(&mut probe, place, mode);
            self.run(probe.commit_async()).unwrap();
            !is_granted
        };
        if !is_refused(Mode::Exclusive) {
            None
        } else if is_refused(Mode::Shared) {
            Some(Mode::Exclusive)
        } else {
            Some(Mode::Shared)
        }
    }

    /// The number of locks on all nodes.
    pub(crate) fn locks(&self) -> usize {
        self.nodes.iter().map(|node| node.len()).sum()
    }
}
