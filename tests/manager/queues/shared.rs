//! Shared leases.

use tenure::{AcquireError, Mode, ReleaseError, RenewError};
use tenure_test_support::setup::{assert_idle, manual, ms, pass, share};
use tenure_test_support::task::Task;

#[test]
fn shared_leases_have_tokens_and_deadlines_of_their_own() {
    let (manager, clock) = manual();
    let a = share(&manager, "k", 1, ms(10));
    let b = share(&manager, "k", 2, ms(20));
    assert!(b.token() > a.token(), "I2");
    assert_eq!((a.mode(), b.mode()), (Mode::Shared, Mode::Shared));
    assert_eq!(manager.len(), 2);
    assert_eq!(manager.iter().count(), 2);
    let holders: Vec<_> = manager
        .holders("k")
        .unwrap()
        .iter()
        .map(|holder| holder.token)
        .collect();
    assert_eq!(holders, [a.token(), b.token()]);
    let mut lost = Task::pending(manager.lost("k", a.token()));
    let refused = manager.try_acquire("k", 3, ms(5)).map(drop);
    assert!(
        matches!(refused, Err(AcquireError::Held { token, .. }) if token == b.token()),
        "{refused:?}"
    );
    pass(&manager, &clock, 10);
    assert!(!a.is_live(), "a crashed reader expires alone");
    assert_eq!(lost.poll(), Some(tenure::Loss::Expired));
    assert!(b.is_live());
    assert_eq!(
        a.renew(ms(5)),
        Err(RenewError::Expired { token: a.token() })
    );
    assert_eq!(manager.len(), 1);
    b.renew(ms(30)).expect("live");
    pass(&manager, &clock, 29);
    assert!(b.is_live());
    let token = a.token();
    assert_eq!(a.release(), Err(ReleaseError::Expired { token }));
    b.release().expect("live");
    let c = manager.try_acquire("k", 3, ms(5)).expect("free");
    assert!(c.token() > token, "I2");
    drop(c);
    assert_idle(&manager);
}

#[test]
fn a_plain_lease_keeps_sharers_out_and_they_it() {
    let (manager, _) = manual();
    let plain = manager.try_acquire("k", 1, ms(10)).expect("free");
    let refused = manager.acquire("k", 2, ms(10)).shared().try_now().map(drop);
    assert!(matches!(refused, Err(AcquireError::Held { token, .. }) if token == plain.token()));
    let mut waiting = Task::pending(manager.acquire("k", 2, ms(10)).shared());
    plain.release().expect("live");
    let shared = waiting.granted();
    assert_eq!(shared.mode(), Mode::Shared);
    assert_eq!(waiting.wakes(), 1);
    assert!(manager.try_acquire("k", 3, ms(10)).is_err());
    drop(shared);
    assert_idle(&manager);
}

/// Writers aren't starved by a stream of readers, and readers that wait behind one come in
/// together.
#[test]
fn nobody_overtakes_a_waiting_writer() {
    let (manager, _) = manual();
    let reader = share(&manager, "k", 1, ms(50));
    let mut writer = Task::pending(manager.acquire("k", 2, ms(50)));
    assert!(manager.acquire("k", 3, ms(50)).shared().try_now().is_err());
    let mut later: Vec<_> = (0..3)
        .map(|owner| Task::pending(manager.acquire("k", 10 + owner, ms(50)).shared()))
        .collect();
    reader.release().expect("live");
    let writing = writer.granted();
    assert!(later.iter_mut().all(|task| task.poll().is_none()));
    writing.release().expect("live");
    let readers: Vec<_> = later.iter_mut().map(Task::granted).collect();
    assert!(later.iter().all(|task| task.wakes() == 1), "one wake each");
    assert_eq!(manager.len(), 3);
    drop(readers);
    assert_idle(&manager);
}

#[test]
fn a_revocation_ends_all_shared_leases() {
    let (manager, _) = manual();
    let read = |owner| share(&manager, "k", owner, ms(50));
    let (a, b) = (read(1), read(2));
    let mut writer = Task::pending(manager.acquire("k", 3, ms(50)));
    let revoked = manager.revoke("k").expect("held");
    assert_eq!(revoked.token, a.token());
    assert!(!a.is_live() && !b.is_live());
    assert_eq!(manager.stats().revoked, 2);
    assert!(writer.poll().expect("granted").is_ok());
}
