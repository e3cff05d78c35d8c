//! Memory that is freed once many leases have ended.

use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use crate::clock::ManualClock;
use crate::sync::shrink::SMALL;
use crate::{LockManager, Session};

const TTL: Duration = Duration::from_secs(10);
const MANY: u64 = 20_000;

fn manager() -> LockManager {
    let builder = LockManager::builder().clock(ManualClock::new());
    let builder = builder.introspection(true).deadlock_detection(2);
    builder.build().unwrap()
}

/// The capacity for queues and for sessions.
fn capacity(locks: &LockManager) -> [usize; 2] {
    let engine = locks.engine();
    let queues = engine.queues.stripes();
    [
        queues.map(|stripe| stripe.lock().queues.capacity()).sum(),
        engine.sessions.capacity(),
    ]
}

/// Turns the wheel until the table has its final size.
fn settle(locks: &LockManager) {
    while locks.stats().resizing || locks.stats().buckets > 16_384 {
        locks.advance();
    }
    locks.advance();
}

/// Makes the table grow and shrink, from a thread that ends.
fn spike(locks: &LockManager) {
    thread::scope(|scope| {
        let grower = scope.spawn(|| {
            let leases: Vec<_> = (0..MANY)
                .map(|key| locks.try_acquire(key, key, TTL).unwrap())
                .collect();
            drop(leases);
        });
        // After `join` the thread's variables are gone. The end of a scope does not wait for that.
        grower.join().unwrap();
    });
    settle(locks);
}

#[test]
fn a_thread_that_turns_the_wheel_keeps_no_old_buckets() {
    let locks = manager();
    locks.advance();
    let kept = locks.engine().table.watch_newest();
    assert!(kept());
    spike(&locks);
    assert!(!kept());
}

#[test]
fn a_thread_keeps_old_buckets_until_it_trims_and_is_counted_again_afterwards() {
    let locks = manager();
    let kept = locks.engine().table.watch_newest();
    thread::scope(|scope| {
        // If an assertion fails here, the channels are dropped, which ends the other thread too.
        let (say, heard) = mpsc::sync_channel(0);
        let (done, is_done) = mpsc::sync_channel(0);
        let locks = &locks;
        let idle = scope.spawn(move || {
            let lease = locks.try_acquire("idle", 1, TTL).unwrap();
            done.send(()).unwrap();
            heard.recv().unwrap();
            locks.trim();
            done.send(()).unwrap();
            heard.recv().unwrap();
            lease.release()
        });
        is_done.recv().unwrap();
        spike(locks);
        assert!(kept(), "it may still be on its way there");
        assert_eq!(locks.engine().threads.len(), 2);
        say.send(()).unwrap();
        is_done.recv().unwrap();
        assert!(!kept());
        assert_eq!(locks.engine().threads.len(), 1);
        assert_eq!(locks.len(), 1);
        say.send(()).unwrap();
        assert_eq!(idle.join().unwrap(), Ok(()));
    });
    assert_eq!(locks.stats().granted, MANY + 1);
    assert!(locks.is_empty());
}

/// I9: the memory follows the leases that are held, of every kind.
#[test]
fn maps_shrink_after_many_leases_have_ended() {
    let locks = manager();
    let before = capacity(&locks);
    let sessions: Vec<Session<'_>> = (0..MANY)
        .map(|owner| locks.session(owner, TTL).unwrap())
        .collect();
    let delayed = |key| locks.acquire(key, key, TTL).lock_delay(TTL).try_now();
    let mut shared: Vec<_> = (0..MANY).map(|key| delayed(key).unwrap()).collect();
    // Each of them gets its queue by a query.
    assert!((0..MANY).all(|key| locks.holder(key).unwrap().is_some()));
    let plain: Vec<_> = (MANY..2 * MANY)
        .map(|key| locks.try_acquire(key, key, TTL).unwrap())
        .collect();
    let at_most = capacity(&locks);
    assert!(
        at_most.iter().all(|&capacity| capacity >= MANY as usize),
        "{at_most:?}"
    );
    // So that the engine knows how large the table was.
    locks.advance();

    // A few leases stay, and must be found afterwards.
    drop(sessions);
    drop(plain);
    shared.truncate(10);
    settle(&locks);
    let after = capacity(&locks);
    for (after, before) in after.iter().zip(before) {
        let most = before + 64 * 2 * SMALL;
        assert!(*after <= most, "{after:?} of {at_most:?}");
    }
    assert!(after[0] < at_most[0] / 2, "{after:?} of {at_most:?}");
    for lease in &shared {
        let holder = locks.holder(lease.key()).unwrap();
        assert_eq!(holder.unwrap().token, lease.token());
    }
}
