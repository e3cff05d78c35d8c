//! The operations of the embedder's consensus: moves, splits, merges, terms, takeovers and crashes.

use std::ops::Range;

use tenure::EventKind;
use tenure::node::{Export, ShardError};

use super::Subject;
use super::cluster::{Shard, Stage, Term};
use super::layout::{LOGS, NODES, Target, UNITS};
use super::script::{Change, Failover, Handing, Operation, Terms};
use super::sets::GATHERER;
use super::spec::{Delay, Kind, Lock, State};
use super::waits::Request;
use super::world::World;
use tenure_test_support::setup::ms;

impl World {
    #[expect(clippy::too_many_lines, reason = "one arm for each change")]
    pub(crate) fn change(&mut self, unit: usize, change: Change) -> Option<()> {
        let at = self.cluster.shard_of(unit);
        let Shard {
            units, node, stage, ..
        } = self.cluster.shards[at].clone();
        let (state, is_faulty) = (self.spec.units[unit].state, self.subject == Subject::Faults);
        let (is_open, span) = (stage == Stage::Open, self.cluster.span(at));
        let has_journals = self.spec.setting.has_journals;
        let unflushed = |to, handing| Failover {
            to,
            flushes: false,
            handing,
        };
        let other = |to| if to == node { (to + 1) % NODES } else { to };
        match change {
            // The shards of a log are frozen only for a hand-over, which stops their guards.
            Change::CallOff { .. } if has_journals && !is_faulty => return None,
            Change::CallOff { .. } if has_journals => self.outwait_hand_over(at),
            Change::Move { stages: ..4, .. } if is_open && !is_faulty && !has_journals => {
                self.move_on(at, node);
            }
            Change::Move { to, stages } => {
                self.prepare_move(&self.companions(at));
                self.note_frozen("move after a compared freeze", |lock| {
                    units.contains(&lock.unit)
                });
                for _ in 0..if is_faulty { stages } else { 4 } {
                    self.move_on(at, other(to));
                    if self.cluster.shards[at].stage == Stage::Open {
                        break;
                    }
                }
            }
            Change::CallOff { exports } => {
                if is_open {
                    (0..=usize::from(exports)).for_each(|_| self.move_on(at, node));
                } else if exports && !is_faulty {
                    self.move_on(at, node);
                }
                self.thaw(at)?;
            }
            Change::Split if is_open && state == State::Served && units.len() > 1 => {
                let middle = unit.max(units.start + 1);
                let (left, right) = (units.start..middle, middle..units.end);
                if !is_faulty {
                    self.cancel_waiters(|world, request| {
                        world.is_in(request.target, &left) && world.is_in(request.target, &right)
                    });
                }
                let (epoch, layout) = (self.cluster.next_epoch(), &self.cluster.layout);
                let halves = (layout.span(&left), layout.span(&right));
                if has_journals {
                    (self.request_change(at, |log| log.split(halves.0, halves.1))).unwrap();
                } else {
                    (self.cluster.node(node).split(halves.0, halves.1, epoch)).unwrap();
                }
                self.cluster.shards[at].units = left;
                let right = Shard {
                    units: right,
                    ..self.cluster.shards[at].clone()
                };
                self.cluster.shards.insert(at + 1, right);
                self.note("split");
            }
            Change::Merge if is_open && state == State::Served => {
                let is_ready = |right: &&Shard| {
                    right.node == node
                        && right.stage == Stage::Open
                        && self.spec.units[right.units.start].state == State::Served
                };
                let right = self.cluster.shards.get(at + 1).filter(is_ready)?.clone();
                let (epoch, other) = (self.cluster.next_epoch(), self.cluster.span(at + 1));
                if has_journals {
                    let merged = self.request_change(at, |log| log.merge(span, other));
                    assert_eq!(merged.is_ok(), right.log == self.cluster.shards[at].log);
                    merged.ok()?;
                } else {
                    self.cluster.node(node).merge(span, other, epoch).unwrap();
                }
                self.cluster.shards.remove(at + 1);
                self.cluster.shards[at].units.end = right.units.end;
                self.cluster.merge_terms(at, right.term);
                self.note("merge");
            }
            Change::RaiseEpoch if has_journals => {
                // Only the log gives its shards their epochs.
                let raised = self
                    .cluster
                    .node(node)
                    .raise_epoch(span, self.cluster.epoch + 2);
                assert_eq!(raised, Err(ShardError::ManagedByLog));
            }
            Change::TakeOver { to } if has_journals && state == State::Lapsed => {
                self.fail_over(at, unflushed(other(to), Handing::Close))?;
            }
            Change::RaiseEpoch if is_open => self.raise_epoch(at),
            Change::ToggleTerm if is_faulty && self.spec.setting.terms != Terms::None => {
                self.cluster.term(at).is_stopped ^= true;
                self.cluster.renew_terms();
            }
            Change::TakeOver { to } if is_open && state == State::Lapsed => {
                self.take_over(at, other(to));
            }
            Change::Crash if is_faulty => self.crash(node, unflushed(node, Handing::Crash)),
            _ => return None,
        }
        self.publish();
        Some(())
    }

    /// In a run that is compared, gives up the waits and guards that a move of these shards would
    /// end.
    pub(crate) fn prepare_move(&mut self, shards: &[usize]) {
        if self.subject == Subject::Faults {
            return;
        }
        let (units, before) = (self.units_in(shards), self.history.len());
        for &at in shards {
            let units = &self.units_at(at);
            self.cancel_waiters(|world, request| {
                world.is_in(request.target, units) && !world.can_follow(request.caller)
            });
        }
        self.detach_groups(&units);
        self.detach_leases(&units);
        // That may have let a waiter in, which has a guard now.
        if self.history.len() > before {
            self.prepare_move(shards);
        }
    }

    /// Begins a hand-over, and lets the time pass after which its leader takes it back.
    fn outwait_hand_over(&mut self, at: usize) {
        if self.cluster.shards[at].stage == Stage::Open {
            self.move_on(at, self.leader(at).1);
        }
        for _ in 0..8 {
            if self.take_hand_over_back(at).is_some() {
                break;
            }
            self.pass(1);
        }
    }

    fn raise_epoch(&mut self, at: usize) {
        let Shard { units, node, .. } = self.cluster.shards[at].clone();
        let (state, span) = (self.spec.units[units.start].state, self.cluster.span(at));
        if state == State::Lapsed {
            self.cancel_waiters(|world, request| world.is_in(request.target, &units));
        }
        // The gap says that another node may have had the shard during a lapse.
        self.cluster.epoch += 2;
        self.cluster
            .node(node)
            .raise_epoch(span, self.cluster.epoch)
            .unwrap();
        if state == State::Lapsed {
            // The other pieces of a divided range may end with it.
            let routing = self.spec.setting.routing;
            for lock in &mut self.spec.locks {
                lock.doubt.may_end |= lock.target.units(routing).any(|unit| units.contains(&unit));
            }
            self.spec.end(None, |lock| units.contains(&lock.unit));
            self.spec.delays[2 * units.start..2 * units.end].fill(Delay {
                earliest: 0,
                latest: u64::MAX,
            });
            self.note("new epoch during a lapse");
        }
    }

    pub(crate) fn is_in(&self, target: Target, units: &Range<usize>) -> bool {
        target
            .units(self.spec.setting.routing)
            .any(|unit| units.contains(&unit))
    }

    pub(crate) fn publish(&mut self) {
        self.spec.units = self.cluster.publish();
    }

    fn cancel_waiters(&mut self, which: impl Fn(&Self, &Request) -> bool) {
        while let Some(request) = self
            .spec
            .requests
            .iter()
            .rfind(|request| which(self, request))
        {
            self.apply(Operation::Cancel(request.caller));
        }
    }

    /// Starts the terms of a shard and of a node again.
    pub(crate) fn restore_terms(&mut self, at: usize, node: usize) {
        self.cluster.term(at).is_stopped = false;
        self.cluster.hosts[node].term.is_stopped = false;
        self.cluster.renew_terms();
        self.publish();
        self.settle(vec![]);
    }

    /// Does the next stage of a move.
    pub(crate) fn move_on(&mut self, at: usize, to: usize) {
        let Shard {
            units, node, stage, ..
        } = self.cluster.shards[at].clone();
        let (span, now) = (self.cluster.span(at), self.spec.now);
        self.revocations();
        match stage {
            Stage::Open if self.spec.setting.has_journals => self.begin_hand_over(at),
            Stage::HandedOver => self.end_hand_over(at, to),
            Stage::Open => {
                self.cluster.node(node).freeze(span).unwrap();
                self.cluster.shards[at].stage = Stage::Frozen;
            }
            Stage::Frozen => {
                let epoch = self.cluster.next_epoch();
                let export = self.cluster.node(node).export(span, epoch).unwrap();
                self.cluster.shards[at].stage = Stage::Exported(now, export.to_bytes());
                units.for_each(|unit| self.spec.export(unit));
            }
            Stage::Exported(exported_at, bytes) => {
                self.restore_terms(at, to);
                self.strand(&units);
                let export = Export::from_bytes(&bytes).unwrap();
                self.cluster
                    .node(to)
                    .import(&export, export.epoch())
                    .unwrap();
                assert!(
                    self.cluster
                        .node(to)
                        .import(&export, export.epoch())
                        .is_err(),
                    "an export is imported twice"
                );
                self.place(&[at], to, &Stage::ImportedFrom(node));
                units
                    .clone()
                    .for_each(|unit| self.spec.import(unit, exported_at));
                if self.subject == Subject::Faults {
                    self.loosen_groups(&units);
                }
                self.note_if(!export.is_empty(), "move with locks");
                self.note_if(
                    !export.is_empty() && exported_at < now,
                    "slow move with locks",
                );
            }
            Stage::ImportedFrom(old) => {
                self.cluster.node(old).close(span).unwrap();
                self.cluster.shards[at].stage = Stage::Open;
                assert_eq!(self.revocations(), 0, "a move is reported as a revocation");
                self.follow(&units);
            }
        }
        self.publish();
        self.settle(vec![]);
    }

    /// Counts the revocations that subscribers have seen since the last call.
    pub(crate) fn revocations(&mut self) -> usize {
        let subscribers = self
            .cluster
            .hosts
            .iter_mut()
            .filter_map(|host| host.events.as_mut());
        let events = subscribers.flat_map(|events| std::iter::from_fn(|| events.try_next()));
        events
            .flatten()
            .filter(|event| event.kind == EventKind::Revoked)
            .count()
    }

    pub(crate) fn place(&mut self, shards: &[usize], node: usize, stage: &Stage) {
        for &at in shards {
            let shard = &mut self.cluster.shards[at];
            (shard.node, shard.stage, shard.term) = (node, stage.clone(), Term::default());
        }
        let (id, routing) = (self.spec.next_id(), self.spec.setting.routing);
        for unit in self.units_in(shards) {
            self.placed[unit] = id;
            let is_there = |target: &Target| target.units(routing).contains(&unit);
            for client in self.clients.iter_mut().flatten() {
                client.has_left[unit] |= client.targets.iter().any(is_there);
            }
            // A transaction gets no further lock once one has left.
            for request in &mut self.spec.requests {
                let group = request.group.map(|group| &self.spec.groups[&group]);
                request.may_be_unconfirmed |= group.is_some_and(|group| {
                    group.kind == Kind::Transaction
                        && group.members.iter().any(|member| is_there(&member.target))
                });
            }
            // The node may remember that the guard has given it up.
            for lock in &mut self.spec.locks {
                lock.doubt.may_end |= is_there(&lock.target) && lock.given_up_on == Some(node);
            }
        }
        self.publish();
        self.cluster.renew_terms();
        self.publish();
    }

    fn thaw(&mut self, at: usize) -> Option<()> {
        let Shard { node, stage, .. } = self.cluster.shards[at].clone();
        matches!(stage, Stage::Frozen | Stage::Exported(..)).then_some(())?;
        self.restore_terms(at, node);
        let epoch = self.cluster.next_epoch();
        self.cluster
            .node(node)
            .thaw(self.cluster.span(at), epoch)
            .unwrap();
        self.note_thaw(at);
        Some(())
    }

    pub(crate) fn note_thaw(&mut self, at: usize) {
        self.cluster.shards[at].stage = Stage::Open;
        let mut requests = self.spec.requests.iter();
        let has_waiters = requests.any(|request| self.is_in(request.target, &self.units_at(at)));
        self.note_if(has_waiters, "move with waiters called off");
    }

    /// Calls off a move as soon as a waiter would have had its answer without the freeze.
    pub(crate) fn thaw_for_waiters(&mut self) -> Option<()> {
        let is_frozen = |&unit: &usize| self.spec.units[unit].state == State::Frozen;
        (0..UNITS).find(is_frozen)?;
        let mut open = self.spec.clone();
        open.units
            .iter_mut()
            .for_each(|unit| unit.state = State::Served);
        let due = open
            .requests
            .iter()
            .filter(|request| open.fault_of(request).is_some());
        // An `acquire_all` that was granted a key is about to ask for the others.
        let next = self
            .wanted_keys()
            .iter()
            .filter(|_| open.request(GATHERER).is_none());
        let unit = due
            .map(|request| &request.target)
            .chain(next)
            .flat_map(|target| target.units(open.setting.routing))
            .find(is_frozen)?;
        let (at, epoch) = (self.cluster.shard_of(unit), self.cluster.next_epoch());
        self.cluster
            .node(open.units[unit].node)
            .thaw(self.cluster.span(at), epoch)
            .unwrap();
        self.cluster.shards[at].stage = Stage::Open;
        self.publish();
        self.note("waiter outlasts a compared freeze");
        Some(())
    }

    /// Whether a new request or a call by token has to be left out, since only the run with moves
    /// would refuse it.
    pub(crate) fn is_left_out(&self, target: Target) -> bool {
        self.subject == Subject::Moves && !self.spec.is_served(target)
    }

    /// Notes a call for these locks if one is frozen, in a run that is compared.
    pub(crate) fn note_frozen(&mut self, event: &'static str, which: impl Fn(&Lock) -> bool) {
        let is_frozen = |lock: &Lock| which(lock) && self.is_left_out(lock.target);
        self.note_if(
            self.comparable.is_none() && self.spec.locks.iter().any(is_frozen),
            event,
        );
    }

    /// Takes the locks of a shard out of the specification.
    pub(crate) fn wipe(&mut self, at: usize) {
        self.cluster.shards[at]
            .units
            .clone()
            .for_each(|unit| self.spec.wipe(unit));
    }

    /// Opens a shard without its locks.
    fn reopen(&mut self, at: usize, to: usize) {
        self.wipe(at);
        let epoch = self.cluster.next_epoch();
        self.cluster
            .node(to)
            .open(self.cluster.span(at), epoch)
            .unwrap();
        self.place(&[at], to, &Stage::Open);
    }

    /// Another node opens a shard whose term is over. The old node learns of it later.
    fn take_over(&mut self, at: usize, to: usize) {
        let Shard { units, node, .. } = self.cluster.shards[at].clone();
        self.strand(&units);
        self.reopen(at, to);
        let old = self.cluster.node(node).clone();
        for name in &self.cluster.layout.names[2 * units.start..2 * units.end] {
            assert!(
                old.try_acquire(name, 9, ms(5)).is_err(),
                "a shard grants beside its successor"
            );
        }
        self.probe();
        old.close(self.cluster.span(at)).unwrap();
        self.follow(&units);
        self.note("takeover");
    }

    /// A node loses all that it has, and its callers die with it.
    pub(crate) fn crash(&mut self, node: usize, failover: Failover) {
        for at in 0..self.cluster.shards.len() {
            let is_moving = |shard: &Shard| {
                shard.stage == Stage::ImportedFrom(node)
                    || shard.node == node && shard.stage != Stage::Open
            };
            while is_moving(&self.cluster.shards[at]) {
                self.move_on(at, (node + 1) % NODES);
            }
        }
        let has_journals = self.spec.setting.has_journals;
        let at_rest = std::array::from_fn(|log| {
            let at = *self.shards_in(log).first()?;
            (has_journals && self.leader(at).1 == node).then_some(())?;
            if failover.flushes {
                self.rest(at);
            }
            Some(self.is_at_rest(at))
        });
        self.poll_durables();
        self.durables.retain(|wait| wait.node != node);
        self.forget_leases_on(node);
        self.forget_groups_on(node);
        self.cluster.restart(node);
        for log in (0..LOGS).filter(|_| has_journals) {
            self.restart_replica((log, node), 3 * failover.to);
        }
        if has_journals {
            self.succeed_crashed(failover.to, at_rest);
        }
        for at in (0..self.cluster.shards.len()).filter(|_| !has_journals) {
            if self.cluster.shards[at].node == node {
                self.reopen(at, node);
            }
        }
        self.note("crash");
    }

    /// Ends all faults.
    pub(crate) fn heal(&mut self) {
        self.cluster
            .hosts
            .iter_mut()
            .for_each(|host| host.term.is_stopped = false);
        for at in 0..self.cluster.shards.len() {
            self.restore_terms(at, 0);
            let to = (self.cluster.shards[at].node + 1) % NODES;
            while self.cluster.shards[at].stage != Stage::Open {
                self.move_on(at, to);
            }
        }
    }
}
