//! The calls that only transactions have.

use std::cell::RefCell;
use std::rc::Rc;

use tenure::node::Routing;
use tenure::{Mode, Savepoint, Space, Transaction};

use super::Subject;
use super::cluster::Stage;
use super::groups::Handle;
use super::layout::{Name, Target, UNITS, bounds, ttl};
use super::script::{Begin, Caller, GroupCall, Operation};
use super::spec::{Group, Lock, Member};
use super::waits::{Answer, Request};
use super::world::{Call, World};
use tenure_test_support::lock_modes::{both, covers};
use tenure_test_support::setup::ms;
use tenure_test_support::task::Task;

/// A savepoint, with the locks that the transaction had.
pub(crate) struct Saved {
    savepoint: Savepoint,
    members: Vec<Member>,
}

/// A target as the calls of one node take it.
enum Argument {
    Key(Name),
    Numbers(Space, u64, u64),
    Bytes(Space, usize, usize),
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

    #[expect(
        clippy::await_holding_refcell_ref,
        reason = "nothing else uses the guard of a waiter"
    )]
    fn lock_call(&self, at: usize, request: Request) -> Option<Call> {
        let Handle::Transaction(guard) = &self.clients[at].as_ref()?.handle else {
            return None;
        };
        let (guard, argument) = (Rc::clone(guard), self.argument(request.target));
        // A position that is locked again may keep its token, unlike a range.
        let is_position = matches!(request.target, Target::Range(first, last) if first == last)
            && request.may_wait
            && request.upgrades.is_none();
        let Request { mode, may_wait, .. } = request;
        Some(Box::pin(async move {
            let mut guard = guard.borrow_mut();
            let token = match (argument, may_wait) {
                (Argument::Key(name), true) => guard.lock(name, mode).await,
                (Argument::Key(name), false) => guard.try_lock(name, mode),
                (Argument::Numbers(space, position, _), _) if is_position => {
                    guard.lock_at(&space, position, mode).await
                }
                (Argument::Numbers(space, first, last), true) => {
                    guard.lock_range(&space, first..=last, mode).await
                }
                (Argument::Numbers(space, first, last), false) => {
                    guard.try_lock_range(&space, first..=last, mode)
                }
                (Argument::Bytes(space, at, _), _) if is_position => {
                    guard.lock_bytes(&space, bounds(at, at).start(), mode).await
                }
                (Argument::Bytes(space, first, last), true) => {
                    (guard.lock_byte_range(&space, bounds(first, last), mode)).await
                }
                (Argument::Bytes(space, first, last), false) => {
                    guard.try_lock_byte_range(&space, bounds(first, last), mode)
                }
            };
            Ok((token?, None))
        }))
    }

    fn begin(&mut self, at: usize, node: usize, begin: Begin) {
        let group = self.spec.next_id();
        let locks = &self.cluster.hosts[node].locks;
        let mut guard = (locks.transaction(self.owner_of(at), ttl(begin.ttl))).into_owned();
        guard = (self.age_of(group, begin).into_iter()).fold(guard, Transaction::with_age);
        if begin.max_hold > 0 {
            guard = guard.auto_renew(ms(begin.max_hold));
        }
        let handle = Handle::Transaction(Rc::new(RefCell::new(guard)));
        self.add_client(at, (group, node), handle, begin);
    }

    pub(crate) fn age_of(&self, group: u64, begin: Begin) -> Option<u64> {
        (self.spec.setting.has_ages).then_some(begin.age << 32 | group)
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
        let (id, is_given_up) = (client.group, client.given_up == Some(target));
        let (group, (is_live, reach)) = (self.spec.groups[&id].clone(), self.standing(at));
        let is_leaving = |lock: &Lock| {
            lock.group == Some(id)
                && lock.cover & target.cover() != 0
                && (lock.doubt.may_end || lock.doubt.may_become.is_some())
        };
        (client.node == node).then_some(())?;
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
        {
            return None;
        }
        let own = self
            .spec
            .locks
            .iter()
            .find(|lock| lock.group == Some(id) && lock.target == target)
            .cloned();
        let request = Request {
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
        let asked = trial.request(caller)?;
        if self.subject == Subject::Moves
            && (trial.is_in_unspecified_cycle(asked) || trial.may_pass_a_waiter(asked))
        {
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
        self.client(at).targets.push(target);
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

    pub(crate) fn call_transaction(&mut self, at: usize, call: GroupCall) -> Option<()> {
        let (is_live, reach) = self.standing(at);
        let client = self.clients[at].as_ref()?;
        let (id, members) = (
            client.group,
            self.spec.groups[&client.group].members.clone(),
        );
        let is_prepared = self.spec.groups[&id].is_prepared;
        let Handle::Transaction(guard) = &client.handle else {
            return None;
        };
        let (guard, node) = (Rc::clone(guard), client.node);
        match call {
            GroupCall::Prepare if !members.is_empty() => {
                let answer = self.retry_prepare(|| {
                    let mut guard = guard.borrow_mut();
                    if !self.spec.setting.has_journals {
                        return Answer::of(guard.prepare());
                    }
                    let mut task = Task::new(guard.prepare_async());
                    (self.drive(|| task.poll())).map_or(Answer::Unconfirmed, Answer::of)
                });
                drop(guard);
                self.judge(answer, is_live, reach);
                self.spec.group(id).is_prepared = answer == Answer::Done;
                self.note_if(answer == Answer::Done, "prepare");
                if answer == Answer::Done && self.spec.setting.has_journals {
                    self.check_prepared(at);
                }
                if answer != Answer::Done {
                    self.abandon(at);
                }
            }
            GroupCall::Save => {
                let savepoint = guard.borrow_mut().savepoint();
                (self.client(at).savepoints).push(Saved { savepoint, members });
            }
            GroupCall::RollBack(number) if !is_prepared => {
                let savepoints = &mut self.client(at).savepoints;
                savepoints.truncate(number + 1);
                let saved = savepoints.last()?;
                let kept = saved.members.clone();
                guard.borrow_mut().rollback_to(saved.savepoint);
                let has_left =
                    |lock: &Lock| lock.group == Some(id) && self.spec.has_left(lock, node);
                self.note_if(
                    members.len() > kept.len() && self.spec.locks.iter().any(has_left),
                    "rollback after a move",
                );
                self.roll_back(at, &kept);
            }
            GroupCall::Restart if reach.must_confirm => {
                guard.borrow_mut().restart();
                self.roll_back(at, &[]);
                self.client(at).savepoints.clear();
                self.spec.group(id).is_prepared = false;
                self.note("restart");
            }
            GroupCall::Unlock(number) if reach.must_confirm && is_live == Some(true) => {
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
            GroupCall::Resume if self.subject == Subject::Faults && is_live == Some(true) => {
                self.resume(at, &mut guard.borrow_mut(), members)?;
            }
            _ => return None,
        }
        Some(())
    }

    /// Gives the locks of a transaction these modes, and releases the others.
    fn roll_back(&mut self, at: usize, kept: &[Member]) {
        let client = self.clients[at].as_ref().expect("the slot is in use");
        let (id, node) = (client.group, client.node);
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
        for lock in self.spec.locks_of(id).filter(|lock| !lock.doubt.may_end) {
            let is_certain = certain.contains(&lock.target) && lock.doubt.may_become.is_none();
            match (mode(lock.id), is_certain) {
                (Some(mode), true) => lock.holds[0].mode = mode,
                (Some(mode), false) => {
                    lock.doubt.may_become = Some(mode).filter(|&mode| mode != lock.mode());
                }
                (None, true) => lock.holds.clear(),
                (None, false) => {}
            }
        }
        self.give_up(node, |lock| {
            lock.group == Some(id) && mode(lock.id).is_none()
        });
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
        old: &mut Transaction<'static>,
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
        // `take_moved` also has the locks that a rollback could not release. They may be over.
        (old.tokens().count() == members.len()).then_some(())?;
        let (moved, locks) = (old.take_moved(), &self.cluster.hosts[node].locks);
        let mut new = locks.transaction(owner, ttl(length)).into_owned();
        let savepoint = new.savepoint();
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
        let client = self.client(at);
        (client.node, client.has_left) = (node, [false; UNITS]);
        client.handle = Handle::Transaction(Rc::new(RefCell::new(new)));
        client.targets = members.iter().map(|member| member.target).collect();
        client.savepoints = vec![Saved { savepoint, members }];
        self.note("resume");
        Some(())
    }
}
