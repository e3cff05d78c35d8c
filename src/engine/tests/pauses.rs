//! Calls that are descheduled just after a reading of the clock, for longer than a TTL.

use std::fmt;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use crate::queue::PlainRequest;
use crate::types::{OwnerId, Tick, Token};
use crate::{
    AcquireError, Builder, Clock, FencingToken, Lease, LockManager, ManualClock, Mode, Session,
    Timestamp,
};

const KEY: u64 = 1;
const TTL: Duration = Duration::from_millis(10);

/// The number of readings before a pause, and the code that runs during it.
type Pause = (usize, Box<dyn FnOnce() + Send>);

/// A manual clock that pauses one reader, and then returns what it read before the pause.
#[derive(Clone, Default)]
struct Pausing {
    time: ManualClock,
    pause: Arc<Mutex<Option<Pause>>>,
}

impl Pausing {
    fn manager(&self) -> Builder {
        LockManager::builder().clock(self.clone()).driver(false)
    }

    /// Runs `meanwhile` within the reading that follows this many others.
    fn pause(&self, readings: usize, meanwhile: impl FnOnce() + Send + 'static) {
        *self.pause.lock().unwrap() = Some((readings, Box::new(meanwhile)));
    }

    fn cancel(&self) {
        let pause = self.pause.lock().unwrap().take();
        drop(pause);
    }
}

impl fmt::Debug for Pausing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.time.fmt(f)
    }
}

impl Clock for Pausing {
    fn now(&self) -> Timestamp {
        let now = self.time.now();
        let mut pause = self.pause.lock().unwrap();
        match pause.take() {
            Some((0, meanwhile)) => {
                drop(pause);
                meanwhile();
            }
            later => *pause = later.map(|(readings, meanwhile)| (readings - 1, meanwhile)),
        }
        now
    }

    fn is_real_time(&self) -> bool {
        false
    }
}

/// One run of a call, with a pause at one of its readings.
struct Run {
    locks: LockManager,
    clock: Pausing,
    reading: usize,
}

impl Run {
    /// During the pause a TTL passes. Then another owner acquires and releases the key, unless the
    /// call has published its grant by then. Returns the answer of the call, and the other owner's
    /// token.
    fn paused<R>(&self, call: impl FnOnce() -> R) -> (R, Option<FencingToken>) {
        let (locks, time) = (self.locks.clone(), self.clock.time.clone());
        let (granted, token) = std::sync::mpsc::channel();
        let meanwhile = move || {
            time.advance(TTL);
            if !is_published(&locks) {
                granted.send(come_and_go(&locks, time.now())).unwrap();
            }
        };
        let on_another_thread = || thread::spawn(meanwhile).join().expect("no panic");
        self.clock.pause(self.reading, on_another_thread);
        let answer = call();
        self.clock.cancel();
        (answer, token.try_recv().ok())
    }
}

/// Acquires and releases the key for another owner, and returns its token. It must not read the
/// manager's clock: the manager would take the paused reading for a step back, and correct it.
fn come_and_go(locks: &LockManager, now: Timestamp) -> FencingToken {
    let (engine, key, now) = (locks.engine(), locks.key(KEY), now.as_nanos());
    let plain = PlainRequest {
        key,
        owner: OwnerId(2),
        ttl: TTL,
        at_least: Token::NONE,
    };
    let deadline = engine
        .time
        .deadline(Timestamp::from_nanos(now), TTL)
        .expect("in range");
    let ask = plain.ask(engine.table.hash(key), deadline, Mode::Exclusive);
    let is_counted = engine.capacity.is_limited() && engine.capacity.reserve();
    let granted = engine.with(Timestamp::from_nanos(now), |thread| {
        thread.reserved += i64::from(is_counted);
        engine.grant_and_schedule(thread, &ask)
    });
    let token = granted.expect("free").token;
    let released = engine
        .leases()
        .release_by_key(&engine.name(key, token), Timestamp::from_nanos(now));
    assert_eq!(released, Ok(()));
    FencingToken::granted(token)
}

/// Whether the table has a cell of the key. Takes no lock that the paused call may hold.
fn is_published(locks: &LockManager) -> bool {
    let (engine, key) = (locks.engine(), locks.key(KEY));
    let (table, hash) = (&engine.table, engine.table.hash(key));
    engine.with(Timestamp::ZERO, |thread| {
        table.has_mark(thread, key, hash)
            || table.session_lease(thread, key, hash).is_some()
            || table.find(thread, key, hash).is_ok()
    })
}

/// Runs `test` with a pause at each reading of its call in turn, and at last without one. It
/// returns whether another owner has had the key. No run may leave anything behind.
fn at_each_reading(test: impl Fn(&Run) -> bool) {
    for is_limited in [false, true] {
        let mut overtaken = false;
        for reading in 0.. {
            let clock = Pausing::default();
            let mut builder = clock.manager();
            if is_limited {
                builder = builder.max_keys(2);
            }
            let locks = builder.build().expect("in order");
            let run = Run {
                locks,
                clock,
                reading,
            };
            overtaken |= test(&run);
            let was_paused = run.clock.time.now() > Timestamp::ZERO;
            run.clock.time.advance(3 * TTL);
            run.locks.advance();
            assert_eq!((run.locks.len(), run.locks.waiting()), (0, 0));
            assert!(!is_published(&run.locks), "at reading {reading}");
            let both = run.locks.try_acquire_many([KEY, KEY + 1], 3, TTL);
            assert!(both.iter().all(Result::is_ok), "at reading {reading}");
            if !was_paused {
                break;
            }
        }
        assert!(overtaken, "no pause came before the grant");
    }
}

type Ask = for<'m> fn(&Session<'m>) -> Result<Lease<'m>, AcquireError>;

fn assert_no_grant_after_the_deadline(ask: Ask) {
    at_each_reading(|run| {
        let session = run.locks.session(1, TTL).expect("in range");
        let (answer, other) = run.paused(|| ask(&session));
        match answer {
            Ok(lease) => {
                assert_eq!(other, None, "{lease:?}, at reading {}", run.reading);
                assert_eq!(lease.is_live(), session.is_live());
            }
            Err(error) => {
                assert_eq!(error, AcquireError::SessionOver);
                assert!(!session.is_live() && session.is_empty());
            }
        }
        other.is_some()
    });
}

/// I4: another owner has had the key after the session's deadline, so a later grant can't be the
/// session's.
#[test]
fn the_table_grants_nothing_to_a_session_that_ends_during_the_call() {
    assert_no_grant_after_the_deadline(|session| session.try_acquire(KEY));
    assert_no_grant_after_the_deadline(|session| session.acquire(KEY).shared().try_now());
    assert_no_grant_after_the_deadline(|session| session.acquire(KEY).reentrant().try_now());
    assert_no_grant_after_the_deadline(|session| session.acquire(KEY).wait());
}

/// I4: the same for leases that begin in the key's queue.
#[test]
fn a_queue_grants_nothing_to_a_session_that_ends_during_the_call() {
    assert_no_grant_after_the_deadline(|session| session.acquire(KEY).lock_delay(TTL).try_now());
    assert_no_grant_after_the_deadline(|session| session.acquire(KEY).permit(2).try_now());
    assert_no_grant_after_the_deadline(|session| session.acquire(KEY).min_hold(TTL).wait());
}

/// I4: the transaction's first lock was over when the other owner had the second key.
#[test]
fn a_transaction_that_loses_a_lock_during_the_call_gets_no_other() {
    for mode in [Mode::Exclusive, Mode::Shared, Mode::Permit { of: 2 }] {
        at_each_reading(|run| {
            let mut transaction = run.locks.transaction(1, TTL);
            transaction.try_lock(KEY + 1, mode).expect("free");
            let (answer, other) = run.paused(|| transaction.try_lock(KEY, mode));
            assert!(answer.is_err() || other.is_none(), "{answer:?}, {other:?}");
            other.is_some()
        });
    }
}

/// I4: a plain lease has no session to check. Its TTL counts from the reading, so it is over for
/// every operation.
#[test]
fn a_plain_lease_whose_ttl_passes_during_the_call_is_never_live() {
    at_each_reading(|run| {
        let (answer, other) = run.paused(|| run.locks.try_acquire(KEY, 1, TTL));
        let lease = answer.expect("free");
        assert!(other < Some(lease.token()), "I2");
        let is_in_time = run.clock.time.now() < lease.deadline();
        assert_eq!(lease.is_live(), is_in_time);
        assert_eq!(lease.renew(TTL).is_ok(), is_in_time);
        other.is_some()
    });
}

/// I4: the keep-alive has read the clock in time, but another caller has since seen that the lease
/// is over.
#[test]
fn a_late_keep_alive_revives_no_lease_that_a_query_has_left_out() {
    let queries: [fn(&LockManager) -> bool; 4] = [
        |locks| locks.holder(KEY).unwrap().is_none(),
        |locks| locks.snapshot().is_empty(),
        |locks| locks.checkpoint().leases().next().is_none(),
        |locks| locks.iter().next().is_none(),
    ];
    for (number, finds_nothing) in queries.into_iter().enumerate() {
        let clock = Pausing::default();
        let locks = clock.manager().build().expect("in order");
        let session = locks.session(1, TTL).expect("in range");
        let lease = session.try_acquire(KEY).expect("free");
        let deadline = session.core().deadline();
        clock.time.advance(TTL);
        assert!(finds_nothing(&locks), "query {number}");
        let late = session
            .core()
            .keep_alive(deadline - 1, Tick(2 * deadline.0));
        assert_eq!(late, None, "query {number}");
        assert!(!lease.is_live());
    }
}

/// I5: more than a TTL passes at each reading of the iterator, and the holder renews in time.
#[test]
fn a_slow_iterator_lists_a_lease_that_is_renewed_meanwhile() {
    fn renew_at_each_reading(clock: Pausing, lease: Lease<'static>) {
        clock.clone().pause(0, move || {
            for _ in 0..3 {
                clock.time.advance(TTL / 2);
                lease.renew(TTL).expect("in time");
            }
            renew_at_each_reading(clock, lease);
        });
    }
    let clock = Pausing::default();
    let locks = clock.manager().build().expect("in order");
    let lease = locks.try_acquire(KEY, 1, TTL).expect("free").into_owned();
    let token = lease.token();
    renew_at_each_reading(clock.clone(), lease);
    let listed: Vec<_> = locks.iter().map(|holder| holder.token).collect();
    clock.cancel();
    assert_eq!(listed, [token]);
}
