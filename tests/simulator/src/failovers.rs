//! Changes of the leader of a shard with a journal.
//!
//! After a flush, the specification takes a failover for a move whose export is as old as the lag
//! of the new leader.
//!
//! Without one, the new leader has an earlier state, which a trial compares (`durability.rs`). The
//! holders of the locks that it lacks have to be told. The specification can't go back in time. So
//! the log then forgets the shard, as in a crash without a journal.

use tenure::{DurableError, ShardState};

use super::Subject;
use super::cluster::{Shard, Stage};
use super::layout::{LOGS, UNITS};
use super::logs::Committed;
use super::script::{Failover, Handing, Operation};
use super::sets::GATHERER;
use super::spec::Kind;
use super::transactions::LateLock;
use super::world::World;
use tenure_test_support::setup::ms;

impl World {
    pub(crate) fn fail_over(&mut self, at: usize, failover: Failover) -> Option<()> {
        let Failover {
            to,
            flushes,
            handing,
        } = failover;
        let Shard {
            units, node, stage, ..
        } = self.cluster.shards[at].clone();
        (stage == Stage::Open).then_some(())?;
        let is_faulty = self.subject == Subject::Faults;
        if handing == Handing::Crash && is_faulty {
            self.crash(node, failover);
            return Some(());
        }
        self.prepare_move(&units, to);
        if to == node
            && self
                .wanted_keys()
                .iter()
                .any(|&key| self.is_in(key, &units))
        {
            // It would be polled when the shard is open again, and start over.
            self.apply(Operation::Cancel(GATHERER));
        }
        self.restore_terms(at, to);
        self.note_if(to == node, "leader succeeds itself");
        let span = self.cluster.span(at);
        if self.logs().is_beginning(self.leader(at)) {
            // It may be from before a split. If it came late, the other half would close too.
            self.logs().propose_lost();
            self.logs().drain();
        }
        if flushes || !is_faulty || self.is_at_rest(at) {
            self.rest(at);
            self.succeed(at, to, handing);
        } else {
            self.poll_durables();
            self.cluster.node(node).close(span).unwrap();
            self.succeed_with_loss(at, to, handing);
        }
        Some(())
    }

    /// Otherwise the leader has a delta in flight afterwards.
    pub(crate) fn is_at_rest(&self, at: usize) -> bool {
        self.logs()
            .cut(&self.cluster, &self.moment(), self.leader(at))
    }

    /// Lets a node lead a shard. Returns the lag of each unit there.
    fn lead(&mut self, at: usize, to: usize) -> [u64; UNITS] {
        let (log, span, epoch) = (
            self.leader(at).0,
            self.cluster.span(at),
            self.cluster.next_epoch(),
        );
        self.logs().catch_up(log, to);
        let logs = self.logs();
        let replica = &logs.replicas[log][to];
        replica.journal.lead(span.clone(), epoch).unwrap();
        assert!(
            replica.journal.lead(span, epoch).is_err(),
            "a shard is led twice"
        );
        replica.lag
    }

    fn is_closed(&self, at: usize, node: usize) -> bool {
        let info = self.cluster.node(node).shard(self.cluster.span(at)).info();
        info.is_none_or(|info| info.state == ShardState::Closed)
    }

    /// The next leader takes over from one that was at rest.
    pub(crate) fn succeed(&mut self, at: usize, to: usize, handing: Handing) {
        let Shard {
            units, node, log, ..
        } = self.cluster.shards[at].clone();
        let (span, now) = (self.cluster.span(at), self.spec.now);
        self.poll_durables();
        self.revocations();
        let is_unaware = handing == Handing::Late && to != node;
        match handing {
            Handing::Crash if self.is_closed(at, node) => self.note("crash after a flush"),
            Handing::OtherLog => {
                let next = (log + 1) % LOGS;
                self.logs().forget(log, span, Some(next));
                self.logs().catch_up(log, node);
                self.cluster.shards[at].log = next;
                self.note("move to another log");
            }
            _ if is_unaware => {}
            _ => self.cluster.node(node).close(span).unwrap(),
        }
        let lag = self.lead(at, to);
        if to == node {
            // The close has resolved them.
            self.poll_watches();
        }
        if is_unaware {
            self.depose_by_delta(at, to);
        }
        assert!(
            to == node || self.is_closed(at, node),
            "a shard has two leaders"
        );
        assert_eq!(
            self.revocations(),
            0,
            "a failover is reported as a revocation"
        );
        self.strand(&units);
        self.place(at, to, Stage::Open);
        // Unlike an export, a hand-over has not stopped the time. A lock may have expired before
        // any cut has read it.
        for lock in self
            .spec
            .locks
            .iter_mut()
            .filter(|lock| units.contains(&lock.unit))
        {
            lock.doubt.may_end |= lag[lock.unit] > 0 && lock.deadline() <= now;
        }
        let is_unknown = |late: &LateLock| {
            self.is_in(late.request.target, &units)
                && !self.logs().shipped.contains(&late.request.id)
        };
        if self.late.as_ref().is_some_and(is_unknown) {
            self.late = None;
        }
        for delay in &mut self.spec.delays[2 * units.start..2 * units.end] {
            // One that is over may still be in the log.
            delay.earliest *= u64::from(delay.earliest > now);
        }
        for unit in units.clone() {
            self.spec.export(unit);
            self.spec.import(unit, now - lag[unit]);
            let has_locks = self.spec.locks.iter().any(|lock| lock.unit == unit);
            self.note_if(has_locks, "failover with locks");
            self.note_if(
                has_locks && lag[unit] > 0,
                "failover to a replica that lags",
            );
        }
        if self.subject == Subject::Faults {
            self.loosen_groups(&units);
        }
        self.follow(&units);
    }

    /// The old leader learns of the new one from the log. Until then it grants, and nothing of that
    /// becomes durable.
    fn depose_by_delta(&mut self, at: usize, to: usize) {
        let Shard {
            units, node, log, ..
        } = self.cluster.shards[at].clone();
        let (old, name) = (
            self.cluster.node(node).clone(),
            &self.cluster.layout.spares[units.start],
        );
        let token = old.try_acquire(name, 9, ms(5)).map(tenure::Lease::detach);
        let durable = token.ok().map(|token| old.durable(name, token));
        self.cluster.shards[at].node = to;
        let moment = self.moment();
        self.logs().cut(&self.cluster, &moment, (log, node));
        // The delta of the old leader commits after the first one of the new leader, or in a later
        // operation.
        while !self.logs().has_epoch(log, units.start, self.cluster.epoch) {
            let mut logs = self.logs();
            logs.advance(&self.cluster, &moment, (log, to))
                .expect("a new leader has a delta");
        }
        self.logs().catch_up(log, node);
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
    pub(crate) fn succeed_with_loss(&mut self, at: usize, to: usize, handing: Handing) {
        let Shard {
            units, node, log, ..
        } = self.cluster.shards[at].clone();
        let span = self.cluster.span(at);
        self.try_takeover(at, to);
        self.lead(at, to);
        if handing != Handing::Close || to == node {
            // All that was proposed commits before the first delta of the new leader.
            let before = self.logs().versions(log, to)[units.start];
            self.logs().drain();
            if self.logs().versions(log, to)[units.start] != before {
                assert!(
                    self.is_closed(at, to),
                    "a leader goes on without a delta that has committed"
                );
                self.try_takeover(at, to);
                self.lead(at, to);
                self.note("late delta deposes the new leader");
            }
        }
        self.strand(&units);
        self.place(at, to, Stage::Open);
        let lost = self.ask_for_lost_leases(&units);
        self.rest(at);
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
        self.logs().drain();
        self.logs().forget(log, span, None);
        self.logs().drain();
        self.wipe(at);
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
        self.logs().committed[units.clone()].fill(Committed::default());
        self.lead(at, to);
        self.place(at, to, Stage::Open);
        self.loosen_groups(&units);
        self.follow(&units);
    }

    /// The shards of a node that has crashed get new leaders. `at_rest` says for each shard whether
    /// its journal was.
    pub(crate) fn succeed_crashed(&mut self, node: usize, failover: Failover, at_rest: &[bool]) {
        let shards: Vec<_> = (0..at_rest.len())
            .filter(|&at| self.leader(at).1 == node)
            .collect();
        self.cluster.hosts[failover.to].term.is_stopped = false;
        // A shard gets no term before it has a leader.
        for &at in &shards {
            self.cluster.shards[at].term.is_stopped = true;
        }
        self.cluster.renew_terms();
        for &at in &shards {
            if at_rest[at] {
                self.succeed(at, failover.to, Handing::Crash);
            } else {
                let handing = [Handing::Close, Handing::Late][(at + failover.to) % 2];
                self.succeed_with_loss(at, failover.to, handing);
                self.note("crash without a flush");
            }
        }
    }
}
