//! The calls that only transactions have: by guard on one node, or by id from a coordinator.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use tenure::node::Routing;
use tenure::{
    Confirmation, FencingToken, HolderId, Key, Mode, Node, Savepoint, Space, TransactionError,
    TransactionPart,
};

use super::Subject;
use super::cluster::Stage;
use super::groups::{Handle, worst};
use super::layout::{Name, Target, bounds, ttl};
use super::script::{Begin, Caller, GroupCall, Operation};
use super::spec::{Group, Lock, Member};
use super::waits::{Answer, Request};
use super::world::{Call, World};
use tenure_test_support::lock_modes::{both, covers};
use tenure_test_support::setup::ms;
use tenure_test_support::task::Task;

/// A savepoint, with the locks and the number of grants that the transaction had.
pub(crate) struct Saved {
    savepoint: Option<Savepoint>,
    members: Vec<Member>,
    step: u64,
}

/// A lock call by id. Its step is the id of its request.
#[derive(Clone, Copy)]
pub(crate) struct Grant {
    node: usize,
    request: Request,
}

/// A lock call that has to be refused until that tick.
pub(crate) struct LateLock {
    part: Part,
    pub(crate) request: Request,
    until: u64,
}

/// What a coordinator sends with each call.
#[derive(Clone, Copy)]
struct Part {
    id: HolderId,
    ttl: u64,
    age: Option<u64>,
    max_hold: u64,
}

/// A target as the calls of one node take it.
enum Argument {
    Key(Name),
    Numbers(Space, u64, u64),
    Bytes(Space, usize, usize),
}

/// Locks an [`Argument`]. Guards and parts have the same methods, but no common trait.
macro_rules! lock {
    ($holder:expr, $argument:expr, $request:expr) => {{
        let Request { mode, may_wait, .. } = $request;
        match ($argument, may_wait) {
            (Argument::Key(name), true) => $holder.lock(name, mode).await,
            (Argument::Key(name), false) => $holder.try_lock(name, mode),
            (Argument::Numbers(space, first, last), true) => {
                $holder.lock_range(&space, first..=last, mode).await
            }
            (Argument::Numbers(space, first, last), false) => {
                $holder.try_lock_range(&space, first..=last, mode)
            }
            (Argument::Bytes(space, first, last), true) => {
                $holder
                    .lock_byte_range(&space, bounds(first, last), mode)
                    .await
            }
            (Argument::Bytes(space, first, last), false) => {
                $holder.try_lock_byte_range(&space, bounds(first, last), mode)
            }
        }
        .map(|token| (token, None))
    }};
}

impl Part {
    fn on(self, node: &Node) -> TransactionPart<'_> {
        let part = node.transaction_by_id(self.id, ttl(self.ttl));
        let part = self.age.into_iter().fold(part, TransactionPart::with_age);
        if self.max_hold > 0 {
            part.auto_renew(ms(self.max_hold))
        } else {
            part
        }
    }
}

impl World {
    fn argument(&self, target: Target) -> Argument {
        let space = || self.cluster.hosts[self.node_of(target)].space.clone();
        match target {
            Target::Key(key) => Argument::Key(self.cluster.layout.names[key].clone()),
            Target::Range(first, last) if self.spec.setting.routing == Routing::Ranges => {
                Argument::Bytes(space(), first, last)
            }
            Target::Range(first, last) => Argument::Numbers(space(), first as u64, last as u64),
        }
    }

    fn part(&self, at: usize) -> Option<Part> {
        let client = self.clients[at].as_ref()?;
        let &Group {
            ttl, age, until, ..
        } = &self.spec.groups[&client.group];
        Some(Part {
            id: client.id()?,
            ttl,
            age,
            max_hold: until.saturating_sub(self.spec.now + 1),
        })
    }

    fn lock_by_id(&self, part: Part, request: Request) -> Call {
        let (node, argument) = (
            self.cluster.node(self.node_of(request.target)).clone(),
            self.argument(request.target),
        );
        Box::pin(async move { lock!(part.on(&node).at_step(request.id), argument, request) })
    }

    #[expect(
        clippy::await_holding_refcell_ref,
        reason = "nothing else uses the guard of a waiter"
    )]
    fn lock_call(&self, at: usize, request: Request) -> Option<Call> {
        let Handle::Transaction(guard) = &self.clients[at].as_ref()?.handle else {
            return Some(self.lock_by_id(self.part(at)?, request));
        };
        let (guard, argument) = (Rc::clone(guard), self.argument(request.target));
        // A position that is locked again may keep its token, unlike a range.
        let is_position = matches!(request.target, Target::Range(first, last) if first == last)
            && request.may_wait
            && request.upgrades.is_none();
        Some(Box::pin(async move {
            let mut guard = guard.borrow_mut();
            match argument {
                Argument::Numbers(space, position, _) if is_position => {
                    Ok((guard.lock_at(&space, position, request.mode).await?, None))
                }
                Argument::Bytes(space, at, _) if is_position => Ok((
                    guard
                        .lock_bytes(&space, bounds(at, at).start(), request.mode)
                        .await?,
                    None,
                )),
                _ => lock!(guard, argument, request),
            }
        }))
    }

    fn begin(&mut self, at: usize, node: usize, begin: Begin) {
        let group = self.spec.next_id();
        self.add_client(
            at,
            (group, node),
            Handle::Id(HolderId::new(self.owner_of(at), group)),
            begin,
        );
        if !begin.by_id || self.subject == Subject::Manager {
            let mut guard = self.cluster.hosts[node]
                .locks
                .transaction(self.owner_of(at), ttl(begin.ttl))
                .into_owned();
            guard = self.spec.groups[&group]
                .age
                .into_iter()
                .fold(guard, tenure::Transaction::with_age);
            if begin.max_hold > 0 {
                guard = guard.auto_renew(ms(begin.max_hold));
            }
            self.client(at).handle = Handle::Transaction(Rc::new(RefCell::new(guard)));
        }
    }

    #[expect(clippy::too_many_lines, reason = "each state of a transaction")]
    pub(crate) fn lock(
        &mut self,
        at: usize,
        begin: Begin,
        target: Target,
        mode: Mode,
        waits: bool,
    ) -> Option<()> {
        let (caller, node, units) = (
            Caller::Group(at),
            self.node_of(target),
            self.spec.units_of(target),
        );
        let is_in_one_shard = units.iter().all(|unit| unit.shard == units[0].shard);
        // A new epoch of one shard would end the wait, which it does not in a run without moves.
        let may_cross =
            self.spec.is_in_one_epoch(target) && (!waits || self.subject == Subject::Faults);
        (!self.waiters.contains_key(&caller)
            && !self.is_left_out(target)
            && (is_in_one_shard || may_cross))
            .then_some(())?;
        let is_new = self.clients[at].is_none();
        if is_new {
            self.begin(at, node, begin);
        }
        let client = self.clients[at].as_ref()?;
        let (id, by_id, is_given_up) = (
            client.group,
            client.id().is_some(),
            client.given_up == Some(target),
        );
        let (group, (is_live, reach)) = (self.spec.groups[&id].clone(), self.standing(at));
        let is_leaving = |lock: &Lock| {
            lock.group == Some(id)
                && lock.cover & target.cover() != 0
                && (lock.doubt.may_end || lock.doubt.may_become.is_some())
        };
        (by_id || client.node == node).then_some(())?;
        let is_hidden = |lock: &Lock| {
            lock.cover & target.cover() != 0
                && self.spec.is_served(target)
                && !self.spec.is_listed(lock)
        };
        if self
            .spec
            .locks
            .iter()
            .any(|lock| is_leaving(lock) || is_hidden(lock))
            || by_id && group.is_prepared
        {
            return None;
        }
        let own = self
            .spec
            .locks
            .iter()
            .find(|lock| lock.group == Some(id) && lock.target == target)
            .cloned();
        let mut request = Request {
            owner: group.owner,
            group: Some(id),
            upgrades: own.as_ref().map(|lock| (lock.id, lock.holds[0].id)),
            // A wait that was given up would get its old place back, but only on its old node.
            may_wait: waits && self.spec.is_served(target) && !is_given_up,
            passes: Some(own.is_some()),
            may_be_unconfirmed: self.subject == Subject::Faults
                && (waits || !reach.must_confirm)
                && !group.members.is_empty(),
            ..self.spec.new_request(
                caller,
                target,
                own.as_ref().map_or(mode, |lock| both(lock.mode(), mode)),
                group.ttl,
            )
        };
        if by_id && is_live == Some(false) {
            // A lock by id does not check the others.
            self.finish_group(at, true);
            return Some(());
        }
        let kept = own.filter(|lock| target.is_key() && covers(lock.mode(), mode));
        let is_served = self.spec.is_served(target);
        if is_live == Some(false) && reach.must_confirm
            || group.is_prepared
            || kept.is_some()
            || !is_served
        {
            let answer = Self::try_lock(self.lock_call(
                at,
                Request {
                    may_wait: false,
                    ..request
                },
            )?);
            let is_right = match answer {
                Answer::Granted(token) => {
                    self.spec.may_confirm(target)
                        && kept.is_some_and(|lock| lock.token == token)
                        && (is_live != Some(false) || !reach.must_confirm)
                }
                Answer::Invalid => group.is_prepared,
                Answer::Over | Answer::Aborted => is_live != Some(true),
                _ => answer == Answer::Unconfirmed && (!is_served || !reach.must_confirm),
            };
            assert!(
                is_right,
                "a lock that changes nothing is answered {answer:?}"
            );
            self.record(Some(&request), answer);
            self.client(at).targets.push(target);
            if matches!(answer, Answer::Over | Answer::Aborted) {
                self.abandon(at);
            }
            self.settle(vec![]);
            return Some(());
        }
        (is_live == Some(true)).then_some(())?;
        let mut trial = self.spec.clone();
        trial.ask(request);
        if self.subject == Subject::Moves && trial.is_in_unspecified_cycle(trial.request(caller)?) {
            // The run without moves does not get this step, so it begins no transaction.
            if is_new {
                self.clients[at] = None;
                self.spec.groups.remove(&id);
            }
            return None;
        }
        if request.may_wait && trial.is_kept_out(trial.request(caller)?) {
            self.expect_renewals(at);
        }
        request.may_be_unconfirmed &= !by_id || !reach.must_confirm || request.may_wait;
        let client = self.client(at);
        client.targets.push(target);
        client.grants.push(Grant { node, request });
        self.note_if(
            self.spec.units_of(target).len() > 1,
            "range over several units",
        );
        self.note_if(!is_in_one_shard, "range over several shards");
        let call = self.lock_call(at, request)?;
        self.submit(
            request,
            Operation::Lock(at, begin, target, mode, waits),
            call,
        );
        Some(())
    }

    fn try_lock(call: Call) -> Answer {
        Answer::of_grant(
            Task::new(call)
                .poll()
                .expect("it does not wait")
                .map(|reply| reply.0),
        )
    }

    pub(crate) fn late_lock(&mut self) -> Option<()> {
        let &LateLock {
            part,
            request,
            until,
        } = self.late.as_ref()?;
        let units = self.spec.units_of(request.target);
        (self.spec.now < until
            && self.spec.is_served(request.target)
            && units.iter().all(|unit| unit.shard == units[0].shard))
        .then_some(())?;
        let answer = Self::try_lock(self.lock_by_id(
            part,
            Request {
                may_wait: false,
                ..request
            },
        ));
        assert!(
            matches!(answer, Answer::Over | Answer::Aborted),
            "a late lock is answered {answer:?}"
        );
        self.note("late lock by id");
        Some(())
    }

    /// Remembers the last lock call since that step whose lock is in force, before it is undone.
    fn last_grant(&self, at: usize, step: u64) -> Option<LateLock> {
        let (part, grants) = (self.part(at)?, &self.clients[at].as_ref()?.grants);
        let lock = |grant: &Grant| {
            self.spec
                .lock(grant.request.id)
                .filter(|_| grant.request.id > step)
        };
        let (grant, lock) = grants
            .iter()
            .rev()
            .find_map(|grant| Some((grant, lock(grant)?)))?;
        let is_certain = self.standing(at).0 == Some(true) && self.standing(at).1.must_confirm;
        is_certain.then(|| LateLock {
            part,
            request: grant.request,
            until: lock.deadline().min(self.spec.now + part.ttl),
        })
    }

    /// Calls the parts of a transaction by id, each with the locks that are expected there. Some
    /// calls are retried.
    pub(crate) fn call_parts(
        &self,
        at: usize,
        skips_empty: bool,
        call: impl Fn(TransactionPart<'_>, Vec<(Key, FencingToken)>) -> Confirmation,
    ) -> Answer {
        let calls_old_nodes = self.clients[at]
            .as_ref()
            .is_some_and(|client| client.calls_old_nodes)
            && self.subject == Subject::Moves;
        // An old node that has forgotten the transaction sends the caller elsewhere.
        let old = calls_old_nodes.then(|| self.call_nodes(at, true, skips_empty, &call));
        old.filter(|&answer| answer != Answer::Unconfirmed)
            .unwrap_or_else(|| self.call_nodes(at, false, skips_empty, &call))
    }

    fn call_nodes(
        &self,
        at: usize,
        calls_old_nodes: bool,
        skips_empty: bool,
        call: impl Fn(TransactionPart<'_>, Vec<(Key, FencingToken)>) -> Confirmation,
    ) -> Answer {
        let (part, client) = self
            .part(at)
            .zip(self.clients[at].as_ref())
            .expect("it goes by id");
        let members = &self.spec.groups[&client.group].members;
        let nodes_of = |target: Target| -> Vec<usize> {
            let grants = client
                .grants
                .iter()
                .filter(|grant| calls_old_nodes && grant.request.target == target)
                .map(|grant| grant.node);
            let mut nodes: Vec<_> = grants.collect();
            if nodes.is_empty() || nodes.iter().any(|&node| node != nodes[0]) {
                nodes = self
                    .spec
                    .units_of(target)
                    .iter()
                    .map(|unit| unit.node)
                    .collect();
            }
            nodes
        };
        let nodes: BTreeSet<_> = client
            .targets
            .iter()
            .filter(|&&target| !skips_empty || members.iter().any(|member| member.target == target))
            .flat_map(|&target| nodes_of(target))
            .collect();
        worst(nodes.into_iter().map(|node| {
            let expected = members
                .iter()
                .filter(|member| nodes_of(member.target).contains(&node));
            let locks: Vec<_> = expected
                .map(|member| {
                    (
                        self.cluster.layout.keys[&member.target],
                        FencingToken::new(member.token).unwrap(),
                    )
                })
                .collect();
            let ask = || {
                let part = part.on(self.cluster.node(node));
                let mut result = call(part, locks.clone()).now();
                // A node without a record answers only for a span.
                if let Some(Err(TransactionError::NotServed { .. })) = result {
                    let routing = self.spec.setting.routing;
                    let mut units = client
                        .targets
                        .iter()
                        .flat_map(|target| target.units(routing));
                    if let Some(unit) = units.find(|&unit| self.spec.units[unit].node == node) {
                        let span = self.cluster.layout.span(&(unit..unit + 1));
                        result = call(part.within(&span), locks.clone()).now();
                    }
                }
                result.map_or(Answer::Unconfirmed, Answer::of)
            };
            let answer = ask();
            if client.group % 3 == 0 && answer == Answer::Done {
                let again = ask();
                assert!(
                    again == answer
                        || again == Answer::Unconfirmed && !self.standing(at).1.must_confirm,
                    "a retried call is answered {again:?}"
                );
            }
            answer
        }))
    }

    pub(crate) fn end_parts(&mut self, at: usize, commits: bool) -> Answer {
        self.late = self.last_grant(at, 0).or(self.late.take());
        let committed =
            commits.then(|| self.call_parts(at, false, |part, locks| part.commit(locks)));
        // A commit that is not confirmed may have changed nothing.
        let aborted = (!commits || !self.standing(at).1.must_confirm)
            .then(|| self.call_parts(at, false, |part, _| part.abort()));
        committed.or(aborted).expect("one of them was called")
    }

    #[expect(clippy::too_many_lines, reason = "one arm for each call")]
    pub(crate) fn call_transaction(&mut self, at: usize, call: GroupCall) -> Option<()> {
        let (is_live, reach) = self.standing(at);
        let client = self.clients[at].as_ref()?;
        let (id, members) = (
            client.group,
            self.spec.groups[&client.group].members.clone(),
        );
        let is_prepared = self.spec.groups[&id].is_prepared;
        let guard = match &client.handle {
            Handle::Transaction(guard) => Some(Rc::clone(guard)),
            _ => None,
        };
        match (call, guard) {
            (GroupCall::Prepare, guard) if !members.is_empty() => {
                // By id it is a heartbeat too, which the logs get before it returns.
                let renewed = members
                    .iter()
                    .filter(|_| guard.is_none())
                    .collect::<Vec<_>>();
                let length = self.spec.groups[&id].ttl;
                let renew = |world: &mut Self, answer| {
                    for member in &renewed {
                        world.renew(None, (member.id, None), length, answer);
                    }
                };
                if is_live == Some(true) && reach.must_confirm {
                    renew(self, Answer::Done);
                } else if guard.is_none() {
                    // One that fails may renew the locks that are not lost.
                    for lock in self.spec.locks_of(id) {
                        lock.doubt.renewal = lock.doubt.renewal.max(length);
                    }
                }
                let answer = self.retry_prepare(|| match &guard {
                    Some(guard) if self.spec.setting.has_journals => {
                        let mut guard = guard.borrow_mut();
                        let mut task = Task::new(guard.prepare_async());
                        self.drive(|| task.poll())
                            .map_or(Answer::Unconfirmed, Answer::of)
                    }
                    Some(guard) => Answer::of(guard.borrow_mut().prepare()),
                    None => self.call_parts(at, false, |part, locks| {
                        let prepared = part.prepare(locks);
                        self.drive(|| prepared.now());
                        prepared
                    }),
                });
                let may_fail = guard.is_none() && self.spec.groups[&id].may_fail_prepare;
                drop(guard);
                self.judge(
                    answer,
                    is_live.filter(|&is_live| !is_live || !may_fail),
                    reach,
                );
                renew(self, answer);
                self.spec.group(id).is_prepared = answer == Answer::Done;
                self.note_if(answer == Answer::Done, "prepare");
                if answer == Answer::Done && self.spec.setting.has_journals {
                    self.check_prepared(at);
                }
                if answer != Answer::Done {
                    self.abandon(at);
                }
            }
            (GroupCall::Save, guard) => {
                let saved = Saved {
                    savepoint: guard.map(|guard| guard.borrow_mut().savepoint()),
                    members,
                    step: self.spec.next_id(),
                };
                self.client(at).savepoints.push(saved);
            }
            // A coordinator would have to retry a rollback until it is confirmed.
            (GroupCall::RollBack(number), guard)
                if !is_prepared
                    && (guard.is_some() || reach.must_confirm && is_live == Some(true)) =>
            {
                let savepoints = &mut self.client(at).savepoints;
                savepoints.truncate(number + 1);
                let (savepoint, kept, step) = savepoints
                    .last()
                    .map(|saved| (saved.savepoint, saved.members.clone(), saved.step))?;
                if let Some(guard) = guard {
                    guard.borrow_mut().rollback_to(savepoint?);
                } else {
                    self.late = self.last_grant(at, step).or(self.late.take());
                    let end = self.spec.next_id();
                    assert_eq!(
                        self.call_parts(at, false, |part, _| part.rollback(step..end)),
                        Answer::Done
                    );
                }
                self.note_if(
                    members.len() > kept.len()
                        && self
                            .spec
                            .locks
                            .iter()
                            .any(|lock| lock.group == Some(id) && lock.has_moved),
                    "rollback after a move",
                );
                self.roll_back(at, &kept);
            }
            (GroupCall::Restart, Some(guard)) if reach.must_confirm => {
                guard.borrow_mut().restart();
                self.roll_back(at, &[]);
                self.client(at).savepoints.clear();
                self.spec.group(id).is_prepared = false;
                self.note("restart");
            }
            (GroupCall::Unlock(number), Some(guard))
                if reach.must_confirm && is_live == Some(true) =>
            {
                let member = members.get(number)?;
                let unlocked = match self.argument(member.target) {
                    Argument::Key(name) => guard.borrow_mut().unlock(name),
                    _ => guard
                        .borrow_mut()
                        .unlock(self.cluster.layout.keys[&member.target]),
                };
                assert_eq!(unlocked, Ok(true));
                self.roll_back(at, &[&members[..number], &members[number + 1..]].concat());
            }
            (GroupCall::Detach, Some(guard))
                if self.subject != Subject::Manager
                    && is_live == Some(true)
                    && reach.must_confirm =>
            {
                drop(guard);
                let placeholder = Handle::Id(HolderId::new(0, 0));
                let client = self.client(at);
                let Handle::Transaction(guard) = std::mem::replace(&mut client.handle, placeholder)
                else {
                    return None;
                };
                client.handle = Handle::Id(Rc::into_inner(guard)?.into_inner().detach());
                // Its steps so far have other numbers.
                (client.savepoints, client.grants, client.calls_old_nodes) =
                    (vec![], vec![], false);
                self.note("transaction goes on by id");
            }
            (GroupCall::Resume, Some(guard))
                if self.subject == Subject::Faults && is_live == Some(true) =>
            {
                self.resume(at, &mut guard.borrow_mut(), members)?;
            }
            _ => return None,
        }
        Some(())
    }

    /// Gives the locks of a transaction these modes, and releases the others.
    fn roll_back(&mut self, at: usize, kept: &[Member]) {
        let client = self.clients[at].as_ref().expect("the slot is in use");
        let (id, forwards) = (client.group, self.spec.setting.forwards);
        let is_certain = |target: &Target| self.reach_of_group(client, &[*target]).must_confirm;
        let certain: Vec<_> = client.targets.iter().copied().filter(is_certain).collect();
        let present = self.spec.groups[&id].members.clone();
        let mode = |id| {
            let among =
                |members: &[Member]| Some(members.iter().find(|member| member.id == id)?.mode);
            match among(kept)? {
                // A permit that was made exclusive stays exclusive.
                Mode::Permit { .. } => among(&present),
                mode => Some(mode),
            }
        };
        let weakens_moved_key = self.spec.locks_of(id).any(|lock| {
            lock.has_moved
                && lock.target.is_key()
                && mode(lock.id).is_some_and(|mode| mode != lock.mode())
        });
        let may_fail_prepare = weakens_moved_key && self.spec.setting.has_journals;
        self.spec.group(id).may_fail_prepare |= may_fail_prepare;
        for lock in self.spec.locks_of(id).filter(|lock| !lock.doubt.may_end) {
            match (
                mode(lock.id),
                certain.contains(&lock.target) && lock.doubt.may_become.is_none(),
            ) {
                (Some(mode), true) => lock.holds[0].mode = mode,
                (Some(mode), false) => {
                    lock.doubt.may_become = Some(mode).filter(|&mode| mode != lock.mode());
                }
                (None, true) => lock.holds.clear(),
                (None, false) => (lock.doubt.may_end, lock.doubt.must_end) = (true, forwards),
            }
        }
        self.spec.end(None, |lock| lock.holds.is_empty());
        self.spec.group(id).members.retain_mut(|member| {
            mode(member.id)
                .inspect(|&mode| member.mode = mode)
                .is_some()
        });
    }

    /// Passes all locks on to a new guard, if they have all left for one node. That has a savepoint
    /// from before.
    fn resume(
        &mut self,
        at: usize,
        old: &mut tenure::Transaction<'static>,
        members: Vec<Member>,
    ) -> Option<()> {
        let (node, client) = (
            self.node_of(members.first()?.target),
            self.clients[at].as_ref()?,
        );
        let are_closed = self
            .cluster
            .shards
            .iter()
            .all(|shard| shard.stage == Stage::Open);
        let have_left = members
            .iter()
            .all(|member| self.is_on(member.target, node) && self.spec.is_served(member.target));
        let (
            id,
            Group {
                owner, ttl: length, ..
            },
        ) = (client.group, self.spec.groups[&client.group].clone());
        let is_leaving = |lock: &Lock| {
            lock.group == Some(id) && (lock.doubt.may_end || lock.doubt.may_become.is_some())
        };
        (node != client.node && are_closed && have_left && !self.spec.locks.iter().any(is_leaving))
            .then_some(())?;
        // Without forwarding, `take_moved` also has the locks that a rollback could not release.
        // They may be over.
        (old.tokens().count() == members.len()).then_some(())?;
        let (moved, locks) = (old.take_moved(), &self.cluster.hosts[node].locks);
        let mut new = locks.transaction(owner, ttl(length)).into_owned();
        let savepoint = Some(new.savepoint());
        assert_eq!(
            new.resume(moved.clone()),
            Ok(()),
            "a moved lock is not resumed"
        );
        assert!(
            locks.transaction(owner, ttl(length)).resume(moved).is_err(),
            "a lock is resumed twice"
        );
        for member in &members {
            self.renew(Some(node), (member.id, None), length, Answer::Done);
        }
        let since = self.spec.next_id();
        let client = self.client(at);
        (client.node, client.since, client.handle) =
            (node, since, Handle::Transaction(Rc::new(RefCell::new(new))));
        client.targets = members.iter().map(|member| member.target).collect();
        client.savepoints = vec![Saved {
            savepoint,
            members,
            step: since,
        }];
        self.note("resume");
        Some(())
    }
}
