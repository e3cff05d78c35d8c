//! Events: each change of each lease, in order.

use std::time::Duration;

use tenure::{EventKind, Events, LockManager, Missed};
use tenure_test_support::observed::{drain, kinds, kinds_and_owners};
use tenure_test_support::setup::{assert_idle, manual, manual_with, ms, pass, share};
use tenure_test_support::task::Task;

#[test]
fn every_change_of_a_plain_lease_is_told_in_order() {
    use EventKind::{Expired, Granted, Reclaimed, Released, Renewed, Revoked};
    let (manager, clock) = manual();
    let before = manager.try_acquire("before", 9, ms(1000)).expect("free");
    let mut events = manager.events(100);
    let lease = manager.try_acquire("k", 1, ms(10)).expect("free");
    lease.renew(ms(20)).expect("live");
    assert!(manager.try_acquire("k", 2, ms(10)).is_err());
    lease.release().expect("live");
    assert_eq!(
        kinds_and_owners(&mut events),
        [(Granted, 1), (Renewed, 1), (Released, 1), (Reclaimed, 1)]
    );
    let lost = manager.try_acquire("k", 2, ms(10)).expect("free");
    pass(&manager, &clock, 10);
    assert_eq!(
        kinds_and_owners(&mut events),
        [(Granted, 2), (Expired, 2), (Reclaimed, 2)]
    );
    drop(lost);
    // Past its deadline and not swept: the thief tells of the end first.
    let _late = manager.try_acquire("k", 3, ms(10)).expect("free");
    clock.advance(ms(10));
    let thief = manager.try_acquire("k", 4, ms(10)).expect("over");
    manager.revoke("k").expect("held");
    assert!(thief.release().is_err());
    before.release().expect("live");
    assert_eq!(
        kinds_and_owners(&mut events),
        [
            (Granted, 3),
            (Expired, 3),
            (Granted, 4),
            (Revoked, 4),
            (Reclaimed, 4),
            (Released, 9),
            (Reclaimed, 9)
        ]
    );
    assert_idle(&manager);
}

#[test]
fn each_key_whose_lease_a_snapshot_ends_is_reclaimed_once() {
    // So many that some share a bucket.
    const KEYS: u64 = 500;
    let (manager, clock) = manual();
    for key in 0..KEYS {
        let _ = share(&manager, key.to_string(), key, ms(10)).detach();
    }
    let mut events = manager.events(2_000);
    clock.advance(ms(10));
    assert!(manager.snapshot().is_empty());
    let told = kinds_and_owners(&mut events);
    for key in 0..KEYS {
        let of_key = told.iter().filter(|&&(_, owner)| owner == key);
        let kinds: Vec<_> = of_key.map(|&(kind, _)| kind).collect();
        assert_eq!(kinds, [EventKind::Expired, EventKind::Reclaimed], "{key}");
    }
}

#[test]
fn changes_of_other_leases_are_told_too() {
    use EventKind::{Expired, GivenUp, Granted, Reclaimed, Released, Renewed};
    let (manager, clock) = manual();
    let mut events = manager.events(100);
    let mut a = share(&manager, "k", 1, ms(50));
    let b = share(&manager, "k", 2, ms(50));
    drop(b);
    a.upgrade(ms(50)).wait().expect("alone");
    let mut waiting = Task::pending(manager.acquire("k", 3, ms(50)));
    a.downgrade().expect("live");
    drop(a);
    let plain = waiting.granted();
    plain.release().expect("live");
    assert_eq!(
        kinds_and_owners(&mut events),
        [
            (Granted, 1),
            (Granted, 2),
            (Released, 2),
            // An upgrade.
            (Released, 1),
            (Granted, 1),
            (Renewed, 1),
            (Released, 1),
            (Granted, 3),
            (Released, 3),
            (Reclaimed, 3)
        ]
    );
    let kept = manager
        .acquire("k", 1, ms(9))
        .auto_renew(ms(10))
        .try_now()
        .expect("free");
    pass(&manager, &clock, 11);
    assert!(!kept.is_live());
    assert_eq!(
        kinds_and_owners(&mut events),
        [
            (Granted, 1),
            (Renewed, 1),
            (GivenUp, 1),
            (Expired, 1),
            (Reclaimed, 1)
        ]
    );
    // In a lock-delay, it is not reclaimed before that is over.
    let _delayed = manager
        .acquire("k", 1, ms(5))
        .lock_delay(ms(5))
        .try_now()
        .expect("free");
    pass(&manager, &clock, 6);
    assert_eq!(kinds_and_owners(&mut events), [(Granted, 1), (Expired, 1)]);
    pass(&manager, &clock, 5);
    assert_eq!(kinds_and_owners(&mut events), [(Reclaimed, 1)]);
}

#[test]
fn a_slow_subscriber_is_told_how_much_it_missed() {
    let (manager, _) = manual();
    let mut slow = manager.events(5);
    let mut other = manager.events(1000);
    for key in 0..10_u64 {
        manager
            .try_acquire(key, 1, ms(10))
            .expect("free")
            .release()
            .expect("live");
    }
    assert_eq!(slow.try_next(), Some(Err(Missed { count: 25 })));
    let rest = drain(&mut slow);
    assert_eq!(rest.len(), 5);
    assert_eq!(rest[4].key, manager.key(9));
    assert_eq!(drain(&mut other).len(), 30);
    drop((slow, other));
    // The next change finds that no subscriber is left.
    manager
        .try_acquire(1_u64, 1, ms(10))
        .expect("free")
        .release()
        .expect("live");
    assert_idle(&manager);
}

#[test]
fn a_stream_can_be_awaited_and_ends_with_its_manager() {
    let (manager, _) = manual();
    let mut events = manager.events(10);
    {
        let mut next = Task::pending(events.next());
        let lease = manager.try_acquire("k", 1, ms(10)).expect("free");
        assert_eq!(next.wakes(), 1);
        assert!(matches!(next.poll(), Some(Some(Ok(event))) if event.token == lease.token()));
        lease.detach();
    }
    drop(manager);
    assert_eq!(events.wait_timeout(ms(10_000)), None);
}

#[test]
fn an_event_can_be_waited_for_in_a_thread() {
    let (manager, _) = manual();
    let mut events = manager.events(10);
    assert_eq!(events.wait_timeout(Duration::ZERO), None, "nothing yet");
    let lease = manager.try_acquire("k", 1, ms(10)).expect("free");
    let told = events.wait_timeout(Duration::from_secs(30));
    let event = told
        .expect("something has happened")
        .expect("within capacity");
    assert_eq!(
        (event.kind, event.token),
        (EventKind::Granted, lease.token())
    );
}

#[test]
fn every_kind_of_event_has_a_name_of_its_own_in_one_word() {
    use EventKind::{Expired, GivenUp, Granted, Reclaimed, Released, Renewed, Revoked};
    let kinds = [
        Granted, Renewed, Released, Expired, Revoked, GivenUp, Reclaimed,
    ];
    // These names are used in labels and logs, and users' charts depend on them.
    let names = [
        "granted",
        "renewed",
        "released",
        "expired",
        "revoked",
        "given_up",
        "reclaimed",
    ];
    assert_eq!(kinds.map(EventKind::name), names);
}

/// With a subscriber, each turn of the wheel takes time in proportion to the number of leases that
/// are due, and not to its square. The best of many tries counts, and only this thread's own time,
/// so a busy machine does not matter.
#[cfg(unix)]
#[test]
fn the_ends_of_many_leases_at_once_are_told_one_by_one() {
    use rustix::time::{ClockId, clock_gettime};
    let own_time = || {
        let time = clock_gettime(ClockId::ThreadCPUTime);
        Duration::try_from(time).expect("it is not negative")
    };
    let turn = |leases: u64| {
        let (manager, clock) = manual();
        let mut events = manager.events(4 * leases as usize);
        for key in 0..leases {
            let lease = manager.try_acquire(key, 1, ms(10)).expect("free");
            lease.detach();
        }
        clock.advance(ms(10));
        let began = own_time();
        manager.advance();
        let took = own_time().saturating_sub(began);
        let all = std::iter::from_fn(|| events.try_next());
        let over =
            all.filter(|event| matches!(event, Ok(event) if event.kind == EventKind::Expired));
        assert_eq!(over.count() as u64, leases, "each is told once");
        took
    };
    let mut best = [Duration::MAX; 2];
    // Eight times as many: 64 times as long in the one case, and 8 times or little more in the
    // other.
    let linear = (0..20).any(|_| {
        best = [best[0].min(turn(3_000)), best[1].min(turn(24_000))];
        best[1] < 24 * best[0]
    });
    assert!(linear, "{best:?}");
}

/// Many streams, of which all but a few are gone: those few are told as before.
#[test]
fn a_stream_that_ends_takes_no_other_with_it() {
    for introspection in [false, true] {
        let (manager, _) = manual_with(LockManager::builder().introspection(introspection));
        let mut streams: Vec<Events> = (0..20).map(|_| manager.events(100)).collect();
        for left in (1..=20).rev() {
            streams.truncate(left);
            drop(manager.try_acquire("k", 1, ms(10)).expect("free"));
            for events in &mut streams {
                assert_eq!(kinds(events).len(), 3, "granted, released and reclaimed");
            }
        }
        streams.clear();
        drop(manager.try_acquire("k", 1, ms(10)).expect("free"));
        assert_eq!(manager.stats().granted, 21);
        // Names are kept whether there is a stream or not.
        let _named = manager.try_acquire("k", 1, ms(10)).expect("free");
        assert_eq!(manager.stats().names, usize::from(introspection));
    }
}
