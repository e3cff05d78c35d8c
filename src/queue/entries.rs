//! The entries of a lease.
//!
//! A lease that its owner enters again has one *entry* for each acquisition. The lease lasts as
//! long as its longest entry, in the strongest mode among the entries that last, and the manager
//! renews each entry that asks for it. When an entry is *left* (released), its deadline, mode and
//! renewal no longer count. Only its minimum hold stays, which is meant to outlast a release.
//!
//! An entry that is past its own deadline has *lapsed*: it holds the lease no longer, and its
//! lock-delay begins then. The guard of a lapsed entry stays *good* (usable) while the other
//! entries hold the key in a mode that covers its own: it may still renew its entry. A caller that
//! has only the token can't.
//!
//! An upgrade gives the lease a new token. The other entries keep the token that their guards have.
//! Such a *former* token names the lease until the last entry that has it is left.

use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::time::Duration;

use crate::table::BY_TOKEN;
use crate::types::{KINDS, Mode, Tick};

/// If a lease has more entries than this, lapsed ones are forgotten one by one. That bounds the
/// memory of entries that are never left.
const FEW: usize = 16;

/// The automatic renewal of an entry by the manager.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AutoRenewal {
    pub(crate) ttl: Duration,
    /// The tick of the next renewal.
    pub(crate) next: Tick,
}

/// The mode, deadline and options of one acquisition of a lease.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Entry {
    pub(crate) mode: Mode,
    /// For an entry in a session, [`Tick::ENDLESS`] or the cap.
    pub(crate) deadline: Tick,
    /// No renewal goes beyond this tick: the end of `max_hold`.
    pub(crate) cap: Tick,
    /// The lock-delay after an unclean end.
    pub(crate) lock_delay: Duration,
    /// Until this tick the key is granted to no other owner, even if the entry is left before.
    pub(crate) min_until: Tick,
    pub(crate) auto_renewal: Option<AutoRenewal>,
    /// The number of acquisitions that this entry stands for. Only a checkpoint of format 1, which
    /// does not store them separately, makes more than one.
    pub(crate) times: u32,
    /// The entry has no guard, or may have none: it is left by token.
    pub(crate) unguarded: bool,
    /// The thread was already panicking when it made the request. Then a panic that drops the guard
    /// is no unclean end.
    pub(crate) unwinding: bool,
}

impl Entry {
    /// An exclusive entry that asks for nothing else.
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

    /// Makes the entry last until that deadline or longer, but not beyond its cap.
    pub(crate) fn extend(&mut self, deadline: Tick) {
        self.deadline = self.deadline.max(deadline.min(self.cap));
    }

    /// Sets the next renewal to that tick, or to an earlier one if the entry has less than its TTL
    /// left.
    pub(crate) fn renew_next(&mut self, current_tick: Tick, tick: Tick) {
        let third = (self.deadline.ticks_since(current_tick) / 3).max(1);
        if let Some(auto_renewal) = &mut self.auto_renewal {
            auto_renewal.next = tick.min(current_tick.saturating_add(third));
        }
    }

    /// Postpones a renewal, because no caller has taken the entry yet. Once the entry has lapsed,
    /// the manager does not renew it before its guard has.
    pub(crate) fn defer_renewal(&mut self, tick: Tick) {
        self.renew_next(tick, Tick::ENDLESS);
        if self.deadline <= tick
            && let Some(auto_renewal) = &mut self.auto_renewal
        {
            auto_renewal.next = Tick::ENDLESS;
        }
    }

    /// The guard has renewed the entry: the manager goes on from there.
    pub(crate) fn resume_renewal(&mut self, tick: Tick) {
        if let Some(auto_renewal) = self.auto_renewal {
            self.renew_next(tick, auto_renewal.next);
        }
    }

    fn renewal(&self) -> Option<Tick> {
        self.auto_renewal.map(|auto_renewal| auto_renewal.next)
    }
}

/// The mode and deadline of a lease at a tick, as its entries give them together.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Summary {
    pub(crate) mode: Mode,
    pub(crate) deadline: Tick,
    /// The lease ends at the cap of an entry.
    pub(crate) capped: bool,
    /// The next tick at which an entry has to be renewed, or the mode gets weaker.
    pub(crate) visit: Option<Tick>,
}

/// All entries of a lease. A single entry takes no list. With more, each operation takes time in
/// the logarithm of their number, if not said otherwise.
#[derive(Debug)]
pub(crate) enum Entries {
    One(u64, Entry),
    Many(Box<Many>),
}

#[derive(Debug, Default)]
pub(crate) struct Many {
    by_number: BTreeMap<u64, Entry>,
    /// Deadlines and entry numbers, for each kind of mode.
    lasting: [BTreeSet<(Tick, u64)>; KINDS],
    /// Ticks of the automatic renewals, and entry numbers.
    renewals: BTreeSet<(Tick, u64)>,
    /// Numbers of the entries that are left by token.
    unguarded: BTreeSet<u64>,
}

impl Many {
    #[inline(never)]
    fn insert(&mut self, number: u64, entry: Entry) {
        self.lasting[entry.mode.kind() as usize].insert((entry.deadline, number));
        if let Some(next) = entry.renewal() {
            self.renewals.insert((next, number));
        }
        if entry.unguarded {
            self.unguarded.insert(number);
        }
        self.by_number.insert(number, entry);
    }

    #[inline(never)]
    fn remove(&mut self, number: u64) -> Option<Entry> {
        let entry = self.by_number.remove(&number)?;
        self.lasting[entry.mode.kind() as usize].remove(&(entry.deadline, number));
        if let Some(next) = entry.renewal() {
            self.renewals.remove(&(next, number));
        }
        self.unguarded.remove(&number);
        Some(entry)
    }

    #[inline(never)]
    fn summary(&self, current_tick: Tick) -> Summary {
        // Of each kind of mode, the entry that lasts longest.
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
        for entry in longest.iter().flatten() {
            let end = entry.deadline;
            if current_tick < end && end < deadline && mode_after(&longest, end) != Some(mode) {
                visit = Some(visit.map_or(end, |visit| visit.min(end)));
            }
        }
        let last = self.by_number.get(&number);
        Summary {
            mode,
            deadline,
            capped: last.is_some_and(|entry| entry.deadline >= entry.cap),
            visit,
        }
    }

    /// The entry for [`Entries::by_token`].
    #[inline(never)]
    fn by_token(&self, tick: Tick) -> Option<u64> {
        for number in self.unguarded.iter().rev() {
            if self.by_number[number].deadline > tick {
                return Some(*number);
            }
        }
        let mut all = self.by_number.iter();
        let (number, _) = all.rfind(|(_, entry)| entry.deadline > tick)?;
        Some(*number)
    }
}

/// The joined mode of the entries that last beyond a tick. (Shared entries and permits exclude each
/// other. If both are left of an exclusive lease, it stays exclusive.)
#[inline(never)]
fn mode_after(entries: &[Option<&Entry>], tick: Tick) -> Option<Mode> {
    let mut joined: Option<Mode> = None;
    for entry in entries.iter().flatten() {
        if entry.deadline > tick {
            joined = Some(joined.map_or(entry.mode, |mode| mode.join(entry.mode)));
        }
    }
    joined
}

/// The entries of a lease with their numbers.
enum Iter<'e> {
    One(Option<(u64, &'e Entry)>),
    Many(btree_map::Iter<'e, u64, Entry>),
}

impl<'e> Iterator for Iter<'e> {
    type Item = (u64, &'e Entry);

    #[inline(never)]
    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::One(only) => only.take(),
            Self::Many(many) => many.next().map(|(&number, entry)| (number, entry)),
        }
    }
}

impl Entries {
    pub(crate) fn summary(&self, tick: Tick) -> Summary {
        match self {
            Self::One(_, entry) => Summary {
                mode: entry.mode,
                deadline: entry.deadline,
                capped: entry.deadline >= entry.cap,
                visit: entry.renewal(),
            },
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
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &Entry)> {
        match self {
            Self::One(number, entry) => Iter::One(Some((*number, entry))),
            Self::Many(many) => Iter::Many(many.by_number.iter()),
        }
    }

    /// The numbers of the entries that last beyond that tick.
    #[inline(never)]
    pub(crate) fn lasting(&self, tick: Tick) -> Vec<u64> {
        let mut numbers = vec![];
        for (number, entry) in self.iter() {
            if entry.deadline > tick {
                numbers.push(number);
            }
        }
        numbers
    }

    #[inline(never)]
    pub(crate) fn get(&self, number: u64) -> Option<&Entry> {
        match self {
            Self::One(only, entry) => (*only == number).then_some(entry),
            Self::Many(many) => many.by_number.get(&number),
        }
    }

    #[inline(never)]
    pub(crate) fn insert(&mut self, number: u64, entry: Entry) {
        if let Self::One(first, only) = self {
            let mut many = Box::<Many>::default();
            many.insert(*first, *only);
            *self = Self::Many(many);
        }
        if let Self::Many(many) = self {
            many.insert(number, entry);
        }
    }

    /// Takes one of several entries out. The last one stays.
    #[inline(never)]
    pub(crate) fn remove(&mut self, number: u64) -> Option<Entry> {
        let Self::Many(many) = self else {
            return None;
        };
        let removed = many.remove(number)?;
        if many.by_number.len() == 1
            && let Some((number, entry)) = many.by_number.pop_first()
        {
            *self = Self::One(number, entry);
        }
        Some(removed)
    }

    pub(crate) fn change<R>(&mut self, number: u64, f: impl FnOnce(&mut Entry) -> R) -> Option<R> {
        match self {
            Self::One(only, entry) => (*only == number).then(|| f(entry)),
            Self::Many(many) => {
                let mut entry = many.remove(number)?;
                let result = f(&mut entry);
                many.insert(number, entry);
                Some(result)
            }
        }
    }

    /// Takes out one entry that has lapsed by that tick, if there are more than a few.
    pub(crate) fn forget_lapsed(&mut self, tick: Tick) -> Option<(u64, Entry)> {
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
        self.remove(number).map(|entry| (number, entry))
    }

    /// The entry that is left by a caller that has only the token: the latest one without a guard,
    /// or else the latest one.
    pub(crate) fn by_token(&self, tick: Tick) -> Option<u64> {
        match self {
            Self::One(only, _) => Some(*only),
            Self::Many(many) => many.by_token(tick),
        }
    }

    /// Resolves `number`, which may be `BY_TOKEN`, to the number of an entry.
    pub(crate) fn named(&self, number: u64, tick: Tick) -> Option<u64> {
        match number {
            BY_TOKEN => self.by_token(tick),
            number => Some(number),
        }
    }

    /// Whether the manager renews any entry.
    pub(crate) fn are_auto_renewed(&self) -> bool {
        match self {
            Self::One(_, entry) => entry.auto_renewal.is_some(),
            Self::Many(many) => !many.renewals.is_empty(),
        }
    }

    /// The numbers of the entries that the manager has to renew by that tick.
    pub(crate) fn to_renew(&self, tick: Tick) -> Vec<u64> {
        let mut numbers = vec![];
        match self {
            Self::One(number, entry) => {
                if entry.renewal().is_some_and(|next| next <= tick) {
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

    /// The number of acquisitions that hold the lease. Takes time in the number of entries.
    pub(crate) fn count(&self, tick: Tick) -> u32 {
        let lasting = self.iter().filter(|(_, entry)| entry.deadline > tick);
        let times = lasting.map(|(_, entry)| entry.times);
        times.fold(0, u32::saturating_add)
    }

    /// Whether one more acquisition may enter. A checkpoint counts entries in 32 bits.
    pub(crate) fn has_capacity(&self) -> bool {
        let times = match self {
            Self::One(_, entry) => entry.times,
            // Only the first entry can stand for several acquisitions.
            Self::Many(many) => many
                .by_number
                .first_key_value()
                .map_or(0, |first| first.1.times),
        };
        u32::try_from(self.len()).is_ok_and(|others| times.checked_add(others).is_some())
    }
}
