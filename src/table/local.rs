//! A thread's state for one table: free cells, the array that it last saw, and its share of the
//! counters.
//!
//! Only its own thread reads and writes a `TableLocal`, except for the counters, which others may
//! read. A `TableLocal` starts at a cache line of its own: with the free lists of two threads on
//! one line, a grant and release took a third longer.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use super::array::Array;
use super::cell::{CellContents, DeadlineStamp};
use super::loan::{CapacityLoan, MOST};
use super::pins::Pin;
use crate::routing::{LastIndex, LastSettled};
use crate::sync::{Arc, AtomicU64, AtomicUsize, MODELLED, Mutex, Ordering};
use crate::types::{Key, Loss, ModeBits, OwnerId, Tick, Timestamp, Token};

/// Free cells that a thread keeps at most.
pub(crate) const KEPT: usize = 224;
/// Cells that travel between a thread and the table at once.
pub(crate) const BATCH: usize = 32;
const _: () = assert!(KEPT < u8::MAX as usize);

/// The index of no cell of any slab.
const NO_CELL: u32 = u32::MAX;

/// The time of a grant, if it was not recorded.
pub(crate) const UNKNOWN_TIME: Timestamp = Timestamp::MAX;

/// The owner of a timer that is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Due {
    /// The queue of a key.
    KeyQueue { key: Key, hash: u64 },
    /// The session of that number.
    Session(u64),
    /// The transaction of that owner with that id.
    Transaction { owner: OwnerId, id: u64 },
    /// The space of that number.
    Space(u64),
    /// The alarms of the engine.
    Alarm,
    /// No timer: the thread has noted changes, which an alarm has to take (`changes.rs`).
    Changes,
}

/// A small stack of free cells. It has an element for every value of a `u8`, which spares the
/// bounds checks, and uses the lowest [`KEPT`].
#[derive(Debug)]
pub(crate) struct FreeCells {
    /// The top; cells are at 1 and above.
    top: u8,
    cells: [u32; 256],
}

impl FreeCells {
    const fn new() -> Self {
        Self {
            top: 0,
            cells: [NO_CELL; 256],
        }
    }

    #[inline]
    pub(crate) fn pop(&mut self) -> Option<u32> {
        let cell = self.peek()?;
        self.drop_peeked();
        Some(cell)
    }

    /// The cell that [`pop`](Self::pop) would take.
    #[inline]
    pub(crate) fn peek(&self) -> Option<u32> {
        let cell = self.top();
        (cell != NO_CELL).then_some(cell)
    }

    /// The top cell, or an index that the slab does not have if the stack is empty. So the bounds
    /// check of the slab also checks for an empty stack.
    #[inline]
    pub(super) fn top(&self) -> u32 {
        self.cells[usize::from(self.top)]
    }

    /// Takes the cell that was peeked.
    #[inline]
    pub(crate) fn drop_peeked(&mut self) {
        debug_assert_ne!(self.top, 0);
        self.top = self.top.wrapping_sub(1);
    }

    /// False if the stack is full: then the caller has to `spill` first.
    #[inline]
    pub(crate) fn push(&mut self, cell: u32) -> bool {
        let Some(vacancy) = self.vacancy() else {
            return false;
        };
        vacancy.fill(cell);
        true
    }

    /// The element for one more cell, unless the stack is full.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn vacancy(&mut self) -> Option<FreeCellVacancy<'_>> {
        let slot = self.cells[1..][..KEPT].get_mut(usize::from(self.top))?;
        Some(FreeCellVacancy {
            slot,
            top: &mut self.top,
        })
    }

    pub(crate) fn extend(&mut self, cells: impl Iterator<Item = u32>) {
        for cell in cells {
            let pushed = self.push(cell);
            debug_assert!(pushed, "a refill comes to an empty list");
        }
    }

    /// Takes the oldest cells, at most a batch. The youngest stay, as they are in the cache.
    pub(crate) fn take_oldest(&mut self, into: &mut [u32; BATCH]) -> usize {
        let top = usize::from(self.top);
        let count = top.min(BATCH);
        into[..count].copy_from_slice(&self.cells[1..=count]);
        self.cells.copy_within(1 + count..=top, 1);
        self.top = (top - count) as u8;
        count
    }
}

/// The element above the top of [`FreeCells`].
pub(super) struct FreeCellVacancy<'f> {
    slot: &'f mut u32,
    top: &'f mut u8,
}

impl FreeCellVacancy<'_> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn fill(self, cell: u32) {
        debug_assert_ne!(cell, 0);
        *self.slot = cell;
        *self.top += 1;
    }
}

/// One thread's share of the table's counters. Only that thread writes it, but others may recall
/// its loan.
#[derive(Debug, Default)]
#[repr(align(128))]
pub(crate) struct ThreadCounters {
    pub(crate) granted: AtomicU64,
    /// Reported ends.
    pub(crate) ended: AtomicU64,
    pub(crate) expired: AtomicU64,
    pub(crate) revoked: AtomicU64,
    /// The longest time from a deadline to the report of its expiry, in ticks.
    pub(crate) lag: AtomicU64,
    pub(crate) loan: CapacityLoan,
}

impl ThreadCounters {
    #[inline]
    pub(crate) fn add_grant(&self) {
        let granted = self.granted.load(Ordering::Relaxed);
        self.granted.store(granted + 1, Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn add_end(&self) {
        let ended = self.ended.load(Ordering::Relaxed);
        self.ended.store(ended.wrapping_add(1), Ordering::Relaxed);
    }

    /// Grants less ends. Below 0 for a thread that ends leases which were granted to others.
    #[inline]
    pub(crate) fn leases(&self) -> i64 {
        let granted = self.granted.load(Ordering::Relaxed);
        let ended = self.ended.load(Ordering::Relaxed);
        granted.wrapping_sub(ended).cast_signed()
    }

    #[inline]
    pub(crate) fn add_expired(&self, lag: u64) {
        self.expired
            .store(self.expired.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
        self.lag
            .store(self.lag.load(Ordering::Relaxed).max(lag), Ordering::Relaxed);
    }

    pub(crate) fn add_revoked(&self) {
        self.revoked
            .store(self.revoked.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
    }
}

/// A thread's last conversion of a TTL to a deadline. Within a tick of a coarse clock, the next one
/// is the same.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LastStamp {
    /// The reading of the clock.
    pub(crate) now: Timestamp,
    /// See [`packed`].
    ttl: u64,
    pub(crate) stamp: DeadlineStamp,
    /// The deadline, as the wheel compares it with the word of a cell.
    pub(crate) wheel_bound: u64,
    pub(crate) renewal: FirstRenewal,
}

/// When the leases of a stamp are due, if the manager renews them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FirstRenewal {
    /// The time up to the stamp's deadline, [`packed`].
    length: u64,
    due: Tick,
    /// That tick, as the wheel compares it with the word of a cell.
    wheel_bound: u64,
}

impl FirstRenewal {
    /// It allows nothing.
    const UNKNOWN: Self = Self {
        length: u64::MAX,
        due: Tick::ZERO,
        wheel_bound: 0,
    };

    pub(crate) fn new(length: Duration, due: Tick, wheel_bound: u64) -> Self {
        Self {
            length: packed(length),
            due,
            wheel_bound,
        }
    }

    /// Whether a lease with that limit lasts up to the stamp's deadline.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn allows(&self, max_hold: Duration) -> bool {
        packed(max_hold) >= self.length
    }
}

const NANOS_BITS: u32 = 30;

/// A TTL in one word. Two TTLs have the same word only beyond 544 years, which no manager accepts.
#[inline]
pub(super) fn packed(ttl: Duration) -> u64 {
    ttl.as_secs().min(u64::MAX >> NANOS_BITS) << NANOS_BITS | u64::from(ttl.subsec_nanos())
}

/// The opposite of [`packed`]. What was cut off is endless.
pub(super) fn unpacked(word: u64) -> Duration {
    if word >= u64::MAX << NANOS_BITS {
        return Duration::MAX;
    }
    Duration::new(word >> NANOS_BITS, word as u32 & ((1 << NANOS_BITS) - 1))
}

impl Default for LastStamp {
    fn default() -> Self {
        Self {
            now: Timestamp::ZERO,
            // No TTL has so many nanoseconds, so this matches none.
            ttl: u64::MAX,
            stamp: DeadlineStamp::default(),
            wheel_bound: 0,
            renewal: FirstRenewal::UNKNOWN,
        }
    }
}

impl LastStamp {
    #[inline]
    pub(crate) fn new(
        now: Timestamp,
        ttl: Duration,
        stamp: DeadlineStamp,
        wheel_bound: u64,
    ) -> Self {
        Self {
            now,
            ttl: packed(ttl),
            stamp,
            wheel_bound,
            renewal: FirstRenewal::UNKNOWN,
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn is_of(&self, now: Timestamp, ttl: Duration) -> bool {
        self.now == now && self.ttl == packed(ttl)
    }

    /// The tick at which a deferred lease with this stamp is due, and its bound for the wheel.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn due(&self, is_renewed: bool) -> (Tick, u64) {
        if is_renewed {
            (self.renewal.due, self.renewal.wheel_bound)
        } else {
            (self.stamp.deadline, self.wheel_bound)
        }
    }

    #[inline]
    pub(crate) fn ttl(&self) -> Duration {
        Duration::new(
            self.ttl >> NANOS_BITS,
            self.ttl as u32 & ((1 << NANOS_BITS) - 1),
        )
    }
}

/// A cell that a copy has published, and that has to be registered in the wheel.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moved {
    pub(crate) cell: u32,
    pub(crate) deadline: Tick,
}

/// A lease that has ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaseEnd {
    pub(crate) key: Key,
    pub(crate) hash: u64,
    pub(crate) token: Token,
    pub(crate) owner: OwnerId,
    pub(crate) deadline: Tick,
    pub(crate) mode: ModeBits,
    pub(crate) loss: Loss,
    /// When it was granted, if that is reported.
    pub(crate) granted: Timestamp,
    /// The observers of the manager have been notified.
    pub(crate) is_emitted: bool,
}

impl LeaseEnd {
    #[inline]
    pub(crate) fn new(contents: &CellContents, hash: u64, loss: Loss) -> Self {
        let CellContents {
            key,
            token,
            owner,
            deadline,
            mode,
        } = *contents;
        Self {
            key,
            hash,
            token,
            owner,
            deadline,
            mode,
            loss,
            granted: UNKNOWN_TIME,
            is_emitted: false,
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn granted_at(self, granted: Option<Timestamp>) -> Self {
        let granted = granted.unwrap_or(UNKNOWN_TIME);
        Self { granted, ..self }
    }
}

/// See the head of this file.
#[derive(Debug)]
#[repr(align(128))]
pub(crate) struct TableLocal {
    pub(crate) free: FreeCells,
    /// The newest array this thread has met; a later one may exist.
    pub(crate) array: Arc<Array>,
    pub(crate) counters: Arc<ThreadCounters>,
    /// The bits in which a token equals base + version: all, except on a node.
    pub(super) counter_mask: u64,
    /// The highest version of `array` that a fast grant may make without further checks
    /// (`admission.rs`).
    pub(super) bound: Cell<u64>,
    /// There is a limit on the leases of the table, or on those of each shard.
    pub(crate) is_limited: bool,
    /// On a node that routes by ranges.
    pub(super) ranges: LastIndex,
    /// On a node, for refusals.
    pub(super) settled: LastSettled,
    /// The keys that it has changed in shards with a journal (rule `notes`).
    pub(super) notes: Option<Arc<ThreadNotes>>,
    /// The key whose change the thread notes in a record, and so not here.
    pub(crate) recorded: Option<Key>,
    /// There are so many notes that they have to be collected now.
    pub(crate) has_many_notes: bool,

    pub(crate) last: LastStamp,
    /// The clock's tick, as read at the start of the operation under way.
    pub(crate) tick: Tick,
    /// That reading itself.
    pub(crate) reading: Timestamp,
    /// The pin of the last name that was too long for a label that this thread wrote.
    pub(super) last_pin: RefCell<Option<Pin>>,
    /// Cells that this operation has published, and that have to be registered in the wheel.
    pub(crate) moved: Vec<Moved>,
    /// Leases that this operation has ended: of keys that have a queue, or of all keys if it is
    /// `observed`.
    pub(crate) lease_ends: Vec<LeaseEnd>,
    /// Timers that this operation has seen to be due.
    pub(crate) due: Vec<Due>,
    /// The manager has observers, which are notified of every change.
    pub(crate) observed: bool,
    /// The last lease whose end was reported to the observers.
    pub(crate) last_end: Option<CellContents>,
    /// How many leases of `counters` have been added to the manager's count, if it limits their
    /// number.
    pub(crate) accounted: Cell<i64>,
    /// How many leases this operation has counted in advance, under such a limit.
    pub(crate) reserved: i64,
    /// Capacity slots that the ended leases of one key have freed. This operation serves the key's
    /// queue, so its next waiters get them.
    pub(crate) vacated: i64,
    /// Capacity slots have become free, and have to go to the acquisitions that wait for one.
    pub(crate) has_freed_slots: bool,
    /// Cells went back to the table, which may have to shrink.
    pub(crate) spilled: bool,
    /// This thread has started a resize.
    pub(crate) resized: bool,
    /// The block of tokens runs out, and the next one has to be asked for.
    pub(crate) wants_block: bool,
}

impl TableLocal {
    /// Uses the newest array from now on. Forgets the last deadline: if the table has been shut and
    /// opened again in between, the latest deadline that a lease may have is another one.
    pub(super) fn see(&mut self, newest: Arc<Array>) {
        self.array = newest;
        self.bound.set(0);
        self.last = LastStamp::default();
    }

    /// The reading of the clock for the grant under way, on a fast path or any other.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn latest_reading(&self) -> Timestamp {
        self.reading.max(self.last.now)
    }

    /// Whether the operation has left something to do after it.
    #[inline]
    pub(crate) fn has_deferred_work(&self) -> bool {
        self.spilled
            | self.resized
            | self.wants_block
            | !self.moved.is_empty()
            | !self.lease_ends.is_empty()
            | !self.due.is_empty()
    }

    /// Whether a fast path may have left something to do: deferred work, or slots to settle.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn may_be_unfinished(&self) -> bool {
        self.has_deferred_work() | self.is_limited
    }

    /// Remembers a timer that is due. (The wheel visits each one twice.)
    pub(crate) fn add_due(&mut self, due: Due) {
        if self.due.last() != Some(&due) {
            self.due.push(due);
        }
    }

    pub(crate) fn new(array: Arc<Array>, counters: Arc<ThreadCounters>) -> Self {
        Self {
            free: FreeCells::new(),
            array,
            counters,
            counter_mask: u64::MAX,
            bound: Cell::new(0),
            is_limited: false,
            ranges: LastIndex::default(),
            settled: LastSettled::default(),
            notes: None,
            recorded: None,
            has_many_notes: false,

            last: LastStamp::default(),
            tick: Tick::ZERO,
            reading: Timestamp::ZERO,
            last_pin: RefCell::default(),
            moved: Vec::new(),
            lease_ends: Vec::new(),
            due: Vec::new(),
            observed: false,
            last_end: None,
            accounted: Cell::new(0),
            reserved: 0,
            vacated: 0,
            has_freed_slots: false,
            spilled: false,
            resized: false,
            wants_block: false,
        }
    }

    /// Whether an attempt that has failed has left a slot.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn has_slot(&self) -> bool {
        self.accounted.get() > self.counters.leases()
    }

    /// Takes a slot from the loan, for a lease that is about to be granted.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn take_slot(&self) -> bool {
        let taken = self
            .counters
            .loan
            .change(|word| (word > 1).then(|| word - 1));
        if taken {
            self.accounted.set(self.accounted.get() + 1);
        }
        taken
    }

    /// Returns the thread's unused slots to the loan. False if the loan does not take them.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn return_slots(&self) -> bool {
        let leases = self.counters.leases();
        let Ok(spare) = u64::try_from(self.accounted.get() - leases) else {
            return false;
        };
        let returned = spare == 0
            || self.counters.loan.change(|word| {
                let fits = word > 0 && word + spare <= 1 + MOST;
                fits.then_some(word + spare)
            });
        if returned {
            self.accounted.set(leases);
        }
        returned
    }
}

/// The capacity of a ring.
pub(super) const RING: usize = if MODELLED { 2 } else { 256 };

/// The notes of one thread.
#[derive(Debug)]
#[repr(align(128))]
pub(super) struct ThreadNotes {
    /// The halves of each key, and its hash.
    pub(super) ring: [[AtomicU64; 3]; RING],
    /// Counts the keys that were put into the ring.
    pub(super) tail: AtomicUsize,
    /// Counts those that were taken out. It changes under the mutex of the list.
    pub(super) head: AtomicUsize,
    pub(super) list: Mutex<Vec<Key>>,
}

impl ThreadNotes {
    pub(super) fn new() -> Self {
        Self {
            ring: std::array::from_fn(|_| std::array::from_fn(|_| AtomicU64::new(0))),
            tail: AtomicUsize::new(0),
            head: AtomicUsize::new(0),
            list: Mutex::new(vec![]),
        }
    }

    /// The key that was put into the ring when `tail` had that value.
    #[inline]
    pub(super) fn key_at(&self, at: usize) -> Key {
        let [low, high, _] = &self.ring[at % RING];
        let low = low.load(Ordering::Relaxed);
        let high = high.load(Ordering::Relaxed);
        Key::from_raw(u128::from(high) << 64 | u128::from(low))
    }
}
