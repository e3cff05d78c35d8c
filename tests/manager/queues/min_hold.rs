//! `min_hold`: a key stays taken for a while after an early release.

use tenure::AcquireError;
use tenure_test_support::setup::{manual, ms, pass};
use tenure_test_support::task::Task;

/// I7: a cancelled waiter leaves nothing behind; a grant that reaches it as it cancels passes on.
#[test]
fn a_waiter_that_cancels_as_it_is_granted_leaves_no_minimum_hold() {
    let (manager, _) = manual();
    let held = manager.try_acquire("k", 1, ms(1000)).expect("free");
    let cancels = Task::pending(manager.acquire("k", 2, ms(10)).min_hold(ms(5000)));
    let mut next = Task::pending(manager.acquire("k", 3, ms(10)));
    drop(held);
    drop(cancels);
    assert!(
        next.poll().is_some(),
        "kept back for a lease that nobody had"
    );
}

#[test]
fn a_minimum_hold_outlasts_an_early_release() {
    let (manager, clock) = manual();
    let job = || manager.acquire("job", 1, ms(100)).min_hold(ms(30));
    job().try_now().expect("free").release().expect("live");
    assert!(
        matches!(job().try_now(), Err(AcquireError::Delayed { remaining }) if remaining <= ms(31))
    );
    pass(&manager, &clock, 29);
    assert!(job().try_now().is_err());
    pass(&manager, &clock, 2);
    let lease = job().try_now().expect("over");
    pass(&manager, &clock, 40);
    lease.release().expect("live");
    assert!(job().try_now().is_ok(), "held for long enough");
}
