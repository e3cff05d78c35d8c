//! A pure timing wheel: `u64` ticks in, cells to visit out; no clock and no thread.
//!
//! It is a hierarchical wheel (Varghese and Lauck, 1987).
//!
//! ```text
//! Wheel ──▶ Shard (a cell belongs to one, by its number)
//!            ├─ position: the tick that the wheel has been turned to
//!            ├─ level 2: 128 slots of 16,384 ticks   cells move down a level
//!            ├─ level 1: 256 slots of 128 ticks      before the time of their slot begins
//!            ├─ level 0: 256 slots of 1 tick
//!            └─ early stack ──▶ Early: cells that are wanted before the tick of their slot
//! ```
//!
//! The wheel knows cells by their number and keeps two words in each ([`Cells`]): the registration
//! ([`word`]), and the links of the two lists that a cell can be on. A cell that is registered for
//! a tick gets a *visit*, a call of the callback, no later than the first advance that reaches that
//! tick. The wheel itself decides nothing: the callback does the work that is due, and returns the
//! tick of the next visit. Visits may come early, may be repeated, and may find the cell in another
//! life.
//!
//! # Where a cell is
//!
//! A cell is in the slot of its tick if that is less than 256 ahead, otherwise on the lowest level
//! that reaches far enough. When the wheel enters a range of a level, the cells of the *next* range
//! begin to move to the level below, where they have a slot already: some in each tick, and the
//! rest when their range begins. So a range with millions of cells delays none that is due.
//!
//! A slot is eight lists, and the number of a cell selects its list. A single list would take one
//! cache miss after the other; the misses of eight overlap.
//!
//! A cell beyond the horizon, at least 2,080,768 ticks away (35 minutes at 1 ms a tick), is linked
//! before it and visited on the way: at intervals of 1,032,193 to 2,097,151 ticks.
//!
//! A cell stays in its slot until that tick, even if its lease ends before or is renewed. So a
//! lease costs the wheel one visit for each TTL, not one for each operation. If a cell is wanted
//! *before* the tick of its slot, its word says so, and it goes on the shard's early stack. The
//! next advance moves it from there into a list for its tick, which only advances touch
//! (`early.rs`).
//!
//! # Ground rules
//!
//! - A *registrar* is a thread that registers a cell. It takes no lock and waits for no other
//!   thread.
//! - Only one thread advances at a time. A second one leaves its tick in `wanted`, and the first
//!   goes on to that tick.
//! - The thread that links an unlinked cell, by a CAS on its word, pushes it on a slot. From then
//!   on the slot link belongs to the list, until an advance has taken the list. The same holds for
//!   the flag `queued`, the early link and the early stack.
//! - Lists are pushed to by CAS and taken whole by a swap. No cell is popped alone, so there is no
//!   ABA problem.
//! - A list that an advance has taken belongs to that advance. If a panic of the callback stops it,
//!   the rest of the list goes back. Cells that are still to be moved stay in `WheelBacklog` from
//!   one advance to the next.
//!
//! # Races
//!
//! Each is a Dekker pattern: both sides write, fence, then read the other's word. So at least one
//! side sees the other, and acts.
//!
//! - *A new deadline against a visit.* A grant or renewal publishes the deadline, fences, then
//!   loads the word. An advance changes the word, fences, then visits the cell once more
//!   (`WheelTurn::revisit`). The side that sees the other registers the cell.
//! - *A push against the position.* A registrar pushes the cell on the slot that it found ahead,
//!   fences, then loads the position again (`WheelShard::link`). An advance stores the position,
//!   fences, then takes the slots that it has passed. A registrar that finds its slot passed flags
//!   it `overdue`, and each advance takes the flagged slots. Before the slot is flagged, the level
//!   may wrap around: then the slot has been taken for another range, and its cells are on their
//!   way to the level below. So an advance that takes a flagged slot also finishes that move.
//! - *A registration against the driver's sleep.* A registrar queues the cell, fences, then loads
//!   `sleep_until`, and asks for a wake-up if that is later. The driver stores `sleep_until`,
//!   fences, then asks once more what is due ([`Wheel::prepare_sleep`]). An advance by a thread
//!   other than the driver ends with the same check as a registration.
//!
//! A registrar that is stopped between its CAS and its push delays that one cell, no other.
//!
//! # Costs
//!
//! - Memory: about 20 KiB for each shard, two words for each cell, and 4 to 8 bytes while a cell
//!   is wanted early, with some 100 for each tick that has such cells.
//! - Registering: two CASes on the cell, one on the slot, two fences (one of which comes with the
//!   CAS on x86-64).
//! - A visit: one CAS on the cell, one such fence, and the callback, which is called twice.
//! - An advance: eight loads of one line for each slot passed, at most 640 slots a shard however
//!   far it jumps. Everything else is for each cell that is due, plus one move for a cell that was
//!   registered 256 ticks ahead or more, and two for 32,768.
//! - Early cells: whenever their number has doubled, 64 of their entries are sampled. If a quarter
//!   of them are stale, all are checked.
//!
//! If a million cells are due in one tick, the last visit comes some 150 ms later.
//!
//! A move is one CAS on the cell's links and one on a slot: some 150 ns for a cell that is in no
//! cache and comes alone. A wheel moves 512 cells from each level in each tick, and is due at every
//! tick while it has some to move. A million cells of one range, which would take 140 ms in one
//! advance, are spread over 2,000 advances. Cells are left to be moved at once only if more than
//! 65,536 are registered for the same 128 ticks, or more than 8,388,608 for 16,384, or if the wheel
//! is turned by jumps.

mod advances;
mod early;
#[cfg(all(feature = "internals", not(any(tenure_loom, tenure_shuttle))))]
pub(crate) mod internals;
mod shard;
mod turn;
mod word;

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod level_tests;
#[cfg(all(test, tenure_loom))]
mod models;
#[cfg(any(fuzzing, all(test, not(any(tenure_loom, tenure_shuttle)))))]
mod oracle;
#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;

use std::num::NonZero;

use crossbeam_utils::CachePadded;

pub(crate) use self::advances::Advances;
#[cfg(fuzzing)]
pub use self::oracle::fuzz_wheel;
use self::shard::{HORIZON_BITS, WheelShard, clamp};
use self::turn::{AdvanceTally, WheelBacklog, WheelTurn};
use self::word::WheelWord;
use crate::sync::{AtomicU64, Mutex, Ordering, fence};
use crate::types::Tick;

/// The last tick that the wheel can be turned to, from its start: one step before deadlines stop
/// fitting a word.
pub(crate) const LAST_NOW: u64 = word::LAST_TICK - (1 << HORIZON_BITS);

/// Cells go to shards in blocks of this many, `2^3`: neighbours come from one thread's free list.
const BLOCK_BITS: u32 = 3;

/// The two words that the wheel keeps in each cell, both 0 at first.
pub(crate) trait Cells {
    /// The registration word, read by [`Wheel::covers`].
    fn wheel(&self, cell: u32) -> &AtomicU64;
    /// The links.
    fn wheel_next(&self, cell: u32) -> &AtomicU64;
    /// The registration word and the links, by one look-up of the cell.
    #[inline]
    fn words(&self, cell: u32) -> (&AtomicU64, &AtomicU64) {
        (self.wheel(cell), self.wheel_next(cell))
    }
    /// Whether the cells are too many for the caches, so that it pays to fetch them ahead.
    fn is_large(&self) -> bool {
        false
    }
    /// A hint: these cells are about to be visited, one after the other. The memory that the visits
    /// read can be fetched ahead, all at the same time.
    fn fetch(&self, _cells: &[u32]) {}
}

/// The result of an advance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub(crate) struct Advanced {
    /// The number of visits.
    pub(crate) visits: u64,
    /// Whether a sleeping driver must be woken.
    pub(crate) wake: bool,
}

/// See the module's documentation.
#[derive(Debug)]
pub(crate) struct Wheel {
    /// The tick that the wheel started at. Inside, ticks count from there; none is from before.
    start: Tick,
    shards: Box<[CachePadded<WheelShard>]>,
    /// The tick that the driver sleeps until: 0 while it is awake, `u64::MAX` if only a wake-up
    /// ends its sleep.
    sleep_until: CachePadded<AtomicU64>,
    /// The greatest tick that any thread wanted the wheel turned to.
    wanted: CachePadded<AtomicU64>,
    /// Held by the thread that advances.
    backlog: Mutex<Box<[WheelBacklog]>>,
}

impl Wheel {
    /// A wheel at tick `start`, in `shards` shards or a few more. A wheel without shards is for a
    /// clock that stands still: it takes registrations, and never visits a cell.
    pub(crate) fn new(shards: usize, start: Tick) -> Self {
        let shards = NonZero::new(shards).map_or(0, |shards| shards.get().next_power_of_two());
        Self {
            start,
            shards: (0..shards)
                .map(|_| CachePadded::new(WheelShard::new(shards.ilog2())))
                .collect(),
            sleep_until: CachePadded::new(AtomicU64::new(0)),
            wanted: CachePadded::new(AtomicU64::new(0)),
            backlog: Mutex::new((0..shards).map(|_| WheelBacklog::default()).collect()),
        }
    }

    /// Whether a cell with this registration word will be visited no later than `tick`.
    ///
    /// The word must be loaded after a sequentially consistent fence that comes after the deadline
    /// was published; then true is a promise. The tick is not before the wheel's start, and below
    /// [`Tick::ENDLESS`].
    pub(crate) fn covers(&self, word: u64, tick: Tick) -> bool {
        debug_assert!(tick >= self.start, "tick {tick} is before the wheel's time");
        debug_assert!(tick < Tick::ENDLESS, "an unlinked cell covers no tick");
        WheelWord(word).first_visit() <= tick.0.wrapping_sub(self.start.0)
    }

    /// Whether the cell is linked at that tick or before: the cheap half of
    /// [`covers`](Self::covers), and true of most cells.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn is_linked_by(&self, word: u64, tick: Tick) -> bool {
        Self::is_within(word, self.bound(tick))
    }

    /// The first half of [`is_linked_by`](Self::is_linked_by), for a caller that asks about one
    /// tick many times.
    #[inline]
    pub(crate) fn bound(&self, tick: Tick) -> u64 {
        WheelWord::bound(tick.0.wrapping_sub(self.start.0))
    }

    /// Whether the cell is linked at the tick of that [`bound`](Self::bound) or before.
    #[inline]
    pub(crate) fn is_within(word: u64, bound: u64) -> bool {
        WheelWord(word).is_linked_by(bound)
    }

    /// Makes sure that the cell is visited no later than `tick`, and returns whether the driver
    /// must be woken for that. A tick that has passed means the next advance.
    ///
    /// The deadline must have been published before, for the visit to see it.
    #[cold]
    #[must_use]
    pub(crate) fn register(&self, cells: &impl Cells, cell: u32, tick: Tick) -> bool {
        self.register_at(cells, cell, tick.ticks_since(self.start))
    }

    /// [Registers](Self::register) a cell for a tick that counts from the wheel's start.
    fn register_at(&self, cells: &impl Cells, cell: u32, tick: u64) -> bool {
        // Partner: the fence in `WheelTurn::revisit`, for callers that loaded the word without one.
        fence(Ordering::SeqCst);
        let word = cells.wheel(cell);
        let Some(shard) = self.shard(cell) else {
            // So the cell is not registered again. It orders nothing.
            word.store(WheelWord::linked_at(0).0, Ordering::Relaxed);
            return false;
        };
        // Acquire, here and on failure: a linked word brings the position that it was linked under,
        // so that the difference between its tick and ours fits the word.
        let mut seen = WheelWord(word.load(Ordering::Acquire));
        loop {
            let position = shard.position.load(Ordering::Acquire);
            let tick = tick.max(position);
            if seen.first_visit() <= tick {
                return false;
            }
            let new = if seen.is_linked() {
                seen.with_early(tick).with_queued()
            } else {
                WheelWord::linked_at(clamp(tick, position, cell)).in_place_of(seen)
            };
            // Publishes: the cell will be visited by `tick`. Of two registrars that find it
            // unlinked, the winner pushes it on a slot; of two that find it not `queued`, on the
            // early stack. If another registrar or an advance changes the word first, this fails,
            // and the next round sees whether the new word covers the tick. Partners: the acquires
            // of this word in `WheelTurn`, which then see the deadline that was published before.
            match word.compare_exchange_weak(seen.0, new.0, Ordering::AcqRel, Ordering::Acquire) {
                Ok(_) if seen.is_linked() => {
                    let visit = shard.register_early(cells, cell, tick, !seen.is_queued());
                    return self.asleep_at(visit);
                }
                Ok(_) => return self.asleep_at(shard.link(cells, cell, new.tick())),
                Err(now) => seen = WheelWord(now),
            }
        }
    }

    /// Whether the driver would sleep through the tick `visit`. Between the queueing for that tick
    /// and this, there must be a sequentially consistent fence. Partner: the fence in
    /// `prepare_sleep`. If ours comes first, the driver finds the cell. If the driver's does, we
    /// see how long it sleeps.
    fn asleep_at(&self, visit: u64) -> bool {
        visit < self.sleep_until.load(Ordering::Relaxed)
    }

    /// Turns the wheel to `now`, and calls `visit` for each cell that is due. `None` if another
    /// thread is turning it: then that thread goes on to `now` before it returns. A `now` behind
    /// the wheel's position counts as that position.
    ///
    /// `visit` gets the cell and the tick that the wheel is being turned to. That is later than
    /// `now` if another thread wanted a later one. `visit` does the work that is due by that tick,
    /// and returns the tick of the cell's next visit, or `None` if there is nothing to wait for. A
    /// tick that is not after `now` means the next advance.
    ///
    /// `visit` is called at least twice for each cell. It may register cells, and may even advance
    /// (which does nothing).
    pub(crate) fn advance_to(
        &self,
        cells: &impl Cells,
        now: Tick,
        mut visit: impl FnMut(u32, Tick) -> Option<Tick>,
    ) -> Option<Advanced> {
        let start = self.start;
        let mut visit = |cell, now| {
            let next = visit(cell, start + now);
            next.map(|tick: Tick| tick.ticks_since(start))
        };
        // A wheel at its end stands still instead of wrapping.
        let now = now.ticks_since(start).min(LAST_NOW);
        // Publishes the tick to whichever thread gets the lock. Of several the latest counts, so
        // the wheel never turns back. Partner: the acquire below, in that thread.
        self.wanted.fetch_max(now, Ordering::AcqRel);
        let mut advanced = None::<Advanced>;
        loop {
            // Partner: the fence below. If ours comes first, the thread that holds the lock sees
            // our tick when it has released it. If the other one does, the lock is free, and we get
            // it.
            fence(Ordering::SeqCst);
            let Some(mut backlog) = self.backlog.try_lock() else {
                return advanced;
            };
            let now = self.wanted.load(Ordering::Acquire);
            let pass = self.turn_to(&mut backlog, cells, now, &mut visit);
            drop(backlog);
            let total = advanced.get_or_insert(Advanced {
                visits: 0,
                wake: false,
            });
            total.visits += pass.visits;
            total.wake |= pass.wake;
            fence(Ordering::SeqCst);
            if self.wanted.load(Ordering::Relaxed) == now {
                return advanced;
            }
        }
    }

    fn turn_to(
        &self,
        backlog: &mut [WheelBacklog],
        cells: &impl Cells,
        now: u64,
        visit: &mut impl FnMut(u32, u64) -> Option<u64>,
    ) -> Advanced {
        let mut tally = AdvanceTally {
            visits: 0,
            earliest: u64::MAX,
            wake: false,
        };
        for (shard, backlog) in self.shards.iter().zip(backlog) {
            let mut turn = WheelTurn {
                wheel: self,
                shard,
                cells,
                visit,
                now,
                backlog,
                tally: &mut tally,
                lists: shard::EMPTY,
                done: true,
            };
            turn.run();
            // Visits take time, in which something may have become due.
            if turn.has_more() {
                turn.run();
            }
        }
        // Partner: the fence in `prepare_sleep`. As a registrar does, for all cells that this
        // advance has queued again.
        fence(Ordering::SeqCst);
        Advanced {
            visits: tally.visits,
            wake: tally.wake | self.asleep_at(tally.earliest),
        }
    }

    /// Bytes of the shards.
    pub(crate) fn memory(&self) -> usize {
        size_of_val(&*self.shards)
    }

    /// The first tick at which an advance has something to do, `None` if nothing is registered.
    ///
    /// Never later than the tick of any cell that is fully registered; earlier when cells
    /// have to be moved, which takes a few advances on a cell's way. It is not after the wheel's
    /// position if something is overdue. Costs up to 5,120 loads of 320 lines a shard.
    pub(crate) fn next_due(&self) -> Option<Tick> {
        self.first_due().map(|due| self.start + due)
    }

    fn first_due(&self) -> Option<u64> {
        let due = self.shards.iter().map(|shard| shard.next_due()).min();
        due.filter(|&due| due < u64::MAX)
    }

    /// To be called when the driver is about to sleep until the tick `until` (`None`: until it is
    /// woken). False if it must not, because something is due before. If true, each thread that
    /// registers a cell for an earlier tick has to wake the driver, which must call
    /// [`woke`](Self::woke) when it goes on.
    pub(crate) fn prepare_sleep(&self, until: Option<Tick>) -> bool {
        let until = until.map_or(u64::MAX, |until| until.ticks_since(self.start));
        self.sleep_until.store(until, Ordering::Relaxed);
        // Partner: the fence before each `asleep_at`.
        fence(Ordering::SeqCst);
        if self.first_due().is_some_and(|due| due < until) {
            self.woke();
            return false;
        }
        true
    }

    /// The driver is awake. It need not be woken: it asks what is due before it sleeps.
    pub(crate) fn woke(&self) {
        self.sleep_until.store(0, Ordering::Relaxed);
    }

    fn shard(&self, cell: u32) -> Option<&WheelShard> {
        let index = (cell >> BLOCK_BITS) as usize & self.shards.len().wrapping_sub(1);
        self.shards.get(index).map(|shard| &**shard)
    }
}
