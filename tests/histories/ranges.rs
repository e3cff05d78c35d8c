//! Histories of transactions that lock positions and ranges of one space, unlock early, and abort
//! each other.
//!
//! The whole space is one object, and the clock stands still. A commit or an abort is several steps
//! within its call: the transaction changes its phase, and then each lock ends by itself. A request
//! that fails may have been granted for a moment. That grant is no step, so a refusal may name it
//! only while such a request is under way.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Barrier, Mutex};
use std::thread;
use std::time::Duration;

use tenure::{AcquireError, Key, LockManager, Mode, TransactionError, TransactionHandle};
use tenure_test_support::lock_modes::may_be_beside;
use tenure_test_support::setup::manual;
use todc_utils::Specification;

use crate::check::has_an_order;

const POSITIONS: u64 = 5;
const THREADS: u64 = 3;
const TRANSACTIONS: u64 = 4;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Lock {
    owner: u64,
    positions: Range<u64>,
    mode: Mode,
}

impl Lock {
    fn new(owner: u64, positions: Range<u64>, mode: Mode) -> Self {
        Self {
            owner,
            positions,
            mode,
        }
    }

    fn excludes(&self, other: &Self) -> bool {
        let (own, theirs) = (&self.positions, &other.positions);
        let overlaps = own.start < theirs.end && theirs.start < own.end;
        overlaps && self.owner != other.owner && !may_be_beside(self.mode, other.mode)
    }
}

/// Each transaction has an owner of its own. Locks are named by their tokens.
#[derive(Clone, Debug)]
enum Event {
    Granted(u64, Lock),
    /// The refusal names that lock. Without waiters, it has to exclude the request.
    Refused(u64, Option<Lock>),
    /// A call has failed with `Aborted`.
    FoundAborted(u64),
    /// An abort or a commit of that owner's transaction, and whether it succeeds.
    Abort(u64, bool),
    Commit(u64, bool),
    /// The lock ends: early, by an unlock, or else with its transaction.
    End {
        token: u64,
        is_early: bool,
    },
}

/// An event, and the stamps of its call and its return.
type Step = (Event, Range<u64>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    locks: BTreeMap<u64, Lock>,
    highest: [u64; POSITIONS as usize],
    aborted: BTreeSet<u64>,
    ended: BTreeSet<u64>,
}

impl State {
    fn is_running(&self, owner: u64) -> bool {
        !self.aborted.contains(&owner) && !self.ended.contains(&owner)
    }
}

impl Specification for State {
    type State = Self;
    type Operation = Event;

    fn init() -> Self {
        Self::default()
    }

    fn apply(event: &Event, state: &Self) -> (bool, Self) {
        let mut next = state.clone();
        let is_allowed = match *event {
            Event::Granted(token, ref lock) => {
                next.locks.insert(token, lock.clone());
                let rises = |at| std::mem::replace(&mut next.highest[at as usize], token) < token;
                state.is_running(lock.owner)
                    && !state.locks.values().any(|other| other.excludes(lock))
                    && lock.positions.clone().all(rises)
            }
            Event::Refused(token, None) => state.locks.contains_key(&token),
            Event::Refused(token, Some(ref request)) => {
                let named = state.locks.get(&token);
                named.is_some_and(|named| request.excludes(named))
            }
            Event::FoundAborted(owner) => state.aborted.contains(&owner),
            Event::Abort(owner, succeeds) => {
                next.aborted.extend(succeeds.then_some(owner));
                succeeds == state.is_running(owner)
            }
            Event::Commit(owner, succeeds) => {
                next.ended.insert(owner);
                succeeds == state.is_running(owner)
            }
            Event::End { token, is_early } => {
                let lock = next.locks.remove(&token);
                lock.is_some_and(|lock| is_early || !state.is_running(lock.owner))
            }
        };
        (is_allowed, if is_allowed { next } else { state.clone() })
    }
}

fn is_linearizable(steps: &[Step]) -> bool {
    has_an_order::<State>(steps.iter().cloned())
}

/// The calls of one run.
#[derive(Default)]
struct Record {
    steps: Vec<Step>,
    /// The owners and times of the requests that may have been granted for a moment.
    failed: Vec<(u64, Range<u64>)>,
    /// The refusals, each with the owner that it names.
    refusals: Vec<(u64, Step)>,
}

struct Run {
    manager: LockManager,
    has_waits: bool,
    stamps: AtomicU64,
    handles: Mutex<BTreeMap<u64, TransactionHandle>>,
    record: Mutex<Record>,
}

impl Run {
    fn timed<T>(&self, call: impl FnOnce() -> T) -> (T, Range<u64>) {
        thread::yield_now();
        let (start, answer) = (self.stamps.fetch_add(1, SeqCst), call());
        (answer, start..self.stamps.fetch_add(1, SeqCst))
    }

    fn record(&self) -> std::sync::MutexGuard<'_, Record> {
        self.record.lock().expect("no panic")
    }

    fn abort(&self, thread: u64) {
        let handle = self.handles.lock().expect("no panic").get(&thread).cloned();
        if let Some(handle) = handle {
            let (owner, (succeeds, time)) = (handle.owner().0, self.timed(|| handle.abort()));
            self.record()
                .steps
                .push((Event::Abort(owner, succeeds), time));
        }
    }

    fn transaction(&self, thread: u64, owner: u64, rng: &mut fastrand::Rng) {
        let space = self.manager.space("rows");
        let mut transaction = self.manager.transaction(owner, Duration::from_secs(60));
        let handle = transaction.handle();
        self.handles
            .lock()
            .expect("no panic")
            .insert(thread, handle);
        let mut own: Vec<(Key, u64)> = vec![];
        for _ in 0..rng.u8(2..7) {
            let first = rng.u64(..POSITIONS);
            let positions = first..POSITIONS.min(first + rng.u64(1..4));
            let key = space.key(positions.clone());
            if rng.u8(..8) == 0 {
                self.abort(rng.u64(..THREADS));
            } else if !own.is_empty() && rng.u8(..4) == 0 {
                let (key, token) = own.swap_remove(rng.usize(..own.len()));
                let (answer, time) = self.timed(|| transaction.unlock(key));
                let steps = &mut self.record().steps;
                let is_early = true;
                steps.push((Event::End { token, is_early }, time.clone()));
                match answer {
                    Ok(true) => {}
                    Err(TransactionError::Aborted { .. }) => {
                        steps.push((Event::FoundAborted(owner), time));
                    }
                    answer => panic!("{answer:?}"),
                }
            } else if transaction.token(key).is_none() {
                let mode =
                    [Mode::Shared, Mode::Exclusive, Mode::IntentionExclusive][rng.usize(..3)];
                let timeout = (self.has_waits && rng.bool())
                    .then(|| Duration::from_micros(rng.u64(1..2_000)));
                let (answer, time) = self.timed(|| match (positions.end - first, timeout) {
                    (1, None) => transaction.try_lock_at(&space, first, mode),
                    (1, Some(timeout)) => transaction
                        .lock_at(&space, first, mode)
                        .wait_timeout(timeout),
                    (_, None) => transaction.try_lock_range(&space, positions.clone(), mode),
                    (_, Some(timeout)) => transaction
                        .lock_range(&space, positions.clone(), mode)
                        .wait_timeout(timeout),
                });
                let (lock, mut record) = (Lock::new(owner, positions, mode), self.record());
                match answer {
                    Ok(token) => {
                        own.push((key, token.get()));
                        record.steps.push((Event::Granted(token.get(), lock), time));
                    }
                    Err(AcquireError::Held { owner, token, .. }) => {
                        let refused =
                            Event::Refused(token.get(), (!self.has_waits).then_some(lock));
                        record.refusals.push((owner.0, (refused, time)));
                    }
                    Err(AcquireError::Aborted { by: None }) => {
                        record.failed.push((owner, time.clone()));
                        record.steps.push((Event::FoundAborted(owner), time));
                    }
                    Err(AcquireError::TimedOut) if timeout.is_some() => {
                        record.failed.push((owner, time));
                    }
                    Err(AcquireError::Deadlock { .. }) if timeout.is_some() => {}
                    Err(error) => panic!("{error:?}"),
                }
            }
        }
        let (answer, time) = self.timed(|| transaction.commit());
        assert!(
            matches!(answer, Ok(()) | Err(TransactionError::Aborted { by: None })),
            "{answer:?}"
        );
        let (steps, succeeds) = (&mut self.record().steps, answer.is_ok());
        let is_early = false;
        for (_, token) in own {
            steps.push((Event::End { token, is_early }, time.clone()));
        }
        steps.push((Event::Commit(owner, succeeds), time));
    }
}

impl Record {
    fn into_steps(mut self) -> Vec<Step> {
        let (mut owners, mut aborts) = (BTreeMap::new(), BTreeMap::new());
        for (event, time) in &self.steps {
            match *event {
                Event::Granted(token, ref lock) => {
                    assert_eq!(owners.insert(token, lock.owner), None);
                }
                Event::Abort(owner, true) => assert_eq!(aborts.insert(owner, time.clone()), None),
                _ => {}
            }
        }
        // An abort ends the locks before it returns, except one that its transaction is unlocking.
        for (event, time) in &mut self.steps {
            if let Event::End { token, is_early } = event
                && let Some(abort) = aborts.get(&owners[token])
            {
                *is_early &= time.start < abort.end;
                let end = if *is_early {
                    time.end
                } else {
                    time.end.min(abort.end)
                };
                *time = time.start.min(abort.start)..end;
            }
        }
        for (owner, (event, time)) in self.refusals {
            if matches!(event, Event::Refused(token, _) if owners.contains_key(&token)) {
                self.steps.push((event, time));
            } else {
                let is_cause = |failure: &(u64, Range<u64>)| {
                    failure.0 == owner && failure.1.start < time.end && time.start < failure.1.end
                };
                assert!(self.failed.iter().any(is_cause), "{event:?} names no lock");
            }
        }
        self.steps
    }
}

fn history(seed: u64) -> Vec<Step> {
    let run = Run {
        manager: manual().0,
        has_waits: seed % 2 == 1,
        stamps: AtomicU64::new(0),
        handles: Mutex::default(),
        record: Mutex::default(),
    };
    let mut seeds = fastrand::Rng::with_seed(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let start = Barrier::new(THREADS as usize);
    thread::scope(|scope| {
        for thread in 0..THREADS {
            let (run, start, mut rng) = (&run, &start, seeds.fork());
            scope.spawn(move || {
                start.wait();
                for number in 0..TRANSACTIONS {
                    run.transaction(thread, number * THREADS + thread, &mut rng);
                }
            });
        }
    });
    assert!(run.manager.is_empty() && run.manager.waiting() == 0);
    run.record.into_inner().expect("no panic").into_steps()
}

#[test]
fn transactions_over_ranges_are_linearizable() {
    let (mut seed, mut refusals, mut aborts) = (0, 0, 0);
    while seed < 100 * crate::scale() || refusals < 100 || aborts < 100 {
        assert!(seed < 100_000 * crate::scale(), "the threads don't meet");
        let steps = history(seed);
        assert!(is_linearizable(&steps), "{steps:#?}");
        let count = |is_meant: fn(&Event) -> bool| {
            steps.iter().filter(|(event, _)| is_meant(event)).count()
        };
        refusals += count(|event| matches!(event, Event::Refused(..)));
        aborts += count(|event| matches!(event, Event::FoundAborted(_)));
        seed += 1;
    }
    println!("ranges: {seed} histories, {refusals} refusals, {aborts} calls after an abort");
}

#[test]
fn each_kind_of_bad_history_of_ranges_is_refused() {
    let lock = |owner, positions| Lock::new(owner, positions, Mode::Exclusive);
    let end = |is_early| Event::End { token: 5, is_early };
    let after_a_range = |events: &[Event]| {
        let events = [&[Event::Granted(5, lock(1, 0..3))], events].concat();
        let times = (0..).map(|at| 2 * at..2 * at + 1);
        let steps: Vec<_> = events.into_iter().zip(times).collect();
        is_linearizable(&steps)
    };
    assert!(after_a_range(&[
        Event::Refused(5, Some(lock(2, 2..3))),
        end(true),
        Event::Granted(6, lock(2, 2..3))
    ]));
    let bad: [&[Event]; 8] = [
        &[Event::Granted(6, lock(2, 2..3))],
        &[end(true), Event::Granted(4, lock(2, 2..3))],
        &[Event::Refused(5, Some(lock(2, 3..4)))],
        &[end(true), Event::Refused(5, None)],
        &[end(false)],
        &[Event::FoundAborted(1)],
        &[Event::Abort(1, true), Event::Commit(1, true)],
        &[Event::Abort(1, true), Event::Granted(6, lock(1, 4..5))],
    ];
    for events in bad {
        assert!(!after_a_range(events), "{events:?}");
    }
}
