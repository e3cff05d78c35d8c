//! What transactions may do, written for clarity.
//!
//! One call can answer many waiters, and wound transactions that don't wait. The specification does not predict these
//! *events*. It looks for an order in which each of them is allowed, and after which nothing is left to do: no waiter
//! can be granted, no cycle is left, and no wait is against the rule of prevention.

use std::collections::BTreeSet;

use tenure::{AcquireError, Cycle, Key, Mode, OwnerId, Prevention, Victim};

use super::lock_modes::may_be_beside;
use super::operation::{KEYS, Options, Setting};

#[derive(Clone, Debug)]
pub(crate) struct Lock {
    /// The index of its transaction, unless none has resumed it.
    pub(crate) holder: Option<usize>,
    pub(crate) owner: u64,
    pub(crate) key: Key,
    pub(crate) cover: u64,
    pub(crate) mode: Mode,
    pub(crate) token: u64,
    pub(crate) deadline: u64,
    /// When it was first granted, in the order of all requests.
    pub(crate) serial: u64,
    /// It is over, and its transaction has yet to give it up.
    pub(crate) is_lost: bool,
    /// Its transaction has asked for a range since, or has resumed it.
    pub(crate) is_stale: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Request {
    pub(crate) key: Key,
    pub(crate) cover: u64,
    /// With that of the lock that it upgrades.
    pub(crate) mode: Mode,
    pub(crate) is_upgrade: bool,
    /// Its place in the order of arrival.
    pub(crate) place: u64,
    /// Whether it goes ahead of earlier waiters. `None` if the manager may choose.
    pub(crate) passes: Option<bool>,
    pub(crate) may_wait: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Transaction {
    pub(crate) owner: u64,
    pub(crate) options: Options,
    /// Its place in the order of age, apart from an age that it was given.
    pub(crate) born: u64,
    pub(crate) was_restarted: bool,
    pub(crate) is_prepared: bool,
    pub(crate) is_aborted: bool,
    /// The manager renews its locks up to this tick.
    pub(crate) renewed_until: u64,
    pub(crate) request: Option<Request>,
}

/// What the manager has done to a transaction.
#[derive(Clone, Debug)]
pub(crate) enum Event {
    Granted(u64),
    /// If the request was an upgrade, it may have been granted with that token before.
    Failed(AcquireError, Option<u64>),
    /// It has lost all its locks at once, while it did not wait.
    Wounded,
}

#[derive(Clone, Debug)]
pub(crate) struct Spec {
    pub(crate) setting: Setting,
    pub(crate) now: u64,
    pub(crate) serial: u64,
    pub(crate) transactions: Vec<Transaction>,
    pub(crate) locks: Vec<Lock>,
    /// For each bit of a cover, the highest token that it has had.
    pub(crate) highest: [u64; 32],
}

/// Which waits count, where the manager may choose.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Waits {
    Certain,
    Possible,
}

fn excludes(request: &Request, cover: u64, mode: Mode) -> bool {
    request.cover & cover != 0 && !may_be_beside(request.mode, mode)
}

impl Spec {
    pub(crate) fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    pub(crate) fn locks_of(&self, at: usize) -> impl Iterator<Item = &Lock> {
        self.locks.iter().filter(move |it| it.holder == Some(at))
    }

    pub(crate) fn has_lost(&self, at: usize) -> bool {
        self.locks_of(at).any(|it| it.is_lost)
    }

    pub(crate) fn requests(&self) -> impl Iterator<Item = (usize, &Request)> {
        let all = self.transactions.iter().enumerate();
        all.filter_map(|(at, it)| Some((at, it.request.as_ref()?)))
    }

    /// The transactions whose locks exclude the request of that one.
    fn holders_against(&self, at: usize, request: &Request) -> Vec<Option<usize>> {
        let others = self
            .locks
            .iter()
            .filter(|it| !it.is_lost && it.holder != Some(at));
        others
            .filter(|it| excludes(request, it.cover, it.mode))
            .map(|it| it.holder)
            .collect()
    }

    /// The transactions whose requests have to be answered before that of this one. The waiters of a key take turns,
    /// after its upgrades. In a space, only those count that exclude it.
    fn waiters_before(&self, at: usize, request: &Request, waits: Waits) -> Vec<usize> {
        if request.passes.unwrap_or(waits == Waits::Certain) {
            return vec![];
        }
        let is_before = |other: &Request| match request.cover & KEYS {
            0 => other.place < request.place && excludes(request, other.cover, other.mode),
            _ => other.key == request.key && (other.is_upgrade || other.place < request.place),
        };
        self.requests()
            .filter(|it| it.0 != at && is_before(it.1))
            .map(|it| it.0)
            .collect()
    }

    /// All that the transaction waits for. `None` stands for a lock of no transaction.
    pub(crate) fn blockers(&self, at: usize, waits: Waits) -> Vec<Option<usize>> {
        let Some(request) = &self.transactions[at].request else {
            return vec![];
        };
        let waiters = self
            .waiters_before(at, request, waits)
            .into_iter()
            .map(Some);
        waiters.chain(self.holders_against(at, request)).collect()
    }

    fn is_in_cycle(&self, at: usize, waits: Waits) -> bool {
        let (mut next, mut seen) = (vec![at], BTreeSet::new());
        while let Some(from) = next.pop() {
            let blockers = self.blockers(from, waits).into_iter().flatten();
            next.extend(blockers.filter(|&it| seen.insert(it)));
        }
        seen.contains(&at)
    }

    /// Whether a new request goes ahead of the waiters. In a space it has to if one in its way waits for a lock of the
    /// same transaction, directly or behind others. It may if any waiter there does.
    pub(crate) fn passes(&self, at: usize, request: &Request) -> Option<bool> {
        if request.cover & KEYS != 0 {
            return Some(request.is_upgrade);
        }
        let in_space = || self.requests().filter(|it| it.1.cover & KEYS == 0);
        let is_kept_out =
            |it: &(usize, &Request)| self.holders_against(it.0, it.1).contains(&Some(at));
        let mut stuck: Vec<_> = in_space().filter(is_kept_out).map(|it| it.0).collect();
        for _ in &self.transactions {
            let is_behind = |it: &(usize, &Request)| {
                let before = self.waiters_before(it.0, it.1, Waits::Certain);
                before.iter().any(|other| stuck.contains(other))
            };
            let behind: Vec<_> = in_space().filter(is_behind).map(|it| it.0).collect();
            stuck.extend(behind);
        }
        let is_in_the_way = |it: (usize, &Request)| {
            stuck.contains(&it.0) && excludes(request, it.1.cover, it.1.mode)
        };
        let has_to = in_space().any(is_in_the_way);
        (has_to || stuck.is_empty()).then_some(has_to)
    }

    /// Each request in a space that is in a cycle may go ahead of the waiters from now on.
    pub(crate) fn loosen_cycles(&mut self) {
        let may_pass = |(at, it): &(usize, &Request)| {
            it.cover & KEYS == 0
                && it.passes == Some(false)
                && self.is_in_cycle(*at, Waits::Possible)
        };
        let all: Vec<_> = self.requests().filter(may_pass).map(|it| it.0).collect();
        for at in all {
            self.transactions[at]
                .request
                .as_mut()
                .expect("it waits")
                .passes = None;
        }
    }

    fn rank(&self, at: usize) -> Option<(u64, u64)> {
        let transaction = &self.transactions[at];
        Some((transaction.options.age?, transaction.owner))
    }

    /// The transactions that this one waits for, although the rule of prevention forbids it.
    fn forbidden(&self, at: usize, waits: Waits) -> Vec<usize> {
        let is_forbidden =
            |&other: &usize| match (self.setting.prevention, self.rank(at).zip(self.rank(other))) {
                (Some(Prevention::WaitDie), Some((own, others))) => own > others,
                (Some(Prevention::WoundWait), Some((own, others))) => {
                    own < others && !self.transactions[other].is_prepared
                }
                _ => false,
            };
        let mut blockers = self.blockers(at, waits);
        // It also waits for the holders that keep out the waiters of its key before it.
        let own = self.transactions[at].request.as_ref();
        if let Some(own) = own.filter(|it| it.cover & KEYS != 0 && waits == Waits::Possible) {
            let before = self.waiters_before(at, own, waits);
            let before = self.requests().filter(|it| before.contains(&it.0));
            blockers.extend(before.flat_map(|it| self.holders_against(it.0, it.1)));
        }
        blockers
            .into_iter()
            .flatten()
            .filter(is_forbidden)
            .collect()
    }

    fn may_be_wounded(&self, at: usize, by: Option<OwnerId>) -> bool {
        let wounds = |(other, request): (usize, &Request)| {
            request.may_wait
                && by.is_none_or(|by| by.0 == self.transactions[other].owner)
                && self.forbidden(other, Waits::Possible).contains(&at)
        };
        self.setting.prevention == Some(Prevention::WoundWait) && self.requests().any(wounds)
    }

    /// Whether the policy chooses this transaction among those of the cycle. `requester` has made the call.
    fn is_victim(&self, at: usize, cycle: &Cycle, requester: Option<usize>) -> bool {
        let index = |wait: &(OwnerId, Key)| {
            let mut all = self.requests();
            all.find(|it| (OwnerId(self.transactions[it.0].owner), it.1.key) == *wait)
                .map(|it| it.0)
        };
        let Some(members) = cycle.waits.iter().map(index).collect::<Option<Vec<_>>>() else {
            return false;
        };
        if self.setting.owners < self.transactions.len() as u64 {
            return true;
        }
        let youth = |&it: &usize| {
            (
                self.rank(it).is_none(),
                self.rank(it),
                self.transactions[it].born,
            )
        };
        let is_fresh =
            |it: &usize| self.rank(*it).is_none() && !self.transactions[*it].was_restarted;
        let fresh: Vec<_> = members.iter().copied().filter(is_fresh).collect();
        let chosen = match self.setting.victim {
            Victim::Requester if requester.is_some_and(|it| fresh.contains(&it)) => requester,
            Victim::Requester if !fresh.is_empty() => return fresh.contains(&at),
            Victim::FewestLocks => {
                let size = |it: &usize| (self.locks_of(*it).count(), std::cmp::Reverse(youth(it)));
                fresh.into_iter().min_by_key(size)
            }
            _ => None,
        };
        members[0] == at && chosen.or(members.into_iter().max_by_key(youth)) == Some(at)
    }

    /// Grants the transaction's request, if it is its turn and the token is above those of all that it covers.
    fn grant(&mut self, at: usize, token: u64) -> Option<()> {
        self.blockers(at, Waits::Certain).is_empty().then_some(())?;
        let (serial, transaction) = (self.next_serial(), &mut self.transactions[at]);
        let Request {
            key, cover, mode, ..
        } = transaction.request.take()?;
        for (bit, highest) in self.highest.iter_mut().enumerate() {
            if cover >> bit & 1 == 1 {
                (token > std::mem::replace(highest, token)).then_some(())?;
            }
        }
        let old = self
            .locks
            .iter()
            .position(|it| it.holder == Some(at) && it.key == key);
        let old = old.map(|at| self.locks.remove(at));
        old.as_ref().is_none_or(|it| !it.is_lost).then_some(())?;
        self.locks.push(Lock {
            holder: Some(at),
            owner: transaction.owner,
            key,
            cover,
            mode,
            token,
            deadline: self.now + transaction.options.ttl,
            serial: old.map_or(serial, |it| it.serial),
            is_lost: false,
            is_stale: false,
        });
        Some(())
    }

    pub(crate) fn abort(&mut self, at: usize) {
        self.transactions[at].is_aborted = true;
        for lock in self.locks.iter_mut().filter(|it| it.holder == Some(at)) {
            lock.is_lost = true;
        }
    }

    /// The state after the event, if that is allowed now.
    fn after(&self, at: usize, event: &Event, requester: Option<usize>) -> Option<Self> {
        let mut next = self.clone();
        let error = match event {
            Event::Granted(token) => {
                let may_go_on = !self.has_lost(at) && !self.transactions[at].is_aborted;
                return next.grant(at, *token).filter(|()| may_go_on).map(|()| next);
            }
            Event::Wounded => {
                next.abort(at);
                return self.may_be_wounded(at, None).then_some(next);
            }
            Event::Failed(error, Some(token)) if self.transactions[at].request.is_some() => {
                next.grant(at, *token)?;
                return next.after(at, &Event::Failed(error.clone(), None), requester);
            }
            Event::Failed(error, _) => error,
        };
        let is_allowed = match error {
            AcquireError::Held { owner, token, .. } => {
                let is_named =
                    |it: &Lock| (it.owner, it.token, it.is_lost) == (owner.0, token.get(), false);
                let is_trying = self.transactions[at].request.is_some_and(|it| !it.may_wait);
                is_trying
                    && !self.blockers(at, Waits::Possible).is_empty()
                    && self.locks.iter().any(is_named)
            }
            AcquireError::Deadlock { cycle } => {
                self.is_in_cycle(at, Waits::Certain) && self.is_victim(at, cycle, requester)
            }
            AcquireError::TooYoung { older } => {
                let forbidden = self.forbidden(at, Waits::Possible);
                self.setting.prevention == Some(Prevention::WaitDie)
                    && forbidden
                        .iter()
                        .any(|&it| self.transactions[it].owner == older.0)
            }
            AcquireError::Lapsed { token } => self
                .locks_of(at)
                .any(|it| it.is_lost && it.token == token.get()),
            AcquireError::Aborted { by } => {
                next.abort(at);
                // It may have been granted its lock, and so have come into the way of an older one.
                let mut granted = self.clone();
                self.transactions[at].is_aborted
                    || by.is_some() && self.may_be_wounded(at, *by)
                    || by.is_some()
                        && granted.grant(at, u64::MAX).is_some()
                        && granted.may_be_wounded(at, *by)
            }
            _ => false,
        };
        next.transactions[at].request = None;
        is_allowed.then_some(next)
    }

    /// What the manager has left undone.
    fn undone(&self) -> Option<String> {
        self.requests().find_map(|(at, _)| {
            let what = if self.blockers(at, Waits::Possible).is_empty() {
                "waits for nothing"
            } else if self.is_in_cycle(at, Waits::Certain) {
                "waits in a cycle"
            } else if !self.forbidden(at, Waits::Certain).is_empty() {
                "waits against the rule of prevention"
            } else if self.transactions[at].is_aborted {
                "waits after its abort"
            } else {
                return None;
            };
            Some(format!("transaction {at} {what}"))
        })
    }

    /// The state after all events, in some order that allows them; or why there is none.
    pub(crate) fn explain(
        &self,
        events: &[(usize, Event)],
        requester: Option<usize>,
    ) -> Result<Self, String> {
        if events.is_empty() {
            return self.undone().map_or_else(|| Ok(self.clone()), Err);
        }
        let mut result = Err(format!("none of {events:?} is allowed"));
        for (index, (at, event)) in events.iter().enumerate() {
            if let Some(next) = self.after(*at, event, requester) {
                let rest = [&events[..index], &events[index + 1..]].concat();
                result = next.explain(&rest, requester);
                if result.is_ok() {
                    break;
                }
            }
        }
        result
    }
}
