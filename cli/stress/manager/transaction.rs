//! Transactions: locks in all modes, taken one by one and released together.
//!
//! Some of the keys are parents of the others, as a table is the parent of its rows. A transaction
//! locks a parent in an intention mode before it locks a row.
//!
//! Half of the transactions have a TTL that outlasts the run. No expiry breaks a deadlock among
//! these, so if the manager does not break it either, the watchdog finds the waiters.

use std::time::Duration;

use rand::RngExt;
use tenure::{AcquireError, Mode, Savepoint, Transaction, TransactionError};

use super::waiting::{MAX_WORK, Part, Turn};
use crate::stress::checker::modes::{ALL, both};
use crate::stress::checker::{self, Answer, Claim, Lifetime, Request};
use crate::stress::tally::{Count, Tally, Violation};
use crate::stress::worker::{Holder, Pace, Way, Worker};

/// The number of keys that a transaction locks, if it gets them all.
const FEWEST: usize = 2;
const MOST: usize = 12;
/// One key in so many is a parent.
const FAMILY: u32 = 8;
/// A TTL that outlasts the run.
const LONG: Duration = Duration::from_secs(3600);

#[derive(Debug)]
pub(super) struct Transactions(pub(super) Part);

#[derive(Debug)]
pub(super) struct Guard {
    transaction: Transaction<'static>,
    ttl: Duration,
    /// It can't go on, and is to be aborted.
    is_broken: bool,
    /// The key of its last wait, if it has given that up.
    given_up: Option<u32>,
    /// The mode of each lock at each savepoint. Locks keep their order, so these are those of the
    /// first claims.
    saved: Vec<(Savepoint, Vec<Mode>)>,
}

type Locks = Holder<Guard>;

fn claim_of(claims: &mut [Claim], key: u32) -> Option<&mut Claim> {
    claims.iter_mut().find(|claim| claim.key() == key)
}

impl Transactions {
    async fn lock_with_parent(&mut self, locks: &mut Locks, key: u32, worker: &mut Worker) {
        let mode = ALL[worker.rng.random_range(0..ALL.len())];
        let parents = (self.0.subject.keys.len() as u32 / FAMILY).max(1);
        if key >= parents {
            let intention = match mode {
                Mode::Shared | Mode::IntentionShared => Mode::IntentionShared,
                _ => Mode::IntentionExclusive,
            };
            self.lock(locks, key % parents, intention, worker).await;
            if locks.guard.is_broken || claim_of(&mut locks.claims, key % parents).is_none() {
                return;
            }
        }
        self.lock(locks, key, mode, worker).await;
    }

    /// Locks a key, which the transaction may have locked before. If it is refused, the transaction
    /// may go on.
    async fn lock(&mut self, locks: &mut Locks, number: u32, mode: Mode, worker: &mut Worker) {
        let subject = self.0.subject;
        let key = &self.0.subject.keys[number as usize];
        let Holder { guard, claims } = locks;
        // A transaction that has locked the key already comes before the others, and one that has
        // given up a wait for it gets its old turn back.
        let mut turn = Turn::InOrder;
        if let Some(old) = claim_of(claims, number) {
            subject.confirm(old, &mut worker.tally);
            old.suspend(&mut worker.tally);
            turn = Turn::Ahead;
        } else if guard.given_up == Some(number) {
            turn = Turn::Ahead;
        }
        let was_stale = claims.iter().any(|claim| claim.is_stale);
        let transaction = &mut guard.transaction;
        let lifetime = Lifetime::from_now(subject, guard.ttl);
        let request = key.request(transaction.owner(), mode, lifetime);
        let answer = if worker.rng.random_ratio(1, 4) {
            // `TimedOut` if the lock that kept this one from a stronger mode has gone meanwhile.
            worker.tally.timed(|| transaction.try_lock(number, mode))
        } else {
            let lock = transaction.lock(number, mode);
            let answer = self.0.wait(&[request], turn, lock, worker).await;
            if answer == Err(AcquireError::TimedOut) {
                guard.given_up = Some(number);
            }
            answer
        };
        record_lock(locks, request.in_transaction(), &mut worker.tally);
        let tally = &mut worker.tally;
        match answer {
            Ok(token) => {
                if was_stale {
                    let detail = format!("{key}: granted to a transaction that has lost a lock");
                    tally.violate(Violation::Resurrection, detail);
                }
                let covers = |held| both(held, mode) == held;
                match claim_of(&mut locks.claims, number) {
                    Some(claim) if claim.token == token && covers(claim.request.mode) => {
                        claim.read(tally);
                    }
                    _ => tally
                        .unexpected(key, format!("granted {mode:?} with {token}, and not held")),
                }
                return;
            }
            Err(AcquireError::TimedOut) => return,
            Err(AcquireError::Held { .. } | AcquireError::Delayed { .. }) => {
                tally[Count::Refusals] += 1;
                return;
            }
            Err(AcquireError::Deadlock { .. }) => tally[Count::Deadlocks] += 1,
            // An earlier lock is over, or the new one was over right after its grant.
            Err(AcquireError::Lapsed { .. }) => {
                tally[Count::LostLocks] += 1;
                tally[Count::Unseen] += 1;
                if self.confirm(locks, worker) && !request.may_be_over() {
                    let detail = format!("{key}: lapsed, and all locks are in force");
                    worker.tally.violate(Violation::EarlyExpiry, detail);
                }
            }
            Err(error) => tally.unexpected(key, error),
        }
        locks.guard.is_broken = true;
    }

    /// Returns to one of the savepoints: locks that came after it are released, and the others have
    /// their old modes.
    fn roll_back(&mut self, locks: &mut Locks, worker: &mut Worker) {
        let saved = &mut locks.guard.saved;
        saved.truncate(worker.rng.random_range(0..=saved.len()));
        let Some((savepoint, modes)) = saved.last().cloned() else {
            return;
        };
        self.confirm(locks, worker);
        let tally = &mut worker.tally;
        locks.suspend(tally);
        locks.guard.transaction.rollback_to(savepoint);
        let released = locks.claims.split_off(modes.len());
        // They may have been over before.
        tally[Count::Closed] += released.len() as u64;
        self.0
            .subject
            .check_ended(&released, Violation::Ghost, tally);
        for (claim, mode) in locks.claims.iter_mut().zip(modes) {
            claim.resume(mode);
        }
        check_number(locks, tally);
    }

    /// Commits. That must fail if a lock was over before.
    fn commit(
        &self,
        transaction: Transaction<'_>,
        claims: &mut [Claim],
        tally: &mut Tally,
    ) -> bool {
        let deadline = transaction.deadline();
        let begun = self.0.subject.manager.now();
        let is_stale = claims.iter().any(|claim| claim.is_stale);
        let answer = transaction.commit();
        if let Err(error) = &answer {
            self.refused(error, "committed", claims, tally);
        } else if is_stale || deadline.is_some_and(|deadline| begun >= deadline) {
            let detail =
                format!("committed at {begun}, past {deadline:?} or after a rejected write");
            tally.violate(Violation::Resurrection, detail);
        }
        answer.is_ok()
    }

    /// The only cause of a refusal here is a lost lock.
    fn refused(
        &self,
        error: &TransactionError,
        call: &str,
        claims: &mut [Claim],
        tally: &mut Tally,
    ) {
        if let TransactionError::Lost { key, .. } = error
            && let Some(key) = self.0.subject.by_key.get(key)
            && let Some(claim) = claim_of(claims, key.number)
        {
            tally[Count::LostLocks] += 1;
            claim.lost(call, tally);
        } else {
            tally.unexpected(format!("a transaction was not {call}"), error);
        }
    }
}

/// Records the transaction's lock on a key after a request: an old one, or a new one. A wait that
/// was given up may have been granted at that moment.
fn record_lock(locks: &mut Locks, mut request: Request, tally: &mut Tally) {
    let key = request.key.number;
    let token = locks.guard.transaction.token(key);
    match (token, claim_of(&mut locks.claims, key)) {
        (Some(token), Some(old)) if token == old.token => old.resume(old.request.mode),
        (Some(token), Some(old)) => {
            // A stronger lock is a new grant, which ends the old one.
            tally[Count::Grants] += 1;
            tally[Count::Releases] += 1;
            request.mode = both(old.request.mode, request.mode);
            *old = request.granted(token, tally);
        }
        (Some(token), None) => {
            tally[Count::Grants] += 1;
            locks.claims.push(request.granted(token, tally));
        }
        (None, _) => {}
    }
    check_number(locks, tally);
}

fn check_number(locks: &Locks, tally: &mut Tally) {
    let held = locks.guard.transaction.len();
    let known = locks.claims.len();
    if held != known {
        let detail = format!("a transaction has {held} locks instead of {known}");
        tally.violate(Violation::Ghost, detail);
    }
}

impl Way for Transactions {
    type Guard = Guard;

    fn pace(&self) -> Pace {
        Pace {
            pause: 1.0 / 8.0,
            work: 0.0,
            ..self.0.pace()
        }
    }

    async fn acquire(&mut self, worker: &mut Worker) -> Option<Locks> {
        let subject = self.0.subject;
        let ttl = [LONG, worker.control.ttl][worker.rng.random_range(0..2)];
        let guard = Guard {
            transaction: subject.manager.transaction(subject.owner(), ttl),
            ttl,
            is_broken: false,
            given_up: None,
            saved: vec![],
        };
        let mut locks = Holder::new(guard, vec![]);
        // Small transactions are more frequent.
        let [one, other] = [(); 2].map(|()| worker.rng.random_range(FEWEST..=MOST));
        let mut keys: Vec<_> = (0..one.min(other))
            .map(|_| self.0.pick(worker).number)
            .collect();
        if worker.rng.random() {
            keys.sort_unstable();
        }
        for key in keys {
            if locks.claims.len() + 2 <= MOST {
                self.lock_with_parent(&mut locks, key, worker).await;
            }
            let guard = &mut locks.guard;
            let claims = &mut locks.claims;
            let tally = &mut worker.tally;
            match worker.rng.random_range(0..16) {
                _ if guard.is_broken => {}
                0 | 1 => {
                    let modes = claims.iter().map(|claim| claim.request.mode).collect();
                    guard.saved.push((guard.transaction.savepoint(), modes));
                }
                2 => self.roll_back(&mut locks, worker),
                3 => self.renew(&mut locks, worker),
                4 => claims.iter_mut().for_each(|claim| _ = claim.write(tally)),
                5 => claims.iter_mut().for_each(|claim| claim.read(tally)),
                6 => worker.sleep_up_to(MAX_WORK).await,
                _ => {}
            }
            if locks.guard.is_broken {
                self.confirm(&mut locks, worker);
                self.release(locks, worker).await;
                return None;
            }
        }
        Some(locks)
    }

    fn confirm(&mut self, locks: &mut Locks, worker: &mut Worker) -> bool {
        let mut all_are_live = true;
        for claim in &mut locks.claims {
            all_are_live &= self.0.subject.confirm(claim, &mut worker.tally);
        }
        all_are_live
    }

    fn renew(&mut self, Holder { guard, claims }: &mut Locks, worker: &mut Worker) {
        let renewal = Lifetime::from_now(self.0.subject, guard.ttl);
        let tally = &mut worker.tally;
        match guard.transaction.keep_alive() {
            Ok(first) => {
                checker::report("a transaction", { renewal }.renew(renewal, first), tally);
                tally[Count::Renewals] += claims.len() as u64;
                for claim in claims {
                    claim.renewed(renewal, &Answer::Live(None), tally);
                }
            }
            Err(error) => {
                self.refused(&error, "kept alive", claims, tally);
                guard.is_broken = true;
            }
        }
    }

    async fn release(&mut self, mut locks: Locks, worker: &mut Worker) {
        let tally = &mut worker.tally;
        locks.suspend(tally);
        let Holder { guard, mut claims } = locks;
        let owner = guard.transaction.owner();
        let has_committed = if guard.is_broken || worker.rng.random_ratio(1, 20) {
            drop(guard);
            false
        } else {
            self.commit(guard.transaction, &mut claims, tally)
        };
        tally.count_end(has_committed);
        let ends = if has_committed {
            Count::Releases
        } else {
            Count::Closed
        };
        tally[ends] += claims.len() as u64;
        // Not always, since the question makes the manager maintain the key.
        if worker.rng.random_ratio(1, 4) {
            self.0.subject.check_ended(&claims, Violation::Ghost, tally);
        }
        self.0.subject.waiters.gone.lock().push(owner);
    }

    fn expires(guard: &Guard) -> bool {
        guard.ttl != LONG
    }

    async fn abandon(&mut self, locks: &mut Locks, worker: &mut Worker) {
        worker.tally[Count::Aborts] += 1;
        let empty = self.0.subject.manager.transaction(0, LONG);
        std::mem::forget(std::mem::replace(&mut locks.guard.transaction, empty));
    }

    fn disturb(&mut self, worker: &mut Worker) {
        self.0.disturb(worker);
    }
}
