//! The nodes of one program, their log, their network and their clock.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::pin::pin;
use std::sync::mpsc::{Receiver, channel};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tenure::node::{Export, Journal, Node, Routing, Shard, Span};
use tenure::{LockManager, ManualClock, Mode, Prevention};

use super::script::{Event, NODES, POSITIONS, Script};

pub(super) const TTL: Duration = Duration::from_secs(30);
const BOUNDS: [&str; POSITIONS + 1] = ["", "c", "e", "g", ""];

pub(super) struct World {
    pub(super) nodes: [Node; NODES],
    /// Of the key and the space at each position.
    pub(super) names: [String; POSITIONS],
    pub(super) loses_calls: Cell<bool>,
    clock: ManualClock,
    journals: Vec<Journal>,
    /// The positions and the node of the shard at each position.
    shards: RefCell<[(Range<usize>, usize); POSITIONS]>,
    epoch: Cell<u64>,
    calls: Receiver<Vec<u8>>,
    sent: RefCell<Vec<Vec<u8>>>,
}

fn name_at(node: &Node, position: usize) -> String {
    let prefix = ["b", "d", "f", "h"][position];
    let is_hashed = matches!(node.routing(), Routing::Hashed { .. });
    (0..1_000)
        .map(|number| format!("{prefix}{number:020}"))
        .find(|name| !is_hashed || node.slot_of(name) == Some(position as u32))
        .expect("each slot has a name")
}

impl World {
    pub(super) fn new(script: &Script) -> Self {
        let clock = ManualClock::new();
        let (network, calls) = channel();
        let nodes = [(); NODES].map(|()| {
            let locks = LockManager::builder()
                .initial_capacity(8)
                .clock(clock.clone())
                .deadlock_prevention(Prevention::WoundWait);
            let node = Node::builder("answers", script.routing)
                .locks(locks)
                .build()
                .unwrap();
            let network = network.clone();
            node.forward_with(TTL, move |call| _ = network.send(call.into_bytes()));
            node
        });
        let replicas = nodes.iter().filter(|_| script.has_journals);
        let world = Self {
            names: std::array::from_fn(|position| name_at(&nodes[0], position)),
            journals: replicas.map(Journal::new).collect(),
            nodes,
            loses_calls: Cell::new(false),
            clock,
            shards: RefCell::default(),
            epoch: Cell::new(1),
            calls,
            sent: RefCell::default(),
        };
        world.open(0..2, script.homes[0]);
        world.open(2..4, script.homes[1]);
        world
    }

    pub(super) fn span(&self, positions: Range<usize>) -> Span {
        match self.nodes[0].routing() {
            Routing::Ranges => Span::keys(BOUNDS[positions.start], BOUNDS[positions.end]),
            _ => Span::from(positions.start as u32..positions.end as u32),
        }
    }

    pub(super) fn shard_at(&self, position: usize) -> (Range<usize>, usize) {
        self.shards.borrow()[position].clone()
    }

    pub(super) fn home(&self, position: usize) -> usize {
        self.shard_at(position).1
    }

    /// Routes the names of a position on a node.
    pub(super) fn view(&self, node: usize, position: usize) -> Shard<'_> {
        self.nodes[node].shard(self.span(position..position + 1))
    }

    fn assign(&self, positions: Range<usize>, node: usize) {
        self.shards.borrow_mut()[positions.clone()].fill((positions, node));
        self.commit(node);
    }

    fn open(&self, positions: Range<usize>, node: usize) {
        let span = self.span(positions.clone());
        match self.journals.get(node) {
            Some(journal) => journal.lead(span, self.epoch.get()).unwrap(),
            None => self.nodes[node].open(span, self.epoch.get()).unwrap(),
        }
        self.assign(positions, node);
    }

    fn commit(&self, leader: usize) {
        while let Some(delta) = self.journals.get(leader).and_then(Journal::cut) {
            for journal in &self.journals {
                journal.apply(&delta).unwrap();
            }
        }
    }

    pub(super) fn replicate(&self) {
        (0..NODES).for_each(|node| self.commit(node));
    }

    pub(super) fn change(&self, event: Event, position: usize) {
        let (positions, home) = self.shard_at(position);
        let node = &self.nodes[home];
        let span = &self.span(positions.clone());
        let epoch = self.epoch.get() + 1;
        self.epoch.set(epoch);
        let next = (home + 1 + epoch as usize / 2 % 2) % NODES;
        match (event, self.journals.get(home)) {
            (Event::Move, None) => {
                node.freeze(span).unwrap();
                let bytes = node.export(span, epoch).unwrap().to_bytes();
                let export = Export::from_bytes(&bytes).unwrap();
                self.nodes[next].import(&export, epoch).unwrap();
                node.close(span).unwrap();
                self.assign(positions, next);
            }
            (Event::Move, Some(journal)) => {
                drop(journal.hand_over(span).unwrap());
                self.commit(home);
                self.open(positions, next);
            }
            (Event::Failover, None) => {
                // The export never arrives.
                node.freeze(span).unwrap();
                node.export(span, epoch).unwrap();
                node.close(span).unwrap();
                self.open(positions, next);
            }
            (Event::Failover, Some(_)) => self.open(positions, next),
            (Event::Split, _) if positions.len() > 1 => {
                let middle = positions.start + 1;
                let halves = [positions.start..middle, middle..positions.end];
                let [left, right] = halves.clone().map(|half| self.span(half));
                node.split(left, right, epoch).unwrap();
                for half in halves {
                    self.assign(half, home);
                }
            }
            (Event::Merge, _) if positions.end < POSITIONS && self.home(positions.end) == home => {
                let (right, _) = self.shard_at(positions.end);
                node.merge(span, self.span(right.clone()), epoch).unwrap();
                self.assign(positions.start..right.end, home);
            }
            (Event::Split | Event::Merge, _) => {}
            (Event::Revocation, _) => _ = self.view(home, position).revoke(&self.names[position]),
            (Event::Wound, _) => {
                let mut older = self.view(home, position).transaction(2, TTL).with_age(1);
                self.drive(older.lock(&self.names[position], Mode::Exclusive), false);
            }
        }
    }

    pub(super) fn pass(&self, seconds: u64) {
        for _ in 0..seconds / 7 {
            self.clock.advance(Duration::from_secs(7));
            for node in &self.nodes {
                node.advance();
            }
            self.deliver();
        }
    }

    /// Each call and each answer goes to all nodes.
    fn carry(&self, call: &[u8]) {
        for receiver in self.nodes.iter().filter(|_| !self.loses_calls.get()) {
            let answer = receiver.receive(call).unwrap().expect("it is a call");
            for node in &self.nodes {
                node.receive(&answer).unwrap();
            }
        }
    }

    pub(super) fn deliver(&self) {
        for call in self.calls.try_iter() {
            self.carry(&call);
            self.sent.borrow_mut().push(call);
        }
    }

    pub(super) fn retry_calls_from(&self, first: usize) {
        for call in &self.sent.borrow()[first..] {
            self.carry(call);
        }
    }

    /// Runs a call without letting time pass. If it `replicates`, the journals commit even if the
    /// answer is ready, so that the next failover loses the same in each release.
    pub(super) fn drive<F: Future>(&self, call: F, replicates: bool) -> Option<F::Output> {
        let mut call = pin!(call);
        let first = self.sent.borrow().len();
        for _ in 0..5 {
            let answer = call.as_mut().poll(&mut Context::from_waker(Waker::noop()));
            self.deliver();
            if replicates && !self.journals.is_empty() {
                self.replicate();
                self.retry_calls_from(first);
            }
            if let Poll::Ready(answer) = answer {
                return Some(answer);
            }
        }
        None
    }
}
