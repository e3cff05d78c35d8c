//! Leases of sessions that no other caller has asked for yet, and what becomes of them when one
//! does.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use tenure::{AcquireError, EventKind, LockManager, Mode, OwnerId, ReleaseError};
use tenure_test_support::lock_modes::may_be_beside;
use tenure_test_support::observed::drain;
use tenure_test_support::setup::{assert_idle, manual, ms};
use tenure_test_support::threads::on_threads;

/// Who has the key, and for how long.
type Ask = fn(&LockManager) -> Option<(OwnerId, Duration)>;

/// Whatever asks about the key is told the same as if the lease had a deadline of its own: that of
/// the session.
#[test]
fn a_lease_of_a_session_is_told_like_any_other() {
    let (manager, clock) = manual();
    let session = manager.session(7, ms(20)).expect("in range");
    let asks: [Ask; 4] = [
        |manager| {
            manager
                .holder("a")
                .unwrap()
                .map(|holder| (holder.owner, holder.remaining))
        },
        |manager| {
            let keys = manager.snapshot();
            let holder = keys.first()?.holders.first()?;
            assert!(holder.in_session);
            assert_eq!((keys.len(), holder.age), (1, Some(ms(5))));
            Some((holder.owner, holder.remaining))
        },
        |manager| {
            let mut all = manager
                .iter()
                .map(|holder| (holder.owner, holder.remaining));
            all.next().filter(|_| all.next().is_none())
        },
        |manager| match manager.try_acquire("a", 1, ms(5)) {
            Err(AcquireError::Held {
                owner, remaining, ..
            }) => Some((owner, remaining)),
            other => panic!("{other:?}"),
        },
    ];
    for ask in asks {
        let lease = session.try_acquire("a").expect("free");
        clock.advance(ms(5));
        assert_eq!(ask(&manager), Some((OwnerId(7), ms(15))));
        session.keep_alive().expect("alive");
        assert_eq!(ask(&manager).map(|(_, left)| left), Some(ms(20)));
        assert_eq!(lease.deadline(), session.deadline());
        lease.release().expect("in force");
        assert_eq!((manager.holder("a").unwrap(), session.len()), (None, 0));
    }
    drop(session);
    assert_idle(&manager);
}

/// With each mode that a lease can have, and each that another caller may ask for.
#[test]
fn a_lease_of_a_session_excludes_what_its_mode_excludes() {
    let modes = [
        Mode::Exclusive,
        Mode::Shared,
        Mode::IntentionShared,
        Mode::IntentionExclusive,
        Mode::SharedIntentionExclusive,
        Mode::Permit { of: 2 },
    ];
    let (manager, _) = manual();
    let session = manager.session(1, ms(10)).expect("in range");
    for held in modes {
        for asked in modes {
            let lease = session.acquire("a").mode(held).try_now().expect("free");
            assert_eq!(lease.mode(), held);
            let other = manager.acquire("a", 2, ms(10)).mode(asked).try_now();
            let beside = may_be_beside(asked, held);
            assert_eq!(other.is_ok(), beside, "{asked:?} beside {held:?}");
            assert_eq!(lease.mode(), held);
            // The key goes on without the session's lease.
            lease.release().expect("in force");
            assert_eq!(manager.len(), usize::from(beside));
        }
    }
    drop(session);
    assert_idle(&manager);
}

#[test]
fn a_lease_of_a_session_can_be_upgraded_detached_and_released_by_token() {
    let (manager, _) = manual();
    let session = manager.session(1, ms(10)).expect("in range");
    let mut lease = session.acquire("a").shared().try_now().expect("free");
    let shared = lease.token();
    lease.upgrade(ms(10)).wait().expect("it is alone");
    assert!(lease.token() > shared);
    let again = session.acquire("a").reentrant().try_now().expect("its own");
    assert_eq!((again.token(), session.len()), (lease.token(), 1));
    drop(again);
    lease.release().expect("in force");
    for detached in [false, true] {
        let lease = session.try_acquire("b").expect("free");
        let token = lease.token();
        if detached {
            assert_eq!(lease.detach(), token);
        } else {
            std::mem::forget(lease);
        }
        assert!(manager.validate("b", token).is_ok());
        assert_eq!(manager.release("b", token), Ok(()));
        assert_eq!(
            manager.release("b", token),
            Err(ReleaseError::Expired { token })
        );
    }
    assert_eq!(session.len(), 0);
    let revoked = session.try_acquire("c").expect("free");
    manager.revoke("c").expect("held");
    assert!(!revoked.is_live());
    assert_eq!(session.len(), 0);
    drop((revoked, session));
    assert_idle(&manager);
}

/// The events of a lease that was granted before anyone looked begin with its end.
#[test]
fn the_end_of_a_sessions_lease_is_told_to_a_later_subscriber() {
    for closes in [false, true] {
        let (manager, _) = manual();
        let session = manager.session(1, ms(10)).expect("in range");
        let lease = session.try_acquire("a").expect("free");
        let token = lease.token();
        let mut events = manager.events(10);
        if closes {
            session.close().expect("in force");
            drop(lease);
        } else {
            lease.release().expect("in force");
        }
        let told = drain(&mut events);
        let kinds: Vec<EventKind> = told.iter().map(|event| event.kind).collect();
        assert_eq!(kinds, [EventKind::Released, EventKind::Reclaimed]);
        assert!(told.iter().all(|event| event.token == token));
    }
}

/// Keys whose leases move to another array, and back, while sessions hold them.
#[test]
fn leases_of_sessions_move_with_the_table() {
    let manager = LockManager::builder().initial_capacity(16).build();
    let manager = manager.expect("in order");
    let ttl = Duration::from_secs(60);
    let (one, two) = (manager.session(1, ttl), manager.session(2, ttl));
    let (one, two) = (one.expect("in range"), two.expect("in range"));
    let buckets = manager.stats().buckets;
    let mut leases: Vec<_> = (0..20_000_u64)
        .map(|key| {
            let session = if key % 2 == 0 { &one } else { &two };
            session.try_acquire(key).expect("free")
        })
        .collect();
    assert!(manager.stats().buckets > buckets);
    assert_eq!(
        (one.len(), two.len(), manager.len()),
        (10_000, 10_000, 20_000)
    );
    for key in (0..20_000_u64).step_by(97) {
        assert!(manager.try_acquire(key, 3, ttl).is_err());
    }
    for lease in leases.drain(..5_000) {
        lease.release().expect("in force");
    }
    assert_eq!((one.len(), two.len()), (7_500, 7_500));
    one.close().expect("in force");
    assert_eq!((two.len(), manager.len()), (7_500, 7_500));
    assert_eq!(leases.iter().filter(|lease| lease.is_live()).count(), 7_500);
    drop(leases);
    assert!(two.is_empty());
    drop(two);
    assert_idle(&manager);
}

/// I1 and I2, while sessions come and go, and others take the same keys without one.
#[test]
fn sessions_and_others_never_hold_a_key_at_once() {
    const KEYS: usize = 3;
    let manager = LockManager::new();
    let held: [AtomicU64; KEYS] = Default::default();
    let tokens: [AtomicU64; KEYS] = Default::default();
    let granted = AtomicU64::new(0);
    let ttl = Duration::from_secs(60);
    on_threads(1..=4, |thread| {
        let mut rng = fastrand::Rng::with_seed(thread);
        let mut session = manager.session(thread, ttl).expect("in range");
        for _ in 0..30_000 {
            let key = rng.usize(..KEYS);
            let lease = match rng.u8(..16) {
                0..9 => session.try_acquire(key as u64),
                9..14 => manager.try_acquire(key as u64, thread, ttl),
                _ => manager.acquire(key as u64, thread, ttl).wait(),
            };
            let Ok(lease) = lease else {
                continue;
            };
            assert_eq!(held[key].swap(thread, Ordering::SeqCst), 0, "I1");
            let before = tokens[key].swap(lease.token().get(), Ordering::SeqCst);
            assert!(before < lease.token().get(), "I2");
            granted.fetch_add(1, Ordering::Relaxed);
            assert_eq!(held[key].swap(0, Ordering::SeqCst), thread, "I1");
            if rng.u8(..16) == 0 {
                // Ends the lease if it is the session's.
                session = manager.session(thread, ttl).expect("in range");
            } else {
                lease.release().expect("in force");
            }
        }
    });
    assert!(granted.into_inner() > 1_000);
    assert_idle(&manager);
}

/// One thread acquires the leases, and another releases them, which has not looked at the table
/// since it was small.
#[test]
fn a_thread_that_has_not_seen_the_table_grow_ends_leases_of_a_session() {
    let (manager, _clock) = manual();
    let session = manager.session(1, ms(1_000)).expect("in range");
    thread::scope(|scope| {
        let (ready, begin) = mpsc::channel();
        let (send, receive) = mpsc::channel::<Vec<tenure::Lease<'_>>>();
        let manager = &manager;
        scope.spawn(move || {
            drop(manager.try_acquire("other", 2, ms(5)).expect("free"));
            ready.send(()).expect("it waits");
            drop(receive.recv().expect("leases"));
        });
        begin.recv().expect("it has begun");
        let leases = (0..10_000_u64).map(|key| session.try_acquire(key).expect("free"));
        send.send(leases.collect()).expect("it waits");
    });
    assert_eq!((session.len(), manager.len()), (0, 0));
}
