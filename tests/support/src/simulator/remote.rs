//! Remote callers on nodes with journals, judged only by what they were told.
//!
//! Coordinators run transactions by id on a bank, and other callers hold sessions and leases. Their
//! requests and replies are lost, repeated and late, and go to followers and former leaders. Nodes
//! are killed, paused, cut off and elected again, and shards split, merge and move between logs.
//! The run goes on after each failover, whatever that has lost. When the faults stop, all callers
//! have to finish, and one transaction has to get every lock.
//!
//! | file | job |
//! |---|---|
//! | `plan.rs` | the options and faults of a run |
//! | `wire.rs`, `network.rs` | requests and replies, and their way |
//! | `callers.rs`, `client.rs` | the callers, and how they repeat a request |
//! | `checker.rs` | the rules |
//! | `host.rs`, `server.rs`, `member.rs` | a process: its handlers, and its replica of each log |
//! | `log.rs`, `arbiter.rs` | the interface of a log, and the simulator's own one |
//!
//! `tests/raft` runs the same on `raft-rs`.

mod arbiter;
mod callers;
mod checker;
mod client;
mod host;
mod log;
mod member;
mod network;
mod plan;
mod server;
mod wire;

use std::collections::BTreeSet;
use std::pin::Pin;
use std::rc::Rc;
use std::task::Waker;

use fastrand::Rng;

pub use self::arbiter::Arbiter;
use self::checker::Checker;
use self::client::{Client, Shared};
use self::host::Host;
pub use self::log::{Committed, Links, Log};
use self::member::{Entry, Purpose};
use self::network::{Message, Network};
pub use self::plan::{Fault, Plan, Setting, Victim};
use self::server::MAX_HOLD;
use self::wire::{POSITIONS, Tick};
use super::Notes;
use crate::task::poll_with;

/// Each of these has to happen, or the runs show less than they claim.
pub const EVENTS: &[&str] = &[
    "upgrade",
    "range",
    "rollback",
    "lease in a session",
    "held",
    "wound",
    "holder told of a loss",
    "prepare fails",
    "query with holders",
    "write of several accounts",
    "two nodes lead",
    "earlier leader leads again",
    "leader killed",
    "transfer of the lead",
    "snapshot installed",
    "split",
    "merge",
    "move to another log",
    "call forwarded",
];

struct World<L> {
    setting: Setting,
    shared: Rc<Shared>,
    callers: Vec<Pin<Box<dyn Future<Output = ()>>>>,
    hosts: Vec<Host>,
    /// By group.
    logs: Vec<L>,
    /// By group: its leaders in their order.
    leaders: Vec<Vec<usize>>,
    rng: Rng,
}

/// Panics if a caller was told something false, or does not finish.
///
/// Returns the kinds of events that have happened, and a hash of all requests and replies.
pub fn run<L: Log>(plan: &Plan) -> (Notes, u64) {
    let mut world = World::<L>::new(plan.setting);
    for &fault in &plan.faults {
        world.inflict(fault);
    }
    world.calm_down();
    world.finish("the callers do not finish after the faults");
    let auditor = world.new_client();
    world.callers.push(Box::pin(auditor.audit()));
    world.finish("no transaction gets all locks after the faults");
    for at in 0..world.hosts.len() {
        world.take_notes(at);
    }
    let checker = world.shared.checker.borrow();
    (checker.notes.clone(), checker.digest())
}

impl<L: Log> World<L> {
    fn new(setting: Setting) -> Self {
        let mut rng = Rng::with_seed(setting.seed);
        let network = Network::new(setting.nodes, setting.ttl / 2, rng.fork());
        let mut world = Self {
            setting,
            shared: Rc::new(Shared::new(network, Checker::new(setting))),
            callers: vec![],
            hosts: (0..setting.nodes)
                .map(|at| Host::start(setting, at, 0, &mut rng))
                .collect(),
            logs: (0..setting.groups)
                .map(|_| L::new(setting.nodes, rng.fork()))
                .collect(),
            leaders: vec![vec![]; setting.groups],
            rng,
        };
        for _ in 0..setting.coordinators {
            let client = world.new_client();
            world.callers.push(Box::pin(client.coordinate()));
        }
        for _ in 0..setting.sessions {
            let client = world.new_client();
            world.callers.push(Box::pin(client.hold()));
        }
        let raider = world.new_client();
        world.callers.push(Box::pin(raider.raid()));
        let observer = world.new_client();
        world.callers.push(Box::pin(observer.observe()));
        world
    }

    fn new_client(&mut self) -> Client {
        Client::new(self.setting, &self.shared, self.rng.fork())
    }

    fn note(&self, event: &'static str) {
        self.shared.checker.borrow_mut().notes.insert(event);
    }

    fn mention(&self, event: String) {
        self.shared
            .checker
            .borrow_mut()
            .mention(self.shared.now(), event);
    }

    fn take_notes(&mut self, at: usize) {
        for member in &mut self.hosts[at].members {
            self.shared
                .checker
                .borrow_mut()
                .notes
                .append(&mut member.notes);
        }
    }

    fn is_running(&self, node: usize) -> bool {
        self.shared.network.borrow().links.is_running(node)
    }

    fn send(&self, message: &Message) {
        self.shared.network.borrow_mut().send(message);
    }

    fn tick(&mut self) {
        let messages = self.shared.network.borrow_mut().tick();
        let running: Vec<_> = (0..self.hosts.len())
            .filter(|&at| self.is_running(at))
            .collect();
        for &at in &running {
            self.hosts[at].wake(self.shared.now());
        }
        for message in messages {
            self.deliver(message);
        }
        self.callers
            .retain_mut(|caller| poll_with(caller, Waker::noop()).is_pending());
        for log in &mut self.logs {
            log.tick(&self.shared.network.borrow().links);
        }
        for at in running {
            self.work(at);
        }
        let mut leaders = self.shared.leaders.borrow_mut();
        for (position, nodes) in leaders.iter_mut().enumerate() {
            nodes.clear();
            nodes
                .extend((0..self.hosts.len()).filter(|&at| self.group_led(at, position).is_some()));
            if nodes.len() > 1 {
                self.note("two nodes lead");
            }
        }
    }

    fn deliver(&mut self, message: Message) {
        match message {
            Message::Request { to, request } => self.hosts[to].receive(request),
            Message::Reply(reply) => self.shared.deliver(reply),
            Message::Forwarded { from, to, bytes } => {
                if let Some(bytes) = self.hosts[to].server.node.receive(&bytes).unwrap() {
                    self.send(&Message::Forwarded {
                        from: to,
                        to: from,
                        bytes,
                    });
                    self.note("call forwarded");
                }
            }
        }
    }

    fn work(&mut self, at: usize) {
        for reply in self.hosts[at].serve(&mut self.rng) {
            self.send(&Message::Reply(reply));
        }
        let before = self.hosts[at].terms();
        self.hosts[at].replicate(&mut self.logs, &mut self.rng);
        for (group, term) in self.hosts[at].terms().into_iter().enumerate() {
            match term {
                _ if term == before[group] => {}
                Some(term) => {
                    self.mention(format!("node {at} leads group {group} in term {term}"));
                    if self.leaders[group]
                        .iter()
                        .rev()
                        .skip(1)
                        .any(|&earlier| earlier == at)
                    {
                        self.note("earlier leader leads again");
                    }
                    self.leaders[group].push(at);
                }
                None => self.mention(format!("node {at} resigns from group {group}")),
            }
        }
        while let Ok(call) = self.hosts[at].forwarded.try_recv() {
            let is_there = |own: &usize| self.setting.span(&(*own..own + 1)).overlaps(call.span());
            let position = (0..POSITIONS)
                .find(is_there)
                .expect("the positions have all keys");
            let leader = self
                .rng
                .choice(&self.shared.leaders.borrow()[position])
                .copied();
            if let Some(to) = leader {
                self.send(&Message::Forwarded {
                    from: at,
                    to,
                    bytes: call.into_bytes(),
                });
            }
        }
    }

    /// The group in which the node takes itself for the leader of that position.
    fn group_led(&self, at: usize, position: usize) -> Option<usize> {
        let mut members = self.hosts[at].members.iter();
        members.position(|member| member.lead.is_some() && member.state.has(position))
    }

    fn node_of(&self, victim: Victim) -> Option<usize> {
        match victim {
            Victim::Node(node) => Some(node),
            Victim::LeaderOf(group) => self.leaders[group].last().copied(),
        }
    }

    /// A running node that takes itself for the leader of a position, and that group.
    fn leader_of(&self, position: usize) -> Option<(usize, usize)> {
        let mut running = (0..self.hosts.len()).filter(|&at| self.is_running(at));
        running.find_map(|at| Some((at, self.group_led(at, position)?)))
    }

    fn propose_at(&mut self, position: usize, entry: &Entry) -> Option<()> {
        let (at, group) = self.leader_of(position)?;
        self.hosts[at].members[group].propose(&mut self.logs[group], entry);
        Some(())
    }

    /// `None` if the fault does not apply.
    fn inflict(&mut self, fault: Fault) -> Option<()> {
        let now = self.shared.now();
        if !matches!(fault, Fault::Pass(_)) {
            self.mention(format!("{fault:?}"));
        }
        match fault {
            Fault::Pass(ticks) => (0..ticks).for_each(|_| self.tick()),
            Fault::Elect { group, node } => self.elect(group, node),
            Fault::Reelect { group } => {
                let present = *self.leaders[group].last()?;
                let earlier = self.leaders[group].iter().rfind(|&&node| node != present);
                self.elect(
                    group,
                    earlier.copied().unwrap_or((present + 1) % self.hosts.len()),
                );
            }
            Fault::Transfer { group, to } => {
                let at = self
                    .node_of(Victim::LeaderOf(group))
                    .filter(|&at| self.is_running(at))?;
                self.hosts[at].members[group].hand_over(Purpose::Transfer { to }, now);
            }
            Fault::Kill(victim, ticks) => {
                let at = self.node_of(victim)?;
                self.kill(at);
                self.shared.network.borrow_mut().links.stopped_until[at] = now + ticks;
            }
            Fault::Pause(victim, ticks) => {
                self.shared.network.borrow_mut().links.stopped_until[self.node_of(victim)?] =
                    now + ticks;
            }
            Fault::CutOff(victim, ticks) => {
                self.shared.network.borrow_mut().links.cut_off_until[self.node_of(victim)?] =
                    now + ticks;
            }
            Fault::Weather { losses, repeats } => {
                let links = &mut self.shared.network.borrow_mut().links;
                links.losses = losses;
                links.repeats = repeats;
            }
            Fault::Compact { group, node } if self.is_running(node) => {
                self.hosts[node].members[group].compact(&mut self.logs[group]);
            }
            Fault::Compact { .. } => return None,
            Fault::SplitBefore(position) => {
                self.propose_at(position, &Entry::SplitBefore(position))?;
            }
            Fault::MergeBefore(position) => {
                self.propose_at(position, &Entry::MergeBefore(position))?;
            }
            Fault::Move {
                position,
                to,
                is_planned: false,
            } => {
                self.propose_at(position, &Entry::Leave { position, to })?;
            }
            Fault::Move {
                position,
                to,
                is_planned: true,
            } => {
                let (at, group) = self.leader_of(position)?;
                self.hosts[at].members[group].hand_over(Purpose::Leave { position, to }, now);
            }
        }
        Some(())
    }

    fn elect(&mut self, group: usize, node: usize) {
        if self.is_running(node) {
            self.logs[group].elect(node);
        }
    }

    fn kill(&mut self, at: usize) {
        if self.hosts[at].terms().iter().any(Option::is_some) {
            self.note("leader killed");
        }
        self.take_notes(at);
        self.hosts[at] = Host::start(self.setting, at, self.shared.now(), &mut self.rng);
        for log in &mut self.logs {
            log.restart(at);
        }
    }

    fn calm_down(&mut self) {
        self.mention("the faults stop".to_owned());
        self.shared.is_calm.set(true);
        let links = &mut self.shared.network.borrow_mut().links;
        links.stopped_until.fill(0);
        links.cut_off_until.fill(0);
        links.losses = 0;
        links.repeats = 0;
    }

    /// Runs until no caller is left. They may have to wait for the locks of one that has crashed.
    fn finish(&mut self, fault: &str) {
        let limit: Tick = (MAX_HOLD + 9) * self.setting.ttl;
        for _ in 0..limit {
            if self.callers.is_empty() {
                return;
            }
            self.tick();
        }
        let checker = self.shared.checker.borrow();
        let stuck: BTreeSet<_> = checker
            .active_since(self.shared.now() - self.setting.ttl)
            .into_iter()
            .collect();
        checker.fail(&Vec::from_iter(stuck), fault);
    }
}
