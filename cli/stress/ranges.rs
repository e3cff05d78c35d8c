//! Transactions over keys, positions and ranges, on one manager or across the nodes of a cluster.
//!
//! [`Locks`] makes the calls: `manager/ranges.rs` on one manager, `shards/coordinator.rs` on nodes.
//! A lock has a claim on each of its rows, and a keep-alive confirms all of them. Beside the
//! checker's:
//!
//! - *Causes*: no lock is lost before its time, unless it was aborted, or the authority lease
//!   of its node has ended.
//! - *Aborts*: a commit fails after an abort that has returned `true`, and no lock outlives a
//!   commit.
//! - *Progress*: no wait lasts for [`STUCK`]. Half of the transactions are renewed without end, so
//!   no expiry breaks a deadlock among them.

use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rand::RngExt;
use rand::seq::IndexedRandom;
use tenure::{
    AcquireError, FencingToken, Key, LockManager, Mode, OwnerId, Space, Transaction,
    TransactionHandle,
};

use super::args::{Args, TICK};
use super::checker::modes::ALL;
use super::checker::{self, Answer, CheckedKey, Claim, Clock, Lifetime};
use super::tally::{Count, Tally, Violation};
use super::worker::hosts::{self, Job};
use super::worker::{Control, Holder, Pace, Way, Worker};

/// Time for a busy machine, beside the TTLs.
pub(super) const STUCK: Duration = Duration::from_secs(10);
/// The most positions in a range.
const WIDEST: u64 = 8;
pub(super) const BACKOFF: Duration = Duration::from_micros(100);
/// How long a transaction is renewed automatically, if it is.
pub(super) const MAX_HOLD: Duration = Duration::from_secs(3600);

pub(super) type Outcome<T = ()> = Result<T, AcquireError>;

/// A lock that was granted.
pub(super) struct Grant {
    pub(super) key: Key,
    /// One for each row. `None` if the transaction has had the row under the same token.
    pub(super) tokens: Vec<Option<FencingToken>>,
}

/// The transactions of one worker, one after the other.
pub(super) trait Locks {
    /// Whether only ages can break a deadlock.
    const NEEDS_AGE: bool;

    fn begin(&mut self, age: Option<u64>, is_renewed: bool);

    /// A handle for other workers.
    fn handle(&mut self) -> TransactionHandle;

    /// Asks for a lock once.
    fn ask(&mut self, lock: &Lock, tally: &mut Tally) -> Outcome<Grant>;

    /// Returns whether the answer proves that all locks are in force.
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
}

/// A worker's handle, and whether that has aborted its transaction.
type HandleSlot = Mutex<(Option<TransactionHandle>, bool)>;

/// The state that these workers share.
pub(super) struct Table {
    pub(super) keys: &'static [CheckedKey],
    pub(super) positions: &'static [CheckedKey],
    clock: &'static dyn Clock,
    ttl: Duration,
    handles: Vec<HandleSlot>,
    begun: Instant,
}

impl Table {
    pub(super) fn new(args: &Args, clock: &'static dyn Clock) -> &'static Self {
        Box::leak(Box::new(Self {
            keys: checker::keys("row", args.keys(), vec![]),
            positions: checker::keys("position", args.keys(), vec![]),
            clock,
            ttl: args.ttl,
            handles: (0..2 * args.threads).map(|_| Mutex::default()).collect(),
            begun: Instant::now(),
        }))
    }

    /// Two workers for each of `--threads`, from the index `first` on. Each gets the `locks` for
    /// its owner.
    pub(super) fn jobs<L: Locks + Send + 'static>(
        &'static self,
        control: &'static Control,
        first: u32,
        locks: impl Fn(u64) -> L,
    ) -> Vec<Job> {
        let job = |(index, handle)| {
            // Other workers have the low numbers.
            let owner = !u64::from(index);
            let way = Ranges {
                table: self,
                owner: OwnerId(owner),
                handle,
                locks: locks(owner),
                is_renewed: false,
                is_exposed: false,
                is_restarted: false,
            };
            hosts::job(Worker::new(control, index).run(way))
        };
        (first..).zip(&self.handles).map(job).collect()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    Key,
    Position,
    Range,
}

/// A lock that is asked for.
pub(super) struct Lock {
    pub(super) shape: Shape,
    pub(super) range: Range<u64>,
    pub(super) mode: Mode,
    /// The longest wait, if it waits.
    pub(super) timeout: Option<Duration>,
}

impl Lock {
    /// Its key. `name` is that of a lock outside the space.
    pub(super) fn key(&self, manager: &LockManager, space: &Space, name: u64) -> Key {
        match self.shape {
            Shape::Key => manager.key(name),
            Shape::Position | Shape::Range => space.key(self.range.clone()),
        }
    }

    /// Makes the call of its shape.
    pub(super) fn take(
        &self,
        transaction: &mut Transaction<'_>,
        space: &Space,
        name: u64,
    ) -> Outcome<FencingToken> {
        let (range, mode) = (self.range.clone(), self.mode);
        match (self.shape, self.timeout) {
            (Shape::Key, None) => transaction.try_lock(name, mode),
            (Shape::Key, Some(timeout)) => transaction.lock(name, mode).wait_timeout(timeout),
            (Shape::Position, None) => transaction.try_lock_at(space, range.start, mode),
            (Shape::Position, Some(timeout)) => transaction
                .lock_at(space, range.start, mode)
                .wait_timeout(timeout),
            (Shape::Range, None) => transaction.try_lock_range(space, range, mode),
            (Shape::Range, Some(timeout)) => transaction
                .lock_range(space, range, mode)
                .wait_timeout(timeout),
        }
    }
}

struct Ranges<L> {
    table: &'static Table,
    owner: OwnerId,
    handle: &'static HandleSlot,
    locks: L,
    /// The managers keep the transaction alive.
    is_renewed: bool,
    /// Other workers get a handle for the transaction.
    is_exposed: bool,
    /// The next attempt is one of the same transaction.
    is_restarted: bool,
}

/// One attempt of a transaction.
struct Attempt {
    /// The lock of each claim. After an upgrade the earlier claims stay, since the new lock covers
    /// them.
    keys: Vec<Key>,
    outcome: Outcome,
}

impl<L: Locks> Ranges<L> {
    async fn lock_some(&mut self, holder: &mut Holder<Attempt>, worker: &mut Worker) -> Outcome {
        for _ in 0..worker.rng.random_range(1..=6) {
            self.lock(holder, worker)?;
            match worker.rng.random_range(0..512) {
                // Here and not at the end, so that further locks follow the pause.
                0 if !self.is_renewed => {
                    worker.tally[Count::Pauses] += 1;
                    let pause = worker.up_to(worker.control.pause.min(STUCK / 4));
                    worker.pause_until(Instant::now() + pause).await;
                }
                1..64 => self.unlock(holder, worker)?,
                64..96 => self.use_any_handle(worker),
                96..256 => thread::sleep(BACKOFF),
                256..288 => thread::sleep(4 * TICK),
                _ => {}
            }
        }
        Ok(())
    }

    /// Takes a random lock, unless another transaction has it and this one only tries.
    fn lock(&mut self, holder: &mut Holder<Attempt>, worker: &mut Worker) -> Outcome {
        let rng = &mut worker.rng;
        let rows = self.table.keys.len() as u64;
        let shape = [Shape::Key, Shape::Position, Shape::Range][rng.random_range(0..3)];
        // Often a row that it has locked already.
        let first = match holder.claims.choose(rng) {
            Some(claim) if rng.random_ratio(1, 4) => claim.key().into(),
            _ => rng.random_range(0..rows),
        };
        let widest = if shape == Shape::Range { WIDEST } else { 1 };
        let stuck = STUCK + self.table.ttl * self.table.handles.len() as u32 * 4;
        let lock = Lock {
            shape,
            range: first..rows.min(first + rng.random_range(1..=widest)),
            mode: match rng.random_range(0..3) {
                0 => Mode::Shared,
                1 => Mode::Exclusive,
                _ => ALL[rng.random_range(0..ALL.len())],
            },
            timeout: match rng.random_range(0..8) {
                0 => None,
                1 | 2 => Some(TICK / 4),
                _ => Some(stuck),
            },
        };
        let begun = Instant::now();
        let tally = &mut worker.tally;
        loop {
            match self.ask(&lock, holder, tally) {
                Err(AcquireError::Held { .. } | AcquireError::Delayed { .. })
                    if lock.timeout.is_none() =>
                {
                    tally[Count::Refusals] += 1;
                    return Ok(());
                }
                Err(AcquireError::TimedOut) if begun.elapsed() < stuck => {
                    self.keep_alive(holder, tally)?;
                }
                answer => return answer,
            }
        }
    }

    /// Asks once, and records the grant.
    fn ask(&mut self, lock: &Lock, holder: &mut Holder<Attempt>, tally: &mut Tally) -> Outcome {
        let rows = if lock.shape == Shape::Key {
            self.table.keys
        } else {
            self.table.positions
        };
        let rows = &rows[lock.range.start as usize..lock.range.end as usize];
        let lifetime = Lifetime::from_now(self.table.clock, self.table.ttl);
        let request = |row: &'static CheckedKey| row.request(self.owner, lock.mode, lifetime);
        let requests: Vec<_> = rows.iter().map(request).collect();
        if self.is_exposed
            && let (handle @ None, _) = &mut *self.handle.lock()
        {
            *handle = Some(self.locks.handle());
        }
        let Grant { key, tokens } = self.locks.ask(lock, tally)?;
        if tokens.iter().any(Option::is_some) {
            tally[Count::Grants] += 1;
            tally[Count::Closed] += 1;
            tally[Count::PositionLocks] += u64::from(lock.shape == Shape::Position);
            tally[Count::RangeLocks] += u64::from(lock.shape == Shape::Range);
        }
        for (request, token) in requests.into_iter().zip(tokens) {
            if let Some(token) = token {
                let claim = request.in_transaction().granted(token, tally);
                holder.claims.push(claim);
                holder.guard.keys.push(key);
            }
        }
        Ok(())
    }

    fn keep_alive(&mut self, holder: &mut Holder<Attempt>, tally: &mut Tally) -> Outcome {
        let questions: Vec<_> = holder.claims.iter().map(Claim::question).collect();
        if self.locks.keep_alive(tally)? {
            for (claim, question) in holder.claims.iter_mut().zip(questions) {
                claim.answered(question, &Answer::Live(None), tally);
            }
        }
        Ok(())
    }

    /// Releases a random lock early.
    fn unlock(&mut self, holder: &mut Holder<Attempt>, worker: &mut Worker) -> Outcome {
        self.keep_alive(holder, &mut worker.tally)?;
        let keys = &mut holder.guard.keys;
        let Some(&key) = keys.get(worker.rng.random_range(0..=keys.len())) else {
            return Ok(());
        };
        while let Some(index) = keys.iter().position(|&held| held == key) {
            keys.remove(index);
            holder.claims.remove(index).suspend(&mut worker.tally);
        }
        worker.tally[Count::EarlyUnlocks] += 1;
        self.locks.unlock(key)
    }

    /// Aborts the transaction of any worker, or keeps it alive.
    fn use_any_handle(&self, worker: &mut Worker) {
        let handles = &self.table.handles;
        if let (Some(handle), is_aborted) =
            &mut *handles[worker.rng.random_range(0..handles.len())].lock()
        {
            if worker.rng.random() {
                // Its worker finds any error again.
                let _ = handle.keep_alive();
            } else if handle.abort() {
                *is_aborted = true;
                worker.tally[Count::AbortsByHandle] += 1;
            }
        }
    }

    /// Prepares, writes the rows that it has exclusively, and commits.
    fn commit(&mut self, holder: &mut Holder<Attempt>, tally: &mut Tally) -> Outcome {
        self.locks.prepare()?;
        holder.claims.iter_mut().for_each(Claim::write_row);
        self.keep_alive(holder, tally)?;
        holder.suspend(tally);
        let has_committed = self.locks.commit(tally);
        tally.count_end(has_committed);
        if has_committed && self.handle.lock().1 {
            tally.violate(Violation::Resurrection, "committed after an abort");
        }
        Ok(())
    }

    /// Counts the error that has ended an attempt, and checks that it has a cause.
    fn failed(&self, error: &AcquireError, claims: &[Claim], tally: &mut Tally) {
        tally[Count::Aborts] += 1;
        let violation = match error {
            AcquireError::Deadlock { .. }
            | AcquireError::TooYoung { .. }
            | AcquireError::Aborted { by: Some(_) } => {
                return tally[Count::Deadlocks] += 1;
            }
            AcquireError::Aborted { by: None } if self.handle.lock().1 => return,
            AcquireError::Lapsed { .. } if self.locks.may_have_lost_a_lock() => {
                return tally[Count::LostLocks] += 1;
            }
            AcquireError::Lapsed { .. } => Violation::EarlyExpiry,
            AcquireError::TimedOut => Violation::LostWakeup,
            _ => Violation::UnexpectedError,
        };
        let claims: Vec<_> = claims.iter().map(Claim::to_string).collect();
        tally.violate(violation, format!("{error:?}, with the locks {claims:?}"));
    }
}

impl<L: Locks> Way for Ranges<L> {
    type Guard = Attempt;

    fn pace(&self) -> Pace {
        Pace {
            rest: BACKOFF,
            ..Pace::default()
        }
    }

    async fn acquire(&mut self, worker: &mut Worker) -> Option<Holder<Attempt>> {
        if !self.is_restarted {
            let age = self.table.begun.elapsed().as_micros() as u64;
            let age = (L::NEEDS_AGE || worker.rng.random()).then_some(age);
            (self.is_renewed, self.is_exposed) = worker.rng.random();
            self.locks.begin(age, self.is_renewed);
        }
        let guard = Attempt {
            keys: vec![],
            outcome: Ok(()),
        };
        let mut holder = Holder::new(guard, vec![]);
        holder.guard.outcome = self.lock_some(&mut holder, worker).await;
        Some(holder)
    }

    fn confirm(&mut self, holder: &mut Holder<Attempt>, worker: &mut Worker) -> bool {
        if holder.guard.outcome.is_ok() {
            holder.guard.outcome = self.keep_alive(holder, &mut worker.tally);
        }
        holder.guard.outcome.is_ok()
    }

    /// Each confirmation is a renewal.
    fn renew(&mut self, _: &mut Holder<Attempt>, _: &mut Worker) {}

    async fn release(&mut self, mut holder: Holder<Attempt>, worker: &mut Worker) {
        let tally = &mut worker.tally;
        let outcome = holder.guard.outcome.clone();
        let outcome = outcome.and_then(|()| self.commit(&mut holder, tally));
        if let Err(error) = &outcome {
            self.failed(error, &holder.claims, tally);
        }
        holder.suspend(tally);
        self.is_restarted = outcome.is_err_and(|error| error.needs_restart());
        *self.handle.lock() = (None, false);
        if self.is_restarted {
            tally[Count::Restarts] += 1;
            self.locks.restart();
        } else {
            self.locks.end();
        }
    }
}
