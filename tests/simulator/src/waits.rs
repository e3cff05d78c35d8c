//! The specification of requests: which of them may be granted, refused or wounded.
//!
//! One call can answer many waiters. The specification does not predict these answers. It looks for
//! an order in which each of them is allowed, and after which nothing is left to do: no waiter can
//! be granted, no cycle is left, and no wait is against the rule of prevention.

use std::collections::BTreeSet;

use tenure::{AcquireError, FencingToken, Mode, Prevention, Remedy};

use super::layout::{KEYS, Target};
use super::script::{Caller, Options};
use super::sets::GATHERER;
use super::spec::{Doubt, Kind, Lock, Member, Spec};
use tenure_test_support::lock_modes::{both, covers, may_be_beside};

#[derive(Clone, Copy, Debug)]
pub(crate) struct Request {
    /// Becomes the id of its hold, and of its lock if that is new. Ids rise in the order of
    /// arrival.
    pub(crate) id: u64,
    pub(crate) caller: Caller,
    pub(crate) target: Target,
    pub(crate) owner: u64,
    pub(crate) group: Option<u64>,
    pub(crate) mode: Mode,
    pub(crate) ttl: u64,
    pub(crate) options: Options,
    /// The lock and the hold that it upgrades.
    pub(crate) upgrades: Option<(u64, u64)>,
    pub(crate) may_wait: bool,
    /// Whether it goes ahead of earlier waiters. `None` if the subject may choose.
    pub(crate) passes: Option<bool>,
    /// The number of its transaction's locks, if that may change its place among a key's waiters.
    pub(crate) weight: Option<usize>,
    /// The caller's node may be unable to confirm its other locks.
    pub(crate) may_be_unconfirmed: bool,
    /// After the last call it lacked only a slot.
    pub(crate) is_in_line: bool,
    /// It waits in vain, and has to be refused by that tick.
    pub(crate) due: Option<u64>,
}

/// An answer, without the details that differ between subjects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Answer {
    Granted(u64),
    Done,
    /// Go elsewhere, or try again.
    Unconfirmed,
    Over,
    Held(u64),
    Delayed,
    Full,
    QueueFull,
    Deadlock,
    TooYoung,
    Aborted,
    Invalid,
}

/// An error that says what to do next.
pub(crate) trait Refusal {
    fn remedy(&self) -> Remedy;
}

macro_rules! refusals {
    ($($error:ident)*) => { $(
        impl Refusal for tenure::$error {
            fn remedy(&self) -> Remedy {
                Self::remedy(self)
            }
        }
    )* };
}
refusals!(AcquireError ReleaseError RenewError SessionError TransactionError ValidateError);

impl Answer {
    pub(crate) fn of<T>(result: Result<T, impl Refusal>) -> Self {
        match result.map_err(|error| error.remedy()) {
            Ok(_) => Self::Done,
            Err(Remedy::Elsewhere | Remedy::Retry) => Self::Unconfirmed,
            Err(Remedy::Over) => Self::Over,
            Err(_) => Self::Invalid,
        }
    }

    pub(crate) fn of_grant(result: Result<FencingToken, AcquireError>) -> Self {
        match result {
            Ok(token) => Self::Granted(token.get()),
            Err(AcquireError::Held { token, .. }) => Self::Held(token.get()),
            Err(AcquireError::Delayed { .. }) => Self::Delayed,
            Err(AcquireError::CapacityExceeded { .. } | AcquireError::ShardFull { .. }) => {
                Self::Full
            }
            Err(AcquireError::QueueFull { .. }) => Self::QueueFull,
            Err(AcquireError::Deadlock { .. }) => Self::Deadlock,
            Err(AcquireError::TooYoung { .. }) => Self::TooYoung,
            Err(AcquireError::Aborted { .. }) => Self::Aborted,
            Err(AcquireError::Prepared | AcquireError::AcrossShards) => Self::Invalid,
            Err(error) => Self::of::<()>(Err(error)),
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Event {
    Answered(Caller, Answer),
    /// A transaction has lost a lock, and was told nothing.
    Wounded(u64),
}

/// Which waits count, where the subject may choose.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Waits {
    Certain,
    Possible,
}

impl Request {
    pub(crate) fn excludes(&self, cover: u16, mode: Mode) -> bool {
        self.target.cover() & cover != 0 && !may_be_beside(self.mode, mode)
    }

    /// Whether it may come before an earlier waiter of its key, which has fewer locks.
    fn may_pass(&self, other: &Self) -> bool {
        let is_lighter =
            |locks| self.weight > Some(locks) && (locks == 0 || other.mode == Mode::Exclusive);
        other.id < self.id && other.weight.is_some_and(is_lighter)
    }
}

impl Spec {
    /// A request for a new plain lock that does not wait.
    pub(crate) fn new_request(
        &mut self,
        caller: Caller,
        target: Target,
        mode: Mode,
        ttl: u64,
    ) -> Request {
        Request {
            id: self.next_id(),
            caller,
            target,
            owner: 0,
            group: None,
            mode,
            ttl,
            options: Options::default(),
            upgrades: None,
            may_wait: false,
            passes: Some(false),
            weight: None,
            may_be_unconfirmed: false,
            is_in_line: false,
            due: None,
        }
    }

    /// The locks that a reentrant request may enter.
    pub(crate) fn enterable(&self, request: &Request) -> impl Iterator<Item = &Lock> {
        let is_own = |lock: &&Lock| {
            request.options.is_reentrant
                && (lock.target, lock.owner, lock.group)
                    == (request.target, request.owner, request.group)
        };
        self.locks
            .iter()
            .filter(is_own)
            .filter(|lock| covers(lock.mode(), request.mode))
    }

    /// Adds a hold to the lock with that token.
    fn enter(&mut self, request: &Request, token: u64) -> Option<()> {
        let (id, hold) = (
            self.enterable(request).find(|lock| lock.token == token)?.id,
            self.hold(request),
        );
        for lock in self.pieces(id) {
            lock.holds.push(hold);
            lock.is_automatic |= request.options.max_hold > 0;
        }
        Some(())
    }

    /// Whether a reentrant request is kept out by a lease of its own owner that it can't enter.
    fn is_barred(&self, request: &Request) -> bool {
        request.options.is_reentrant
            && self
                .holders_against(request)
                .iter()
                .any(|lock| lock.owner == request.owner)
    }

    pub(crate) fn request(&self, caller: Caller) -> Option<&Request> {
        self.requests
            .iter()
            .find(|request| request.caller == caller)
    }

    pub(crate) fn withdraw(&mut self, caller: Caller) -> Option<Request> {
        self.requests
            .extract_if(.., |request| request.caller == caller)
            .next()
    }

    pub(crate) fn transaction(&self, group: Option<u64>) -> Option<u64> {
        group.filter(|group| self.groups[group].kind == Kind::Transaction)
    }

    /// Whether the request is that of the lock's holder.
    pub(crate) fn holds(&self, request: &Request, lock: &Lock) -> bool {
        request.upgrades.is_some_and(|(id, _)| id == lock.id)
            || self.keeps_locks(request) && lock.group == request.group
    }

    /// Whether the end of a lock waits for the request. A transaction does not renew a lock that it
    /// has given up, but the node may still take that for one of its locks.
    pub(crate) fn keeps(&self, request: &Request, lock: &Lock, waits: Waits) -> bool {
        self.holds(request, lock) && (waits == Waits::Possible || lock.given_up_on.is_none())
    }

    /// Whether the locks of its group last as long as the request waits.
    fn keeps_locks(&self, request: &Request) -> bool {
        self.transaction(request.group).is_some() || request.caller == GATHERER
    }

    /// The locks that exclude a request (I1).
    pub(crate) fn holders_against(&self, request: &Request) -> Vec<&Lock> {
        let others = self
            .locks
            .iter()
            .filter(|lock| lock.cover & request.target.cover() != 0 && !self.holds(request, lock));
        let count = others.clone().count();
        let is_reached = |mode| matches!(mode, Mode::Permit { of } if count >= of as usize);
        let is_full = is_reached(request.mode)
            || !self.is_of_replica && others.clone().any(|lock| is_reached(lock.mode()));
        others
            .filter(|lock| is_full || request.excludes(lock.cover, lock.mode()))
            .collect()
    }

    /// The requests that come first (I7). The waiters of a key take turns, after its upgrades, but
    /// transactions may pass each other. In a space, only those count that exclude it.
    pub(crate) fn waiters_before(&self, request: &Request, waits: Waits) -> Vec<&Request> {
        let is_before = |other: &&Request| match request.target {
            _ if other.id == request.id || request.passes.unwrap_or(waits == Waits::Certain) => {
                false
            }
            Target::Key(_) => {
                let is_ahead = match waits {
                    Waits::Certain => other.id < request.id && !request.may_pass(other),
                    // An exclusive request is kept out by all that keeps out the other.
                    Waits::Possible => {
                        other.id < request.id
                            || other.may_pass(request) && request.mode != Mode::Exclusive
                    }
                };
                other.target == request.target && (other.upgrades.is_some() || is_ahead)
            }
            Target::Range(..) => {
                other.id < request.id && request.excludes(other.target.cover(), other.mode)
            }
        };
        self.requests
            .iter()
            .filter(|other| other.may_wait)
            .filter(is_before)
            .collect()
    }

    pub(crate) fn may_pass_a_waiter(&self, request: &Request) -> bool {
        self.waiters_of(request.target)
            .any(|other| request.may_pass(other))
    }

    /// Whether a request may have to wait.
    pub(crate) fn is_kept_out(&self, request: &Request) -> bool {
        self.is_blocked(request, Waits::Possible) || self.is_delayed(request, Waits::Possible)
    }

    fn is_blocked(&self, request: &Request, waits: Waits) -> bool {
        !self.holders_against(request).is_empty() || !self.waiters_before(request, waits).is_empty()
    }

    fn is_delayed(&self, request: &Request, waits: Waits) -> bool {
        let Target::Key(key) = request.target else {
            return false;
        };
        let delay = self.delays[key];
        self.now
            < if waits == Waits::Certain {
                delay.earliest
            } else {
                delay.latest
            }
    }

    /// Whether the shard is at its limit. The subject may or may not count delays and divided
    /// ranges.
    pub(crate) fn is_full(&self, request: &Request, waits: Waits) -> bool {
        let shard = self.units_of(request.target)[0].shard;
        let locks = self
            .locks
            .iter()
            .filter(|lock| self.units[lock.unit].shard == shard);
        let locks = locks.filter(|lock| {
            waits == Waits::Possible
                || lock.target.is_key()
                || self.units_of(lock.target).len() == 1
        });
        let is_delayed = |&key: &usize| {
            waits == Waits::Possible
                && self.units[key / 2].shard == shard
                && self.delays[key].latest > self.now
        };
        let used = || {
            locks.map(|lock| lock.id).collect::<BTreeSet<_>>().len()
                + (0..KEYS).filter(is_delayed).count()
                + if waits == Waits::Possible {
                    self.ended
                } else {
                    0
                }
        };
        self.setting.max_leases.is_some_and(|limit| used() >= limit)
    }

    /// Whether a request waits for itself, through requests that `counts` accepts.
    fn is_in_cycle(
        &self,
        start: &Request,
        waits: Waits,
        counts: impl Fn(&Request) -> bool,
    ) -> bool {
        let leads = |other: &Request, lock: &Lock| self.keeps(other, lock, waits);
        self.is_in_cycle_by(start, waits, counts, leads)
    }

    /// The same if the cycle needs the rule that a lock which `has_left` its guard also waits for
    /// the other transactions of its owner.
    fn is_in_cycle_of_owners(
        &self,
        start: &Request,
        counts: impl Fn(&Request) -> bool,
        has_left: impl Fn(&Lock) -> bool,
    ) -> bool {
        let joins = |other: &Request, lock: &Lock| {
            let groups = self
                .transaction(other.group)
                .zip(self.transaction(lock.group));
            groups.is_some_and(|(one, another)| one != another)
                && other.owner == lock.owner
                && has_left(lock)
        };
        let leads = |other: &Request, lock: &Lock| self.holds(other, lock) || joins(other, lock);
        let is_in_cycle =
            |request: &Request| self.is_in_cycle_by(request, Waits::Possible, &counts, leads);
        let members = || self.requests.iter().filter(|other| is_in_cycle(other));
        let needs_rule = |from: &Request| {
            let mut locks = self.holders_against(from).into_iter();
            locks.any(|lock| lock.owner != from.owner && members().any(|other| joins(other, lock)))
        };
        self.setting.prevention.is_none() && is_in_cycle(start) && members().any(needs_rule)
    }

    /// `leads` says whether the end of a lock waits for a request.
    fn is_in_cycle_by(
        &self,
        start: &Request,
        waits: Waits,
        counts: impl Fn(&Request) -> bool,
        leads: impl Fn(&Request, &Lock) -> bool,
    ) -> bool {
        let (mut next, mut seen) = (vec![start], BTreeSet::new());
        while let Some(from) = next.pop() {
            let mut holders = self.holders_against(from);
            // Any holder of a permit may give it back.
            holders
                .retain(|lock| waits == Waits::Possible || from.excludes(lock.cover, lock.mode()));
            let of_holders = self
                .requests
                .iter()
                .filter(|other| holders.iter().any(|lock| leads(other, lock)));
            let blockers = of_holders.chain(self.waiters_before(from, waits));
            next.extend(
                blockers.filter(|other| other.may_wait && counts(other) && seen.insert(other.id)),
            );
        }
        seen.contains(&start.id)
    }

    /// Whether a request is in a cycle whose victim depends on where the shards are.
    pub(crate) fn is_in_unspecified_cycle(&self, start: &Request) -> bool {
        let node = |request: &Request| self.units_of(request.target)[0].node;
        let is_foreign = |other: &Request| {
            node(other) != node(start)
                || !self.setting.has_ages
                || matches!(other.mode, Mode::Permit { .. })
        };
        let is_in_cycle = |request: &Request| self.is_in_cycle(request, Waits::Possible, |_| true);
        is_in_cycle(start)
            && self
                .requests
                .iter()
                .any(|other| is_foreign(other) && is_in_cycle(other))
            || self.is_in_cycle_of_owners(start, |_| true, |_| true)
    }

    /// Adds a request. In a space it has to pass the waiters if one in its way waits for a lock of
    /// the same transaction. It may if any waiter there does, or if it is in a cycle.
    pub(crate) fn ask(&mut self, mut request: Request) {
        if !request.target.is_key() {
            let is_stuck = |other: &&Request| {
                self.holders_against(other)
                    .iter()
                    .any(|lock| self.holds(&request, lock))
            };
            let stuck: Vec<_> = self
                .requests
                .iter()
                .filter(|other| !other.target.is_key())
                .filter(is_stuck)
                .collect();
            let has_to = stuck
                .iter()
                .any(|other| request.excludes(other.target.cover(), other.mode));
            request.passes = (has_to || stuck.is_empty()).then_some(has_to);
        } else if let Some(group) = self.transaction(request.group)
            && request.may_wait
            && request.upgrades.is_none()
        {
            let group = &self.groups[&group];
            let is_ruled = self.setting.prevention.is_some() && group.age.is_some();
            request.weight = (!is_ruled).then_some(group.members.len());
        }
        self.requests.push(request);
        self.allow_passing_in_cycles();
    }

    /// A request in a space may pass the waiters if it is in a cycle, also in one that leads from a
    /// moved lock to another transaction of its owner.
    pub(crate) fn allow_passing_in_cycles(&mut self) {
        for at in 0..self.requests.len() {
            let other = &self.requests[at];
            if !other.target.is_key()
                && other.passes == Some(false)
                && (self.is_in_cycle(other, Waits::Possible, |_| true)
                    || self.is_in_cycle_of_owners(other, |_| true, |lock| lock.has_moved))
            {
                self.requests[at].passes = None;
            }
        }
    }

    /// The transactions that a request waits for, although the rule of prevention forbids it.
    fn forbidden(&self, request: &Request, waits: Waits) -> Vec<u64> {
        let age = |group: u64| self.groups[&group].age;
        let (Some(rule), Some(own)) = (self.setting.prevention, request.group.and_then(age)) else {
            return vec![];
        };
        let before = self.waiters_before(request, waits);
        let mut holders = self.holders_against(request);
        if waits == Waits::Certain {
            holders.retain(|lock| !lock.doubt.may_end);
        } else if request.target.is_key() {
            // It also waits for the holders that keep out the waiters before it.
            holders.extend(before.iter().flat_map(|other| self.holders_against(other)));
            // A waiter for a permit may count all holders, even if it lacks only its turn or a
            // slot.
            if before
                .iter()
                .chain([&request])
                .any(|waiter| matches!(waiter.mode, Mode::Permit { .. }))
            {
                holders.extend(
                    self.locks
                        .iter()
                        .filter(|lock| lock.target == request.target),
                );
            }
        }
        let groups = holders
            .iter()
            .map(|lock| lock.group)
            .chain(before.iter().map(|other| other.group));
        let is_forbidden = |&group: &u64| {
            let other = &self.groups[&group];
            (waits == Waits::Possible || !other.has_ended || other.is_detached)
                && other.age.is_some_and(|age| {
                    if rule == Prevention::WaitDie {
                        own > age
                    } else {
                        own < age && !other.is_prepared
                    }
                })
        };
        groups.flatten().filter(is_forbidden).collect()
    }

    pub(crate) fn may_be_wounded(&self, group: u64) -> bool {
        let wounds = |request: &Request| {
            request.may_wait && self.forbidden(request, Waits::Possible).contains(&group)
        };
        self.setting.prevention == Some(Prevention::WoundWait) && self.requests.iter().any(wounds)
    }

    /// Whether a waiter for a permit may wound any of several transactions. It stops when enough
    /// permits are free.
    pub(crate) fn may_choose_a_wound(&self) -> bool {
        self.setting.prevention == Some(Prevention::WoundWait)
            && self.requests.iter().any(|request| {
                request.may_wait
                    && matches!(request.mode, Mode::Permit { .. })
                    && self.is_kept_out(request)
                    && self
                        .forbidden(request, Waits::Possible)
                        .windows(2)
                        .any(|pair| pair[0] != pair[1])
            })
    }

    /// A wound ends the locks on one node at once. The others may follow.
    fn wound(&mut self, group: u64) {
        self.group(group).is_aborted = true;
        self.locks_of(group)
            .for_each(|lock| lock.doubt.may_end = true);
        self.end(None, |lock| lock.group == Some(group) && lock.is_missing);
    }

    /// Grants a request, if it is its turn and its token is above all earlier ones of what it
    /// covers (I2).
    pub(crate) fn grant(&mut self, request: &Request, token: u64) -> Option<()> {
        if self.enterable(request).next().is_some() {
            return self.enter(request, token);
        }
        let is_full = request.upgrades.is_none()
            && (self.is_full(request, Waits::Certain) || self.passes_line(request));
        let is_kept_out =
            self.is_blocked(request, Waits::Certain) || self.is_delayed(request, Waits::Certain);
        (self.is_served(request.target) && !is_full && !is_kept_out).then_some(())?;
        for point in request.target.points() {
            (token > std::mem::replace(&mut self.highest[point], token)).then_some(())?;
        }
        let (hold, target) = (self.hold(request), request.target);
        let id = request.upgrades.map_or(request.id, |(id, _)| id);
        if let Some((_, upgraded)) = request.upgrades {
            self.lock(id)?;
            let now = self.now;
            for lock in self.pieces(id) {
                lock.revive(upgraded, now);
                let mode = both(lock.mode(), request.mode);
                let own = lock.holds.iter_mut().find(|hold| hold.id == upgraded)?;
                own.mode = mode;
                own.extend(hold.deadline);
                (lock.token, lock.is_missing) = (token, false);
            }
        } else {
            let renews = |group| self.groups[&group].until > self.now;
            let is_automatic = self
                .transaction(request.group)
                .map_or(request.options.max_hold > 0, renews);
            for unit in target.units(self.setting.routing) {
                let is_divided = self.units_of(target).len() > 1;
                self.locks.push(Lock {
                    id,
                    target,
                    unit,
                    cover: target.cover()
                        & if is_divided {
                            3 << (KEYS + 2 * unit)
                        } else {
                            !0
                        },
                    owner: request.owner,
                    group: request.group,
                    token,
                    holds: vec![hold],
                    lapsed: vec![],
                    delayed_until: 0,
                    is_automatic,
                    has_moved: false,
                    given_up_on: None,
                    known_until: u64::MAX,
                    doubt: Doubt {
                        renewal: request.group.map_or(0, |group| self.groups[&group].renewal),
                        ..Doubt::default()
                    },
                    is_missing: false,
                    may_outlast: 0,
                });
            }
        }
        if let Some(group) = request.group {
            let member = Member {
                id,
                target,
                mode: request.mode,
                is_lost: false,
            };
            let members = &mut self.group(group).members;
            match members.iter_mut().find(|old| old.id == id) {
                Some(old) => {
                    *old = Member {
                        is_lost: old.is_lost,
                        ..member
                    }
                }
                None => members.push(member),
            }
        }
        Some(())
    }

    /// Whether the lease that a request upgrades is over, or the group that it is for.
    fn has_lapsed(&self, request: &Request) -> bool {
        let is_gone = |(id, hold)| {
            self.lock(id)
                .is_none_or(|lock| lock.holds.iter().all(|other| other.id != hold))
        };
        request.upgrades.is_some_and(is_gone)
            || request.group.is_some_and(|group| self.is_over(group))
    }

    /// Whether the transaction of this request may be the one that gives way. Among those with ages
    /// it is the youngest.
    fn may_be_victim(&self, request: &Request) -> bool {
        let age = |request: &Request| request.group.and_then(|group| self.groups[&group].age);
        let is_older = |other: &Request| {
            age(other)
                .zip(age(request))
                .is_none_or(|(other, own)| other <= own)
        };
        let mut all = self.clone();
        let goes_on = |other: &&Request| {
            other
                .group
                .is_none_or(|group| self.groups.contains_key(&group))
        };
        all.requests.extend(self.stranded.iter().filter(goes_on));
        all.is_in_cycle(request, Waits::Possible, is_older)
            && all.stuck(Waits::Possible, |_| true).contains(&request.id)
            || all.is_in_cycle_of_owners(request, is_older, |lock| lock.has_moved)
    }

    fn waiters_of(&self, target: Target) -> impl Iterator<Item = &Request> {
        self.requests.iter().filter(move |other| {
            other.target == target || !other.target.is_key() && !target.is_key()
        })
    }

    /// The state after an event, if that is allowed now.
    fn after(&self, event: Event) -> Option<Self> {
        let mut next = self.clone();
        let (caller, answer) = match event {
            Event::Answered(caller, answer) => (caller, answer),
            Event::Wounded(group) => {
                next.wound(group);
                return self.may_be_wounded(group).then_some(next);
            }
        };
        let request = &next.withdraw(caller)?;
        let is_allowed = match answer {
            Answer::Granted(token) => {
                let is_over =
                    |group| self.groups[&group].kind == Kind::Session && self.is_over(group);
                !request.group.is_some_and(is_over) && next.grant(request, token).is_some()
            }
            Answer::Held(_) | Answer::Delayed | Answer::Full
                if self.enterable(request).next().is_some() =>
            {
                false
            }
            Answer::Held(token) => {
                !request.may_wait
                    && self.is_kept_out(request)
                    && self.locks.iter().any(|lock| lock.token == token)
            }
            Answer::Delayed => !request.may_wait && self.is_delayed(request, Waits::Possible),
            Answer::Full => self.is_full(request, Waits::Possible) && !self.waits_for_slot(request),
            Answer::QueueFull => self
                .setting
                .max_waiters_per_key
                .is_some_and(|limit| self.waiters_of(request.target).count() > limit),
            Answer::Deadlock if caller == GATHERER => false,
            Answer::Deadlock => self.may_be_victim(request) || self.is_barred(request),
            Answer::TooYoung => {
                self.setting.prevention == Some(Prevention::WaitDie)
                    && !self.forbidden(request, Waits::Possible).is_empty()
            }
            Answer::Aborted => {
                let group = request.group?;
                // It may have been granted its lock, and so have come into the way of an older one.
                let mut granted = next.clone();
                next.wound(group);
                self.groups[&group].is_aborted
                    || self.may_be_wounded(group)
                    || granted.grant(request, u64::MAX).is_some() && granted.may_be_wounded(group)
            }
            Answer::Over => self.has_lapsed(request),
            Answer::Unconfirmed => request.may_be_unconfirmed,
            Answer::Invalid => !self.is_in_one_epoch(request.target),
            Answer::Done => false,
        };
        is_allowed.then_some(next)
    }

    /// Returns the state after all events, in some order that allows them.
    pub(crate) fn explain(&self, events: &[Event]) -> Option<Self> {
        let after = |at: usize| {
            let (next, rest) = (
                self.after(events[at])?,
                [&events[..at], &events[at + 1..]].concat(),
            );
            if rest.is_empty() {
                Some(next)
            } else {
                next.explain(&rest)
            }
        };
        (0..events.len()).find_map(after)
    }

    /// Checks that no waiter should have had an answer (I7, I8).
    pub(crate) fn assert_all_answered(&self) {
        for request in self
            .requests
            .iter()
            .filter(|request| self.is_served(request.target))
        {
            if let Some(fault) = self.fault_of(request) {
                panic!("a request waits {fault}: {request:?}");
            }
        }
    }

    /// Why a request should not be waiting.
    pub(crate) fn fault_of(&self, request: &Request) -> Option<&'static str> {
        let node = |request: &Request| self.units_of(request.target)[0].node;
        let is_seen = |other: &Request| {
            if self.keeps_locks(other) {
                self.keeps_locks(request)
                    && node(other) == node(request)
                    && self.is_served(other.target)
            } else {
                other.upgrades.is_some()
                    && request.upgrades.is_some()
                    && other.target == request.target
            }
        };
        let is_lease = matches!(request.caller, Caller::Lease(_));
        let queued = self
            .waiters_of(request.target)
            .filter(|other| other.upgrades.is_none() && other.target.is_key());
        let fault = if !self.is_kept_out(request) && !self.lacks_only_a_slot(request)
            || self.enterable(request).next().is_some()
        {
            "for nothing"
        } else if is_seen(request) && self.is_in_cycle(request, Waits::Certain, is_seen) {
            "in a cycle"
        } else if self.is_barred(request)
            && self
                .waiters_of(request.target)
                .all(|other| other.upgrades.is_none())
        {
            "for its own lease"
        } else if !self.forbidden(request, Waits::Certain).is_empty() {
            "against the rule of prevention"
        } else if is_lease
            && request
                .group
                .is_none_or(|group| self.groups[&group].renewal == 0)
            && self.has_lapsed(request)
        {
            "after the end of its lease or session"
        } else if self
            .setting
            .max_waiters_per_key
            .is_some_and(|limit| queued.count() > limit)
        {
            "in a full queue"
        } else {
            return None;
        };
        Some(fault)
    }
}
