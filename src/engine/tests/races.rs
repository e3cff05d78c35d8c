//! Races between the steps of an operation, and tables that are full.

use std::future::Future;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use crate::engine::checkpoint::save;
use crate::engine::ticks::Timeline;
use crate::engine::{Denied, Engine, EngineOptions};
use crate::error::AcquireError;
use crate::queue::{AcquireRequest, EnterResult, PlainRequest, QueuedLease, SessionCore};
use crate::reservation::{Memory, Reservation};
use crate::table::{GrantId, Layout, LeaseMiss, Narrow, RenewalFailure, Wide};
use crate::types::{Mode, Nanos, OwnerId, Tick, Timestamp, Token};
use crate::{Key, LockManager, ManualClock};

const MS: Duration = Duration::from_millis(1);

fn engine_of<L: Layout>(
    max_ttl: Duration,
    max_leases: Option<usize>,
) -> (ManualClock, Arc<Engine<L>>) {
    let (clock, min_ttl) = (ManualClock::new(), Duration::from_nanos(1));
    let time = Timeline::new(Arc::new(clock.clone()), Nanos(1_000_000), min_ttl, max_ttl);
    let options = EngineOptions {
        max_leases,
        ..EngineOptions::plain(time, 64)
    };
    (clock, Engine::new(options).expect("memory"))
}

fn wide() -> (ManualClock, Arc<Engine<Wide>>) {
    engine_of(Duration::from_secs(1000), None)
}

fn narrow(max_leases: Option<usize>) -> (ManualClock, Arc<Engine<Narrow>>) {
    engine_of(500 * MS, max_leases)
}

/// A request for a plain lease of `ttl` milliseconds.
fn request(key: u128, owner: u64, ttl: u32) -> AcquireRequest {
    AcquireRequest::plain(PlainRequest {
        key: Key::from_raw(key),
        owner: OwnerId(owner),
        ttl: ttl * MS,
        at_least: Token::NONE,
    })
}

/// A plain lease of owner 1, if it is granted at once.
fn grant<L: Layout>(engine: &Arc<Engine<L>>, key: u128, ttl: u32) -> Result<GrantId, Denied> {
    let granted = engine.requests().enter_now(&request(key, 1, ttl))?;
    Ok(engine.name(Key::from_raw(key), granted.token))
}

/// Takes plain leases from the key `first` on until the table is full. Returns the refused key.
fn fill(engine: &Arc<Engine<Narrow>>, first: u128) -> u128 {
    let refused = (first..u128::MAX).find(|&key| grant(engine, key, 500).is_err());
    refused.expect("the table is full at some point")
}

/// Opens a session of owner 1, and returns it with a request for the key 1 in it.
fn in_session<L: Layout>(engine: &Arc<Engine<L>>, ttl: u32) -> (Arc<SessionCore>, AcquireRequest) {
    let session = engine.sessions().open(crate::OwnerId(1), ttl * MS, false);
    let (session, mut request) = (session.expect("a cell"), request(1, 1, ttl));
    request.session = Some(Arc::clone(&session));
    (session, request)
}

/// The number of leases that a scan of all classes finds.
fn scanned(engine: &Engine<Wide>) -> usize {
    let bits = engine.scan().class_bits();
    let classes = (0..1 << bits).map(|class| engine.scan().collect(class, bits));
    classes.map(|leases| leases.len()).sum()
}

/// While the engine is observed, the wheel does not end an expired lease itself. It leaves that to
/// the thread that takes the queue's lock, and no longer watches the lease. A renewal that has read
/// the clock before may take that lock first, and then it succeeds (I5). If the lease were not
/// registered with the wheel again, it would never end, and its waiter would never get the key.
#[test]
fn a_lease_that_is_renewed_after_the_wheels_visit_still_expires() {
    for observed in [false, true] {
        let (clock, engine) = wide();
        let _stream = observed.then(|| engine.subscribe(10));
        let name = grant(&engine, 1, 10).expect("free");
        let before = engine.time.now();
        clock.advance(10 * MS);
        engine.with(engine.time.now(), |thread| {
            engine.expiry().turn(thread);
            // The deferred work has not run yet. The other thread has read the clock before the
            // deadline.
            std::thread::scope(|scope| {
                let renewal = scope.spawn(|| engine.leases().renew_by_key(&name, Tick(20), before));
                let renewed = renewal.join().expect("no panic");
                assert_eq!(renewed.is_ok(), observed, "else the wheel has ended it");
            });
        });
        let Ok(EnterResult::Waiting(waiter)) =
            engine.requests().enter(&request(1, 2, 10), observed)
        else {
            assert!(!observed, "it was renewed");
            continue;
        };
        for _ in 0..50 {
            clock.advance(MS);
            engine.expiry().advance();
        }
        assert!(waiter.take().is_some(), "40 ticks past the deadline");
        assert_eq!(engine.threads.totals().leases, 0, "past its deadline");
    }
}

/// I5: its queue needs a cell for a timer, long after the grant.
#[test]
fn a_deferred_lease_is_renewed_in_a_table_that_has_become_full() {
    let (clock, engine) = narrow(None);
    let mut renewed = request(0, 1, 12);
    renewed.options.max_hold = Some(400 * MS);
    let granted = engine.requests().enter_now(&renewed).expect("free");
    assert!(granted.handle.is_in_session(), "it is deferred");
    fill(&engine, 1);
    let leases = engine.threads.totals().leases;
    for _ in 0..30 {
        clock.advance(MS);
        engine.expiry().advance();
    }
    let name = engine.name(Key::from_raw(0), granted.token);
    assert!(engine.leases().validate(&name, engine.time.now()).is_ok());
    assert_eq!(engine.threads.totals().leases, leases);
}

/// I9: a key that is under a lock-delay takes two cells and a queue, so it counts within the limit
/// on leases. Otherwise the memory would grow with the number of keys that were ever used.
#[test]
fn keys_under_a_lock_delay_are_within_the_limit() {
    let (clock, engine) = narrow(Some(10));
    let mut memory = [0; 2];
    for key in 0..20_000_u128 {
        let mut request = request(key, 1, 1);
        request.options.lock_delay = Duration::from_secs(3600);
        let _ = engine.requests().enter_now(&request);
        clock.advance(MS);
        engine.expiry().advance();
        assert_eq!(engine.threads.totals().leases, 0);
        memory[usize::from(key > 100)] = engine.memory();
    }
    let full = grant(&engine, 1 << 64, 1);
    assert!(full.is_err(), "ten keys are under a lock-delay");
    assert!(memory[1] < 4 * memory[0], "{memory:?} bytes");
    clock.advance(Duration::from_secs(3700));
    engine.expiry().advance();
    for key in 0..10 {
        let granted = grant(&engine, key, 1);
        assert!(granted.is_ok(), "{key}: {granted:?}");
    }
}

/// A session takes a cell. When there are none, it is refused. (With the standard layout that is
/// after 16,777,216.)
#[test]
fn one_session_too_many_is_refused() {
    let (_, engine) = narrow(Some(10));
    let sessions: Vec<_> = (0..70_000)
        .map(|_| engine.sessions().open(crate::OwnerId(1), 100 * MS, false))
        .collect();
    assert!(sessions.iter().any(Result::is_err));
}

/// A lease that is watched takes a mark. If there is no cell for it, the watcher is notified of
/// that.
#[test]
fn all_leases_of_a_full_table_can_be_watched() {
    let (_, engine) = narrow(None);
    let mut signals = vec![];
    for key in 0.. {
        let Ok(granted) = engine.requests().enter_now(&request(key, 1, 500)) else {
            break;
        };
        signals.push((
            engine.name(Key::from_raw(key), granted.token),
            granted.deadline,
        ));
    }
    let mut unwatched = 0;
    for (name, deadline) in &signals {
        let signal = crate::Lost::new(engine.queues().signal(name, *deadline));
        unwatched += usize::from(signal.now() == Some(crate::Loss::Unwatched));
    }
    let all = signals.len();
    assert!(unwatched > all / 2, "{unwatched} of {all}");
}

/// If there is no memory for a mark, no caller can wait, and no owner can enter its plain lease
/// again. Both are refused.
#[test]
fn a_full_table_refuses_a_request_that_needs_a_mark() {
    let (_, engine) = narrow(None);
    assert!(fill(&engine, 0) > 0);
    let mut request = request(0, 2, 500);
    let waits = engine.requests().enter(&request, true);
    let full = |denied| matches!(denied, Denied::Other(AcquireError::CapacityExceeded { .. }));
    assert!(waits.is_err_and(full));
    request.reentrant = true;
    request.plain.owner = OwnerId(1);
    let again = engine.requests().enter(&request, false);
    assert!(again.is_err_and(|denied| matches!(
        denied,
        Denied::Held {
            owner: OwnerId(1),
            ..
        }
    )));
}

/// A lease must not be granted if the wheel could not end it.
#[test]
fn a_full_table_ends_in_time_each_lease_that_it_grants() {
    let (clock, engine) = narrow(None);
    let (session, _) = in_session(&engine, 500);
    let leases = fill(&engine, 0);
    // The session has a timer already. Its lease needs only a mark, so one free cell is enough.
    engine.leases().revoke(Key::from_raw(50), engine.time.now());
    let mut first = request(leases + 50, 1, 100);
    first.session = Some(Arc::clone(&session));
    assert!(engine.requests().enter_now(&first).is_ok());
    let mut granted = 0;
    for key in 0..20 {
        // One more free cell each time.
        let now = engine.time.now();
        engine.leases().revoke(Key::from_raw(key), now);
        let mut request = request(leases + key, 1, 100);
        request.mode = Mode::Shared;
        granted += i64::from(engine.requests().enter_now(&request).is_ok());
        request.plain.key = Key::from_raw(leases + 100 + key);
        request.session = Some(Arc::clone(&session));
        request.options.lock_delay = 100 * MS;
        granted += i64::from(engine.requests().enter_now(&request).is_ok());
    }
    assert!(granted > 0);
    for _ in 0..700 {
        clock.advance(MS);
        engine.expiry().advance();
    }
    assert_eq!(engine.threads.totals().leases, 0);
    let queues = engine.queues.stripes();
    let left: usize = queues
        .map(|stripe| stripe.lock().queues.iter().count())
        .sum();
    assert_eq!(left, 0, "queues that are never served");
}

/// Leases that are over but not swept yet do not block new ones.
#[test]
fn a_table_that_is_full_of_expired_leases_grants() {
    let (clock, engine) = narrow(None);
    let leases = fill(&engine, 0);
    clock.advance(500 * MS);
    let plain = request(leases, 1, 500).plain;
    assert!(
        engine
            .grant_in_mode(plain, crate::Mode::Exclusive, |engine, plain, mode| engine
                .grants()
                .grant(plain, mode))
            .is_ok()
    );
    assert_eq!(engine.threads.totals().leases, 1);
}

/// A thread may die before it has left the queue. The next waiter gets the key all the same.
#[test]
fn an_abandoned_waiter_is_passed_over() {
    let (_, engine) = wide();
    let name = grant(&engine, 1, 500).expect("free");
    let wait = |owner| match engine.requests().enter(&request(1, owner, 500), true) {
        Ok(EnterResult::Waiting(waiter)) => waiter,
        other => panic!("{other:?}"),
    };
    drop(wait(2));
    let next = wait(3);
    drop(wait(4));
    let released = engine.leases().release_by_key(&name, engine.time.now());
    assert_eq!(released, Ok(()));
    assert!(matches!(next.take(), Some(Ok(_))));
    drop(next);
    let revoked = engine.leases().revoke(name.key, engine.time.now());
    assert!(!revoked.is_empty());
    assert_eq!(engine.queues().waiting(), 0);
    assert_eq!(engine.threads.totals().leases, 0);
}

/// A lease that is entered again and again and never left must not become free because the count of
/// its holds overflows.
#[test]
fn holds_of_a_lease_are_counted_to_the_end_and_no_further() {
    let (_, engine) = wide();
    let mut request = request(1, 1, 500);
    request.reentrant = true;
    request.mode = Mode::Shared;
    engine.requests().enter_now(&request).expect("free");
    // Only a queue counts holds.
    engine
        .requests()
        .enter_now(&request)
        .expect("it is its own");
    for stripe in engine.queues.stripes() {
        let mut stripe = stripe.lock();
        let keys: Vec<_> = stripe.queues.iter().map(|(key, _)| key).collect();
        for key in keys {
            let queue = stripe.get_open(key).expect("it is there");
            let first = queue.holders.iter().next();
            let token = first.expect("it holds the lease").token;
            let holder = queue.holders.remove(token).expect("it is there");
            let mut hold = *holder.holds().next().expect("it has one");
            hold.times = u32::MAX - 1;
            let many = QueuedLease::new(token, holder.owner, holder.granted, hold);
            queue.holders.insert(many);
        }
    }
    assert!(engine.requests().enter_now(&request).is_ok());
    for _ in 0..2 {
        let full = engine.requests().enter_now(&request);
        let capacity = 4_294_967_295;
        let expected = AcquireError::CapacityExceeded { capacity };
        assert!(matches!(full, Err(Denied::Other(error)) if error == expected));
    }
}

/// A grant is counted after it is published. So counts of zero do not prove that no lease is held.
#[test]
fn a_lease_that_is_not_counted_yet_keeps_the_authority() {
    let (clock, engine) = wide();
    grant(&engine, 1, 500).expect("free");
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
    let (_, engine) = wide();
    let (session, mut request) = in_session(&engine, 500);
    let held = engine.requests().enter_now(&request).expect("free");
    let name = engine.name(Key::from_raw(1), held.token);
    let released = engine.leases().release_by_key(&name, engine.time.now());
    assert_eq!(released, Ok(()));
    // Another thread has closed the session halfway.
    session.book.lock().closed = true;
    let before = engine.cells();
    for key in 1..2_000 {
        request.plain.key = Key::from_raw(key);
        request.mode = [Mode::Exclusive, Mode::Shared][key as usize % 2];
        let refused = engine.requests().enter_now(&request);
        assert!(
            matches!(refused, Err(Denied::Other(AcquireError::SessionOver))),
            "{refused:?}"
        );
    }
    let more = engine.cells() - before;
    assert!(more < 500, "{more} cells for what was refused");
    assert_eq!(engine.threads.totals().leases, 0);
    assert!(grant(&engine, 1, 500).expect("it is free").token > held.token);
}

/// The leases of a closed session are over for `iter` and for checkpoints too, even before they are
/// taken out of the queues.
#[test]
fn a_walk_passes_over_leases_of_a_session_that_is_over() {
    let (_, engine) = wide();
    let (session, request) = in_session(&engine, 500);
    engine.requests().enter_now(&request).expect("free");
    assert_eq!(scanned(&engine), 1);
    assert!(session.close());
    assert_eq!(scanned(&engine), 0);
    assert!(save(&engine).leases.is_empty());
}

/// A session's timer may be set while a thread with a clock that is ahead finds the session over.
/// The timer must fire all the same.
#[test]
fn a_timer_that_is_set_as_its_session_ends_fires() {
    let (clock, engine) = wide();
    clock.advance(100 * MS);
    // Like the session of an `acquire_all`, with a time that begins now.
    let session = engine.sessions().open(crate::OwnerId(1), 50 * MS, true);
    let session = session.expect("a cell");
    let mut request = request(1, 1, 50);
    request.session = Some(Arc::clone(&session));
    engine.requests().enter_now(&request).expect("free");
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
    let (_, engine) = wide();
    let (session, _) = in_session(&engine, 50);
    let timer = session.book.lock().timer.take();
    engine.sessions().close(&session);
    assert!(engine.sessions.is_empty());
    let added = session.book.lock().add_lease(Key::from_raw(1), Token(1), 0);
    assert!(!added, "it is over");
    session.book.lock().timer = timer;
    engine.sessions().close(&session);
    assert_eq!(session.book.lock().timer, None);
}

/// A downgrade needs no memory. An upgrade that has to wait does: without, the lease stays as it
/// is.
#[test]
fn a_full_table_downgrades_and_refuses_to_wait() {
    let (clock, engine) = narrow(None);
    let name = grant(&engine, 0, 500).expect("free");
    let sharing = AcquireRequest::in_mode(request(1, 1, 500).plain, Mode::Shared);
    let share = || engine.requests().enter_now(&sharing);
    let [shared, _other] = [(); 2].map(|()| share().expect("shared"));
    // The first leases took the cells that marks and timers would need.
    fill(&engine, 2);
    assert!(engine.leases().weaken(&name, Mode::Shared).is_ok());
    let mut upgrade = request(1, 1, 500);
    upgrade.upgrade = Some(shared.token);
    let refused = engine.requests().enter_upgrade(&upgrade);
    assert!(
        matches!(refused, Err(AcquireError::CapacityExceeded { .. })),
        "{refused:?}"
    );
    for (key, token) in [(0, name.token), (1, shared.token)] {
        let name = engine.name(Key::from_raw(key), token);
        let seen = engine.leases().validate(&name, engine.time.now());
        assert!(seen.is_ok_and(|seen| seen.mode == Mode::Shared));
    }
    clock.advance(500 * MS);
    let over = engine.leases().weaken(&name, Mode::Shared);
    assert_eq!(over, Err(RenewalFailure::Ended(LeaseMiss::Expired)));
}

/// I4: if a query leaves out a lease, a thread that read the clock before must not be able to renew
/// it.
#[test]
fn a_lease_that_a_view_of_all_keys_lacks_is_over() {
    let (clock, engine) = wide();
    let views: [fn(&Engine<Wide>) -> bool; 3] = [
        |engine| save(engine).leases.is_empty(),
        |engine| scanned(engine) == 0,
        |engine| {
            let keys = engine.scan().snapshot();
            keys.iter().all(|key| key.holders.is_empty())
        },
    ];
    for (key, is_empty) in (0..).zip(views) {
        let name = grant(&engine, key, 10).expect("free");
        let next = request(key, 2, 10);
        // With a queue, a key is scanned another way.
        let _waiter = (key == 2).then(|| engine.requests().enter(&next, true));
        let before = engine.time.now();
        clock.advance(10 * MS);
        assert!(is_empty(&engine), "{key}");
        let renewed = engine.leases().renew_by_key(&name, Tick(100), before);
        assert!(renewed.is_err(), "{key}");
    }
}

/// A session is found over by a thread with a clock that is ahead of this one's. That does not
/// shorten the lock-delay.
#[test]
fn a_lock_delay_begins_at_the_deadline_of_the_session() {
    let (clock, engine) = wide();
    let (session, mut request) = in_session(&engine, 50);
    request.options.lock_delay = 10 * MS;
    engine.requests().enter_now(&request).expect("free");
    clock.advance(49 * MS);
    assert!(session.is_over(session.deadline()));
    let next = grant(&engine, 1, 50);
    assert!(matches!(next, Err(Denied::Delayed { remaining }) if remaining == Nanos(11_000_000)));
}

/// The manager may close for a moment, while a block of tokens that does not follow the last one
/// comes into use.
#[test]
fn an_acquisition_that_comes_while_the_manager_is_closed_enters_its_owners_lease_afterwards() {
    for (detects, shared) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut tokens = Memory::new();
        let mut builder = LockManager::builder().clock(ManualClock::new());
        builder = builder.driver(false).reservation(tokens.clone());
        if detects {
            builder = builder.deadlock_detection(8);
        }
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
        assert!(
            locks
                .engine()
                .authority()
                .open_to_grants(block, Timestamp::MAX)
        );
        locks.engine().authority().serve_waiters();
        let Poll::Ready(Ok(inner)) = again.as_mut().poll(&mut context) else {
            panic!("it waits for its own owner's lease: {detects}, {shared}");
        };
        assert!(outer.is_live() && inner.is_live());
        // A shared lease may coexist with the other one as well.
        assert!(shared || inner.token() == outer.token());
    }
}
