//! What a journal promises: the operations of its logs, the callers that wait for it, and trial
//! takeovers.
//!
//! In a *trial* a new node takes over a log from a replica's snapshot, and the run goes on
//! without that node. It has to have the locks that the specification had at the last cut that has
//! committed. They end no earlier, and later by no more than the lag of the replica. A trial also
//! follows each acknowledgement, and has to have what was acknowledged.

use std::cell::RefMut;
use std::ops::Range;
use std::rc::Rc;

use tenure::{Durable, DurableError, FencingToken, Flush, HolderSnapshot};

use super::Subject;
use super::cluster::Stage;
use super::groups::Handle;
use super::layout::{KEYS, LOGS, POSITIONS, Target, ticks, ttl};
use super::logs::{Committed, Logs, Moment, Standby, TIMEOUT, WITNESS};
use super::script::{Caller, LONG, LogOperation};
use super::spec::{Kind, Lock};
use super::waits::Answer;
use super::world::World;
use tenure_test_support::task::Task;

enum Future {
    Locks(Durable),
    Flush(Flush, Range<usize>),
}

/// A caller that waits for a journal.
pub(crate) struct Wait {
    future: Future,
    pub(crate) node: usize,
    /// The tick and an id from its beginning.
    since: (u64, u64),
    /// The locks that it waits for, as they were then.
    locks: Vec<Lock>,
    highest: [u64; KEYS + POSITIONS],
    /// Its holder was in force then, on the node that served all its locks.
    is_sound: bool,
    /// A shard of its locks was handed over then, so its guard had ended.
    is_handed_over: bool,
    /// The most ticks without a commit that its node's replicas may have allowed.
    timeout: u64,
}

/// A new node that has taken over one log.
struct Trial {
    standby: Standby,
    units: Vec<usize>,
    /// Each lock with its deadline.
    locks: Vec<(Target, HolderSnapshot, u64)>,
    delays: [u64; KEYS],
}

impl Trial {
    fn find(&self, lock: &Lock) -> Option<(&HolderSnapshot, u64)> {
        let mut locks = self.locks.iter();
        let found =
            locks.find(|found| (found.0, found.1.token.get()) == (lock.target, lock.token))?;
        Some((&found.1, found.2))
    }
}

/// Whether a lock is in force at that tick, whatever its unconfirmed calls do.
fn is_certain(lock: &Lock, now: u64) -> bool {
    !lock.doubt.may_end && !lock.is_automatic && lock.deadline() > now
}

impl World {
    pub(crate) fn logs(&self) -> RefMut<'_, Logs> {
        let logs = self.cluster.logs.as_ref();
        logs.expect("the shards have journals").borrow_mut()
    }

    pub(crate) fn moment(&self) -> Rc<Moment> {
        // A cut leaves out the keys of an unfinished `acquire_all`.
        let is_known = |lock: &&Lock| lock.group.is_none() || lock.group != self.gathering();
        Rc::new(Moment {
            at: self.spec.now,
            locks: self.spec.locks.iter().filter(is_known).cloned().collect(),
            delays: self.spec.delays,
        })
    }

    /// The log of a shard, and its leader.
    pub(crate) fn leader(&self, at: usize) -> (usize, usize) {
        (self.cluster.shards[at].log, self.cluster.shards[at].node)
    }

    pub(crate) fn call_log(&mut self, operation: LogOperation) -> Option<()> {
        let is_faulty = self.subject == Subject::Faults;
        let follows = |world: &Self, replica| {
            (0..world.cluster.shards.len()).all(|at| world.leader(at) != replica)
        };
        match operation {
            LogOperation::Cut(unit) => {
                let leader = self.leader(self.cluster.shard_of(unit));
                self.logs().cut(&self.moment(), leader);
            }
            LogOperation::Commit(number) => _ = self.logs().commit(number)?,
            LogOperation::Lose(number) => self.logs().lose(number)?,
            LogOperation::Duplicate(log, number) => self.logs().duplicate(log, number)?,
            LogOperation::Apply(log, node) => self.logs().apply(log, node)?,
            LogOperation::Drain => self.logs().drain(),
            LogOperation::Rest(unit) => self.rest(self.cluster.shard_of(unit)),
            LogOperation::Damage(log, node, position) => self.logs().damage(log, node, position)?,
            LogOperation::Skip(log, node) if is_faulty && follows(self, (log, node)) => {
                self.logs().skip(log, node)?;
            }
            LogOperation::Restart(log, node, replays) if follows(self, (log, node)) => {
                // An older snapshot would prolong the locks.
                (is_faulty || self.logs().has_fresh_snapshot(log)).then_some(())?;
                self.restart_replica((log, node), if is_faulty { replays } else { 0 });
            }
            LogOperation::Skip(..) | LogOperation::Restart(..) => return None,
            LogOperation::Await(caller) => self.await_durable(caller)?,
            LogOperation::Flush(unit) => {
                let node = self.spec.units[unit].node;
                let span = self.cluster.layout.span(&(unit..unit + 1));
                self.await_flush(self.cluster.node(node).flush(span), node, unit..unit + 1);
            }
            LogOperation::Trial(unit, node) => self.try_takeover(self.cluster.shard_of(unit), node),
        }
        Some(())
    }

    pub(crate) fn restart_replica(&self, replica: (usize, usize), replays: usize) {
        let node = self.cluster.node(replica.1);
        self.logs().restart(replica, node, replays);
    }

    /// Cuts, commits and applies until the leader of a shard has no change left.
    pub(crate) fn rest(&self, at: usize) {
        let (moment, leader) = (self.moment(), self.leader(at));
        let is_at_rest = |_| self.logs().advance(&moment, leader).is_none();
        assert!((0..1000).any(is_at_rest), "a journal never comes to rest");
    }

    /// Runs the logs until a call has its answer. `None` if they come to rest before.
    pub(crate) fn drive<T>(&self, mut poll: impl FnMut() -> Option<T>) -> Option<T> {
        let moment = self.cluster.logs.is_some().then(|| self.moment());
        for at in (0..self.cluster.shards.len()).filter(|_| moment.is_some()) {
            loop {
                if let answer @ Some(_) = poll() {
                    return answer;
                }
                let (moment, leader) = (moment.as_ref()?, self.leader(at));
                if self.logs().advance(moment, leader).is_none() {
                    break;
                }
            }
        }
        poll()
    }

    pub(crate) fn await_flush(&mut self, flush: Flush, node: usize, units: Range<usize>) {
        let future = Future::Flush(flush, units.clone());
        self.add_wait(future, node, |lock| units.contains(&lock.unit), true);
    }

    fn await_durable(&mut self, caller: Caller) -> Option<()> {
        let (future, node, ids, is_live) = match caller {
            Caller::Lease(slot) => {
                let (future, node, id, is_live) = self.durable_lease(slot)?;
                (future, node, vec![id], is_live)
            }
            Caller::Group(slot) => {
                let client = self.clients[slot].as_ref()?;
                let future = match &client.handle {
                    Handle::Session(session) => session.durable(),
                    Handle::Set(set) => set.durable(),
                    _ => return None,
                };
                let members = self.spec.groups[&client.group].members.iter();
                let ids = members.map(|member| member.id);
                let is_live =
                    !client.has_left.contains(&true) && self.standing(slot).0 == Some(true);
                (future, client.node, ids.collect(), is_live)
            }
        };
        self.add_wait(
            Future::Locks(future),
            node,
            |lock| ids.contains(&lock.id),
            is_live,
        );
        Some(())
    }

    fn add_wait(
        &mut self,
        future: Future,
        node: usize,
        which: impl Fn(&Lock) -> bool,
        is_live: bool,
    ) {
        let locks = self.moment().locks.clone();
        let locks: Vec<_> = locks.into_iter().filter(which).collect();
        let wait = Wait {
            future,
            node,
            since: (self.spec.now, self.spec.next_id()),
            timeout: TIMEOUT,
            is_handed_over: locks.iter().any(|lock| {
                self.cluster.shards[self.cluster.shard_of(lock.unit)].stage == Stage::HandedOver
            }),
            is_sound: is_live
                && locks
                    .iter()
                    .all(|lock| self.spec.units[lock.unit].node == node),
            locks,
            highest: self.spec.highest,
        };
        self.durables.push(wait);
    }

    /// Checks the answers that the journals have given.
    pub(crate) fn poll_durables(&mut self) {
        for mut wait in std::mem::take(&mut self.durables) {
            let answer = match &wait.future {
                Future::Locks(future) => future.now().map(|result| result.map(Some)),
                Future::Flush(future, _) => future.now().map(|result| result.map(|()| None)),
            };
            match answer {
                Some(Ok(until)) => {
                    let until = until.map(|until| self.cluster.tick_of(wait.node, until));
                    self.check_acknowledgement(&wait, until);
                }
                Some(Err(error)) => self.check_refusal(&wait, error),
                None => {
                    let commits =
                        (0..LOGS).map(|log| self.logs().replicas[log][wait.node].committed_at);
                    let since = commits.fold(wait.since.0, u64::max);
                    let timeouts =
                        (0..LOGS).map(|log| self.logs().replicas[log][wait.node].timeout());
                    wait.timeout = timeouts.fold(wait.timeout, u64::max);
                    let is_due = self.spec.now > since + wait.timeout + 1 && !self.is_behind;
                    assert!(!is_due, "a wait for a journal outlasts its timeout");
                    self.durables.push(wait);
                }
            }
        }
    }

    /// The same piece of a lock, if it still has its token.
    fn present(&self, old: &Lock) -> Option<&Lock> {
        let mut locks = self.spec.locks.iter();
        locks.find(|lock| (lock.id, lock.unit, lock.token) == (old.id, old.unit, old.token))
    }

    fn check_acknowledgement(&mut self, wait: &Wait, until: Option<u64>) {
        self.check_durable(&wait.locks, until);
        let Future::Flush(_, units) = &wait.future else {
            return self.note_if(!wait.locks.is_empty(), "lock acknowledged");
        };
        let trial = self.trial(self.cluster.shard_of(units.start), WITNESS);
        let slack = (units.clone()).fold(0, |most, unit| most.max(self.slack(unit, WITNESS)));
        for (target, holder, deadline) in &trial.locks {
            let (token, own) = (holder.token.get(), self.spec.units_of(*target).len() == 1);
            let was_there = |lock: &Lock| (lock.target, lock.token) == (*target, token);
            let is_old = token <= wait.highest[*target.points().start()];
            assert!(
                !(own && self.is_in(*target, units) && is_old)
                    || wait.locks.iter().any(was_there)
                    || *deadline <= wait.since.0 + slack
                    || holder.owner.0 >= 1_000,
                "a release was flushed, and the lock revives: {holder:?} of {target:?}"
            );
        }
        self.note("flush acknowledged");
    }

    /// Retries a `prepare` after a rest of the logs, since it fails at once after a timeout.
    pub(crate) fn retry_prepare(&self, mut prepare: impl FnMut() -> Answer) -> Answer {
        let answer = prepare();
        if answer != Answer::Unconfirmed || !self.spec.setting.has_journals {
            return answer;
        }
        (0..self.cluster.shards.len()).for_each(|at| self.rest(at));
        prepare()
    }

    /// Checks that the locks of a transaction are durable after its `prepare`.
    pub(crate) fn check_prepared(&mut self, slot: usize) {
        let client = self.clients[slot].as_ref().expect("the slot is in use");
        let members = &self.spec.groups[&client.group].members;
        let locks = self.spec.locks.iter();
        let locks = locks.filter(|lock| members.iter().any(|member| member.id == lock.id));
        let locks: Vec<_> = locks.cloned().collect();
        self.check_durable(&locks, None);
        self.note_if(!locks.is_empty(), "durable prepare");
    }

    /// Checks that these locks would survive their leader, until that tick or else until their
    /// deadline.
    fn check_durable(&self, locks: &[Lock], until: Option<u64>) {
        let now = self.spec.now;
        for old in locks {
            // Later calls may have ended or shortened it.
            let Some(lock) = self.present(old).filter(|lock| !lock.doubt.may_end) else {
                continue;
            };
            let until = until.or(is_certain(old, now).then(|| old.deadline()));
            let until = until.unwrap_or(0).min(lock.deadline());
            let trial = self.trial(self.cluster.shard_of(lock.unit), WITNESS);
            let safe = trial.find(lock).map_or(now, |(_, deadline)| deadline);
            assert!(
                safe >= until,
                "a lock was acknowledged until {until}, and is durable until {safe}: {lock:?} at tick {now}"
            );
        }
    }

    fn check_refusal(&mut self, wait: &Wait, error: DurableError) {
        let is_lost = |old: &Lock| {
            let lock = self.present(old);
            !is_certain(old, self.spec.now)
                || lock.is_none_or(|lock| !is_certain(lock, self.spec.now))
        };
        let has_moved = self.placed.iter().any(|&placed| placed > wait.since.1);
        let (is_allowed, event) = match error {
            DurableError::Lost { .. } | DurableError::SessionOver => {
                (wait.locks.iter().any(is_lost), "wait for a lost lock")
            }
            DurableError::NotServed { .. } => {
                (has_moved || wait.is_handed_over, "wait on a deposed leader")
            }
            // Further waits fail at once.
            DurableError::Stalled => {
                self.has_stalled |= self.spec.now > wait.since.0 + TIMEOUT;
                (self.has_stalled, "wait for a stalled log")
            }
            _ => panic!("a wait for a journal is answered {error:?}"),
        };
        assert!(
            is_allowed || !wait.is_sound,
            "a wait for {:?} is answered {error:?}",
            wait.locks
        );
        self.note(event);
    }

    /// By so many ticks a takeover from that replica may prolong the locks of a unit.
    fn slack(&self, unit: usize, node: usize) -> u64 {
        let (logs, (log, _)) = (self.logs(), self.leader(self.cluster.shard_of(unit)));
        logs.committed[unit].added + logs.replicas[log][node].lag[unit].most
    }

    fn trial(&self, at: usize, from: usize) -> Trial {
        let (log, now) = (self.leader(at).0, self.spec.now);
        let (standby, units) = (
            self.logs().standby(log, from),
            self.units_in(&self.shards_in(log)),
        );
        let (mut locks, mut delays) = (vec![], [now; KEYS]);
        for key in standby.node.snapshot() {
            let target = self.cluster.layout.targets[&key.key];
            if let (Target::Key(at), Some(left)) = (target, key.delayed) {
                delays[at] += ticks(left);
            }
            for holder in key.holders {
                let deadline = now + ticks(holder.remaining);
                locks.push((target, holder, deadline));
            }
        }
        Trial {
            standby,
            units,
            locks,
            delays,
        }
    }

    /// Compares a trial takeover from that replica with the last cuts that have committed.
    pub(crate) fn try_takeover(&mut self, at: usize, from: usize) {
        let (trial, now) = (self.trial(at, from), self.spec.now);
        let committed = self.logs().committed.clone();
        for &unit in &trial.units {
            let moment = &committed[unit].moment;
            for lock in &moment.locks {
                let deadline = trial.find(lock).map_or(now, |(_, deadline)| deadline);
                assert!(
                    lock.unit != unit || !is_certain(lock, now) || deadline >= lock.deadline(),
                    "a lock ends at {deadline} after a takeover (I3): {lock:?} at tick {now}"
                );
            }
            for key in 2 * unit..2 * unit + 2 {
                let is_held = trial.locks.iter().any(|found| found.0 == Target::Key(key));
                assert!(
                    is_held || trial.delays[key] >= moment.delays[key].earliest,
                    "the delay of key {key} ends early after a takeover"
                );
            }
        }
        for (target, holder, deadline) in &trial.locks {
            let explains = |unit: usize| {
                let (Committed { moment, .. }, slack) = (&committed[unit], self.slack(unit, from));
                let is_it = |lock: &Lock| {
                    let deadline_at_most = lock.deadline().saturating_add(lock.may_outlast);
                    let latest = deadline_at_most.max(moment.at + lock.doubt.renewal);
                    (lock.unit, lock.target, lock.token, lock.owner)
                        == (unit, *target, holder.token.get(), holder.owner.0)
                        && (holder.mode == lock.mode()
                            || Some(holder.mode) == lock.doubt.may_become
                            // Some may have lapsed since.
                            || lock.holds.len() > 1)
                        && *deadline <= latest + slack
                };
                *deadline <= moment.at + slack || moment.locks.iter().any(is_it)
            };
            assert!(
                trial.units.iter().copied().any(explains),
                "a takeover has {holder:?} of {target:?} at tick {now}, and the logs {committed:?}"
            );
        }
        self.note_if(!trial.locks.is_empty(), "trial takeover with locks");
        self.try_holders(&trial);
    }

    /// A transaction resumes and prepares after a takeover just if all its locks are there. Its
    /// commit releases them. The leases of a session or a set end by their tokens.
    fn try_holders(&mut self, trial: &Trial) {
        let (committed, mut events) = (self.logs().committed.clone(), vec![]);
        let node = &trial.standby.node;
        for client in self.clients.iter().flatten() {
            let group = &self.spec.groups[&client.group];
            let is_own =
                |lock: &&Lock| lock.group == Some(client.group) && trial.units.contains(&lock.unit);
            let locks: Vec<_> = self.spec.locks.iter().filter(is_own).collect();
            let is_inside = |lock: &&Lock| {
                let mut units = lock.target.units(self.spec.setting.routing);
                units.all(|unit| trial.units.contains(&unit)) && !lock.doubt.may_end
            };
            if locks.is_empty() || !locks.iter().all(is_inside) {
                continue;
            }
            let name = |lock: &&Lock| {
                let token = FencingToken::new(lock.token).unwrap();
                (self.cluster.layout.keys[&lock.target], token)
            };
            if group.kind == Kind::Transaction {
                let mut names: Vec<_> = locks.iter().map(name).collect();
                names.dedup();
                let mut transaction = node.transaction(group.owner, ttl(group.ttl));
                let mut task = Task::new(async {
                    transaction.resume(names)?;
                    transaction.prepare_async().await?;
                    transaction.commit()
                });
                let result = task.poll().or_else(|| {
                    trial.standby.rest();
                    task.poll()
                });
                let is_done = result == Some(Ok(()));
                let has_all = locks.iter().all(|lock| trial.find(lock).is_some());
                let is_current = |unit: usize| {
                    let old = committed[unit].moment.locks.iter();
                    let old = old.filter(|lock| is_own(lock) && lock.unit == unit);
                    let new = locks.iter().filter(|lock| lock.unit == unit);
                    old.map(|lock| lock.token).eq(new.map(|lock| lock.token))
                };
                let is_sound = trial.units.iter().copied().all(is_current)
                    && !self.spec.is_over(client.group)
                    && !group.may_be_over;
                assert!(
                    if has_all {
                        !is_sound || is_done
                    } else {
                        !is_done
                    },
                    "a prepare after a takeover is answered {result:?} for {locks:?}"
                );
                events.push(if has_all {
                    "prepare after a trial"
                } else {
                    "transaction told of a loss"
                });
                if !is_done {
                    continue;
                }
            } else {
                for lock in &locks {
                    let ((key, token), found) = (name(lock), trial.find(lock));
                    let holds = found.map_or(0, |(holder, _)| holder.entries);
                    (0..holds).for_each(|_| node.release(key, token).unwrap());
                }
                events.push("release by token after a trial");
            }
            let left = node.snapshot().into_iter();
            let mut left = left.flat_map(|key| {
                key.holders
                    .into_iter()
                    .map(move |holder| (key.key, holder.token))
            });
            assert!(
                !left.any(|left| locks.iter().map(name).any(|own| own == left)),
                "a lock outlasts its release after a takeover: {locks:?}"
            );
        }
        self.notes.extend(events);
    }

    /// All callers have gone. The logs come to rest, and have nothing left.
    pub(crate) fn finish_logs(&mut self) {
        let shards = 0..self.cluster.shards.len();
        for _ in 0..2 {
            shards.clone().for_each(|at| self.rest(at));
            self.logs().catch_up_all();
            self.poll_durables();
            assert!(
                self.durables.is_empty(),
                "a wait outlasts the rest of its log"
            );
            self.pass(4 * LONG);
        }
        self.logs().assert_empty();
        let notes = std::mem::take(&mut self.logs().notes);
        self.notes.extend(notes);
    }
}
