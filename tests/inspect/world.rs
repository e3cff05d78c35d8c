//! Three servers and their clients on one manual clock, with a network that the test drives.

use std::cell::{Cell, RefCell};
use std::pin::{Pin, pin};
use std::sync::mpsc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tenure::node::inspect::{Inspector, Lock, Query};
use tenure::node::{Forwarded, LogReplica, Node, NodeBuilder, Routing, Span};
use tenure::{Builder, Clock, LockManager, ManualClock, Timestamp};

pub(crate) const TTL: Duration = Duration::from_secs(60);
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(5);
pub(crate) const HASHED: Routing = Routing::Hashed { slots: 48 };
const STEP: Duration = Duration::from_millis(5);

/// Adds the options of a server's node, and those of its manager.
pub(crate) type ServerOptions = fn(NodeBuilder, Builder) -> NodeBuilder;

pub(crate) const WITH_NAMES: ServerOptions = |node, locks| node.locks(locks).key_names(true);

pub(crate) struct World {
    pub(crate) clock: ManualClock,
    routing: Routing,
    pub(crate) servers: Vec<Node>,
    /// A node without shards and without options.
    pub(crate) operator: Node,
    clients: RefCell<Vec<Node>>,
    /// Each shard with the index of its server. Empty if the shards are in logs.
    pub(crate) table: RefCell<Vec<(Span, usize)>>,
    /// For each log, its replicas and its last index.
    pub(crate) logs: Vec<(Vec<LogReplica>, Cell<u64>)>,
    network: (mpsc::Sender<Forwarded>, mpsc::Receiver<Forwarded>),
    /// The server that gets no message, and proposes nothing.
    pub(crate) silent: Cell<Option<usize>>,
    /// No log commits anything.
    pub(crate) is_stalled: Cell<bool>,
    /// Unless it is 0, the seed by which messages are lost, duplicated, delayed and misrouted.
    pub(crate) faults: Cell<u64>,
    /// The servers answer at once, by `receive`.
    pub(crate) polls: Cell<bool>,
    turn: Cell<usize>,
    pub(crate) messages: Cell<usize>,
    pub(crate) longest_request: Cell<usize>,
    pub(crate) longest_answer: Cell<usize>,
}

/// Twelve shards, which the servers have in turn.
pub(crate) fn shards(routing: Routing) -> Vec<(Span, usize)> {
    let border = |at: u32| match at {
        0 | 12 => String::new(),
        _ => format!("accounts/{:02}", 8 * at),
    };
    let span = |at: u32| match routing {
        Routing::Ranges => Span::keys(border(at), border(at + 1)),
        _ => Span::slots(4 * at..4 * at + 4),
    };
    (0..12).map(|at| (span(at), at as usize % 3)).collect()
}

/// A name that its key does not have.
pub(crate) fn account(number: usize) -> String {
    format!("accounts/{number:02}/balance-in-cents")
}

impl World {
    pub(crate) fn new(routing: Routing) -> Self {
        Self::with(routing, shards(routing), WITH_NAMES)
    }

    pub(crate) fn with(
        routing: Routing,
        table: Vec<(Span, usize)>,
        options: ServerOptions,
    ) -> Self {
        let clock = ManualClock::new();
        let locks = || LockManager::builder().clock(clock.clone()).driver(false);
        let node = |label: &str| Node::builder("bank", routing).label(label);
        let servers = ["a", "b", "c"].map(|label| options(node(label), locks()).build().unwrap());
        for (span, server) in &table {
            servers[*server].open(span, 1).unwrap();
        }
        let world = Self {
            operator: node("operator").locks(locks()).build().unwrap(),
            clock,
            routing,
            servers: servers.into(),
            clients: RefCell::default(),
            table: RefCell::new(table),
            logs: vec![],
            network: mpsc::channel(),
            silent: Cell::default(),
            is_stalled: Cell::default(),
            faults: Cell::default(),
            polls: Cell::default(),
            turn: Cell::default(),
            messages: Cell::default(),
            longest_request: Cell::default(),
            longest_answer: Cell::default(),
        };
        for node in world.servers.iter().chain([&world.operator]) {
            world.connect(node);
        }
        world
    }

    /// Each shard has a log, with a replica on each server. The guards of a server are local.
    pub(crate) fn with_logs(routing: Routing) -> Self {
        let options = |node, locks| WITH_NAMES(node, locks).grant_before_durable();
        let mut world = Self::with(routing, vec![], options);
        for (log, (span, leader)) in (1..).zip(shards(routing)) {
            let replica = |server| LogReplica::new(server, log, &span).unwrap();
            let replicas: Vec<_> = world.servers.iter().map(replica).collect();
            replicas[leader].elected(leader as u64);
            world.logs.push((replicas, Cell::new(0)));
        }
        world.pass(4 * STEP);
        world
    }

    fn connect(&self, node: &Node) {
        let network = self.network.0.clone();
        node.forward_with(CALL_TIMEOUT, move |call| _ = network.send(call));
    }

    pub(crate) fn client(&self, label: &str) -> Node {
        self.client_with(|builder| builder.label(label))
    }

    pub(crate) fn client_with(&self, options: impl FnOnce(NodeBuilder) -> NodeBuilder) -> Node {
        let locks = LockManager::builder().clock(self.clock.clone());
        let builder = Node::builder("bank", self.routing).locks(locks.driver(false));
        let client = options(builder.coordinating()).build().unwrap();
        self.connect(&client);
        self.clients.borrow_mut().push(client.clone());
        client
    }

    pub(crate) fn inspect(&self) -> Inspector {
        self.operator.inspect()
    }

    pub(crate) fn now(&self) -> Timestamp {
        self.clock.now()
    }

    /// The index of the server whose plain shard has the span.
    pub(crate) fn server_of(&self, span: &Span) -> Option<usize> {
        let table = self.table.borrow();
        Some(table.iter().find(|own| own.0.contains(span))?.1)
    }

    /// A long name in a plain shard of that server.
    pub(crate) fn key_on(&self, server: usize) -> String {
        let is_there =
            |name: &String| self.server_of(&self.operator.span_of(name).unwrap()) == Some(server);
        (0..100).map(account).find(is_there).unwrap()
    }

    /// Moves the plain shard with that index to the next server.
    pub(crate) fn move_shard(&self, at: usize) {
        let (span, from) = self.table.borrow()[at].clone();
        let (old, to) = (&self.servers[from], (from + 1) % 3);
        let own = old.shards().into_iter().find(|own| own.span == span);
        let epoch = own.unwrap().epoch + 1;
        old.freeze(&span).unwrap();
        let export = old.export(&span, epoch).unwrap();
        self.servers[to].import(&export, epoch).unwrap();
        old.close(&span).unwrap();
        self.table.borrow_mut()[at].1 = to;
    }

    /// Lets that server lead all logs.
    pub(crate) fn fail_over(&self, server: usize) {
        for (replicas, _) in &self.logs {
            if !replicas[server].is_leader() {
                replicas[server].elected(server as u64);
            }
        }
        self.pass(4 * STEP);
    }

    /// Moves each plain shard to the next server, or lets that server lead all logs.
    pub(crate) fn reassign(&self, leader: usize) {
        if self.logs.is_empty() {
            let count = self.table.borrow().len();
            (0..count).for_each(|at| self.move_shard(at));
        } else {
            // One that was displaced stands by, until it is told that it was deposed.
            let replicas = self.logs.iter().map(|(replicas, _)| &replicas[leader]);
            replicas
                .filter(|own| !own.is_leader())
                .for_each(LogReplica::deposed);
            self.fail_over(leader);
        }
    }

    /// Drops all further messages of a client, as if its process had died.
    pub(crate) fn disconnect(&self, client: &Node) {
        while self.exchange() {}
        client.forward_with(CALL_TIMEOUT, drop);
    }

    fn draw(&self) -> u64 {
        let mut state = self.faults.get();
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        self.faults.set(state);
        if state == 0 { u64::MAX } else { state % 16 }
    }

    fn deliver(&self, call: Forwarded) {
        self.messages.set(self.messages.get() + 1);
        let longest = self.longest_request.get().max(call.bytes().len());
        self.longest_request.set(longest);
        let named = call.leader().map(|leader| leader as usize);
        let mut server = match named.or_else(|| self.server_of(call.span())) {
            Some(server) => server,
            None if self.logs.is_empty() => return,
            None => self.turn.replace(self.turn.get() + 1) % 3,
        };
        let fault = self.draw();
        match fault {
            0 => return,
            1 => return self.network.0.send(call).unwrap(),
            2 | 3 => self.network.0.send(call.clone()).unwrap(),
            4 => server = (server + 1) % 3,
            _ => {}
        }
        if self.silent.get() == Some(server) {
            return;
        }
        let (node, is_lost) = (&self.servers[server], fault == 5);
        if self.polls.get() {
            let answer = node.receive(call.bytes()).unwrap().unwrap();
            let longest = self.longest_answer.get().max(answer.len());
            self.longest_answer.set(longest);
            if !is_lost {
                call.answer(&answer).unwrap();
            }
        } else {
            let bytes = call.bytes().to_vec();
            let reply = move |answer: Vec<u8>| {
                if !is_lost {
                    call.answer(&answer).unwrap();
                }
            };
            node.receive_with(&bytes, reply).unwrap();
        }
    }

    /// Delivers the calls so far, and commits the proposals. False if there were none.
    pub(crate) fn exchange(&self) -> bool {
        let calls: Vec<_> = self.network.1.try_iter().collect();
        let mut is_busy = !calls.is_empty();
        for call in calls {
            self.deliver(call);
        }
        for (replicas, index) in self.logs.iter().filter(|_| !self.is_stalled.get()) {
            let live = (0..3).filter(|&server| self.silent.get() != Some(server));
            let live: Vec<_> = live.map(|server| &replicas[server]).collect();
            for proposal in live.iter().filter_map(|own| own.next_proposal().now()) {
                is_busy = true;
                index.set(index.get() + 1);
                for replica in &live {
                    replica.apply(index.get(), proposal.bytes()).unwrap();
                }
            }
        }
        is_busy
    }

    fn tick(&self, step: Duration) {
        self.clock.advance(step);
        let clients = self.clients.borrow().clone();
        for node in self.servers.iter().chain(&clients).chain([&self.operator]) {
            node.advance();
        }
    }

    /// Lets so much time pass, with all messages.
    pub(crate) fn pass(&self, time: Duration) {
        for _ in 0..100 {
            while self.exchange() {}
            self.tick(time / 100);
        }
    }

    /// Runs a future to its end. Time passes only while nothing else happens.
    pub(crate) fn run<F: IntoFuture>(&self, future: F) -> F::Output {
        let mut future = pin!(future.into_future());
        let limit = self.now().saturating_add(TTL);
        let mut idle = 0;
        while self.now() < limit {
            if let Poll::Ready(result) = poll(future.as_mut()) {
                return result;
            }
            idle = if self.exchange() { 0 } else { idle + 1 };
            if idle > 2 {
                self.tick(STEP);
            }
        }
        panic!("the call does not end");
    }

    /// Runs a request until it waits in its queue.
    pub(crate) fn start<'f, F: IntoFuture<IntoFuture: 'f>>(
        &self,
        request: F,
    ) -> Pin<Box<F::IntoFuture>> {
        let mut request = Box::pin(request.into_future());
        for _ in 0..8 {
            assert!(poll(request.as_mut()).is_pending(), "it has to wait");
            self.exchange();
            self.tick(STEP);
        }
        request
    }

    /// All pages of a list, for which all shards have to answer.
    pub(crate) fn list(&self, mut query: Query) -> Vec<Lock> {
        let mut all = vec![];
        loop {
            let page = self.run(self.inspect().locks(query.clone()));
            assert_eq!(page.unanswered, []);
            all.extend(page.items);
            let Some(next) = page.next else { return all };
            query = query.after(next.to_string().parse().unwrap());
        }
    }

    pub(crate) fn all(&self) -> Vec<Lock> {
        self.list(Query::new())
    }
}

pub(crate) fn poll<F: Future + ?Sized>(future: Pin<&mut F>) -> Poll<F::Output> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

/// The names of the locks, sorted.
pub(crate) fn names<'l>(locks: impl IntoIterator<Item = &'l Lock>) -> Vec<String> {
    let mut names: Vec<_> = locks.into_iter().map(|lock| lock.key.to_string()).collect();
    names.sort();
    names
}

/// Plain shards and logs, by slots and by ranges.
pub(crate) fn worlds() -> impl Iterator<Item = World> {
    let routings = [HASHED, Routing::Ranges].into_iter();
    routings.flat_map(|routing| [World::new(routing), World::with_logs(routing)])
}

/// Rounded to the nearest: the age of a grant is known to a tick.
pub(crate) fn seconds(time: Duration) -> u64 {
    (time + Duration::from_millis(500)).as_secs()
}
