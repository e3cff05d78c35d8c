//! Threads in all modes at once: exclusion, events, and what is left.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use fastrand::Rng;
use tenure::{Builder, Event, EventKind, LockManager, Mode};
use tenure_test_support::effort::sample;
use tenure_test_support::setup::ms;
use tenure_test_support::threads::{on_threads, while_repeating};
use tenure_test_support::timeout::eventually;

use crate::threads::occupancy::Occupancy;

const KEYS: usize = 4;
const WORKERS: u64 = 6;

/// Holds leases that never expire, and checks that they exclude each other.
fn worker(manager: &LockManager, keys: &[Occupancy], owner: u64, goes_on: &dyn Fn() -> bool) {
    let ttl = Duration::from_secs(1000);
    let mut random = Rng::with_seed(owner);
    let session = manager.session(owner, ttl).expect("opens");
    while goes_on() {
        let number = random.usize(..KEYS);
        let key = &keys[number];
        let timeout = Duration::from_micros(random.u64(..300));
        let kind = random.u64(..10);
        if kind == 9 {
            let other = (number + 1) % KEYS;
            let all = manager.acquire_all([number, other], owner, ttl);
            if let Ok(all) = all.wait_timeout(timeout) {
                let token = |key| all.token(manager.key(key)).expect("it has both");
                key.write(token(number), || keys[other].write(token(other), || ()));
                all.release().expect("live");
            }
            continue;
        }
        let in_session = random.u64(..4) == 0;
        let ask = || {
            if in_session {
                session.acquire(number)
            } else {
                manager.acquire(number, owner, ttl)
            }
        };
        let (acquire, hold) = (ask(), Duration::from_micros(1));
        let lease = match kind {
            0 => manager.try_acquire(number, owner, ttl),
            1 => acquire.try_now(),
            2 => acquire.shared().try_now(),
            3 => acquire.min_hold(hold).wait_timeout(timeout),
            4 | 5 => acquire.shared().wait_timeout(timeout),
            6 => {
                let lease = acquire.reentrant().wait_timeout(timeout);
                if lease.is_ok() {
                    let again = ask().reentrant().try_now();
                    drop(again.expect("its own"));
                }
                lease
            }
            _ => acquire.wait_timeout(timeout),
        };
        let Ok(mut lease) = lease else { continue };
        if lease.mode() == Mode::Exclusive {
            key.write(lease.token(), || {
                if random.u64(..8) == 0 {
                    let _lost = lease.lost();
                }
                if random.u64(..4) == 0 {
                    lease.renew(ttl + ttl).ok();
                }
            });
            if random.u64(..3) == 0 {
                key.read(|| lease.downgrade().expect("live"));
            }
        } else {
            key.read(|| ());
            if random.u64(..3) == 0 {
                let before = lease.token();
                let upgraded = lease.upgrade(ttl).wait_timeout(timeout);
                if upgraded.is_ok() || lease.mode() == Mode::Exclusive {
                    assert!(lease.token() > before);
                    key.write(lease.token(), || ());
                }
            }
        }
        lease.release().expect("live");
    }
    session.close().expect("live");
}

/// Checks the events of one key, in their order.
fn check(events: &[Event]) {
    // The owner and the mode of each token.
    let mut open = BTreeMap::new();
    let (mut highest, mut idle) = (0, true);
    for (at, event) in events.iter().enumerate() {
        let around = &events[at.saturating_sub(6)..events.len().min(at + 2)];
        let ensure = |holds: bool, rule| assert!(holds, "{rule}: {event:?} in {around:#?}");
        let (token, lease) = (event.token.get(), (event.owner, event.mode));
        match event.kind {
            EventKind::Granted => {
                ensure(token > highest, "I2");
                if event.mode == Mode::Exclusive {
                    // An upgrade takes the place of the shared lease.
                    open.retain(|_, &mut (owner, mode)| {
                        owner != event.owner || mode == Mode::Exclusive
                    });
                    ensure(open.is_empty(), "I1");
                }
                ensure(open.values().all(|held| held.1 != Mode::Exclusive), "I1");
                open.insert(token, lease);
                (highest, idle) = (token, false);
            }
            EventKind::Renewed => ensure(open.insert(token, lease).is_some(), "renewed"),
            EventKind::Released | EventKind::Expired | EventKind::Revoked => {
                ensure(open.remove(&token).is_some(), "ended twice");
            }
            EventKind::Reclaimed => {
                ensure(open.is_empty() && !idle, "reclaimed");
                idle = true;
            }
            _ => {}
        }
    }
    assert!(open.is_empty() && idle, "at the end: {open:?}, {idle}");
}

/// Runs the workers for two seconds. Then nothing is left, and the events were in order.
fn storm(
    builder: Builder,
    observed: bool,
    work: impl Fn(&LockManager, u64, &dyn Fn() -> bool) + Sync,
) {
    let manager = builder.build().expect("in order");
    let events = observed.then(|| manager.events(1 << 22));
    let began = Instant::now();
    let goes_on = || began.elapsed() < Duration::from_millis(sample(2_000));
    let come_and_go = || {
        thread::sleep(ms(10));
        if !observed {
            drop(manager.events(4));
            let _ = manager.snapshot();
        }
    };
    while_repeating(come_and_go, || {
        on_threads(0..WORKERS, |owner| work(&manager, owner, &goes_on));
    });
    eventually("the end of all leases and delays", || {
        manager.is_empty() && manager.snapshot().is_empty()
    });
    assert_eq!((manager.len(), manager.waiting()), (0, 0), "left");
    let Some(mut events) = events else { return };
    let mut by_key: BTreeMap<_, Vec<Event>> = BTreeMap::new();
    // The driver may not have told of the last ends yet.
    eventually("the last event of each key", || {
        while let Some(event) = events.try_next() {
            let event = event.expect("within capacity");
            by_key.entry(event.key).or_default().push(event);
        }
        let mut last = by_key.values().filter_map(|events| events.last());
        last.all(|event| event.kind == EventKind::Reclaimed)
    });
    for events in by_key.values() {
        check(events);
    }
}

#[test]
fn all_modes_exclude() {
    let detecting = |depth| LockManager::builder().deadlock_detection(depth);
    for (builder, observed) in [
        (detecting(0), false),
        (detecting(8), true),
        (detecting(0).max_keys(5), false),
        (detecting(0).max_keys(5), true),
    ] {
        eprintln!("{builder:?}, observed: {observed}");
        let keys: [Occupancy; KEYS] = Default::default();
        storm(builder, observed, |manager, owner, goes_on| {
            worker(manager, &keys, owner, goes_on);
        });
    }
}

/// Asks for short leases with all options, and ends them in every way.
fn chaos(manager: &LockManager, owner: u64, goes_on: &dyn Fn() -> bool) {
    let mut random = Rng::with_seed(owner);
    while goes_on() {
        let number = random.usize(..KEYS);
        let ttl = Duration::from_micros(200 + random.u64(..6000));
        let timeout = Duration::from_micros(random.u64(..3000));
        let session = manager.session(owner, ttl).expect("opens");
        let session = session.lock_delay(ms(random.u64(..2)));
        let plain = || manager.acquire(number, owner, ttl);
        let acquire = match random.u64(..3) {
            0 => session.acquire(number),
            1 => plain().auto_renew(ms(random.u64(..9))),
            _ => plain(),
        };
        let acquire = match random.u64(..6) {
            0 => acquire.shared(),
            1 => acquire.permit(3),
            2 => acquire.reentrant(),
            3 => acquire.lock_delay(ms(random.u64(..3))),
            4 => acquire.min_hold(ms(random.u64(..3))),
            _ => acquire,
        };
        if random.u64(..16) == 0 {
            let _ = manager.revoke(number);
        }
        if random.u64(..16) == 0 {
            let others = [number, (number + 1) % KEYS, (number + 2) % KEYS];
            let all = manager.acquire_all(others, owner, ttl);
            drop(all.wait_timeout(timeout));
        }
        let Ok(mut lease) = acquire.wait_timeout(timeout) else {
            continue;
        };
        let lost = (random.u64(..4) == 0).then(|| lease.lost());
        match random.u64(..8) {
            0 => drop(lease.upgrade(ttl).wait_timeout(timeout)),
            1 => drop(lease.downgrade()),
            2 => drop(lease.renew(ttl)),
            3 => thread::sleep(ttl),
            4 => _ = manager.release(number, lease.token()),
            5 => drop(session.keep_alive()),
            6 => _ = lease.detach(),
            _ => drop(lease),
        }
        if let Some(mut lost) = lost {
            drop(session);
            let told = lost.wait_timeout(Duration::from_secs(20));
            assert!(told.is_some(), "never told");
        }
    }
}

#[test]
fn all_modes_leave_nothing() {
    let detecting = || LockManager::builder().deadlock_detection(8);
    storm(detecting().introspection(false), false, chaos);
    storm(detecting().introspection(true), true, chaos);
    storm(detecting().introspection(true).max_keys(6), true, chaos);
}
