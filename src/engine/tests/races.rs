//! Races between the steps of an operation, and tables that are full.

use std::future::Future;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use crate::engine::checkpoint::save;
use crate::engine::ticks::Timeline;
use crate::engine::{Denied, Engine, Options};
use crate::error::AcquireError;
use crate::queue::{Entered, Holder, PlainRequest, Request};
use crate::reservation::{Memory, Reservation};
use crate::table::{Ended, Narrow, RenewalFailure, Wide};
use crate::types::Mode;
use crate::{Key, LockManager, ManualClock};

const MS: Duration = Duration::from_millis(1);

fn engine(clock: &ManualClock) -> Arc<Engine<Wide>> {
    let time = Timeline::new(
        Arc::new(clock.clone()),
        1_000_000,
        Duration::from_nanos(1),
        Duration::from_secs(1000),
    );
    Engine::new(Options::plain(time, 64)).expect("memory")
}

/// While the engine is observed, the wheel does not end an expired lease itself. It leaves that to
/// the thread that takes the queue's lock, and no longer watches the lease. A renewal that has read
/// the clock before may take that lock first, and then it succeeds (I5). If the lease were not
/// registered with the wheel again, it would never end, and its waiter would never get the key.
#[test]
fn a_lease_that_is_renewed_after_the_wheels_visit_still_expires() {
    for observed in [false, true] {
        let clock = ManualClock::new();
        let engine = engine(&clock);
        let _stream = observed.then(|| engine.subscribe(10));
        let plain = PlainRequest {
            key: Key::from_raw(1),
            owner: 1,
            ttl: 10 * MS,
            at_least: 0,
        };
        let granted = engine
            .queues()
            .enter_now(&Request::plain(plain))
            .expect("free");
        let name = engine.name(plain.key, granted.token);
        let before = engine.time.now();
        clock.advance(10 * MS);
        engine.with(engine.time.now(), |thread| {
            engine.expiry().turn(thread);
            // The deferred work has not run yet. The other thread has read the clock before the
            // deadline.
            std::thread::scope(|scope| {
                let renewal = scope.spawn(|| engine.leases().renew_by_key(&name, 20, before));
                let renewed = renewal.join().expect("no panic");
                assert_eq!(
                    renewed.is_ok(),
                    observed,
                    "the wheel has ended it otherwise"
                );
            });
        });
        let next = Request::plain(PlainRequest { owner: 2, ..plain });
        let Ok(Entered::Waiting(waiter)) = engine.queues().enter(&next, observed) else {
            assert!(!observed, "it was renewed");
            continue;
        };
        for _ in 0..50 {
            clock.advance(MS);
            engine.expiry().advance();
        }
        assert!(waiter.take().is_some(), "40 ticks past the deadline");
        assert_eq!(
            engine.threads.totals().leases,
            0,
            "40 ticks past its deadline"
        );
    }
}

fn narrow(clock: &ManualClock, max_leases: Option<usize>) -> Arc<Engine<Narrow>> {
    let time = Timeline::new(
        Arc::new(clock.clone()),
        1_000_000,
        Duration::from_nanos(1),
        Duration::from_millis(500),
    );
    Engine::new(Options {
        max_leases,
        ..Options::plain(time, 64)
    })
    .expect("memory")
}

/// I9: a key that is under a lock-delay takes two cells and a queue, so it counts within the limit
/// on leases. Otherwise the memory would grow with the number of keys that were ever used.
#[test]
fn keys_under_a_lock_delay_are_within_the_limit() {
    let clock = ManualClock::new();
    let engine = narrow(&clock, Some(10));
    let mut memory = [0; 2];
    for key in 0..20_000_u128 {
        let mut request = Request::plain(PlainRequest {
            key: Key::from_raw(key),
            owner: 1,
            ttl: MS,
            at_least: 0,
        });
        request.options.lock_delay = Duration::from_secs(3600);
        let _ = engine.queues().enter_now(&request);
        clock.advance(MS);
        engine.expiry().advance();
        assert_eq!(engine.threads.totals().leases, 0);
        memory[usize::from(key > 100)] = engine.memory();
    }
    let plain = PlainRequest {
        key: Key::from_raw(1 << 64),
        owner: 1,
        ttl: MS,
        at_least: 0,
    };
    let full = engine.queues().enter_now(&Request::plain(plain)).map(drop);
    assert!(full.is_err(), "ten keys are kept free");
    assert!(memory[1] < 4 * memory[0], "{memory:?} bytes");
    clock.advance(Duration::from_secs(3700));
    engine.expiry().advance();
    for key in 0..10 {
        let key = Key::from_raw(key);
        let granted = engine
            .queues()
            .enter_now(&Request::plain(PlainRequest { key, ..plain }));
        assert!(granted.is_ok(), "{key}: {granted:?}");
    }
}

/// A session takes a cell. When there are none, it is refused. (With the standard layout that is
/// after 16,777,216.)
#[test]
fn one_session_too_many_is_refused() {
    let clock = ManualClock::new();
    let engine = narrow(&clock, Some(10));
    let sessions: Vec<_> = (0..70_000)
        .map(|_| engine.sessions().open(crate::OwnerId(1), 100 * MS, false))
        .collect();
    assert!(sessions.iter().any(Result::is_err));
}

/// A lease that is watched takes a mark. If there is no cell for it, the watcher is notified of
/// that.
#[test]
fn all_leases_of_a_full_table_can_be_watched() {
    let clock = ManualClock::new();
    let engine = narrow(&clock, None);
    let mut signals = vec![];
    for key in 0.. {
        let plain = PlainRequest {
            key: Key::from_raw(key),
            owner: 1,
            ttl: 500 * MS,
            at_least: 0,
        };
        let Ok(granted) = engine.queues().enter_now(&Request::plain(plain)) else {
            break;
        };
        signals.push((engine.name(plain.key, granted.token), granted.deadline));
    }
    let mut unwatched = 0;
    for (name, deadline) in &signals {
        let signal = crate::Lost::new(engine.queues().signal(name, *deadline));
        unwatched += usize::from(signal.now() == Some(crate::Loss::Unwatched));
    }
    assert!(
        unwatched > signals.len() / 2,
        "{unwatched} of {}",
        signals.len()
    );
}

/// Takes plain leases until the table is full, and returns their number.
fn fill(engine: &Arc<Engine<Narrow>>) -> u64 {
    let mut leases = 0;
    while engine
        .queues()
        .enter_now(&Request::plain(plain(leases, 500)))
        .is_ok()
    {
        leases += 1;
    }
    leases
}

fn plain(key: u64, ttl: u32) -> PlainRequest {
    PlainRequest {
        key: Key::from_raw(u128::from(key)),
        owner: 1,
        ttl: ttl * MS,
        at_least: 0,
    }
}

/// If there is no memory for a mark, no caller can wait, and no owner can enter its plain lease
/// again. Both are refused.
#[test]
fn a_full_table_refuses_a_request_that_needs_a_mark() {
    let clock = ManualClock::new();
    let engine = narrow(&clock, None);
    assert!(fill(&engine) > 0);
    let mut request = Request::plain(PlainRequest {
        owner: 2,
        ..plain(0, 500)
    });
    let waits = engine.queues().enter(&request, true);
    let full = |denied| matches!(denied, Denied::Other(AcquireError::CapacityExceeded { .. }));
    assert!(waits.is_err_and(full));
    request.reentrant = true;
    request.plain.owner = 1;
    let again = engine.queues().enter(&request, false);
    assert!(again.is_err_and(|denied| matches!(denied, Denied::Held { owner: 1, .. })));
}

/// A lease must not be granted if the wheel could not end it.
#[test]
fn a_full_table_ends_in_time_each_lease_that_it_grants() {
    let clock = ManualClock::new();
    let engine = narrow(&clock, None);
    let session = engine.sessions().open(crate::OwnerId(1), 500 * MS, false);
    let session = session.expect("there is room");
    let leases = fill(&engine);
    // The session has a timer already. Its lease needs only a mark, so one free cell is enough.
    engine.leases().revoke(Key::from_raw(50), engine.time.now());
    let mut request = Request::plain(plain(leases + 50, 100));
    request.session = Some(Arc::clone(&session));
    assert!(engine.queues().enter_now(&request).is_ok());
    let mut granted = 0;
    for key in 0..20 {
        // One more free cell each time.
        engine
            .leases()
            .revoke(Key::from_raw(u128::from(key)), engine.time.now());
        let mut request = Request::plain(plain(leases + key, 100));
        request.mode = Mode::Shared;
        granted += i64::from(engine.queues().enter_now(&request).is_ok());
        request.plain.key = Key::from_raw(u128::from(leases + 100 + key));
        request.session = Some(Arc::clone(&session));
        request.options.lock_delay = 100 * MS;
        granted += i64::from(engine.queues().enter_now(&request).is_ok());
    }
    assert!(granted > 0);
    for _ in 0..700 {
        clock.advance(MS);
        engine.expiry().advance();
    }
    assert_eq!(engine.threads.totals().leases, 0);
    let queues = engine.queues.stripes();
    let left: usize = queues.map(|stripe| stripe.lock().queues.len()).sum();
    assert_eq!(left, 0, "queues that are never served");
}

/// Leases that are over but not swept yet do not block new ones.
#[test]
fn a_table_that_is_full_of_expired_leases_grants() {
    let clock = ManualClock::new();
    let engine = narrow(&clock, None);
    let leases = fill(&engine);
    clock.advance(500 * MS);
    let plain = plain(leases, 500);
    assert!(engine.grant_in_mode(plain, crate::Mode::Exclusive).is_ok());
    assert_eq!(engine.threads.totals().leases, 1);
}

/// A thread may die before it has left the queue. The next waiter gets the key all the same.
#[test]
fn an_abandoned_waiter_is_passed_over() {
    let clock = ManualClock::new();
    let engine = engine(&clock);
    let held = engine
        .queues()
        .enter_now(&Request::plain(plain(1, 500)))
        .expect("free");
    let wait = |owner| {
        let request = Request::plain(PlainRequest {
            owner,
            ..plain(1, 500)
        });
        match engine.queues().enter(&request, true) {
            Ok(Entered::Waiting(waiter)) => waiter,
            other => panic!("{other:?}"),
        }
    };
    drop(wait(2));
    let next = wait(3);
    drop(wait(4));
    let name = engine.name(Key::from_raw(1), held.token);
    let released = engine.leases().release_by_key(&name, engine.time.now());
    assert_eq!(released, Ok(()));
    assert!(matches!(next.take(), Some(Ok(_))));
    drop(next);
    assert!(
        !engine
            .leases()
            .revoke(Key::from_raw(1), engine.time.now())
            .is_empty()
    );
    assert_eq!(
        (engine.queues().waiting(), engine.threads.totals().leases),
        (0, 0)
    );
}

/// A lease that is entered again and again and never left must not become free because the count of
/// its entries overflows.
#[test]
fn entries_of_a_lease_are_counted_to_the_end_and_no_further() {
    let clock = ManualClock::new();
    let engine = engine(&clock);
    let mut request = Request::plain(plain(1, 500));
    request.reentrant = true;
    request.mode = Mode::Shared;
    engine.queues().enter_now(&request).expect("free");
    // Only a queue counts entries.
    engine.queues().enter_now(&request).expect("it is its own");
    for stripe in engine.queues.stripes() {
        for queue in stripe.lock().queues.values_mut() {
            let first = queue.holders.iter().next();
            let token = first.expect("it holds the lease").token;
            let holder = queue.holders.remove(token).expect("it is there");
            let mut entry = *holder.entries().next().expect("it has one");
            entry.times = u32::MAX - 1;
            let many = Holder::new(token, holder.owner, holder.granted, entry);
            queue.holders.insert(many);
        }
    }
    assert!(engine.queues().enter_now(&request).is_ok());
    for _ in 0..2 {
        let full = engine.queues().enter_now(&request);
        assert!(matches!(
            full,
            Err(Denied::Other(AcquireError::CapacityExceeded {
                capacity: 4_294_967_295
            }))
        ));
    }
}

/// A grant is counted after it is published. So counts of zero do not prove that no lease is held.
#[test]
fn a_lease_that_is_not_counted_yet_keeps_the_authority() {
    let clock = ManualClock::new();
    let engine = engine(&clock);
    engine
        .queues()
        .enter_now(&Request::plain(plain(1, 500)))
        .expect("free");
    assert!(!engine.authority().is_idle(), "it may grant");
    assert!(engine.authority().close_to_grants());
    engine.with(engine.time.now(), |thread| thread.counters.add_end());
    assert_eq!(engine.threads.totals().leases, 0);
    assert!(!engine.authority().is_idle(), "the lease is held");
    engine.with(engine.time.now(), |thread| thread.counters.add_grant());
    assert!(!engine.authority().is_idle());
    clock.advance(500 * MS);
    assert!(engine.authority().is_idle());
}

/// A session may be closed just after an acquisition has found it alive. Then the acquisition gets
/// no lease, and leaves nothing behind.
#[test]
fn a_session_that_closes_during_a_grant_leaves_no_lease() {
    let clock = ManualClock::new();
    let engine = engine(&clock);
    let session = engine.sessions().open(crate::OwnerId(1), 500 * MS, false);
    let session = session.expect("there is room");
    let mut request = Request::plain(plain(1, 500));
    request.session = Some(Arc::clone(&session));
    let held = engine.queues().enter_now(&request).expect("free");
    let name = engine.name(Key::from_raw(1), held.token);
    engine
        .leases()
        .release_by_key(&name, engine.time.now())
        .expect("held");
    // Another thread has closed the session halfway.
    session.book.lock().closed = true;
    let before = engine.cells();
    for key in 1..2_000 {
        request.plain = plain(key, 500);
        request.mode = [Mode::Exclusive, Mode::Shared][key as usize % 2];
        let refused = engine.queues().enter_now(&request);
        assert!(
            matches!(refused, Err(Denied::Other(AcquireError::SessionOver))),
            "{refused:?}"
        );
    }
    let more = engine.cells() - before;
    assert!(more < 500, "{more} cells for what was refused");
    assert_eq!(engine.threads.totals().leases, 0);
    let next = engine.queues().enter_now(&Request::plain(plain(1, 500)));
    assert!(next.expect("it is free").token > held.token);
}

/// The leases of a closed session are over for `iter` and for checkpoints too, even before they are
/// taken out of the queues.
#[test]
fn a_walk_passes_over_leases_of_a_session_that_is_over() {
    let clock = ManualClock::new();
    let engine = engine(&clock);
    let session = engine.sessions().open(crate::OwnerId(1), 500 * MS, false);
    let session = session.expect("there is room");
    let mut request = Request::plain(plain(1, 500));
    request.session = Some(Arc::clone(&session));
    engine.queues().enter_now(&request).expect("free");
    let bits = engine.scan().class_bits();
    let walked = || (0..1 << bits).map(|class| engine.scan().collect(class, bits).len());
    let walked = || walked().sum::<usize>();
    assert_eq!(walked(), 1);
    assert!(session.close());
    assert_eq!(walked(), 0);
    assert!(save(&engine).leases.is_empty());
}

/// A session's timer may be set while a thread with a clock that is ahead finds the session over.
/// The timer must fire all the same.
#[test]
fn a_timer_that_is_set_as_its_session_ends_fires() {
    let clock = ManualClock::new();
    clock.advance(100 * MS);
    let engine = engine(&clock);
    // Like the session of an `acquire_all`, with a time that begins now.
    let session = engine.sessions().open(crate::OwnerId(1), 50 * MS, true);
    let session = session.expect("there is room");
    let mut request = Request::plain(plain(1, 50));
    request.session = Some(Arc::clone(&session));
    engine.queues().enter_now(&request).expect("free");
    let now = engine.time.now();
    let deadline = engine.time.deadline(now, 50 * MS).expect("in range");
    assert!(session.set_deadline(engine.time.tick_of(now), deadline));
    assert!(session.is_over(deadline));
    engine.sessions().set_timer(&session);
    clock.advance(51 * MS);
    engine.expiry().advance();
    assert_eq!(engine.threads.totals().leases, 0);
    assert!(engine.sessions.is_empty());
}

/// A session may be closed while it opens, before it has its timer. The timer is given back when
/// the session is dropped.
#[test]
fn a_timer_of_a_session_that_was_closed_as_it_opened_is_given_back() {
    let clock = ManualClock::new();
    let engine = engine(&clock);
    let session = engine.sessions().open(crate::OwnerId(1), 50 * MS, false);
    let session = session.expect("there is room");
    let timer = session.book.lock().timer.take();
    engine.sessions().close(&session);
    assert!(engine.sessions.is_empty());
    let added = session.book.lock().add_lease(Key::from_raw(1), 1, 0);
    assert!(!added, "it is over");
    session.book.lock().timer = timer;
    engine.sessions().close(&session);
    assert_eq!(session.book.lock().timer, None);
}

/// A downgrade needs no memory. An upgrade that has to wait does: without, the lease stays as it
/// is.
#[test]
fn a_full_table_downgrades_and_refuses_to_wait() {
    let clock = ManualClock::new();
    let engine = narrow(&clock, None);
    let held = engine
        .queues()
        .enter_now(&Request::plain(plain(0, 500)))
        .expect("free");
    let share = || {
        engine
            .queues()
            .enter_now(&Request::in_mode(plain(1, 500), Mode::Shared))
    };
    let [shared, _other] = [(); 2].map(|()| share().expect("shared"));
    // The first leases took the cells that marks and timers would need.
    for key in 2.. {
        if engine
            .queues()
            .enter_now(&Request::plain(plain(key, 500)))
            .is_err()
        {
            break;
        }
    }
    let name = engine.name(Key::from_raw(0), held.token);
    assert!(engine.leases().weaken(&name, Mode::Shared).is_ok());
    let mut upgrade = Request::plain(plain(1, 500));
    upgrade.upgrade = Some(shared.token);
    let refused = engine.queues().enter_upgrade(&upgrade);
    assert!(
        matches!(refused, Err(AcquireError::CapacityExceeded { .. })),
        "{refused:?}"
    );
    for (key, token) in [(0, held.token), (1, shared.token)] {
        let name = engine.name(Key::from_raw(key), token);
        let seen = engine.leases().validate(&name, engine.time.now());
        assert!(seen.is_ok_and(|seen| seen.mode == Mode::Shared));
    }
    clock.advance(500 * MS);
    let over = engine.leases().weaken(&name, Mode::Shared);
    assert_eq!(over, Err(RenewalFailure::Ended(Ended::Expired)));
}

/// I4: if a query leaves out a lease, a thread that read the clock before must not be able to renew
/// it.
#[test]
fn a_lease_that_a_view_of_all_keys_lacks_is_over() {
    let clock = ManualClock::new();
    let engine = engine(&clock);
    let views: [fn(&Engine<Wide>) -> bool; 3] = [
        |engine| save(engine).leases.is_empty(),
        |engine| {
            (0..1 << engine.scan().class_bits()).all(|class| {
                engine
                    .scan()
                    .collect(class, engine.scan().class_bits())
                    .is_empty()
            })
        },
        |engine| {
            engine
                .scan()
                .snapshot()
                .iter()
                .all(|key| key.holders.is_empty())
        },
    ];
    for (key, is_empty) in (0..).zip(views) {
        let held = engine
            .queues()
            .enter_now(&Request::plain(plain(key, 10)))
            .expect("free");
        let next = Request::plain(PlainRequest {
            owner: 2,
            ..plain(key, 10)
        });
        // With a queue, a key is scanned another way.
        let _waiter = (key == 2).then(|| engine.queues().enter(&next, true));
        let before = engine.time.now();
        clock.advance(10 * MS);
        assert!(is_empty(&engine), "{key}");
        let name = engine.name(Key::from_raw(u128::from(key)), held.token);
        assert!(
            engine.leases().renew_by_key(&name, 100, before).is_err(),
            "{key}"
        );
    }
}

/// A session is found over by a thread with a clock that is ahead of this one's. That does not
/// shorten the lock-delay.
#[test]
fn a_lock_delay_begins_at_the_deadline_of_the_session() {
    let clock = ManualClock::new();
    let engine = engine(&clock);
    let session = engine.sessions().open(crate::OwnerId(1), 50 * MS, false);
    let session = session.expect("there is room");
    let mut request = Request::plain(plain(1, 50));
    request.session = Some(Arc::clone(&session));
    request.options.lock_delay = 10 * MS;
    engine.queues().enter_now(&request).expect("free");
    clock.advance(49 * MS);
    assert!(session.is_over(session.deadline()));
    let next = Request::plain(plain(1, 50));
    assert!(matches!(
        engine.queues().enter_now(&next),
        Err(Denied::Delayed {
            remaining: 11_000_000
        })
    ));
}

/// The manager may close for a moment, while a block of tokens that does not follow the last one
/// comes into use.
#[test]
fn an_acquisition_that_comes_while_the_manager_is_closed_enters_its_owners_lease_afterwards() {
    for (detects, shared) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut tokens = Memory::new();
        let builder = LockManager::builder()
            .clock(ManualClock::new())
            .driver(false);
        let builder = builder.reservation(tokens.clone());
        let builder = if detects {
            builder.deadlock_detection(8)
        } else {
            builder
        };
        let locks = builder.build().expect("a block");
        let ttl = Duration::from_secs(10);
        let outer = locks.acquire("a", 1, ttl);
        let outer = if shared { outer.shared() } else { outer };
        let outer = outer.try_now().expect("free");
        assert!(locks.engine().authority().close_to_grants());
        let again = locks.acquire("a", 1, ttl).reentrant();
        let mut again = Box::pin(if shared { again.shared() } else { again });
        let mut context = Context::from_waker(Waker::noop());
        assert!(again.as_mut().poll(&mut context).is_pending());
        let block = tokens.reserve(NonZeroU64::new(100).unwrap()).unwrap();
        assert!(locks.engine().authority().open_to_grants(block, u64::MAX));
        locks.engine().authority().serve_waiters();
        let Poll::Ready(Ok(inner)) = again.as_mut().poll(&mut context) else {
            panic!("it waits for its own owner's lease: {detects}, {shared}");
        };
        assert!(outer.is_live() && inner.is_live());
        // A shared lease may coexist with the other one as well.
        assert!(shared || inner.token() == outer.token());
    }
}
