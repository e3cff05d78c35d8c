//! Remote callers on nodes with logs, judged only by what they were told.
//!
//! Coordinators run transactions on a bank, and hold sessions and leases. Their requests and
//! replies are lost, duplicated and late, and go to followers and former leaders. Nodes are killed,
//! paused, cut off and elected again, and shards split, merge and move between logs. The run goes
//! on after each failover, whatever that has lost. When the faults stop, all callers have to
//! finish, and one transaction has to get every lock.
//!
//! | file | job |
//! |---|---|
//! | `plan.rs` | the options and faults of a run |
//! | `ambush.rs` | faults at each stage of a coordinator's calls |
//! | `raid.rs` | wounds by a deposed leader |
//! | `network.rs` | the way of requests and replies |
//! | `guards.rs`, `client.rs`, `holders.rs` | the callers; their choices; what they lock |
//! | `checker.rs` | the rules |
//! | `host.rs`, `server.rs`, `member.rs` | a process: its node, and its replica of each log |
//! | `log.rs`, `arbiter.rs` | the interface of a log, and the simulator's own one |
//! | `liar.rs` | the embedder's mistakes about the lead and the proposals |
//!
//! `tests/raft` runs the same on `raft-rs`.

mod ambush;
mod arbiter;
mod checker;
mod client;
mod guards;
mod holders;
mod host;
mod liar;
mod log;
mod member;
mod network;
mod plan;
mod raid;
mod server;

use std::rc::Rc;

use fastrand::Rng;
use tenure::Prevention;
use tenure::node::{Change, LogReplica, Span};

pub use self::ambush::Aim;
use self::ambush::Ambush;
pub use self::arbiter::Arbiter;
use self::checker::Checker;
use self::client::{Client, Shared};
use self::guards::Guards;
use self::holders::{Kind, POSITIONS, Tick};
use self::host::Host;
use self::liar::Liar;
pub use self::log::{Committed, Links, Log};
use self::network::{Message, Network};
pub use self::plan::{Fault, Plan, Setting, Victim};
use self::raid::Raid;
use super::Notes;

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
    "backwards range",
    "wait given up",
    "heartbeat of a transaction",
    "upgrade of a lease",
    "release in a session",
    "session closed",
    "session that renews itself",
    "set that renews itself",
    "re-entry",
    "renewal by token",
    "release by token",
    "election",
    "wound by a raid",
    "straggler",
    "proposal of a false leader",
    "old proposal repeated",
];

struct World<L> {
    setting: Setting,
    shared: Rc<Shared>,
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
    raid: Option<Raid>,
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
    let client = plan.setting.nodes;
    let auditor = world.new_guards(client);
    world.hosts[client].guards.push(Box::pin(auditor.audit()));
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
            hosts: (0..=setting.nodes)
                .map(|at| Host::start(setting, at, 0, &mut rng))
                .collect(),
            logs: (0..setting.groups)
                .map(|_| Liar::new(setting.nodes, rng.fork()))
                .collect(),
            changes: vec![],
            aims: vec![],
            ambushes: vec![],
            raid: None,
            leaders: vec![vec![]; setting.groups],
            rng,
        };
        for log in &mut world.logs {
            log.hides_depositions = setting.hides_depositions;
            log.mistakes = setting.mistakes;
        }
        for at in 0..=setting.nodes {
            world.start_guards(at);
        }
        world
    }

    fn new_client(&mut self) -> Client {
        Client::new(self.setting, &self.shared, self.rng.fork())
    }

    fn new_guards(&mut self, at: usize) -> Guards {
        Guards::new(self.new_client(), &self.hosts[at].server)
    }

    fn start_guards(&mut self, at: usize) {
        use Kind::{Lease, Session, Transaction};
        let setting = self.setting;
        let mut callers: Vec<&[Kind]> = vec![];
        if setting.has_callers(at) {
            callers.push(&[Transaction, Transaction, Session, Lease, Lease]);
        }
        if at == setting.nodes {
            callers.extend(vec![&[Transaction][..]; setting.transactions]);
            callers.extend(vec![&[Session, Lease][..]; setting.sessions]);
            for _ in 0..setting.tenants {
                let tenant = self.new_guards(at);
                self.hosts[at].guards.push(Box::pin(tenant.use_quotas()));
            }
            let observer = self.new_guards(at);
            self.hosts[at].guards.push(Box::pin(observer.observe()));
        }
        for kinds in callers {
            let guards = self.new_guards(at);
            self.hosts[at].guards.push(Box::pin(guards.run(kinds)));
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
        let now = self.shared.now();
        (self.shared.checker.borrow_mut()).note_message(now, message.from, message.to);
        self.shared.network.borrow_mut().send(message);
    }

    fn tick(&mut self) {
        let messages = self.shared.network.borrow_mut().tick();
        let mut running: Vec<_> = (0..self.hosts.len())
            .filter(|&at| self.is_running(at))
            .collect();
        for &at in &running {
            self.hosts[at].server.wake(self.shared.now());
        }
        for message in messages {
            self.deliver(message);
        }
        self.raid();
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
        if (0..POSITIONS).any(|position| self.leaders_of(position).len() > 1) {
            self.note("two nodes lead");
        }
    }

    /// The nodes that take themselves for the leader of a position.
    fn leaders_of(&self, position: usize) -> Vec<usize> {
        let nodes = 0..self.setting.nodes;
        (nodes.filter(|&at| self.hosts[at].server.has(position))).collect()
    }

    fn deliver(&mut self, message: Message) {
        let Message { from, to, tag, .. } = message;
        if !self.is_running(to) {
            return;
        }
        if self.is_delayed(from, to) {
            let next = self.shared.now() + 1;
            return self.shared.network.borrow_mut().send_late(message, next);
        }
        self.hosts[to].receive_bytes(from, &message.bytes, tag);
        if let Some(tag) = tag {
            self.note_arrival(tag);
        }
    }

    fn work(&mut self, at: usize) {
        let mut requests = self.hosts[at].poll_guards(&self.shared);
        let before = self.hosts[at].leads();
        self.hosts[at].replicate(&mut self.logs, &mut self.rng);
        for (group, leads) in self.hosts[at].leads().into_iter().enumerate() {
            match leads {
                _ if leads == before[group] => {}
                true => {
                    self.mention(format!("node {at} leads group {group}"));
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
            let message = Message {
                from: at,
                to,
                bytes: request.into_bytes(),
                tag,
            };
            self.send(&message);
            self.send_straggler(message);
        }
    }

    /// Sends a further copy of some requests to any node, with almost the longest delay that the
    /// manual allows. Its holder may have ended by then, and that node may lead.
    fn send_straggler(&mut self, request: Message) {
        // It could explain any wound for a TTL, and so would hide the false ones.
        let wounds = self.setting.prevention == Some(Prevention::WoundWait);
        if wounds || self.shared.is_calm.get() || self.rng.u8(..100) >= 15 {
            return;
        }
        let (to, ttl) = (self.rng.usize(..self.setting.nodes), self.setting.ttl);
        let arrival = self.shared.now() + ttl - 5 - self.rng.u64(..ttl / 2);
        let tag = None;
        (self.shared.network.borrow_mut()).send_late(Message { to, tag, ..request }, arrival);
        self.note("straggler");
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
        let limit: Tick = 12 * self.setting.ttl;
        for _ in 0..limit {
            let has_guards = self.hosts.iter().any(|host| !host.guards.is_empty());
            if !has_guards && self.changes.is_empty() {
                return;
            }
            self.tick();
        }
        self.shared.checker.borrow().fail(fault);
    }
}
