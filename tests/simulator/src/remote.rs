//! Remote callers on nodes with journals, judged only by what they were told.
//!
//! Coordinators run transactions by id on a bank, and other callers hold sessions and leases. Their
//! requests and replies are lost, duplicated and late, and go to followers and former leaders.
//! Nodes are killed, paused, cut off and elected again, and shards split, merge and move between
//! logs. The run goes on after each failover, whatever that has lost. When the faults stop, all
//! callers have to finish, and one transaction has to get every lock.
//!
//! | file | job |
//! |---|---|
//! | `plan.rs` | the options and faults of a run |
//! | `ambush.rs` | faults at each stage of a coordinator's calls |
//! | `wire.rs`, `network.rs` | requests and replies, and their way |
//! | `callers.rs`, `client.rs` | the callers, and how they retry a request |
//! | `checker.rs` | the rules |
//! | `guards.rs` | callers that leave all that to the library's coordinator, and their rules |
//! | `host.rs`, `server.rs`, `member.rs` | a process: its handlers, and its replica of each log |
//! | `log.rs`, `arbiter.rs` | the interface of a log, and the simulator's own one |
//! | `liar.rs` | the embedder's mistakes about the lead and the proposals |
//!
//! `tests/raft` runs the same on `raft-rs`.

mod ambush;
mod arbiter;
mod callers;
mod checker;
mod client;
mod guards;
mod host;
mod liar;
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
use tenure::node::{Change, LogReplica, Span};

pub use self::ambush::Aim;
use self::ambush::Ambush;
pub use self::arbiter::Arbiter;
use self::checker::Checker;
use self::client::{Client, Shared};
use self::guards::Guards;
use self::host::Host;
use self::liar::Liar;
pub use self::log::{Committed, Links, Log};
use self::network::{Message, Network};
pub use self::plan::{Fault, Plan, Setting, Victim};
use self::server::MAX_HOLD;
use self::wire::Tick;
use super::Notes;
use tenure_test_support::task::poll_with;

/// Each of these has to happen, or the runs show less than they claim.
pub fn events() -> Vec<&'static str> {
    let aims = ambush::EVENTS.iter().map(String::as_str);
    EVENTS.iter().copied().chain(aims).collect()
}

const EVENTS: &[&str] = &[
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
    "coordinated write of several accounts",
    "coordinated upgrade",
    "coordinated session",
    "coordinated re-entry",
    "coordinated release by token",
    "coordinated election",
    "guard and caller by id write one account",
    "held by a guard",
    "wound by a guard",
    "proposal of a false leader",
    "old proposal repeated",
];

struct World<L> {
    setting: Setting,
    shared: Rc<Shared>,
    callers: Vec<Pin<Box<dyn Future<Output = ()>>>>,
    hosts: Vec<Host>,
    /// By group.
    logs: Vec<Liar<L>>,
    /// The splits, merges and moves that have no outcome yet, each with its event.
    changes: Vec<(&'static str, Change)>,
    /// By group: its leaders in their order.
    leaders: Vec<Vec<usize>>,
    /// Those that wait for a call.
    aims: Vec<Aim>,
    ambushes: Vec<Ambush>,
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
    world.finish("no transaction by id gets all locks after the faults");
    let auditor = world.new_guards(plan.setting.nodes);
    world.callers.push(Box::pin(auditor.audit()));
    world.finish("no coordinator gets all locks after the faults");
    let mut checker = world.shared.checker.borrow_mut();
    for log in &mut world.logs {
        checker.notes.append(&mut log.notes);
    }
    (checker.notes.clone(), checker.digest())
}

fn split_before(shard: &Span, position: usize) -> Option<(Span, Span)> {
    let halves = shard.split_at_key(Setting::bound(position));
    halves.or_else(|| shard.split_at_slot(position as u32))
}

impl<L: Log> World<L> {
    fn new(setting: Setting) -> Self {
        let mut rng = Rng::with_seed(setting.seed);
        let network = Network::new(setting.nodes, setting.ttl / 2, rng.fork());
        let mut world = Self {
            setting,
            shared: Rc::new(Shared::new(network, Checker::new(setting))),
            callers: vec![],
            hosts: (0..=setting.nodes)
                .map(|at| Host::start(setting, at, 0, &mut rng))
                .collect(),
            logs: (0..setting.groups)
                .map(|_| Liar::new(setting.nodes, rng.fork()))
                .collect(),
            changes: vec![],
            aims: vec![],
            ambushes: vec![],
            leaders: vec![vec![]; setting.groups],
            rng,
        };
        for log in &mut world.logs {
            log.hides_depositions = setting.hides_depositions;
            log.mistakes = setting.mistakes;
        }
        for _ in 0..setting.coordinators {
            let client = world.new_client();
            world.callers.push(Box::pin(client.coordinate()));
        }
        for _ in 0..setting.sessions {
            let client = world.new_client();
            world.callers.push(Box::pin(client.hold()));
        }
        for at in 0..=setting.nodes {
            world.start_guards(at);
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

    fn new_guards(&mut self, at: usize) -> Guards {
        Guards::new(self.new_client(), &self.hosts[at].server)
    }

    fn start_guards(&mut self, at: usize) {
        if !self.setting.coordinates(at) {
            return;
        }
        let is_client = at == self.setting.nodes;
        for _ in 0..if is_client { 3 } else { 1 } {
            let guards = self.new_guards(at);
            self.hosts[at].guards.push(Box::pin(guards.run()));
        }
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

    fn is_running(&self, node: usize) -> bool {
        self.shared.network.borrow().links.is_running(node)
    }

    fn send(&self, message: &Message) {
        self.shared.network.borrow_mut().send(message);
    }

    fn tick(&mut self) {
        let messages = self.shared.network.borrow_mut().tick();
        let mut running: Vec<_> = (0..self.hosts.len())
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
        // An ambush may have killed one.
        running.retain(|&at| self.is_running(at));
        for at in running {
            self.work(at);
        }
        self.advance_ambushes();
        for (event, change) in std::mem::take(&mut self.changes) {
            match change.now() {
                Some(Ok(())) => self.note(event),
                Some(Err(error)) => self.mention(format!("{event} fails: {error}")),
                None => self.changes.push((event, change)),
            }
        }
        let mut leaders = self.shared.leaders.borrow_mut();
        for (position, nodes) in leaders.iter_mut().enumerate() {
            nodes.clear();
            nodes.extend((0..self.hosts.len()).filter(|&at| self.hosts[at].server.has(position)));
            if nodes.len() > 1 {
                self.note("two nodes lead");
            }
        }
    }

    fn deliver(&mut self, message: Message) {
        match message {
            Message::Request { to, .. } | Message::Forwarded { to, .. } if !self.is_running(to) => {
            }
            Message::Forwarded { from, to, .. } if self.is_delayed(from, to) => {
                let next = self.shared.now() + 1;
                self.shared.network.borrow_mut().send_late(message, next);
            }
            Message::Request { to, request } => self.hosts[to].receive(request),
            Message::Reply(reply) => self.shared.deliver(reply),
            Message::Forwarded {
                from,
                to,
                bytes,
                tag,
            } => {
                self.hosts[to].receive_bytes(from, &bytes, tag);
                if let Some(tag) = tag {
                    self.note_arrival(tag);
                }
                if !self.setting.coordinates(from) && !self.setting.coordinates(to) {
                    self.note("call forwarded");
                }
            }
        }
    }

    fn work(&mut self, at: usize) {
        let mut requests = self.hosts[at].poll_guards(&self.shared);
        for reply in self.hosts[at].serve(&mut self.rng) {
            self.send(&Message::Reply(reply));
        }
        let before = self.hosts[at].leads();
        self.hosts[at].replicate(&mut self.logs, &mut self.rng);
        for (group, leads) in self.hosts[at].leads().into_iter().enumerate() {
            match leads {
                _ if leads == before[group] => {}
                true => {
                    self.mention(format!("node {at} leads group {group}"));
                    let now = self.shared.now();
                    self.shared.checker.borrow_mut().note_takeover(now);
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
                false => self.mention(format!("node {at} resigns from group {group}")),
            }
        }
        while let Ok(answer) = self.hosts[at].answers.1.try_recv() {
            self.note_reply(&answer);
            self.send(&answer);
        }
        requests.extend(self.hosts[at].new_requests());
        for (request, call) in requests {
            let any = self.rng.usize(..self.setting.nodes);
            let leader = request
                .leader()
                .filter(|_| self.rng.u8(..100) >= self.setting.misroutes);
            let to = leader.map_or(any, |leader| leader as usize);
            let tag = call
                .upgrade()
                .and_then(|call| self.lay_ambush(&call, at, to));
            self.send(&Message::Forwarded {
                from: at,
                to,
                bytes: request.into_bytes(),
                tag,
            });
        }
    }

    fn node_of(&self, victim: Victim) -> Option<usize> {
        match victim {
            Victim::Node(node) => Some(node),
            Victim::LeaderOf(group) => self.leaders[group].last().copied(),
        }
    }

    /// A running replica that takes itself for the leader of a position, its group, and the shard.
    fn leader_of(&self, position: usize) -> Option<(&LogReplica, usize, Span)> {
        (0..self.hosts.len()).find_map(|at| self.shard_led_by(at, position))
    }

    /// The same among the replicas of one node.
    fn shard_led_by(&self, node: usize, position: usize) -> Option<(&LogReplica, usize, Span)> {
        let span = self.setting.span(&(position..position + 1));
        let members = self.hosts[node].members.iter().enumerate();
        members
            .filter(|(_, member)| self.is_running(node) && member.replica.is_leader())
            .find_map(|(group, member)| {
                let shard = member
                    .replica
                    .shards()
                    .into_iter()
                    .find(|shard| shard.contains(&span))?;
                Some((&member.replica, group, shard))
            })
    }

    /// Asks the leader of the position for a split, a merge or a move.
    fn reshape(&mut self, position: usize, fault: Fault) -> Option<()> {
        let (replica, group, shard) = self.leader_of(position)?;
        let change = match fault {
            Fault::Move { to, .. } if to == group => return None,
            Fault::Move { to, is_alone, .. } => {
                let span = if is_alone {
                    self.setting.span(&(position..position + 1))
                } else {
                    shard
                };
                ("move to another log", replica.move_to(span, to as u64))
            }
            Fault::SplitBefore(_) => {
                let (left, right) = split_before(&shard, position)?;
                ("split", replica.split(left, right))
            }
            _ => {
                let left = replica
                    .shards()
                    .into_iter()
                    .find(|left| left.join(&shard).is_some())?;
                ("merge", replica.merge(left, shard))
            }
        };
        self.changes.push(change);
        Some(())
    }

    /// `None` if the fault does not apply.
    fn inflict(&mut self, fault: Fault) -> Option<()> {
        let now = self.shared.now();
        if !matches!(fault, Fault::Pass(_) | Fault::Ambush(_)) {
            self.mention(format!("{fault:?}"));
        }
        match fault {
            Fault::Pass(ticks) => (0..ticks).for_each(|_| self.tick()),
            Fault::Ambush(aim) => self.aims.push(aim),
            Fault::Elect { group, node } => self.elect(group, node),
            Fault::Reelect { group } => {
                let present = *self.leaders[group].last()?;
                let earlier = self.leaders[group].iter().rfind(|&&node| node != present);
                self.elect(
                    group,
                    earlier
                        .copied()
                        .unwrap_or((present + 1) % self.setting.nodes),
                );
            }
            Fault::Transfer { group, to } => {
                let at = self
                    .node_of(Victim::LeaderOf(group))
                    .filter(|&at| self.is_running(at))?;
                self.hosts[at].members[group].hand_over(to);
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
            Fault::Weather { losses, duplicates } => {
                let links = &mut self.shared.network.borrow_mut().links;
                links.losses = losses;
                links.duplicates = duplicates;
            }
            Fault::Compact { group, node } if self.is_running(node) => {
                self.hosts[node].members[group].compact(&mut self.logs[group]);
            }
            Fault::Compact { .. } => return None,
            Fault::SplitBefore(position)
            | Fault::MergeBefore(position)
            | Fault::Move { position, .. } => {
                self.reshape(position, fault)?;
            }
            Fault::Lie { group, node, ticks } => self.logs[group].leads_until[node] = now + ticks,
            Fault::Lag {
                group,
                victim,
                ticks,
            } => {
                let node = self.node_of(victim)?;
                *self.logs[group].lags_until.get_mut(node)? = now + ticks;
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
        if self.hosts[at].leads().contains(&true) {
            self.note("leader killed");
        }
        self.hosts[at] = Host::start(self.setting, at, self.shared.now(), &mut self.rng);
        self.start_guards(at);
        for log in self.logs.iter_mut().filter(|_| at < self.setting.nodes) {
            log.restart(at);
        }
    }

    fn calm_down(&mut self) {
        self.mention("the faults stop".to_owned());
        self.shared.is_calm.set(true);
        // The lies about the lead go on.
        for log in &mut self.logs {
            log.mistakes = 0;
            log.lags_until.fill(0);
        }
        let links = &mut self.shared.network.borrow_mut().links;
        links.stopped_until.fill(0);
        links.cut_off_until.fill(0);
        links.losses = 0;
        links.duplicates = 0;
    }

    /// Runs until no caller and no change is left. Callers may have to wait for the locks of one
    /// that has crashed.
    fn finish(&mut self, fault: &str) {
        let limit: Tick = (MAX_HOLD + 9) * self.setting.ttl;
        for _ in 0..limit {
            let has_guards = self.hosts.iter().any(|host| !host.guards.is_empty());
            if !has_guards && self.callers.is_empty() && self.changes.is_empty() {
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
