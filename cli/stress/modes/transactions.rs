//! Transactions: locks in all modes, taken one by one and released together.
//!
//! Some of the keys are parents of the others, as a table is the parent of its rows. A transaction locks a parent in an
//! intention mode before it locks a row. Under an exclusive lock it reads the number of the key, and writes it back with
//! one added, each with the token of the lock.
//!
//! Half of the transactions have a TTL that outlasts the run. No expiry breaks a deadlock among these, so if the manager
//! does not break it either, the watchdog finds the waiters.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rand::Rng;
use tenure::{AcquireError, Mode, OwnerId, Savepoint, Transaction, TransactionError};

use super::lock::{Asked, Lock};
use super::single::MAX_WORK;
use super::worker::{Ask, Waited, WaitingWorker};
use crate::stress::lock_modes::{ALL, both};
use crate::stress::state::SharedState;
use crate::stress::tally::{Tally, Violation};

/// The number of keys that a transaction locks, if it gets them all.
const FEWEST: usize = 2;
const MOST: usize = 12;
/// One key in so many is a parent.
const FAMILY: u32 = 8;
/// A TTL that outlasts the run.
const LONG: Duration = Duration::from_secs(3600);

/// The transaction can't go on.
#[derive(Debug)]
struct Broken;

/// A transaction, and what it must have locked.
#[derive(Debug)]
struct Work<'w> {
    state: &'w SharedState,
    owner: OwnerId,
    ttl: Duration,
    transaction: Transaction<'w>,
    locks: BTreeMap<u32, Lock<'w>>,
    /// The key of its last wait, if it has given that up.
    given_up: Option<u32>,
    /// The mode of each lock at each savepoint.
    saved: Vec<(Savepoint, BTreeMap<u32, Mode>)>,
}

/// Runs one transaction to its end.
pub(super) async fn visit(worker: &mut WaitingWorker<'_>) {
    let ttl = if worker.rng.random() {
        LONG
    } else {
        worker.state.setup.ttl
    };
    let mut work = Work::begin(worker.state, ttl);
    let done = work.run(worker).await;
    match worker.rng.random_range(0..64) {
        0 if ttl != LONG => work.crash(worker),
        1..=3 => work.abort(worker),
        _ if done.is_err() => work.abort(worker),
        _ => work.commit(worker),
    }
}

impl<'w> Work<'w> {
    fn begin(state: &'w SharedState, ttl: Duration) -> Self {
        let owner = state.owner();
        Self {
            state,
            owner,
            ttl,
            transaction: state.setup.manager.transaction(owner, ttl),
            locks: BTreeMap::new(),
            given_up: None,
            saved: vec![],
        }
    }

    /// Does all but the end.
    async fn run(&mut self, worker: &mut WaitingWorker<'w>) -> Result<(), Broken> {
        // Small transactions are more frequent.
        let [one, other] = [(); 2].map(|()| worker.rng.random_range(FEWEST..=MOST));
        let mut keys: Vec<u32> = (0..one.min(other)).map(|_| worker.pick()).collect();
        if worker.rng.random() {
            keys.sort_unstable();
        }
        for key in keys {
            let mode = ALL[worker.rng.random_range(0..ALL.len())];
            if self.locks.len() + 2 <= MOST {
                self.lock_with_parent(worker, key, mode).await?;
            }
            let tally = &mut worker.tally;
            match worker.rng.random_range(0..16) {
                0 | 1 => self.save(),
                2 => self.roll_back(worker),
                3 => self.keep_alive(tally)?,
                4 => self.locks.values_mut().for_each(|lock| lock.write(tally)),
                5 => self.locks.values_mut().for_each(|lock| lock.read(tally)),
                6 => worker.sleep_up_to(MAX_WORK).await,
                _ => {}
            }
        }
        if self.ttl != LONG && worker.rng.random_ratio(1, 8) {
            worker.pause().await;
        }
        for lock in self.locks.values_mut() {
            lock.write(&mut worker.tally);
        }
        Ok(())
    }

    async fn lock_with_parent(
        &mut self,
        worker: &mut WaitingWorker<'w>,
        key: u32,
        mode: Mode,
    ) -> Result<(), Broken> {
        let parents = (self.state.histories.len() as u32 / FAMILY).max(1);
        if key >= parents {
            let intention = match mode {
                Mode::Shared | Mode::IntentionShared => Mode::IntentionShared,
                _ => Mode::IntentionExclusive,
            };
            let parent = key % parents;
            self.lock(worker, parent, intention).await?;
            if !self.locks.contains_key(&parent) {
                return Ok(());
            }
        }
        self.lock(worker, key, mode).await
    }

    /// Locks a key, which the transaction may have locked before. If it is refused, the transaction may go on.
    async fn lock(
        &mut self,
        worker: &mut WaitingWorker<'w>,
        key: u32,
        mode: Mode,
    ) -> Result<(), Broken> {
        if let Some(lock) = self.locks.get_mut(&key) {
            lock.leave_mode(worker);
        }
        let asked = Asked::new(self.state, key);
        let was_stale = self.locks.values().any(|lock| lock.is_stale);
        let waited = if worker.rng.random_ratio(1, 4) {
            let begun = Instant::now();
            let answer = self.transaction.try_lock(key, mode);
            let nanos = begun.elapsed().as_nanos() as u64;
            worker.tally.latency.saturating_record(nanos.max(1));
            match answer {
                Ok(token) => Waited::Granted(token),
                // The lock that kept this one from a stronger mode has gone meanwhile.
                Err(AcquireError::TimedOut) => Waited::GivenUp,
                Err(error) => Waited::Refused(error),
            }
        } else {
            let ask = Ask {
                key: Some(key),
                // A transaction that has locked the key already comes before the others, and one that has given
                // up a wait for it gets its old place back.
                in_order: !self.locks.contains_key(&key) && self.given_up != Some(key),
                // It may have other locks.
                owner: None,
                set: &[],
            };
            let waited = worker.wait(ask, self.transaction.lock(key, mode)).await;
            if let Waited::GivenUp = waited {
                self.given_up = Some(key);
            }
            waited
        };
        let tally = &mut worker.tally;
        self.note(key, mode, asked, tally);
        match waited {
            Waited::Granted(token) => {
                if was_stale {
                    tally.violate(Violation::Resurrection, || {
                        format!("key {key}: granted to a transaction that has lost a lock")
                    });
                }
                let lock = self.locks.get_mut(&key);
                let lock = lock.filter(|it| it.token == token && both(it.mode, mode) == it.mode);
                if let Some(lock) = lock {
                    lock.read(tally);
                } else {
                    tally.violate(Violation::UnexpectedError, || {
                        format!("key {key}: granted {mode:?} with {token}, and does not have it")
                    });
                }
            }
            Waited::GivenUp => {}
            Waited::Refused(AcquireError::Held { .. } | AcquireError::Delayed { .. }) => {
                tally.counts.refusals += 1;
            }
            Waited::Refused(AcquireError::Deadlock { .. }) => {
                tally.counts.deadlocks += 1;
                return Err(Broken);
            }
            Waited::Refused(AcquireError::Lapsed { .. }) => {
                self.lapsed(key, asked, tally);
                return Err(Broken);
            }
            Waited::Refused(error) => {
                tally.unexpected(key, &error);
                return Err(Broken);
            }
        }
        Ok(())
    }

    /// Takes notice of what the transaction has of a key after it was asked for: an old lock, or a new one. A wait that
    /// was given up may have been granted at that moment.
    fn note(&mut self, key: u32, mode: Mode, asked: Asked, tally: &mut Tally) {
        let old = self.locks.get_mut(&key);
        match (self.transaction.token(key), old) {
            (Some(token), Some(old)) if token == old.token => old.enter_mode(old.mode),
            (Some(token), old) => {
                // A stronger lock is a new grant, which ends the old one.
                tally.counts.releases += u64::from(old.is_some());
                let mode = old.map_or(mode, |old| both(old.mode, mode));
                let place = (self.state, key, self.owner);
                let lock = Lock::new(place, (mode, token), asked, self.ttl, tally);
                self.locks.insert(key, lock);
            }
            (None, _) => {}
        }
        let (locks, known) = (self.transaction.len(), self.locks.len());
        if locks != known {
            tally.violate(Violation::Ghost, || {
                format!("key {key}: the transaction has {locks} locks instead of {known}")
            });
        }
    }

    /// A lock on `key` was refused because a lock is over: an earlier one, or the new one right after its grant.
    fn lapsed(&mut self, key: u32, asked: Asked, tally: &mut Tally) {
        tally.counts.lost_locks += 1;
        // The new lock may have been granted and released again.
        tally.counts.unseen += 1;
        if self.locks.values_mut().all(|lock| lock.confirm(tally))
            && !asked.may_be_over(self.state, key, self.ttl)
        {
            tally.violate(Violation::EarlyExpiry, || {
                format!("key {key}: lapsed, and all locks are in force")
            });
        }
    }

    /// The transaction was told that a lock is over.
    fn lost(&self, key: u32, what: &str, tally: &mut Tally) {
        tally.counts.lost_locks += 1;
        match self.locks.get(&key) {
            Some(lock) => lock.is_over(what, tally),
            None => tally.violate(Violation::UnexpectedError, || {
                format!("key {key}: {what}, and was not locked")
            }),
        }
    }

    fn refused(&self, error: &TransactionError, what: &str, tally: &mut Tally) {
        let key = match error {
            TransactionError::Lost { key, .. } => self.state.by_key.get(key),
            _ => None,
        };
        match key {
            Some(&key) => self.lost(key, what, tally),
            None => tally.violate(Violation::UnexpectedError, || format!("{what}: {error}")),
        }
    }

    fn keep_alive(&mut self, tally: &mut Tally) -> Result<(), Broken> {
        let asked = self.state.setup.manager.now();
        let first = self.transaction.keep_alive().map_err(|error| {
            self.refused(&error, "not kept alive", tally);
            Broken
        })?;
        tally.counts.renewals += self.locks.len() as u64;
        let least = asked.saturating_add(self.ttl);
        if first.is_some_and(|first| first < least) {
            tally.violate(Violation::EarlyExpiry, || {
                format!("kept alive at {asked} for {:?}, until {first:?}", self.ttl)
            });
        }
        for lock in self.locks.values_mut() {
            lock.lasts_until(least);
        }
        Ok(())
    }

    fn save(&mut self) {
        let modes = self.locks.iter().map(|(&key, lock)| (key, lock.mode));
        self.saved
            .push((self.transaction.savepoint(), modes.collect()));
    }

    /// Returns to one of the savepoints: locks that came after it are released, and the others have their old modes.
    fn roll_back(&mut self, worker: &mut WaitingWorker<'w>) {
        let at = worker.rng.random_range(0..=self.saved.len());
        self.saved.truncate(at);
        let Some((savepoint, modes)) = self.saved.last() else {
            return;
        };
        for lock in self.locks.values_mut() {
            lock.leave_mode(worker);
        }
        self.transaction.rollback_to(*savepoint);
        self.locks.retain(|key, lock| {
            if let Some(&mode) = modes.get(key) {
                lock.enter_mode(mode);
                return true;
            }
            // It may have been over before.
            worker.tally.counts.closed += 1;
            lock.is_gone(&mut worker.tally);
            false
        });
        let (locks, known) = (self.transaction.len(), self.locks.len());
        if locks != known {
            worker.tally.violate(Violation::Ghost, || {
                format!("{locks} locks instead of {known} after a rollback")
            });
        }
    }

    /// Commits. That must fail if a lock was over before.
    fn commit(mut self, worker: &mut WaitingWorker<'w>) {
        for lock in self.locks.values_mut() {
            lock.leave_mode(worker);
        }
        let stale = self.locks.values().find(|lock| lock.is_stale);
        let stale = stale.map(ToString::to_string);
        let deadline = self.transaction.deadline();
        let begun = self.state.setup.manager.now();
        let is_over = stale.is_some() || deadline.is_some_and(|deadline| begun >= deadline);
        let none = self.state.setup.manager.transaction(self.owner, self.ttl);
        let tally = &mut worker.tally;
        match std::mem::replace(&mut self.transaction, none).commit() {
            Ok(()) => {
                tally.counts.commits += 1;
                tally.counts.releases += self.locks.len() as u64;
                if is_over {
                    tally.violate(Violation::Resurrection, || {
                        format!(
                            "committed at {begun}, past {deadline:?} or with the stale {stale:?}"
                        )
                    });
                }
            }
            Err(error) => {
                tally.counts.aborts += 1;
                // Some of the locks may have been in force.
                tally.counts.closed += self.locks.len() as u64;
                self.refused(&error, "not committed", tally);
            }
        }
        self.end(worker);
    }

    /// Drops the transaction, which releases the locks that are in force.
    fn abort(mut self, worker: &mut WaitingWorker<'w>) {
        for lock in self.locks.values_mut() {
            lock.leave_mode(worker);
        }
        worker.tally.counts.aborts += 1;
        worker.tally.counts.closed += self.locks.len() as u64;
        let none = self.state.setup.manager.transaction(self.owner, self.ttl);
        drop(std::mem::replace(&mut self.transaction, none));
        self.end(worker);
    }

    /// Forgets the transaction, as a crash does. The locks expire.
    fn crash(mut self, worker: &mut WaitingWorker<'w>) {
        for lock in self.locks.values_mut() {
            lock.leave_mode(worker);
        }
        worker.tally.counts.aborts += 1;
        worker.tally.counts.crashes += 1;
        std::mem::forget(self.transaction);
    }

    /// Nothing may be left.
    fn end(&self, worker: &mut WaitingWorker<'w>) {
        // Not always, since the question makes the manager look after the key.
        if worker.rng.random_ratio(1, 4) {
            for lock in self.locks.values() {
                lock.is_gone(&mut worker.tally);
            }
        }
        self.state.waiters.gone(self.owner);
    }
}
