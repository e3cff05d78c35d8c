//! Transactions over keys, positions and ranges, on one manager or across the nodes of a cluster.
//!
//! [`Locks`] makes the calls: `ranges/guard.rs` on one manager, `shards/coordinator.rs` on nodes. A transaction is *confirmed*
//! when a keep-alive says that all its locks are in force. These claims hold however late a thread reads an answer:
//!
//! - *Exclusion* (I1): see `occupancy.rs`. A range occupies each of its positions.
//! - *Tokens rise* (I2): a new token is above each one that was recorded for any of its positions before the call.
//! - *Never early* (I3): no lock is lost before its time, unless it was aborted, or its node has crashed.
//! - *No phantoms*: the rows that a confirmed transaction has read under a lock are unchanged, and none of its writes
//!   was rejected. Rows check tokens, so a holder that writes late excuses nothing.
//! - *Aborts*: a commit fails after an abort that has returned `true`, and no lock outlives a commit.
//! - *Progress*: no wait lasts for [`STUCK`]. Half of the transactions are renewed without end, so no expiry breaks a
//!   deadlock among them.

pub(super) mod guard;

use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tenure::{AcquireError, FencingToken, Key, Mode};

use super::args::{Args, TICK};
use super::lock_modes::ALL;
use super::occupancy::{Occupancy, OpenInterval, Overlap};
use super::tally::{Tally, Violation};

/// Time for a busy machine, beside the TTLs.
pub(super) const STUCK: Duration = Duration::from_secs(10);
/// The most positions in a range.
const WIDEST: u32 = 8;
pub(super) const BACKOFF: Duration = Duration::from_micros(100);
/// How long a transaction is renewed automatically, if it is.
pub(super) const MAX_HOLD: Duration = Duration::from_secs(3600);

pub(super) type Outcome<T = ()> = Result<T, AcquireError>;
pub(super) type Grant = (Key, FencingToken);

/// The transactions of one worker, one after the other.
pub(super) trait Locks {
    /// Whether only ages can break a deadlock.
    const NEEDS_AGE: bool;

    fn begin(&mut self, age: Option<u64>, is_renewed: bool);

    /// A handle for other workers, if there can be one yet.
    fn handle(&mut self) -> Option<Box<dyn Handle>>;

    /// Asks for a lock once. `None` if the transaction has had it under the same token.
    fn ask(&mut self, request: &Request, tally: &mut Tally) -> Outcome<Option<Grant>>;

    /// Returns whether the answer proves that all locks are in force. After `prepare` it does.
    fn keep_alive(&mut self, tally: &mut Tally) -> Outcome<bool>;

    fn prepare(&mut self) -> Outcome;

    fn unlock(&mut self, key: Key) -> Outcome;

    /// Returns whether it has committed, and checks that no lock is left then.
    fn commit(&mut self, tally: &mut Tally) -> bool;

    /// Releases all locks, and keeps the age.
    fn restart(&mut self);

    /// Releases the locks that are left.
    fn end(&mut self);

    /// Whether the loss of a lock would have a cause.
    fn may_have_lost_a_lock(&self) -> bool;

    /// Whether it may have been idle for so long that a node has ended it.
    fn may_be_forgotten(&self) -> bool {
        false
    }
}

/// The calls of other workers for a transaction.
pub(super) trait Handle: Send {
    fn keep_alive(&self);

    /// Returns whether the transaction can no longer commit.
    fn abort(&self) -> bool;
}

/// A worker's handle, and whether that has aborted its transaction.
type HandleSlot = Mutex<(Option<Box<dyn Handle>>, bool)>;

/// What a key or a position protects, and the locks that it has had.
#[derive(Debug, Default)]
struct Row {
    occupancy: Occupancy,
    data: Mutex<Data>,
}

#[derive(Debug, Default)]
struct Data {
    /// The highest token that was recorded, and its owner.
    fence: (u64, u64),
    version: u64,
}

/// The state that these workers share.
pub(super) struct Table<'r> {
    args: &'r Args,
    keys: Vec<Row>,
    positions: Vec<Row>,
    handles: Vec<HandleSlot>,
    begun: Instant,
}

impl<'r> Table<'r> {
    pub(super) fn new(args: &'r Args) -> Self {
        let rows = || (0..args.keys()).map(|_| Row::default()).collect();
        Self {
            args,
            keys: rows(),
            positions: rows(),
            handles: (0..2 * args.threads).map(|_| Mutex::default()).collect(),
            begun: Instant::now(),
        }
    }

    /// Runs two workers for each of `--threads`, until the run `is_over`. Each gets the `locks` for its owner.
    pub(super) fn run<L: Locks>(
        &self,
        seed: u64,
        locks: impl Fn(u64) -> L + Sync,
        is_over: &(dyn Fn() -> bool + Sync),
    ) -> Tally {
        let work = |owner: u64| {
            let mut worker = Worker {
                table: self,
                owner,
                rng: SmallRng::seed_from_u64(!seed ^ owner),
                tally: Tally::new(),
                is_renewed: false,
                is_exposed: false,
                locks: locks(owner),
                held: vec![],
            };
            while !is_over() {
                worker.transaction(is_over);
                thread::sleep(BACKOFF);
            }
            worker.tally
        };
        thread::scope(|scope| {
            let spawn = |index| scope.spawn(move || work(!(index as u64)));
            let workers: Vec<_> = (0..self.handles.len()).map(spawn).collect();
            let mut tally = Tally::new();
            for worker in workers {
                tally.merge(worker.join().unwrap_or_else(|_| Tally::panicked()));
            }
            tally
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    Key,
    Position,
    Range,
}

pub(super) struct Request {
    pub(super) shape: Shape,
    pub(super) numbers: Range<u32>,
    pub(super) mode: Mode,
    /// The longest wait, if it waits.
    pub(super) slice: Option<Duration>,
}

impl Request {
    pub(super) fn range(&self) -> Range<u64> {
        self.numbers.start.into()..self.numbers.end.into()
    }
}

/// One grant. After an upgrade, the earlier grant stays: the new one covers it.
struct Held<'r> {
    key: Key,
    token: FencingToken,
    mode: Mode,
    numbers: Range<u32>,
    /// Each with the version that was read at the grant.
    rows: Vec<(&'r Row, OpenInterval, u64)>,
}

struct Worker<'r, L> {
    table: &'r Table<'r>,
    /// The complement of its index, which no other worker of the run has.
    owner: u64,
    rng: SmallRng,
    tally: Tally,
    /// The managers keep the transaction alive.
    is_renewed: bool,
    /// Other workers get a handle for the transaction.
    is_exposed: bool,
    locks: L,
    held: Vec<Held<'r>>,
}

impl<'r, L: Locks> Worker<'r, L> {
    fn handle(&self) -> &'r HandleSlot {
        &self.table.handles[!self.owner as usize]
    }

    /// Runs a transaction, and restarts it until it commits or fails for good.
    fn transaction(&mut self, is_over: &dyn Fn() -> bool) {
        let age = self.table.begun.elapsed().as_micros() as u64;
        let age = (L::NEEDS_AGE || self.rng.random()).then_some(age);
        (self.is_renewed, self.is_exposed) = self.rng.random();
        self.locks.begin(age, self.is_renewed);
        while let Err(error) = self.attempt() {
            self.failed(&error);
            self.leave(|_| true);
            if !error.needs_restart() || is_over() {
                break;
            }
            self.tally.counts.restarts += 1;
            *self.handle().lock() = (None, false);
            self.locks.restart();
            thread::sleep(BACKOFF);
        }
        self.locks.end();
        *self.handle().lock() = (None, false);
    }

    fn attempt(&mut self) -> Outcome {
        for _ in 0..self.rng.random_range(1..=6) {
            self.lock()?;
            match self.rng.random_range(0..512) {
                0 if !self.is_renewed => {
                    self.tally.counts.pauses += 1;
                    let pause = self.table.args.pause().min(STUCK / 4);
                    thread::sleep(pause.mul_f64(self.rng.random()));
                }
                1..64 => self.unlock()?,
                64..96 => self.disturb(),
                96..256 => thread::sleep(BACKOFF),
                256..288 => thread::sleep(4 * TICK),
                _ => {}
            }
        }
        self.confirm()?;
        self.locks.prepare()?;
        let rejected = self.write();
        self.confirm()?;
        if let Some(token) = rejected {
            let detail = || format!("a write was rejected under the live lock {token}");
            self.tally.violate(Violation::Exclusion, detail);
        }
        self.commit();
        Ok(())
    }

    /// Takes a random lock, unless another transaction has it and this one only tries.
    fn lock(&mut self) -> Outcome {
        let keys = self.table.args.keys();
        let shape = [Shape::Key, Shape::Position, Shape::Range][self.rng.random_range(0..3)];
        let first = match self.held.last() {
            Some(last) if self.rng.random_ratio(1, 4) => last.numbers.start,
            _ => self.rng.random_range(0..keys),
        };
        let widest = if shape == Shape::Range { WIDEST } else { 1 };
        let numbers = first..keys.min(first + self.rng.random_range(1..=widest));
        let mode = match self.rng.random_range(0..3) {
            0 => Mode::Shared,
            1 => Mode::Exclusive,
            _ => ALL[self.rng.random_range(0..ALL.len())],
        };
        let (ttl, workers) = (self.table.args.ttl, self.table.handles.len() as u32);
        let stuck = STUCK + ttl * workers * 4;
        let slice = match self.rng.random_range(0..8) {
            0 => None,
            1 | 2 => Some(ttl.min(TICK) / 4),
            _ => Some(stuck),
        };
        let (begun, mut request) = (
            Instant::now(),
            Request {
                shape,
                numbers,
                mode,
                slice,
            },
        );
        loop {
            match self.ask(&request) {
                Err(AcquireError::AcrossShards) if request.numbers.len() > 1 => {
                    request.numbers.end -= 1;
                }
                Err(AcquireError::Held { .. } | AcquireError::TimedOut) if slice.is_none() => {
                    self.tally.counts.refusals += 1;
                    return Ok(());
                }
                Err(AcquireError::TimedOut) if begun.elapsed() < stuck => self.confirm()?,
                Err(AcquireError::NotServed { .. } | AcquireError::AuthorityLost)
                    if begun.elapsed() < stuck =>
                {
                    thread::sleep(TICK);
                    self.confirm()?;
                }
                answer => return answer,
            }
        }
    }

    /// Asks once, and records the grant.
    fn ask(&mut self, request: &Request) -> Outcome {
        let (table, numbers) = (self.table, request.numbers.clone());
        let Request { shape, mode, .. } = *request;
        let rows = if shape == Shape::Key {
            &table.keys
        } else {
            &table.positions
        };
        let rows = &rows[numbers.start as usize..numbers.end as usize];
        let highest = rows.iter().map(|row| row.data.lock().fence.0).max();
        if self.is_exposed
            && let (handle @ None, _) = &mut *self.handle().lock()
        {
            *handle = self.locks.handle();
        }
        let Some((key, token)) = self.locks.ask(request, &mut self.tally)? else {
            return Ok(());
        };
        let counts = &mut self.tally.counts;
        counts.grants += 1;
        counts.closed += 1;
        counts.position_locks += u64::from(shape == Shape::Position);
        counts.range_locks += u64::from(shape == Shape::Range);
        if Some(token.get()) <= highest {
            let detail = || format!("{shape:?} {numbers:?}: {token} after {highest:?}");
            self.tally.violate(Violation::TokenRegression, detail);
        }
        let read = |row: &'r Row| {
            let interval = row.occupancy.enter_for(self.owner, mode, token);
            let mut data = row.data.lock();
            data.fence = data.fence.max((token.get(), self.owner));
            (row, interval, data.version)
        };
        let rows = rows.iter().map(read).collect();
        self.held.push(Held {
            key,
            token,
            mode,
            numbers,
            rows,
        });
        Ok(())
    }

    /// Keeps the transaction alive, and checks what follows from that.
    fn confirm(&mut self) -> Outcome {
        let rows = || self.held.iter().flat_map(|it| &it.rows);
        let stamps: Vec<_> = rows().map(|it| it.0.occupancy.stamp()).collect();
        let is_changed = |it: &&Held<'_>| it.rows.iter().any(|it| it.0.data.lock().version != it.2);
        let changed = self
            .held
            .iter()
            .find(is_changed)
            .map(|it| (it.numbers.clone(), it.token));
        if !self.locks.keep_alive(&mut self.tally)? {
            return Ok(());
        }
        let rows = self.held.iter_mut().flat_map(|it| &mut it.rows);
        rows.zip(stamps).for_each(|(row, stamp)| row.1.reach(stamp));
        if let Some((numbers, token)) = changed {
            let detail = || format!("a row of {numbers:?} was written under the live lock {token}");
            self.tally.violate(Violation::Phantom, detail);
        }
        Ok(())
    }

    /// Writes the rows that it has exclusively. Returns the token of a write that was rejected.
    fn write(&mut self) -> Option<FencingToken> {
        let (mut rejected, mut written) = (None, vec![]);
        for held in self.held.iter().filter(|it| it.mode == Mode::Exclusive) {
            for &(row, ..) in &held.rows {
                let mut data = row.data.lock();
                if data.fence.1 == self.owner {
                    data.version += 1;
                    written.push(row);
                } else {
                    rejected = Some(held.token);
                }
            }
        }
        for (row, _, version) in self.held.iter_mut().flat_map(|it| &mut it.rows) {
            *version += written.iter().filter(|it| std::ptr::eq(**it, *row)).count() as u64;
        }
        rejected
    }

    /// Releases a random lock early.
    fn unlock(&mut self) -> Outcome {
        self.confirm()?;
        if let Some(held) = self.held.get(self.rng.random_range(0..=self.held.len())) {
            let key = held.key;
            self.leave(|it| it.key == key);
            self.tally.counts.early_unlocks += 1;
            self.locks.unlock(key)?;
        }
        Ok(())
    }

    /// Aborts the transaction of any worker, or keeps it alive.
    fn disturb(&mut self) {
        let handles = &self.table.handles;
        if let (Some(handle), is_aborted) =
            &mut *handles[self.rng.random_range(0..handles.len())].lock()
        {
            if self.rng.random() {
                handle.keep_alive();
            } else if handle.abort() {
                *is_aborted = true;
                self.tally.counts.aborts_by_handle += 1;
            }
        }
    }

    fn commit(&mut self) {
        self.leave(|_| true);
        let has_committed = self.locks.commit(&mut self.tally);
        self.tally.counts.commits += u64::from(has_committed);
        self.tally.counts.aborts += u64::from(!has_committed);
        if has_committed && self.handle().lock().1 {
            let detail = || "a transaction was aborted, and has committed".to_owned();
            self.tally.violate(Violation::Resurrection, detail);
        }
    }

    /// Counts the error that has ended an attempt, and checks that it has a cause.
    fn failed(&mut self, error: &AcquireError) {
        let counts = &mut self.tally.counts;
        counts.aborts += 1;
        let violation = match error {
            AcquireError::Lapsed { .. } => {
                counts.lost_locks += 1;
                (!self.locks.may_have_lost_a_lock()).then_some(Violation::EarlyExpiry)
            }
            AcquireError::Deadlock { .. }
            | AcquireError::TooYoung { .. }
            | AcquireError::Aborted { by: Some(_) } => {
                counts.deadlocks += 1;
                None
            }
            AcquireError::Aborted { by: None } if self.handle().lock().1 => None,
            AcquireError::Aborted { by: None } if self.locks.may_be_forgotten() => {
                self.tally.counts.lost_locks += 1;
                None
            }
            AcquireError::TimedOut => Some(Violation::LostWakeup),
            _ => Some(Violation::UnexpectedError),
        };
        if let Some(violation) = violation {
            let held = self
                .held
                .iter()
                .map(|it| (&it.numbers, it.mode, it.token.get()));
            let detail = || format!("{error:?}, with the locks {:?}", held.collect::<Vec<_>>());
            self.tally.violate(violation, detail);
        }
    }

    /// Ends the intervals of these locks, and counts the violations that they prove.
    fn leave(&mut self, is_meant: impl Fn(&Held<'_>) -> bool) {
        for held in self.held.extract_if(.., |it| is_meant(it)) {
            for (number, (row, interval, _)) in held.numbers.zip(held.rows) {
                match row.occupancy.leave(interval) {
                    Overlap::Alone => {}
                    Overlap::Allowed => self.tally.counts.accompanied += 1,
                    Overlap::Forbidden(how) => {
                        self.tally
                            .violate(Violation::Exclusion, || format!("row {number}: {how}"));
                    }
                }
            }
        }
    }
}
