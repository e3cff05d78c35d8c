//! The waiters of a space, and the order in which they are served.
//!
//! A request is granted if no lock of another transaction excludes it, and no earlier waiter does
//! (I7). Positions and ranges have one order of arrival.
//!
//! There is one exception, as for the upgrade of a key. A waiter that blocks a request may itself
//! wait for a lock of the same transaction, directly or behind other waiters. Then each would wait
//! for the other. So such a request *passes* all waiters. That is decided when it arrives. A cycle
//! that closes later, or through the waits of other transactions, is found by the search for
//! deadlocks, which then lets a waiter pass (`engine/deadlock`).
//!
//! Waiters for the same interval in the same mode form a *group*, in which only the first can be
//! next. So the end of a lock takes time in the number of groups that it has blocked, however long
//! these are. A waiter that passes is a group by itself. So is a waiter whose own transaction has a
//! lock that would exclude the others of its group.
//!
//! [Placeholders](RangeOrder::Placeholder) have groups of their own. Those that don't
//! exclude each other are each alone: a later one does not lead to what an earlier one waits for.

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};

use foldhash::fast::RandomState;

use super::index::IntervalIndex;
use super::{LockName, RangeLock, RangeTable};
use crate::queue::{RangeOrder, Waiter};
use crate::sync::Arc;
use crate::sync::shrink::{shrink, shrinks};
use crate::types::{Interval, Mode};

/// Up to this many locks of a waiter's transaction are checked one by one.
const FEW_LOCKS: usize = 16;

/// A transaction's request for a lock in a space.
#[derive(Clone, Debug)]
pub(crate) struct RangeAsk {
    pub(crate) interval: Interval,
    pub(crate) is_numeric: bool,
    pub(crate) mode: Mode,
    /// The id of the transaction.
    pub(crate) transaction: u64,
    /// It waits for locks only, and not for earlier waiters.
    pub(crate) passes: bool,
    pub(crate) order: RangeOrder,
}

#[derive(Debug)]
struct RangeWaiterGroup {
    interval: Interval,
    mode: Mode,
    passes: bool,
    order: RangeOrder,
    /// The numbers of its waiters, in their order. One that has left stays while it is between two
    /// others, and while most have not.
    numbers: VecDeque<u64>,
    /// The number of its waiters. Never 0.
    len: usize,
}

#[derive(Debug)]
struct RangeWaiter {
    group: u64,
    entry: (Arc<Waiter>, RangeAsk),
}

/// By the numbers of their waiters.
type RangeWaitersByNumber = HashMap<u64, RangeWaiter, RandomState>;

impl RangeWaiterGroup {
    fn first(&self) -> u64 {
        debug_assert!(self.len > 0, "a group goes with its last member");
        self.numbers.front().copied().unwrap_or(u64::MAX)
    }

    fn last(&self) -> u64 {
        self.numbers.back().copied().unwrap_or(0)
    }

    /// Drops the numbers of waiters that have left, as far as [`numbers`](Self::numbers) requires.
    fn drop_numbers(&mut self, has_left: impl Fn(u64) -> bool) {
        while self.numbers.len() > self.len && has_left(self.first()) {
            self.numbers.pop_front();
        }
        while self.numbers.len() > self.len && has_left(self.last()) {
            self.numbers.pop_back();
        }
        // Those in the middle go only when they are the majority, so that a departure takes
        // constant time on average.
        if self.numbers.len() > 2 * self.len {
            self.numbers.retain(|&number| !has_left(number));
        }
        if let Some(capacity) = shrinks(self.numbers.len(), self.numbers.capacity()) {
            self.numbers.shrink_to(capacity);
        }
    }

    fn excludes(&self, ask: &RangeAsk) -> bool {
        !self.mode.is_compatible(ask.mode) && self.interval.within(&ask.interval).is_some()
    }

    fn is_of(&self, ask: &RangeAsk) -> bool {
        self.mode == ask.mode && self.interval == ask.interval
    }
}

#[derive(Debug, Default)]
pub(super) struct RangeWaiters {
    /// By a serial number.
    groups: HashMap<u64, RangeWaiterGroup, RandomState>,
    index: IntervalIndex<u64>,
    /// The groups that further waiters may join.
    open: HashMap<(Interval, Mode, RangeOrder), u64, RandomState>,
    by_number: RangeWaitersByNumber,
    /// The groups whose first waiters may be next, in the order in which they are tried.
    candidates: BTreeSet<(u64, u64)>,
    serial: u64,
}

impl RangeWaiters {
    pub(super) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// The waiter with that number, if it is in that group.
    fn member(&self, group: u64, number: u64) -> Option<&(Arc<Waiter>, RangeAsk)> {
        let member = self.by_number.get(&number)?;
        (member.group == group).then_some(&member.entry)
    }

    /// Visits the groups that exclude that interval and mode, until `visit` returns something.
    fn find<'w, R>(
        &'w self,
        interval: &Interval,
        mode: Mode,
        mut visit: impl FnMut(u64, &'w RangeWaiterGroup) -> Option<R>,
    ) -> Option<R> {
        if self.is_empty() {
            return None;
        }
        self.index.find(mode.excluded_kinds(), interval, |id| {
            visit(id, self.groups.get(&id)?)
        })
    }

    #[inline(never)]
    fn excluding(&self, interval: &Interval, mode: Mode) -> Vec<(u64, &RangeWaiterGroup)> {
        let mut groups = vec![];
        self.find(interval, mode, |id, group| {
            groups.push((id, group));
            None::<()>
        });
        groups
    }

    /// Whether a group excludes the request, or the request would join one.
    #[inline(never)]
    fn meet(&self, ask: &RangeAsk) -> bool {
        let excluding = self.find(&ask.interval, ask.mode, |_, _| Some(()));
        excluding.is_some()
            || self
                .open
                .contains_key(&(ask.interval.clone(), ask.mode, ask.order))
    }

    /// Whether the request would wait behind one of these groups, directly or behind other waiters.
    #[inline(never)]
    fn lead_to<'w>(&'w self, ask: &RangeAsk, mut groups: Vec<(u64, &'w RangeWaiterGroup)>) -> bool {
        let mut seen = HashSet::with_hasher(RandomState::default());
        for &(id, _) in &groups {
            seen.insert(id);
        }
        while let Some((_, group)) = groups.pop() {
            if group.excludes(ask) || group.is_of(ask) {
                return true;
            }
            for (id, other) in self.excluding(&group.interval, group.mode) {
                let is_behind = !other.passes && other.last() > group.first();
                if is_behind && seen.insert(id) {
                    groups.push((id, other));
                }
            }
        }
        false
    }

    /// Notes that a lock or a waiter has gone.
    #[inline]
    pub(super) fn note_free(&mut self, interval: &Interval, mode: Mode) {
        if !self.is_empty() {
            self.note_free_slow(interval, mode);
        }
    }

    #[inline(never)]
    fn note_free_slow(&mut self, interval: &Interval, mode: Mode) {
        self.index.find(mode.excluded_kinds(), interval, |id| {
            self.candidates.insert(turn(id, self.groups.get(&id)?));
            None::<()>
        });
    }
}

/// The sort key of a group among the candidates.
fn turn(id: u64, group: &RangeWaiterGroup) -> (u64, u64) {
    (if group.passes { 0 } else { group.first() }, id)
}

impl RangeTable {
    /// An earlier waiter that blocks the request, if the request has that number.
    fn earlier(&self, ask: &RangeAsk, number: u64) -> Option<(u64, &RangeAsk)> {
        if ask.passes {
            return None;
        }
        self.waiters.find(&ask.interval, ask.mode, |_, group| {
            let first = Some(group.first())
                .filter(|&first| first < number && ask.order.waits_behind(group.order))?;
            Some((first, &self.waiter(first)?.1))
        })
    }

    /// Whether the request may be granted now, if it has that number among the waiters.
    pub(crate) fn admits(&self, ask: &RangeAsk, number: u64) -> bool {
        self.find_conflict(ask, |_, _| Some(())).is_none() && self.earlier(ask, number).is_none()
    }

    /// What a refusal names: a lock that excludes the request, or excludes a waiter that blocks it.
    pub(crate) fn obstacle<'t>(&'t self, mut ask: &'t RangeAsk) -> Option<RangeObstacle<'t>> {
        let mut number = u64::MAX;
        loop {
            if let Some((name, lock)) = self.find_conflict(ask, |name, lock| Some((name, lock))) {
                return Some(RangeObstacle::Lock(name, lock));
            }
            let Some(earlier) = self.earlier(ask, number) else {
                let (first, _) = self.waiter(number)?;
                return (ask.order.is_placeholder()).then_some(RangeObstacle::Placeholder(first));
            };
            (number, ask) = earlier;
        }
    }

    /// Whether the request has to pass the waiters; see the head of this file. `own` has the names
    /// of the transaction's locks, of all kinds, if they are known.
    pub(crate) fn has_to_pass(
        &self,
        ask: &RangeAsk,
        own: Option<impl ExactSizeIterator<Item = LockName>>,
    ) -> bool {
        if self.waiters.is_empty() || !self.waiters.meet(ask) {
            return false;
        }
        self.waiters
            .lead_to(ask, self.waiting_for(ask.transaction, own))
    }

    /// The groups that a lock of the transaction blocks. Starts from its locks or from the groups,
    /// whichever are fewer.
    fn waiting_for(
        &self,
        transaction: u64,
        own: Option<impl ExactSizeIterator<Item = LockName>>,
    ) -> Vec<(u64, &RangeWaiterGroup)> {
        let groups = &self.waiters.groups;
        let mut blocked = vec![];
        if let Some(own) = own
            && own.len() <= groups.len()
        {
            for name in own {
                let Some(lock) = self.get(name) else {
                    continue;
                };
                for interval in lock.intervals() {
                    blocked.append(&mut self.waiters.excluding(interval, lock.mode));
                }
            }
        } else {
            for (&id, group) in groups {
                if self.has_lock_against(transaction, &group.interval, group.mode) {
                    blocked.push((id, group));
                }
            }
        }
        // Its own placeholder is among them if it overlaps such a lock. That one is alone.
        blocked.retain(|(_, group)| {
            (self.waiter(group.first())).is_none_or(|(_, ask)| ask.transaction != transaction)
        });
        blocked
    }

    /// The number of waiters for the same interval in the same mode.
    pub(crate) fn waiters_like(&self, ask: &RangeAsk) -> usize {
        let open = self
            .waiters
            .open
            .get(&(ask.interval.clone(), ask.mode, ask.order));
        let group = open.and_then(|id| self.waiters.groups.get(id));
        group.map_or(0, |group| group.len)
    }

    /// Whether a lock of the request's transaction would exclude it, if the lock were another
    /// transaction's. Starts from these locks if they are few, and else from those that exclude it.
    fn meets_own(
        &self,
        ask: &RangeAsk,
        own: Option<impl ExactSizeIterator<Item = LockName>>,
    ) -> bool {
        let Some(own) = own.filter(|own| own.len() <= FEW_LOCKS) else {
            return self.has_lock_against(ask.transaction, &ask.interval, ask.mode);
        };
        for name in own {
            if let Some(lock) = self.get(name)
                && !lock.mode.is_compatible(ask.mode)
                && lock
                    .intervals()
                    .iter()
                    .any(|held| held.within(&ask.interval).is_some())
            {
                return true;
            }
        }
        false
    }

    #[inline(never)]
    fn has_lock_against(&self, transaction: u64, interval: &Interval, mode: Mode) -> bool {
        let own = self.held.find(mode.excluded_kinds(), interval, |name| {
            self.get(name)
                .filter(|lock| lock.transaction == transaction)
        });
        own.is_some()
    }

    /// Adds a waiter, which has its number, and returns its group. `own` has the names of its
    /// transaction's locks.
    pub(crate) fn add_waiter(
        &mut self,
        waiter: Arc<Waiter>,
        ask: RangeAsk,
        own: Option<impl ExactSizeIterator<Item = LockName>>,
    ) -> u64 {
        let is_shared_placeholder = ask.order.is_placeholder() && ask.mode.is_compatible(ask.mode);
        let is_alone = ask.passes || is_shared_placeholder || self.meets_own(&ask, own);
        self.add_to_group(waiter, ask, is_alone)
    }

    /// Adds a waiter to the open group for its request, or to one of its own if it `is_alone`.
    #[inline(never)]
    fn add_to_group(&mut self, waiter: Arc<Waiter>, ask: RangeAsk, is_alone: bool) -> u64 {
        debug_assert!(is_alone || !ask.passes, "a waiter that passes is alone");
        let waiters = &mut self.waiters;
        waiters.serial += 1;
        let id = if is_alone {
            waiters.serial
        } else {
            let like = waiters
                .open
                .entry((ask.interval.clone(), ask.mode, ask.order));
            *like.or_insert(waiters.serial)
        };
        let group = waiters.groups.entry(id).or_insert_with(|| {
            waiters.index.insert(ask.mode, &ask.interval, id, id);
            RangeWaiterGroup {
                interval: ask.interval.clone(),
                mode: ask.mode,
                passes: ask.passes,
                order: ask.order,
                numbers: VecDeque::new(),
                len: 0,
            }
        });
        let number = waiter.number();
        let before = group.numbers.iter().rposition(|&other| other < number);
        group.numbers.insert(before.map_or(0, |at| at + 1), number);
        group.len += 1;
        let entry = (waiter, ask);
        waiters
            .by_number
            .insert(number, RangeWaiter { group: id, entry });
        id
    }

    /// Lets the waiter with that number pass from now on.
    pub(crate) fn let_pass(&mut self, number: u64) {
        if let Some((waiter, mut ask)) = self.waiter(number).cloned() {
            ask.passes = true;
            self.remove_waiter(number, false);
            let id = self.add_to_group(waiter, ask, true);
            self.waiters.candidates.insert((0, id));
        }
    }

    /// The waiter with that number, and its request.
    pub(crate) fn waiter(&self, number: u64) -> Option<&(Arc<Waiter>, RangeAsk)> {
        Some(&self.waiters.by_number.get(&number)?.entry)
    }

    /// Takes a waiter out. Unless it `was_granted`, the waiters behind it may be next.
    pub(crate) fn remove_waiter(&mut self, number: u64, was_granted: bool) -> Option<Arc<Waiter>> {
        let waiters = &mut self.waiters;
        let RangeWaiter {
            group: id,
            entry: (waiter, ask),
        } = waiters.by_number.remove(&number)?;
        let group = waiters.groups.get_mut(&id)?;
        let was_first = group.first() == number;
        group.len -= 1;
        if group.len == 0 {
            waiters.groups.remove(&id);
            waiters.index.remove(ask.mode, &ask.interval, id);
            let like = (ask.interval.clone(), ask.mode, ask.order);
            if waiters.open.get(&like) == Some(&id) {
                waiters.open.remove(&like);
            }
            shrink(&mut waiters.groups);
            shrink(&mut waiters.open);
        } else {
            let members = &waiters.by_number;
            group.drop_numbers(|number| members.get(&number).is_none_or(|own| own.group != id));
            if was_first {
                waiters.candidates.insert(turn(id, group));
            }
        }
        shrink(&mut waiters.by_number);
        if was_first && !was_granted {
            waiters.note_free(&ask.interval, ask.mode);
        }
        Some(waiter)
    }

    /// A waiter that may be granted now. The caller takes it out, or calls
    /// [`retry_all`](Self::retry_all) later.
    pub(crate) fn next_turn(&mut self) -> Option<(Arc<Waiter>, RangeAsk)> {
        // Most calls find none, and the test is quicker than the search.
        while !self.waiters.candidates.is_empty()
            && let Some((_, id)) = self.waiters.candidates.pop_first()
        {
            if let Some(number) = self.waiters.groups.get(&id).map(RangeWaiterGroup::first)
                && let Some(first) = self.waiter(number)
                && !first.1.order.is_placeholder()
                && self.admits(&first.1, number)
            {
                return Some(first.clone());
            }
        }
        None
    }

    /// Makes [`next_turn`](Self::next_turn) check all waiters.
    pub(crate) fn retry_all(&mut self) {
        let RangeWaiters {
            groups, candidates, ..
        } = &mut self.waiters;
        candidates.extend(groups.iter().map(|(&id, group)| turn(id, group)));
    }

    /// In no order.
    pub(crate) fn waiters(&self) -> impl Iterator<Item = &(Arc<Waiter>, RangeAsk)> {
        self.waiters.by_number.values().map(|member| &member.entry)
    }

    /// The waiters that this interval and mode exclude.
    pub(crate) fn waiters_against(
        &self,
        interval: &Interval,
        mode: Mode,
    ) -> impl Iterator<Item = &(Arc<Waiter>, RangeAsk)> + use<'_> {
        let groups = self.waiters.excluding(interval, mode).into_iter();
        groups.flat_map(move |(id, group)| {
            let numbers = group.numbers.iter();
            numbers.filter_map(move |&number| self.waiters.member(id, number))
        })
    }

    /// Of each group that blocks that waiter, the last member before it. That member waits for
    /// everything that the earlier ones wait for. The flag says whether it asks for the same as the
    /// waiter.
    pub(crate) fn nearest_ahead(&self, ask: &RangeAsk, number: u64) -> Vec<(&Arc<Waiter>, bool)> {
        if ask.passes {
            return vec![];
        }
        let own = self.waiters.by_number.get(&number).map(|own| own.group);
        let mut nearest = vec![];
        for (id, group) in self.waiters.excluding(&ask.interval, ask.mode) {
            if !ask.order.waits_behind(group.order) {
                continue;
            }
            let before = group.numbers.partition_point(|&other| other < number);
            let mut earlier = group.numbers.range(..before).rev();
            if let Some((waiter, _)) = earlier.find_map(|&other| self.waiters.member(id, other)) {
                nearest.push((waiter, Some(id) == own));
            }
        }
        nearest
    }
}

/// What keeps a request from being granted.
pub(crate) enum RangeObstacle<'t> {
    Lock(LockName, &'t RangeLock),
    /// It stands for a range that waits in another shard.
    Placeholder(&'t Waiter),
}
