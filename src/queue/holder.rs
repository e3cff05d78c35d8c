//! A lease that a key's queue holds.

mod numbering;

use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

pub(crate) use self::numbering::{Numbered, Numbering};
use super::holds::{Holds, LeaseHold};
use super::waiter::Waiter;
use super::{AcquireRequest, EndSignal, SessionCore};
use crate::sync::Arc;
use crate::table::{BY_TOKEN, CellContents, FIRST_HOLD, Handle, table_can_hold};
use crate::types::{Amendment, Attributes, Key, Loss, Mode, OwnerId, Tick, Timestamp, Token};

/// In place of the number of a hold: the watch is for a transfer.
const TRANSFER: u64 = BY_TOKEN - 1;
/// The same for a transfer or a new value.
const CHANGE: u64 = BY_TOKEN - 2;

/// A signal for the end of a lease, with the number of its guard's hold, or [`BY_TOKEN`].
pub(crate) type HoldWatch = (u64, Weak<EndSignal>);

/// A lease that a queue holds.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct QueuedLease {
    pub(crate) token: Token,
    pub(crate) owner: OwnerId,
    /// When it was granted, if that is known.
    pub(crate) granted: Option<Timestamp>,
    /// The strongest mode of its holds.
    pub(crate) mode: Mode,
    pub(crate) attributes: Attributes,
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
    pub(super) visit: Option<Tick>,
    /// See [`is_plain`](Self::is_plain). [`QueuedLeases`](super::QueuedLeases) keeps it up to date.
    is_plain: bool,
    pub(crate) session: Option<Arc<SessionCore>>,
    holds: Holds,
    next_number: u64,
    /// The end of the numbers that this node may give out. 0 before
    /// [`skip_numbers`](Self::skip_numbers).
    numbers_end: u64,
    /// The tokens of the holds that were there when another one upgraded the lease, by their
    /// numbers.
    pub(super) former: BTreeMap<u64, Token>,
    /// The end of the lock-delay that follows this lease because of holds that were left or have
    /// lapsed.
    pub(crate) delayed_until: Tick,
    /// The signals of guards that watch for the end of the lease, with the numbers of their
    /// holds.
    watches: Vec<HoldWatch>,
    /// The signals, not set yet, of guards that have lost the lease because their holds were
    /// forgotten.
    gone: Vec<Weak<EndSignal>>,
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

impl QueuedLease {
    pub(crate) fn new(
        token: Token,
        owner: OwnerId,
        granted: Option<Timestamp>,
        hold: LeaseHold,
    ) -> Self {
        let mut holder = Self::blank();
        holder.begin((token, owner, granted), hold, None);
        holder
    }

    /// The memory of a lease that has yet to [begin](Self::begin).
    #[inline(never)]
    pub(super) fn blank() -> Self {
        let hold = LeaseHold::plain(Tick::ZERO);
        Self {
            token: Token::NONE,
            owner: OwnerId(0),
            granted: None,
            mode: hold.mode,
            attributes: Attributes::default(),
            deadline: hold.deadline,
            capped: false,
            was_transferred: false,
            has_given_up_part: false,
            visit: None,
            is_plain: false,
            session: None,
            holds: Holds::One(FIRST_HOLD, hold),
            next_number: FIRST_HOLD + 1,
            numbers_end: 0,
            former: BTreeMap::new(),
            delayed_until: Tick::ZERO,
            watches: vec![],
            gone: vec![],
            offered: vec![],
        }
    }

    /// Makes a blank lease that of a grant.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn begin(
        &mut self,
        (token, owner, granted): (Token, OwnerId, Option<Timestamp>),
        hold: LeaseHold,
        session: Option<Arc<SessionCore>>,
    ) {
        debug_assert!(self.is_new() && self.session.is_none() && self.offered.is_empty());
        self.token = token;
        self.owner = owner;
        self.granted = granted;
        self.is_plain = !hold.has_options() && session.is_none();
        if session.is_some() {
            self.session = session;
        }
        if let Holds::One(_, own) = &mut self.holds {
            *own = hold;
        }
        let summary = hold.summary();
        self.mode = summary.mode;
        self.deadline = summary.deadline;
        self.capped = summary.capped;
        self.visit = summary.visit;
    }

    /// Gives a lease that has just begun the attributes of its request.
    #[inline(never)]
    pub(super) fn take_attributes(&mut self, request: &AcquireRequest) {
        self.attributes = request.attributes();
        self.is_plain &= self.attributes.is_default();
    }

    /// Changes its attributes. Returns the signals that watch for that change.
    pub(crate) fn amend(&mut self, amendment: &Amendment) -> Vec<Weak<EndSignal>> {
        let before = self.attributes.value.clone();
        self.attributes.amend(amendment, self.mode);
        let mut signals = vec![];
        if self.attributes.value != before {
            move_watches(&mut self.watches, &mut signals, &|hold| hold == CHANGE);
        }
        signals
    }

    /// Makes a lease that has ended blank again. False if it has too much history for that.
    #[inline]
    pub(super) fn wipe(&mut self) -> bool {
        self.session = None;
        if !self.attributes.is_default() {
            self.attributes = Attributes::default();
        }
        self.offered.clear();
        self.is_new()
    }

    /// Whether it has its first hold only, and nothing has happened to it but renewals and changes
    /// of its mode.
    #[inline]
    fn is_new(&self) -> bool {
        self.has_no_history()
            && self.watches.is_empty()
            && self.gone.is_empty()
            && self.numbers_end == 0
            && !self.has_given_up_part
    }

    /// A lease that comes from the table or from a lane.
    #[inline]
    pub(crate) fn of_contents(lease: &CellContents, granted: Option<Timestamp>) -> Self {
        let hold = LeaseHold {
            mode: lease.mode.get(),
            ..LeaseHold::plain(lease.deadline)
        };
        Self::new(lease.token, lease.owner, granted, hold)
    }

    /// Updates mode, deadline and next visit from the holds. If no hold keeps the lease any
    /// more, the mode is unchanged.
    #[inline]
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

    #[inline]
    fn has_no_history(&self) -> bool {
        matches!(
            self.holds,
            Holds::One(FIRST_HOLD, LeaseHold { times: 1, .. })
        ) && !self.was_entered()
            && !self.was_transferred
            && self.former.is_empty()
            && self.delayed_until == Tick::ZERO
    }

    #[inline]
    fn has_options_or_session(&self) -> bool {
        self.session.is_some()
            || !self.attributes.is_default()
            || !matches!(&self.holds, Holds::One(_, hold) if !hold.has_options())
    }

    /// The lease as the table would hold it, if it has nothing more.
    pub(crate) fn as_plain(&self, key: Key) -> Option<CellContents> {
        let is_bare = self.has_no_history() && !self.has_options_or_session();
        (is_bare && table_can_hold(self.mode)).then(|| self.contents(key, self.deadline))
    }

    /// What a cell would say of it, with that deadline.
    #[inline]
    pub(crate) fn contents(&self, key: Key, deadline: Tick) -> CellContents {
        CellContents {
            key,
            token: self.token,
            owner: self.owner,
            deadline,
            mode: self.mode.into(),
        }
    }

    /// Whether it is a plain lease that no guard watches. Then nothing follows from its end.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn is_plain(&self) -> bool {
        self.is_plain
    }

    #[inline]
    pub(super) fn review(&mut self) {
        self.is_plain = self.is_new() && !self.has_options_or_session() && self.offered.is_empty();
    }

    /// Makes a plain lease that of the next holder, in the same mode.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn pass_to(&mut self, token: Token, owner: OwnerId, deadline: Tick) {
        debug_assert!(self.is_plain, "nothing else stays of the old lease");
        self.token = token;
        self.owner = owner;
        self.granted = None;
        self.deadline = deadline;
        if let Holds::One(_, hold) = &mut self.holds {
            hold.deadline = deadline;
            hold.unguarded = true;
        }
    }

    /// Whether the lease ends when the guard of that hold leaves it.
    #[inline]
    pub(crate) fn ends_with(&self, number: u64) -> bool {
        let is_only =
            matches!(self.holds, Holds::One(only, LeaseHold { times: 1, .. }) if only == number);
        is_only && !self.was_transferred
    }

    /// The tick until which the guard with that handle has the lease, whatever becomes of the other
    /// holds. 0 if it has lost it.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn until_of(&self, handle: Handle) -> Tick {
        if self.is_plain {
            self.deadline
        } else {
            self.until_of_hold(handle)
        }
    }

    #[inline(never)]
    fn until_of_hold(&self, handle: Handle) -> Tick {
        let number = handle.hold();
        match self.hold_deadline(number) {
            Some(deadline) if !self.is_transferred(number) => deadline.min(self.until()),
            _ => Tick::ZERO,
        }
    }

    /// Whether its mode is of one of these kinds, which are given as bits.
    #[inline]
    pub(super) fn is_of(&self, kinds: u64) -> bool {
        kinds >> self.mode.kind() & 1 == 1
    }

    /// The tick at which the lease is over, unless it is renewed.
    #[inline]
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
    #[inline]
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
    pub(super) fn sure_until(&self) -> Tick {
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
            // The holds of a session have even numbers: see `session_holds`.
            self.owner == part.owner && lasting.all(|own| own.is_multiple_of(2))
        };
        let is_free = self.session.is_none() || self.is_in_automatic_part();
        fits && is_free && !self.was_transferred
    }

    /// Takes the lease out of the book of its session. Returns the signals that the caller has to
    /// set.
    pub(crate) fn leave_session(&self, key: Key, loss: Loss) -> Vec<Weak<EndSignal>> {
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
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn offer(&mut self, number: u64, waiter: &Arc<Waiter>) {
        let offer = (number, Arc::downgrade(waiter));
        super::add_weak(&mut self.offered, offer, |offer| offer.1.strong_count() > 0);
        self.is_plain = false;
    }

    /// Forgets the latest offer if it is of that hold, so that its waiter can be used again.
    #[inline(never)]
    pub(super) fn close_offer(&mut self, handle: Handle) {
        self.offered.pop_if(|offer| offer.0 == handle.hold());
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

    /// False if no lock-delay follows the lease, however it ends.
    #[inline]
    pub(crate) fn may_delay(&self) -> bool {
        let has_none = matches!(&self.holds, Holds::One(_, hold) if !hold.may_delay());
        !has_none || self.delayed_until > Tick::ZERO
    }

    /// All holds with their numbers, in the order in which they were made.
    pub(crate) fn numbered(&self) -> impl Iterator<Item = (u64, &LeaseHold)> {
        self.holds.iter()
    }

    /// All holds, in the order in which they were made, lapsed ones included.
    pub(crate) fn holds(&self) -> impl Iterator<Item = &LeaseHold> {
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
    fn good(&self, number: u64, tick: Tick) -> Option<&LeaseHold> {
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
    /// Only an upgrade may give the lease its first former token, since `QueuedLeases` lists those.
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
        (hold, is_in_session): (LeaseHold, bool),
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
    ) -> Option<(u64, Vec<Weak<EndSignal>>)> {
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
    pub(crate) fn maintain(&mut self, tick: Tick, renew: impl Fn(&mut LeaseHold)) {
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
    pub(crate) fn watch(&mut self, number: u64, signal: &Arc<EndSignal>) {
        let watch = (number, Arc::downgrade(signal));
        super::add_watch(&mut self.watches, watch, |watch| &watch.1);
    }

    /// Adds a signal that a transfer sets. False if there has been one already.
    pub(crate) fn watch_transfer(&mut self, signal: &Arc<EndSignal>) -> bool {
        self.watch(TRANSFER, signal);
        !self.was_transferred
    }

    /// Adds a signal that a transfer or a new value sets.
    pub(crate) fn watch_change(&mut self, signal: &Arc<EndSignal>) {
        self.watch(CHANGE, signal);
    }

    /// Gives the lease another owner. Its holds lose their guards and their automatic renewal.
    /// Returns the signals of those guards, and those that watch for a transfer.
    pub(crate) fn transfer(&mut self, owner: OwnerId, tick: Tick) -> Vec<Weak<EndSignal>> {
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
    pub(crate) fn watches(&self) -> impl Iterator<Item = &Weak<EndSignal>> {
        self.watches.iter().map(|watch| &watch.1)
    }

    /// Takes the signals of guards that have just ceased to be good. (The signal of a hold that
    /// was left stays: for it, the end of the lease counts.)
    pub(crate) fn take_lapsed_watches(&mut self, tick: Tick) -> Vec<Weak<EndSignal>> {
        let mut watches = std::mem::take(&mut self.watches);
        let mut lost = self.take_gone();
        move_watches(&mut watches, &mut lost, &|number| {
            self.holds.get(number).is_some() && !self.is_good(number, tick)
        });
        self.watches = watches;
        lost
    }

    /// Takes the signals of guards that have lost the lease because their holds were forgotten.
    pub(crate) fn take_gone(&mut self) -> Vec<Weak<EndSignal>> {
        std::mem::take(&mut self.gone)
    }

    /// Takes over the signals of a lease that has moved from the table into the queue.
    pub(crate) fn adopt(&mut self, mut watches: Vec<HoldWatch>) {
        self.watches.append(&mut watches);
    }

    pub(crate) fn into_watches(self) -> Vec<HoldWatch> {
        self.watches
    }

    /// Whether it belongs to the owner of a reentrant request. The same number on another
    /// coordinator is another owner.
    #[inline]
    pub(super) fn is_of_owner(&self, request: &AcquireRequest) -> bool {
        self.owner == request.plain.owner && (!request.is_remote || self.is_listed_by(request))
    }

    #[cold]
    fn is_listed_by(&self, request: &AcquireRequest) -> bool {
        let tokens = self.former.values().copied().chain([self.token]);
        request.core().is_some_and(|core| core.owns(tokens))
    }

    /// Whether the request enters this lease instead of waiting for its end.
    pub(super) fn is_entered_by(&self, request: &AcquireRequest) -> bool {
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
            && (self.mode == Mode::Exclusive || self.attributes.permits >= request.permits())
            && self.token >= request.plain.at_least
    }
}

/// The end of the lock-delay of a hold that has ended uncleanly at the tick `end`.
pub(crate) fn delayed(hold: &LeaseHold, end: Tick, after: impl Fn(Tick, Duration) -> Tick) -> Tick {
    if hold.lock_delay.is_zero() {
        Tick::ZERO
    } else {
        after(end, hold.lock_delay)
    }
}

/// Moves the signals of the holds whose numbers `is_selected` picks to the end of `taken`.
#[inline(never)]
fn move_watches(
    watches: &mut Vec<HoldWatch>,
    taken: &mut Vec<Weak<EndSignal>>,
    is_selected: &dyn Fn(u64) -> bool,
) {
    for (_, signal) in watches.extract_if(.., |(number, _)| is_selected(*number)) {
        taken.push(signal);
    }
}
