//! The leases that a key's queue holds.

mod numbering;

use std::cell::{Cell, OnceCell};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Weak;
use std::time::Duration;

pub(crate) use self::numbering::{Numbered, Numbering};
use foldhash::fast::FixedState;
use smallvec::SmallVec;

use super::holds::{Hold, Holds};
use super::light::{self, Light, Lights};
use super::waiter::Waiter;
use super::{Request, SessionCore, Signal};
use crate::sync::Arc;
use crate::sync::shrink::shrink;
use crate::table::{BY_TOKEN, Contents, FIRST_HOLD, UNKNOWN_TIME, table_can_hold};
use crate::types::{KINDS, Key, Loss, Mode, OwnerId, Tick, Timestamp, Token, are_compatible};

/// From this many leases on, an index finds what is due. Fewer are searched one by one.
const MANY: usize = 16;

/// In place of the number of a hold: the watch is for a transfer.
const TRANSFER: u64 = BY_TOKEN - 1;

/// A signal for the end of a lease, with the number of its guard's hold, or [`BY_TOKEN`].
pub(crate) type Watch = (u64, Weak<Signal>);

/// A lease that a queue holds.
#[derive(Debug)]
pub(crate) struct Holder {
    pub(crate) token: Token,
    pub(crate) owner: OwnerId,
    /// When it was granted, if that is known.
    pub(crate) granted: Option<Timestamp>,
    /// The strongest mode of its holds.
    pub(crate) mode: Mode,
    /// Its own deadline in ticks. In a session, [`Tick::ENDLESS`] or its cap.
    pub(crate) deadline: Tick,
    /// Its deadline is the end of `max_hold`.
    capped: bool,
    /// It has had another owner than the one to which it was granted.
    pub(crate) was_transferred: bool,
    /// Its guard no longer counts on a part, or a caller has set its deadline
    /// (`engine/queued/groups.rs`).
    pub(crate) has_given_up_part: bool,
    /// The next tick at which [`maintain`](Self::maintain) has something to do.
    visit: Option<Tick>,
    pub(crate) session: Option<Arc<SessionCore>>,
    holds: Holds,
    next_number: u64,
    /// The end of the numbers that this node may give out. 0 before
    /// [`skip_numbers`](Self::skip_numbers).
    numbers_end: u64,
    /// The tokens of the holds that were there when another one upgraded the lease, by their
    /// numbers.
    former: BTreeMap<u64, Token>,
    /// The end of the lock-delay that follows this lease because of holds that were left or have
    /// lapsed.
    pub(crate) delayed_until: Tick,
    /// The signals of guards that watch for the end of the lease, with the numbers of their
    /// holds.
    watches: Vec<Watch>,
    /// The signals, not set yet, of guards that have lost the lease because their holds were
    /// forgotten.
    gone: Vec<Weak<Signal>>,
    /// Holds that were granted to waiters, until the waiters take them.
    offered: Vec<(u64, Weak<Waiter>)>,
}

/// The numbers of the further holds of a lease that have a guard.
#[derive(Debug, Default)]
pub(crate) struct GuardedHolds {
    pub(crate) all: Vec<u64>,
    /// Those that last, and have the token of a release.
    pub(crate) rivals: Vec<u64>,
}

/// The result of leaving a hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaveOutcome {
    /// Other holds keep the lease.
    StillHeld,
    /// It was the last hold that kept the lease. The caller has to end the lease.
    Last,
    /// The hold had lapsed, and kept the lease no longer.
    Lapsed,
}

impl Holder {
    pub(crate) fn new(
        token: Token,
        owner: OwnerId,
        granted: Option<Timestamp>,
        hold: Hold,
    ) -> Self {
        let mut holder = Self {
            token,
            owner,
            granted,
            mode: hold.mode,
            deadline: hold.deadline,
            capped: false,
            was_transferred: false,
            has_given_up_part: false,
            visit: None,
            session: None,
            holds: Holds::One(FIRST_HOLD, hold),
            next_number: FIRST_HOLD + 1,
            numbers_end: 0,
            former: BTreeMap::new(),
            delayed_until: Tick::ZERO,
            watches: vec![],
            gone: vec![],
            offered: vec![],
        };
        holder.update(Tick::ZERO);
        holder
    }

    /// Updates mode, deadline and next visit from the holds. If no hold keeps the lease any
    /// more, the mode is unchanged.
    #[inline(never)]
    fn update(&mut self, tick: Tick) {
        let summary = self.holds.summary(tick);
        if summary.deadline > tick {
            self.mode = summary.mode;
        }
        self.deadline = summary.deadline;
        self.capped = summary.capped;
        self.visit = summary.visit;
    }

    /// The lease's mode at a tick, even if the lease has not been maintained by then.
    pub(crate) fn mode_at(&self, tick: Tick) -> Mode {
        match self.visit {
            Some(visit) if visit <= tick && self.deadline > tick => self.holds.summary(tick).mode,
            _ => self.mode,
        }
    }

    /// The lease as the table would hold it, if it has nothing more.
    pub(crate) fn as_plain(&self, key: Key) -> Option<Contents> {
        let hold = self.holds.get(FIRST_HOLD)?;
        let has_options = hold.cap < Tick::ENDLESS
            || !hold.lock_delay.is_zero()
            || hold.min_until > Tick::ZERO
            || hold.auto_renewal.is_some();
        let has_history = self.was_entered()
            || hold.times > 1
            || self.was_transferred
            || !self.former.is_empty()
            || self.delayed_until > Tick::ZERO;
        let is_plain = !has_options && !has_history && self.session.is_none();
        (is_plain && table_can_hold(self.mode)).then(|| Contents {
            key,
            token: self.token,
            owner: self.owner,
            deadline: self.deadline,
            mode: self.mode.into(),
        })
    }

    /// Whether its mode is of one of these kinds, which are given as bits.
    fn is_of(&self, kinds: u64) -> bool {
        kinds >> self.mode.kind() & 1 == 1
    }

    /// The tick at which the lease is over, unless it is renewed.
    pub(crate) fn until(&self) -> Tick {
        let session = self
            .session
            .as_ref()
            .map_or(Tick::ENDLESS, |session| session.until());
        self.deadline.min(session)
    }

    /// The last tick to which the lease may last without a call of its holder.
    pub(crate) fn may_last_until(&self) -> Tick {
        let renewed = self.holds().filter(|hold| hold.auto_renewal.is_some());
        renewed.map(|hold| hold.cap).fold(self.until(), Tick::max)
    }

    /// The deadline, even if the lease was ended before it.
    pub(crate) fn deadline(&self) -> Tick {
        let session = self
            .session
            .as_ref()
            .map_or(Tick::ENDLESS, |session| session.deadline());
        self.deadline.min(session)
    }

    /// How the lease has ended by that tick, if it has. Later changes of the session do not change
    /// the answer.
    pub(crate) fn over(&self, tick: Tick) -> Option<Loss> {
        if self.deadline <= tick {
            let ends_first = |session: &Arc<SessionCore>| {
                session.is_over(tick) && session.deadline() < self.deadline
            };
            return Some(if self.session.as_ref().is_some_and(ends_first) {
                Loss::SessionOver
            } else if self.capped {
                Loss::MaxHold
            } else {
                Loss::Expired
            });
        }
        let session = self.session.as_ref()?;
        session.is_over(tick).then(|| self.loss_with_session())
    }

    /// How the lease ends if its session does.
    pub(crate) fn loss_with_session(&self) -> Loss {
        if self.is_in_automatic_part() {
            Loss::Expired
        } else {
            Loss::SessionOver
        }
    }

    pub(crate) fn is_in(&self, session: &Arc<SessionCore>) -> bool {
        (self.session.as_ref()).is_some_and(|own| Arc::ptr_eq(own, session))
    }

    pub(crate) fn is_in_automatic_part(&self) -> bool {
        self.session.as_ref().is_some_and(|own| own.is_automatic())
    }

    /// The tick before which its session can't end.
    fn sure_until(&self) -> Tick {
        match &self.session {
            None => Tick::ENDLESS,
            Some(part) if part.is_automatic() => part.until(),
            Some(_) => Tick::ZERO,
        }
    }

    /// Whether the lease may enter a part, for the guard of that hold. A part stands for all its
    /// holds: the only one, or those of a session.
    pub(crate) fn may_enter(&self, part: &SessionCore, number: u64, tick: Tick) -> bool {
        let fits = if part.is_automatic() {
            !self.has_given_up_part && self.holds.lasting(tick) == [number]
        } else {
            let mut lasting = self.holds.lasting(tick).into_iter();
            self.owner == part.owner && lasting.all(|own| own.is_multiple_of(2))
        };
        let is_free = self.session.is_none() || self.is_in_automatic_part();
        fits && is_free && !self.was_transferred
    }

    /// Takes the lease out of the book of its session. Returns the signals that the caller has to
    /// set.
    pub(crate) fn leave_session(&self, key: Key, loss: Loss) -> Vec<Weak<Signal>> {
        let Some(session) = &self.session else {
            return vec![];
        };
        let mut book = session.book.lock();
        // The guards of further holds may not know of the release.
        if self.has_given_up_part && loss == Loss::Released && !self.was_entered() {
            book.leave_part(key, self.token, false);
            return vec![];
        }
        book.lose_lease(key, self.token, loss)
    }

    /// Notes that a hold is granted to a waiter, which has not taken it yet.
    pub(crate) fn offer(&mut self, number: u64, waiter: &Arc<Waiter>) {
        let offer = (number, Arc::downgrade(waiter));
        super::add_weak(&mut self.offered, offer, |offer| offer.1.strong_count() > 0);
    }

    /// Whether that hold waits for its waiter to take it.
    pub(crate) fn is_offered(&self, number: u64) -> bool {
        // In order, because the numbers rise.
        let Ok(at) = self.offered.binary_search_by_key(&number, |offer| offer.0) else {
            return false;
        };
        let waiter = self.offered[at].1.upgrade();
        waiter.is_some_and(|waiter| waiter.untaken().is_some())
    }

    /// The holds that callers have taken, in the order in which they were made.
    pub(crate) fn taken(&self) -> impl Iterator<Item = &Hold> {
        let taken = self
            .holds
            .iter()
            .filter(|&(number, _)| !self.is_offered(number));
        taken.map(|(_, hold)| hold)
    }

    /// All holds with their numbers, in the order in which they were made.
    pub(crate) fn numbered(&self) -> impl Iterator<Item = (u64, &Hold)> {
        self.holds.iter()
    }

    /// All holds, in the order in which they were made, lapsed ones included.
    pub(crate) fn holds(&self) -> impl Iterator<Item = &Hold> {
        self.holds.iter().map(|(_, hold)| hold)
    }

    /// The number of acquisitions that are in the lease. Takes time in that number.
    pub(crate) fn count(&self, tick: Tick) -> u32 {
        self.holds.count(tick)
    }

    /// Whether the lease may be entered once more, after [`skip_numbers`](Self::skip_numbers).
    pub(crate) fn has_capacity(&self) -> bool {
        self.holds.has_capacity() && self.next_number + 2 < self.numbers_end
    }

    /// The hold with that number, if its guard is still good; see `holds.rs`.
    #[inline(never)]
    fn good(&self, number: u64, tick: Tick) -> Option<&Hold> {
        let hold = self.holds.get(number)?;
        let good = hold.deadline > tick || self.mode.covers(hold.mode);
        good.then_some(hold)
    }

    /// The deadline of that hold itself.
    pub(crate) fn hold_deadline(&self, number: u64) -> Option<Tick> {
        self.holds.get(number).map(|hold| hold.deadline)
    }

    /// The hold that a release by that token leaves: one that has the token. The present token
    /// stands for the others too, if no such hold lasts. Takes time in the number of holds if
    /// some have a former token.
    pub(crate) fn hold_of(&self, token: Token, tick: Tick) -> Option<u64> {
        if self.former.is_empty() {
            return Some(BY_TOKEN);
        }
        // The latest one without a guard, or else the latest one.
        let mut best = None;
        for (number, hold) in self.holds.iter() {
            if hold.deadline > tick && self.token_of(number) == token {
                best = best.max(Some((hold.unguarded, number)));
            }
        }
        match best {
            Some((_, number)) => Some(number),
            None if token == self.token => Some(BY_TOKEN),
            None => None,
        }
    }

    /// The token that the guard of that hold has.
    fn token_of(&self, number: u64) -> Token {
        *self.former.get(&number).unwrap_or(&self.token)
    }

    /// Gives a hold the present token, and returns it.
    pub(crate) fn update_token(&mut self, number: u64) -> Token {
        self.former.remove(&number);
        self.token
    }

    /// Notes that the guard of a hold has that token, which is the present one or a former one.
    /// Only an upgrade may give the lease its first former token, since [`Holders`] lists those.
    pub(crate) fn keep_token(&mut self, number: u64, token: Token) {
        if token == self.token {
            self.former.remove(&number);
        } else if self.holds.get(number).is_some() {
            self.former.insert(number, token);
        }
    }

    /// Whether it has had a further hold.
    pub(crate) fn was_entered(&self) -> bool {
        self.next_number > FIRST_HOLD + 1
    }

    /// The further holds that have a guard, if a release by that token could be meant for one of
    /// them. It is not if it finds a further hold that is detached, or the last one.
    pub(crate) fn guarded_holds(&self, token: Token, tick: Tick) -> Option<GuardedHolds> {
        let chosen = self.holds.named(self.hold_of(token, tick)?, tick)?;
        let is_detached = chosen != FIRST_HOLD && self.holds.get(chosen)?.unguarded;
        if is_detached || self.count(tick) < 2 {
            return None;
        }
        let mut guarded = GuardedHolds::default();
        for (number, hold) in self.holds.iter() {
            if number != FIRST_HOLD && !hold.unguarded {
                guarded.all.push(number);
                if hold.deadline > tick && self.token_of(number) == self.token_of(chosen) {
                    guarded.rivals.push(number);
                }
            }
        }
        Some(guarded)
    }

    /// Whether the hold of a guard may last beyond that tick.
    pub(crate) fn may_go_on(&self, number: u64, tick: Tick) -> bool {
        self.cap_of(number, tick).is_some_and(|cap| cap > tick)
    }

    /// The tick beyond which the hold of a guard can't last.
    pub(crate) fn cap_of(&self, number: u64, tick: Tick) -> Option<Tick> {
        Some(self.holds.get(self.holds.named(number, tick)?)?.cap)
    }

    /// Whether a caller still has the lease: by its token, or by the guard of a hold that is
    /// good.
    pub(crate) fn is_good(&self, number: u64, tick: Tick) -> bool {
        number == BY_TOKEN || self.good(number, tick).is_some() && !self.is_transferred(number)
    }

    /// Whether a transfer has taken that hold from its guard. A hold that is made afterwards has a
    /// guard, or no caller that knows its number.
    pub(crate) fn is_transferred(&self, number: u64) -> bool {
        self.was_transferred && self.holds.get(number).is_some_and(|hold| hold.unguarded)
    }

    /// Adds a hold, and returns its number. `after` computes the tick that comes a given time
    /// after another.
    pub(crate) fn enter(
        &mut self,
        (hold, is_in_session): (Hold, bool),
        tick: Tick,
        after: impl Fn(Tick, Duration) -> Tick,
    ) -> u64 {
        // Forgets two holds for each new one, so that their number falls.
        for _ in 0..2 {
            if let Some((number, lapsed)) = self.holds.forget_lapsed(tick) {
                self.former.remove(&number);
                move_watches(&mut self.watches, &mut self.gone, &|hold| hold == number);
                let until = delayed(&lapsed, lapsed.deadline, &after);
                self.delayed_until = self.delayed_until.max(until).max(lapsed.min_until);
            }
        }
        // See `session_holds`.
        let number = if is_in_session {
            self.next_number.next_multiple_of(2)
        } else {
            self.next_number | 1
        };
        self.next_number = number + 1;
        self.holds.insert(number, hold);
        self.update(tick);
        number
    }

    /// Takes a hold out. Only its `min_hold` stays.
    pub(crate) fn leave(&mut self, number: u64, tick: Tick) -> LeaveOutcome {
        let Some(number) = self.holds.named(number, tick) else {
            return LeaveOutcome::Lapsed;
        };
        let Some(hold) = self.good(number, tick).copied() else {
            // Its lock-delay began when it lapsed.
            return LeaveOutcome::Lapsed;
        };
        self.delayed_until = self.delayed_until.max(hold.min_until);
        if hold.times > 1 {
            self.holds.change(number, |hold| hold.times -= 1);
            return LeaveOutcome::StillHeld;
        }
        self.take_out(number, tick)
    }

    /// The holds that end with the session of a lease that has moved. On the new node the lease
    /// has no link to its session, and its owner may also enter it without one. So the holds of a
    /// session have even numbers.
    pub(crate) fn session_holds(&self) -> Vec<u64> {
        let numbers = self.holds.iter().map(|(number, _)| number);
        numbers.filter(|number| number.is_multiple_of(2)).collect()
    }

    /// Called when a panic drops the guard of a hold. Work of the holder may still be under way,
    /// so the hold's lock-delay begins. `after` computes the tick that comes a given time after
    /// another.
    pub(crate) fn fail(&mut self, number: u64, tick: Tick, after: impl Fn(Tick, Duration) -> Tick) {
        if let Some(number) = self.holds.named(number, tick)
            && let Some(hold) = self.good(number, tick)
            && !hold.unwinding
        {
            // The hold ended in the middle of this tick.
            let until = delayed(hold, tick + 1, after);
            self.delayed_until = self.delayed_until.max(until);
        }
    }

    /// Notes that the hold has no guard any more. The hold stays.
    pub(crate) fn unguard(&mut self, number: u64) {
        self.holds.change(number, |hold| hold.unguarded = true);
    }

    /// Takes out a hold that no caller has taken. It leaves no trace.
    pub(crate) fn cancel(&mut self, number: u64, tick: Tick) -> LeaveOutcome {
        if self.is_transferred(number) {
            return LeaveOutcome::Lapsed;
        }
        self.holds.change(number, |hold| {
            hold.min_until = Tick::ZERO;
            hold.lock_delay = Duration::ZERO;
        });
        self.take_out(number, tick)
    }

    #[inline(never)]
    fn take_out(&mut self, number: u64, tick: Tick) -> LeaveOutcome {
        if let Holds::One(only, _) = self.holds {
            return if only == number {
                LeaveOutcome::Last
            } else {
                LeaveOutcome::Lapsed
            };
        }
        if self.holds.remove(number).is_none() {
            return LeaveOutcome::Lapsed;
        }
        self.former.remove(&number);
        self.update(tick);
        if self.deadline > tick {
            LeaveOutcome::StillHeld
        } else {
            LeaveOutcome::Last
        }
    }

    /// Renews the hold of a guard, or, for a caller that has only the token, all holds that
    /// last. Returns the tick until which they last at least. `None` if the guard's hold has
    /// lapsed and is no longer good.
    pub(crate) fn renew(&mut self, number: u64, deadline: Tick, tick: Tick) -> Option<Tick> {
        let renewed = if number == BY_TOKEN {
            for number in self.holds.lasting(tick) {
                self.holds.change(number, |hold| hold.extend(deadline));
            }
            None
        } else {
            self.is_good(number, tick).then_some(())?;
            self.holds.change(number, |hold| {
                hold.extend(deadline);
                hold.resume_renewal(tick);
                hold.deadline
            })
        };
        self.update(tick);
        Some(renewed.unwrap_or(self.deadline))
    }

    /// Makes the lease end at that tick, or at the cap of its longest hold if that is earlier. Its
    /// automatic renewal ends.
    pub(crate) fn set_deadline(&mut self, deadline: Tick, tick: Tick) {
        for number in self.holds.lasting(tick) {
            self.holds.change(number, |hold| {
                hold.deadline = deadline.min(hold.cap);
                hold.auto_renewal = None;
            });
        }
        self.update(tick);
    }

    /// Changes the mode of a hold. False if the hold has lapsed.
    pub(crate) fn set_mode(&mut self, number: u64, tick: Tick, new: impl Fn(Mode) -> Mode) -> bool {
        let named = self.holds.named(number, tick);
        let is_good =
            |&named: &u64| self.good(named, tick).is_some() && !self.is_transferred(number);
        let Some(number) = named.filter(is_good) else {
            return false;
        };
        self.holds.change(number, |hold| hold.mode = new(hold.mode));
        self.update(tick);
        true
    }

    /// Gives the lease a new token, and one hold the key in `mode` until `deadline`. Returns the
    /// number of that hold, and the signals that watched only the old token. `None` if the hold
    /// has lapsed. `after` computes the tick that comes a given time after another.
    ///
    /// The other holds stay if their guards are good: the stronger mode must not revive the rest.
    /// An upgrade `BY_TOKEN` is a replica's, and ends them all, since stored logs have to give the
    /// same outcomes for ever.
    pub(crate) fn upgrade(
        &mut self,
        number: u64,
        token: Token,
        mode: Mode,
        deadline: Tick,
        tick: Tick,
        after: impl Fn(Tick, Duration) -> Tick,
    ) -> Option<(u64, Vec<Weak<Signal>>)> {
        let by_guard = number != BY_TOKEN;
        let number = self.holds.named(number, tick)?;
        let mut hold = *self.good(number, tick)?;
        hold.mode = mode;
        hold.times = 1;
        hold.extend(deadline);
        let mut holds = Holds::One(number, hold);
        let mut former = BTreeMap::new();
        for (other, hold) in self.holds.iter().filter(|&(other, _)| other != number) {
            if by_guard && self.good(other, tick).is_some() {
                holds.insert(other, *hold);
                former.insert(other, self.token_of(other));
            } else if !self.is_offered(other) {
                self.delayed_until = self.delayed_until.max(hold.min_until);
                // The lock-delay of a hold that has lapsed has begun already.
                if hold.deadline <= tick {
                    let until = delayed(hold, hold.deadline, &after);
                    self.delayed_until = self.delayed_until.max(until);
                }
            }
        }
        let alone = former.is_empty();
        self.token = token;
        self.holds = holds;
        self.former = former;
        self.update(tick);
        let mut others = vec![];
        if alone {
            move_watches(&mut self.watches, &mut others, &|hold| hold != number);
        }
        Some((number, others))
    }

    /// Calls `renew` for the holds that the manager has to renew by that tick, and updates the
    /// mode. A hold that its waiter has not taken yet is not renewed, but checked again later:
    /// the waiter may never take it.
    pub(crate) fn maintain(&mut self, tick: Tick, renew: impl Fn(&mut Hold)) {
        for number in self.holds.to_renew(tick) {
            if self.is_offered(number) {
                self.holds.change(number, |hold| hold.defer_renewal(tick));
            } else {
                self.holds.change(number, &renew);
            }
        }
        self.update(tick);
    }

    /// Whether the manager renews any hold.
    pub(crate) fn is_auto_renewed(&self) -> bool {
        self.holds.are_auto_renewed()
    }

    /// Adds the signal of a guard that watches for the end of its hold.
    pub(crate) fn watch(&mut self, number: u64, signal: &Arc<Signal>) {
        let watch = (number, Arc::downgrade(signal));
        super::add_watch(&mut self.watches, watch, |watch| &watch.1);
    }

    /// Adds a signal that a transfer sets. False if there has been one already.
    pub(crate) fn watch_transfer(&mut self, signal: &Arc<Signal>) -> bool {
        self.watch(TRANSFER, signal);
        !self.was_transferred
    }

    /// Gives the lease another owner. Its holds lose their guards and their automatic renewal.
    /// Returns the signals of those guards, and those that watch for a transfer.
    pub(crate) fn transfer(&mut self, owner: OwnerId, tick: Tick) -> Vec<Weak<Signal>> {
        self.owner = owner;
        self.was_transferred = true;
        let numbers: Vec<_> = self.holds.iter().map(|(number, _)| number).collect();
        for number in numbers {
            self.holds.change(number, |hold| {
                hold.unguarded = true;
                hold.auto_renewal = None;
            });
        }
        self.update(tick);
        let mut signals = vec![];
        move_watches(&mut self.watches, &mut signals, &|hold| hold != BY_TOKEN);
        signals
    }

    /// The signals that are set when the lease ends.
    pub(crate) fn watches(&self) -> impl Iterator<Item = &Weak<Signal>> {
        self.watches.iter().map(|watch| &watch.1)
    }

    /// Takes the signals of guards that have just ceased to be good. (The signal of a hold that
    /// was left stays: for it, the end of the lease counts.)
    pub(crate) fn take_lapsed_watches(&mut self, tick: Tick) -> Vec<Weak<Signal>> {
        let mut watches = std::mem::take(&mut self.watches);
        let mut lost = self.take_gone();
        move_watches(&mut watches, &mut lost, &|number| {
            self.holds.get(number).is_some() && !self.is_good(number, tick)
        });
        self.watches = watches;
        lost
    }

    /// Takes the signals of guards that have lost the lease because their holds were forgotten.
    pub(crate) fn take_gone(&mut self) -> Vec<Weak<Signal>> {
        std::mem::take(&mut self.gone)
    }

    /// Takes over the signals of a lease that has moved from the table into the queue.
    pub(crate) fn adopt(&mut self, mut watches: Vec<Watch>) {
        self.watches.append(&mut watches);
    }

    pub(crate) fn into_watches(self) -> Vec<Watch> {
        self.watches
    }

    /// Whether it belongs to the owner of a reentrant request. The same number on another
    /// coordinator is another owner.
    #[inline]
    pub(super) fn is_of_owner(&self, request: &Request) -> bool {
        self.owner == request.plain.owner && (!request.is_remote || self.is_listed_by(request))
    }

    #[cold]
    fn is_listed_by(&self, request: &Request) -> bool {
        let tokens = self.former.values().copied().chain([self.token]);
        request.core().is_some_and(|core| core.owns(tokens))
    }

    /// Whether the request enters this lease instead of waiting for its end.
    fn is_entered_by(&self, request: &Request) -> bool {
        let session = match (&self.session, &request.session) {
            (None, None) => true,
            (Some(mine), Some(other)) => Arc::ptr_eq(mine, other),
            // After a move or a takeover, only the session records that the lease is its own.
            (None, Some(other)) => {
                let lease = (request.plain.key, self.token);
                other.book.lock().moved.contains(&lease)
            }
            (Some(mine), None) => mine.is_automatic(),
        };
        session
            && self.is_of_owner(request)
            && self.mode.covers(request.mode)
            && self.token >= request.plain.at_least
    }
}

/// The end of the lock-delay of a hold that has ended uncleanly at the tick `end`.
pub(crate) fn delayed(hold: &Hold, end: Tick, after: impl Fn(Tick, Duration) -> Tick) -> Tick {
    if hold.lock_delay.is_zero() {
        Tick::ZERO
    } else {
        after(end, hold.lock_delay)
    }
}

/// Moves the signals of the holds whose numbers `is_selected` picks to the end of `taken`.
#[inline(never)]
fn move_watches(
    watches: &mut Vec<Watch>,
    taken: &mut Vec<Weak<Signal>>,
    is_selected: &dyn Fn(u64) -> bool,
) {
    for (_, signal) in watches.extract_if(.., |(number, _)| is_selected(*number)) {
        taken.push(signal);
    }
}

/// The next ticks at which a lease is due: its deadline and its renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct HolderDue {
    token: Token,
    kind: usize,
    /// Of a permit.
    limit: Option<u32>,
    deadline: Tick,
    renewal: Option<Tick>,
}

impl HolderDue {
    fn of(holder: &Holder) -> Self {
        Self {
            token: holder.token,
            kind: holder.mode.kind() as usize,
            limit: holder.mode.permit_limit(),
            deadline: holder.deadline,
            renewal: holder.visit,
        }
    }
}

/// An index of many leases: by owner, and by the tick at which a lease is due.
#[derive(Debug, Default)]
struct HolderIndex {
    /// Owners and tokens. The first reentrant request makes this.
    owners: OnceCell<BTreeSet<(OwnerId, Token)>>,
    /// Deadlines and tokens, for each kind of mode.
    deadlines: [BTreeSet<(Tick, Token)>; KINDS],
    /// Ticks of [`Holder::maintain`], and tokens.
    renewals: BTreeSet<(Tick, Token)>,
    /// The limits and tokens of permits.
    limits: BTreeSet<(u32, Token)>,
    /// No session of a lease ends before this tick. Only an automatic part is sure to last until
    /// its deadline, so it is 0 if there is another one.
    sessions_until: Cell<Tick>,
}

impl HolderIndex {
    #[inline(never)]
    fn add(&mut self, due: &HolderDue) {
        self.deadlines[due.kind].insert((due.deadline, due.token));
        if let Some(next) = due.renewal {
            self.renewals.insert((next, due.token));
        }
        if let Some(limit) = due.limit {
            self.limits.insert((limit, due.token));
        }
    }

    #[inline(never)]
    fn remove(&mut self, due: &HolderDue) {
        self.deadlines[due.kind].remove(&(due.deadline, due.token));
        if let Some(next) = due.renewal {
            self.renewals.remove(&(next, due.token));
        }
        if let Some(limit) = due.limit {
            self.limits.remove(&(limit, due.token));
        }
    }
}

/// All leases of a queue. Each operation takes time in the logarithm of their number, if not said
/// otherwise.
///
/// The counts include the light leases (`light.rs`). The methods that return a [`Holder`] see them
/// only after [`inflate`](Self::inflate).
#[derive(Debug, Default)]
pub(crate) struct Holders {
    lights: Lights,
    /// Boxed, because the map allocates for several leases at once, and most queues have one.
    by_token: HashMap<Token, Box<Holder>, FixedState>,
    index: Option<Box<HolderIndex>>,
    /// The number of leases in each kind of mode.
    kinds: [usize; KINDS],
    in_sessions: usize,
    /// The tokens of the leases that may have former ones.
    upgraded: BTreeSet<Token>,
}

impl Holders {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.by_token.is_empty() && self.lights.is_empty()
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.by_token.len() + self.lights.len()
    }

    /// Whether all leases are light.
    #[inline]
    pub(crate) fn are_light(&self) -> bool {
        self.by_token.is_empty()
    }

    #[inline]
    pub(crate) fn has_sessions(&self) -> bool {
        self.in_sessions > 0
    }

    #[inline]
    pub(crate) fn lights(&self) -> &Lights {
        &self.lights
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn insert_light(&mut self, new: Light) {
        if self.lights.len() == light::MOST {
            self.inflate_slow();
        }
        self.kinds[new.mode.kind() as usize] += 1;
        self.lights.insert(new);
    }

    /// Puts one exclusive light lease in the place of another.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn replace_exclusive(&mut self, new: Light) {
        debug_assert!(new.is_exclusive() && self.lights.iter().all(Light::is_exclusive));
        self.lights.replace_only(new);
    }

    /// False if there is no such light lease.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn remove_light(&mut self, token: Token) -> bool {
        let Some(old) = self.lights.remove(token) else {
            return false;
        };
        self.kinds[old.mode.kind() as usize] -= 1;
        true
    }

    /// Makes a [`Holder`] of each light lease.
    #[inline]
    pub(crate) fn inflate(&mut self) {
        if !self.lights.is_empty() {
            self.inflate_slow();
        }
    }

    #[cold]
    fn inflate_slow(&mut self) {
        while let Some(light) = self.lights.pop() {
            self.kinds[light.mode.kind() as usize] -= 1;
            self.insert(light.inflate());
        }
    }

    /// The present token of the lease that has this one, or had it and is still named by it
    /// (`holds.rs`). All methods that take a token accept both.
    #[inline]
    pub(crate) fn current(&self, token: Token) -> Token {
        if self.upgraded.is_empty() {
            token
        } else {
            self.current_slow(token)
        }
    }

    /// Takes time in the number of holds that have a former token.
    #[cold]
    fn current_slow(&self, token: Token) -> Token {
        if self.by_token.contains_key(&token) {
            return token;
        }
        for later in self.upgraded.range(token..) {
            if let Some(holder) = self.by_token.get(later)
                && holder.former.values().any(|&former| former == token)
            {
                return holder.token;
            }
        }
        token
    }

    #[inline(never)]
    pub(crate) fn get(&self, token: Token) -> Option<&Holder> {
        self.by_token
            .get(&self.current(token))
            .map(|holder| &**holder)
    }

    /// In the order of their tokens. It sorts them.
    #[inline(never)]
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Holder> {
        let mut sorted: SmallVec<_, 4> = self.unordered().collect();
        sorted.sort_unstable_by_key(|holder| holder.token);
        sorted.into_iter()
    }

    /// In an order that must decide nothing.
    #[inline]
    pub(super) fn unordered(&self) -> impl Iterator<Item = &Holder> {
        self.by_token.values().map(|holder| &**holder)
    }

    /// One of the leases, which is the same in each run.
    pub(crate) fn any(&self) -> Option<&Holder> {
        match &self.index {
            Some(index) => self.get(index.deadlines.iter().find_map(BTreeSet::first)?.1),
            None => self.unordered().min_by_key(|holder| holder.token),
        }
    }

    /// A list of the leases, for a caller that changes them one by one.
    #[inline(never)]
    pub(crate) fn tokens_and_owners(&self) -> Vec<(Token, OwnerId)> {
        let mut leases = vec![];
        for holder in self.iter() {
            leases.push((holder.token, holder.owner));
        }
        leases
    }

    pub(crate) fn insert(&mut self, holder: Holder) {
        self.count(&holder, 1);
        if !holder.former.is_empty() {
            self.upgraded.insert(holder.token);
        }
        if let Some(index) = &mut self.index {
            if let Some(owners) = index.owners.get_mut() {
                owners.insert((holder.owner, holder.token));
            }
            index.add(&HolderDue::of(&holder));
            if holder.session.is_some() {
                (index.sessions_until).set(index.sessions_until.get().min(holder.sure_until()));
            }
        }
        self.by_token.insert(holder.token, Box::new(holder));
        if self.index.is_none() && self.by_token.len() >= MANY {
            let mut index = HolderIndex::default();
            for holder in self.unordered() {
                index.add(&HolderDue::of(holder));
            }
            self.index = Some(Box::new(index));
        }
    }

    pub(crate) fn remove(&mut self, token: Token) -> Option<Holder> {
        let holder = self.by_token.remove(&self.current(token))?;
        self.upgraded.remove(&holder.token);
        self.count(&holder, -1);
        if let Some(index) = &mut self.index {
            if let Some(owners) = index.owners.get_mut() {
                owners.remove(&(holder.owner, holder.token));
            }
            index.remove(&HolderDue::of(&holder));
            shrink(&mut self.by_token);
        }
        if self.by_token.len() < MANY / 2 {
            self.index = None;
        }
        Some(*holder)
    }

    /// Changes a lease, but not its token or its owner.
    pub(crate) fn change<R>(
        &mut self,
        token: Token,
        f: impl FnOnce(&mut Holder) -> R,
    ) -> Option<R> {
        let holder = self.get_mut(token)?;
        let owner = holder.owner;
        let before = HolderDue::of(holder);
        let result = f(holder);
        debug_assert_eq!(holder.owner, owner, "the index has it by its owner");
        let after = HolderDue::of(holder);
        self.reindex(&before, &after);
        Some(result)
    }

    #[inline(never)]
    fn get_mut(&mut self, token: Token) -> Option<&mut Holder> {
        Some(self.by_token.get_mut(&self.current(token))?)
    }

    /// Updates the index and the counts after a change of a lease.
    #[inline(never)]
    fn reindex(&mut self, before: &HolderDue, after: &HolderDue) {
        debug_assert_eq!(before.token, after.token, "it is stored by its token");
        debug_assert!(self.kinds[before.kind] > 0, "each lease is counted");
        if let Some(index) = &mut self.index
            && before != after
        {
            index.remove(before);
            index.add(after);
        }
        self.kinds[before.kind] -= 1;
        self.kinds[after.kind] += 1;
    }

    /// Notes that a hold of that lease has no guard any more.
    pub(crate) fn unguard(&mut self, token: Token, number: u64) {
        self.change(token, |holder| holder.unguard(number));
    }

    fn count(&mut self, holder: &Holder, by: isize) {
        let count = &mut self.kinds[holder.mode.kind() as usize];
        debug_assert!(by > 0 || *count > 0, "each lease is counted");
        *count = count.wrapping_add_signed(by);
        if holder.session.is_some() {
            self.in_sessions = self.in_sessions.wrapping_add_signed(by);
        }
    }

    /// The number of permits that are held.
    pub(crate) fn permits(&self) -> usize {
        self.kinds[Mode::Permit { of: 0 }.kind() as usize]
    }

    /// The lowest limit of those permits.
    #[inline(never)]
    pub(crate) fn permit_limit(&self) -> Option<u32> {
        match &self.index {
            Some(index) => index.limits.first().map(|&(limit, _)| limit),
            None => self
                .unordered()
                .filter_map(|own| own.mode.permit_limit())
                .min(),
        }
    }

    /// Whether another owner may have a lease in that mode beside all of these, as long as there
    /// are permits.
    fn are_compatible(&self, mode: Mode) -> bool {
        let mut kinds = (0..).zip(self.kinds);
        kinds.all(|(kind, count)| count == 0 || are_compatible(mode.kind(), kind))
    }

    /// Whether the leases admit another one in that mode.
    #[inline]
    pub(crate) fn admit(&self, mode: Mode) -> bool {
        let spare = match mode {
            Mode::Permit { of } => self.permits() < of as usize,
            _ => true,
        };
        spare && (self.is_empty() || self.are_compatible(mode))
    }

    /// Whether the other leases block the upgrade of this one to that mode.
    pub(crate) fn block_upgrade(&self, own: &Holder, mode: Mode) -> bool {
        for (kind, count) in (0..).zip(self.kinds) {
            let has_others = count > usize::from(kind == own.mode.kind());
            if has_others && !are_compatible(mode.kind(), kind) {
                return true;
            }
        }
        false
    }

    /// Up to `most` leases that are live at that tick, in these kinds of modes, which are given as
    /// bits. Never that of the token `but`.
    pub(crate) fn live_of_kinds(
        &self,
        kinds: u64,
        but: Token,
        tick: Tick,
        most: usize,
    ) -> Vec<(Token, OwnerId)> {
        let mut leases = vec![];
        let Some(index) = &self.index else {
            for holder in self.iter() {
                if leases.len() < most
                    && holder.is_of(kinds)
                    && holder.until() > tick
                    && holder.token != but
                {
                    leases.push((holder.token, holder.owner));
                }
            }
            return leases;
        };
        for (kind, deadlines) in index.deadlines.iter().enumerate() {
            if kinds >> kind & 1 == 0 {
                continue;
            }
            for &(_, token) in deadlines {
                if leases.len() >= most {
                    return leases;
                }
                if let Some(holder) = self.get(token)
                    && holder.until() > tick
                    && token != but
                {
                    leases.push((token, holder.owner));
                }
            }
        }
        leases
    }

    /// The lease that the request enters, if there is one. Takes time in the number of the owner's
    /// leases.
    pub(crate) fn entered_by(&self, request: &Request) -> Option<Token> {
        let owner = request.plain.owner;
        let entered = if let Some(index) = &self.index {
            let all = || self.unordered().map(|own| (own.owner, own.token)).collect();
            let own = index
                .owners
                .get_or_init(all)
                .range((owner, Token::NONE)..=(owner, Token::ABOVE_ALL));
            let mut own = own.filter_map(|&(_, token)| self.get(token));
            own.find(|holder| holder.is_entered_by(request))
        } else {
            let entered = self.unordered().filter(|own| own.is_entered_by(request));
            entered.min_by_key(|holder| holder.token)
        };
        Some(entered?.token)
    }

    /// The `count` leases that end first, in that order.
    pub(crate) fn first(&self, count: usize) -> Vec<&Holder> {
        let mut holders = vec![];
        if let Some(index) = &self.index {
            for deadlines in &index.deadlines {
                for &(_, token) in deadlines.iter().take(count) {
                    if let Some(holder) = self.get(token) {
                        holders.push(holder);
                    }
                }
            }
        } else {
            for holder in self.iter() {
                holders.push(holder);
            }
        }
        // A heartbeat takes no lock of a queue, so each deadline is read only once.
        holders.sort_by_cached_key(|holder| holder.until());
        holders.into_iter().take(count).collect()
    }

    /// Of the leases in these kinds of modes, the one that lasts longest, or nearly so. Never that
    /// of the token `but`.
    pub(crate) fn last_of(&self, kinds: u64, but: Token) -> Option<&Holder> {
        let mut last = None;
        if let Some(index) = &self.index {
            for (kind, deadlines) in index.deadlines.iter().enumerate() {
                if kinds >> kind & 1 == 1 {
                    let of_kind = deadlines.iter().rfind(|&&(_, token)| token != but);
                    last = last.max(of_kind.copied());
                }
            }
        } else {
            for holder in self.unordered() {
                if holder.is_of(kinds) && holder.token != but {
                    last = last.max(Some((holder.until(), holder.token)));
                }
            }
        }
        let (_, token) = last?;
        self.get(token)
    }

    /// The leases that are over at that tick. Takes time in their number, and in that of all leases
    /// if some are in sessions. With automatic parts, it does that once in a TTL.
    pub(crate) fn over(&self, tick: Tick) -> Vec<(Token, Loss)> {
        let mut over = vec![];
        if let Some(index) = &self.index
            && (!self.has_sessions() || tick < index.sessions_until.get())
        {
            let mut due = vec![];
            for deadlines in &index.deadlines {
                for &(deadline, token) in deadlines {
                    if deadline > tick {
                        break;
                    }
                    due.push((deadline, token));
                }
            }
            due.sort_unstable();
            for (_, token) in due {
                if let Some(holder) = self.get(token)
                    && let Some(loss) = holder.over(tick)
                {
                    over.push((token, loss));
                }
            }
        } else {
            for holder in self.unordered() {
                if let Some(loss) = holder.over(tick) {
                    over.push((holder.token, loss));
                }
            }
            over.sort_unstable_by_key(|&(token, _)| token);
            if let Some(index) = &self.index {
                let mut ends = self.unordered().map(Holder::sure_until);
                let first = ends.try_fold(Tick::ENDLESS, |first, own| {
                    (own > Tick::ZERO).then(|| first.min(own))
                });
                index.sessions_until.set(first.unwrap_or(Tick::ZERO));
            }
        }
        over
    }

    /// The leases that need [`Holder::maintain`] by that tick.
    pub(crate) fn to_maintain(&self, tick: Tick) -> Vec<Token> {
        let mut tokens = vec![];
        if let Some(index) = &self.index {
            for &(visit, token) in &index.renewals {
                if visit > tick {
                    break;
                }
                tokens.push(token);
            }
        } else {
            for holder in self.unordered() {
                if holder.visit.is_some_and(|visit| visit <= tick) {
                    tokens.push(holder.token);
                }
            }
            tokens.sort_unstable();
        }
        tokens
    }

    /// The next tick at which a lease is due. (Sessions have timers of their own.)
    pub(crate) fn next_due(&self) -> Option<Tick> {
        let mut next = self.lights.due();
        if let Some(index) = &self.index {
            for deadlines in &index.deadlines {
                if let Some(&(deadline, _)) = deadlines.first() {
                    next = next.min(deadline);
                }
            }
            if let Some(&(visit, _)) = index.renewals.first() {
                next = next.min(visit);
            }
        } else if !self.are_light() {
            for holder in self.unordered() {
                let visit = holder.visit.unwrap_or(Tick::ENDLESS);
                next = next.min(holder.deadline).min(visit);
            }
        }
        (next < Tick::ENDLESS).then_some(next)
    }
}

impl Light {
    pub(super) fn inflate(self) -> Holder {
        let hold = Hold {
            mode: self.mode.get(),
            ..Hold::plain(self.deadline)
        };
        let granted = (self.granted != UNKNOWN_TIME).then_some(self.granted);
        Holder::new(self.token, self.owner, granted, hold)
    }
}

#[cfg(all(test, not(tenure_loom), not(tenure_shuttle)))]
mod tests;
