//! The wheel on its own, for benchmarks: timers that do to it what leases do.
//!
//! A timer is a cell of a cache line, as a lease is: the wheel's two words, and one that says its
//! deadline. Setting a timer has the wheel's cost of a grant, clearing it that of a release, and a
//! visit that of an expiry. The table is left out: keys, buckets and tokens.

use super::{Cells, Wheel};
use crate::sync::{AtomicU64, Ordering, fence_after_rmw};
use crate::types::Tick;

/// No deadline. Others are stored as the tick + 1.
const NONE: u64 = 0;

/// About as many cells as a table has when its wheel begins to fetch ahead.
const LARGE: usize = 1 << 13;

/// A timer, on a cache line of its own like a lease's cell.
#[repr(align(64))]
#[derive(Debug, Default)]
struct TimerCell {
    deadline: AtomicU64,
    wheel: AtomicU64,
    wheel_next: AtomicU64,
}

#[derive(Debug)]
struct TimerCells(Box<[TimerCell]>);

impl Cells for TimerCells {
    fn is_large(&self) -> bool {
        self.0.len() >= LARGE
    }

    #[inline]
    fn wheel(&self, cell: u32) -> &AtomicU64 {
        &self.0[cell as usize].wheel
    }

    #[inline]
    fn wheel_next(&self, cell: u32) -> &AtomicU64 {
        &self.0[cell as usize].wheel_next
    }

    #[inline]
    fn words(&self, cell: u32) -> (&AtomicU64, &AtomicU64) {
        let cell = &self.0[cell as usize];
        (&cell.wheel, &cell.wheel_next)
    }
}

/// Timers by number. Ticks count from 0, in any unit.
#[derive(Debug)]
pub struct Timers {
    wheel: Wheel,
    memory: TimerCells,
    /// The last one given back is the first one taken, as with the cells of leases.
    free: Vec<u32>,
}

impl Timers {
    /// `capacity` timers, and a wheel of `shards` shards.
    #[must_use]
    pub fn new(capacity: u32, shards: usize) -> Self {
        Self {
            wheel: Wheel::new(shards, Tick::ZERO),
            memory: TimerCells((0..capacity).map(|_| TimerCell::default()).collect()),
            free: (0..capacity).rev().collect(),
        }
    }

    /// Sets a free timer; `None` if there is none.
    #[inline]
    pub fn schedule(&mut self, tick: u64) -> Option<u32> {
        let timer = self.take()?;
        self.set(timer, tick);
        Some(timer)
    }

    /// Clears a timer and gives it back; says whether it was still to fire. (One that has fired is
    /// given back already.)
    #[inline]
    pub fn cancel(&mut self, timer: u32) -> bool {
        let cleared = self.clear(timer);
        if cleared {
            self.free.push(timer);
        }
        cleared
    }

    /// Takes a timer without setting it.
    #[inline]
    pub fn take(&mut self) -> Option<u32> {
        self.free.pop()
    }

    /// Sets a timer that is the caller's and not set: as a grant does.
    #[inline]
    pub fn set(&mut self, timer: u32, tick: u64) {
        let deadline = &self.memory.0[timer as usize].deadline;
        // Publishes the deadline. There is no rival: the read-modify-write stands for the CAS of a
        // grant, which the fence below relies on.
        deadline.swap(tick + 1, Ordering::AcqRel);
        // Partner: the fence in `WheelTurn::revisit`.
        fence_after_rmw();
        let word = self.memory.wheel(timer).load(Ordering::Acquire);
        if !self.wheel.is_linked_by(word, Tick(tick)) {
            self.register(timer, word, tick);
        }
    }

    #[cold]
    fn register(&self, timer: u32, word: u64, tick: u64) {
        if !self.wheel.covers(word, Tick(tick)) {
            // There is no driver to wake.
            _ = self.wheel.register(&self.memory, timer, Tick(tick));
        }
    }

    /// Clears a timer that stays the caller's: as a release does. The wheel is not notified.
    /// Returns whether it was still to fire.
    #[inline]
    pub fn clear(&mut self, timer: u32) -> bool {
        let deadline = &self.memory.0[timer as usize].deadline;
        let set = deadline.load(Ordering::Acquire);
        // Publishes: the timer is not set. It stands for the CAS of a release, which races with
        // expiry. `&mut self` rules that race out here, but the cost is to be the same.
        set != NONE
            && deadline
                .compare_exchange(set, NONE, Ordering::AcqRel, Ordering::Relaxed)
                .is_ok()
    }

    /// Turns the wheel to `now`, and frees each timer that is due. Returns their number.
    pub fn advance(&mut self, now: u64) -> u64 {
        let Self {
            wheel,
            memory,
            free,
        } = self;
        let mut count = 0;
        let advanced = wheel.advance_to(memory, Tick(now), |timer, Tick(now)| {
            let deadline = &memory.0[timer as usize].deadline;
            loop {
                let set = deadline.load(Ordering::Acquire);
                let tick = set.checked_sub(1)?;
                if tick > now {
                    return Some(Tick(tick));
                }
                // Publishes: the timer has fired. It stands for the CAS of an expiry, which races
                // with a release or a renewal; the loser reads the deadline again.
                let fires =
                    deadline.compare_exchange(set, NONE, Ordering::AcqRel, Ordering::Relaxed);
                if fires.is_ok() {
                    free.push(timer);
                    count += 1;
                }
            }
        });
        debug_assert!(advanced.is_some(), "no other thread advances");
        count
    }
}
