//! Callers that use single leases: by guard, by token and by key.

use std::cell::RefCell;
use std::rc::Rc;

use tenure::{Acquire, Durable, FencingToken, Lease, Lost, Mode};

use super::Subject;
use super::layout::{Target, ticks, ttl};
use super::script::{Acquisition, Caller, GuardCall, LEASES, Operation, Options, Style, TokenCall};
use super::spec::{Delay, Lock, State};
use super::waits::{Answer, Event, Request};
use super::world::{Call, Reach, World};
use tenure_test_support::lock_modes::{both, covers};
use tenure_test_support::setup::ms;
use tenure_test_support::task::Task;

/// The last acquisition of a caller.
pub(crate) struct Slot {
    key: usize,
    node: usize,
    is_in_session: bool,
    pub(crate) lock: u64,
    hold: u64,
    token: Option<FencingToken>,
    /// An upgrade that waits borrows it.
    guard: Option<Rc<RefCell<Lease<'static>>>>,
    /// An acquisition that was granted and not polled.
    unpolled: Option<Task<Call>>,
    watch: Option<Task<Lost>>,
}

impl Slot {
    pub(crate) fn take_grant(&mut self, token: FencingToken, guard: Option<Lease<'static>>) {
        self.token = Some(token);
        self.guard = guard
            .map(|guard| Rc::new(RefCell::new(guard)))
            .or(self.guard.take());
    }

    fn take_guard(&mut self) -> Option<Lease<'static>> {
        self.watch = None;
        Rc::into_inner(self.guard.take()?).map(RefCell::into_inner)
    }
}

fn with_options(mut acquire: Acquire<'static>, request: &Request) -> Acquire<'static> {
    let Options {
        lock_delay,
        min_hold,
        max_hold,
        is_reentrant,
    } = request.options;
    if is_reentrant {
        acquire = acquire.reentrant();
    }
    if lock_delay > 0 {
        acquire = acquire.lock_delay(ms(lock_delay));
    }
    if min_hold > 0 {
        acquire = acquire.min_hold(ms(min_hold));
    }
    if max_hold > 0 {
        acquire = acquire.auto_renew(ms(max_hold));
    }
    acquire.mode(request.mode)
}

impl World {
    /// The lock of a slot, if its hold is in force.
    fn lock_of(&self, slot: &Slot) -> Option<&Lock> {
        self.spec
            .lock(slot.lock)
            .filter(|lock| lock.holds.iter().any(|hold| hold.id == slot.hold))
    }

    pub(crate) fn is_live(&self, lock: Option<&Lock>) -> Option<bool> {
        match lock {
            Some(lock) => (!lock.doubt.may_end
                && lock.deadline().min(lock.known_until) > self.spec.now)
                .then_some(true),
            None => Some(false),
        }
    }

    fn reach_of(&self, slot: &Slot) -> Reach {
        let has_stayed = |unit: usize| self.placed[unit] < slot.hold;
        self.reach(slot.node, has_stayed, &[Target::Key(slot.key)])
    }

    /// The first slot from this one on that does not wait and that `accepts`.
    fn find_slot(&self, from: usize, accepts: impl Fn(&Slot) -> bool) -> Option<usize> {
        let mut slots = (from..from + LEASES).map(|at| at % LEASES);
        slots.find(|&at| {
            self.leases[at].as_ref().is_some_and(&accepts)
                && !self.waiters.contains_key(&Caller::Lease(at))
        })
    }

    #[expect(clippy::too_many_lines, reason = "each option of an acquisition")]
    pub(crate) fn acquire(&mut self, at: usize, acquisition: Acquisition) -> Option<()> {
        let Acquisition {
            key,
            mode,
            mut style,
            options,
            ..
        } = acquisition;
        let (caller, target) = (Caller::Lease(at), Target::Key(key));
        let is_busy = self.waiters.contains_key(&caller)
            || self.leases[at]
                .as_ref()
                .is_some_and(|slot| slot.unpolled.is_some());
        (!is_busy && !self.is_left_out(target)).then_some(())?;
        let (node, name) = (self.node_of(target), self.cluster.layout.names[key].clone());
        let locks = self.cluster.hosts[node].locks.clone();
        let mut request = Request {
            owner: acquisition.owner,
            options,
            ..self.spec.new_request(caller, target, mode, acquisition.ttl)
        };
        let session = acquisition.session.filter(|&slot| {
            self.clients[slot].is_some() && !matches!(style, Style::Abandon | Style::Replace)
        });
        if style == Style::Abandon {
            // By this owner its grant is found. Options would differ by whether it had to wait.
            (request.owner, request.options) = (
                10 + at as u64,
                Options {
                    max_hold: options.max_hold,
                    ..Options::default()
                },
            );
        }
        let acquire = match session {
            Some(slot) => self.acquire_in_session(slot, &mut request)?,
            None => locks
                .acquire(&name, request.owner, ttl(request.ttl))
                .into_owned(),
        };
        request.options.is_reentrant &= style != Style::Replace;
        let is_permit = matches!(mode, Mode::Permit { .. });
        let is_unclear = |lock: &Lock| {
            lock.is_in_doubt()
                || lock.group.is_some() && lock.has_moved
                || is_permit && lock.mode() != mode
        };
        (!self.spec.enterable(&request).any(is_unclear)).then_some(())?;
        let acquire = with_options(acquire, &request);
        if !self.spec.is_served(target) {
            let answer = Answer::of_grant(acquire.try_now().map(|lease| lease.token()));
            let is_over = answer == Answer::Over
                && request.group.is_some_and(|group| self.spec.is_over(group));
            assert!(
                answer == Answer::Unconfirmed || is_over,
                "a shard that is not served answers {answer:?}"
            );
            return Some(());
        }
        // The former lease of the slot goes on without a guard.
        self.leases[at]
            .take()
            .and_then(|mut slot| slot.take_guard())
            .map(Lease::detach);
        self.leases[at] = Some(Slot {
            key,
            node,
            is_in_session: session.is_some(),
            lock: request.id,
            hold: request.id,
            token: None,
            guard: None,
            unpolled: None,
            watch: None,
        });
        if style == Style::Replace && self.spec.setting.max_leases.is_some() {
            style = Style::Try;
        }
        request.may_wait =
            matches!(style, Style::Wait | Style::Abandon) && !(is_permit && options.is_reentrant);
        if style == Style::Replace {
            self.spec.revoke(key);
            self.spec.delays[key] = Delay::default();
            request = Request {
                mode: Mode::Exclusive,
                options: Options::default(),
                passes: Some(true),
                ..request
            };
        }
        let is_plain =
            (mode, request.options, session) == (Mode::Exclusive, Options::default(), None);
        let call = async move {
            let lease = match style {
                Style::Replace => locks
                    .replace(name, request.owner, ttl(request.ttl))?
                    .into_owned(),
                _ if request.may_wait => acquire.await?,
                _ if is_plain => locks
                    .try_acquire(name, request.owner, ttl(request.ttl))?
                    .into_owned(),
                _ => acquire.try_now()?,
            };
            Ok((lease.token(), Some(lease)))
        };
        self.submit(
            request,
            Operation::Acquire(
                at,
                Acquisition {
                    session,
                    ..acquisition
                },
            ),
            Box::pin(call),
        );
        Some(())
    }

    /// Finds the grant of a waiter that is not polled. Until then the lease is not renewed.
    pub(crate) fn leave_unpolled(&mut self, caller: Caller) -> Option<Event> {
        let (Caller::Lease(at), waiter) = (caller, &self.waiters[&caller]) else {
            return None;
        };
        let answer = Answer::Granted(self.untold_grant(&waiter.request)?);
        let request = self
            .spec
            .requests
            .iter_mut()
            .find(|request| request.caller == caller)?;
        if let max_hold @ 1.. = std::mem::take(&mut request.options.max_hold) {
            request.ttl = request.ttl.min(max_hold + 1);
        }
        let request = *request;
        self.leases[at].as_mut()?.unpolled = Some(self.waiters.remove(&caller)?.task);
        self.record(Some(&request), answer);
        Some(Event::Answered(caller, answer))
    }

    /// The grant passes on to the next waiter (I7).
    pub(crate) fn drop_unpolled(&mut self, at: usize) -> Option<()> {
        drop(self.leases[at].as_mut()?.unpolled.take()?);
        let slot = self.leases[at].take()?;
        self.note_if(
            self.lock_of(&slot).is_some_and(|lock| lock.has_moved),
            "unpolled grant cancelled after a move",
        );
        self.release_hold(&slot, self.reach_of(&slot).must_confirm);
        Some(())
    }

    /// A lease whose shard has left lives on.
    fn release_hold(&mut self, slot: &Slot, is_confirmed: bool) {
        if is_confirmed {
            self.spec.leave(slot.lock, slot.hold);
        } else if self.lock_of(slot).is_some() && self.reach_of(slot).is_local {
            (self.spec.pieces(slot.lock)).for_each(|lock| lock.doubt.may_end = true);
        }
    }

    /// Notes a renewal of a lock, or of one hold, by a call of `node`.
    pub(crate) fn renew(
        &mut self,
        node: Option<usize>,
        (id, hold): (u64, Option<u64>),
        ttl: u64,
        answer: Answer,
    ) {
        let (now, units) = (self.spec.now, self.spec.units);
        let usual = self
            .spec
            .lock(id)
            .and_then(|lock| lock.group)
            .map_or(0, |group| self.spec.groups[&group].renewal);
        for lock in self.spec.pieces(id) {
            // A shard that is frozen or has no term does not confirm a renewal, but counts it.
            let is_local = node.is_none_or(|node| node == units[lock.unit].node);
            let counts = is_local && node.is_some() && !lock.has_moved && lock.deadline() > now;
            if answer == Answer::Done || answer == Answer::Unconfirmed && counts {
                let holds = lock
                    .holds
                    .iter_mut()
                    .filter(|other| hold.is_none_or(|hold| hold == other.id));
                holds.for_each(|hold| hold.extend(now + ttl));
                lock.known_until = lock.known_until.max(now + ttl);
            }
            if answer == Answer::Done {
                lock.doubt.renewal = usual;
            } else if is_local && self.subject == Subject::Faults {
                lock.doubt.renewal = lock.doubt.renewal.max(ttl);
            }
        }
    }

    pub(crate) fn call_guard(&mut self, from: usize, call: GuardCall) -> Option<()> {
        let at = self.find_slot(from, |slot| slot.guard.is_some())?;
        let slot = self.leases[at].as_ref()?;
        let (lock, reach, guard) = (
            self.lock_of(slot).cloned(),
            self.reach_of(slot),
            Rc::clone(slot.guard.as_ref()?),
        );
        let (is_live, ids, node) = (
            self.is_live(lock.as_ref()),
            (slot.lock, slot.hold),
            slot.node,
        );
        let is_local = self.is_on(Target::Key(slot.key), node);
        let has = |test: fn(&Lock) -> bool| lock.as_ref().is_some_and(test);
        // The specification has no doubts about single holds.
        let has_holds = has(|lock| lock.holds.len() > 1);
        (reach.must_confirm || !is_local || !has_holds).then_some(())?;
        match call {
            GuardCall::Detach => {
                drop(guard);
                self.leases[at].as_mut()?.take_guard().map(Lease::detach);
            }
            GuardCall::Release | GuardCall::Drop => {
                drop(guard);
                let mut slot = self.leases[at].take()?;
                let (guard, mut is_confirmed) = (slot.take_guard()?, reach.must_confirm);
                if call == GuardCall::Release {
                    let answer = Answer::of(guard.release());
                    self.judge_release(answer, is_live, reach);
                    is_confirmed |= answer == Answer::Done;
                } else {
                    drop(guard);
                }
                self.note_frozen("release in a compared freeze", |lock| lock.id == ids.0);
                self.release_hold(&slot, is_confirmed);
                self.note_if(
                    !is_local && lock.is_some(),
                    "moved lease outlives its guard",
                );
                self.leases[at] = Some(slot);
            }
            GuardCall::Renew(length) => {
                (!slot.is_in_session).then_some(())?;
                let result = guard.borrow().renew(ttl(length));
                let answer = Answer::of(result);

                self.judge(answer, is_live, reach);
                if lock.is_some() {
                    self.renew(Some(node), (ids.0, Some(ids.1)), length, answer);
                }
                if let (Ok(deadline), Some(lock), true) =
                    (result, self.spec.lock(ids.0), is_local && !has_holds)
                {
                    self.check_deadline(lock, self.cluster.tick_of(node, deadline));
                }
                self.note_if(
                    is_live == Some(true) && !is_local,
                    "guard says that its shard has left",
                );
            }
            _ if !is_local || !reach.must_confirm || has(Lock::is_in_doubt) => return None,
            GuardCall::Upgrade(mode, length) => {
                drop(guard);
                return self.upgrade(at, lock, mode, length);
            }
            GuardCall::Downgrade => {
                let answer = Answer::of(guard.borrow_mut().downgrade());
                self.judge(answer, is_live, reach);
                let holds = self.spec.pieces(ids.0).flat_map(|lock| &mut lock.holds);
                holds
                    .filter(|hold| hold.id == ids.1 && covers(hold.mode, Mode::Shared))
                    .for_each(|hold| hold.mode = Mode::Shared);
            }
            GuardCall::Watch if !has_holds && !has(|lock| lock.has_moved) => {
                self.leases[at].as_mut()?.watch = Some(Task::new(guard.borrow().lost()));
            }
            GuardCall::Watch => return None,
        }
        Some(())
    }

    #[expect(
        clippy::await_holding_refcell_ref,
        reason = "nothing else uses the guard of a waiter"
    )]
    fn upgrade(&mut self, at: usize, lock: Option<Lock>, mode: Mode, length: u64) -> Option<()> {
        let slot = self.leases[at].as_ref()?;
        let (guard, target, upgrades) = (
            Rc::clone(slot.guard.as_ref()?),
            Target::Key(slot.key),
            Some((slot.lock, slot.hold)),
        );
        let held = lock.as_ref().map_or(guard.borrow().mode(), Lock::mode);
        let is_upgrading = self
            .spec
            .requests
            .iter()
            .any(|other| other.upgrades.is_some_and(|(id, _)| id == slot.lock));
        (!covers(held, mode)
            && !matches!(held, Mode::Permit { .. })
            && !is_upgrading
            && self.spec.is_served(target))
        .then_some(())?;
        let (owner, group) = lock.map_or((0, None), |lock| (lock.owner, lock.group));
        let request = self
            .spec
            .new_request(Caller::Lease(at), target, both(held, mode), length);
        self.leases[at].as_mut()?.watch = None;
        let call = async move {
            let mut guard = guard.borrow_mut();
            guard.upgrade_to(mode, ttl(length)).await?;
            Ok((guard.token(), None))
        };
        self.note("upgrade");
        self.submit(
            Request {
                owner,
                group,
                upgrades,
                may_wait: true,
                passes: Some(true),
                ..request
            },
            Operation::Probe,
            Box::pin(call),
        );
        Some(())
    }

    pub(crate) fn call_by_token(&mut self, from: usize, call: TokenCall) -> Option<()> {
        let slot = self.leases[self.find_slot(from, |slot| slot.token.is_some())?].as_ref()?;
        let (target, token, id) = (Target::Key(slot.key), slot.token?, slot.lock);
        (!self.is_left_out(target)).then_some(())?;
        let (node, lock) = (self.node_of(target), self.spec.lock(id).cloned());
        let (locks, name) = (
            &self.cluster.hosts[node].locks,
            &self.cluster.layout.names[slot.key],
        );
        let is_plain = lock.as_ref().is_none_or(|lock| {
            lock.group.is_none()
                && lock.holds.len() == 1
                && !lock.is_automatic
                && !lock.is_in_doubt()
        });
        // Of a lease that another hold has upgraded, only the new token moves.
        lock.as_ref()
            .is_none_or(|lock| lock.token == token.get())
            .then_some(())?;
        let is_upgrading = self
            .spec
            .requests
            .iter()
            .any(|other| other.upgrades.is_some_and(|(lock, _)| lock == id));
        let is_served = self.spec.is_served(target);
        let answer = match call {
            TokenCall::Validate => Answer::of(locks.validate(name, token)),
            TokenCall::Release if lock.as_ref().is_none_or(|lock| lock.holds.len() == 1) => {
                Answer::of(locks.release(name, token))
            }
            TokenCall::Renew(length) if is_plain || is_served && lock.as_ref()?.group.is_none() => {
                Answer::of(locks.renew(name, token, ttl(length)))
            }
            TokenCall::SetTtl(length) if is_plain && is_served => {
                Answer::of(locks.set_ttl(name, token, ttl(length)))
            }
            TokenCall::Transfer(owner) if is_plain && is_served && !is_upgrading => {
                Answer::of(locks.transfer(name, token, owner))
            }
            _ => return None,
        };
        let now = self.spec.now;
        let reach = Reach {
            must_confirm: is_served,
            may_confirm: self.spec.may_confirm(target),
            is_local: true,
        };
        if call == TokenCall::Release {
            self.judge_release(answer, self.is_live(lock.as_ref()), reach);
        } else {
            self.judge(answer, self.is_live(lock.as_ref()), reach);
        }
        self.note_if(
            answer == Answer::Done && lock.is_some_and(|lock| lock.has_moved),
            "call by the token of a moved lease",
        );
        match call {
            TokenCall::Release if answer == Answer::Done => {
                self.spec.end(None, |lock| lock.id == id);
            }
            TokenCall::Release
                if self
                    .cluster
                    .term_end(self.spec.lock(id).map_or(0, |lock| lock.unit))
                    <= now =>
            {
                self.spec
                    .pieces(id)
                    .for_each(|lock| lock.doubt.may_end = true);
            }
            TokenCall::Renew(length) if !is_served => {
                self.renew(Some(node), (id, None), length, answer);
            }
            TokenCall::Renew(length) => self
                .spec
                .pieces(id)
                .flat_map(|lock| &mut lock.holds)
                .for_each(|hold| hold.extend(now + length)),
            TokenCall::SetTtl(length) => self
                .spec
                .pieces(id)
                .for_each(|lock| lock.holds[0].deadline = now + length),
            TokenCall::Transfer(owner) => self.note_transfer(id, owner),
            TokenCall::Release | TokenCall::Validate => {}
        }
        Some(())
    }

    /// The guards of a transferred lease are over, and their drop must change nothing.
    fn note_transfer(&mut self, id: u64, owner: u64) {
        if self.spec.lock(id).is_none_or(|lock| lock.owner == owner) {
            return;
        }
        self.spec.pieces(id).for_each(|lock| lock.owner = owner);
        for slot in self.leases.iter_mut().flatten() {
            if slot.lock == id {
                drop(slot.take_guard());
            }
        }
    }

    pub(crate) fn revoke(&mut self, key: usize) {
        let target = Target::Key(key);
        if self.spec.is_served(target) {
            let revoked = self.cluster.hosts[self.node_of(target)]
                .locks
                .revoke(&self.cluster.layout.names[key]);
            assert_eq!(
                revoked.is_ok(),
                self.spec.locks.iter().any(|lock| lock.target == target)
            );
            self.note_if(revoked.is_ok(), "revocation");
            self.spec.revoke(key);
        }
    }

    pub(crate) fn lift_delay(&mut self, key: usize) -> Option<()> {
        let target = Target::Key(key);
        self.spec.is_served(target).then_some(())?;
        let lifted = self.cluster.hosts[self.node_of(target)]
            .locks
            .lift_delay(&self.cluster.layout.names[key]);
        let left = std::mem::take(&mut self.spec.delays[key])
            .latest
            .saturating_sub(self.spec.now);
        assert_eq!(lifted.map_or(0, ticks), left);
        self.note_if(left > 0, "delay lifted");
        Some(())
    }

    /// Asks each guard, on whichever node, whether it is live.
    pub(crate) fn probe(&mut self) {
        for at in 0..LEASES {
            let Some(slot) = &self.leases[at] else {
                continue;
            };
            let Some(Ok(says)) = slot
                .guard
                .as_ref()
                .map(|guard| guard.try_borrow().map(|guard| guard.is_live()))
            else {
                continue;
            };
            self.judge_liveness(says, self.is_live(self.lock_of(slot)), self.reach_of(slot));
        }
        self.probe_groups();
    }

    pub(crate) fn judge_liveness(&mut self, says: bool, is_live: Option<bool>, reach: Reach) {
        let no = if reach.must_confirm {
            Answer::Over
        } else {
            Answer::Unconfirmed
        };
        self.judge(if says { Answer::Done } else { no }, is_live, reach);
    }

    /// Returns the slots whose `lost()` has resolved.
    pub(crate) fn poll_watches(&mut self) -> Vec<usize> {
        let has_resolved = |&at: &usize| {
            self.leases[at]
                .as_mut()
                .is_some_and(|slot| slot.watch.take_if(|watch| watch.poll().is_some()).is_some())
        };
        (0..LEASES).filter(has_resolved).collect()
    }

    /// The node of these units has closed them, and opened them again.
    pub(crate) fn end_watches(&mut self, units: &[usize]) {
        for slot in self.leases.iter_mut().flatten() {
            if let Some(mut watch) = slot.watch.take_if(|_| units.contains(&(slot.key / 2))) {
                assert!(watch.poll().is_some(), "lost() outlasts a lead");
            }
        }
    }

    /// Gives up the guards of the leases in these units. They go on by token.
    pub(crate) fn detach_leases(&mut self, units: &[usize]) {
        for at in 0..LEASES {
            match &self.leases[at] {
                Some(slot) if !units.contains(&(slot.key / 2)) => {}
                Some(slot) if slot.unpolled.is_some() => {
                    self.apply(Operation::Cancel(Caller::Lease(at)));
                }
                Some(slot) if slot.guard.is_some() => {
                    self.apply(Operation::Guard(at, GuardCall::Detach));
                }
                _ => {}
            }
        }
    }

    /// `lost()` resolves just when the guard's own node can no longer vouch for the lease (I8).
    pub(crate) fn check_watches(&mut self, resolved: &[usize]) {
        for (at, slot) in self.leases.iter().enumerate() {
            let Some(slot) = slot
                .as_ref()
                .filter(|slot| slot.watch.is_some() || resolved.contains(&at))
            else {
                continue;
            };
            let (unit, lock) = (self.spec.units[slot.key / 2], self.spec.lock(slot.lock));
            let is_here =
                unit.node == slot.node && matches!(unit.state, State::Served | State::Frozen);
            if self.is_live(self.lock_of(slot)).is_some()
                && lock.is_some() == self.lock_of(slot).is_some()
            {
                assert_eq!(
                    resolved.contains(&at),
                    !is_here || lock.is_none(),
                    "lost() is wrong about {lock:?} in {unit:?}"
                );
            }
        }
        self.note_if(!resolved.is_empty(), "lost() resolves");
    }

    /// Notes which locks the slots have entered. Gives up the guard of a hold that has expired
    /// before its lease.
    pub(crate) fn update_slots(&mut self) {
        for slot in self.leases.iter_mut().flatten() {
            let entered = self
                .spec
                .locks
                .iter()
                .find(|lock| lock.holds.iter().any(|hold| hold.id == slot.hold));
            slot.lock = entered.map_or(slot.lock, |lock| lock.id);
        }
        for at in 0..LEASES {
            let has_lapsed = |slot: &Slot| {
                slot.guard.is_some()
                    && self.spec.lock(slot.lock).is_some()
                    && self.lock_of(slot).is_none()
            };
            if self.leases[at].as_ref().is_some_and(has_lapsed) {
                let has_waited = self.stop_waiting(Caller::Lease(at)).is_some();
                self.leases[at]
                    .as_mut()
                    .and_then(Slot::take_guard)
                    .map(Lease::detach);
                if has_waited {
                    self.settle(vec![]);
                }
            }
        }
    }

    /// Waits for the journal of a lease, by its guard or else by its token. Also returns the node
    /// that is asked, the lock, and whether that is in force.
    pub(crate) fn durable_lease(&self, from: usize) -> Option<(Durable, usize, u64, bool)> {
        let is_current = |slot: &Slot| {
            let token = slot.token.map(FencingToken::get);
            token.is_some()
                && self
                    .spec
                    .lock(slot.lock)
                    .is_none_or(|lock| Some(lock.token) == token)
        };
        let slot = self.leases[self.find_slot(from, is_current)?].as_ref()?;
        let (node, name) = (
            self.node_of(Target::Key(slot.key)),
            &self.cluster.layout.names[slot.key],
        );
        let (durable, node) = match &slot.guard {
            Some(guard) => (guard.borrow().durable(), slot.node),
            None => (self.cluster.node(node).durable(name, slot.token?), node),
        };
        let is_live = self.is_live(self.lock_of(slot)) == Some(true);
        Some((durable, node, slot.lock, is_live))
    }

    /// Asks after each lease in these units that their new leader lacks. Its guard must not say
    /// that it is live.
    pub(crate) fn ask_for_lost_leases(&self, units: &[usize]) -> Vec<(Target, Durable)> {
        let ask = |slot: &Slot| {
            let (target, name) = (Target::Key(slot.key), &self.cluster.layout.names[slot.key]);
            let (node, token) = (self.cluster.node(self.node_of(target)), slot.token?);
            let is_current = self.spec.lock(slot.lock)?.token == token.get();
            (is_current && node.validate(name, token).is_err()).then_some(())?;
            let guard = slot
                .guard
                .as_ref()
                .and_then(|guard| guard.try_borrow().ok());
            assert!(
                !guard.is_some_and(|guard| guard.is_live()),
                "a lease that has not survived says that it is live"
            );
            Some((target, node.durable(name, token)))
        };
        let slots = self.leases.iter().flatten();
        slots
            .filter(|slot| units.contains(&(slot.key / 2)))
            .filter_map(ask)
            .collect()
    }

    pub(crate) fn forget_leases_on(&mut self, node: usize) {
        while let Some((&caller, _)) = self.waiters.iter().find(|(_, waiter)| waiter.node == node) {
            self.stop_waiting(caller);
        }
        for slot in self
            .leases
            .iter_mut()
            .flatten()
            .filter(|slot| slot.node == node)
        {
            (slot.guard, slot.unpolled, slot.watch) = (None, None, None);
        }
    }
}
