//! The checker itself: histories made by hand that each specification must refuse or accept, and
//! what the minimiser makes of bad ones.
//!
//! A point of a run is also a reading of the clock here: an operation from 3 to 5 was called when 3
//! ms had passed, and had returned when 5 ms had. TTLs are 10 ms if not said otherwise.

use std::borrow::Borrow;

use tenure::Mode;

use crate::check::Spec::{
    self, FencedMutex, Modes, OwnerAwareMutex, ReentrantFencedMutex, ReentrantMutex,
};
use crate::check::{prefix, units, without};
use crate::history::{
    Acquire, Answer, Ask, Blocker, By, Everyone, FOREVER, GuardId, Op, Seen, Upgrade, View,
    timeline,
};
use crate::process::Choice;
use crate::run::Workload;
use crate::scale;
use crate::workloads::everything;

const MS: u64 = 1_000_000;
const TTL: u64 = 10;
const SESSION: u32 = 3;

const ALL: &[Spec] = &[
    OwnerAwareMutex,
    ReentrantMutex,
    FencedMutex,
    ReentrantFencedMutex,
    Modes,
];
const MUTEXES: &[Spec] = ALL.split_at(4).0;
const FENCED: &[Spec] = &[FencedMutex, ReentrantFencedMutex, Modes];
const UNFENCED: &[Spec] = &[OwnerAwareMutex, ReentrantMutex];
const REENTRANT: &[Spec] = &[ReentrantMutex, ReentrantFencedMutex, Modes];
const MODES: &[Spec] = &[Modes];

/// A history, and the specifications that judge it.
#[derive(Clone)]
struct Given {
    specs: &'static [Spec],
    ops: Vec<Op>,
}

fn given<const N: usize>(specs: &'static [Spec], ops: [impl Borrow<Op>; N]) -> Given {
    Given { specs, ops: vec![] }.and(ops)
}

impl Given {
    fn and<const N: usize>(&self, more: [impl Borrow<Op>; N]) -> Self {
        let mut longer = self.clone();
        longer.ops.extend(more.map(|op| op.borrow().clone()));
        longer
    }

    fn under(&self, specs: &'static [Spec]) -> Self {
        let ops = self.ops.clone();
        Self { specs, ops }
    }

    #[track_caller]
    fn is_accepted(&self) {
        for spec in self.specs {
            if let Some(fault) = spec.fault(&self.ops) {
                panic!("{spec:?} refuses\n{fault}");
            }
        }
    }

    #[track_caller]
    fn is_refused(&self) {
        let ops = &self.ops;
        for spec in self.specs {
            assert!(!spec.accepts(ops), "{spec:?} accepts\n{}", timeline(ops));
        }
    }

    /// The history is linearizable with these operations added.
    #[track_caller]
    fn accepts<const N: usize>(&self, more: [impl Borrow<Op>; N]) {
        self.and(more).is_accepted();
    }

    #[track_caller]
    fn refuses<const N: usize>(&self, more: [impl Borrow<Op>; N]) {
        self.and(more).is_refused();
    }
}

/// Variants of an operation.
impl Op {
    fn asking(&self, change: impl FnOnce(&mut Acquire)) -> Self {
        let mut op = self.clone();
        let Ask::Acquire(request) = &mut op.ask else {
            panic!("{} is no acquisition", op.ask);
        };
        change(request);
        op
    }

    fn mode(&self, mode: Mode) -> Self {
        self.asking(|request| request.mode = mode)
    }

    fn ttl(&self, ttl: u64) -> Self {
        self.asking(|request| request.ttl = ttl * MS)
    }

    fn lock_delay(&self, delay: u64) -> Self {
        self.asking(|request| request.lock_delay = delay * MS)
    }

    fn min_hold(&self, hold: u64) -> Self {
        self.asking(|request| request.min_hold = hold * MS)
    }

    fn one_of_many(&self) -> Self {
        self.asking(|request| request.one_of_many = true)
    }

    fn in_session(&self) -> Self {
        let op = self.asking(|request| request.session = Some(SESSION));
        op.lasting(0, u64::MAX)
    }

    /// It was known to be in the queue at that point.
    fn queued(&self, point: u64) -> Self {
        let mut op = self.asking(|request| request.waits = true);
        op.queued = Some(point);
        op
    }

    /// Its future began to be dropped at that point.
    fn dropped(mut self, point: u64) -> Self {
        self.dropped = Some((point, point * MS));
        self
    }

    /// If it is granted, its deadline is only known to be between these nanoseconds.
    fn lasting(mut self, from: u64, till: u64) -> Self {
        if let Answer::Granted { least, most, .. } = &mut self.answer {
            (*least, *most) = (from, till);
        }
        self
    }

    /// It is asked of the guard from the acquisition that was called at that point.
    fn by_guard(mut self, guard: u32) -> Self {
        if let Ask::Renew { by, .. } | Ask::Release { by, .. } = &mut self.ask {
            *by = By::Guard(guard);
        }
        self
    }

    fn told(mut self, answer: Answer) -> Self {
        self.answer = answer;
        self
    }
}

/// An operation of a process from one point to another.
fn op(process: usize, from: u64, to: u64, ask: Ask, answer: Answer) -> Op {
    let at = |point: u64| point.saturating_mul(MS);
    Op {
        process,
        key: 7,
        id: u32::try_from(from).expect("it is small"),
        ask,
        answer,
        call: from,
        queued: None,
        dropped: None,
        ret: to,
        lo: at(from),
        hi: at(to),
        cut: false,
    }
}

fn granted(token: u64, until: u64) -> Answer {
    let deadline = until * MS;
    let (least, most) = (deadline, deadline);
    Answer::Granted { token, least, most }
}

fn held(owner: u64, token: u64, remaining: u64) -> Answer {
    let remaining = remaining * MS;
    Answer::Held(Blocker {
        owner,
        token,
        remaining,
    })
}

fn delayed(remaining: u64) -> Answer {
    let remaining = remaining * MS;
    Answer::Delayed { remaining }
}

fn exclusive(owner: u64, token: u64, until: u64) -> Seen {
    Seen {
        token,
        owner,
        mode: Mode::Exclusive,
        from: until * MS,
        till: until * MS,
    }
}

/// Owner 1's guard from the acquisition that was called at that point.
fn guard(id: u32) -> GuardId {
    GuardId { token: 5, id }
}

/// The process is the owner.
fn acquire(owner: usize, from: u64, to: u64, answer: Answer) -> Op {
    let request = Acquire::exclusive(owner as u64, TTL * MS);
    op(owner, from, to, Ask::Acquire(request), answer)
}

fn grant(owner: usize, from: u64, to: u64, token: u64, until: u64) -> Op {
    acquire(owner, from, to, granted(token, until))
}

/// The lease that most histories begin with: owner 1 has token 5 until 11.
fn first() -> Op {
    grant(1, 1, 2, 5, 11)
}

fn gives_up(owner: usize, from: u64, queued: u64, to: u64) -> Op {
    acquire(owner, from, to, Answer::GaveUp).queued(queued)
}

fn enter(owner: usize, from: u64, to: u64, token: u64, until: u64) -> Op {
    grant(owner, from, to, token, until).asking(|request| request.reentrant = true)
}

/// A hold of owner 1's lease with a TTL of its own. The lease lasts until then.
fn hold(from: u64, ttl: u64, until: u64) -> Op {
    let op = enter(1, from, from + 1, 5, until).ttl(ttl);
    op.lasting(from * MS, until * MS)
}

fn share(owner: usize, from: u64, to: u64, token: u64, until: u64) -> Op {
    grant(owner, from, to, token, until).mode(Mode::Shared)
}

fn upgrade(process: usize, at: u64, guard: GuardId, (from, to): (Mode, Mode)) -> Op {
    let ttl = TTL * MS;
    let ask = Ask::Upgrade(Upgrade {
        guard,
        from,
        to,
        ttl,
    });
    op(process, at, at + 1, ask, Answer::GaveUp)
}

fn renew(process: usize, from: u64, to: u64, token: u64, answer: Answer) -> Op {
    let (ttl, by) = (TTL * MS, By::Token);
    op(process, from, to, Ask::Renew { token, ttl, by }, answer)
}

fn until(deadline: u64) -> Answer {
    Answer::Renewed(deadline * MS)
}

fn release(process: usize, from: u64, to: u64, token: u64) -> Op {
    let by = By::Token;
    op(process, from, to, Ask::Release { token, by }, Answer::Done)
}

fn over(process: usize, from: u64, to: u64, token: u64) -> Op {
    op(process, from, to, Ask::Validate { token }, Answer::Over)
}

fn live(process: usize, from: u64, to: u64, (owner, token, until): (u64, u64, u64)) -> Op {
    over(process, from, to, token).told(Answer::Found(exclusive(owner, token, until)))
}

fn revoke(process: usize, from: u64, to: u64, owner: u64, token: u64) -> Op {
    let answer = Answer::Found(exclusive(owner, token, 0));
    op(process, from, to, Ask::Revoke, answer)
}

/// Opens owner 1's session, which lasts until 11.
fn open() -> Op {
    let (session, ttl) = (SESSION, TTL * MS);
    op(1, 1, 2, Ask::Open { session, ttl }, until(11))
}

fn keep_alive(from: u64, to: u64, answer: Answer) -> Op {
    let (session, ttl) = (SESSION, TTL * MS);
    op(1, from, to, Ask::KeepAlive { session, ttl }, answer)
}

fn close(from: u64, to: u64, answer: Answer) -> Op {
    op(1, from, to, Ask::Close { session: SESSION }, answer)
}

/// What a checkpoint says, from one point to another: leases by owner, token and deadline.
fn checkpoint(from: u64, to: u64, leases: &[(u64, u64, u64)], kept: u64, floor: u64) -> Op {
    let seen = |&(owner, token, until): &_| exclusive(owner, token, until);
    let all = Everyone {
        holders: leases.iter().map(seen).collect(),
        waiters: None,
        kept: Some((kept * MS, kept * MS)),
        floor: Some(floor),
    };
    let ask = Ask::Everyone(View::Checkpoint);
    op(9, from, to, ask, Answer::Everyone(all))
}

fn snapshot(from: u64, to: u64, holder: (u64, u64, u64), waiters: &[u64]) -> Op {
    let mut op = checkpoint(from, to, &[holder], 0, 0);
    op.ask = Ask::Everyone(View::Snapshot);
    if let Answer::Everyone(all) = &mut op.answer {
        (all.waiters, all.floor) = (Some(waiters.to_vec()), None);
    }
    op
}

/// I1.
#[test]
fn a_double_grant_is_refused() {
    let taken = given(ALL, [first()]);
    taken.refuses([grant(2, 3, 4, 6, 13)]);
    taken.refuses([grant(2, 9, 10, 6, 19)]);
    // In either order, since both are under way at once.
    given(ALL, [grant(1, 1, 4, 5, 11), grant(2, 2, 3, 6, 12)]).is_refused();
    taken.accepts([grant(2, 11, 12, 6, 21)]);
    // It may have been at its end.
    taken.accepts([grant(2, 9, 12, 6, 21)]);
    taken.accepts([release(1, 3, 4, 5), grant(2, 5, 6, 6, 15)]);
    taken.accepts([release(1, 3, 6, 5), grant(2, 4, 5, 6, 14)]);
    taken.refuses([grant(2, 3, 4, 6, 13), release(1, 5, 6, 5)]);
}

/// I2.
#[test]
fn a_falling_token_is_refused_where_there_is_fencing() {
    let freed = given(FENCED, [first(), release(1, 3, 4, 5)]);
    for token in [4, 5] {
        freed.refuses([grant(2, 5, 6, token, 15)]);
        freed.under(UNFENCED).accepts([grant(2, 5, 6, token, 15)]);
    }
    // Whichever came first, the higher token came second.
    let both = given(ALL, [grant(1, 1, 9, 6, 11), grant(2, 2, 8, 5, 12)]);
    both.refuses([release(1, 10, 11, 6), release(2, 12, 13, 5)]);
    both.accepts([release(2, 3, 7, 5)]);
}

/// I3.
#[test]
fn an_early_end_is_refused() {
    let taken = given(ALL, [first()]);
    for (from, to) in [(3, 5), (8, 10)] {
        taken.refuses([over(2, from, to, 5)]);
        taken.refuses([renew(1, from, to, 5, Answer::Over)]);
        taken.refuses([op(2, from, to, Ask::Holder, Answer::Over)]);
        taken.refuses([op(2, from, to, Ask::Revoke, Answer::Over)]);
    }
    taken.accepts([over(2, 9, 11, 5)]);
    taken.accepts([revoke(2, 3, 4, 1, 5), over(1, 5, 6, 5)]);
    // One that was drawn out, and may be so by rounding.
    given(ALL, [grant(1, 1, 2, 5, 15)]).is_refused();
    given(ALL, [grant(1, 1, 2, 5, 14)]).is_accepted();
    taken.refuses([renew(1, 3, 4, 5, until(17))]);
    taken.accepts([renew(1, 3, 4, 5, until(16))]);
    // A TTL that was cut short.
    given(ALL, [grant(1, 1, 2, 5, 10)]).is_refused();
    taken.refuses([renew(1, 3, 4, 5, until(12))]);
}

/// I4.
#[test]
fn a_resurrection_is_refused() {
    let taken = given(ALL, [first()]);
    let late = |from, to| renew(1, from, to, 5, until(22));
    taken.refuses([over(2, 11, 12, 5), late(13, 14)]);
    taken.refuses([late(11, 12)]);
    // The renewal read the clock in time, but was held up. Meanwhile another process was told that
    // the lease was over.
    taken.refuses([late(10, 13), over(2, 11, 12, 5)]);
    taken.accepts([late(10, 13)]);
    taken.refuses([live(2, 11, 12, (1, 5, 11))]);
    // A late release is refused even if no other process has taken the key.
    taken.refuses([release(1, 12, 13, 5)]);
}

/// I5.
#[test]
fn a_renewed_lease_that_is_granted_anew_is_refused() {
    let renewed = |to| given(ALL, [first(), renew(1, 9, to, 5, until(19))]);
    renewed(10).refuses([grant(2, 12, 13, 6, 22)]);
    renewed(10).refuses([over(2, 18, 18, 5)]);
    renewed(10).accepts([grant(2, 19, 20, 6, 29)]);
    // Under way at the same time, so that it may have come too late; then it would have said so.
    renewed(14).refuses([grant(2, 12, 13, 6, 22)]);
}

/// I6.
#[test]
fn a_release_after_a_take_over_is_refused() {
    let passed = given(ALL, [first(), grant(2, 12, 13, 6, 22)]);
    let late = |answer| release(1, 14, 15, 5).told(answer);
    passed.refuses([late(Answer::Done)]);
    passed.refuses([renew(1, 14, 15, 5, until(24))]);
    passed.accepts([late(Answer::Over)]);
    passed.under(FENCED).refuses([late(Answer::NeverGranted)]);
    // And the successor keeps its own.
    passed.refuses([late(Answer::Over), grant(3, 16, 17, 7, 26)]);
}

#[test]
fn a_refusal_names_the_lease_in_the_way() {
    let taken = given(ALL, [first()]);
    taken.accepts([acquire(2, 3, 4, held(1, 5, 8))]);
    // Another owner, another token, too much time left, and too little.
    for wrong in [held(3, 5, 8), held(1, 4, 8), held(1, 5, 9), held(1, 5, 6)] {
        taken.refuses([acquire(2, 3, 4, wrong)]);
    }
    taken.refuses([release(1, 3, 4, 5), acquire(2, 5, 6, held(1, 5, 6))]);
}

/// A waiter may have been granted a lease that was over before it looked, so that others came
/// meanwhile. One that the manager renews is over at its limit.
#[test]
fn a_waiter_may_have_lost_a_lease_that_was_over_at_its_limit() {
    let waiter = share(1, 1, 9, 3, 12).queued(2);
    let limited = |limit| waiter.asking(|request| request.limit = limit * MS);
    let other = given(MODES, [share(2, 4, 5, 2, 15)]);
    other.refuses([&waiter]);
    other.accepts([limited(2).lasting(0, u64::MAX)]);
    other.refuses([limited(12).lasting(0, u64::MAX)]);
}

#[test]
fn entering_again_keeps_the_token() {
    let once = given(REENTRANT, [enter(1, 1, 2, 5, 11)]);
    let again = |token| enter(1, 3, 4, token, 13);
    once.accepts([again(5)]);
    once.under(ALL).refuses([again(6)]);
    let not_reentrant = &[OwnerAwareMutex, FencedMutex];
    once.under(not_reentrant).refuses([again(5)]);
    // Another owner's.
    once.under(ALL).refuses([enter(2, 3, 4, 5, 13)]);
    // An owner that enters its own lease isn't refused.
    once.refuses([again(5).told(held(1, 5, 8))]);
    let left_once = once.and([again(5), release(1, 5, 6, 5)]);
    left_once.refuses([grant(2, 7, 8, 6, 17)]);
    left_once.accepts([release(1, 7, 8, 5), grant(2, 9, 10, 6, 19)]);
}

#[test]
fn more_permits_than_there_are_are_refused() {
    let of = |of| Mode::Permit { of };
    let permit = |owner, at, token| grant(owner, at, at + 1, token, at + TTL).mode(of(2));
    let one = given(MODES, [permit(1, 1, 5)]);
    let two = one.and([permit(2, 3, 6)]);
    two.is_accepted();
    two.under(MUTEXES).is_refused();
    two.refuses([permit(3, 5, 7)]);
    two.accepts([permit(3, 11, 7)]);
    two.accepts([release(2, 5, 6, 6), permit(3, 7, 7)]);
    two.refuses([grant(3, 11, 12, 7, 21)]);
    // The acquisition that gave up had a permit, as the refusal shows. That permit is over when the
    // acquisition ends, at the latest.
    let gave_up = gives_up(4, 5, 6, 30).mode(of(2));
    let mut seen = acquire(3, 12, 13, held(4, 7, 9)).mode(of(1));
    seen.id = 100;
    one.accepts([gave_up, seen, permit(2, 23, 8), permit(3, 25, 9)]);
    two.accepts([permit(3, 5, 7).told(held(2, 6, 8))]);
    one.refuses([permit(3, 5, 7).told(held(1, 5, 6))]);
}

#[test]
fn shared_and_exclusive_leases_are_kept_apart() {
    let one = given(MODES, [share(1, 1, 2, 5, 11)]);
    let two = one.and([share(2, 3, 4, 6, 13)]);
    two.is_accepted();
    two.under(MUTEXES).is_refused();
    two.refuses([grant(3, 5, 6, 7, 15)]);
    given(MODES, [first()]).refuses([share(2, 3, 4, 6, 13)]);
    // One ends the other's: two that share are two leases.
    two.refuses([release(1, 5, 6, 5), over(2, 7, 8, 6)]);
    let downgrade = op(1, 3, 4, Ask::Downgrade(guard(1)), Answer::Done);
    let downgraded = given(MODES, [first(), downgrade]);
    downgraded.accepts([share(2, 5, 6, 6, 15)]);
    downgraded.refuses([grant(2, 5, 6, 6, 15)]);
    let rises = |answer| upgrade(1, 5, guard(1), (Mode::Shared, Mode::Exclusive)).told(answer);
    two.refuses([rises(granted(7, 15))]);
    let upgraded = one.and([rises(granted(7, 15))]);
    upgraded.is_accepted();
    upgraded.accepts([over(2, 7, 8, 5)]);
    upgraded.refuses([over(2, 7, 8, 5), share(2, 9, 10, 8, 19)]);
    one.refuses([rises(granted(5, 15))]);
    two.refuses([rises(Answer::Deadlock)]);
    two.accepts([rises(Answer::GaveUp)]);
}

#[test]
fn intention_modes_are_kept_apart_as_the_table_says() {
    use Mode::{Exclusive, IntentionExclusive, IntentionShared, Shared, SharedIntentionExclusive};
    let second = grant(2, 3, 4, 6, 13);
    let both = |one, other| given(MODES, [first().mode(one), second.mode(other)]);
    for (one, other) in [
        (IntentionShared, SharedIntentionExclusive),
        (IntentionShared, Shared),
        (IntentionExclusive, IntentionExclusive),
    ] {
        both(one, other).is_accepted();
        both(other, one).is_accepted();
    }
    for (one, other) in [
        (IntentionShared, Exclusive),
        (IntentionExclusive, Shared),
        (IntentionExclusive, SharedIntentionExclusive),
        (SharedIntentionExclusive, SharedIntentionExclusive),
        (IntentionShared, Mode::Permit { of: 2 }),
    ] {
        both(one, other).is_refused();
        both(other, one).is_refused();
    }
    // Of two that intend to read, one goes on to read, and the other can't go on to write.
    let reads = upgrade(1, 5, guard(1), (IntentionShared, Shared)).told(granted(7, 15));
    let reading = both(IntentionShared, IntentionShared).and([reads]);
    let other = GuardId { token: 6, id: 3 };
    let writes = |answer| upgrade(2, 7, other, (IntentionShared, IntentionExclusive)).told(answer);
    reading.accepts([writes(Answer::GaveUp)]);
    reading.refuses([writes(granted(8, 17))]);
    reading.refuses([writes(Answer::Deadlock)]);
}

/// The second one is renewed when the first is over.
#[test]
fn a_revocation_of_several_leases_may_take_longer_than_one_of_them_lasts() {
    let two = given(MODES, [share(1, 1, 2, 5, 11), share(2, 3, 4, 6, 13)]);
    let renewed = two.and([renew(2, 12, 13, 6, until(23))]);
    renewed.accepts([revoke(3, 10, 15, 1, 5), over(2, 16, 17, 6)]);
    renewed.refuses([revoke(3, 14, 15, 1, 5), over(2, 16, 17, 6)]);
}

/// I7.
#[test]
fn a_waiter_out_of_turn_is_refused() {
    let freed = given(ALL, [grant(1, 1, 2, 5, 31).ttl(30), release(1, 10, 11, 5)]);
    // It came when the other was in the queue.
    let later = freed.and([grant(3, 6, 12, 6, 20).queued(7)]);
    later.refuses([grant(2, 3, 13, 7, 24).queued(4)]);
    // The acquisition that gave up was not in the way once it had left.
    later.accepts([gives_up(2, 3, 4, 13)]);
    // It can't have been granted the key and passed it on: it had not gone by then.
    later.refuses([gives_up(2, 3, 4, 14).ttl(30).dropped(13)]);
    // No acquisition overtakes a waiter.
    let barged = freed.and([grant(4, 12, 13, 7, 22)]);
    let mut waiter = grant(2, 3, 13, 8, 24).queued(4);
    waiter.ret = 15;
    barged.refuses([&waiter]);
    // Unless it is not known that the waiter was in the queue.
    (waiter.queued, waiter.ret) = (None, 16);
    barged.accepts([waiter, release(4, 13, 14, 7)]);
}

#[test]
fn an_unanswered_call_may_have_happened_or_not() {
    let unheard = given(ALL, [acquire(1, 1, FOREVER, Answer::Lost)]);
    // It did: it is in the way, and its token is as good as another.
    let seen = unheard.and([acquire(2, 3, 4, held(1, 5, 8))]);
    seen.is_accepted();
    seen.refuses([grant(3, 5, 6, 7, 15)]);
    seen.accepts([grant(3, 11, 12, 7, 21)]);
    seen.under(FENCED).refuses([grant(3, 11, 12, 4, 21)]);
    // It did not, or not yet.
    let (other, later) = (grant(2, 3, 4, 5, 13), acquire(3, 25, 26, held(1, 6, 9)));
    unheard.accepts([&other]);
    unheard.accepts([&other, &later]);
    given(ALL, [other, later]).is_refused();
    let taken = given(ALL, [first()]);
    let released = taken.and([release(2, 3, FOREVER, 5).told(Answer::Lost)]);
    released.accepts([grant(2, 5, 6, 6, 15)]);
    released.accepts([live(3, 5, 6, (1, 5, 11))]);
    // But not both, one after the other.
    released.refuses([grant(2, 5, 6, 6, 15), live(3, 7, 8, (1, 5, 11))]);
    let (ttl, by) = (20 * MS, By::Token);
    let renewal = op(
        2,
        3,
        FOREVER,
        Ask::Renew { token: 5, ttl, by },
        Answer::Lost,
    );
    let denied = acquire(2, 15, 16, held(1, 5, 9));
    taken.refuses([&denied]);
    taken.accepts([&renewal, &denied]);
    taken.accepts([renewal, grant(2, 11, 12, 6, 21)]);
}

#[test]
fn a_waiter_that_gave_up_may_have_held_the_key_until_then_and_no_longer() {
    let taken = given(ALL, [first(), gives_up(2, 3, 4, 9)]);
    let freed = taken.and([release(1, 5, 6, 5)]);
    let seen = |from, to| acquire(3, from, to, held(2, 6, 9));
    let next = grant(3, 10, 11, 6, 20);
    freed.accepts([seen(7, 8)]);
    freed.accepts([&next]);
    freed.refuses([seen(10, 11)]);
    taken.refuses([seen(7, 8)]);
    // Granted and given back: the next token is above the one that was seen.
    freed.under(FENCED).refuses([seen(7, 8), next]);
}

#[test]
fn a_waiter_may_lose_a_lease_before_it_looks_and_no_sooner_than_that_ends() {
    let freed = given(ALL, [first(), release(1, 5, 6, 5)]);
    // Seen with a deadline at 16, at the earliest.
    let seen = freed.and([acquire(3, 7, 8, held(2, 6, 9))]);
    let waits = |to| grant(2, 3, to, 8, to + TTL).queued(4);
    let other = |from| grant(4, from, from + 1, 7, from + 11);
    seen.accepts([waits(40)]);
    seen.accepts([waits(40), other(20)]);
    seen.refuses([waits(40), other(9)]);
    // Another holds the key until 31.
    seen.refuses([waits(25), other(20)]);
    // The lease that was seen is not the one that it was told of.
    seen.refuses([waits(12)]);
}

#[test]
fn a_lease_lasts_as_long_as_its_session() {
    let taken = given(ALL, [open(), grant(1, 3, 4, 5, 0).in_session()]);
    taken.accepts([grant(2, 11, 12, 6, 21)]);
    taken.refuses([keep_alive(9, 10, until(19)), grant(2, 11, 12, 6, 21)]);
    taken.accepts([keep_alive(9, 10, until(19)), grant(2, 19, 20, 6, 29)]);
    taken.accepts([close(5, 6, Answer::Done), grant(2, 7, 8, 6, 17)]);
    taken.refuses([close(5, 6, Answer::Done), live(2, 7, 8, (1, 5, 11))]);
    taken.refuses([close(5, 6, Answer::Over)]);
    // Told that it is over, and then kept alive.
    taken.refuses([over(2, 11, 12, 5), keep_alive(13, 14, until(23))]);
}

/// I4: the call began in time, but its token shows that it was granted after the session's
/// deadline.
#[test]
fn a_session_is_granted_nothing_after_its_deadline() {
    let other = given(FENCED, [grant(2, 12, 13, 6, 22), release(2, 14, 15, 6)]);
    other.accepts([open(), grant(1, 10, 16, 5, 0).in_session()]);
    other.refuses([open(), grant(1, 10, 16, 7, 0).in_session()]);
}

/// I7: the lease of a session may be over before its waiter looks, however short the wait was.
#[test]
fn a_waiter_whose_session_ends_may_have_shared_the_key() {
    let freed = given(MODES, [open(), grant(2, 3, 4, 5, 13), release(2, 7, 8, 5)]);
    let told = acquire(1, 5, 12, Answer::SessionOver).in_session();
    freed.accepts([told.queued(6).mode(Mode::Shared), share(3, 9, 10, 7, 19)]);
    freed.refuses([told.queued(6), share(3, 9, 10, 7, 19)]);
}

/// I7: a waiter leaves the queue with its session, even if it is dropped without hearing of that.
#[test]
fn a_waiter_that_gives_up_may_have_ended_with_its_session() {
    let freed = given(ALL, [open(), grant(2, 3, 4, 5, 13), release(2, 7, 8, 5)]);
    let waited = freed.and([gives_up(1, 5, 6, 14).dropped(13).in_session()]);
    waited.accepts([grant(3, 11, 12, 7, 21)]);
    waited.refuses([grant(3, 9, 10, 7, 19)]);
}

/// As `LockManager::release` and `revoke` say of themselves.
#[test]
fn of_two_that_end_a_lease_at_the_same_time_both_may_say_so() {
    let revoked = given(ALL, [first(), revoke(2, 3, 6, 1, 5)]);
    revoked.accepts([release(1, 4, 7, 5)]);
    revoked.refuses([release(1, 7, 8, 5)]);
    // One of two revocations only.
    revoked.refuses([revoke(3, 4, 7, 1, 5)]);
}

/// A long history in which all is well: leases, renewals, refusals and look-ups of four owners in
/// turn.
fn long() -> Vec<Op> {
    let mut ops = vec![];
    for turn in 0..20_u64 {
        let (at, token) = (1 + turn * 20, 10 + turn);
        let (owner, other) = ((1 + turn % 4) as usize, (1 + (turn + 1) % 4) as usize);
        ops.push(grant(owner, at, at + 2, token, at + 10));
        let left = held(owner as u64, token, 7);
        ops.push(acquire(other, at + 3, at + 5, left));
        ops.push(renew(owner, at + 6, at + 7, token, until(at + 16)));
        let now = (owner as u64, token, at + 16);
        ops.push(live(other, at + 8, at + 9, now));
        if turn % 2 == 0 {
            ops.push(release(owner, at + 10, at + 11, token));
        } else {
            ops.push(over(other, at + 16, at + 17, token));
        }
    }
    ops
}

#[test]
fn a_long_bad_history_is_reduced_to_its_core() {
    let ids = |ops: Vec<Op>| ops.iter().map(|op| op.id).collect::<Vec<_>>();
    let core = |ops: &[Op]| ids(FencedMutex.minimised(ops));
    let with = |op| [long(), vec![op]].concat();
    assert_eq!(FencedMutex.fault(&long()), None);
    // The second lease was renewed at 27, to 37.
    assert_eq!(core(&with(grant(4, 30, 32, 500, 40))), [21, 27, 30]);
    assert_eq!(core(&with(over(4, 30, 32, 11))), [21, 27, 30]);
    // Within the first 10 ms of it, without the renewal.
    assert_eq!(core(&with(grant(4, 25, 26, 500, 36))), [21, 25]);
    let mut falls = long();
    let twelfth = falls.iter_mut().find(|op| op.id == 221);
    twelfth.expect("it is a grant").answer = granted(2, 231);
    assert_eq!(core(&falls), [201, 207, 211, 221]);
    let fault = FencedMutex.fault(&falls).expect("it is bad");
    assert!(fault.contains("It is but for its tokens"), "{fault}");
}

#[test]
fn the_timeline_shows_the_fault() {
    let ops = [
        grant(1, 1, 4, 5, 11),
        renew(1, 5, 6, 5, until(15)),
        grant(2, 3, 7, 6, 17),
    ];
    let expected = [
        "         clock  process 1                          process 2",
        "       1.000ms  ┌ try o1 10.000ms",
        "       3.000ms  │                                  ┌ try o2 10.000ms",
        "       4.000ms  └ granted #5 to 11.000ms           │",
        "       5.000ms  ┌ renew by token #5 10.000ms       │",
        "       6.000ms  └ ok, to 15.000ms                  │",
        "       7.000ms                                     └ granted #6 to 17.000ms",
        "",
    ];
    assert_eq!(timeline(&ops), expected.join("\n"));
}

/// The omissions and cuts of the minimiser leave a good history good:
/// so the rest of a bad one is bad in its own right.
#[test]
fn nothing_that_may_be_left_out_makes_a_good_history_bad() {
    let mut rng = fastrand::Rng::with_seed(5);
    let (mut histories, mut reduced) = (0, 0);
    // Waiters are not covered: their leases that were never heard of tie other operations to each
    // other.
    let is_wait = |&(_, choice): &(u32, Choice)| choice == Choice::Wait;
    let waits = |workload: &Workload| workload.menu.choices.iter().any(is_wait);
    for workload in everything().filter(|workload| !waits(workload)) {
        let by_key = workload.histories(rng.u64(..));
        for mut rest in by_key.into_values().take(scale() as usize) {
            histories += 1;
            while !rest.is_empty() {
                if rng.u8(..) < 20 {
                    let end = rest[rng.usize(0..rest.len())].ret;
                    rest = prefix(&rest, end);
                }
                let mut units = units(&rest);
                rng.shuffle(&mut units);
                let Some(less) = units.iter().find_map(|unit| without(&rest, unit)) else {
                    break;
                };
                reduced += 1;
                let fault = workload.spec.fault(&less);
                assert!(fault.is_none(), "{}: {fault:?}", workload.name);
                rest = less;
            }
        }
    }
    println!("{reduced} reductions of {histories} histories");
    assert!(reduced > 5 * histories, "{reduced} of {histories}");
}

#[test]
fn a_key_in_a_lock_delay_is_not_granted() {
    // Expired at 11, and delayed to 16.
    let taken = given(ALL, [first().lock_delay(5)]);
    taken.refuses([grant(2, 14, 15, 6, 25)]);
    taken.accepts([grant(2, 15, 16, 6, 25)]);
    taken.accepts([acquire(2, 13, 14, delayed(3))]);
    // So much isn't left, nor so little, and not before the end of the lease.
    taken.refuses([acquire(2, 13, 14, delayed(6))]);
    taken.refuses([acquire(2, 13, 14, delayed(1))]);
    taken.refuses([acquire(2, 9, 10, delayed(6))]);
    // If one process is told that the key is delayed, that holds for all of them.
    taken.accepts([acquire(2, 13, 14, delayed(4))]);
    taken.refuses([acquire(2, 13, 14, delayed(4)), grant(3, 15, 16, 6, 25)]);
    // A clean end has no such effect.
    taken.accepts([release(1, 3, 4, 5), grant(2, 5, 6, 6, 15)]);
    taken.refuses([release(1, 3, 4, 5), acquire(2, 5, 6, delayed(5))]);
    // A revocation does.
    let revoked = taken.and([revoke(2, 3, 4, 1, 5)]);
    revoked.refuses([grant(2, 6, 7, 6, 16)]);
    revoked.accepts([grant(2, 7, 8, 6, 17)]);
    revoked.accepts([acquire(2, 6, 7, delayed(3))]);
}

#[test]
fn a_minimum_hold_outlasts_the_release() {
    let taken = given(ALL, [first().min_hold(6)]);
    let released = taken.and([release(1, 3, 4, 5)]);
    released.refuses([grant(2, 5, 6, 6, 15)]);
    released.accepts([grant(2, 6, 7, 6, 17)]);
    released.accepts([acquire(2, 5, 6, delayed(3))]);
    released.refuses([acquire(2, 5, 6, delayed(6))]);
    // It is no lock-delay: the grant's time counts.
    taken.accepts([grant(2, 11, 12, 6, 21)]);
    taken.refuses([acquire(2, 11, 12, delayed(1))]);
}

#[test]
fn the_sessions_end_tells_whether_its_keys_have_a_lock_delay() {
    let lease = grant(1, 3, 4, 5, 0).lock_delay(5).in_session();
    let taken = given(ALL, [open(), lease]);
    taken.accepts([close(5, 6, Answer::Done), grant(2, 7, 8, 6, 17)]);
    taken.refuses([close(5, 6, Answer::Done), acquire(2, 7, 8, delayed(3))]);
    let expired = taken.and([keep_alive(12, 13, Answer::Over)]);
    expired.refuses([grant(2, 14, 15, 6, 25)]);
    expired.accepts([grant(2, 15, 16, 6, 25)]);
    expired.accepts([acquire(2, 14, 15, delayed(2))]);
}

#[test]
fn a_checkpoint_has_all_that_there_is() {
    let taken = given(ALL, [first()]);
    let lists = |leases, floor| checkpoint(3, 4, leases, 0, floor);
    taken.accepts([lists(&[(1, 5, 11)], 5)]);
    // It lacks the lease, has another's, another deadline, or one too many; or a token is above its
    // floor.
    taken.refuses([lists(&[], 5)]);
    taken.refuses([lists(&[(2, 5, 11)], 5)]);
    taken.refuses([lists(&[(1, 5, 12)], 5)]);
    taken.refuses([lists(&[(1, 5, 11), (2, 6, 11)], 6)]);
    taken.under(FENCED).refuses([lists(&[(1, 5, 11)], 4)]);
    // It says that the key is delayed, and it is not; and the other way round.
    taken.refuses([checkpoint(12, 13, &[], 15, 5)]);
    taken.accepts([checkpoint(12, 13, &[], 0, 5)]);
    let with_delay = given(ALL, [first().lock_delay(5)]);
    with_delay.accepts([checkpoint(12, 13, &[], 16, 5)]);
    with_delay.refuses([checkpoint(12, 13, &[], 0, 5)]);
    with_delay.refuses([checkpoint(12, 13, &[], 30, 5)]);
    // Beside a release it may have come before or after.
    taken.accepts([release(1, 3, 6, 5), checkpoint(4, 5, &[], 0, 5)]);
    taken.accepts([release(1, 3, 6, 5), checkpoint(4, 5, &[(1, 5, 11)], 0, 5)]);
    // A part of many keys is not in it; the whole is, with its deadline.
    let part = grant(1, 1, 5, 5, 12).one_of_many();
    let seen = given(ALL, [part, acquire(2, 2, 3, held(1, 5, 99))]);
    seen.accepts([checkpoint(4, 5, &[], 0, 5)]);
    seen.accepts([checkpoint(4, 5, &[(1, 5, 12)], 0, 5)]);
    seen.refuses([checkpoint(4, 5, &[(1, 5, 99)], 0, 5)]);
    seen.refuses([checkpoint(6, 7, &[], 0, 5)]);
}

#[test]
fn a_snapshot_has_the_waiters_in_their_order() {
    let waits = |owner, from| gives_up(owner, from, from + 1, 10).dropped(9);
    let queue = given(ALL, [first(), waits(2, 3), waits(3, 5)]);
    let lists = |waiters| snapshot(7, 8, (1, 5, 11), waiters);
    queue.accepts([lists(&[2, 3])]);
    queue.refuses([lists(&[3, 2])]);
    queue.refuses([lists(&[2])]);
    queue.refuses([lists(&[2, 3, 4])]);
}

/// Its leases were over before it looked, once before and once after it was seen to wait.
#[test]
fn a_waiter_that_is_held_up_is_overtaken_twice() {
    let third = grant(3, 5, 26, 7, 35).queued(6);
    let view = snapshot(27, 28, (3, 7, 35), &[2]);
    let fourth = grant(4, 29, 50, 9, 59).queued(30);
    let others = given(&[FencedMutex, Modes], [first(), third, view, fourth]);
    let late = |ttl| grant(2, 3, 60, 10, 59 + ttl).queued(4).ttl(ttl);
    others.accepts([late(10)]);
    others.refuses([late(29)]);
}

#[test]
fn a_waiter_may_lose_a_lease_before_it_causes_a_refusal_and_another_after_that() {
    let waiter = share(3, 3, 70, 10, 80).queued(4);
    let writer = grant(2, 5, 22, 7, 32).queued(6);
    let refused = acquire(5, 24, 25, held(2, 7, 8)).mode(Mode::IntentionShared);
    let before = given(MODES, [first(), writer.mode(Mode::IntentionExclusive)]);
    // Only the waiter explains the refusal.
    before.refuses([&refused]);
    let seen = before.and([waiter, refused]);
    seen.accepts([share(4, 50, 51, 9, 60)]);
    // It has had no token in between, so it was overtaken.
    seen.refuses([share(4, 50, 51, 8, 60)]);
}

#[test]
fn a_hold_takes_its_limit_and_its_ttl_with_it() {
    let outer = given(REENTRANT, [hold(1, 30, 31)]);
    let limited = hold(3, 10, 31).asking(|request| request.limit = 4 * MS);
    let leave = release(1, 5, 6, 5).by_guard(3);
    let left = outer.and([&limited, &leave]);
    // The lease would be over by the limit of the inner one.
    left.refuses([over(2, 10, 11, 5)]);
    left.refuses([grant(2, 10, 11, 6, 20)]);
    left.accepts([live(2, 10, 11, (1, 5, 31))]);
    left.refuses([renew(1, 25, 26, 5, until(31)).by_guard(1)]);
    left.accepts([renew(1, 25, 26, 5, until(35)).by_guard(1)]);
    // A renewal of the inner one is its own, and told so.
    outer.accepts([hold(3, 10, 31), renew(1, 5, 6, 5, until(15)).by_guard(3)]);
    outer.refuses([hold(3, 10, 31), renew(1, 5, 6, 5, until(31)).by_guard(3)]);
    // And a longer one that has been left holds the key no longer.
    let left = given(REENTRANT, [hold(1, 10, 11), hold(3, 30, 33), leave]);
    left.accepts([grant(2, 13, 14, 6, 23)]);
    left.refuses([live(2, 14, 15, (1, 5, 33))]);
    left.refuses([acquire(2, 14, 15, held(1, 5, 18))]);
}

#[test]
fn a_hold_that_is_lost_lapses_at_its_own_deadline() {
    // The outer one ends at 13 at the latest, and is never left.
    let (outer, inner) = (hold(1, 10, 11), hold(9, 10, 19));
    let leave = release(1, 14, 15, 5).by_guard(9);
    let both = given(REENTRANT, [&outer, &inner]);
    both.accepts([&leave, &grant(2, 16, 17, 6, 26)]);
    both.refuses([&leave, &acquire(2, 16, 17, held(1, 5, 2))]);
    // Its guard is as good as the lease, and renews it.
    let renewal = renew(1, 14, 15, 5, until(24)).by_guard(1);
    both.refuses([renewal, over(2, 20, 21, 5)]);
    // Its lock-delay has begun at its deadline.
    let left = given(REENTRANT, [outer.lock_delay(9), inner, leave]);
    left.refuses([grant(2, 16, 17, 6, 26)]);
    left.accepts([acquire(2, 16, 17, delayed(4))]);
    left.refuses([acquire(2, 16, 17, delayed(9))]);
    left.accepts([grant(2, 21, 22, 6, 31)]);
}

#[test]
fn a_hold_takes_its_lock_delay_with_it_but_not_its_minimum_hold() {
    let (inner, leave) = (hold(3, 5, 11), release(1, 5, 6, 5).by_guard(3));
    let left = given(REENTRANT, [hold(1, 10, 11), leave]);
    left.accepts([inner.lock_delay(9), grant(2, 13, 14, 6, 23)]);
    left.refuses([inner.lock_delay(9), acquire(2, 14, 15, delayed(4))]);
    left.refuses([inner.min_hold(15), grant(2, 13, 14, 6, 23)]);
    left.accepts([inner.min_hold(15), acquire(2, 14, 15, delayed(4))]);
}

#[test]
fn the_strongest_mode_of_the_holds_holds() {
    let weaker = op(1, 5, 6, Ask::Downgrade(guard(3)), Answer::Done);
    let both = given(MODES, [hold(1, 10, 11), hold(3, 10, 13), weaker]);
    let shares = |from| share(2, from, from + 1, 6, from + TTL);
    // The outer hold is exclusive still.
    both.refuses([shares(7)]);
    both.accepts([shares(7).told(held(1, 5, 5))]);
    both.accepts([live(2, 7, 8, (1, 5, 13))]);
    let left = both.and([release(1, 7, 8, 5).by_guard(1)]);
    left.accepts([shares(9)]);
    left.refuses([shares(9).told(held(1, 5, 3))]);
    // Or has lapsed.
    both.accepts([shares(11)]);
}

#[test]
fn a_release_by_token_gives_back_the_hold_without_a_guard() {
    let inner = given(REENTRANT, [hold(3, 20, 23), release(2, 5, 6, 5)]);
    let told = |guard, answer| renew(1, 7, 8, 5, answer).by_guard(guard);
    let plain = inner.and([hold(1, 10, 11)]);
    plain.accepts([told(1, Answer::Over)]);
    plain.refuses([told(3, Answer::Over)]);
    plain.accepts([told(3, until(23))]);
    plain.refuses([told(1, until(17))]);
    // The outer one has a guard as far as the manager knows, and the inner one is the latest;
    // unless it is detached.
    let guarded = inner.and([hold(1, 10, 11).lock_delay(1)]);
    guarded.accepts([told(3, Answer::Over)]);
    guarded.refuses([told(1, Answer::Over)]);
    let detach = op(1, 4, 4, Ask::Detach(guard(1)), Answer::Done);
    guarded.refuses([detach, told(3, Answer::Over)]);
}

#[test]
fn a_cancelled_hold_leaves_no_trace() {
    // Both wait as one owner; the one that gives up may have entered the lease of the other.
    let freed = given(REENTRANT, [grant(2, 1, 2, 4, 11), release(2, 7, 7, 4)]);
    let heard = enter(1, 3, 8, 5, 17).queued(4);
    let mut cancelled = enter(1, 5, 14, 0, 0).queued(6).min_hold(30).dropped(13);
    (cancelled.process, cancelled.answer) = (3, Answer::GaveUp);
    let left = freed.and([heard, cancelled, release(1, 9, 10, 5).by_guard(3)]);
    // It held the key when the other had left.
    left.accepts([acquire(4, 11, 12, held(1, 5, 5))]);
    left.accepts([grant(4, 15, 16, 6, 25)]);
    left.refuses([acquire(4, 15, 16, held(1, 5, 1))]);
    left.refuses([acquire(4, 15, 16, delayed(19))]);
}

#[test]
fn an_upgrade_keeps_other_holds_and_their_minimum_holds() {
    let outer = hold(1, 10, 11).mode(Mode::Shared);
    let inner = hold(3, 10, 13).mode(Mode::Shared);
    let rises = upgrade(1, 5, guard(1), (Mode::Shared, Mode::Exclusive)).told(granted(6, 15));
    let outer_left = given(MODES, [outer, rises, release(1, 7, 8, 6).by_guard(1)]);
    outer_left.refuses([&inner, &grant(2, 9, 10, 7, 19)]);
    let both_left = outer_left.and([release(1, 9, 10, 5).by_guard(3)]);
    let (free, kept) = (grant(2, 11, 12, 7, 21), acquire(2, 11, 12, delayed(7)));
    both_left.accepts([&inner, &free]);
    both_left.refuses([&inner, &kept]);
    both_left.refuses([inner.min_hold(15), free]);
    both_left.accepts([inner.min_hold(15), kept]);
}

#[test]
fn an_acquisition_of_many_keys_that_is_held_up_loses_its_place() {
    let seen = given(FENCED, [first(), snapshot(7, 8, (1, 5, 11), &[2, 3])]);
    let held_up = grant(2, 3, 30, 7, 40).queued(4);
    let next = |to| grant(3, 5, to, 6, to + TTL).queued(6);
    seen.refuses([&held_up, &next(14)]);
    seen.accepts([held_up.one_of_many(), next(14)]);
    // Not within its first TTL.
    seen.refuses([held_up.one_of_many(), next(12)]);
}
