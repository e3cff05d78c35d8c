//! An attempt at a transaction of TPC-C, with a counter for each row to check that the locks
//! exclude each other.
//!
//! A transaction reads a counter when it gets the lock, and writes the next value just before its
//! commit. So two exclusive holders lose an update, and a shared holder sees a writer beside it.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;

use tenure::Mode;

/// The longest key.
pub(crate) const KEY_BYTES: usize = 32;

/// One lock of a transaction.
pub struct Step {
    key: [u8; KEY_BYTES],
    length: u8,
    mode: Mode,
    /// The number of the row's counter. Tables, items and new rows have none: no two transactions
    /// conflict on them.
    pub(crate) counter: Option<u32>,
    /// Whether the terminal lets others run once it has this lock, as if it waited for I/O.
    pub(crate) yields: bool,
}

impl Step {
    pub(crate) fn new(text: &str, mode: Mode) -> Self {
        let mut key = [0; KEY_BYTES];
        key[..text.len()].copy_from_slice(text.as_bytes());
        Self {
            key,
            length: text.len() as u8,
            mode,
            counter: None,
            yields: false,
        }
    }

    /// The name of a table or row, such as `stock/12/84211`.
    #[inline]
    pub fn key(&self) -> &[u8] {
        &self.key[..usize::from(self.length)]
    }

    /// `Shared` or `Exclusive` for a row; `IntentionShared` or `IntentionExclusive` for a table.
    /// Intentions never conflict here, so a lock manager without them can take `Shared`.
    #[inline]
    pub fn mode(&self) -> Mode {
        self.mode
    }
}

/// One attempt at a transaction: see [`Contender::attempt`](crate::Contender::attempt).
pub struct Attempt<'r> {
    /// Atomics only because the compiler can't see the locks: no access is a read-modify-write.
    counters: &'r [AtomicU32],
    is_on_thread: bool,
    steps: &'r [Step],
    worked: usize,
    /// Counters, their values, and the modes of their locks.
    read: Vec<(&'r AtomicU32, u32, Mode)>,
    /// Whether it has committed after the work of all its steps.
    pub(crate) is_complete: bool,
    /// Whether a row has changed while the terminal held its lock.
    pub(crate) saw_writer: bool,
    /// In all attempts of the terminal.
    pub(crate) writes: u64,
}

impl<'r> Attempt<'r> {
    pub(crate) fn new(counters: &'r [AtomicU32], is_on_thread: bool) -> Self {
        Self {
            counters,
            is_on_thread,
            steps: &[],
            worked: 0,
            read: vec![],
            is_complete: false,
            saw_writer: false,
            writes: 0,
        }
    }

    pub(crate) fn begin(&mut self, steps: &'r [Step]) {
        (self.steps, self.worked, self.is_complete) = (steps, 0, false);
        self.read.clear();
    }

    /// The locks to take, in their order.
    #[inline]
    pub fn steps(&self) -> &'r [Step] {
        self.steps
    }

    /// Reads the row of a step whose lock was granted. After some steps, it lets other terminals
    /// run.
    #[inline]
    pub async fn work(&mut self, step: &Step) {
        self.worked += 1;
        if let Some(counter) = step.counter {
            let counter = &self.counters[counter as usize];
            self.read.push((counter, counter.load(Relaxed), step.mode));
        }
        if step.yields {
            self.pause().await;
        }
    }

    /// Lets other terminals run.
    pub(crate) async fn pause(&self) {
        if self.is_on_thread {
            thread::yield_now();
        } else {
            tokio::task::yield_now().await;
        }
    }

    /// Writes the rows. Call it while all locks are held.
    pub fn commit(&mut self) {
        for &(counter, value, mode) in &self.read {
            self.saw_writer |= counter.load(Relaxed) != value;
            if mode == Mode::Exclusive {
                counter.store(value + 1, Relaxed);
                self.writes += 1;
            }
        }
        self.is_complete = self.worked == self.steps.len();
    }
}
