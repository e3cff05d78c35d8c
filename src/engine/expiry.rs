//! Expiry: the timing wheel, and the threads that turn it.
//!
//! [`ExpiryTimers`] registers cells with the wheel, and wakes the thread that turns it. That is the
//! driver (`driver.rs`), a task (`task.rs`) or a blocked thread (`block_on.rs`). `advance.rs` has
//! one turn.

mod advance;
mod alarms;
pub(crate) mod block_on;
pub(crate) mod driver;
#[cfg(feature = "tokio")]
pub(crate) mod task;
mod trim;

use std::sync::OnceLock;

use crossbeam_utils::CachePadded;
use scopeguard::{ScopeGuard, guard};

pub(super) use self::advance::ExpiryHandler;
pub(super) use self::alarms::Alarms;
use self::block_on::BlockedThreads;
use super::ticks::Timeline;
use crate::sync::facade::thread::{self, Thread};
use crate::sync::task::TaskSlot;
use crate::sync::{AtomicU64, MODELLED};
use crate::table::{Layout, Table, Turned};
use crate::types::Tick;
use crate::wheel::{Advances, Cells, Wheel};

/// The wheel, and the threads that turn it.
#[derive(Debug)]
pub(crate) struct ExpiryTimers {
    wheel: Wheel,
    /// Written at each turn of the wheel, and so on a cache line of its own.
    advances: CachePadded<Advances>,
    driver: OnceLock<Thread>,
    /// The driver on Tokio's time.
    task: TaskSlot,
    /// Blocked threads, which turn the wheel if there is no driver.
    blocked: BlockedThreads,
}

impl ExpiryTimers {
    pub(super) fn new(time: &Timeline) -> Self {
        // The shards decide the order of expiries within a tick. Models and simulations must replay
        // on every machine, whatever its number of processors.
        let shards = if MODELLED || time.is_simulated() {
            1
        } else {
            std::thread::available_parallelism().map_or(1, usize::from)
        };
        Self {
            wheel: Wheel::new(shards.min(16), time.start()),
            advances: CachePadded::default(),
            driver: OnceLock::new(),
            task: TaskSlot::default(),
            blocked: BlockedThreads::default(),
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn wheel(&self) -> &Wheel {
        &self.wheel
    }

    /// Registers a cell for its deadline, unless its wheel word says that the wheel visits it by
    /// then. Wakes the driver if that sleeps for longer.
    #[inline]
    pub(super) fn register<L: Layout>(
        &self,
        table: &Table<L>,
        cell: u32,
        word: u64,
        deadline: Tick,
    ) {
        if self.wheel.covers(word, deadline) {
            return;
        }
        let asleep = guard(self, Self::wake_driver);
        if self.wheel.register(table, cell, deadline) {
            drop(asleep);
        } else {
            ScopeGuard::into_inner(asleep);
        }
    }

    fn set_driver(&self, driver: Thread) {
        let is_first = self.driver.set(driver).is_ok();
        debug_assert!(is_first, "an engine has one driver");
    }

    pub(crate) fn has_driver(&self) -> bool {
        self.driver.get().is_some()
    }

    /// Whether this thread is the driver.
    fn is_driver_thread(&self) -> bool {
        let me = thread::current().id();
        self.driver.get().is_some_and(|driver| driver.id() == me)
    }

    /// Wakes the thread that turns the wheel: the driver, or the first blocked thread.
    pub(super) fn wake_driver(&self) {
        match self.driver.get() {
            Some(driver) => driver.unpark(),
            None => self.wake_without_thread(),
        }
    }

    #[inline(never)]
    fn wake_without_thread(&self) {
        if !self.task.wake() {
            self.blocked.wake_first();
        }
    }
}

impl<L: Layout> Cells for Table<L> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn wheel(&self, cell: u32) -> &AtomicU64 {
        self.cell(cell).wheel()
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn wheel_next(&self, cell: u32) -> &AtomicU64 {
        self.cell(cell).wheel_next()
    }
}

impl<L: Layout> Cells for Turned<'_, L> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn wheel(&self, cell: u32) -> &AtomicU64 {
        self.table.wheel(cell)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn wheel_next(&self, cell: u32) -> &AtomicU64 {
        self.table.wheel_next(cell)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn words(&self, cell: u32) -> (&AtomicU64, &AtomicU64) {
        let cell = self.table.cell(cell);
        (cell.wheel(), cell.wheel_next())
    }

    fn is_large(&self) -> bool {
        self.is_large()
    }

    fn fetch(&self, cells: &[u32]) {
        self.fetch(cells);
    }
}
