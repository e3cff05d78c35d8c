//! `lost`: the end of a lease is told to its watchers.

use std::panic::{AssertUnwindSafe, catch_unwind};

use tenure::Loss;
use tenure_test_support::setup::{assert_idle, manual, ms, pass, share};
use tenure_test_support::task::{Task, on_wake, waiting};

/// All `Lost` of a session, or of a set of keys, share one signal.
#[test]
fn all_watchers_of_a_session_or_a_set_are_woken() {
    let (manager, clock) = manual();
    let session = manager.session(1, ms(10)).expect("opens");
    let all = manager
        .acquire_all(["a", "b"], 1, ms(10))
        .wait()
        .expect("free");
    let mut watchers = [session.lost(), session.lost(), all.lost(), all.lost()].map(Task::pending);
    pass(&manager, &clock, 11);
    assert_eq!(watchers.each_ref().map(Task::wakes), [1; 4]);
    for watcher in &mut watchers[..2] {
        assert_eq!(watcher.poll(), Some(Loss::SessionOver));
    }
}

/// A caller that asks for the signal of a lease that has just ended drops the earlier watches. They
/// are answered all the same.
#[test]
fn a_late_watcher_takes_nothing_from_an_early_one() {
    let (manager, clock) = manual();
    let lease = manager.try_acquire("k", 1, ms(10)).expect("free");
    let mut early = Task::pending(lease.lost());
    clock.advance(ms(10));
    // Before the wheel is turned.
    assert_eq!(lease.lost().now(), Some(Loss::Expired));
    pass(&manager, &clock, 50);
    assert_eq!((early.wakes(), early.poll()), (1, Some(Loss::Expired)));
}

/// Some of the watchers have gone, and the list of watchers has been tidied meanwhile.
#[test]
fn all_remaining_watchers_of_a_lease_are_told() {
    let (manager, _) = manual();
    let plain = manager.try_acquire("plain", 1, ms(10)).expect("free");
    let shared = manager.acquire("shared", 1, ms(10)).shared();
    let shared = shared.try_now().expect("free");
    for lease in [plain, shared] {
        let mut stay: Vec<_> = (0..20)
            .map(|_| {
                drop(lease.lost());
                Task::pending(lease.lost())
            })
            .collect();
        lease.release().expect("live");
        for lost in &mut stay {
            assert_eq!((lost.poll(), lost.wakes()), (Some(Loss::Released), 1));
        }
    }
    assert_idle(&manager);
}

/// The holder learns of its loss within a tick.
#[test]
fn a_lost_lease_says_so_within_a_tick() {
    let (manager, clock) = manual();
    let lease = manager.try_acquire("k", 1, ms(10)).expect("free");
    let mut lost = Task::pending(lease.lost());
    pass(&manager, &clock, 9);
    assert!(lost.poll().is_none());
    pass(&manager, &clock, 1);
    assert_eq!((lost.wakes(), lost.poll()), (1, Some(Loss::Expired)));
    assert_eq!(lease.lost().now(), Some(Loss::Expired), "asked afterwards");

    let lease = manager.try_acquire("k", 1, ms(10)).expect("free");
    let mut lost = Task::pending(lease.lost());
    let mut second = Task::pending(lease.lost());
    manager.revoke("k").expect("held");
    assert_eq!(
        (lost.poll(), second.poll()),
        (Some(Loss::Revoked), Some(Loss::Revoked))
    );

    let lease = manager.try_acquire("k", 1, ms(10)).expect("free");
    let mut lost = Task::pending(lease.lost());
    manager.release("k", lease.token()).expect("live");
    assert_eq!(lost.poll(), Some(Loss::Released));
    drop(lease);

    let lease = share(&manager, "k", 1, ms(10));
    let mut lost = Task::pending(lease.lost());
    pass(&manager, &clock, 10);
    assert_eq!(lost.poll(), Some(Loss::Expired));
    drop(lease);
    assert_idle(&manager);
}

#[test]
fn an_observer_that_panics_delays_nothing() {
    let (manager, clock) = manual();
    let lease = manager.try_acquire("k", 1, ms(10)).expect("free");
    let _panics = waiting(lease.lost(), &on_wake(|| panic!("on purpose")));
    let mut lost = Task::pending(lease.lost());
    let mut next = Task::pending(manager.acquire("k", 2, ms(10)));
    let passed = catch_unwind(AssertUnwindSafe(|| pass(&manager, &clock, 10)));
    assert!(passed.is_ok(), "the panic came through");
    assert_eq!(lost.poll(), Some(Loss::Expired));
    assert!(next.poll().expect("granted").is_ok());
}

#[test]
fn closing_the_manager_tells_all_watchers() {
    let (manager, _) = manual();
    let lease = manager
        .try_acquire("k", 1, ms(10))
        .expect("free")
        .into_owned();
    let shared = share(&manager, "s", 1, ms(10)).into_owned();
    let (lost, also) = (lease.lost(), shared.lost());
    drop(manager);
    assert_eq!((lost.wait(), also.wait()), (Loss::Closed, Loss::Closed));
}
