//! A counter for each row, to check that the locks exclude each other.
//!
//! A transaction reads a counter when it gets the lock, and writes the next value just before its commit. So two
//! exclusive holders lose an update, and a shared holder sees a writer beside it.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use tenure::Mode;

use super::script::Step;

/// Atomics only because the compiler can't see the locks: no access is a read-modify-write.
pub(super) struct Rows(Box<[AtomicU32]>);

impl Rows {
    pub(super) fn new(count: usize) -> Self {
        Self((0..count).map(|_| AtomicU32::new(0)).collect())
    }

    pub(super) fn sum(&self) -> u64 {
        self.0.iter().map(|row| u64::from(row.load(Relaxed))).sum()
    }
}

/// The accesses of one terminal, in its present attempt at a transaction.
pub(super) struct Attempt<'r> {
    rows: &'r Rows,
    steps: &'r [Step],
    /// Counters, their values, and the modes of their locks.
    read: Vec<(&'r AtomicU32, u32, Mode)>,
    /// In all attempts of the terminal.
    pub(super) writes: u64,
}

impl<'r> Attempt<'r> {
    pub(super) fn new(rows: &'r Rows) -> Self {
        Self {
            rows,
            steps: &[],
            read: vec![],
            writes: 0,
        }
    }

    pub(super) fn begin(&mut self, steps: &'r [Step]) {
        self.steps = steps;
        self.read.clear();
    }

    pub(super) fn steps(&self) -> &'r [Step] {
        self.steps
    }

    /// Call it when the lock of that step is granted.
    #[inline]
    pub(super) fn read(&mut self, step: &Step) {
        if let Some(counter) = step.counter {
            let counter = &self.rows.0[counter as usize];
            self.read.push((counter, counter.load(Relaxed), step.mode));
        }
    }

    /// Call it while all locks are held.
    pub(super) fn write(&mut self) {
        for &(counter, value, mode) in &self.read {
            assert_eq!(counter.load(Relaxed), value, "a locked row has changed");
            if mode == Mode::Exclusive {
                counter.store(value + 1, Relaxed);
                self.writes += 1;
            }
        }
    }
}
