//! The nodes and the time, and the comparison of a node with the oracle.
//!
//! Each call on a key stands between two calls of [`World::check`]. After the first one the oracle knows exactly which
//! leases are live, so it knows the answer. The second one finds what the call has changed and should not have (I6).

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::time::Duration;

use fastrand::Rng;
use tenure::{FencingToken, Holder, ManualClock, Node, ShardState, Timestamp};

use crate::consensus::{Parcel, Placed};
use crate::groups::Group;
use crate::layout::{KEYS, Layout, unit_of, with_name};
use crate::leases::{Guard, Waiter};
use crate::oracle::{Book, Lease, Tokens, Window, admits};

/// The nodes that run at once.
const NODES: usize = 3;
/// The nodes of a run, those that have crashed included.
pub(crate) const LIVES: usize = 8;

pub(crate) fn ms(length: u64) -> Duration {
    Duration::from_millis(length)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Health {
    Up,
    /// The consensus does not reach it, but clients do.
    CutOff,
    Crashed,
}

pub(crate) struct Server<'n> {
    pub(crate) node: &'n Node,
    clock: ManualClock,
    /// The reading of its clock at time 0.
    origin: u64,
    pub(crate) health: Health,
    /// The end of its term; `u64::MAX` in a run without terms.
    pub(crate) term: u64,
    /// Time has passed since it last reclaimed expired leases.
    pub(crate) is_behind: bool,
    pub(crate) book: Book,
}

impl Server<'_> {
    pub(crate) fn timestamp(&self, time: u64) -> Timestamp {
        Timestamp::from_nanos((self.origin + time) * 1_000_000)
    }

    pub(crate) fn time(&self, timestamp: Timestamp) -> u64 {
        timestamp.as_nanos() / 1_000_000 - self.origin
    }
}

pub(crate) struct World<'n> {
    pub(crate) rng: Rng,
    pub(crate) layout: Layout,
    pub(crate) now: u64,
    nodes: &'n [OnceCell<Node>; LIVES],
    pub(crate) servers: Vec<Server<'n>>,
    /// The shards as the consensus has them, in order.
    pub(crate) placed: Vec<Placed>,
    /// All exports that were ever made.
    pub(crate) parcels: Vec<Parcel>,
    pub(crate) guards: Vec<Guard<'n>>,
    pub(crate) waiters: Vec<Waiter<'n>>,
    pub(crate) groups: BTreeMap<usize, Group<'n>>,
    /// The key and the token of every grant so far.
    pub(crate) granted: Vec<(usize, FencingToken)>,
    tokens: [Tokens; KEYS],
    owners: u64,
    pub(crate) events: BTreeMap<&'static str, u64>,
    pub(crate) log: Vec<String>,
}

impl<'n> World<'n> {
    pub(crate) fn new(seed: u64, nodes: &'n [OnceCell<Node>; LIVES]) -> Self {
        Self {
            rng: Rng::with_seed(seed),
            layout: Layout::new(seed),
            now: 0,
            nodes,
            servers: vec![],
            placed: vec![],
            parcels: vec![],
            guards: vec![],
            waiters: vec![],
            groups: BTreeMap::new(),
            granted: vec![],
            tokens: Default::default(),
            owners: 0,
            events: BTreeMap::new(),
            log: vec![],
        }
    }

    pub(crate) fn run(&mut self, steps: usize) {
        (0..NODES).for_each(|_| self.start_node());
        self.place_shards();
        for _ in 0..steps {
            match self.rng.u32(..100) {
                0..10 => {
                    let ticks = if self.one_in(30) {
                        40
                    } else {
                        self.rng.u64(1..4)
                    };
                    self.pass(ticks);
                }
                10..30 => self.consensus_step(),
                30..48 => self.group_step(),
                _ => self.lease_step(),
            }
            self.check_waited_keys();
            if !self.one_in(3) {
                self.poll_waiters();
            }
        }
        self.drain();
    }

    /// Every lease ends, and the nodes keep nothing of it.
    fn drain(&mut self) {
        while !self.waiters.is_empty() {
            self.cancel_waiter(0);
        }
        while let Some(&number) = self.groups.keys().next() {
            self.end_group(number);
        }
        self.pass(300);
        for at in self.reachable() {
            self.advance(at);
            self.check_node(at);
            let node = self.servers[at].node;
            assert_eq!((node.len(), node.waiting()), (0, 0), "left on node {at}");
        }
    }

    pub(crate) fn start_node(&mut self) {
        let (clock, origin) = (ManualClock::new(), self.rng.u64(..1_000_000_000));
        clock.advance(ms(origin + self.now));
        let options = self.layout.options;
        let node =
            self.nodes[self.servers.len()].get_or_init(|| options.node("simulation", &clock));
        self.servers.push(Server {
            node,
            clock,
            origin,
            health: Health::Up,
            term: if options.has_term { 0 } else { u64::MAX },
            is_behind: false,
            book: Book::default(),
        });
    }

    pub(crate) fn one_in(&mut self, chances: u32) -> bool {
        self.rng.u32(..chances) == 0
    }

    pub(crate) fn new_owner(&mut self) -> u64 {
        self.owners += 1;
        self.owners
    }

    pub(crate) fn note(&mut self, step: impl AsRef<str>) {
        self.log.push(format!("{:>5} {}", self.now, step.as_ref()));
    }

    pub(crate) fn count(&mut self, event: &'static str) {
        *self.events.entry(event).or_default() += 1;
    }

    /// The nodes that clients can call.
    pub(crate) fn reachable(&self) -> Vec<usize> {
        let has_crashed = |&at: &usize| self.servers[at].health == Health::Crashed;
        (0..self.servers.len())
            .filter(|at| !has_crashed(at))
            .collect()
    }

    /// Mostly a node that serves the key, which may be a zombie.
    pub(crate) fn node_for(&mut self, key: usize) -> usize {
        let mut nodes = self.reachable();
        if !self.one_in(8) && nodes.iter().any(|&at| self.servers[at].book.serves(key)) {
            nodes.retain(|&at| self.servers[at].book.serves(key));
        }
        self.rng.choice(nodes).expect("a crashed node is replaced")
    }

    fn pass(&mut self, ticks: u64) {
        self.note(format!("{ticks} ms pass"));
        // A lease is over at its deadline whether it has been reclaimed or not (I4).
        let is_lazy = self.one_in(4);
        for _ in 0..ticks {
            self.now += 1;
            for at in self.reachable() {
                self.servers[at].clock.advance(ms(1));
                self.servers[at].is_behind = true;
                if !is_lazy || self.waiters.iter().any(|it| it.at == at) {
                    self.advance(at);
                }
            }
            self.check_waited_keys();
            self.heartbeats();
        }
        if self.one_in(3) {
            for at in self.reachable() {
                self.check_node(at);
            }
        }
    }

    /// Does the work of a node's driver thread.
    pub(crate) fn advance(&mut self, at: usize) {
        let (now, server) = (self.now, &mut self.servers[at]);
        server.node.advance();
        server.is_behind = false;
        let mut has_renewed_moved = false;
        for key in 0..KEYS {
            let is_served = server.book.serves(key);
            for lease in &mut server.book.keys[key].leases {
                has_renewed_moved |= lease.tend(is_served, (now, server.term)) && lease.has_moved;
            }
        }
        if has_renewed_moved {
            self.count("automatic renewal of a moved lease");
        }
    }

    /// Compares the shards and all keys of a node with the oracle.
    pub(crate) fn check_node(&mut self, at: usize) {
        let server = &self.servers[at];
        let listed = server.node.shards().into_iter();
        let mut listed: Vec<_> = listed.map(|it| (it.span, it.epoch, it.state)).collect();
        let expected = server.book.shards.iter();
        let mut expected: Vec<_> = expected
            .map(|it| (self.layout.span(&it.units), it.epoch, it.state))
            .collect();
        listed.sort_by(|a, b| a.0.cmp(&b.0));
        expected.sort_by(|a, b| a.0.cmp(&b.0));
        assert_eq!(listed, expected, "the shards of node {at}");
        (0..KEYS).for_each(|key| self.check(at, key));
    }

    pub(crate) fn check_waited_keys(&mut self) {
        for (at, key) in self
            .waiters
            .iter()
            .map(|it| (it.at, it.key))
            .collect::<Vec<_>>()
        {
            self.check(at, key);
        }
    }

    /// Checks the state and the epoch in a refusal.
    pub(crate) fn check_not_served(
        &mut self,
        at: usize,
        key: usize,
        state: ShardState,
        epoch: u64,
    ) {
        let book = &self.servers[at].book;
        assert!(
            !book.serves(key),
            "node {at} refuses key {key} of an open shard"
        );
        match book.shard_of(key) {
            Some(shard) => assert_eq!((state, epoch), (shard.state, shard.epoch)),
            None => assert!(
                state == ShardState::Closed && epoch >= book.known[unit_of(key)],
                "{state:?} at epoch {epoch}, of a closed shard"
            ),
        }
    }

    /// Compares the leases of a key with the oracle, and adds those that waiters have got.
    pub(crate) fn check(&mut self, at: usize, key: usize) {
        self.check_with(at, key, None);
    }

    /// The same after a call that has granted `new`.
    pub(crate) fn check_grant(&mut self, at: usize, key: usize, new: &Lease) {
        self.check_with(at, key, Some(new));
        let is_there = self.servers[at].book.keys[key].get(new.token).is_some();
        assert!(
            is_there,
            "I3: node {at} has granted {new:?} of key {key}, and does not have it"
        );
    }

    fn check_with(&mut self, at: usize, key: usize, new: Option<&Lease>) {
        let (now, server) = (self.now, &mut self.servers[at]);
        let mut holders = match with_name!(self.layout.names[key], |it| server.node.holders(it)) {
            Ok(holders) => holders,
            Err(refusal) => return self.check_not_served(at, key, refusal.state, refusal.epoch),
        };
        assert!(
            server.book.serves(key),
            "node {at} answers for key {key}, which it does not serve"
        );
        let state = &mut server.book.keys[key];
        for lease in state.leases.clone() {
            if holders.iter().all(|it| it.token != lease.token) {
                assert!(
                    !lease.must_be_live(now),
                    "I3: at {now}, node {at} lacks {lease:?} of key {key}"
                );
                state.lose(
                    lease.token,
                    Window::new(lease.end.earliest, lease.end.latest.min(now)),
                );
            }
        }
        holders.sort_by_key(|it| it.token);
        for holder in holders {
            if self.servers[at].book.keys[key].get(holder.token).is_none() {
                let lease = new.filter(|it| it.token == holder.token).cloned();
                let lease = lease.or_else(|| self.lease_of_waiter(at, key, &holder));
                let lease = lease.unwrap_or_else(|| {
                    panic!("I4: node {at} has {holder:?} of key {key}, which is over or was never granted")
                });
                self.add_grant(at, key, lease);
            }
            self.check_holder(at, key, &holder);
        }
    }

    pub(crate) fn check_holder(&mut self, at: usize, key: usize, holder: &Holder) {
        let (now, server) = (self.now, &mut self.servers[at]);
        let (deadline, term) = (server.time(holder.deadline), server.term);
        let lease = server.book.keys[key].get(holder.token);
        let lease = lease.unwrap_or_else(|| panic!("I4: node {at} has {holder:?} of key {key}"));
        let seen = format_args!(
            "at {now}, node {at} has {holder:?} of key {key} until {deadline}, for {lease:?}"
        );
        assert!(
            (holder.owner.0, holder.mode) == (lease.owner, lease.mode),
            "I6: {seen}"
        );
        assert!(deadline >= lease.end.earliest, "I3, I5: {seen}");
        assert!(now < deadline && deadline <= lease.end.latest, "I4: {seen}");
        assert!(
            deadline <= term,
            "beyond the term, which ends at {term}: {seen}"
        );
        lease.end.earliest = deadline;
    }

    /// Checks I1 and I2 for a grant, and whatever else could forbid it.
    fn add_grant(&mut self, at: usize, key: usize, lease: Lease) {
        self.note(format!("  node {at} has granted key {key}: {lease:?}"));
        let (now, options, book) = (self.now, self.layout.options, &self.servers[at].book);
        assert!(
            admits(&book.keys[key].leases, lease.mode),
            "I1: beside {:?}",
            book.keys[key]
        );
        assert!(
            book.keys[key].delay.earliest <= now,
            "in the delay of {:?}",
            book.keys[key]
        );
        if options.has_term {
            let is_original = |book: &&Book| {
                book.shard_of(key)
                    .is_some_and(|it| !it.is_imported_elsewhere)
            };
            let books = self.servers.iter().map(|it| &it.book).filter(is_original);
            let leases = books.flat_map(|book| &book.keys[key].leases);
            let live: Vec<_> = leases.filter(|it| it.must_be_live(now)).collect();
            assert!(
                admits(live.iter().copied(), lease.mode),
                "I1: beside {live:?} of all nodes"
            );
        }
        let epoch = book.known[unit_of(key)];
        let highest_epoch = book.shards.iter().map(|it| it.epoch).max();
        if self.tokens[key].record(epoch, lease.token) {
            assert!(
                !options.has_term,
                "I2: a grant after one of a later epoch, in spite of terms"
            );
            self.count("grant by a zombie");
            if highest_epoch > Some(self.placed_at(unit_of(key)).epoch) {
                self.count("grant by a zombie with a higher epoch elsewhere");
            }
        }
        self.count("grant");
        self.granted.push((key, lease.token));
        self.servers[at].book.keys[key].leases.push(lease);
    }

    /// A node has said that a lease lasts until `deadline`. That has to hold wherever the lease is served (I5).
    pub(crate) fn promise(&mut self, at: usize, key: usize, token: FencingToken, deadline: u64) {
        let (now, mut homes) = (self.now, self.reachable());
        homes.retain(|&home| home == at || self.servers[home].book.serves(key));
        for home in homes {
            let book = &mut self.servers[home].book;
            let is_served = book.serves(key);
            if let Some(lease) = book.keys[key].get(token).filter(|it| it.must_be_live(now)) {
                assert!(
                    is_served,
                    "I5: node {at} has renewed {lease:?} in a frozen shard"
                );
                lease.end.extend(Window::new(deadline, deadline));
                self.check(home, key);
            }
        }
    }
}
