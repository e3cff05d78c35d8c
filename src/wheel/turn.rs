//! One shard's part of an advance, for the one thread that advances.
//!
//! A turn stores the new position, then takes the slots that it has passed, level by level; then
//! the slots that are flagged `overdue`; then the early stack. Each cell that it finds is either
//! visited, if it is due, or put in the slot where it belongs by now.
//!
//! - The thread holds the lock of `WheelBacklog`, so its only rivals are registrars. They push,
//!   flag, link an unlinked cell and request earlier visits. They never take a cell off a list.
//! - The link of a cell is read before its word lets registrars have the cell again.
//! - After a registration has become later, or been dropped, the cell gets another visit: a grant
//!   may have relied on the old word.

use scopeguard::{ScopeGuard, guard};

use super::early::Early;
use super::shard::{
    EMPTY, LEVELS, LISTS_PER_SLOT, Lists, WheelLink, WheelShard, ahead, clamp, level, locate,
    range, slot, slots, start,
};
use super::word::WheelWord;
use super::{Cells, Wheel};
use crate::sync::failpoint::failpoint;
use crate::sync::hint::prefetch;
use crate::sync::{AtomicU64, MODELLED, Ordering, fence, fence_after_rmw};

/// How many cells a wheel moves from each level to the one below in a tick, if they can wait: some
/// 50 microseconds of work. At that rate 8 million cells move in a range of the last level. (Tests
/// move fewer, to see this with few cells.)
pub(super) const MOVES_PER_TICK: u64 = match () {
    () if MODELLED => 1,
    () if cfg!(any(test, fuzzing)) => 4,
    () => 512,
};

/// Cells that have their memory fetched together, ahead of their visits.
const AHEAD: usize = crate::table::CHUNK;

/// The state of a shard that the advancing thread keeps from one turn to the next.
#[derive(Debug, Default)]
pub(super) struct WheelBacklog {
    early: Early,
    /// For each level, the rest of the lists of its next range, which are on their way to the level
    /// below. The first level never has one.
    pub(super) moving: [Lists; LEVELS],
}

impl WheelBacklog {
    #[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
    pub(super) fn early_entries(&self) -> usize {
        self.early.size().0
    }

    #[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
    pub(super) fn early_capacity(&self) -> usize {
        self.early.size().1
    }
}

/// The result of an advance so far.
#[derive(Debug)]
pub(super) struct AdvanceTally {
    pub(super) visits: u64,
    /// The first tick for which this advance itself has queued anything.
    pub(super) earliest: u64,
    /// Whether a registration on the way found the driver asleep for too long.
    pub(super) wake: bool,
}

/// The state of an advance in one shard. When it is dropped, at the end or by a panic of `visit`,
/// it puts back all cells that it still holds.
pub(super) struct WheelTurn<'a, C: Cells, L: FnMut(u32, u64) -> Option<u64>> {
    pub(super) wheel: &'a Wheel,
    pub(super) shard: &'a WheelShard,
    pub(super) cells: &'a C,
    pub(super) visit: &'a mut L,
    pub(super) now: u64,
    pub(super) backlog: &'a mut WheelBacklog,
    pub(super) tally: &'a mut AdvanceTally,
    /// The rest of the lists that it has taken.
    pub(super) lists: Lists,
    /// False while there are slots that have been passed and not taken.
    pub(super) done: bool,
}

impl<C: Cells, L: FnMut(u32, u64) -> Option<u64>> WheelTurn<'_, C, L> {
    pub(super) fn run(&mut self) {
        self.done = false;
        let from = self.shard.position.load(Ordering::Relaxed);
        debug_assert!(from <= self.now, "the wheel turns forward only");
        // Release: a registrar that loads the position sees the words that were linked under it.
        self.shard.position.store(self.now, Ordering::Release);
        // Partner: the fence in `WheelShard::link`. If ours comes first, the registrar sees the new
        // position, and flags its slot. If the registrar's does, we find the cell in its slot.
        fence(Ordering::SeqCst);
        failpoint!("wheel/turning");
        for level in 0..LEVELS {
            self.pass(level, from);
        }
        debug_assert_eq!(self.backlog.moving[0], EMPTY, "no due cell is put off");
        self.take_overdue();
        self.take_early();
        self.done = true;
    }

    /// Takes the slots of one level that the wheel passes between `before` and now.
    fn pass(&mut self, level: usize, before: u64) {
        let from = range(level, before);
        let to = range(level, self.now);
        if from < to {
            // The range of these cells begins, so the rest can't wait any longer.
            let rest = std::mem::take(&mut self.backlog.moving[level]);
            self.drain(rest, u64::MAX);
            // However far the jump, no slot is taken twice.
            let last = to.min(from + slots(level));
            for range in from + 1..last {
                self.take_slot(slot(level, range + ahead(level)));
            }
            self.backlog.moving[level] = self.shard.take(slot(level, last + ahead(level)));
        }
        // The cells that were taken last belong to the next range, unless the wheel has jumped over
        // it. They can wait, so one batch is moved for each tick of this range that has passed.
        let most = if level == 0 || to - from + 1 >= slots(level) {
            u64::MAX
        } else {
            let batch = (MOVES_PER_TICK / self.wheel.shards.len() as u64).max(1);
            let ticks = self.now - before.max(start(level, to).saturating_sub(1));
            batch.saturating_mul(ticks)
        };
        let lists = std::mem::take(&mut self.backlog.moving[level]);
        self.backlog.moving[level] = self.drain(lists, most);
    }

    /// Whether cells have been registered meanwhile that are due already.
    pub(super) fn has_more(&self) -> bool {
        self.shard.has_overdue() || self.has_early()
    }

    /// Registrations that came too late for their slot.
    fn take_overdue(&mut self) {
        for (index, flags) in self.shard.overdue.iter().enumerate() {
            if flags.load(Ordering::Relaxed) == 0 {
                continue;
            }
            // Takes the flags. Races with `WheelShard::flag`, its partner: a flag that comes first
            // is taken here, with the push before it in sight. A later one stays for the next turn.
            let mut taken = flags.swap(0, Ordering::AcqRel);
            while taken != 0 {
                let flagged = index * 64 + taken.trailing_zeros() as usize;
                self.take_slot(flagged);
                // The registrar may have been slow between its push and the flag. Then the slot may
                // have been taken meanwhile, for another range, and its cells wait in `moving`.
                let level = level(flagged);
                if flagged == slot(level, range(level, self.now) + ahead(level)) {
                    let lists = std::mem::take(&mut self.backlog.moving[level]);
                    self.drain(lists, u64::MAX);
                }
                taken &= taken - 1;
            }
        }
    }

    /// Visits each cell of these lists that is due, and moves the others to their present slots: at
    /// `most` that many cells. Returns the rest of the lists.
    fn drain(&mut self, lists: Lists, mut most: u64) -> Lists {
        debug_assert_eq!(self.lists, EMPTY, "one slot at a time");
        if lists == EMPTY || most == 0 {
            return lists;
        }
        self.lists = lists;
        let mut rounds = 0;
        while self.lists != EMPTY && most > 0 {
            if rounds % (AHEAD / LISTS_PER_SLOT) == 0 && self.cells.is_large() {
                self.fetch();
            }
            rounds += 1;
            for list_index in 0..LISTS_PER_SLOT {
                let Some(cell) = self.lists[list_index].checked_sub(1) else {
                    continue;
                };
                if most == 0 {
                    break;
                }
                most -= 1;
                let (word, links) = self.cells.words(cell);
                // Read before the cell is linked again: by us, or by any registrar once its word
                // says that it is unlinked.
                let next = WheelLink::Slot.next_in(links);
                let tick = WheelWord(word.load(Ordering::Acquire)).tick();
                if tick > self.now {
                    self.lists[list_index] = next;
                    self.put(cell, tick);
                } else {
                    self.fire(cell, word, list_index, next);
                }
            }
        }
        std::mem::take(&mut self.lists)
    }

    /// Prefetches the next [`AHEAD`] cells. Their links belong to this advance, so it may run
    /// ahead.
    #[inline(never)]
    fn fetch(&self) {
        let mut lists = self.lists;
        let mut due = [0; AHEAD];
        let mut count = 0;
        for _ in 0..AHEAD / LISTS_PER_SLOT {
            for cell in lists.iter().filter_map(|head| head.checked_sub(1)) {
                prefetch(self.cells.wheel(cell));
            }
            for head in &mut lists {
                if let Some(cell) = head.checked_sub(1) {
                    let (word, links) = self.cells.words(cell);
                    *head = WheelLink::Slot.next_in(links);
                    // Without a branch: each cell is written, and the next one overwrites it unless
                    // it is due.
                    due[count % AHEAD] = cell;
                    count +=
                        usize::from(WheelWord(word.load(Ordering::Relaxed)).tick() <= self.now);
                }
            }
        }
        if count > 0 {
            self.cells.fetch(&due[..count]);
        }
    }

    /// Takes a slot, and drains all of its cells.
    fn take_slot(&mut self, slot: usize) {
        let lists = self.shard.take(slot);
        self.drain(lists, u64::MAX);
    }

    /// Pushes a cell on the slot of `tick`. Its link belongs to this thread, which alone moves the
    /// position: so the slot can't be passed meanwhile.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn put(&mut self, cell: u32, tick: u64) {
        let destination = locate(tick, self.now);
        self.shard.push(destination.slot, self.cells, cell);
        if destination.visit <= self.now {
            self.shard.flag(destination.slot);
        }
        self.tally.earliest = self.tally.earliest.min(destination.visit);
    }

    /// Visits a cell when the tick of its slot has come. `next` comes after it in its list.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn fire(&mut self, cell: u32, word: &AtomicU64, list_index: usize, next: u32) {
        let wanted = self.visit_cell(cell);
        failpoint!("wheel/looked");
        self.lists[list_index] = next;
        let tick = wanted.map(|tick| clamp(tick, self.now, cell));
        let new = tick.map_or(WheelWord::UNLINKED, WheelWord::linked_at);
        // Publishes: the cell is linked at the new tick, or unlinked. Races with a registrar that
        // asks for an early visit. If that comes first, its flag `queued` is kept and its tick
        // dropped: `revisit` sees the deadline that it was wanted for. If this comes first, the
        // registrar's CAS fails, and it checks the new word. Partner: the acquire in
        // `Wheel::register_at`, so the old link has been read before a registrar overwrites it.
        word.try_update(Ordering::AcqRel, Ordering::Acquire, |word| {
            Some(new.in_place_of(WheelWord(word)).0)
        })
        .expect("the update is unconditional");
        // From here on, any registrar may link a cell that is unlinked.
        if let Some(tick) = tick {
            self.put(cell, tick);
        }
        self.revisit(cell);
    }

    /// Takes the early stack, then makes all early visits that are due.
    fn take_early(&mut self) {
        if !self.has_early() {
            return;
        }
        // Publishes: no early visit is known to be due. Races with the `fetch_min` in
        // `WheelShard::register_early`, its partner. If that comes first, its tick is wiped out,
        // but the swap below finds the cell that it has pushed. If this comes first, its tick
        // stays. So both swaps are always made, and in this order.
        self.shard.early_due.swap(u64::MAX, Ordering::AcqRel);
        // Takes the whole stack. A push that comes first is in it; a later one starts a new stack.
        // Partner: the CAS in `WheelLink::push`. Release too, for the acquire fence in
        // `WheelShard::register_early`.
        let mut head = self.shard.early.swap(0, Ordering::AcqRel);
        while head != 0 {
            let cell = head - 1;
            // Read before `queued` is cleared: from then on the cell may be pushed again.
            head = WheelLink::Early.next(self.cells, cell);
            let word = self.cells.wheel(cell);
            // Publishes: the cell is off the stack. Races with the CAS in `Wheel::register_at`, its
            // partner. A registrar that comes first finds `queued` set and does not push, and its
            // tick is in the word that we get. One that comes later finds it clear, and pushes the
            // cell again.
            let word = WheelWord(word.fetch_and(WheelWord::NOT_QUEUED, Ordering::AcqRel));
            debug_assert!(word.is_queued(), "a cell on the early stack is marked");
            if let Some(tick) = word.early() {
                self.backlog.early.push(tick, cell);
            }
        }
        self.backlog.early.purge(self.cells);
        while let Some((tick, due @ &[.., cell])) = self.backlog.early.first()
            && tick <= self.now
        {
            if due.len() % AHEAD == 0 {
                self.cells.fetch(&due[due.len() - AHEAD..]);
            }
            let word = WheelWord(self.cells.wheel(cell).load(Ordering::Acquire));
            if word.early() == Some(tick) {
                self.fire_early(cell, word);
            } else {
                self.backlog.early.pop();
            }
        }
    }

    fn has_early(&self) -> bool {
        self.shard.early.load(Ordering::Relaxed) != 0
            || self.shard.early_due.load(Ordering::Relaxed) <= self.now
    }

    /// Makes the early visit that `word` and the next entry of `Early` ask for.
    fn fire_early(&mut self, cell: u32, word: WheelWord) {
        let wanted = self.visit_cell(cell);
        self.backlog.early.pop();
        let linked = word.tick();
        let wanted = wanted.filter(|&tick| tick < linked);
        let new = word.with_early(wanted.unwrap_or(linked));
        // Publishes: the next early visit, or none. If a registrar comes first, which wants the
        // cell even earlier, this fails and nothing is left to do: that registration is on the
        // early stack, and is due as well. If this comes first, the registrar checks the new word.
        // Partner: the fence in `table::Cell::wheel_word`, by `revisit`.
        let taken = self.cells.wheel(cell).compare_exchange(
            word.0,
            new.0,
            Ordering::AcqRel,
            Ordering::Relaxed,
        );
        if taken.is_err() {
            return;
        }
        if let Some(tick) = wanted {
            self.backlog.early.push(tick, cell);
        }
        self.revisit(cell);
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn visit_cell(&mut self, cell: u32) -> Option<u64> {
        self.tally.visits += 1;
        // A tick in the past would keep this advance busy for ever. The next advance is soon
        // enough.
        (self.visit)(cell, self.now).map(|tick| tick.max(self.now + 1))
    }

    /// Visits a cell once more after its registration has become later or been dropped, which was a
    /// read-modify-write.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn revisit(&mut self, cell: u32) {
        // Partner: the fence in `table::Cell::wheel_word`, between the publication of a deadline
        // and the load of this word. If ours comes first, the grant or renewal sees our word, and
        // registers the cell again if it must. If the other one does, we see the new deadline here.
        fence_after_rmw();
        let mut unseen = guard(&mut *self, |turn| {
            _ = turn.wheel.register_at(turn.cells, cell, turn.now + 1);
        });
        failpoint!("wheel/moved");
        let wanted = unseen.visit_cell(cell);
        ScopeGuard::into_inner(unseen);
        if let Some(tick) = wanted {
            let word = self.cells.wheel(cell).load(Ordering::Acquire);
            if WheelWord(word).first_visit() > tick {
                self.tally.wake |= self.wheel.register_at(self.cells, cell, tick);
            }
        }
    }
}

impl<C: Cells, L: FnMut(u32, u64) -> Option<u64>> Drop for WheelTurn<'_, C, L> {
    fn drop(&mut self) {
        // After a panic of `visit`: puts the lists that it holds back into their slots.
        for mut head in std::mem::take(&mut self.lists) {
            while let Some(cell) = head.checked_sub(1) {
                let (word, links) = self.cells.words(cell);
                head = WheelLink::Slot.next_in(links);
                self.put(cell, WheelWord(word.load(Ordering::Acquire)).tick());
            }
        }
        if !self.done {
            self.shard.flag_all();
        }
        let mut next_turn = self.backlog.early.first().map(|(tick, _)| tick);
        if self.backlog.moving != [EMPTY; LEVELS] {
            next_turn = Some(next_turn.unwrap_or(u64::MAX).min(self.now + 1));
        }
        if let Some(tick) = next_turn {
            // Publishes when this shard needs its next turn. A minimum, so that an earlier tick
            // from `WheelShard::register_early` stays. The driver reads it after the fences in
            // `Wheel::turn_to` and `Wheel::prepare_sleep`.
            self.shard.early_due.fetch_min(tick, Ordering::AcqRel);
            self.tally.earliest = self.tally.earliest.min(tick);
        }
    }
}
