//! The subject: a plain manager, or nodes with their shards and terms. No node calls another.

use std::cell::RefCell;
use std::ops::Range;

use tenure::node::Span;
use tenure::{
    Builder, Events, HashSeed, KeyHash, LockManager, ManualClock, Node, Space, Timestamp,
};

use super::Subject;
use super::layout::{Layout, NODES, UNITS, ticks};
use super::logs::Logs;
use super::script::{Setting, Terms};
use super::spec::{State, Unit};
use tenure_test_support::setup::ms;

/// Shorter than most TTLs.
const TERM: u64 = 16;

pub(crate) struct Host {
    pub(crate) locks: LockManager,
    pub(crate) node: Option<Node>,
    pub(crate) space: Space,
    pub(crate) events: Option<Events>,
    clock: ManualClock,
    pub(crate) term: Term,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Term {
    end: u64,
    pub(crate) is_stopped: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Stage {
    Open,
    Frozen,
    /// At that tick, with these bytes.
    Exported(u64, Vec<u8>),
    /// The leader of its log has stopped its guards, and the next leader has yet to take over.
    HandedOver,
    /// The old node has yet to close it.
    ImportedFrom(usize),
}

/// A shard, as the embedder's consensus has it.
#[derive(Clone, Debug)]
pub(crate) struct Shard {
    pub(crate) units: Range<usize>,
    pub(crate) node: usize,
    /// It counts only if shards have journals.
    pub(crate) log: usize,
    pub(crate) stage: Stage,
    pub(crate) term: Term,
}

pub(crate) struct Cluster {
    setting: Setting,
    pub(crate) layout: Layout,
    pub(crate) hosts: Vec<Host>,
    pub(crate) shards: Vec<Shard>,
    pub(crate) epoch: u64,
    /// A `prepare` runs them while it waits.
    pub(crate) logs: Option<RefCell<Logs>>,
    now: u64,
}

pub(crate) fn builder(setting: Setting, clock: &ManualClock) -> Builder {
    let mut builder = LockManager::builder().clock(clock.clone()).driver(false);
    builder = builder
        .hash_seed(HashSeed::new(setting.hash_seed.into()))
        .key_hash([KeyHash::SipHash, KeyHash::Xxh3][usize::from(setting.hash_seed / 2 % 2)])
        .introspection((setting.hash_seed / 4).is_multiple_of(4))
        .keep_expired(true);
    builder = setting
        .prevention
        .into_iter()
        .fold(builder, Builder::deadlock_prevention);
    builder = setting
        .max_waiters_per_key
        .into_iter()
        .fold(builder, Builder::max_waiters_per_key);
    builder.deadlock_victim(setting.victim)
}

/// Starts a node, or a plain manager. The clocks of different nodes are far apart.
fn start(setting: Setting, is_node: bool, at: usize) -> (LockManager, Option<Node>, ManualClock) {
    let clock = ManualClock::new();
    clock.advance(ms(at as u64 * 1_000_003));
    let locks = builder(setting, &clock);
    if !is_node {
        let locks = setting
            .max_leases
            .into_iter()
            .fold(locks, Builder::max_keys);
        return (locks.build().unwrap(), None, clock);
    }
    // All clocks go at one rate, and the specification has exact deadlines.
    let builder = Node::builder("simulation", setting.routing).clock_drift(0.0);
    let mut node = builder.locks(locks).grant_before_durable();
    node = match setting.terms {
        Terms::None => node,
        Terms::OfNodes => node.with_term(),
        Terms::OfShards => node.with_shard_terms(),
    };
    if let Some(limit) = setting.max_leases {
        node = node.max_leases_per_shard(limit);
    }
    if (usize::from(setting.hash_seed) + at).is_multiple_of(2) {
        node = node.index_shards();
    }
    let node = node.build().unwrap();
    (LockManager::clone(&node), Some(node), clock)
}

/// Starts a node that needs no term, and has no callers.
pub(crate) fn start_standby(setting: Setting, at: usize) -> (Node, ManualClock) {
    let terms = Terms::None;
    let (_, node, clock) = start(Setting { terms, ..setting }, true, at);
    (node.expect("it is a node"), clock)
}

impl Cluster {
    pub(crate) fn new(setting: Setting, subject: Subject) -> Self {
        let (locks, node, clock) = start(setting, subject != Subject::Manager, 0);
        let layout = Layout::new(setting.routing, &locks, node.as_ref());
        let shard = Shard {
            units: 0..UNITS,
            node: 0,
            log: 0,
            stage: Stage::Open,
            term: Term::default(),
        };
        let mut cluster = Self {
            setting,
            layout,
            hosts: vec![],
            shards: vec![shard],
            epoch: 1,
            logs: None,
            now: 0,
        };
        cluster.install(0, (locks, node, clock));
        if subject.has_moves() {
            (1..NODES).for_each(|at| cluster.restart(at));
        }
        if setting.has_journals {
            let mut logs = Logs::new(setting, &cluster.layout, &cluster.nodes());
            logs.lead(0, 0);
            cluster.logs = Some(RefCell::new(logs));
        } else if let Some(node) = &cluster.hosts[0].node {
            node.open(cluster.span(0), 1).unwrap();
        }
        cluster.renew_terms();
        cluster
    }

    /// Puts a new node in the place of that one.
    pub(crate) fn restart(&mut self, at: usize) {
        self.install(at, start(self.setting, true, at));
    }

    fn install(
        &mut self,
        at: usize,
        (locks, node, clock): (LockManager, Option<Node>, ManualClock),
    ) {
        let (space, events) = (
            locks.space(&self.layout.space),
            self.setting.has_subscriber.then(|| locks.events(256)),
        );
        let host = Host {
            locks,
            node,
            space,
            events,
            clock,
            term: Term::default(),
        };
        let replaced = at..self.hosts.len().min(at + 1);
        self.hosts.splice(replaced, [host]);
    }

    pub(crate) fn nodes(&self) -> Vec<Node> {
        let hosts = self.hosts.iter();
        hosts.filter_map(|host| host.node.clone()).collect()
    }

    pub(crate) fn node(&self, at: usize) -> &Node {
        self.hosts[at]
            .node
            .as_ref()
            .expect("only nodes have shards")
    }

    pub(crate) fn shard_of(&self, unit: usize) -> usize {
        self.shards
            .iter()
            .position(|shard| shard.units.contains(&unit))
            .expect("each unit is in a shard")
    }

    pub(crate) fn span(&self, shard: usize) -> Span {
        self.layout.span(&self.shards[shard].units)
    }

    pub(crate) fn next_epoch(&mut self) -> u64 {
        self.epoch += 1;
        self.epoch
    }

    /// The term under which a shard is served.
    pub(crate) fn term(&mut self, shard: usize) -> &mut Term {
        match self.setting.terms {
            Terms::OfNodes => &mut self.hosts[self.shards[shard].node].term,
            _ => &mut self.shards[shard].term,
        }
    }

    pub(crate) fn term_end(&self, unit: usize) -> u64 {
        let shard = &self.shards[self.shard_of(unit)];
        match self.setting.terms {
            Terms::None => u64::MAX,
            Terms::OfNodes => self.hosts[shard.node].term.end,
            Terms::OfShards => shard.term.end,
        }
    }

    /// Whether the term of that node has lapsed, or of any node.
    pub(crate) fn has_lapsed(&self, node: impl Into<Option<usize>>) -> bool {
        let hosts = node
            .into()
            .map_or(&self.hosts[..], |node| &self.hosts[node..=node]);
        self.setting.terms == Terms::OfNodes && hosts.iter().any(|host| host.term.end <= self.now)
    }

    /// Renews each term that is not stopped, once half of it is over.
    pub(crate) fn renew_terms(&mut self) {
        let now = self.now;
        let renew = |term: &mut Term| {
            let is_due = !term.is_stopped && term.end <= now + TERM / 2;
            is_due.then(|| term.end = now + TERM).is_some()
        };
        let until = |node: &Node| Timestamp::from_nanos(node.now().as_nanos() + TERM * 1_000_000);
        for at in 0..self.hosts.len() {
            if self.setting.terms == Terms::OfNodes && renew(&mut self.hosts[at].term) {
                self.node(at).extend_term(until(self.node(at)));
            }
        }
        for at in 0..self.shards.len() {
            if self.setting.terms == Terms::OfShards && renew(&mut self.shards[at].term) {
                let node = self.node(self.shards[at].node);
                node.extend_shard_term(self.span(at), until(node)).unwrap();
            }
        }
    }

    /// Gives a merged shard the earlier of two terms.
    pub(crate) fn merge_terms(&mut self, left: usize, right: Term) {
        let term = &mut self.shards[left].term;
        term.end = term.end.min(right.end);
    }

    pub(crate) fn move_clocks(&mut self, ticks: u64) {
        self.now += ticks;
        self.hosts
            .iter()
            .for_each(|host| host.clock.advance(ms(ticks)));
        if let Some(logs) = &mut self.logs {
            logs.get_mut().move_clock(ticks);
        }
    }

    /// The tick of the run that a timestamp of this node stands for.
    pub(crate) fn tick_of(&self, node: usize, time: Timestamp) -> u64 {
        self.now + ticks(time.saturating_duration_since(self.hosts[node].locks.now()))
    }

    /// Where the units are, and in which state.
    pub(crate) fn publish(&self) -> [Unit; UNITS] {
        std::array::from_fn(|unit| {
            let shard = &self.shards[self.shard_of(unit)];
            let state = match shard.stage {
                Stage::Exported(at, _) => State::Exported(at),
                Stage::HandedOver => State::Exported(self.now),
                _ if self.term_end(unit) <= self.now => State::Lapsed,
                Stage::Frozen => State::Frozen,
                _ => State::Served,
            };
            let former = match shard.stage {
                Stage::ImportedFrom(old) => Some(old),
                _ => None,
            };
            Unit {
                state,
                node: shard.node,
                shard: shard.units.start,
                epoch: self.epoch_of(shard),
                former,
            }
        })
    }

    /// The epoch at which its node has the shard, or 0.
    fn epoch_of(&self, shard: &Shard) -> u64 {
        let node = self.hosts[shard.node].node.as_ref();
        let info = node.and_then(|node| node.shard(self.layout.span(&shard.units)).info());
        info.map_or(0, |info| info.epoch)
    }
}
