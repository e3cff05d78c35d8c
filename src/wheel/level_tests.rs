//! Tests of the levels and of the moves between them, and what the other tests of the wheel share.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::oracle::OracleCells;
use super::shard::{
    EMPTY, HORIZON_BITS, LEVELS, LISTS_PER_SLOT, horizon, locate, range, slot, slots,
};
use super::turn::MOVES_PER_TICK;
use super::*;
use crate::types::Tick;

/// The ticks of a range of the second level and of the third, what the first two levels span, and
/// all three.
pub(super) const RANGE: u64 = 128;
pub(super) const FAR_RANGE: u64 = RANGE * RANGE;
pub(super) const NEAR_SPAN: u64 = 2 * RANGE;
pub(super) const MIDDLE_SPAN: u64 = 2 * FAR_RANGE;
pub(super) const SPAN: u64 = 1 << HORIZON_BITS;

/// Some ticks at which leases end, as the engine would keep them.
pub(super) struct Deadlines(Vec<AtomicU64>);

impl Deadlines {
    const FREE: u64 = 0;

    pub(super) fn new(cells: u32) -> Self {
        Self((0..cells).map(|_| AtomicU64::new(Self::FREE)).collect())
    }

    pub(super) fn of(&self, cell: u32) -> &AtomicU64 {
        &self.0[cell as usize]
    }

    /// The deadlines of the leases that have not ended.
    pub(super) fn out(&self) -> impl Iterator<Item = u64> {
        let states = self.0.iter().map(|state| state.load(Ordering::SeqCst));
        states.filter(|&state| state != Self::FREE)
    }

    /// The visit of an engine: ends the lease if it is due.
    pub(super) fn visit(&self, cell: u32, now: u64) -> Option<u64> {
        let state = self.of(cell);
        let due = |deadline| (deadline <= now).then_some(Self::FREE);
        let ended = state.try_update(Ordering::SeqCst, Ordering::SeqCst, due);
        // A deadline that was not due stays, and comes back as the error.
        ended.err()
    }
}

/// A wheel and its cells.
pub(super) struct Bench {
    pub(super) wheel: Wheel,
    memory: OracleCells,
}

impl Bench {
    pub(super) fn new(shards: usize, start: u64, cells: u32) -> Self {
        let (wheel, memory) = (Wheel::new(shards, Tick(start)), OracleCells::new(cells));
        Self { wheel, memory }
    }

    /// Registers as the engine does, and says whether the driver must be woken.
    pub(super) fn lease(&self, cell: u32, deadline: u64) -> bool {
        let word = self.memory.wheel(cell).load(Ordering::SeqCst);
        !self.wheel.covers(word, Tick(deadline))
            && self.wheel.register(&self.memory, cell, Tick(deadline))
    }

    pub(super) fn next_due(&self) -> Option<u64> {
        self.wheel.next_due().map(|due| due.0)
    }

    pub(super) fn advance(
        &self,
        now: u64,
        mut visit: impl FnMut(u32, u64) -> Option<u64>,
    ) -> Advanced {
        let advanced = self
            .wheel
            .advance_to(&self.memory, Tick(now), |cell, tick| {
                visit(cell, tick.0).map(Tick)
            });
        advanced.expect("no other thread advances")
    }

    /// The same without its result.
    pub(super) fn turn(&self, now: u64, visit: impl FnMut(u32, u64) -> Option<u64>) {
        let _ = self.advance(now, visit);
    }

    /// Advances without asking for another visit. Returns each visit's cell and tick.
    pub(super) fn fire(&self, now: u64) -> Vec<(u32, u64)> {
        let mut visits = Vec::new();
        self.turn(now, |cell, now| {
            visits.push((cell, now));
            None
        });
        visits
    }

    pub(super) fn assert_advance_is_under_way(&self, now: u64) {
        let nested = self
            .wheel
            .advance_to(&self.memory, Tick(now), |_, _| panic!("nested"));
        assert_eq!(nested, None);
    }
}

#[test]
fn a_destination_is_visited_after_the_position_and_not_after_the_tick() {
    let mid_range = (0..3 * MIDDLE_SPAN).step_by(9_973);
    for position in mid_range.chain([RANGE - 1, FAR_RANGE, SPAN - 1, SPAN, SPAN + 1]) {
        let horizon = horizon(position);
        assert!((SPAN - FAR_RANGE..SPAN).contains(&(horizon - position)));
        let near = position + 1..position + 3 * NEAR_SPAN;
        let middle = (position + 1..position + 3 * MIDDLE_SPAN).step_by(61);
        let far = (position + 1..=horizon).step_by(4_999);
        for tick in near.chain(middle).chain(far).chain([horizon]) {
            let destination = locate(tick, position);
            assert!(destination.visit > position && destination.visit <= tick);
            let mut passing = (0..LEVELS).map(|level| slot(level, range(level, position)));
            assert!(
                passing.all(|slot| slot != destination.slot),
                "turned through"
            );
        }
        assert_eq!(locate(position, position).visit, position);
    }
}

/// All would be visited together for ever, and delay what is due in that tick.
#[test]
fn cells_beyond_the_horizon_are_spread_over_the_far_half_of_it() {
    const CELLS: u32 = 4_096;
    for position in [0, FAR_RANGE - 1, FAR_RANGE, SPAN + 77] {
        let horizon = horizon(position);
        assert_eq!(clamp(horizon, position, 7), horizon);
        let half = |cell| horizon - clamp(horizon + 1, position, cell);
        let (mut near, mut far) = (0, 0);
        for back in (0..CELLS).map(half) {
            assert!(back < SPAN / 2, "{back} ticks before the horizon");
            near += u32::from(back >= SPAN / 4);
            far += u32::from(back < SPAN / 4);
        }
        assert!(near.abs_diff(far) < CELLS / 16, "{near} and {far}");
    }
}

#[test]
fn the_next_range_of_a_level_has_its_slots_on_the_level_below() {
    for level in 1..LEVELS {
        let width = RANGE.pow(level as u32);
        for position in [0, 5 * width + 1, 9 * width - 1] {
            let next = range(level, position) + 1;
            for tick in [next * width, (next + 1) * width - 1] {
                let far = range(level - 1, tick) - range(level - 1, position);
                assert!(far < slots(level - 1), "{tick} as seen from {position}");
            }
        }
    }
}

/// I8: a range in which very many cells are due is moved in batches, before its time.
#[test]
fn a_crowded_range_moves_in_batches_and_delays_nothing() {
    const CELLS: u32 = 1_000 * MOVES_PER_TICK as u32;
    for start in [0, 100 * FAR_RANGE] {
        let bench = Bench::new(2, 0, CELLS);
        bench.turn(start, |_, _| panic!("nothing is registered"));
        // Spread over the fifth range of the last level.
        let deadline = |cell: u32| start + 4 * FAR_RANGE + u64::from(cell) % FAR_RANGE;
        for cell in 0..CELLS {
            assert!(!bench.lease(cell, deadline(cell)));
        }
        let backlogs = || bench.wheel.backlog.lock();
        let moving = || backlogs().iter().any(|backlog| backlog.moving[2] != EMPTY);
        assert_eq!(bench.next_due(), Some(start + 3 * FAR_RANGE));
        let portions = u64::from(CELLS) / MOVES_PER_TICK;
        let mut fired = vec![0_u8; CELLS as usize];
        let (mut turns, mut in_time) = (0, false);
        while let Some(now) = bench.next_due() {
            bench.turn(now, |cell, _| {
                assert_eq!(now, deadline(cell));
                fired[cell as usize] += 1;
                None
            });
            turns += 1;
            if turns + 2 < portions {
                let expected = start + 3 * FAR_RANGE + turns - 1;
                assert_eq!(now, expected, "one portion in each tick");
                assert!(moving());
            }
            assert!(turns <= portions + 1 || !moving(), "and not less");
            if now == start + 4 * FAR_RANGE - RANGE {
                assert!(!moving(), "all are where they have to be in time");
                in_time = true;
            }
        }
        assert!(in_time && fired.iter().all(|&fired| fired == 2));
    }
}

#[test]
fn a_jump_into_a_range_that_is_being_moved_fires_what_is_due_in_it() {
    const CELLS: u32 = 3 * MOVES_PER_TICK as u32;
    for jump in [1, RANGE, FAR_RANGE, 2 * FAR_RANGE, SPAN, 3 * SPAN] {
        let bench = Bench::new(1, 0, CELLS);
        let deadlines = Deadlines::new(CELLS);
        for cell in 0..CELLS {
            let deadline = 4 * FAR_RANGE + u64::from(cell);
            deadlines.of(cell).store(deadline, Ordering::SeqCst);
            assert!(!bench.lease(cell, deadline));
        }
        let turn = |now| {
            bench.turn(now, |cell, now| deadlines.visit(cell, now));
            assert!(deadlines.out().all(|deadline| deadline > now));
            deadlines.out().count()
        };
        assert_eq!(turn(3 * FAR_RANGE), CELLS as usize);
        assert_ne!(bench.wheel.backlog.lock()[0].moving, [EMPTY; LEVELS]);
        let mut now = 3 * FAR_RANGE + jump;
        while turn(now) > 0 {
            let due = bench.next_due().expect("cells are out");
            assert!(due > now);
            now = due;
        }
    }
}

/// I10.
#[test]
fn a_visit_that_panics_while_cells_move_loses_none() {
    const CELLS: u32 = 3 * MOVES_PER_TICK as u32;
    let bench = Bench::new(1, 0, CELLS + 1);
    for cell in 0..CELLS {
        assert!(!bench.lease(cell, 4 * FAR_RANGE));
    }
    assert!(!bench.lease(CELLS, 3 * FAR_RANGE + 1));
    let (mut panics, mut seen) = (0, 0);
    while let Some(now) = bench.next_due() {
        let pass = AssertUnwindSafe(|| {
            bench.advance(now, |cell, _| {
                assert!(cell < CELLS || panics > 0, "the first visit");
                seen += u32::from(cell < CELLS);
                None
            })
        });
        panics += i32::from(catch_unwind(pass).is_err());
        assert!(panics <= 1, "a panic is not repeated");
    }
    assert_eq!((panics, seen), (1, 2 * CELLS));
}

#[test]
fn the_cells_of_a_shard_are_on_all_lists_of_a_slot() {
    for shards in [1, 2, 4, 8, 16] {
        let wheel = Wheel::new(shards, Tick::ZERO);
        for shard in &wheel.shards {
            let is_its = |cell: &u32| std::ptr::eq(wheel.shard(*cell).unwrap(), &raw const **shard);
            let mut counts = [0; LISTS_PER_SLOT];
            for cell in (0..4_096).filter(is_its) {
                counts[shard.list_index(cell)] += 1;
            }
            let even = [4_096 / shards / LISTS_PER_SLOT; LISTS_PER_SLOT];
            assert_eq!(counts, even, "{shards} shards");
        }
    }
}

/// I8: a turn that is cut off has stored its position, and has taken no slot of the later levels
/// yet, nor the rest of this one's. Those would have been passed, and not been taken until the
/// wheel comes round.
#[test]
fn a_visit_that_panics_leaves_no_slot_behind() {
    let ticks = [5, 6, 9, RANGE - 1, 3 * RANGE, FAR_RANGE - 1, 3 * FAR_RANGE];
    // The last slots of the last level.
    let ticks = ticks.into_iter().chain([125 * FAR_RANGE, 126 * FAR_RANGE]);
    let bench = Bench::new(1, 0, 10);
    let cells = ticks.clone().count();
    for (cell, tick) in (0..).zip(ticks) {
        assert!(!bench.lease(cell, tick));
    }
    let now = 127 * FAR_RANGE;
    let (mut panics, mut seen) = (0, [0; 10]);
    for _ in 0..2 {
        let mut visit = |cell: u32, _| {
            assert!(panics > 0, "the first visit");
            seen[cell as usize] += 1;
            None
        };
        let pass = AssertUnwindSafe(|| bench.advance(now, &mut visit));
        panics += i32::from(catch_unwind(pass).is_err());
    }
    assert_eq!((panics, &seen[..cells]), (1, &[2; 9][..]));
    assert_eq!(bench.next_due(), None);
}

/// I10: the next tick does the work of that visit.
#[test]
fn a_second_visit_that_panics_is_repeated_in_the_next_tick() {
    let bench = Bench::new(1, 0, 1);
    assert!(!bench.lease(0, 5));
    let mut visits = 0;
    let pass = AssertUnwindSafe(|| {
        bench.advance(5, |_, _| {
            visits += 1;
            assert!(visits < 2, "the second visit");
            None
        })
    });
    assert!(catch_unwind(pass).is_err());
    assert_eq!(bench.advance(5, |_, _| panic!("not yet")).visits, 0);
    assert_eq!(bench.next_due(), Some(6));
    assert_eq!(bench.advance(6, |_, _| None).visits, 2);
    assert_eq!(bench.next_due(), None);
}

#[test]
fn a_wheel_takes_as_much_for_each_shard() {
    let one = Wheel::new(1, Tick::ZERO).memory();
    assert!((20 << 10..22 << 10).contains(&one), "{one} bytes a shard");
    for shards in [2, 4, 16] {
        assert_eq!(Wheel::new(shards, Tick::ZERO).memory(), shards * one);
    }
}

#[test]
fn a_registration_in_the_past_lets_no_driver_sleep() {
    let bench = Bench::new(1, 0, 1);
    bench.turn(1_000, |_, _| panic!("nothing is registered"));
    assert!(!bench.lease(0, 10));
    assert_eq!(bench.next_due(), Some(1_000));
    assert!(!bench.wheel.prepare_sleep(Some(Tick(1_001))));
}

/// The tick from a second visit is before the driver wakes, and that from the first is not.
#[test]
fn a_driver_is_woken_for_what_only_a_second_visit_asks_for() {
    let bench = Bench::new(1, 0, 2);
    assert!(bench.wheel.prepare_sleep(Some(Tick(55))));
    assert!(!bench.lease(0, 1_000) && !bench.lease(1, 1_000));
    assert!(bench.lease(0, 1));
    let mut later = [60, 50].into_iter();
    let advanced = bench.advance(1, |cell, _| {
        if cell == 1 {
            return later.next();
        }
        // Found to be due after all else, as cell 0 was.
        let _ = bench.lease(1, 1);
        None
    });
    assert!(later.next().is_none());
    assert!(advanced.wake);
    assert_eq!(bench.next_due(), Some(50));
}

#[test]
fn a_cell_that_is_wanted_early_again_brings_no_other_along() {
    let bench = Bench::new(1, 0, 2);
    for cell in [1, 0] {
        assert!(!bench.lease(cell, 1_000));
        assert!(!bench.lease(cell, 100));
    }
    let mut visits = bench.fire(1);
    assert!(!bench.lease(0, 50));
    visits.extend([2, 50, 100].into_iter().flat_map(|now| bench.fire(now)));
    assert_eq!(visits, [(0, 50), (0, 50), (1, 100), (1, 100)]);
}

/// I9: among many cells that are wanted early, too.
#[test]
fn one_of_many_deadlines_that_keeps_being_shortened_takes_no_memory_for_each_time() {
    const CELLS: u32 = 100;
    let bench = Bench::new(1, 0, CELLS);
    for cell in 0..CELLS {
        assert!(!bench.lease(cell, 1_000_000));
        assert!(!bench.lease(cell, 100_000));
    }
    for deadline in (90_000..100_000).rev() {
        assert!(!bench.lease(0, deadline));
        bench.turn(1, |_, _| panic!("nothing is due"));
    }
    let entries = bench.wheel.backlog.lock()[0].early_entries();
    assert!(entries <= 2 * CELLS as usize, "{entries} entries");
}

/// Counts how often the words of its cells are asked for.
struct Counted<'m>(&'m OracleCells, std::cell::Cell<usize>);

impl Cells for Counted<'_> {
    fn wheel(&self, cell: u32) -> &AtomicU64 {
        self.1.set(self.1.get() + 1);
        self.0.wheel(cell)
    }

    fn wheel_next(&self, cell: u32) -> &AtomicU64 {
        self.0.wheel_next(cell)
    }
}

/// A purge does not read all valid entries to find out that they are valid.
#[test]
fn many_cells_that_are_wanted_early_are_not_looked_through() {
    const CELLS: u32 = 50_000;
    let bench = Bench::new(1, 0, CELLS);
    let memory = Counted(&bench.memory, std::cell::Cell::new(0));
    let early = |cell: u32| {
        _ = bench.lease(cell, 1_000_000);
        _ = bench.lease(cell, 500_000);
    };
    let turn = |now: u64| {
        memory.1.set(0);
        let advanced = bench
            .wheel
            .advance_to(&memory, Tick(now), |_, _| Some(Tick(500_000)));
        assert_eq!(advanced.expect("no other thread advances").visits, 0);
        memory.1.get()
    };
    (0..CELLS / 2).for_each(early);
    turn(1);
    (CELLS / 2..CELLS).for_each(early);
    let asked = turn(2);
    // Once for each as it comes off the stack.
    assert!(asked <= CELLS as usize / 2 + 100, "{asked}");

    // Unless a good part of them is wanted no more.
    for cell in 0..CELLS / 2 {
        _ = bench.lease(cell, 400_000);
    }
    let held = || bench.wheel.backlog.lock()[0].early_entries();
    turn(3);
    for cell in 0..CELLS {
        _ = bench.lease(cell, 300_000);
    }
    turn(4);
    assert!(held() <= CELLS as usize, "{} for {CELLS}", held());
}
