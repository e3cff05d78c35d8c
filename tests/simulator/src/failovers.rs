//! Changes of the leader of a log, and moves of a shard to another log.
//!
//! After a flush, the specification takes a failover for a move of each of the log's shards, whose
//! export is as old as the lag of the new leader.
//!
//! Without one, the new leader has an earlier state, which a trial compares (`durability.rs`). The
//! holders of the locks that it lacks have to be told. The specification can't go back in time. So
//! the log then begins anew with empty shards, as in a crash without a journal.

use tenure::node::{Change, LogError, LogReplica};
use tenure::{DurableError, ShardState};

use super::Subject;
use super::cluster::{Shard, Stage};
use super::layout::{LOGS, UNITS};
use super::logs::Committed;
use super::script::{Failover, Handing, Operation};
use super::sets::GATHERER;
use super::spec::Kind;
use super::world::World;
use tenure_test_support::setup::ms;

impl World {
    /// The shards of a log.
    pub(crate) fn shards_in(&self, log: usize) -> Vec<usize> {
        let shards = 0..self.cluster.shards.len();
        shards.filter(|&at| self.leader(at).0 == log).collect()
    }

    /// The shards that change their node with that one.
    pub(crate) fn companions(&self, at: usize) -> Vec<usize> {
        if self.spec.setting.has_journals {
            self.shards_in(self.leader(at).0)
        } else {
            vec![at]
        }
    }

    pub(crate) fn units_in(&self, shards: &[usize]) -> Vec<usize> {
        (shards.iter().flat_map(|&at| self.units_at(at))).collect()
    }

    pub(crate) fn fail_over(&mut self, at: usize, failover: Failover) -> Option<()> {
        let Failover {
            to,
            flushes,
            handing,
        } = failover;
        let Shard { node, log, .. } = self.cluster.shards[at];
        (self.cluster.shards[at].stage == Stage::Open).then_some(())?;
        let is_faulty = self.subject == Subject::Faults;
        match handing {
            Handing::Crash if is_faulty => self.crash(node, failover),
            Handing::OtherLog => self.move_to_other_log(at, to)?,
            _ => {
                self.prepare_succession(&self.shards_in(log), to);
                self.note_if(to == node, "leader succeeds itself");
                if flushes || !is_faulty || self.is_at_rest(at) {
                    self.rest(at);
                    self.succeed(log, to, handing);
                } else {
                    self.poll_durables();
                    self.logs().replicas[log][node].depose();
                    self.succeed_with_loss(log, to, handing);
                }
            }
        }
        Some(())
    }

    fn prepare_succession(&mut self, shards: &[usize], to: usize) {
        self.prepare_move(shards);
        for &at in shards {
            let mut keys = self.wanted_keys().iter();
            if to == self.leader(at).1 && keys.any(|&key| self.is_in(key, &self.units_at(at))) {
                // It would be polled when the shard is open again, and start over.
                self.apply(Operation::Cancel(GATHERER));
            }
            self.restore_terms(at, to);
        }
    }

    /// Otherwise the leader has a command in flight afterwards.
    pub(crate) fn is_at_rest(&self, at: usize) -> bool {
        self.logs().cut(&self.moment(), self.leader(at))
    }

    /// Asks the leader of a shard for a split or a merge, and runs its log until it has answered.
    pub(crate) fn request_change(
        &self,
        at: usize,
        request: impl FnOnce(&LogReplica) -> Change,
    ) -> Result<(), LogError> {
        let (moment, leader @ (log, node)) = (self.moment(), self.leader(at));
        // A replica fails its requests if it was not asked for a proposal for long.
        _ = self.cluster.node(node).advance();
        let change = request(&self.logs().replicas[log][node].subject);
        while change.now().is_none() && self.logs().advance(&moment, leader).is_some() {}
        change.now().expect("a leader at rest has no request")
    }

    /// Freezes the shards of a log for a hand-over.
    pub(crate) fn begin_hand_over(&mut self, at: usize) {
        let (moment, leader @ (log, node)) = (self.moment(), self.leader(at));
        self.logs().replicas[log][node].hand_over();
        while self.state_on(at, node) == ShardState::Open {
            let step = self.logs().advance(&moment, leader);
            step.expect("a hand-over freezes the shards");
        }
        for at in self.shards_in(log) {
            let flush = self.cluster.node(node).flush(self.cluster.span(at));
            self.await_flush(flush, node, self.units_at(at));
            self.cluster.shards[at].stage = Stage::HandedOver;
        }
    }

    /// That node takes over, unless the leader has waited for too long.
    pub(crate) fn end_hand_over(&mut self, at: usize, to: usize) {
        let log = self.leader(at).0;
        self.prepare_succession(&self.shards_in(log), to);
        if self.take_hand_over_back(at).is_none() {
            self.succeed(log, to, Handing::Close);
            self.note("hand-over");
        }
    }

    /// Runs the log, and thaws its shards if the leader asks for that.
    pub(crate) fn take_hand_over_back(&mut self, at: usize) -> Option<()> {
        let leader @ (log, node) = self.leader(at);
        self.rest(at);
        let is_due = self.logs().replicas[log][node].takes_hand_over_back();
        is_due.then_some(())?;
        let shards = self.shards_in(log);
        for &at in &shards {
            self.restore_terms(at, node);
        }
        self.logs().take_back(leader);
        for at in shards {
            assert_eq!(self.state_on(at, node), ShardState::Open);
            self.note_thaw(at);
        }
        self.note("hand-over taken back");
        Some(())
    }

    /// The shard goes to the leader of the other log, or to that node if there is none.
    fn move_to_other_log(&mut self, at: usize, to: usize) -> Option<()> {
        let from @ (log, node) = self.leader(at);
        let other = (log + 1) % LOGS;
        let present = self.shards_in(other).first().copied();
        let is_open = |at: usize| self.cluster.shards[at].stage == Stage::Open;
        present.is_none_or(is_open).then_some(())?;
        let to = present.map_or(to, |at| self.leader(at).1);
        self.prepare_succession(&[at], to);
        if present.is_none() {
            self.logs().lead(other, to);
        }
        // After a stall, the flush of the move would fail at once.
        self.rest(at);
        self.poll_durables();
        self.revocations();
        let (moment, shard) = (self.moment(), (self.cluster.span(at), self.units_at(at)));
        self.logs().move_shard(&moment, shard, from, (other, to));
        self.cluster.shards[at].log = other;
        if self.shards_in(log).is_empty() {
            self.logs().replicas[log][node].depose();
        }
        self.note("move to another log");
        self.arrive(&[at], to, [0; UNITS]);
        Some(())
    }

    fn state_on(&self, at: usize, node: usize) -> ShardState {
        let info = self.cluster.node(node).shard(self.cluster.span(at)).info();
        info.map_or(ShardState::Closed, |info| info.state)
    }

    /// The next leader takes over from one that was at rest.
    fn succeed(&mut self, log: usize, to: usize, handing: Handing) {
        let shards = self.shards_in(log);
        let node = self.leader(shards[0]).1;
        self.poll_durables();
        self.revocations();
        let is_unaware = handing == Handing::Late && to != node;
        if !is_unaware {
            self.logs().replicas[log][node].depose();
        }
        self.logs().fix_lag(log, to);
        let lag = self.logs().lead(log, to);
        if is_unaware {
            self.depose_by_claim(shards[0]);
        }
        self.arrive(&shards, to, lag);
    }

    /// That node has opened these shards with all their locks, each unit with that lag.
    fn arrive(&mut self, shards: &[usize], to: usize, lag: [u64; UNITS]) {
        let (node, now) = (self.leader(shards[0]).1, self.spec.now);
        if to == node {
            // The close has resolved those of these shards.
            self.end_watches(&self.units_in(shards));
        }
        let is_closed = |&at: &usize| self.state_on(at, node) == ShardState::Closed;
        assert!(
            to == node || shards.iter().all(is_closed),
            "a shard has two leaders"
        );
        assert_eq!(
            self.revocations(),
            0,
            "a failover is reported as a revocation"
        );
        for &at in shards {
            self.strand(&self.units_at(at));
        }
        self.place(shards, to, &Stage::Open);
        for unit in self.units_in(shards) {
            // Unlike an export, a hand-over has not stopped the time. A lock may have expired
            // before any cut has read it.
            for lock in self.spec.locks.iter_mut().filter(|lock| lock.unit == unit) {
                lock.doubt.may_end |= lag[unit] > 0 && lock.deadline() <= now;
            }
            for delay in &mut self.spec.delays[2 * unit..2 * unit + 2] {
                // One that is over may still be in the log.
                delay.earliest *= u64::from(delay.earliest > now);
            }
            self.spec.export(unit);
            self.spec.import(unit, now - lag[unit]);
            let has_locks = self.spec.locks.iter().any(|lock| lock.unit == unit);
            self.note_if(has_locks, "failover with locks");
            self.note_if(
                has_locks && lag[unit] > 0,
                "failover to a replica that lags",
            );
        }
        self.note_if(shards.len() > 1, "failover of several shards");
        self.send_waiters_on(shards);
    }

    fn send_waiters_on(&mut self, shards: &[usize]) {
        if self.subject == Subject::Faults {
            for &at in shards {
                self.loosen_groups(&self.units_at(at));
            }
        }
        for &at in shards {
            self.follow(&self.units_at(at));
        }
    }

    /// The old leader learns of the new one from the log. Until then it grants, and nothing of that
    /// becomes durable.
    fn depose_by_claim(&mut self, at: usize) {
        let leader @ (log, node) = self.leader(at);
        let old = self.cluster.node(node);
        let name = &self.cluster.layout.spares[self.units_at(at).start];
        let token = old.try_acquire(name, 9, ms(5)).map(tenure::Lease::detach);
        let durable = token.ok().map(|token| old.durable(name, token));
        // Its delta commits in a later operation.
        self.logs().cut(&self.moment(), leader);
        self.logs().catch_up(log, node);
        let is_closed = self.state_on(at, node) == ShardState::Closed;
        assert!(is_closed, "a leader outlasts the next claim");
        self.logs().replicas[log][node].depose();
        if let Some(durable) = durable {
            let answer = durable.now();
            assert!(
                matches!(
                    answer,
                    Some(Err(DurableError::NotServed { .. } | DurableError::Stalled))
                ),
                "a deposed leader answers {answer:?}"
            );
            self.note("deposed leader grants in vain");
        }
    }

    /// The next leader takes over from one that has closed or crashed with changes that had not
    /// committed.
    fn succeed_with_loss(&mut self, log: usize, to: usize, handing: Handing) {
        let shards = self.shards_in(log);
        let (first, units) = (shards[0], self.units_in(&shards));
        let claim = self.logs().elect(log, to);
        if handing != Handing::Close {
            // All that was proposed commits first, and the claim has not seen that.
            let outcomes: Vec<_> = std::iter::from_fn(|| self.logs().commit(0)).collect();
            self.note_if(outcomes.contains(&true), "late delta overtakes the claim");
        }
        self.try_takeover(first, to);
        self.logs().seat(to, &claim);
        self.logs().drain();
        for &at in &shards {
            self.strand(&self.units_at(at));
        }
        self.place(&shards, to, &Stage::Open);
        let lost = self.ask_for_lost_leases(&units);
        self.rest(first);
        for (target, durable) in lost {
            let answer = durable.now();
            assert!(
                matches!(
                    answer,
                    Some(Err(DurableError::Lost { .. } | DurableError::Stalled))
                ),
                "a lock of {target:?} that has not survived is answered {answer:?}"
            );
            self.note("holder told of a loss");
        }
        let spans = shards.iter().map(|&at| self.cluster.span(at)).collect();
        self.logs().begin(log, &self.cluster.nodes(), spans);
        for &at in &shards {
            self.wipe(at);
        }
        let routing = self.spec.setting.routing;
        for client in self.clients.iter().flatten() {
            // The new leader may have had a lock that the transaction had given up.
            let mut asked = client
                .targets
                .iter()
                .flat_map(|target| target.units(routing));
            let group = self.spec.group(client.group);
            group.may_be_over |=
                group.kind == Kind::Transaction && asked.any(|unit| units.contains(&unit));
        }
        for &unit in &units {
            self.logs().committed[unit] = Committed::default();
        }
        self.logs().lead(log, to);
        self.place(&shards, to, &Stage::Open);
        self.send_waiters_on(&shards);
    }

    /// The logs of a node that has crashed get new leaders. `at_rest` says for each log whether its
    /// leader was, if that was this node.
    pub(crate) fn succeed_crashed(&mut self, to: usize, at_rest: [Option<bool>; LOGS]) {
        self.cluster.hosts[to].term.is_stopped = false;
        // A shard gets no term before it has a leader.
        for shard in &mut self.cluster.shards {
            shard.term.is_stopped |= at_rest[shard.log].is_some();
        }
        self.cluster.renew_terms();
        for (log, was_at_rest) in at_rest.into_iter().enumerate() {
            if was_at_rest == Some(true) {
                self.succeed(log, to, Handing::Crash);
                self.note("crash after a flush");
            } else if was_at_rest.is_some() {
                let handing = [Handing::Close, Handing::Late][(log + to) % 2];
                self.succeed_with_loss(log, to, handing);
                self.note("crash without a flush");
            }
        }
    }
}
