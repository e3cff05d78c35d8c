//! Transactions over keys, positions and ranges, on one manager or across the nodes of a cluster.
//!
//! A transaction has one *part* on each node that it uses. It is *confirmed* when each lock that has moved was resumed,
//! and all parts then say that their locks are in force. These claims hold however late a thread reads an answer:
//!
//! - *Exclusion* (I1): see `occupancy.rs`. A range occupies each of its positions.
//! - *Tokens rise* (I2): a new token is above each one that was recorded for any of its positions before the call.
//! - *Never early* (I3): no lock is lost before the deadline that its part has given, unless a part was aborted,
//!   or may be on a node that was replaced.
//! - *No phantoms*: the rows that a confirmed transaction has read under a lock are unchanged, and none of its writes
//!   was rejected. Rows check tokens, so a holder that writes late excuses nothing.
//! - *Aborts*: a commit fails after an abort that has returned `true`, and no lock outlives a commit.
//! - *Progress*: no wait lasts for [`STUCK`]. Half of the transactions are renewed without end, so no expiry breaks a
//!   deadlock among them.

use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tenure::{
    AcquireError, FencingToken, Key, LockManager, Mode, Space, Timestamp, Transaction,
    TransactionError, TransactionHandle,
};

use super::args::{Args, TICK};
use super::lock_modes::ALL;
use super::occupancy::{Occupancy, OpenInterval, Overlap};
use super::tally::{Tally, Violation};

/// Time for a busy machine, beside the TTLs.
const STUCK: Duration = Duration::from_secs(10);
/// The most positions in a range.
const WIDEST: u32 = 8;
/// A transaction gives up after so many attempts to reach a lock whose shard is on its way.
const ATTEMPTS: u32 = 64;
const BACKOFF: Duration = Duration::from_micros(100);

/// The managers that have the keys and positions.
pub(super) trait Managers: Sync {
    /// The number of the manager that has this key and position, and a version that changes with each move.
    fn route(&self, row: u32) -> (usize, usize);

    fn manager(&self, number: usize) -> LockManager;

    /// The number of managers that were replaced so far.
    fn restarts(&self) -> usize {
        0
    }

    /// The name of the key with that number.
    fn key(&self, row: u32) -> u64 {
        row.into()
    }
}

impl Managers for LockManager {
    fn route(&self, _: u32) -> (usize, usize) {
        (0, 0)
    }

    fn manager(&self, _: usize) -> LockManager {
        self.clone()
    }

    /// Other workers have the low numbers.
    fn key(&self, row: u32) -> u64 {
        u64::from(row) | 1 << 32
    }
}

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
    managers: &'r dyn Managers,
    keys: Vec<Row>,
    positions: Vec<Row>,
    /// For each worker, the handle of one of its parts, and whether that has aborted it.
    handles: Vec<Mutex<(Option<TransactionHandle>, bool)>>,
    /// Shards move, and a cycle may span managers, so that each transaction needs an age.
    is_cluster: bool,
    begun: Instant,
}

impl<'r> Table<'r> {
    pub(super) fn new(args: &'r Args, managers: &'r dyn Managers) -> Self {
        let rows = || (0..args.keys()).map(|_| Row::default()).collect();
        Self {
            args,
            managers,
            keys: rows(),
            positions: rows(),
            handles: (0..2 * args.threads).map(|_| Mutex::default()).collect(),
            is_cluster: args.shards.is_some(),
            begun: Instant::now(),
        }
    }

    /// Runs two workers for each of `--threads`, until the run `is_over`.
    pub(super) fn run(&self, seed: u64, is_over: &(dyn Fn() -> bool + Sync)) -> Tally {
        let work = |owner: u64| {
            let mut worker = Worker {
                table: self,
                owner,
                rng: SmallRng::seed_from_u64(!seed ^ owner),
                tally: Tally::new(),
                age: None,
                is_renewed: false,
                parts: vec![],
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

/// A transaction on one manager.
struct Part {
    number: usize,
    /// The number of restarts before it began. After another one, its manager may be the one that has crashed.
    restarts: usize,
    manager: LockManager,
    space: Space,
    transaction: Transaction<'static>,
    /// None of its locks ends before.
    promised: Option<Timestamp>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shape {
    Key,
    Position,
    Range,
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

struct Worker<'r> {
    table: &'r Table<'r>,
    /// The complement of its index, which no other worker of the run has.
    owner: u64,
    rng: SmallRng,
    tally: Tally,
    age: Option<u64>,
    /// The managers keep the transaction alive.
    is_renewed: bool,
    parts: Vec<Part>,
    held: Vec<Held<'r>>,
}

type Outcome<T = ()> = Result<T, AcquireError>;

impl<'r> Worker<'r> {
    fn handle(&self) -> &'r Mutex<(Option<TransactionHandle>, bool)> {
        &self.table.handles[!self.owner as usize]
    }

    /// Runs a transaction, and restarts it until it commits or fails for good.
    fn transaction(&mut self, is_over: &dyn Fn() -> bool) {
        let age = self.table.begun.elapsed().as_micros() as u64;
        self.age = (self.table.is_cluster || self.rng.random()).then_some(age);
        self.is_renewed = self.rng.random();
        while let Err(error) = self.attempt() {
            self.failed(&error);
            self.leave(|_| true);
            if !error.needs_restart() || is_over() {
                break;
            }
            self.tally.counts.restarts += 1;
            let mut handle = self.handle().lock();
            for part in &mut self.parts {
                part.transaction.restart();
                part.promised = None;
            }
            handle.1 = false;
            drop(handle);
            thread::sleep(BACKOFF);
        }
        self.parts.clear();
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
        for part in &mut self.parts {
            part.transaction.prepare()?;
        }
        let rejected = self.write();
        self.confirm()?;
        if let Some(token) = rejected {
            let detail = || format!("a write was rejected under the live lock {token}");
            self.tally.violate(Violation::Exclusion, detail);
        }
        self.commit();
        Ok(())
    }

    /// The index of the part on that manager, which may be new.
    fn part(&mut self, number: usize) -> usize {
        if let Some(at) = self.parts.iter().position(|it| it.number == number) {
            return at;
        }
        let restarts = self.table.managers.restarts();
        let manager = self.table.managers.manager(number);
        let ttl = self.table.args.ttl;
        let mut transaction = manager.transaction(self.owner, ttl).into_owned();
        if let Some(age) = self.age {
            transaction = transaction.with_age(age);
        }
        if self.is_renewed {
            transaction = transaction.auto_renew(Duration::from_secs(3600));
        }
        if self.parts.is_empty() && self.rng.random() {
            self.handle().lock().0 = Some(transaction.handle());
        }
        self.parts.push(Part {
            number,
            restarts,
            space: manager.space("rows"),
            manager,
            transaction,
            promised: None,
        });
        self.parts.len() - 1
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
        let mut numbers = first..keys.min(first + self.rng.random_range(1..=widest));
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
        let (begun, mut attempts) = (Instant::now(), 0);
        loop {
            match self.ask(shape, numbers.clone(), mode, slice) {
                Err(AcquireError::AcrossShards) if numbers.len() > 1 => numbers.end -= 1,
                Err(AcquireError::Held { .. } | AcquireError::TimedOut) if slice.is_none() => {
                    self.tally.counts.refusals += 1;
                    return Ok(());
                }
                Err(AcquireError::TimedOut) if begun.elapsed() < stuck => self.confirm()?,
                Err(AcquireError::NotServed { .. } | AcquireError::Moved { .. })
                    if attempts < ATTEMPTS =>
                {
                    attempts += 1;
                    thread::sleep(BACKOFF);
                    self.confirm()?;
                }
                answer => return answer,
            }
        }
    }

    /// Asks one manager, and waits for `slice` at most.
    fn ask(
        &mut self,
        shape: Shape,
        numbers: Range<u32>,
        mode: Mode,
        slice: Option<Duration>,
    ) -> Outcome {
        let table = self.table;
        let rows = if shape == Shape::Key {
            &table.keys
        } else {
            &table.positions
        };
        let rows = &rows[numbers.start as usize..numbers.end as usize];
        let highest = rows.iter().map(|row| row.data.lock().fence.0).max();
        let at = self.part(table.managers.route(numbers.start).0);
        let Part {
            manager,
            space,
            transaction,
            promised,
            ..
        } = &mut self.parts[at];
        let (name, range) = (
            table.managers.key(numbers.start),
            u64::from(numbers.start)..numbers.end.into(),
        );
        let key = if shape == Shape::Key {
            manager.key(name)
        } else {
            space.key(range.clone())
        };
        let (old, begun) = (transaction.token(key), Instant::now());
        let answer = match (shape, slice) {
            (Shape::Key, None) => transaction.try_lock(name, mode),
            (Shape::Key, Some(slice)) => transaction.lock(name, mode).wait_timeout(slice),
            (Shape::Position, None) => transaction.try_lock_at(space, range.start, mode),
            (Shape::Position, Some(slice)) => transaction
                .lock_at(space, range.start, mode)
                .wait_timeout(slice),
            (Shape::Range, None) => transaction.try_lock_range(space, range, mode),
            (Shape::Range, Some(slice)) => transaction
                .lock_range(space, range, mode)
                .wait_timeout(slice),
        };
        // A grant may have come as the call failed, or have expired before this thread ran again.
        let ttls = begun.elapsed().as_nanos() / table.args.ttl.as_nanos();
        self.tally.counts.unseen += u64::from(answer.is_err()) + ttls as u64;
        // The term of a node, too, may end right after a grant.
        if let Err(AcquireError::Lapsed { token }) = answer
            && (ttls > 0 || table.is_cluster)
            && self.held.iter().all(|it| it.token != token)
        {
            *promised = Some(Timestamp::ZERO);
        }
        let token = answer?;
        let deadline = manager
            .validate(key, token)
            .map_or(Timestamp::ZERO, |it| it.deadline);
        *promised = promised.iter().copied().chain([deadline]).min();
        if old == Some(token) {
            return Ok(());
        }
        if old.is_none() && self.held.iter().any(|it| it.key == key) {
            // The first lock has moved here meanwhile. It can't be resumed beside this one.
            *promised = Some(Timestamp::ZERO);
        }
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

    /// Resumes the locks that have moved, keeps all parts alive, and checks what follows from that.
    fn confirm(&mut self) -> Outcome {
        let rows = || self.held.iter().flat_map(|it| &it.rows);
        let stamps: Vec<_> = rows().map(|it| it.0.occupancy.stamp()).collect();
        let is_changed = |it: &&Held<'_>| it.rows.iter().any(|it| it.0.data.lock().version != it.2);
        let changed = self
            .held
            .iter()
            .find(is_changed)
            .map(|it| (it.numbers.clone(), it.token));
        let (mut moved, mut attempts) = (vec![], 0);
        while let Err(error) = self.follow(&mut moved) {
            attempts += 1;
            if attempts == ATTEMPTS || !matches!(error, TransactionError::Moved { .. }) {
                return Err(error.into());
            }
            thread::sleep(BACKOFF);
        }
        let rows = self.held.iter_mut().flat_map(|it| &mut it.rows);
        rows.zip(stamps).for_each(|(row, stamp)| row.1.reach(stamp));
        if let Some((numbers, token)) = changed {
            let detail = || format!("a row of {numbers:?} was written under the live lock {token}");
            self.tally.violate(Violation::Phantom, detail);
        }
        Ok(())
    }

    /// One attempt at that. `moved` has the locks that are yet to be resumed.
    fn follow(&mut self, moved: &mut Vec<(Key, FencingToken)>) -> Result<(), TransactionError> {
        moved.extend(
            self.parts
                .iter_mut()
                .flat_map(|it| it.transaction.take_moved()),
        );
        while let Some(&(key, token)) = moved.last() {
            let held = self.held.iter().find(|it| it.key == key);
            let (numbers, managers) = (
                held.map_or(0..0, |it| it.numbers.clone()),
                self.table.managers,
            );
            let routes = || {
                numbers
                    .clone()
                    .map(|row| managers.route(row))
                    .collect::<Vec<_>>()
            };
            let before = routes();
            for &(number, _) in &before {
                let at = self.part(number);
                self.parts[at].transaction.resume([(key, token)])?;
            }
            // A part takes what its node has of a range at that moment, so the rest must not have moved on.
            if routes() == before {
                moved.pop();
                self.tally.counts.resumed_locks += 1;
            }
        }
        let deadlines = self.parts.iter().map(|it| it.transaction.keep_alive());
        let deadlines: Vec<_> = deadlines.collect::<Result<_, _>>()?;
        for (part, deadline) in self.parts.iter_mut().zip(deadlines) {
            part.promised = deadline;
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
            for part in &mut self.parts {
                // The rest of a range may meet the shard of a part that is released.
                let unlocked = part.transaction.unlock(key);
                unlocked.inspect_err(|_| part.promised = Some(Timestamp::ZERO))?;
            }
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
                // Its worker finds any error again.
                let _ = handle.keep_alive();
            } else if handle.abort() {
                *is_aborted = true;
                self.tally.counts.aborts_by_handle += 1;
            }
        }
    }

    fn commit(&mut self) {
        self.leave(|_| true);
        let (mut has_committed, mut ghosts) = (true, vec![]);
        for part in std::mem::take(&mut self.parts) {
            let locks: Vec<_> = part.transaction.tokens().collect();
            has_committed &= part.transaction.commit().is_ok();
            ghosts.extend(locks.into_iter().map(|lock| (part.manager.clone(), lock)));
        }
        self.tally.counts.commits += u64::from(has_committed);
        self.tally.counts.aborts += u64::from(!has_committed);
        ghosts.retain(|(manager, (key, token))| manager.validate(key, *token).is_ok());
        if has_committed && let Some((_, (key, token))) = ghosts.first() {
            let detail = || format!("{key:?}: {token} is live after its commit");
            self.tally.violate(Violation::Ghost, detail);
        }
        if has_committed && self.handle().lock().1 {
            let detail = || "a transaction was aborted, and has committed".to_owned();
            self.tally.violate(Violation::Resurrection, detail);
        }
    }

    /// Counts the error that has ended an attempt, and checks that it has a cause.
    fn failed(&mut self, error: &AcquireError) {
        let (counts, is_cluster) = (&mut self.tally.counts, self.table.is_cluster);
        counts.aborts += 1;
        let violation = match error {
            AcquireError::Lapsed { .. } => {
                counts.lost_locks += 1;
                // The term of the next node may be rounded down to one of that node's ticks.
                let is_due = |it: &Part| {
                    it.promised
                        .is_some_and(|end| it.manager.now().saturating_add(2 * TICK) >= end)
                };
                let is_aborted = |it: &Part| {
                    matches!(
                        it.transaction.keep_alive(),
                        Err(TransactionError::Aborted { .. })
                    )
                };
                let has_cause = self.parts.iter().any(|it| {
                    is_due(it) || is_aborted(it) || it.restarts != self.table.managers.restarts()
                });
                (!has_cause).then_some(Violation::EarlyExpiry)
            }
            AcquireError::Deadlock { .. }
            | AcquireError::TooYoung { .. }
            | AcquireError::Aborted { by: Some(_) } => {
                counts.deadlocks += 1;
                None
            }
            AcquireError::Aborted { by: None } if self.handle().lock().1 => None,
            AcquireError::NotServed { .. }
            | AcquireError::Moved { .. }
            | AcquireError::AuthorityLost
                if is_cluster =>
            {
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
