//! From what was recorded to what the checker takes, and to the least of a history that still
//! fails.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use tenure::Mode;
use tenure_test_support::lock_modes::both;
use todc_utils::{Action, History, Specification, WGLChecker};

use crate::history::{Acquire, Answer, Ask, By, FOREVER, Op, Upgrade, timeline};
use crate::spec::{Event, Grant, Lock, NEVER, Need, Renewal, Step, after, begin_search};

/// A specification to check histories against.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Spec {
    OwnerAwareMutex,
    ReentrantMutex,
    FencedMutex,
    ReentrantFencedMutex,
    /// With shared leases, permits, upgrades and downgrades.
    Modes,
}

impl Spec {
    /// Whether the history of one key is linearizable.
    ///
    /// One that takes too many steps to tell counts as if it were; see
    /// [`was_cut_short`](crate::spec::was_cut_short).
    pub(crate) fn accepts(self, ops: &[Op]) -> bool {
        begin_search();
        match self {
            Self::OwnerAwareMutex => is_linearizable::<Lock<false, false, false>>(ops),
            Self::ReentrantMutex => is_linearizable::<Lock<false, true, false>>(ops),
            Self::FencedMutex => is_linearizable::<Lock<true, false, false>>(ops),
            Self::ReentrantFencedMutex => is_linearizable::<Lock<true, true, false>>(ops),
            Self::Modes => is_linearizable::<Lock<true, true, true>>(ops),
        }
    }

    /// The same without the rule that tokens rise, if there is such a specification.
    fn unfenced(self) -> Option<Self> {
        match self {
            Self::FencedMutex => Some(Self::OwnerAwareMutex),
            Self::ReentrantFencedMutex => Some(Self::ReentrantMutex),
            _ => None,
        }
    }

    /// What is wrong with the history, if it is not linearizable: the least of it that shows it.
    pub(crate) fn fault(self, ops: &[Op]) -> Option<String> {
        if self.accepts(ops) {
            return None;
        }
        let core = self.minimised(ops);
        let tokens = match self.unfenced() {
            Some(unfenced) if unfenced.accepts(&core) => " It is but for its tokens.",
            _ => "",
        };
        Some(format!(
            "key {} is not linearizable as {self:?}.{tokens} What follows, {} of {} operations, has no order \
             that explains its answers:\n\n{}",
            core.first().map_or(0, |op| op.key),
            core.len(),
            ops.len(),
            timeline(&core)
        ))
    }

    /// As little of a history that is not linearizable as still shows it. See [`Unit`] for why that
    /// is sound.
    pub(crate) fn minimised(self, ops: &[Op]) -> Vec<Op> {
        let mut core = self.shortest_prefix(ops);
        loop {
            let before = core.len();
            // Pure reads first: much else can go only when that has gone.
            for unit in units(&core) {
                let less = without(&core, &unit);
                if let Some(less) = less
                    && !self.accepts(&less)
                {
                    core = less;
                }
            }
            if core.len() == before {
                return core;
            }
            core = self.shortest_prefix(&core);
        }
    }

    /// A prefix of a linearizable history is linearizable, if what is under way at its end may have
    /// happened or not. So the prefixes that fail are all from some length on.
    fn shortest_prefix(self, ops: &[Op]) -> Vec<Op> {
        let mut returns: Vec<u64> = ops.iter().map(|op| op.ret).collect();
        returns.sort_unstable();
        returns.dedup();
        let fails = |&end: &u64| !self.accepts(&prefix(ops, end));
        let at = returns.partition_point(|end| !fails(end));
        match returns.get(at) {
            Some(&end) => prefix(ops, end),
            None => ops.to_vec(),
        }
    }
}

pub(crate) fn prefix(ops: &[Op], end: u64) -> Vec<Op> {
    let called = ops.iter().filter(|op| op.call < end);
    called
        .map(|op| Op {
            cut: op.cut || op.ret > end,
            queued: op.queued.filter(|&at| at <= end),
            ..op.clone()
        })
        .collect()
}

/// What may be left out of a history together, so that what remains is linearizable if the whole
/// is.
///
/// - An operation that only looks. It leaves the key as it was, so the order of the others does not
///   need it.
/// - A lease, with all operations that name its token, from the grant to the end. Without it the
///   key is as free as it was or freer, the tokens before are as low or lower, and the clock need
///   not have gone as far. Nothing that is granted, renewed, ended or found to be over needs more
///   than that. Only a refusal does, which may name another lease: a permit is refused since all
///   are held. So there is an order. Refusals must be left out first, unless each lease of the key
///   is exclusive. Answers that report a deadlock must be left out before an upgrade. Answers that
///   the key is delayed, and lists of its holders and waiters, must be left out before any lease.
///   An upgrade ties two leases to each other. A revocation that ends several leases can't be left
///   out with one of them.
/// - An acquisition that has come to nothing, or whose end is not known. Before it, all operations
///   must be left out that may have seen a lease of it, or may have been refused since it was
///   waiting.
/// - A session, when nothing is left that happens in it.
///
/// A renewal, release or keep-alive alone can't be left out: later operations may depend on it.
#[derive(Debug, Default)]
pub(crate) struct Unit {
    ops: BTreeSet<u32>,
    /// What must be left out before: refusals; look-ups that found a lease; answers that report a
    /// deadlock; what happens in a session.
    after_refusals: bool,
    after_sightings: bool,
    after_deadlocks: bool,
    after_session: Option<u32>,
}

impl Unit {
    fn new(ops: BTreeSet<u32>) -> Self {
        Self {
            ops,
            ..Self::default()
        }
    }
}

pub(crate) fn units(ops: &[Op]) -> Vec<Unit> {
    let mut units: Vec<Unit> = vec![];
    for op in ops.iter().rev().filter(|op| op.only_looks()) {
        units.push(Unit::new(BTreeSet::from([op.id])));
    }
    // Tokens, and those that they are tied to by upgrades.
    let mut groups: BTreeMap<u64, BTreeSet<u64>> = BTreeMap::new();
    let rest = || ops.iter().filter(|op| !op.only_looks());
    for op in rest() {
        let named = op.tokens();
        let mut all: BTreeSet<u64> = named.iter().copied().collect();
        for token in &named {
            all.extend(groups.get(token).into_iter().flatten());
        }
        for token in all.clone() {
            groups.insert(token, all.clone());
        }
    }
    let granted: BTreeSet<u64> = rest().filter_map(Op::granted).collect();
    let upgrades = |op: &Op| matches!(op.ask, Ask::Upgrade(_));
    let revokes = |op: &&Op| op.ask == Ask::Revoke && op.answer != Answer::Over;
    let (sharing, crowds) = (ops.iter().any(Op::shares), crowds(ops));
    let unheard_revoked = rest()
        .filter(revokes)
        .any(|op| op.tokens().iter().any(|token| !granted.contains(token)));
    let groups: BTreeSet<&BTreeSet<u64>> = groups.values().collect();
    let others = Unheard::of(ops);
    // One that its own owner's lease has kept out.
    let barred = |op: &Op| matches!(op.ask, Ask::Acquire(_)) && op.answer == Answer::Deadlock;
    let bars = ops.iter().any(barred);
    for group in groups {
        let names = |op: &&Op| op.tokens().iter().any(|token| group.contains(token));
        if sharing && rest().filter(names).any(|op| revokes(&op)) {
            continue;
        }
        // Those that only look as well: they would be of a lease that never was.
        let of_it = ops.iter().filter(names);
        // One that waited may have been granted others before, which were seen.
        let waited = of_it.clone().any(|op| others.has_lost(op));
        if waited && unheard_revoked {
            continue;
        }
        units.push(Unit {
            after_refusals: sharing || waited,
            after_sightings: waited,
            after_deadlocks: bars || of_it.clone().any(upgrades),
            ..Unit::new(of_it.map(|op| op.id).collect())
        });
    }
    for op in rest() {
        let comes_to_nothing = match op.ask {
            Ask::Acquire(_) | Ask::Upgrade(_) => op.granted().is_none(),
            _ => false,
        };
        // It may have entered a lease of its owner's, which is then as long as that.
        let enters = match &op.ask {
            Ask::Acquire(acquire) => acquire.reentrant && crowds.contains(&acquire.owner),
            _ => false,
        };
        if comes_to_nothing && !unheard_revoked && (!enters || granted.is_empty()) {
            units.push(Unit {
                after_refusals: true,
                after_sightings: true,
                after_deadlocks: upgrades(op) || bars && !barred(op),
                ..Unit::new(BTreeSet::from([op.id]))
            });
        }
    }
    let sessions: BTreeSet<u32> = ops.iter().filter_map(Op::session).collect();
    for session in sessions {
        let of_it = ops.iter().filter(|op| op.session() == Some(session));
        let own = of_it.filter(|op| !matches!(op.ask, Ask::Acquire(_)));
        units.push(Unit {
            after_session: Some(session),
            ..Unit::new(own.map(|op| op.id).collect())
        });
    }
    units
}

/// The history without those; `None` if they can't be left out yet, or have gone already.
pub(crate) fn without(ops: &[Op], unit: &Unit) -> Option<Vec<Op>> {
    let (gone, rest): (Vec<&Op>, Vec<&Op>) = ops.iter().partition(|op| unit.ops.contains(&op.id));
    let only_looks = gone.iter().all(|op| op.only_looks());
    let needs_it = |op: &&Op| match op.answer {
        Answer::Delayed { .. } | Answer::Everyone(_) => !only_looks,
        Answer::Held(_) => unit.after_refusals,
        Answer::Found(_) => unit.after_sightings,
        Answer::Deadlock => unit.after_deadlocks,
        _ => false,
    };
    let in_it = |op: &&Op| unit.after_session.is_some() && op.session() == unit.after_session;
    let possible = !gone.is_empty() && !rest.iter().any(|op| needs_it(op) || in_it(op));
    possible.then(|| rest.into_iter().cloned().collect())
}

fn is_linearizable<S: Specification<Operation = Step>>(ops: &[Op]) -> bool {
    if ops.is_empty() {
        return true;
    }
    let unheard = Unheard::of(ops);
    let mut steps: Vec<Step> = ops.iter().flat_map(|op| steps_of(op, &unheard)).collect();
    steps.push(Step {
        event: Event::Complete,
        need: Need::Must,
        call: FOREVER - 1,
        ret: FOREVER - 1,
        lo: 0,
        hi: u64::MAX,
    });
    let timed = steps.iter().map(|step| (step.clone(), step.call..step.ret));
    has_an_order::<S>(timed)
}

/// Whether the specification allows the steps in some order, each between its call and its return.
pub(crate) fn has_an_order<S: Specification>(
    steps: impl Iterator<Item = (S::Operation, Range<u64>)>,
) -> bool {
    let mut actions = vec![];
    // Each step is a process of its own: those of one operation overlap.
    for (process, (step, time)) in steps.enumerate() {
        actions.push(((time.start, false), (process, Action::Call(step.clone()))));
        actions.push(((time.end, true), (process, Action::Response(step))));
    }
    // At the same point, calls come before returns.
    actions.sort_by_key(|&(point, _)| point);
    let actions = actions.into_iter().map(|(_, action)| action).collect();
    WGLChecker::<S>::is_linearizable(History::from_actions(actions))
}

/// Grants that their own callers were not told of, as far as other operations have seen them.
///
/// A grant that no other operation has seen either makes no difference. Without it the key is as
/// free or freer. The waiter leaves the queue when that lease ends by time (or when it begins, if
/// others share it), or when the waiter goes away itself. A refusal names a lease, and if there is
/// only this one, it names this one. So the checker need not try such grants, of which there would
/// be many. Permits are different: one is refused since *all* are held, and the refusal names one
/// of them.
///
/// A waiter that was granted such a lease, and looks when that is over, joins the queue once more.
/// If no operation has seen the lease, that is as if the waiter came then.
#[derive(Debug, Default)]
struct Unheard {
    permits: bool,
    sharing: bool,
    /// Owners of several processes, which may enter each other's leases.
    crowds: BTreeSet<u64>,
    /// Owners whose lease was seen, its token, and between which points.
    seen: Vec<(u64, u64, u64, u64)>,
    /// Where an operation was told the waiters.
    waiters_seen: Vec<(u64, u64)>,
    /// Where an operation was refused, if the reason may be a lack of permits, or that others wait.
    refused: Vec<(u64, u64)>,
    /// Where leases were revoked, if more than the one that was told may have been.
    revoked: Vec<(u64, u64)>,
    /// Where a hold was given back by token, and whose: it may be that of a waiter which has not
    /// looked yet.
    given_back: Vec<(u64, (u64, u64))>,
    /// The return of the last operation that was told that the key is delayed.
    delayed: Option<u64>,
}

impl Unheard {
    fn of(ops: &[Op]) -> Self {
        let granted: BTreeSet<u64> = ops.iter().filter_map(Op::granted).collect();
        let mut all = Self {
            permits: ops.iter().any(Op::is_of_permit),
            sharing: ops.iter().any(Op::shares),
            crowds: crowds(ops),
            ..Self::default()
        };
        let owners: BTreeMap<u64, u64> = ops.iter().filter_map(granted_to).collect();
        for op in ops {
            if all.sharing && matches!(op.answer, Answer::Held(_)) {
                all.refused.push((op.call, op.ret));
            }
            if op.ask == Ask::Revoke && (all.sharing || !all.crowds.is_empty()) {
                all.revoked.push((op.call, op.ret));
            }
            if let Ask::Release { token, by } = op.ask
                && by == By::Token
                && let Some(&owner) = owners.get(&token)
                && all.crowds.contains(&owner)
            {
                all.given_back.push((owner, (op.call, op.ret)));
            }
            let one = match op.answer {
                Answer::Held(blocker) => Some((blocker.owner, blocker.token)),
                Answer::Found(seen) => Some((seen.owner, seen.token)),
                _ => None,
            };
            let listed = op.everyone().map_or(&[][..], |view| &view.holders);
            let listed = listed.iter().map(|seen| (seen.owner, seen.token));
            let unheard = one.into_iter().chain(listed);
            let unheard = unheard.filter(|(_, token)| !granted.contains(token));
            all.seen
                .extend(unheard.map(|(owner, token)| (owner, token, op.call, op.ret)));
            if op.everyone().is_some_and(|view| view.waiters.is_some()) {
                all.waiters_seen.push((op.call, op.ret));
            }
            if op.is_told_of_delay() {
                all.delayed = all.delayed.max(Some(op.ret));
            }
        }
        all
    }

    /// Whether another operation was told the waiters while this one may have waited.
    fn sees_waiter(&self, op: &Op) -> bool {
        Self::is_beside(op, &self.waiters_seen)
    }

    /// Whether one of these was under way at the same time.
    fn is_beside(op: &Op, others: &[(u64, u64)]) -> bool {
        let mut others = others.iter();
        others.any(|&(call, ret)| op.call < ret && (op.cut || call < op.ret))
    }

    /// Whether a lease that its caller never heard of may be the reason why the key was reported as
    /// delayed.
    fn keeps(&self, op: &Op, acquire: &Acquire) -> bool {
        let has_options = acquire.lock_delay > 0 || acquire.min_hold > 0;
        has_options && is_long(op, acquire) && self.delayed.is_some_and(|ret| op.call < ret)
    }

    /// How many leases of the operation's owner others were told of while it was under way.
    fn seen(&self, op: &Op, acquire: &Acquire) -> usize {
        let end = if op.is_unheard() { FOREVER } else { op.ret };
        let seen = self.seen.iter().filter(|&&(owner, _, call, ret)| {
            owner == acquire.owner && op.call < ret && call < end
        });
        let tokens: BTreeSet<u64> = seen.map(|&(_, token, ..)| token).collect();
        tokens.len()
    }

    /// Whether the operation may have been granted a lease of which it matters.
    fn matters(&self, op: &Op, acquire: &Acquire) -> bool {
        self.permits
            || acquire.reentrant && self.crowds.contains(&acquire.owner)
            || self.keeps(op, acquire)
            || self.seen(op, acquire) > 0
    }

    /// Whether others may have been told of a lease that the operation has lost before it looked.
    fn has_lost(&self, op: &Op) -> bool {
        match &op.ask {
            Ask::Acquire(acquire) => {
                acquire.waits && (self.seen(op, acquire) > 0 || self.may_be_given_back(op, acquire))
            }
            _ => false,
        }
    }

    /// Whether a waiter may have lost a lease before it looked, without any operation having seen
    /// that.
    fn may_lose(&self, op: &Op, acquire: &Acquire) -> bool {
        is_long(op, acquire)
            || Self::is_beside(op, &self.revoked)
            || self.may_be_given_back(op, acquire)
    }

    /// Whether a waiter may have entered its owner's lease, and another have given back that hold
    /// before it looked.
    fn may_be_given_back(&self, op: &Op, acquire: &Acquire) -> bool {
        let is_own =
            |&(owner, time): &(u64, _)| owner == acquire.owner && Self::is_beside(op, &[time]);
        acquire.reentrant && self.given_back.iter().any(is_own)
    }

    /// How many leases of which it matters a waiter may have been granted, and have lost before it
    /// looked, beside that of its answer.
    fn lost(&self, op: &Op, acquire: &Acquire) -> usize {
        let seen = self.seen(op, acquire);
        let refuses = Self::is_beside(op, &self.refused);
        // A lease that no operation has seen matters for its place among those that were seen.
        let unseen = seen > 0
            || refuses
            || self.keeps(op, acquire)
            || self.sees_waiter(op)
            || self.may_be_given_back(op, acquire);
        let unseen = if unseen && self.may_lose(op, acquire) {
            // Before a list or a refusal showed that it waits, and after that.
            let again = (refuses || self.sees_waiter(op))
                && op.hi.saturating_sub(op.lo) >= 2 * shortest(acquire);
            1 + usize::from(again)
        } else {
            0
        };
        (seen + unseen).min(MOST_LOST)
    }
}

/// A waiter would have to be held up as often to lose more leases than that.
const MOST_LOST: usize = 2;

/// Whether a lease may have come and gone by time during an acquisition.
fn is_long(op: &Op, acquire: &Acquire) -> bool {
    op.hi.saturating_sub(op.lo) >= shortest(acquire)
}

/// How long its lease lasts at least. One that the manager renews ends at its limit, also if its
/// TTL is longer.
fn shortest(acquire: &Acquire) -> u64 {
    match acquire.limit {
        0 => acquire.ttl,
        limit => limit.min(acquire.ttl),
    }
}

/// The token that an acquisition was granted, and its owner.
fn granted_to(op: &Op) -> Option<(u64, u64)> {
    match &op.ask {
        Ask::Acquire(acquire) => Some((op.granted()?, acquire.owner)),
        _ => None,
    }
}

/// Owners for which several processes have acquired.
fn crowds(ops: &[Op]) -> BTreeSet<u64> {
    let mut processes: BTreeMap<u64, BTreeSet<usize>> = BTreeMap::new();
    for op in ops {
        if let Ask::Acquire(acquire) = &op.ask {
            let of_owner = processes.entry(acquire.owner).or_default();
            of_owner.insert(op.process);
        }
    }
    processes.retain(|_, of_owner| of_owner.len() > 1);
    processes.into_keys().collect()
}

/// The latest reading of the clock at which the operation may have happened.
fn latest_time(op: &Op) -> u64 {
    match op.answer {
        Answer::Lost => u64::MAX,
        _ => op.hi,
    }
}

/// A step of the operation that has to happen, if its answer was heard.
fn must(op: &Op, event: Event) -> Step {
    let unheard = op.is_unheard();
    Step {
        event,
        need: if unheard { Need::MayEver } else { Need::Must },
        call: op.call,
        ret: if unheard { FOREVER } else { op.ret },
        lo: op.lo,
        hi: latest_time(op),
    }
}

/// What has to happen, or may, for the operation to be answered so.
fn steps_of(op: &Op, others: &Unheard) -> Vec<Step> {
    let lease = || op.ask.lease().expect("the answer is about a lease");
    let event = match (op.ask, &op.answer) {
        (Ask::Acquire(acquire), _) if acquire.waits => return waiter(op, &acquire, others),
        (Ask::Acquire(acquire), answer) => match (answer, acquire.session) {
            (&Answer::Held(blocker), _) => Event::Refuse(acquire, blocker),
            (&Answer::Delayed { remaining }, _) => {
                Event::Delayed(op.lo + remaining, op.hi.saturating_add(remaining))
            }
            (Answer::SessionOver, Some(session)) => Event::SessionOver(session),
            (Answer::Lost, _) if !others.matters(op, &acquire) => return vec![],
            _ => Event::Grant(grant_of(op, &acquire)),
        },
        (Ask::Upgrade(asked), _) => return upgrade(op, asked),
        (Ask::Drop(guard), _) => Event::Drop(guard),
        (Ask::Detach(guard), _) => Event::Detach(guard),
        (Ask::Holder | Ask::Revoke, Answer::Over) => Event::Free,
        (Ask::KeepAlive { session, .. } | Ask::Close { session }, Answer::Over) => {
            Event::SessionOver(session)
        }
        (_, Answer::Over) => Event::Over(lease().0, lease().1),
        (_, Answer::NeverGranted) => Event::NeverGranted(lease().0),
        (Ask::Downgrade(guard), Answer::Done) => Event::Downgrade(guard),
        (Ask::Renew { token, ttl, by }, _) => Event::Renew(token, by, renewal(op, ttl)),
        (Ask::Release { token, by }, Answer::Done | Answer::Lost) => Event::Release(token, by),
        (Ask::Validate { .. } | Ask::Holder, &Answer::Found(seen)) => Event::Found(seen),
        (Ask::Everyone(_), Answer::Everyone(all)) => Event::Everyone(Box::new(all.clone())),
        (Ask::Revoke, &Answer::Found(seen)) => Event::Revoke(seen),
        (Ask::Open { session, ttl }, Answer::Renewed(_)) => Event::Open(session, renewal(op, ttl)),
        (Ask::KeepAlive { session, ttl }, Answer::Renewed(_)) => {
            Event::KeepAlive(session, renewal(op, ttl))
        }
        (Ask::Close { session }, Answer::Done) => Event::Close(session),
        (ask, answer) => panic!("{ask} is never answered by {answer}"),
    };
    vec![must(op, event)]
}

fn renewal(op: &Op, ttl: u64) -> Renewal {
    let (end, latest) = after((op.lo, latest_time(op)), ttl);
    let told = match op.answer {
        Answer::Renewed(deadline) => Some(deadline),
        _ => None,
    };
    Renewal { end, latest, told }
}

/// What the acquisition is granted, if it is.
fn grant_of(op: &Op, acquire: &Acquire) -> Grant {
    let Renewal { end, latest, .. } = renewal(op, acquire.ttl);
    let (token, least, most) = match op.answer {
        Answer::Granted { token, least, most } => (Some(token), least, most),
        _ => (None, 0, u64::MAX),
    };
    Grant {
        id: op.id,
        request: *acquire,
        unheard: false,
        unsure: op.is_unheard(),
        heard: if acquire.waits {
            (op.ret, op.hi)
        } else {
            (0, 0)
        },
        whole: if acquire.one_of_many { op.ret } else { 0 },
        delay: acquire.lock_delay,
        kept_until: match acquire.min_hold {
            0 => (0, 0),
            length => after((op.lo, op.hi), length),
        },
        cap: match acquire.limit {
            0 => NEVER,
            length => after((op.lo, op.hi), length),
        },
        end,
        latest,
        token,
        least,
        most,
    }
}

/// The steps of an acquisition that waits.
fn waiter(op: &Op, acquire: &Acquire, others: &Unheard) -> Vec<Step> {
    let (answer, step) = (&op.answer, |event| must(op, event));
    let matters = others.matters(op, acquire);
    let grant = grant_of(op, acquire);
    // No caller has had it: it has no delays, and is not renewed. But it ends at its limit.
    let vain = Grant {
        delay: 0,
        kept_until: (0, 0),
        cap: NEVER,
        end: grant.end.min(grant.cap.0),
        latest: match grant.cap {
            NEVER => grant.latest,
            (_, till) => till,
        },
        token: None,
        least: 0,
        most: u64::MAX,
        ..grant.clone()
    };
    let lost = Event::Grant(Grant {
        unheard: true,
        ..vain.clone()
    });
    let grant = Event::Grant(grant);
    let mut arrive = step(Event::Arrive(op.id, acquire.owner));
    let need = if op.is_unheard() {
        Need::MayEver
    } else {
        Need::May
    };
    let may = |event| Step {
        need,
        ..step(event)
    };
    let rounds = others.lost(op, acquire);
    let again = Event::Again(op.id, acquire.owner);
    // Which permit is over before it must be is a choice; and a key may be delayed after a lease
    // that is over.
    let permit = matches!(acquire.mode, Mode::Permit { .. });
    let expires = is_long(op, acquire) && (permit || others.keeps(op, acquire));
    let expire = |times| (0..times).map(|_| may(Event::Expire(op.id)));
    let before = (0..rounds).flat_map(|_| [may(lost.clone()), may(again.clone())]);
    let before = before.chain(expire(if expires { rounds } else { 0 }));
    // Where it stands matters only if that was seen: its arrival has no known place otherwise.
    let rejoins = acquire.one_of_many && is_long(op, acquire) && others.sees_waiter(op);
    let rejoin = || Step {
        lo: op.lo + acquire.ttl,
        ..may(Event::Rejoin(op.id, acquire.owner))
    };
    let before = before.chain(rejoins.then(rejoin));
    if let Some(queued) = op.queued {
        arrive.need = Need::Must;
        let came_again = rounds == 0 && others.may_lose(op, acquire) && *answer != Answer::GaveUp;
        if !came_again {
            arrive.ret = queued;
        }
    }
    let shares = !matches!(acquire.mode, Mode::Exclusive | Mode::Permit { .. });
    let fail = acquire.session.map(|session| Event::Fail(op.id, session));
    match answer {
        Answer::GaveUp => {
            let mut leave = step(Event::Leave(op.id));
            // Its session may have ended before it went away, and so may a lease of its own.
            let fail = fail.map(may);
            let early = is_long(op, acquire) || shares;
            if let Some((at, clock)) = op.dropped {
                arrive.ret = arrive.ret.min(at);
                if matters || rounds > 0 || !early {
                    (leave.call, leave.lo) = (at, clock);
                }
            }
            if !matters && rounds == 0 {
                // It is not known when it was in the queue, and it need not have been there at any
                // one point: if no lease is shared, a refusal is always due to a lease.
                let seen = others.sharing || others.sees_waiter(op);
                let nowhere = op.queued.is_none() && !seen;
                if nowhere {
                    return vec![];
                }
                let stays = [arrive, leave].into_iter().chain(fail);
                return stays.chain(rejoins.then(rejoin)).collect();
            }
            let mut steps = vec![arrive, may(Event::Grant(vain)), leave];
            steps.extend(before.chain(fail));
            if expires {
                steps.extend(expire(1));
            }
            steps
        }
        Answer::Deadlock => vec![arrive, step(Event::Barred(op.id, *acquire))],
        Answer::SessionOver => {
            let fail = step(fail.expect("it was told of its session's end"));
            // It may have had a lease that ended with the session. Unless that excluded others,
            // they went on meanwhile.
            let granted = shares.then(|| may(Event::Grant(vain)));
            let steps = [arrive, fail].into_iter();
            steps.chain(granted).chain(before).collect()
        }
        _ => {
            let answered = [arrive, step(grant)];
            answered.into_iter().chain(before).collect()
        }
    }
}

fn upgrade(op: &Op, asked: Upgrade) -> Vec<Step> {
    let (guard, mode) = (asked.guard, both(asked.from, asked.to));
    let mut rise = must(op, Event::Rise(op.id, guard.token, mode));
    let stay = must(op, Event::Stay(op.id));
    match op.answer {
        Answer::Granted { .. } => {
            // The owner and the options remain those of the lease.
            let mut grant = grant_of(op, &Acquire::exclusive(0, asked.ttl));
            grant.request.mode = mode;
            vec![rise, must(op, Event::Upgrade(guard, asked.from, grant))]
        }
        Answer::Deadlock => vec![must(op, Event::Deadlock(guard.token, mode))],
        Answer::Lapsed => {
            if !op.cut {
                rise.need = Need::May;
            }
            vec![rise, must(op, Event::Outgrown(guard)), stay]
        }
        _ => vec![rise, stay],
    }
}
