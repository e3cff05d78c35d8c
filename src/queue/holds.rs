//! The holds of a lease.
//!
//! A lease that its owner enters again has one *hold* for each acquisition. The lease lasts as
//! long as its longest hold, in the strongest mode among the holds that last, and the manager
//! renews each hold that asks for it. When a hold is *left* (released), its deadline, mode and
//! renewal no longer count. Only its minimum hold stays, which is meant to outlast a release.
//!
//! A hold that is past its own deadline has *lapsed*: it keeps the lease no longer, and its
//! lock-delay begins then. The guard of a lapsed hold stays *good* (usable) while the other
//! holds keep the key in a mode that covers its own: it may still renew its hold. A caller that
//! has only the token can't.
//!
//! An upgrade gives the lease a new token. The other holds keep the token that their guards have.
//! Such a *former* token names the lease until the last hold that has it is left.

use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::time::Duration;

use crate::table::BY_TOKEN;
use crate::types::{KINDS, Mode, Tick};

/// If a lease has more holds than this, lapsed ones are forgotten one by one. That bounds the
/// memory of holds that are never left.
const FEW: usize = 16;

/// The automatic renewal of a hold by the manager.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AutoRenewal {
    pub(crate) ttl: Duration,
    /// The tick of the next renewal.
    pub(crate) next: Tick,
}

/// The mode, deadline and options of one acquisition of a lease.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaseHold {
    pub(crate) mode: Mode,
    /// For a hold in a session, [`Tick::ENDLESS`] or the cap.
    pub(crate) deadline: Tick,
    /// No renewal goes beyond this tick: the end of `max_hold`.
    pub(crate) cap: Tick,
    /// The lock-delay after an unclean end.
    pub(crate) lock_delay: Duration,
    /// Until this tick the key is granted to no other owner, even if the hold is left before.
    pub(crate) min_until: Tick,
    pub(crate) auto_renewal: Option<AutoRenewal>,
    /// The number of acquisitions that this hold stands for. Only a checkpoint of format 1, which
    /// does not store them separately, makes more than one.
    pub(crate) times: u32,
    /// The hold has no guard, or may have none: it is left by token.
    pub(crate) unguarded: bool,
    /// The thread was already panicking when it made the request. Then a panic that drops the guard
    /// is no unclean end.
    pub(crate) unwinding: bool,
}

impl LeaseHold {
    /// An exclusive hold that asks for nothing else.
    #[inline]
    pub(crate) fn plain(deadline: Tick) -> Self {
        Self {
            mode: Mode::Exclusive,
            deadline,
            cap: Tick::ENDLESS,
            lock_delay: Duration::ZERO,
            min_until: Tick::ZERO,
            auto_renewal: None,
            times: 1,
            unguarded: true,
            unwinding: false,
        }
    }

    #[inline]
    pub(crate) fn has_options(&self) -> bool {
        self.cap < Tick::ENDLESS || self.may_delay() || self.auto_renewal.is_some()
    }

    /// Whether its end may keep the key from the next owner.
    #[inline]
    pub(crate) fn may_delay(&self) -> bool {
        !self.lock_delay.is_zero() || self.min_until > Tick::ZERO
    }

    /// Makes the hold last until that deadline or longer, but not beyond its cap.
    pub(crate) fn extend(&mut self, deadline: Tick) {
        self.deadline = self.deadline.max(deadline.min(self.cap));
    }

    /// Sets the next renewal to that tick, or to an earlier one if the hold has less than its TTL
    /// left.
    pub(crate) fn renew_next(&mut self, current_tick: Tick, tick: Tick) {
        let third = (self.deadline.ticks_since(current_tick) / 3).max(1);
        if let Some(auto_renewal) = &mut self.auto_renewal {
            auto_renewal.next = tick.min(current_tick.saturating_add(third));
        }
    }

    /// Postpones a renewal, because no caller has taken the hold yet. Once the hold has lapsed,
    /// the manager does not renew it before its guard has.
    pub(crate) fn defer_renewal(&mut self, tick: Tick) {
        self.renew_next(tick, Tick::ENDLESS);
        if self.deadline <= tick
            && let Some(auto_renewal) = &mut self.auto_renewal
        {
            auto_renewal.next = Tick::ENDLESS;
        }
    }

    /// The guard has renewed the hold: the manager goes on from there.
    pub(crate) fn resume_renewal(&mut self, tick: Tick) {
        if let Some(auto_renewal) = self.auto_renewal {
            self.renew_next(tick, auto_renewal.next);
        }
    }

    fn renewal(&self) -> Option<Tick> {
        self.auto_renewal.map(|auto_renewal| auto_renewal.next)
    }

    /// That of a lease with only this hold.
    #[inline]
    pub(super) fn summary(&self) -> HoldsSummary {
        HoldsSummary {
            mode: self.mode,
            deadline: self.deadline,
            capped: self.deadline >= self.cap,
            visit: self.renewal(),
        }
    }
}

/// The mode and deadline of a lease at a tick, as its holds give them together.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HoldsSummary {
    pub(crate) mode: Mode,
    pub(crate) deadline: Tick,
    /// The lease ends at the cap of a hold.
    pub(crate) capped: bool,
    /// The next tick at which a hold has to be renewed, or the mode gets weaker.
    pub(crate) visit: Option<Tick>,
}

/// All holds of a lease. A single hold takes no list. With more, each operation takes time in
/// the logarithm of their number, if not said otherwise.
#[derive(Debug)]
pub(crate) enum Holds {
    One(u64, LeaseHold),
    Many(Box<ManyHolds>),
}

#[derive(Debug, Default)]
pub(crate) struct ManyHolds {
    by_number: BTreeMap<u64, LeaseHold>,
    /// Deadlines and hold numbers, for each kind of mode.
    lasting: [BTreeSet<(Tick, u64)>; KINDS],
    /// Ticks of the automatic renewals, and hold numbers.
    renewals: BTreeSet<(Tick, u64)>,
    /// Numbers of the holds that are left by token.
    unguarded: BTreeSet<u64>,
}

impl ManyHolds {
    #[inline(never)]
    fn insert(&mut self, number: u64, hold: LeaseHold) {
        self.lasting[hold.mode.kind() as usize].insert((hold.deadline, number));
        if let Some(next) = hold.renewal() {
            self.renewals.insert((next, number));
        }
        if hold.unguarded {
            self.unguarded.insert(number);
        }
        self.by_number.insert(number, hold);
    }

    #[inline(never)]
    fn remove(&mut self, number: u64) -> Option<LeaseHold> {
        let hold = self.by_number.remove(&number)?;
        self.lasting[hold.mode.kind() as usize].remove(&(hold.deadline, number));
        if let Some(next) = hold.renewal() {
            self.renewals.remove(&(next, number));
        }
        self.unguarded.remove(&number);
        Some(hold)
    }

    #[inline(never)]
    fn summary(&self, current_tick: Tick) -> HoldsSummary {
        // Of each kind of mode, the hold that lasts longest.
        let mut longest = [None; KINDS];
        let mut last = (Tick::ZERO, 0);
        for (kind, lasting) in self.lasting.iter().enumerate() {
            if let Some(&(deadline, number)) = lasting.last() {
                longest[kind] = self.by_number.get(&number);
                last = last.max((deadline, number));
            }
        }
        let (deadline, number) = last;
        let mode = mode_after(&longest, current_tick).unwrap_or_default();
        let mut visit = self.renewals.first().map(|&(next, _)| next);
        for hold in longest.iter().flatten() {
            let end = hold.deadline;
            if current_tick < end && end < deadline && mode_after(&longest, end) != Some(mode) {
                visit = Some(visit.map_or(end, |visit| visit.min(end)));
            }
        }
        let last = self.by_number.get(&number);
        HoldsSummary {
            mode,
            deadline,
            capped: last.is_some_and(|hold| hold.deadline >= hold.cap),
            visit,
        }
    }

    /// The hold for [`Holds::by_token`].
    #[inline(never)]
    fn by_token(&self, tick: Tick) -> Option<u64> {
        for number in self.unguarded.iter().rev() {
            if self.by_number[number].deadline > tick {
                return Some(*number);
            }
        }
        let mut all = self.by_number.iter();
        let (number, _) = all.rfind(|(_, hold)| hold.deadline > tick)?;
        Some(*number)
    }
}

/// The joined mode of the holds that last beyond a tick. (Shared holds and permits exclude each
/// other. If both are left of an exclusive lease, it stays exclusive.)
#[inline(never)]
fn mode_after(holds: &[Option<&LeaseHold>], tick: Tick) -> Option<Mode> {
    let mut joined: Option<Mode> = None;
    for hold in holds.iter().flatten() {
        if hold.deadline > tick {
            joined = Some(joined.map_or(hold.mode, |mode| mode.join(hold.mode)));
        }
    }
    joined
}

/// The holds of a lease with their numbers.
enum HoldsIter<'e> {
    One(Option<(u64, &'e LeaseHold)>),
    Many(btree_map::Iter<'e, u64, LeaseHold>),
}

impl<'e> Iterator for HoldsIter<'e> {
    type Item = (u64, &'e LeaseHold);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::One(only) => only.take(),
            Self::Many(many) => many.next().map(|(&number, hold)| (number, hold)),
        }
    }
}

impl Holds {
    #[inline]
    pub(crate) fn summary(&self, tick: Tick) -> HoldsSummary {
        match self {
            Self::One(_, hold) => hold.summary(),
            Self::Many(many) => many.summary(tick),
        }
    }

    fn len(&self) -> usize {
        match self {
            Self::One(..) => 1,
            Self::Many(many) => many.by_number.len(),
        }
    }

    /// In the order in which they were made.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &LeaseHold)> {
        match self {
            Self::One(number, hold) => HoldsIter::One(Some((*number, hold))),
            Self::Many(many) => HoldsIter::Many(many.by_number.iter()),
        }
    }

    /// The numbers of the holds that last beyond that tick.
    #[inline(never)]
    pub(crate) fn lasting(&self, tick: Tick) -> Vec<u64> {
        let mut numbers = vec![];
        for (number, hold) in self.iter() {
            if hold.deadline > tick {
                numbers.push(number);
            }
        }
        numbers
    }

    #[inline(never)]
    pub(crate) fn get(&self, number: u64) -> Option<&LeaseHold> {
        match self {
            Self::One(only, hold) => (*only == number).then_some(hold),
            Self::Many(many) => many.by_number.get(&number),
        }
    }

    #[inline(never)]
    pub(crate) fn insert(&mut self, number: u64, hold: LeaseHold) {
        if let Self::One(first, only) = self {
            let mut many = Box::<ManyHolds>::default();
            many.insert(*first, *only);
            *self = Self::Many(many);
        }
        if let Self::Many(many) = self {
            many.insert(number, hold);
        }
    }

    /// Takes one of several holds out. The last one stays.
    #[inline(never)]
    pub(crate) fn remove(&mut self, number: u64) -> Option<LeaseHold> {
        let Self::Many(many) = self else {
            return None;
        };
        let removed = many.remove(number)?;
        if many.by_number.len() == 1
            && let Some((number, hold)) = many.by_number.pop_first()
        {
            *self = Self::One(number, hold);
        }
        Some(removed)
    }

    pub(crate) fn change<R>(
        &mut self,
        number: u64,
        f: impl FnOnce(&mut LeaseHold) -> R,
    ) -> Option<R> {
        match self {
            Self::One(only, hold) => (*only == number).then(|| f(hold)),
            Self::Many(many) => {
                let mut hold = many.remove(number)?;
                let result = f(&mut hold);
                many.insert(number, hold);
                Some(result)
            }
        }
    }

    /// Takes out one hold that has lapsed by that tick, if there are more than a few.
    pub(crate) fn forget_lapsed(&mut self, tick: Tick) -> Option<(u64, LeaseHold)> {
        let Self::Many(many) = self else {
            return None;
        };
        if many.by_number.len() <= FEW {
            return None;
        }
        let firsts = many.lasting.iter().filter_map(BTreeSet::first);
        let &(deadline, number) = firsts.min()?;
        if deadline > tick {
            return None;
        }
        self.remove(number).map(|hold| (number, hold))
    }

    /// The hold that is left by a caller that has only the token: the latest one without a guard,
    /// or else the latest one.
    pub(crate) fn by_token(&self, tick: Tick) -> Option<u64> {
        match self {
            Self::One(only, _) => Some(*only),
            Self::Many(many) => many.by_token(tick),
        }
    }

    /// Resolves `number`, which may be `BY_TOKEN`, to the number of a hold.
    pub(crate) fn named(&self, number: u64, tick: Tick) -> Option<u64> {
        match number {
            BY_TOKEN => self.by_token(tick),
            number => Some(number),
        }
    }

    /// Whether the manager renews any hold.
    pub(crate) fn are_auto_renewed(&self) -> bool {
        match self {
            Self::One(_, hold) => hold.auto_renewal.is_some(),
            Self::Many(many) => !many.renewals.is_empty(),
        }
    }

    /// The numbers of the holds that the manager has to renew by that tick.
    pub(crate) fn to_renew(&self, tick: Tick) -> Vec<u64> {
        let mut numbers = vec![];
        match self {
            Self::One(number, hold) => {
                if hold.renewal().is_some_and(|next| next <= tick) {
                    numbers.push(*number);
                }
            }
            Self::Many(many) => {
                for &(next, number) in &many.renewals {
                    if next > tick {
                        break;
                    }
                    numbers.push(number);
                }
            }
        }
        numbers
    }

    /// The number of acquisitions that hold the lease. Takes time in the number of holds.
    pub(crate) fn count(&self, tick: Tick) -> u32 {
        let lasting = self.iter().filter(|(_, hold)| hold.deadline > tick);
        let times = lasting.map(|(_, hold)| hold.times);
        times.fold(0, u32::saturating_add)
    }

    /// Whether one more acquisition may enter. A checkpoint counts holds in 32 bits.
    pub(crate) fn has_capacity(&self) -> bool {
        let times = match self {
            Self::One(_, hold) => hold.times,
            // Only the first hold can stand for several acquisitions.
            Self::Many(many) => many
                .by_number
                .first_key_value()
                .map_or(0, |first| first.1.times),
        };
        u32::try_from(self.len()).is_ok_and(|others| times.checked_add(others).is_some())
    }
}
