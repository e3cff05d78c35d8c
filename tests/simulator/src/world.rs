//! A subject with its callers, beside the specification: the operations, the time and the waiters.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::mem::ManuallyDrop;
use std::ops::Range;
use std::pin::Pin;

use tenure::{AcquireError, FencingToken, Holder, Lease, Mode};

use super::cluster::Cluster;
use super::durability::Wait;
use super::groups::{Client, Handle};
use super::layout::{Target, UNITS};
use super::leases::Slot;
use super::script::{Caller, GroupCall, GuardCall, LEASES, LONG, Operation, SET, Setting, Style};
use super::sets::GATHERER;
use super::spec::Spec;
use super::waits::{Answer, Event, Request};
use super::wakers::with_panicking_waker;
use super::{Notes, Subject};
use tenure_test_support::setup::ms;
use tenure_test_support::task::Task;

pub(crate) type Reply = Result<(FencingToken, Option<Lease<'static>>), AcquireError>;
pub(crate) type Call = Pin<Box<dyn Future<Output = Reply>>>;

pub(crate) struct Waiter {
    pub(crate) task: Task<Call>,
    /// The number of wakes before its last poll.
    wakes: usize,
    pub(crate) node: usize,
    pub(crate) request: Request,
    /// The operation that asks again.
    operation: Operation,
    /// Its shard is served elsewhere, and its node has yet to say so.
    pub(crate) is_stranded: bool,
}

impl Waiter {
    pub(crate) fn poll(&mut self) -> Option<Reply> {
        self.wakes = self.task.wakes();
        self.task.poll()
    }
}

/// An operation that was not skipped, with all answers that callers got during it.
#[derive(Debug, PartialEq)]
pub(crate) struct Record {
    pub(crate) operation: Operation,
    answers: Vec<(Option<(Caller, Target)>, Answer)>,
}

pub(crate) struct Outcome {
    pub(crate) history: Vec<Record>,
    pub(crate) notes: Notes,
}

/// How well a node can tell the state of some locks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reach {
    pub(crate) must_confirm: bool,
    pub(crate) may_confirm: bool,
    /// None of them is on another node.
    pub(crate) is_local: bool,
}

pub(crate) struct World {
    pub(crate) waiters: BTreeMap<Caller, Waiter>,
    pub(crate) leases: [Option<Slot>; LEASES],
    pub(crate) clients: [Option<Client>; SET + 1],
    /// The guards of sessions and sets that were given up. Their drop would release the locks.
    pub(crate) detached: Vec<Handle>,
    pub(crate) durables: Vec<Wait>,
    /// A wait for a journal has timed out.
    pub(crate) has_stalled: bool,
    pub(crate) cluster: Cluster,
    pub(crate) spec: Spec,
    pub(crate) subject: Subject,
    /// All that callers have asked for.
    pub(crate) asked: BTreeSet<Target>,
    /// For each unit, an id from the time at which it came to its node.
    pub(crate) placed: [u64; UNITS],
    /// The clocks have moved since the last call of `advance`.
    pub(crate) is_behind: bool,
    /// The history ends there, since the answers may depend on where the shards are.
    pub(crate) comparable: Option<usize>,
    pub(crate) history: Vec<Record>,
    answers: Vec<(Option<(Caller, Target)>, Answer)>,
    pub(crate) notes: Notes,
}

impl World {
    pub(crate) fn run(setting: Setting, subject: Subject, operations: &[Operation]) -> Outcome {
        // A failure leaks it: the guards of a broken subject may panic again.
        let mut world = ManuallyDrop::new(Self {
            waiters: BTreeMap::new(),
            leases: Default::default(),
            clients: Default::default(),
            detached: vec![],
            durables: vec![],
            has_stalled: false,
            cluster: Cluster::new(setting, subject),
            spec: Spec::new(setting),
            subject,
            asked: BTreeSet::new(),
            placed: [0; UNITS],
            is_behind: false,
            comparable: None,
            history: vec![],
            answers: vec![],
            notes: Notes::new(),
        });
        world.spec.has_line = subject == Subject::Manager && setting.max_leases.is_some();
        for &operation in operations {
            world.apply(operation);
        }
        let history = world.ranked_history();
        world.finish();
        Outcome {
            history,
            notes: ManuallyDrop::into_inner(world).notes,
        }
    }

    pub(crate) fn apply(&mut self, operation: Operation) {
        if self.perform(operation).is_some() {
            self.poll_durables();
            let answers = std::mem::take(&mut self.answers);
            self.history.push(Record { operation, answers });
        }
    }

    /// Returns `None`, and has changed nothing, if the operation does not apply.
    fn perform(&mut self, operation: Operation) -> Option<()> {
        let has_journals = self.spec.setting.has_journals;
        match operation {
            Operation::Acquire(slot, acquisition) => return self.acquire(slot, acquisition),
            Operation::Lock(slot, begin, target, mode, waits) => {
                return self.lock(slot, begin, target, mode, waits);
            }
            Operation::Guard(slot, call) => self.call_guard(slot, call)?,
            Operation::Token(slot, call) => self.call_by_token(slot, call)?,
            Operation::Revoke(key) if self.is_left_out(Target::Key(key)) => return None,
            Operation::Revoke(key) => self.revoke(key),
            Operation::LiftDelay(key) => self.lift_delay(key)?,
            Operation::Cancel(caller) => self.cancel(caller)?,
            Operation::OpenSession(slot, key, begin) => self.open_session(slot, key, begin)?,
            Operation::AcquireAll(keys, ttl) => self.acquire_all(keys, ttl)?,
            Operation::Group(slot, call) => self.call_group(slot, call)?,
            Operation::Probe => self.probe(),
            Operation::Pass(ticks) => {
                (0..ticks).for_each(|_| self.pass(1));
                return Some(());
            }
            Operation::Leap(slot) => return self.leap(slot),
            Operation::Shard(unit, change) if self.subject.has_moves() => {
                self.change(unit, change)?;
            }
            Operation::BadTtl(key) => self.bad_ttl(key)?,
            Operation::Crowd if self.subject == Subject::Manager => self.crowd()?,
            Operation::Snapshot => {
                self.settle(vec![]);
                self.compare_snapshots();
                if self.subject == Subject::Manager {
                    self.checkpoint();
                }
            }
            Operation::Log(operation) if has_journals => self.call_log(operation)?,
            Operation::FailOver(unit, failover) if has_journals => {
                self.fail_over(self.cluster.shard_of(unit), failover)?;
            }
            Operation::Shard(..) | Operation::Log(_) | Operation::FailOver(..)
                if self.subject == Subject::Still => {}
            Operation::Shard(..)
            | Operation::Log(_)
            | Operation::FailOver(..)
            | Operation::Crowd => {
                return None;
            }
        }
        self.settle(vec![]);
        Some(())
    }

    pub(crate) fn note(&mut self, event: &'static str) {
        self.notes.insert(event);
    }

    pub(crate) fn note_if(&mut self, has_happened: bool, event: &'static str) {
        self.notes.extend(has_happened.then_some(event));
    }

    pub(crate) fn record(&mut self, request: Option<&Request>, answer: Answer) {
        self.answers.push((
            request.map(|request| (request.caller, request.target)),
            answer,
        ));
        self.notes.extend(match answer {
            Answer::Granted(_) | Answer::Done | Answer::Invalid => None,
            Answer::Unconfirmed => Some("unconfirmed"),
            Answer::Over => Some("over"),
            Answer::Held(_) => Some("held"),
            Answer::Delayed => Some("delayed"),
            Answer::Full => Some("full"),
            Answer::QueueFull => Some("queue full"),
            Answer::Deadlock => Some("deadlock"),
            Answer::TooYoung => Some("too young"),
            Answer::Aborted => Some("aborted"),
        });
    }

    /// Takes the history, with each token replaced by its rank among those of its key or range.
    fn ranked_history(&mut self) -> Vec<Record> {
        let mut history = std::mem::take(&mut self.history);
        history.truncate(self.comparable.unwrap_or(usize::MAX));
        let mut tokens = BTreeSet::new();
        for record in &mut history {
            // A wound on one node does not reach a wait on another. The commit that follows tells
            // of it.
            record
                .answers
                .retain(|&(_, answer)| answer != Answer::Aborted);
            record.answers.sort_by_key(|&(_, answer)| answer);
            for (request, answer) in &mut record.answers {
                match (request, answer) {
                    (&mut Some((_, target)), Answer::Granted(token)) => {
                        tokens.insert((target, *token));
                        *token = tokens.range((target, 0)..(target, *token)).count() as u64;
                    }
                    (_, Answer::Held(token)) => *token = 0,
                    _ => {}
                }
            }
            record.answers.sort();
        }
        history
    }

    pub(crate) fn node_of(&self, target: Target) -> usize {
        self.spec.units_of(target)[0].node
    }

    pub(crate) fn is_on(&self, target: Target, node: usize) -> bool {
        self.spec
            .units_of(target)
            .iter()
            .all(|unit| unit.node == node)
    }

    /// The reach of a guard on that node, for locks on these targets. `has_stayed` says whether a
    /// unit has been there since the guard has asked for it.
    pub(crate) fn reach(
        &self,
        node: usize,
        has_stayed: impl Fn(usize) -> bool,
        targets: &[Target],
    ) -> Reach {
        let is_served = targets.iter().all(|&target| self.spec.must_confirm(target));
        let is_local = targets.iter().all(|&target| self.is_on(target, node));
        let mut units = targets
            .iter()
            .flat_map(|target| target.units(self.spec.setting.routing));
        Reach {
            must_confirm: is_served
                && is_local
                && units.all(has_stayed)
                && !self.cluster.has_lapsed(node),
            may_confirm: is_local && targets.iter().all(|&target| self.spec.may_confirm(target)),
            is_local,
        }
    }

    pub(crate) fn units_at(&self, shard: usize) -> Range<usize> {
        self.cluster.shards[shard].units.clone()
    }

    /// Checks the answer to a release. During a lapse it may say that the locks were not in force.
    #[track_caller]
    pub(crate) fn judge_release(&mut self, answer: Answer, is_live: Option<bool>, reach: Reach) {
        let has_lapse = (0..UNITS).any(|unit| self.cluster.term_end(unit) <= self.spec.now)
            || self.cluster.has_lapsed(None);
        let is_live = is_live.filter(|&is_live| !is_live || reach.must_confirm || !has_lapse);
        self.judge(
            answer,
            is_live,
            Reach {
                may_confirm: reach.is_local,
                ..reach
            },
        );
    }

    /// Checks the answer to a call on existing locks. `is_live` is `None` if they are in doubt.
    #[track_caller]
    pub(crate) fn judge(&mut self, answer: Answer, is_live: Option<bool>, reach: Reach) {
        let is_allowed = match answer {
            Answer::Done => is_live != Some(false) && reach.may_confirm,
            Answer::Over => is_live != Some(true),
            Answer::Unconfirmed => !reach.must_confirm,
            _ => false,
        };
        assert!(
            is_allowed,
            "the answer is {answer:?}, with is_live: {is_live:?} and {reach:?}"
        );
        self.record(None, answer);
    }

    pub(crate) fn add_waiter(&mut self, request: Request, operation: Operation, mut call: Call) {
        if self.spec.setting.wakers_panic {
            call = with_panicking_waker(call);
        }
        let (task, node) = (Task::new(call), self.node_of(request.target));
        self.waiters.insert(
            request.caller,
            Waiter {
                task,
                wakes: 0,
                node,
                request,
                operation,
                is_stranded: false,
            },
        );
    }

    /// Makes a call that may wait.
    pub(crate) fn submit(&mut self, request: Request, operation: Operation, call: Call) {
        self.make_busy(&request);
        self.add_waiter(request, operation, call);
        self.asked.insert(request.target);
        self.spec.ask(request);
        let event = self.poll(request.caller);
        assert!(event.is_some() || request.may_wait);
        self.settle(event.into_iter().collect());
    }

    /// Before an intention lock, other transactions come and go at its key, so that the lock may be
    /// held in a lane.
    fn make_busy(&self, request: &Request) {
        let setting = &self.spec.setting;
        let is_intention = matches!(
            request.mode,
            Mode::IntentionShared | Mode::IntentionExclusive
        );
        let Target::Key(key) = request.target else {
            return;
        };
        if is_intention && !setting.has_subscriber && setting.max_leases.is_none() {
            let locks = &self.cluster.hosts[self.node_of(request.target)].locks;
            let pass_by = |_| {
                let mut transaction = locks.transaction(u64::MAX, ms(1_000));
                let _ =
                    transaction.try_lock(&self.cluster.layout.names[key], Mode::IntentionShared);
                transaction
            };
            drop((0..10).map(pass_by).collect::<Vec<_>>());
        }
    }

    fn poll(&mut self, caller: Caller) -> Option<Event> {
        let waiter = self.waiters.get_mut(&caller)?;
        let (reply, request) = (waiter.poll(), waiter.request);
        if let (Caller::Group(slot), None | Some(Err(_)), Subject::Faults) =
            (caller, &reply, self.subject)
            && let Some(token) = self.untold_grant(&request)
        {
            // The node has granted the lock, and could not confirm the others. The caller gives up.
            assert!(
                !self.standing(slot).1.must_confirm || self.standing(slot).0 != Some(true),
                "a grant is not told: {request:?}"
            );
            self.client(slot).untold = Some(self.waiters.remove(&caller)?.task);
            return Some(Event::Answered(caller, Answer::Granted(token)));
        }
        let answer = Answer::of_grant(
            reply
                .as_ref()?
                .as_ref()
                .map(|reply| reply.0)
                .map_err(Clone::clone),
        );
        if caller == GATHERER {
            let node = self.waiters[&caller].node;
            let has_left = self.wanted_keys().iter().any(|&key| !self.is_on(key, node));
            let own = self
                .spec
                .requests
                .iter_mut()
                .rfind(|request| request.caller == caller)?;
            own.may_be_unconfirmed = has_left;
            self.end_gathering();
        }
        self.waiters.remove(&caller);
        self.record(Some(&request), answer);
        if let (Caller::Lease(slot), Some(Ok((token, guard)))) = (caller, reply) {
            self.leases[slot].as_mut()?.take_grant(token, guard);
        }
        Some(Event::Answered(caller, answer))
    }

    /// The token of a lock that the node has granted for this request, whatever it has told the
    /// caller.
    pub(crate) fn untold_grant(&self, request: &Request) -> Option<u64> {
        let holders = self
            .holders(
                request.target,
                self.node_of(request.target),
                &OnceCell::new(),
            )
            .into_iter();
        let highest = self.spec.highest[*request.target.points().start()];
        let is_told = |token| {
            self.answers.iter().any(|&(asked, answer)| {
                asked.is_some_and(|(_, target)| target == request.target)
                    && answer == Answer::Granted(token)
            })
        };
        let is_new = |holder: &Holder| {
            (holder.owner.0, holder.mode) == (request.owner, request.mode)
                && holder.token.get() > highest
        };
        holders
            .filter(is_new)
            .map(|holder| holder.token.get())
            .find(|&token| !is_told(token))
    }

    /// `list` keeps all locks of the node for the next call, if they had to be read.
    pub(crate) fn holders(
        &self,
        target: Target,
        node: usize,
        list: &OnceCell<Vec<Holder>>,
    ) -> Vec<Holder> {
        let (locks, layout) = (&self.cluster.hosts[node].locks, &self.cluster.layout);
        let is_open = self.is_on(target, node) && self.spec.is_served(target);
        let asked = match target {
            Target::Key(key) if is_open => Some(locks.holders(&layout.names[key])),
            Target::Range(..) if is_open => Some(locks.holders(layout.keys[&target])),
            _ => None,
        };
        match asked {
            Some(Ok(holders)) => holders,
            // The key of a divided range names no shard. A shard that is frozen, or whose term has
            // lapsed, answers no call by key.
            _ => list
                .get_or_init(|| locks.iter().collect())
                .iter()
                .filter(|holder| holder.key == layout.keys[&target])
                .cloned()
                .collect(),
        }
    }

    pub(crate) fn stranded(&self) -> Vec<Request> {
        let stranded = self.waiters.values().filter(|waiter| waiter.is_stranded);
        stranded.map(|waiter| waiter.request).collect()
    }

    /// Polls the waiters that were woken, and returns their answers.
    pub(crate) fn poll_woken(&mut self) -> Vec<Event> {
        let mut events = vec![];
        let is_woken = |(_, waiter): &(&Caller, &Waiter)| {
            waiter.task.wakes() > waiter.wakes && !waiter.is_stranded
        };
        while let Some((&caller, waiter)) = self.waiters.iter().find(is_woken) {
            let is_abandoned = matches!(waiter.operation, Operation::Acquire(_, acquisition) if acquisition.style == Style::Abandon);
            let event = is_abandoned
                .then(|| self.leave_unpolled(caller))
                .flatten()
                .or_else(|| {
                    let grant = (caller == GATHERER).then(|| self.gathered_key())??;
                    // `gather` polls it, however often it is woken until then.
                    self.waiters.get_mut(&caller)?.wakes = usize::MAX;
                    Some(grant)
                })
                .or_else(|| self.poll(caller));
            assert!(
                event.is_some() || self.subject.has_moves() || caller == GATHERER,
                "only an answer wakes a waiter (I7)"
            );
            self.note_if(
                matches!(event, Some(Event::Answered(_, Answer::Granted(_)))),
                "grant to a waiter",
            );
            events.extend(event);
        }
        self.note_if(
            self.spec.setting.wakers_panic && events.len() > 1,
            "several wakers panic",
        );
        events
    }

    pub(crate) fn cancel(&mut self, caller: Caller) -> Option<()> {
        if self.stop_waiting(caller).is_none() {
            let Caller::Lease(slot) = caller else {
                return None;
            };
            return self.drop_unpolled(slot);
        }
        self.note("wait cancelled");
        Some(())
    }

    pub(crate) fn stop_waiting(&mut self, caller: Caller) -> Option<()> {
        let request = self.waiters.remove(&caller)?.request;
        self.spec.withdraw(caller);
        if caller == GATHERER {
            self.end_gathering();
        } else if let Caller::Group(slot) = caller {
            self.clients[slot].as_mut()?.given_up = Some(request.target);
        }
        Some(())
    }

    /// Whether a waiter can ask another node.
    pub(crate) fn can_follow(&self, caller: Caller) -> bool {
        let request = &self.waiters[&caller].request;
        request.group.is_none() && request.upgrades.is_none()
    }

    /// Takes the waiters of these units out of the specification: another node serves them from now
    /// on.
    pub(crate) fn strand(&mut self, units: &Range<usize>) {
        // An export leaves out the keys of an unfinished `acquire_all`.
        if let Some(group) = self.gathering() {
            let loses_key = self
                .spec
                .locks_of(group)
                .any(|lock| units.contains(&lock.unit));
            self.spec.end(None, |lock| {
                lock.group == Some(group) && units.contains(&lock.unit)
            });
            // Otherwise it would start over at the close, in the midst of the other answers.
            if loses_key && !self.is_in(self.wanted_keys()[0], units) {
                self.stop_waiting(GATHERER);
            }
        }
        while let Some(request) = self
            .spec
            .requests
            .iter()
            .find(|request| self.is_in(request.target, units))
        {
            let caller = request.caller;
            if request
                .target
                .units(self.spec.setting.routing)
                .all(|unit| units.contains(&unit))
            {
                self.spec.withdraw(caller);
                self.waiters.get_mut(&caller).expect("it waits").is_stranded = true;
            } else {
                // It would keep its place in the shard that stays.
                self.stop_waiting(caller);
            }
        }
    }

    /// The old node has closed these units. Their waiters get their answers, and ask the new node.
    pub(crate) fn follow(&mut self, units: &Range<usize>) {
        let is_sent_away =
            |waiter: &&Waiter| waiter.is_stranded && self.is_in(waiter.request.target, units);
        let mut callers: Vec<_> = self
            .waiters
            .values()
            .filter(is_sent_away)
            .map(|waiter| {
                (
                    // The close has freed its other keys.
                    waiter.request.caller != GATHERER,
                    waiter.request.upgrades.is_none(),
                    waiter.request.id,
                    waiter.request.caller,
                )
            })
            .collect();
        callers.sort();
        self.publish();
        for (.., caller) in callers {
            let Some(can_follow) = self
                .waiters
                .contains_key(&caller)
                .then(|| self.can_follow(caller))
            else {
                continue;
            };
            let mut waiter = self.waiters.remove(&caller).expect("it waits");
            assert!(
                waiter.task.wakes() > waiter.wakes,
                "a close wakes the waiters"
            );
            let answer = Answer::of_grant(
                waiter
                    .task
                    .poll()
                    .expect("a close answers the waiters")
                    .map(|reply| reply.0),
            );
            let is_excused =
                self.subject == Subject::Faults && !matches!(answer, Answer::Granted(_));
            assert!(
                answer == Answer::Unconfirmed || is_excused,
                "a close answers a waiter {answer:?}"
            );
            if caller == GATHERER {
                self.end_gathering();
                self.note("acquire_all loses its shard");
            } else if let (Caller::Group(slot), Answer::Aborted | Answer::Over) = (caller, answer) {
                self.abandon(slot);
            } else if can_follow && self.perform(waiter.operation).is_some() {
                self.note("waiter follows its shard");
            } else {
                self.comparable.get_or_insert(self.history.len());
            }
        }
    }

    /// Time passes, the terms are renewed, and the wheels turn.
    pub(crate) fn pass(&mut self, ticks: u64) {
        // It is not specified whether an `acquire_all` keeps its keys through a lapse. A stranded
        // one is not polled.
        let mut units = self
            .wanted_keys()
            .iter()
            .flat_map(|key| key.units(self.spec.setting.routing));
        if units.any(|unit| self.cluster.term_end(unit) <= self.spec.now + ticks)
            || self
                .waiters
                .get(&GATHERER)
                .is_some_and(|waiter| waiter.is_stranded)
        {
            self.abandon(SET);
        }
        self.keep_waiting_transactions_alive();
        self.move_clocks(ticks);
        self.keep_gathered_keys();
        self.settle(vec![]);
    }

    fn move_clocks(&mut self, ticks: u64) {
        if self.spec.setting.has_journals && self.subject == Subject::Moves {
            // A replica that lags would prolong the locks that it takes over.
            self.logs().propose_lost();
            self.logs().drain();
            self.poll_durables();
        }
        self.spec.now += ticks;
        self.cluster.move_clocks(ticks);
        self.cluster.renew_terms();
        self.publish();
        self.is_behind = true;
    }

    /// The next call meets leases that have expired and were not reclaimed (I4).
    fn leap(&mut self, slot: usize) -> Option<()> {
        let ticks = self.spec.time_left(self.leases[slot].as_ref()?.lock)?;
        let has_timer = self
            .spec
            .locks
            .iter()
            .any(|lock| lock.is_automatic || lock.is_in_doubt());
        (!has_timer && self.waiters.is_empty() && !self.is_behind).then_some(())?;
        self.move_clocks(ticks);
        self.spec.expire();
        self.update_slots();
        Some(())
    }

    /// Ends all faults and all callers. Nothing may be left behind.
    fn finish(&mut self) {
        self.heal();
        while let Some(&caller) = self.waiters.keys().next() {
            self.apply(Operation::Cancel(caller));
        }
        for slot in 0..LEASES {
            self.apply(Operation::Cancel(Caller::Lease(slot)));
            self.apply(Operation::Guard(slot, GuardCall::Drop));
        }
        (0..=SET).for_each(|slot| self.apply(Operation::Group(slot, GroupCall::Abort)));
        self.pass(1_000);
        self.pass(2 * LONG);
        if self.spec.setting.has_journals {
            self.finish_logs();
        }
        for host in &self.cluster.hosts {
            assert_eq!(
                (host.locks.len(), host.locks.waiting()),
                (0, 0),
                "something is left behind (I9)"
            );
        }
    }
}
