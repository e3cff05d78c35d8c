//! A thread keeps one state for each manager that it uses, whatever calls what, for as long as both
//! exist.

use std::cell::Cell;
use std::sync::Arc;
use std::task::Waker;
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;

use crate::clock::{Clock, ManualClock};
use crate::engine::identity::{NO_ENGINE, number};
use crate::engine::observe::FastPath;
use crate::engine::thread_state;
use crate::{LockManager, Timestamp};

const TTL: Duration = Duration::from_secs(10);

fn manager(clock: impl Clock) -> LockManager {
    let builder = LockManager::builder().clock(clock).driver(false);
    builder.build().unwrap()
}

/// The number of threads that have a state of this manager.
fn states(locks: &LockManager) -> usize {
    locks.engine().threads.len()
}

/// Each operation of a plain lease.
fn exercise(locks: &LockManager, key: u64) {
    let lease = locks.try_acquire(key, 1, TTL).unwrap();
    lease.renew(TTL).unwrap();
    assert!(locks.try_acquire(key, 2, TTL).is_err());
    assert!(locks.validate(key, lease.token()).is_ok());
    lease.release().unwrap();
    assert!(locks.holder(key).unwrap().is_none());
    assert_eq!(locks.advance(), 0);
}

#[test]
fn a_waker_is_a_notification_and_no_deferred_work() {
    let locks = manager(ManualClock::new());
    let mut state = thread_state::take(locks.engine());
    assert!(!state.has_notifications() && !state.has_deferred_work());
    state.wakes.push(Waker::noop().clone());
    assert!(state.has_notifications() && !state.has_deferred_work());
}

#[test]
fn a_thread_has_one_state_of_each_manager_as_long_as_it_lives() {
    let all: Vec<LockManager> = (0..4).map(|_| manager(ManualClock::new())).collect();
    for round in 0..3 {
        for locks in &all {
            exercise(locks, round);
        }
        assert!(all.iter().all(|locks| states(locks) == 1));
    }
    thread::scope(|scope| {
        let other = scope.spawn(|| {
            for locks in &all {
                exercise(locks, 7);
            }
            all.iter().map(states).collect::<Vec<_>>()
        });
        // After `join`, the thread's variables are gone as well.
        assert_eq!(other.join().unwrap(), [2; 4]);
    });
    assert!(all.iter().all(|locks| states(locks) == 1));
    // The state of this manager, and no other.
    for (at, locks) in all.iter().enumerate() {
        locks.trim();
        let left: Vec<usize> = all.iter().map(states).collect();
        assert!(left[..=at].iter().all(|&states| states == 0), "{left:?}");
        assert!(left[at + 1..].iter().all(|&states| states == 1), "{left:?}");
    }
}

/// A clock that uses managers whenever it is read, in the middle of a manager's operation.
#[derive(Clone, Debug, Default)]
struct Meddling {
    others: Arc<Mutex<Vec<LockManager>>>,
}

thread_local! {
    static WITHIN: Cell<bool> = const { Cell::new(false) };
}

impl Clock for Meddling {
    fn now(&self) -> Timestamp {
        if !WITHIN.replace(true) {
            let others = self.others.lock().clone();
            for other in &others {
                exercise(other, 1_000);
            }
            WITHIN.set(false);
        }
        Timestamp::from_nanos(1_000_000_000)
    }

    fn is_real_time(&self) -> bool {
        false
    }
}

#[test]
fn a_clock_that_uses_managers_leaves_one_state_of_each() {
    let clock = Meddling::default();
    let locks = manager(clock.clone());
    let others: Vec<LockManager> = (0..3).map(|_| manager(ManualClock::new())).collect();
    // First the manager that reads this clock, and then others.
    for meddled in [vec![locks.clone()], others.clone()] {
        *clock.others.lock() = meddled;
        for round in 0..5 {
            exercise(&locks, 10 + round);
            let shared = locks.acquire(round, 1, TTL).shared().try_now().unwrap();
            drop(shared);
            assert_eq!(states(&locks), 1);
        }
    }
    clock.others.lock().clear();
    assert!(others.iter().all(|other| states(other) == 1));
    assert!(locks.is_empty() && others.iter().all(LockManager::is_empty));
}

/// A thread drops the buckets of a manager that is gone as soon as it uses a new one.
#[test]
fn a_thread_keeps_no_buckets_of_a_manager_that_is_gone() {
    let [gone, stays] = [(); 2].map(|()| manager(ManualClock::new()));
    exercise(&stays, 1);
    exercise(&gone, 1);
    let kept = gone.engine().table.watch_newest();
    // Closed by another thread, which has no state to give back.
    thread::scope(|scope| {
        scope.spawn(move || drop(gone)).join().unwrap();
    });
    assert!(
        kept(),
        "this thread may be at work with it, for all that others know"
    );
    exercise(&stays, 1);
    exercise(&manager(ManualClock::new()), 1);
    assert!(!kept());
    assert_eq!(states(&stays), 1);
}

/// Whether a grant's fast path finds this thread's state for that id.
fn is_found_fast(id: u64) -> bool {
    thread_state::take_or_switch(id)
        .map(thread_state::put_back)
        .is_some()
}

#[test]
fn a_fast_grant_finds_the_state_of_each_of_thousands_of_managers() {
    const MANAGERS: usize = 2_000;
    let all: Vec<LockManager> = (0..MANAGERS).map(|_| manager(ManualClock::new())).collect();
    let work = || {
        let leases = all.iter().map(|locks| locks.try_acquire(1, 1, TTL));
        let mut leases: Vec<_> = leases.map(Result::ok).collect();
        // The last state has not left the slot yet, so the list may have no entry for it.
        assert!(all[0].holder(1).unwrap().is_some());
        // A prime, so that each manager has one turn.
        for at in (0..MANAGERS).map(|turn| turn * 769 % MANAGERS) {
            assert!(!is_found_fast(NO_ENGINE));
            assert!(is_found_fast(all[at].engine().id));
            leases[at].take().unwrap().release().unwrap();
            assert!(all[at].is_empty());
            assert_eq!(states(&all[at]), 1);
        }
    };
    // After `join`, the thread's variables are gone as well.
    thread::scope(|scope| scope.spawn(work).join().unwrap());
    assert!(all.iter().all(|locks| states(locks) == 0));
}

/// A manager that this thread has used and that is gone, and a new one with its number.
struct Succession<F> {
    old_id: u64,
    old_is_kept: F,
    new: LockManager,
}

/// `then` runs after the last use of the old manager.
fn succession(then: impl Fn()) -> Succession<impl Fn() -> bool> {
    // Other tests take and free numbers at the same time.
    let attempt = |_| {
        let old = manager(ManualClock::new());
        old.try_acquire(1, 1, TTL).unwrap().detach();
        exercise(&old, 2);
        then();
        let (old_id, old_is_kept) = (old.engine().id, old.engine().table.watch_newest());
        // Closed by another thread, so that this one keeps its state.
        thread::spawn(move || drop(old)).join().unwrap();
        let new = manager(ManualClock::new());
        (number(new.engine().id) == number(old_id)).then_some(Succession {
            old_id,
            old_is_kept,
            new,
        })
    };
    (0..1_000).find_map(attempt).expect("numbers are reused")
}

#[test]
fn a_manager_with_a_reused_number_gets_a_state_of_its_own() {
    let stays = manager(ManualClock::new());
    for old_is_in_the_slot in [true, false] {
        let next = succession(|| {
            if !old_is_in_the_slot {
                exercise(&stays, 1);
            }
        });
        assert!((next.old_is_kept)());
        assert!(!is_found_fast(next.new.engine().id));
        for _ in 0..2 {
            exercise(&next.new, 1);
            exercise(&stays, 1);
        }
        assert!(next.new.is_empty());
        assert_eq!(states(&next.new), 1);
        assert!(is_found_fast(next.new.engine().id));
        assert!(!is_found_fast(next.old_id) && !(next.old_is_kept)());
    }
}

#[test]
fn a_manager_that_is_used_while_its_thread_ends_keeps_no_state() {
    struct Last(Vec<LockManager>);

    impl Drop for Last {
        fn drop(&mut self) {
            for locks in &self.0 {
                locks.try_acquire(9, 1, TTL).unwrap().detach();
            }
        }
    }

    thread_local! {
        static ENDING: Cell<Option<Last>> = const { Cell::new(None) };
    }

    // The order of first use decides whether the variable is dropped before the thread's states or
    // after them.
    for is_first in [true, false] {
        let all: Vec<LockManager> = (0..3).map(|_| manager(ManualClock::new())).collect();
        let used = all.clone();
        let work = move || {
            if is_first {
                ENDING.set(None);
            }
            for locks in &used {
                exercise(locks, 1);
            }
            ENDING.set(Some(Last(used)));
        };
        thread::spawn(work).join().unwrap();
        for locks in &all {
            assert_eq!((states(locks), locks.len()), (0, 1));
        }
    }
}

/// Fast paths are off while the engine is observed, and on again afterwards.
#[test]
fn fast_paths_are_off_while_the_engine_is_observed() {
    let locks = manager(ManualClock::new());
    let is_short = || {
        let engine = locks.engine();
        let fast_id = engine.observers.id_for(FastPath::General);
        (!engine.observers.is_on(), fast_id == engine.id)
    };
    assert_eq!(is_short(), (true, true));
    let (one, other) = (locks.events(10), locks.events(10));
    drop(one);
    exercise(&locks, 1);
    assert_eq!(is_short(), (false, false));
    drop(other);
    exercise(&locks, 1);
    assert_eq!(is_short(), (true, true));
    for _ in 0..1_000 {
        drop(locks.events(10));
    }
    let streams = locks.engine().observers.streams();
    assert!(streams < 10, "{streams} dropped streams are kept");
}
