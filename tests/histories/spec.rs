//! What a lock manager does with one key, as a sequence of steps: the specifications.
//!
//! There is one machine, and three rules that may be switched on: tokens rise, owners may enter
//! again, leases may be shared. See `main.rs` for how time and unknown outcomes are treated.

use std::cell::Cell;
use std::collections::BTreeSet;

use tenure::Mode;
use tenure_test_support::lock_modes::{covers, may_be_beside};
use todc_utils::Specification;

use crate::history::{Acquire, Blocker, By, Everyone, GuardId, Seen};

/// Something that happens at once, at a point between a call and a return.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    pub(crate) event: Event,
    pub(crate) need: Need,
    pub(crate) call: u64,
    pub(crate) ret: u64,
    /// The clock was not behind the one, and not ahead of the other.
    pub(crate) lo: u64,
    pub(crate) hi: u64,
}

/// Whether a step has to happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    Must,
    /// By its return, or never.
    May,
    /// At any time, or never.
    MayEver,
}

/// Waiters, upgrades and sessions are named by their numbers (`u32`), leases by their tokens.
#[derive(Clone, Debug)]
pub(crate) enum Event {
    Grant(Grant),
    /// A waiter's place in the queue, with its owner, and its end.
    Arrive(u32, u64),
    Leave(u32),
    /// A waiter was granted a lease that was over before it looked, and joins the queue once more.
    Again(u32, u64),
    /// An acquisition of many keys was held up for a TTL, so that it lost its place in the queue,
    /// and joins it once more.
    Rejoin(u32, u64),
    /// The lease that a waiter may have been granted expires before it goes away.
    Expire(u32),
    /// A waiter is told that its session is over.
    Fail(u32, u32),
    Refuse(Acquire, Blocker),
    Renew(u64, By, Renewal),
    Release(u64, By),
    Drop(GuardId),
    /// The guard is given up, and its hold kept.
    Detach(GuardId),
    /// The lease is over, or the guard's hold of it.
    Over(u64, By),
    /// The lease is over, or the guard's hold of it, or that hold can't be made to last any
    /// longer.
    Outgrown(GuardId),
    NeverGranted(u64),
    Found(Seen),
    /// The key has no holder, and is delayed until some time between these.
    Delayed(u64, u64),
    Everyone(Box<Everyone>),
    Free,
    Revoke(Seen),
    Downgrade(GuardId),
    /// An upgrade to that mode is under way, and no more.
    Rise(u32, u64, Mode),
    Stay(u32),
    /// With the mode that the lease has had.
    Upgrade(GuardId, Mode, Grant),
    /// An upgrade of that lease to that mode would wait for another that waits for it.
    Deadlock(u64, Mode),
    /// A waiter is told that its own owner's lease keeps it out.
    Barred(u32, Acquire),
    Open(u32, Renewal),
    KeepAlive(u32, Renewal),
    Close(u32),
    SessionOver(u32),
    /// All that is known to have happened has happened.
    Complete,
}

#[derive(Clone, Debug)]
pub(crate) struct Grant {
    pub(crate) id: u32,
    pub(crate) request: Acquire,
    /// It comes to nothing, and the waiter may ask again.
    pub(crate) unheard: bool,
    /// Whether the caller has had it is not known: if not, its delays and its limit don't count.
    pub(crate) unsure: bool,
    /// Of a waiter: where and when it returned; or 0.
    pub(crate) heard: (u64, u64),
    /// Of an acquisition of many keys, where that returned; or 0.
    pub(crate) whole: u64,
    /// Its lock-delay, and until when at least the key is not granted to others, between these.
    pub(crate) delay: u64,
    pub(crate) kept_until: (u64, u64),
    /// The manager renews it until some time between these, or not at all if they are [`NEVER`].
    pub(crate) cap: (u64, u64),
    /// When it ends at the earliest, and at the latest, if its TTL counts from where it may first,
    /// and last, have been granted.
    pub(crate) end: u64,
    pub(crate) latest: u64,
    /// If it is known.
    pub(crate) token: Option<u64>,
    /// The deadline is between these.
    pub(crate) least: u64,
    pub(crate) most: u64,
}

/// A TTL that begins during a step.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Renewal {
    /// When it ends at the earliest, and at the latest.
    pub(crate) end: u64,
    pub(crate) latest: u64,
    /// The deadline that the caller was told, if it has heard the answer.
    pub(crate) told: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Token {
    Known(u64),
    /// Granted, but the answer was not heard: the token is above the one and below the other.
    Between(u64, u64),
}

/// A limit that is none.
pub(crate) const NEVER: (u64, u64) = (u64::MAX, u64::MAX);

/// What one acquisition asks of the lease that it is in.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Hold {
    /// Of the operation that has entered, and so of the guard.
    id: u32,
    mode: Mode,
    /// Its deadline is between these.
    from: u64,
    till: u64,
    cap: (u64, u64),
    delay: u64,
    kept_until: (u64, u64),
    unsure: bool,
    /// The caller had it by that point, and by that time. If it was over before, it has left
    /// nothing.
    heard: (u64, u64),
    /// A release by token gives it back before others.
    unguarded: bool,
    /// An answer has shown that its deadline has passed.
    lapsed: bool,
    /// The token that it has kept when another hold upgraded the lease.
    former: Option<u64>,
}

/// A lease that has not been ended, over or not: the sum of its holds, in the order in which they
/// came.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Held {
    token: Token,
    owner: u64,
    holds: Vec<Hold>,
    session: Option<u32>,
    whole: u64,
    /// Until when holds that were left keep the key free, between these.
    left: (u64, u64),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Session {
    id: u32,
    deadline: u64,
    /// Before its deadline, or seen to be past it.
    closed: bool,
    expired: bool,
}

/// One key, as it may be: several states if the answers so far don't tell which hold was given
/// back, or whether one had lapsed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct States(Vec<State>);

/// One key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    /// The clock is not behind this.
    now: u64,
    /// No token so far is above this.
    last: u64,
    /// In the order of their grants.
    leases: Vec<Held>,
    /// The key is delayed until some time between these.
    kept: (u64, u64),
    /// The operations that wait, each with its owner.
    queue: Vec<(u32, u64)>,
    /// Waiters that have not looked at what they were granted.
    unheard: BTreeSet<u32>,
    /// The upgrades that are under way, each with its lease and the mode that that is to have.
    upgraders: Vec<(u32, u64, Mode)>,
    sessions: Vec<Session>,
    /// Tokens that were ended by an operation, and where that returned.
    ended: BTreeSet<(u64, u64)>,
    complete: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules {
    fenced: bool,
    reentrant: bool,
    sharing: bool,
}

/// A specification with so many of the rules.
pub(crate) struct Lock<const FENCED: bool, const REENTRANT: bool, const SHARING: bool>;

impl<const FENCED: bool, const REENTRANT: bool, const SHARING: bool> Specification
    for Lock<FENCED, REENTRANT, SHARING>
{
    type State = States;
    type Operation = Step;

    fn init() -> States {
        States(vec![State::default()])
    }

    fn apply(step: &Step, states: &States) -> (bool, States) {
        if !may_go_on() {
            return (true, states.clone());
        }
        let rules = Rules {
            fenced: FENCED,
            reentrant: REENTRANT,
            sharing: SHARING,
        };
        let mut next: Vec<State> = vec![];
        for state in &states.0 {
            let mut after = state.after(step, rules);
            if after.is_empty() && state.does_without(step) {
                after.push(state.clone());
            }
            for state in after {
                if !next.contains(&state) {
                    next.push(state);
                }
            }
        }
        (!next.is_empty(), States(next))
    }
}

/// The most steps that are tried for a history. Most histories take a few hundred. The number grows
/// with the number of answers that were not heard, and a few histories would take minutes.
const MOST_STEPS: u64 = 200_000;

thread_local! {
    static STEPS: Cell<u64> = const { Cell::new(0) };
}

/// Another history is looked at by this thread.
pub(crate) fn begin_search() {
    STEPS.set(0);
}

/// Whether the last search of this thread was given up, so that its answer says nothing.
pub(crate) fn was_cut_short() -> bool {
    STEPS.get() > MOST_STEPS
}

/// Counts a step. Once there were too many, each one that is left is taken as it comes, so that the
/// search ends.
fn may_go_on() -> bool {
    STEPS.set(STEPS.get() + 1);
    !was_cut_short()
}

/// By how much a key may be delayed, or a lease last, longer than was asked for: two ticks, of a
/// millisecond at the most.
const ROUNDING: u64 = 2_000_000;

/// From the one to the other after some time between these.
pub(crate) fn after((from, till): (u64, u64), length: u64) -> (u64, u64) {
    let most = length.saturating_add(ROUNDING);
    (from.saturating_add(length), till.saturating_add(most))
}

impl Session {
    /// Its deadline is never moved back.
    fn renew(&mut self, Renewal { end, latest, told }: Renewal) -> Option<()> {
        that((end..=latest.max(self.deadline)).contains(&told?))?;
        self.deadline = self.deadline.max(told?);
        Some(())
    }
}

fn that(condition: bool) -> Option<()> {
    condition.then_some(())
}

/// Whether a hold in the one mode may be part of a lease in the other. (Intention modes are not
/// entered again here.)
fn is_alike(mode: Mode, other: Mode) -> bool {
    mode == other || matches!((mode, other), (Mode::Permit { .. }, Mode::Permit { .. }))
}

impl Grant {
    /// What it asks of the lease that it enters, or is granted.
    fn hold(&self, first: bool) -> Option<Hold> {
        let request = &self.request;
        let (mut from, mut till) = self.cap;
        if request.session.is_none() {
            from = self.least.max(self.end).min(self.cap.0);
            if self.cap == NEVER {
                let is_exact = self.least == self.most;
                that(!is_exact || self.most <= self.latest)?;
                till = self.most.min(self.latest);
            }
            that(from <= till)?;
        }
        let has_options = self.delay > 0 || self.kept_until != (0, 0) || self.cap != NEVER;
        let plain = request.session.is_none() && !has_options;
        Some(Hold {
            id: self.id,
            mode: request.mode,
            from,
            till,
            cap: self.cap,
            delay: self.delay,
            kept_until: self.kept_until,
            unsure: self.unsure,
            heard: self.heard,
            unguarded: first && plain,
            lapsed: false,
            former: None,
        })
    }
}

impl Hold {
    fn may_last(&self, now: u64) -> bool {
        !self.lapsed && now < self.till
    }
}

impl Held {
    /// Whether a hold has kept that token through an upgrade.
    fn had(&self, token: u64) -> bool {
        self.holds.iter().any(|hold| hold.former == Some(token))
    }

    fn hold(&self, id: u32) -> Option<usize> {
        self.holds.iter().position(|hold| hold.id == id)
    }

    /// The holds that may last.
    fn lasting(&self, now: u64) -> impl Iterator<Item = &Hold> {
        self.holds.iter().filter(move |hold| hold.may_last(now))
    }

    /// Whether the holds that may last can hold the key in that mode, or a stronger one.
    fn may_cover(&self, mode: Mode, now: u64) -> bool {
        self.lasting(now).any(|hold| covers(hold.mode, mode)) || self.may_be_mixed(now)
    }

    /// Shares and permits that an exclusive lease has left over admit no others.
    fn may_be_mixed(&self, now: u64) -> bool {
        let mut lasting = self.lasting(now);
        let first = lasting.next();
        first.is_some_and(|first| lasting.any(|hold| !is_alike(hold.mode, first.mode)))
    }

    /// Whether all holds that may last admit another lease in that mode.
    fn admits(&self, mode: Mode, now: u64) -> bool {
        self.lasting(now).all(|hold| may_be_beside(hold.mode, mode))
    }

    /// Whether the guard of a hold can be good.
    fn may_be_good(&self, at: usize, now: u64) -> bool {
        let hold = &self.holds[at];
        hold.may_last(now) || self.may_cover(hold.mode, now)
    }

    /// The only hold that may last.
    fn only(&mut self, now: u64) -> Option<&mut Hold> {
        let mut lasting = self.holds.iter_mut().filter(|hold| hold.may_last(now));
        let only = lasting.next()?;
        lasting.next().is_none().then_some(only)
    }
}

impl State {
    /// Whether the step, which can't happen now, need not.
    fn does_without(&self, step: &Step) -> bool {
        match (step.need, &step.event) {
            (Need::Must, _) => false,
            // As long as it is in the queue, its turn may come.
            (Need::May, Event::Grant(grant)) => !self.is_queued(grant.id),
            (Need::May, _) => true,
            (Need::MayEver, _) => self.complete,
        }
    }

    /// How things may be after the step; not at all if the specification doesn't have it.
    fn after(&self, step: &Step, rules: Rules) -> Vec<Self> {
        match &step.event {
            Event::Release(token, by) => self.after_release(step, *token, *by),
            Event::Drop(guard) => self.after_drop(step, *guard),
            Event::Grant(grant) if grant.request.reentrant => {
                let mut entered = self.clone();
                let mut after = vec![];
                if entered.enter_unheard(step, grant, rules).is_some() {
                    after.push(entered);
                }
                after.extend(self.after_one(step, rules));
                after
            }
            _ => self.after_one(step, rules).into_iter().collect(),
        }
    }

    fn after_one(&self, step: &Step, rules: Rules) -> Option<Self> {
        let mut next = self.clone();
        next.take(step, rules)?;
        Some(next)
    }

    /// Takes the step, if the specification has it.
    fn take(&mut self, step: &Step, rules: Rules) -> Option<()> {
        self.at(step, 0)?;
        match step.event {
            Event::Grant(ref grant) => self.grant(step, grant, rules)?,
            Event::Arrive(id, owner) => self.queue.push((id, owner)),
            Event::Leave(id) => self.leave(id),
            Event::Again(id, owner) => self.come_again(step, id, owner)?,
            Event::Rejoin(id, owner) => self.rejoin(id, owner)?,
            Event::Expire(id) => self.end(step, self.entered(id)?)?,
            Event::Fail(id, session) => {
                self.end_session(step, session)?;
                self.dequeue(id);
            }
            Event::Refuse(ref request, named) => self.refuse(step, request, named, rules)?,
            Event::Renew(token, By::Token, renewal) => self.renew_all(step, token, renewal)?,
            Event::Renew(token, By::Guard(id), renewal) => {
                self.renew_hold(step, GuardId { token, id }, renewal)?;
            }
            Event::Release(..) | Event::Drop(_) => unreachable!("several states may follow these"),
            Event::Detach(guard) => self.detach(guard),
            Event::Over(token, by) => self.be_over(step, token, by)?,
            Event::Outgrown(guard) => self.be_outgrown(step, guard)?,
            Event::NeverGranted(token) => that(token > self.last)?,
            Event::Found(seen) => {
                let at = self.find(step, seen)?;
                self.lasts(at, seen.from, seen.till)?;
            }
            Event::Free => self.be_free(step)?,
            Event::Delayed(from, till) => {
                self.be_free(step)?;
                self.be_kept((from, till))?;
            }
            Event::Everyone(ref everyone) => self.see(step, everyone)?,
            Event::Revoke(seen) => self.revoke(step, seen.token, seen.owner)?,
            Event::Downgrade(guard) => self.downgrade(step, guard, rules)?,
            Event::Rise(id, token, mode) => self.rise(step, id, token, mode)?,
            Event::Stay(id) => self.upgraders.retain(|other| other.0 != id),
            Event::Upgrade(guard, from, ref grant) => {
                self.upgrade(step, guard, from, grant, rules)?;
            }
            Event::Deadlock(token, mode) => {
                let at = self.live(step, token)?;
                that(self.is_deadlocked(at, mode))?;
            }
            Event::Barred(id, ref request) => self.be_barred(id, request)?,
            Event::Open(id, renewal) => {
                let mut session = Session {
                    id,
                    ..Session::default()
                };
                session.renew(renewal)?;
                self.sessions.push(session);
            }
            Event::KeepAlive(id, renewal) => self.live_session(step, id)?.renew(renewal)?,
            Event::Close(id) => self.live_session(step, id)?.closed = true,
            Event::SessionOver(id) => self.end_session(step, id)?,
            Event::Complete => self.complete = true,
        }
        Some(())
    }

    fn rise(&mut self, step: &Step, id: u32, token: u64, mode: Mode) -> Option<()> {
        let at = self.live(step, token)?;
        that(!self.is_deadlocked(at, mode))?;
        self.upgraders.push((id, token, mode));
        Some(())
    }

    /// Whether an upgrade of that lease would wait for another one, and that one for this lease.
    fn is_deadlocked(&self, at: usize, wanted: Mode) -> bool {
        let keeps_out = |holder: &Held, wanted| !holder.admits(wanted, self.now);
        self.upgraders.iter().any(|&(_, token, they_want)| {
            let theirs = self.known(token).map(|at| &self.leases[at]);
            theirs.is_some_and(|theirs| {
                keeps_out(theirs, wanted) && keeps_out(&self.leases[at], they_want)
            })
        })
    }

    fn is_queued(&self, id: u32) -> bool {
        self.queue.iter().any(|waiter| waiter.0 == id)
    }

    fn dequeue(&mut self, id: u32) {
        self.queue.retain(|waiter| waiter.0 != id);
    }

    /// A waiter goes to the end of the queue.
    fn rejoin(&mut self, id: u32, owner: u64) -> Option<()> {
        that(self.is_queued(id))?;
        self.dequeue(id);
        self.queue.push((id, owner));
        Some(())
    }

    /// A lease of its own owner keeps a waiter out.
    fn be_barred(&mut self, id: u32, request: &Acquire) -> Option<()> {
        self.dequeue(id);
        let bars = |holder: &Held| holder.owner == request.owner && self.ends(holder).1 > self.now;
        that(request.reentrant && self.leases.iter().any(bars))
    }

    /// A waiter has lost a lease before it looked.
    fn come_again(&mut self, step: &Step, id: u32, owner: u64) -> Option<()> {
        that(self.unheard.remove(&id))?;
        // Another may have ended it.
        if let Some(at) = self.entered(id) {
            self.end(step, at)?;
        }
        self.queue.push((id, owner));
        Some(())
    }

    /// Moves the clock on as little as may be: not behind the step's call, nor that point.
    fn at(&mut self, step: &Step, not_before: u64) -> Option<()> {
        self.now = self.now.max(step.lo).max(not_before);
        that(self.now <= step.hi)
    }

    fn session(&self, id: u32) -> Option<&Session> {
        self.sessions.iter().find(|session| session.id == id)
    }

    fn live_session(&mut self, step: &Step, id: u32) -> Option<&mut Session> {
        self.at(step, 0)?;
        let now = self.now;
        let mut sessions = self.sessions.iter_mut();
        let session = sessions.find(|session| session.id == id)?;
        (!session.closed && now < session.deadline).then_some(session)
    }

    fn end_session(&mut self, step: &Step, id: u32) -> Option<()> {
        let session = self.session(id)?;
        if !session.closed {
            self.at(step, session.deadline)?;
            let mut sessions = self.sessions.iter_mut();
            let session = sessions.find(|session| session.id == id)?;
            (session.closed, session.expired) = (true, true);
        }
        Some(())
    }

    /// The first point at which the lease may be over, and the first at which it must be.
    fn ends(&self, holder: &Held) -> (u64, u64) {
        let lasting = holder.holds.iter().filter(|hold| !hold.lapsed);
        let ends = lasting.map(|hold| self.hold_ends(holder, hold));
        ends.fold((0, 0), |all, one| (all.0.max(one.0), all.1.max(one.1)))
    }

    fn hold_ends(&self, holder: &Held, hold: &Hold) -> (u64, u64) {
        match holder.session.and_then(|id| self.session(id)) {
            Some(session) if session.closed => (0, 0),
            Some(session) => (
                hold.from.min(session.deadline),
                hold.till.min(session.deadline),
            ),
            None => (hold.from, hold.till),
        }
    }

    fn known(&self, token: u64) -> Option<usize> {
        let mut leases = self.leases.iter();
        leases.position(|holder| holder.token == Token::Known(token) || holder.had(token))
    }

    /// Where the lease of that token stands, if it is in force. A grant whose answer was not heard
    /// may turn out to be it.
    fn live(&mut self, step: &Step, token: u64) -> Option<usize> {
        self.live_of(step, token, None)
    }

    /// The same if its owner is known.
    fn live_of(&mut self, step: &Step, token: u64, owner: Option<u64>) -> Option<usize> {
        self.at(step, 0)?;
        let is_own = |holder: &Held| owner.is_none_or(|owner| owner == holder.owner);
        let at = match self.known(token) {
            Some(at) => at,
            None => self.leases.iter().position(|holder| match holder.token {
                Token::Known(_) => false,
                Token::Between(low, high) => low < token && token < high && is_own(holder),
            })?,
        };
        that(is_own(&self.leases[at]))?;
        self.live_at(at)?;
        if self.leases[at].had(token) {
            // Answers that name an owner have the present token.
            return owner.is_none().then_some(at);
        }
        self.leases[at].token = Token::Known(token);
        self.last = self.last.max(token);
        Some(at)
    }

    fn live_at(&mut self, at: usize) -> Option<()> {
        let now = self.now;
        let (_, must) = self.ends(&self.leases[at]);
        that(now < must)?;
        let holder = &mut self.leases[at];
        if holder.session.is_none()
            && let Some(only) = holder.only(now)
        {
            only.from = only.from.max(now + 1);
        }
        Some(())
    }

    /// Where the lease of that token stands, and the hold of that guard, if that is good.
    fn good(&mut self, step: &Step, guard: GuardId) -> Option<(usize, usize)> {
        let at = self.live(step, guard.token)?;
        let holder = &self.leases[at];
        let hold = holder.hold(guard.id)?;
        that(holder.may_be_good(hold, self.now))?;
        Some((at, hold))
    }

    /// The same, whether it is good or not.
    fn hold_of(&self, guard: GuardId) -> Option<(usize, usize)> {
        let at = self.known(guard.token)?;
        Some((at, self.leases[at].hold(guard.id)?))
    }

    /// Those holds of a lease have lapsed by now. (In a session, none does before that is over.)
    fn lapse(&mut self, step: &Step, at: usize, is_gone: impl Fn(&Hold) -> bool) -> Option<()> {
        let holder = &self.leases[at];
        let gone = |hold: &&Hold| !hold.lapsed && is_gone(hold);
        let ends = holder.holds.iter().filter(gone);
        let free_at = ends.map(|hold| self.hold_ends(holder, hold).0).max();
        self.at(step, free_at.unwrap_or(0))?;
        let holder = &mut self.leases[at];
        if holder.session.is_none() {
            for hold in holder.holds.iter_mut().filter(|hold| is_gone(hold)) {
                hold.lapsed = true;
            }
        }
        Some(())
    }

    /// The lease is live, and in that mode: holds of others have lapsed.
    fn be_in(&mut self, step: &Step, at: usize, mode: Mode) -> Option<()> {
        let holder = &self.leases[at];
        if mode == Mode::Exclusive {
            return that(holder.may_cover(mode, self.now));
        }
        that(holder.lasting(self.now).any(|hold| hold.mode == mode))?;
        self.lapse(step, at, |hold| !is_alike(hold.mode, mode))?;
        self.live_at(at)
    }

    /// The lease is over by now. One whose deadline is not known may be.
    fn end(&mut self, step: &Step, at: usize) -> Option<()> {
        let (may, _) = self.ends(&self.leases[at]);
        self.at(step, may)?;
        self.end_by_time(at);
        Some(())
    }

    /// By its own deadline, or with its session.
    fn end_by_time(&mut self, at: usize) {
        let holder = self.leases.remove(at);
        let unclean = match holder.session.and_then(|id| self.session(id)) {
            Some(session) if session.expired => Some((session.deadline, session.deadline)),
            Some(session) if session.closed => None,
            _ => Some(self.ends(&holder)),
        };
        self.keep(&holder, unclean);
    }

    /// Keeps the key free after a lease, whose unclean end, if it was one, was between these. The
    /// time of a hold that has lapsed before counts from there.
    fn keep(&mut self, holder: &Held, unclean: Option<(u64, u64)>) {
        let mut kept = vec![holder.left];
        for hold in &holder.holds {
            let end = match unclean {
                _ if !hold.may_last(self.now) => Some((hold.from, hold.till)),
                Some((from, till)) => Some((hold.from.min(from), hold.till.min(till))),
                None => None,
            };
            let end = end.filter(|_| hold.delay > 0);
            let by_hold = end.map(|end| after(end, hold.delay)).into_iter();
            // The caller may have taken notice only after that.
            let unsure = hold.unsure || unclean.is_some_and(|(from, _)| from <= hold.heard.1);
            let least = |(from, till)| (if unsure { 0 } else { from }, till);
            kept.extend(by_hold.chain([hold.kept_until]).map(least));
        }
        for (from, till) in kept {
            self.kept = (self.kept.0.max(from), self.kept.1.max(till));
        }
    }

    /// An operation is told that the key is delayed until some time between these.
    fn be_kept(&mut self, (from, till): (u64, u64)) -> Option<()> {
        self.kept = (self.kept.0.max(from), self.kept.1.min(till));
        that(self.kept.0 <= self.kept.1 && self.now < self.kept.1)
    }

    /// Whether the key may be closed to others beside that lease, after one that may be over.
    fn may_be_kept(&self, step: &Step, but: usize) -> bool {
        let mut then = self.clone();
        for at in (0..self.leases.len()).rev().filter(|&at| at != but) {
            if self.ends(&self.leases[at]).0 <= step.hi {
                then.end_by_time(at);
            }
        }
        self.now < then.kept.1
    }

    /// Whether so many live leases admit another of that mode.
    fn admits(&self, mode: Mode) -> bool {
        let live = || {
            let leases = self.leases.iter();
            leases.filter(|holder| self.now < self.ends(holder).1)
        };
        let alike = |holder: &Held| holder.admits(mode, self.now);
        match mode {
            Mode::Permit { of } => live().count() < of as usize && live().all(alike),
            Mode::Exclusive => live().next().is_none(),
            _ => live().all(alike),
        }
    }

    /// Has those leases end by time that are in the way of such a grant.
    fn end_blockers(&mut self, step: &Step, mode: Mode, but: Option<usize>) -> Option<()> {
        let mut free_at = 0;
        let mut gone = vec![];
        let mut ends: Vec<(u64, u64, usize)> = vec![];
        for (at, holder) in self.leases.iter().enumerate() {
            let (may, must) = self.ends(holder);
            if Some(at) == but {
                continue;
            }
            let lasting = || holder.holds.iter().filter(|hold| !hold.lapsed);
            if !lasting().any(|hold| may_be_beside(hold.mode, mode)) {
                free_at = free_at.max(may);
                gone.push(at);
                continue;
            }
            if matches!(mode, Mode::Permit { .. }) {
                ends.push((may, must, at));
            }
            // Of a lease that stays, the holds that are in the way have lapsed.
            let others = lasting().filter(|hold| !may_be_beside(hold.mode, mode));
            free_at = others.fold(free_at, |free_at, other| {
                free_at.max(self.hold_ends(holder, other).0)
            });
        }
        if let Mode::Permit { of } = mode {
            let out = self.leases.len() - gone.len();
            let spare = (out + 1).saturating_sub(of as usize);
            ends.sort_unstable();
            for &(may, must, at) in ends.iter().take(spare) {
                free_at = free_at.max(may);
                // Which one is over before it must be is a choice, so that it stays in the state.
                if may == must {
                    gone.push(at);
                }
            }
            that(ends.len() >= spare)?;
        }
        self.at(step, free_at)?;
        for at in 0..self.leases.len() {
            if Some(at) != but && !gone.contains(&at) {
                self.lapse(step, at, |hold| !may_be_beside(hold.mode, mode))?;
            }
        }
        gone.sort_unstable();
        for at in gone.into_iter().rev() {
            self.end_by_time(at);
        }
        // And the time after that.
        self.at(step, self.kept.0)
    }

    fn grant(&mut self, step: &Step, grant: &Grant, rules: Rules) -> Option<()> {
        let request = &grant.request;
        if let Some(id) = request.session {
            self.live_session(step, id)?;
        }
        if let Some(at) = grant.token.and_then(|token| self.known(token)) {
            self.live_at(at)?;
            that(grant.token.map(Token::Known) == Some(self.leases[at].token))?;
            return self.enter(at, grant, rules);
        }
        that(rules.sharing || request.mode == Mode::Exclusive)?;
        that(self.upgraders.is_empty())?;
        if request.waits {
            // In the order of their arrival.
            that(self.queue.first().is_some_and(|&(id, _)| id == grant.id))?;
            self.queue.remove(0);
        } else {
            that(self.queue.is_empty())?;
        }
        self.end_blockers(step, request.mode, None)?;
        let holder = Held {
            token: self.token(grant.token, rules)?,
            owner: request.owner,
            holds: vec![grant.hold(true)?],
            session: request.session,
            whole: grant.whole,
            left: (0, 0),
        };
        self.kept = (0, 0);
        if grant.unheard {
            self.unheard.insert(grant.id);
        }
        self.leases.push(holder);
        Some(())
    }

    /// Enters the lease that the owner has there.
    fn enter(&mut self, at: usize, grant: &Grant, rules: Rules) -> Option<()> {
        let (request, holder) = (&grant.request, &mut self.leases[at]);
        that(rules.reentrant && request.reentrant)?;
        that(request.owner == holder.owner && request.session == holder.session)?;
        // One that has lost a lease joins the queue first.
        that(!self.unheard.contains(&grant.id))?;
        that(holder.may_cover(request.mode, self.now))?;
        holder.holds.push(grant.hold(false)?);
        self.dequeue(grant.id);
        Some(())
    }

    /// The same where the caller of this one, or that of the lease, has not heard of its token.
    fn enter_unheard(&mut self, step: &Step, grant: &Grant, rules: Rules) -> Option<()> {
        self.at(step, 0)?;
        let owner = grant.request.owner;
        let at = if let Some(token) = grant.token {
            that(self.known(token).is_none())?;
            self.live_of(step, token, Some(owner))?
        } else {
            that(self.is_queued(grant.id))?;
            let mut leases = self.leases.iter();
            leases.position(|holder| holder.owner == owner)?
        };
        self.live_at(at)?;
        self.enter(at, grant, rules)?;
        if grant.unheard {
            self.unheard.insert(grant.id);
        }
        Some(())
    }

    /// The token of a new lease.
    fn token(&mut self, token: Option<u64>, rules: Rules) -> Option<Token> {
        Some(match token {
            Some(token) => {
                that(!rules.fenced || token > self.last)?;
                for holder in &mut self.leases {
                    if let Token::Between(_, high) = &mut holder.token
                        && rules.fenced
                    {
                        *high = token.min(*high);
                    }
                }
                self.last = token.max(self.last);
                Token::Known(token)
            }
            None if rules.fenced => {
                self.last += 1;
                Token::Between(self.last - 1, u64::MAX)
            }
            None => Token::Between(0, u64::MAX),
        })
    }

    /// The lease that has the hold of that operation.
    fn entered(&self, id: u32) -> Option<usize> {
        let mut leases = self.leases.iter();
        leases.position(|holder| holder.hold(id).is_some())
    }

    /// A waiter goes away. If it was granted the key and has not heard of that yet, the key passes
    /// on.
    fn leave(&mut self, id: u32) {
        self.dequeue(id);
        self.unheard.remove(&id);
        if let Some(at) = self.entered(id) {
            let holder = &mut self.leases[at];
            holder.holds.retain(|hold| hold.id != id);
            if holder.holds.is_empty() {
                let holder = self.leases.remove(at);
                self.keep(&holder, None);
            }
        }
    }

    fn refuse(&mut self, step: &Step, request: &Acquire, by: Blocker, rules: Rules) -> Option<()> {
        let at = self.live_of(step, by.token, Some(by.owner))?;
        let till = step.hi.saturating_add(by.remaining);
        self.lasts(at, step.lo + by.remaining, till)?;
        if rules.reentrant && request.reentrant {
            // It would enter its own lease, if that held all that it asks for.
            for own in 0..self.leases.len() {
                let holder = &self.leases[own];
                if holder.owner == request.owner && holder.session == request.session {
                    self.lapse(step, own, |hold| covers(hold.mode, request.mode))?;
                }
            }
            self.live_at(at)?;
        }
        let comes_after = !self.queue.is_empty() || !self.upgraders.is_empty();
        that(comes_after || !self.admits(request.mode) || self.may_be_kept(step, at))
    }

    /// The deadline of the lease is between these.
    fn lasts(&mut self, at: usize, from: u64, till: u64) -> Option<()> {
        if self.leases[at].whole > 0 {
            return Some(());
        }
        self.lasts_exactly(at, from, till)
    }

    fn lasts_exactly(&mut self, at: usize, from: u64, till: u64) -> Option<()> {
        let (may, must) = self.ends(&self.leases[at]);
        that(from <= must && may <= till)?;
        let holder = &mut self.leases[at];
        if holder.session.is_some() {
            return Some(());
        }
        // The longest of its holds lasts until then. One that the manager renews may last longer
        // later.
        for hold in holder.holds.iter_mut().filter(|hold| hold.cap == NEVER) {
            hold.till = hold.till.min(till).max(hold.from);
        }
        let mut longest = holder.holds.iter_mut().filter(|hold| hold.till >= from);
        if let (Some(only), None) = (longest.next(), longest.next()) {
            only.from = only.from.max(from);
        }
        Some(())
    }

    /// By its guard, a hold is renewed, and the caller told of its deadline.
    fn renew_hold(&mut self, step: &Step, guard: GuardId, renewal: Renewal) -> Option<()> {
        let Renewal { end, latest, told } = renewal;
        let (at, hold) = self.good(step, guard)?;
        let holder = &mut self.leases[at];
        let alone = holder.holds.len() == 1;
        let hold = &mut holder.holds[hold];
        let deadline = told.expect("guards are told of their deadline");
        // It is never moved back.
        let latest = hold.till.max(latest).min(hold.cap.1);
        that(deadline >= end.min(hold.cap.0) && deadline <= latest)?;
        // The guard of a plain lease may know of an earlier deadline than stands.
        let is_exact = !(hold.unguarded && alone);
        that(!is_exact || hold.lapsed || deadline >= hold.from)?;
        hold.lapsed = false;
        hold.from = hold.from.max(deadline);
        if hold.cap == NEVER {
            hold.till = if is_exact {
                deadline
            } else {
                hold.till.max(deadline)
            };
        }
        Some(())
    }

    /// By token, all holds that last are renewed, and the caller is told of the lease's deadline.
    fn renew_all(&mut self, step: &Step, token: u64, renewal: Renewal) -> Option<()> {
        let Renewal { end, latest, told } = renewal;
        let latest = told.map_or(u64::MAX, |_| latest);
        let at = self.live(step, token)?;
        let now = self.now;
        let holder = &mut self.leases[at];
        let alone = holder.lasting(now).count() == 1;
        let mut least = end;
        for hold in holder.holds.iter_mut().filter(|hold| hold.may_last(now)) {
            least = least.min(hold.cap.0);
            if alone || hold.from > step.hi {
                hold.from = hold.from.max(end.min(hold.cap.0));
            }
            hold.till = hold.till.max(latest.min(hold.cap.1));
        }
        if let Some(deadline) = told {
            that(deadline >= least)?;
            self.lasts_exactly(at, deadline, deadline)?;
        }
        Some(())
    }

    /// A guard gives back its own hold. By token, the latest hold without a guard is given back,
    /// or else the latest: if some may have lapsed before, it may be one of several.
    fn after_release(&self, step: &Step, token: u64, by: By) -> Vec<Self> {
        let mut live = self.clone();
        let Some(at) = live.live(step, token) else {
            // Of two that end it at the same time, both may say that they did.
            let mut ended = self.ended.range((token, 0)..=(token, u64::MAX));
            let both = ended.any(|&(_, ret)| step.call < ret) && live.at(step, 0).is_some();
            return if both { vec![live] } else { vec![] };
        };
        if let By::Guard(id) = by {
            let hold = live.good(step, GuardId { token, id });
            let left = hold.map(|(at, hold)| live.leave_hold(step, at, hold, token));
            return left.map(|()| live).into_iter().collect();
        }
        let holder = live.leases[at].clone();
        let mut order: Vec<usize> = (0..holder.holds.len()).rev().collect();
        // Holds that have this token come first. A former token names no others.
        let former = holder.had(token).then_some(token);
        let has_it = |hold: usize| holder.holds[hold].former == former;
        order.retain(|&hold| former.is_none() || has_it(hold));
        order.sort_by_key(|&hold| (!has_it(hold), !holder.holds[hold].unguarded));
        order.retain(|&hold| holder.holds[hold].may_last(live.now));
        let (mut after, mut lapsed) = (vec![], vec![]);
        for hold in order {
            let mut next = live.clone();
            let gone = next.lapse(step, at, |hold| lapsed.contains(&hold.id));
            if gone.is_none() {
                break;
            }
            if holder.holds[hold].may_last(next.now) {
                next.leave_hold(step, at, hold, token);
                after.push(next);
            }
            lapsed.push(holder.holds[hold].id);
        }
        after
    }

    /// Takes out a hold with all that it has asked for but its minimum hold.
    fn leave_hold(&mut self, step: &Step, at: usize, hold: usize, token: u64) {
        let now = self.now;
        let holder = &mut self.leases[at];
        let left = holder.holds.remove(hold);
        let unsure = left.unsure || step.call < left.heard.0;
        holder.left.0 = holder
            .left
            .0
            .max(if unsure { 0 } else { left.kept_until.0 });
        holder.left.1 = holder.left.1.max(left.kept_until.1);
        if holder.lasting(now).next().is_none() {
            let holder = self.leases.remove(at);
            self.keep(&holder, None);
            self.ended.insert((token, step.ret));
        }
    }

    /// A guard that is dropped gives back its hold, or finds that it has lapsed, and says nothing.
    fn after_drop(&self, step: &Step, guard: GuardId) -> Vec<Self> {
        let mut next = self.clone();
        if next.at(step, 0).is_none() {
            return vec![];
        }
        let Some((at, hold)) = next.hold_of(guard) else {
            return vec![next];
        };
        let mut after = vec![];
        // Without a lock-delay, it comes to the same.
        if next.leases[at].holds[hold].delay > 0 {
            let mut lapsed = next.clone();
            if lapsed.lapse(step, at, |hold| hold.id == guard.id).is_some() {
                after.push(lapsed);
            }
        }
        // The lease itself may be over, so that this says nothing of its end.
        let holder = &next.leases[at];
        if next.now < next.ends(holder).1 && holder.may_be_good(hold, next.now) {
            next.leave_hold(step, at, hold, guard.token);
            after.push(next);
        } else if after.is_empty() {
            after.push(next);
        }
        after
    }

    fn detach(&mut self, guard: GuardId) {
        if let Some((at, hold)) = self.hold_of(guard) {
            self.leases[at].holds[hold].unguarded = true;
        }
    }

    fn downgrade(&mut self, step: &Step, guard: GuardId, rules: Rules) -> Option<()> {
        that(rules.sharing)?;
        let (at, hold) = self.good(step, guard)?;
        let hold = &mut self.leases[at].holds[hold];
        if covers(hold.mode, Mode::Shared) {
            hold.mode = Mode::Shared;
        }
        Some(())
    }

    fn be_over(&mut self, step: &Step, token: u64, by: By) -> Option<()> {
        let Some(at) = self.known(token) else {
            return that(token <= self.last);
        };
        let holder = &self.leases[at];
        if by == By::Token && holder.had(token) {
            return self.lapse(step, at, |hold| hold.former == Some(token));
        }
        let (By::Guard(guard), None) = (by, holder.session) else {
            return self.end(step, at);
        };
        // Given back by token, or lapsed, with all that held the key for it.
        let Some(hold) = holder.hold(guard) else {
            return Some(());
        };
        let mode = holder.holds[hold].mode;
        self.lapse(step, at, |hold| hold.id == guard || covers(hold.mode, mode))
    }

    fn be_outgrown(&mut self, step: &Step, guard: GuardId) -> Option<()> {
        match self.hold_of(guard) {
            Some((at, hold)) if self.leases[at].holds[hold].cap.0 <= step.hi => {
                self.lapse(step, at, |hold| hold.id == guard.id)
            }
            _ => self.be_over(step, guard.token, By::Guard(guard.id)),
        }
    }

    /// Where the lease stands that was seen, with its owner and in its mode.
    fn find(&mut self, step: &Step, seen: Seen) -> Option<usize> {
        let at = self.live_of(step, seen.token, Some(seen.owner))?;
        self.be_in(step, at, seen.mode)?;
        Some(at)
    }

    /// The listed holders and waiters are all that there are.
    fn see(&mut self, step: &Step, everyone: &Everyone) -> Option<()> {
        let whole = everyone.floor.is_some();
        let is_seen = |token: Token| match token {
            Token::Known(token) => everyone.holders.iter().any(|seen| seen.token == token),
            Token::Between(low, high) => {
                let mut holders = everyone.holders.iter();
                holders.any(|seen| low < seen.token && seen.token < high)
            }
        };
        for at in (0..self.leases.len()).rev() {
            let holder = &self.leases[at];
            // A checkpoint has no part of an acquisition of many keys that waits for the others.
            let is_part = whole && holder.whole > step.call;
            if !is_seen(holder.token) && !is_part {
                self.end(step, at)?;
            }
        }
        if let Some(kept) = everyone.kept {
            if kept == (0, 0) {
                self.at(step, self.kept.0)?;
            } else {
                self.be_kept(kept)?;
            }
        }
        for seen in &everyone.holders {
            let at = self.find(step, *seen)?;
            // A session may be kept alive after its lease was found, and before its deadline is
            // read.
            let in_session = self.leases[at].session.is_some();
            let from = if in_session { 0 } else { seen.from };
            if whole {
                self.lasts_exactly(at, from, seen.till)?;
            } else {
                self.lasts(at, from, seen.till)?;
            }
        }
        if let Some(waiters) = &everyone.waiters {
            that(self.queue.iter().map(|(_, owner)| owner).eq(waiters))?;
        }
        that(everyone.floor.is_none_or(|floor| self.last <= floor))
    }

    fn be_free(&mut self, step: &Step) -> Option<()> {
        while !self.leases.is_empty() {
            self.end(step, 0)?;
        }
        Some(())
    }

    /// Whether the lease was in force at the call, and others may have been beside it. A revocation
    /// ends them one after the other, so the first may be over by time before the last one is
    /// ended.
    fn was_shared(&self, step: &Step, token: u64, owner: u64) -> bool {
        self.known(token).is_some_and(|at| {
            let holder = &self.leases[at];
            let mut modes = holder.holds.iter().map(|hold| hold.mode);
            let is_shared = modes.all(|mode| mode != Mode::Exclusive);
            is_shared && holder.owner == owner && step.lo < self.ends(holder).1
        })
    }

    fn revoke(&mut self, step: &Step, token: u64, owner: u64) -> Option<()> {
        if !self.was_shared(step, token, owner) {
            self.live_of(step, token, Some(owner))?;
        }
        while let Some(mut holder) = self.leases.first().cloned() {
            let (_, must) = self.ends(&holder);
            if self.now >= must {
                self.end_by_time(0);
                continue;
            }
            self.leases.remove(0);
            for hold in &mut holder.holds {
                hold.unsure |= step.call < hold.heard.0;
                // The clock says no more.
                hold.heard = (0, 0);
            }
            self.keep(&holder, Some((step.lo, step.hi)));
            if let Token::Known(token) = holder.token {
                self.ended.insert((token, step.ret));
            }
        }
        Some(())
    }

    /// The other holds keep their token through an upgrade. Those that the lease no longer covers
    /// end, and leave their minimum holds and lock-delays.
    fn upgrade(
        &mut self,
        step: &Step,
        guard: GuardId,
        from: Mode,
        grant: &Grant,
        rules: Rules,
    ) -> Option<()> {
        let (at, _) = self.good(step, guard)?;
        let mode = grant.request.mode;
        let own = self.upgraders.iter().position(|&(id, ..)| id == grant.id)?;
        that(rules.sharing)?;
        self.be_in(step, at, from)?;
        self.upgraders.remove(own);
        self.end_blockers(step, mode, Some(at))?;
        // It must still be in force.
        let (at, hold) = self.good(step, guard)?;
        let mut holder = self.leases.remove(at);
        let Token::Known(old) = holder.token else {
            return None;
        };
        for other in &mut holder.holds {
            other.former.get_or_insert(old);
        }
        // The guard is told of the lease's deadline, which may be that of another hold.
        let least = if holder.holds.len() == 1 {
            grant.least
        } else {
            0
        };
        let hold = &mut holder.holds[hold];
        (hold.mode, hold.lapsed, hold.former) = (mode, false, None);
        if holder.session.is_none() {
            hold.from = hold.from.max(least.max(grant.end).min(hold.cap.0));
            if hold.cap == NEVER {
                hold.till = grant.most;
            }
            that(hold.from <= hold.till)?;
        }
        for other in holder
            .holds
            .extract_if(.., |hold| hold.id != guard.id && !covers(from, hold.mode))
        {
            let (from, till) = after((other.from, other.till), other.delay);
            let has_lapsed = other.delay > 0 && !other.may_last(self.now);
            let may_have = holder.session.is_none() && other.from <= step.hi;
            let may_have = has_lapsed || other.delay > 0 && may_have;
            let least = other.kept_until.0.max(if has_lapsed { from } else { 0 });
            let most = other.kept_until.1.max(if may_have { till } else { 0 });
            holder.left.0 = holder.left.0.max(if other.unsure { 0 } else { least });
            holder.left.1 = holder.left.1.max(most);
        }
        holder.token = self.token(grant.token, rules)?;
        self.kept = (0, 0);
        self.leases.push(holder);
        Some(())
    }
}
