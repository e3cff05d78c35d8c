//! Three nodes with a replica of each log, and a coordinator without shards, on one manual clock.
//!
//! The test plays the logs and the network. No entry commits until it says so. A request reaches
//! its node at once, unless the test has chosen another [`Route`].

use std::cell::{Cell, RefCell};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use tenure::node::{Forwarded, LogReplica};

use super::*;

const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// One log, with a replica on each node.
pub(super) struct Log {
    pub(super) replicas: [LogReplica; 3],
    pub(super) entries: RefCell<Vec<Vec<u8>>>,
    /// The true leader.
    pub(super) leader: Cell<usize>,
    /// Deposed leaders that get no entries.
    is_behind: [Cell<bool>; 3],
    wire: Arc<Wire>,
}

impl Log {
    pub(super) fn leading(&self) -> &LogReplica {
        &self.replicas[self.leader.get()]
    }

    /// The next proposal of that replica. It is lost, unless the test applies it.
    pub(super) fn cut(&self, at: usize) -> Option<Vec<u8>> {
        Some(self.replicas[at].next_proposal().now()?.into_bytes())
    }

    /// Commits an entry.
    pub(super) fn apply(&self, entry: &[u8]) {
        self.entries.borrow_mut().push(entry.to_vec());
        for at in (0..3).filter(|&at| !self.is_behind[at].get()) {
            self.catch_up(at);
        }
    }

    pub(super) fn catch_up(&self, at: usize) {
        self.is_behind[at].set(false);
        let (replica, entries) = (&self.replicas[at], self.entries.borrow());
        for (index, entry) in (1..).zip(&*entries).skip(replica.applied() as usize) {
            replica.apply(index, entry).unwrap();
        }
    }

    /// Lets the next cut have the grants of the coordinator's transactions. By themselves, these
    /// wait for a `prepare`, or for some time.
    pub(super) fn hurry(&self, at: usize) {
        for shard in self.replicas[at].shards() {
            drop(self.wire.nodes[at].flush(shard));
        }
    }

    /// Cuts and applies until nothing is left, and returns the entries.
    pub(super) fn commit(&self, at: usize) -> Vec<Vec<u8>> {
        // A change of a local guard has to cause its cut by itself.
        if self.wire.is_used.load(Ordering::Relaxed) {
            self.hurry(at);
        }
        let entries = std::iter::from_fn(|| self.cut(at));
        entries.inspect(|entry| self.apply(entry)).collect()
    }

    /// Elects a replica, and returns its claim. If it leads, it loses what it has not committed.
    pub(super) fn claim(&self, at: usize) -> Vec<u8> {
        self.replicas[at].deposed();
        self.catch_up(at);
        self.replicas[at].elected(at as u64);
        self.cut(at).expect("it claims the log")
    }

    /// Lets a replica lead, and commits only its claim. The former leader is not told.
    pub(super) fn usurp(&self, at: usize) {
        self.is_behind[self.leader.replace(at)].set(true);
        self.apply(&self.claim(at));
    }

    /// Lets a replica lead. Former leaders learn of it from the claim.
    pub(super) fn take_over(&self, at: usize) {
        self.usurp(at);
        (0..3).for_each(|other| self.catch_up(other));
        self.commit(at);
    }

    /// The bytes of each of them.
    pub(super) fn sizes_of(&self, call: impl FnOnce()) -> Vec<usize> {
        let before = self.entries.borrow().len();
        call();
        let entries = self.entries.borrow();
        entries[before..].iter().map(Vec::len).collect()
    }

    pub(super) fn snapshot(&self, at: usize) -> Vec<u8> {
        self.replicas[at].snapshot().unwrap()
    }
}

/// Where the coordinator's requests go.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Route {
    #[default]
    Leader,
    /// To the leader. All replies are lost, also those to earlier requests.
    OneWay,
    Node(usize),
    /// To that node, whose replies are lost.
    OneWayTo(usize),
    Nowhere,
}

struct Wire {
    nodes: [Node; 3],
    route: Mutex<Route>,
    sent: Mutex<Vec<Forwarded>>,
    is_used: AtomicBool,
}

impl Wire {
    fn deliver(self: &Arc<Self>, call: Forwarded, route: Route) {
        let (at, is_answered) = match route {
            Route::Leader => (self.leader_of(call.span()), true),
            Route::OneWay => (self.leader_of(call.span()), false),
            Route::Node(at) => (at, true),
            Route::OneWayTo(at) => (at, false),
            Route::Nowhere => return,
        };
        let (request, wire) = (call.bytes().to_vec(), Arc::downgrade(self));
        let reply = move |answer: Vec<u8>| {
            let route = wire.upgrade().map(|wire| *wire.route.lock().unwrap());
            if is_answered && !matches!(route, Some(Route::OneWay)) {
                call.answer(&answer).unwrap();
            }
        };
        self.nodes[at].receive_with(&request, reply).unwrap();
    }

    /// The node that has the span at the highest epoch.
    fn leader_of(&self, span: &Span) -> usize {
        let epoch = |&at: &usize| {
            let shards = self.nodes[at].shards().into_iter();
            let own = shards.filter(|shard| shard.span.overlaps(span));
            own.map(|shard| shard.epoch).max()
        };
        (0..3).max_by_key(epoch).unwrap()
    }
}

/// The first node leads all logs at first. The group stands for its first log, too.
pub(super) struct Group {
    pub(super) clock: ManualClock,
    pub(super) client: Node,
    pub(super) logs: Vec<Log>,
    pub(super) routing: Routing,
    wire: Arc<Wire>,
}

impl Group {
    pub(super) fn new(routing: Routing, span: impl Into<Span>) -> Self {
        Self::with(routing, [vec![span.into()]], builder)
    }

    pub(super) fn of_each_routing() -> [Self; 2] {
        [Self::new(HASHED, ALL), Self::new(Routing::Ranges, all())]
    }

    /// Each log has these shards.
    pub(super) fn with(
        routing: Routing,
        logs: impl IntoIterator<Item = Vec<Span>>,
        builder: impl Fn(Routing, &ManualClock) -> NodeBuilder,
    ) -> Self {
        let group = Self::without_leaders(routing, logs, builder);
        group.logs.iter().for_each(|log| log.take_over(0));
        group
    }

    pub(super) fn without_leaders(
        routing: Routing,
        logs: impl IntoIterator<Item = Vec<Span>>,
        builder: impl Fn(Routing, &ManualClock) -> NodeBuilder,
    ) -> Self {
        let clock = ManualClock::new();
        let node = || builder(routing, &clock).grant_before_durable();
        let wire = Arc::new(Wire {
            nodes: [(); 3].map(|()| node().build().unwrap()),
            route: Mutex::default(),
            sent: Mutex::default(),
            is_used: AtomicBool::new(false),
        });
        let log = |(id, shards): (u64, Vec<Span>)| Log {
            replicas: wire.nodes.each_ref().map(|node| {
                let replica = LogReplica::builder(node, id).shards(&shards);
                replica.build().unwrap()
            }),
            entries: RefCell::default(),
            leader: Cell::new(0),
            is_behind: Default::default(),
            wire: Arc::clone(&wire),
        };
        let logs = (0..).zip(logs).map(log).collect();

        let client = builder(routing, &clock).coordinating().build().unwrap();
        let transport = Arc::clone(&wire);
        client.forward_with(CALL_TIMEOUT, move |call| {
            transport.is_used.store(true, Ordering::Relaxed);
            // No further request joins a call that was read, such as one that is lost.
            _ = call.bytes();
            transport.sent.lock().unwrap().push(call.clone());
            let route = *transport.route.lock().unwrap();
            transport.deliver(call, route);
        });
        Self {
            clock,
            client,
            logs,
            routing,
            wire,
        }
    }

    /// A transaction of the coordinator. Owners with lower numbers are older.
    pub(super) fn begin(&self, owner: u64) -> Transaction<'_> {
        self.client.transaction(owner, TTL).with_age(owner)
    }

    pub(super) fn route(&self, route: Route) {
        *self.wire.route.lock().unwrap() = route;
    }

    /// Delivers a late copy of each request that was ever sent.
    pub(super) fn replay(&self, route: Route) {
        let sent = self.wire.sent.lock().unwrap().clone();
        for call in sent {
            self.wire.deliver(call, route);
        }
    }

    /// Takes the requests that were sent so far.
    pub(super) fn take_sent(&self) -> Vec<Forwarded> {
        std::mem::take(&mut self.wire.sent.lock().unwrap())
    }

    /// Delivers late copies of requests to their leaders.
    pub(super) fn deliver(&self, calls: &[Forwarded]) {
        for call in calls {
            self.wire.deliver(call.clone(), Route::OneWay);
        }
    }

    /// Makes a call that gets no reply, and cancels it. The coordinator's clean-up is lost once.
    pub(super) fn give_up(&self, route: Route, call: impl IntoFuture) {
        self.route(route);
        let mut call = Task::new(call.into_future());
        call.poll();
        self.route(Route::Nowhere);
        drop(call);
        self.route(Route::Leader);
    }

    /// Commits the proposals of the true leaders until none is left. False if there was none.
    pub(super) fn settle(&self) -> bool {
        let next = || (self.logs.iter()).find_map(|log| log.leading().next_proposal().now());
        let commit = |proposal: tenure::node::Proposal| {
            self.logs[proposal.log() as usize].apply(proposal.bytes());
        };
        std::iter::from_fn(next).map(commit).count() > 0
    }

    /// Runs a call while the logs commit. Time passes only if the call waits for a retry.
    #[track_caller]
    pub(super) fn run<F: IntoFuture>(&self, call: F) -> F::Output {
        self.finish(&mut Task::new(call.into_future()))
    }

    #[track_caller]
    pub(super) fn finish<F: Future>(&self, task: &mut Task<F>) -> F::Output {
        for _ in 0..5_000 {
            let wakes = task.wakes();
            if let Some(output) = task.poll() {
                return output;
            }
            if !self.settle() && task.wakes() == wakes {
                self.advance(SECOND / 100);
            }
        }
        panic!("it hangs");
    }

    pub(super) fn advance(&self, time: Duration) {
        self.clock.advance(time);
        for node in self.wire.nodes.iter().chain([&self.client]) {
            node.advance();
        }
    }

    /// Lets that many seconds pass, and calls `each` after each.
    pub(super) fn pass(&self, seconds: u32, mut each: impl FnMut()) {
        for _ in 0..seconds {
            self.advance(SECOND);
            each();
        }
    }

    /// The number of locks on each node.
    pub(super) fn lens(&self) -> [usize; 3] {
        self.wire.nodes.each_ref().map(|node| node.len())
    }

    /// The number of locks that a takeover would find in each replica of the first log.
    pub(super) fn counts(&self) -> [usize; 3] {
        let count = |snapshot: &[u8]| {
            let (node, replica) = self.new_replica(&ManualClock::new());
            replica.install(0, snapshot).unwrap();
            lead_alone(&replica);
            node.len()
        };
        let snapshots = [0, 1, 2].map(|at| self.snapshot(at));
        let first = count(&snapshots[0]);
        // A takeover is slow, and most snapshots are equal.
        (snapshots.each_ref()).map(|own| {
            if *own == snapshots[0] {
                first
            } else {
                count(own)
            }
        })
    }

    /// A replica of the first log on a further node. It has applied nothing.
    pub(super) fn new_replica(&self, clock: &ManualClock) -> (Node, LogReplica) {
        let node = local_node(self.routing, clock);
        let replica = LogReplica::builder(&node, 0).build().unwrap();
        (node, replica)
    }

    pub(super) fn split(&self, left: &Span, right: &Span) {
        self.run(self.leading().split(left, right)).unwrap();
    }

    pub(super) fn move_to(&self, span: &Span, from: usize, to: u64) {
        let change = self.logs[from].leading().move_to(span, to);
        self.run(change).unwrap();
    }
}

impl std::ops::Deref for Group {
    type Target = Log;

    fn deref(&self) -> &Log {
        &self.logs[0]
    }
}

impl std::ops::Index<usize> for Group {
    type Output = Node;

    fn index(&self, at: usize) -> &Node {
        &self.wire.nodes[at]
    }
}

/// A node whose guards are local, also with a log.
pub(super) fn local_node(routing: Routing, clock: &ManualClock) -> Node {
    let node = builder(routing, clock).grant_before_durable();
    node.build().unwrap()
}

/// Commits the proposals of a replica whose log has no other.
pub(super) fn commit_alone(replica: &LogReplica) {
    while let Some(proposal) = replica.next_proposal().now() {
        let index = replica.applied() + 1;
        replica.apply(index, proposal.bytes()).unwrap();
    }
}

pub(super) fn lead_alone(replica: &LogReplica) {
    replica.elected(9);
    commit_alone(replica);
}
