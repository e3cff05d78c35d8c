//! Races that were lost once.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Barrier};
use std::task::{Wake, Waker};
use std::thread;
use std::time::{Duration, Instant};

use tenure::{AcquireError, FencingToken, Lease, LockManager, Mode};
use tenure_test_support::effort::sample;
use tenure_test_support::setup::{HOUR, hold, limited, manual, manual_with, ms};
use tenure_test_support::task::{Task, waiting};
use tenure_test_support::threads::{spin, while_repeating};
use tenure_test_support::timeout::{eventually, give_way};

use crate::threads::scaled;

/// A plain lease that stands before its mark (it was granted to a waiter, and another waits) is
/// released through its guard while its owner enters it again. If the release unlinked it after
/// `take_out` has killed it, both would succeed, and the queue would hold a lease that was given
/// back.
#[test]
fn a_release_that_races_with_a_hold_frees_the_key() {
    let (manager, _clock) = manual();
    let start = Barrier::new(2);
    let end = Barrier::new(2);
    let over = AtomicBool::new(false);
    let rounds = 300_000;
    let mut stuck = 0;
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut random = fastrand::Rng::with_seed(1);
            loop {
                start.wait();
                if over.load(Ordering::SeqCst) {
                    return;
                }
                spin(random.u64(..60));
                let entered = manager.acquire("k", 1, HOUR).reentrant().try_now();
                drop(entered);
                end.wait();
            }
        });
        let mut random = fastrand::Rng::with_seed(2);
        let began = Instant::now();
        for _ in 0..rounds {
            let held = manager.try_acquire("k", 9, HOUR).expect("free");
            let mut first = Task::pending(manager.acquire("k", 1, HOUR));
            let mut second = Task::pending(manager.acquire("k", 2, HOUR));
            drop(held);
            let lease = first.granted();
            start.wait();
            spin(random.u64(..60));
            lease.release().expect("live");
            end.wait();
            if second.poll().is_none() {
                stuck += 1;
                drop(second);
                manager.revoke("k").expect("held by nobody's lease");
            }
            if began.elapsed() > Duration::from_millis(sample(4_000)) {
                break;
            }
        }
        over.store(true, Ordering::SeqCst);
        start.wait();
    });
    assert_eq!(
        stuck, 0,
        "rounds after which the key was held by nobody's lease"
    );
}

/// A lease of a manager with a limit ends. Before its thread has the lock of the key's queue,
/// another thread serves the queue. The lease's slot is not given back yet, and can't be before
/// that lock is released.
#[test]
fn a_waiter_of_a_full_manager_takes_over_its_keys_own_slot() {
    let (manager, _) = limited(1);
    // Finds the mark, and serves the queue.
    let meddle = || drop(manager.try_acquire("k", 7, HOUR));
    while_repeating(meddle, || {
        let began = Instant::now();
        while began.elapsed() < Duration::from_millis(sample(2_000)) {
            let Ok(held) = manager.acquire("k", 1, HOUR).wait_timeout(ms(100)) else {
                continue;
            };
            let mut waiter = Task::pending(manager.acquire("k", 2, HOUR));
            drop(held);
            drop(waiter.granted());
        }
    });
}

/// Uses the manager when it is dropped, as a waker may (I10).
struct Drops(Arc<LockManager>);

#[expect(clippy::manual_noop_waker, reason = "its drop does something")]
impl Wake for Drops {
    fn wake(self: Arc<Self>) {}
}

impl Drop for Drops {
    fn drop(&mut self) {
        drop(Task::pending(self.0.acquire("c", 4, ms(1000))));
    }
}

/// The detector looks at a waiter that is dropped meanwhile: the last reference to it, and its
/// waker, go under the detector's lock.
#[test]
fn a_waker_is_not_dropped_under_the_detectors_lock() {
    let manager = Arc::new(manual_with(LockManager::builder().deadlock_detection(10)).0);
    let progress = Arc::new(AtomicUsize::new(0));
    let over = Arc::new(AtomicBool::new(false));
    for (key, owner) in [("a", 1), ("b", 2), ("c", 5)] {
        hold(&manager, key, owner, HOUR);
    }
    // Not scoped, so that a deadlock fails the test instead of blocking it.
    let repeat = |step: fn(&Arc<LockManager>, &AtomicUsize)| {
        let (manager, progress, over) = (manager.clone(), progress.clone(), over.clone());
        thread::spawn(move || {
            while !over.load(Ordering::Relaxed) {
                step(&manager, &progress);
            }
        });
    };
    repeat(|manager, _| {
        let waker = Waker::from(Arc::new(Drops(Arc::clone(manager))));
        let waits = waiting(manager.acquire("a", 2, HOUR), &waker);
        drop(waker);
        drop(waits);
    });
    repeat(|manager, progress| {
        let _waits = waiting(manager.acquire("b", 3, HOUR), Waker::noop());
        progress.fetch_add(1, Ordering::Relaxed);
    });
    for _ in 0..3 {
        thread::sleep(Duration::from_secs(1));
        let before = progress.load(Ordering::Relaxed);
        eventually("another round", || {
            progress.load(Ordering::Relaxed) > before
        });
    }
    over.store(true, Ordering::Relaxed);
}

/// "Each key is of one moment."
#[test]
fn a_snapshot_never_shows_a_shared_and_an_exclusive_holder() {
    let (manager, _clock) = manual();
    let mut mixed = 0;
    let meddle = || {
        drop(manager.acquire("k", 1, HOUR).shared().try_now());
        drop(manager.try_acquire("k", 2, HOUR));
    };
    while_repeating(meddle, || {
        for _ in 0..3_000 {
            for key in manager.snapshot() {
                let exclusive = key.holders.iter().any(|held| held.mode == Mode::Exclusive);
                mixed += usize::from(exclusive && key.holders.len() > 1);
            }
        }
    });
    assert_eq!(mixed, 0, "snapshots with a shared and an exclusive holder");
}

/// Another thread that asks for the key while its session is being closed makes the close an
/// unclean one.
#[test]
fn closing_a_session_under_fire_leaves_no_lock_delay() {
    let (manager, _clock) = manual();
    let mut delayed = 0;
    let meddle = || {
        for key in 0..64_u64 {
            drop(manager.try_acquire(key, 7, HOUR));
        }
    };
    while_repeating(meddle, || {
        for round in 0..200_u64 {
            let session = manager.session(1, HOUR).expect("opens");
            let session = session.lock_delay(ms(1000));
            for key in 0..64 {
                let _ = session.try_acquire(key + 1000 * round).map(Lease::detach);
                let _ = session.try_acquire(key).map(Lease::detach);
            }
            session.close().expect("live");
            for key in 0..64_u64 {
                let asked = manager.try_acquire(key, 8, HOUR).map(drop);
                delayed += usize::from(matches!(asked, Err(AcquireError::Delayed { .. })));
            }
        }
    });
    assert_eq!(delayed, 0, "keys delayed after a clean close");
}

/// The check for waiters must not miss one. A release and an enqueueing that meet never
/// leave a waiter behind. (The models explore the interleavings. This test runs real threads.)
#[test]
fn a_release_that_meets_an_enqueueing_leaves_nobody_behind() {
    let manager = LockManager::new();
    for round in 0..3_000_u64 {
        let held = manager.try_acquire(round % 3, 1, ms(60_000)).expect("free");
        thread::scope(|scope| {
            let waiter = scope.spawn(|| {
                let acquire = manager.acquire(round % 3, 2, ms(60_000));
                acquire.wait_timeout(ms(60_000)).map(drop)
            });
            held.release().expect("live");
            waiter.join().expect("no panic").expect("not left behind");
        });
    }
    assert_eq!((manager.len(), manager.waiting()), (0, 0));
}

/// Another lease in the key's bucket keeps both from the short paths.
#[test]
fn a_lease_that_was_released_by_token_is_not_upgraded() {
    let locks = LockManager::new();
    let other = locks.acquire("k", 2, HOUR).mode(Mode::IntentionShared);
    let _other = other.try_now().expect("free");
    // The token to release; and that token, doubled, with one added if it was in force.
    let (asked, answered) = (AtomicU64::new(0), AtomicU64::new(0));
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut last = 0;
            while last != u64::MAX {
                let token = asked.load(SeqCst);
                if token == last {
                    give_way();
                } else if let Ok(named) = FencingToken::new(token) {
                    let released = locks.release("k", named).is_ok();
                    answered.store(token << 1 | u64::from(released), SeqCst);
                }
                last = token;
            }
        });
        for round in 0..scaled(20_000) {
            let lease = locks.acquire("k", 1, HOUR).mode(Mode::IntentionShared);
            let mut lease = lease.try_now().expect("shared");
            let token = lease.token().get();
            asked.store(token, SeqCst);
            spin(round % 40);
            let upgraded = lease.upgrade_to(Mode::IntentionExclusive, HOUR).wait();
            while answered.load(SeqCst) >> 1 != token {
                give_way();
            }
            let released = answered.load(SeqCst) & 1 == 1;
            assert_ne!(upgraded.is_ok(), released, "round {round}");
            assert_eq!(lease.is_live(), upgraded.is_ok());
        }
        asked.store(u64::MAX, SeqCst);
    });
    assert_eq!(locks.len(), 1);
}

/// The other thread's lease may come and go while the acquisition looks for one to enter.
#[test]
fn a_reentrant_acquisition_is_never_refused_by_a_passing_lease_of_its_owner() {
    let locks = LockManager::new();
    thread::scope(|scope| {
        let entering = scope.spawn(|| {
            for _ in 0..50_000 {
                let entered = locks.acquire(1, 1, HOUR).reentrant().try_now();
                assert_eq!(entered.err(), None);
            }
        });
        while !entering.is_finished() {
            drop(locks.try_acquire(1, 1, HOUR));
        }
    });
}

/// A refusal sorts the holders by their deadlines, which heartbeats change meanwhile.
#[test]
fn a_permit_is_refused_while_the_sessions_of_its_holders_are_kept_alive() {
    let (locks, clock) = manual();
    let sessions: Vec<_> = (0..200)
        .map(|owner| locks.session(owner, 24 * HOUR).unwrap())
        .collect();
    let _permits: Vec<_> = sessions
        .iter()
        .map(|session| session.acquire("pool").permit(200).try_now().unwrap())
        .collect();
    thread::scope(|scope| {
        let refusals = scope.spawn(|| {
            for _ in 0..sample(1_000) {
                let refused = locks.acquire("pool", 200, HOUR).permit(10).try_now();
                assert!(
                    matches!(refused, Err(AcquireError::Held { .. })),
                    "{refused:?}"
                );
            }
        });
        for session in sessions.iter().cycle().step_by(77) {
            if refusals.is_finished() {
                break;
            }
            clock.advance(ms(1));
            session.keep_alive().unwrap();
        }
    });
}
