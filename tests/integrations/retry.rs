//! `Retry`. The injected sleeps advance the manual clock, so no test waits.

use std::cell::RefCell;
use std::future::{Future, ready};
use std::num::NonZeroU64;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tenure::reservation::Memory;
use tenure::{AcquireError, Lease, LockManager, ManualClock, OwnerId, Retry};
use tenure_test_support::setup::{HOUR, SECOND, manual, manual_with};
use tenure_test_support::task::Task;

const MS: Duration = Duration::from_millis(1);

/// Remembers the sleeps, and moves the clock by them.
#[derive(Clone, Default)]
struct Sleeps {
    slept: Rc<RefCell<Vec<Duration>>>,
    clock: Option<ManualClock>,
}

impl Sleeps {
    fn on(clock: &ManualClock) -> Self {
        Self {
            slept: Rc::default(),
            clock: Some(clock.clone()),
        }
    }

    fn sleep(&self) -> impl Fn(Duration) + 'static {
        let this = self.clone();
        move |delay| {
            this.slept.borrow_mut().push(delay);
            if let Some(clock) = &this.clock {
                clock.advance(delay);
            }
        }
    }

    fn take(&self) -> Vec<Duration> {
        self.slept.take()
    }
}

fn is_held_by(error: &AcquireError, by: u64) -> bool {
    matches!(error, AcquireError::Held { owner, .. } if *owner == OwnerId(by))
}

/// The TTL counts from the grant, not from the first attempt, and is rounded up to a tick.
fn assert_full_ttl(lease: &Lease<'_>) {
    let remaining = lease.remaining();
    assert!((SECOND..SECOND + MS).contains(&remaining), "{remaining:?}");
}

#[test]
fn a_free_key_is_granted_without_a_sleep() {
    let (locks, _clock) = manual();
    let sleeps = Sleeps::default();
    let lease = Retry::new().acquire_with(&locks, "a", 1, SECOND, sleeps.sleep());
    assert!(lease.expect("it is free").is_live());
    assert!(sleeps.take().is_empty());
    // The same with the real sleep function.
    let lease = Retry::default().acquire(&locks, "a", 1, SECOND);
    assert_eq!(lease.expect("it is free").owner(), OwnerId(1));
}

#[test]
fn sleeps_are_spread_over_the_whole_of_a_range_that_doubles_up_to_the_cap() {
    const ROUNDS: usize = 400;
    let (locks, _clock) = manual();
    let _held = locks.try_acquire("a", 1, HOUR).expect("it is free");
    let retry = Retry::new().base(MS * 10).cap(MS * 100).max_times(7);
    let ranges = [10, 20, 40, 80, 100, 100, 100].map(|ms| MS * ms);
    let sleeps = Sleeps::default();
    let rounds: Vec<_> = (0..ROUNDS)
        .map(|_| {
            let refused = retry.acquire_with(&locks, "a", 2, SECOND, sleeps.sleep());
            assert!(is_held_by(&refused.expect_err("it is held"), 1));
            sleeps.take()
        })
        .collect();
    for (retry, range) in ranges.into_iter().enumerate() {
        let mut slept: Vec<_> = rounds.iter().map(|round| round[retry]).collect();
        slept.sort();
        // The series is computed in single precision.
        let longest = slept[ROUNDS - 1];
        assert!(
            longest <= range + range / 1_000_000,
            "{longest:?} of {range:?}"
        );
        // Bounds of seven standard deviations.
        let below = |share| slept.partition_point(|sleep| *sleep < range.mul_f64(share));
        for (share, least, most) in [(0.25, 40, 170), (0.5, 130, 270), (0.75, 230, 360)] {
            assert!(
                (least..=most).contains(&below(share)),
                "{share} of {range:?}"
            );
        }
        slept.dedup();
        assert!(slept.len() > ROUNDS - 10, "they differ");
    }
    assert!(rounds.iter().all(|round| round.len() == ranges.len()));
}

#[test]
fn a_base_above_the_cap_is_the_cap_and_extremes_do_no_harm() {
    let (locks, _clock) = manual();
    let _held = locks.try_acquire("a", 1, HOUR).expect("it is free");
    let sleeps = Sleeps::default();
    let run = |retry: Retry| {
        let refused = retry.acquire_with(&locks, "a", 2, SECOND, sleeps.sleep());
        assert!(is_held_by(&refused.expect_err("it is held"), 1));
        sleeps.take()
    };
    let slept = run(Retry::new().base(HOUR).cap(MS).max_times(50));
    assert!(slept.len() == 50 && slept.iter().all(|sleep| *sleep <= MS));
    let slept = run(Retry::new().base(Duration::ZERO).max_times(50));
    assert_eq!(slept, [Duration::ZERO; 50]);
    let slept = run(Retry::new()
        .base(Duration::MAX)
        .cap(Duration::MAX)
        .max_times(200));
    assert_eq!(slept.len(), 200);
    assert!(run(Retry::new().max_times(0)).is_empty());
    assert!(run(Retry::new().max_elapsed(Duration::ZERO)).is_empty());
}

#[test]
fn the_lease_is_acquired_once_the_holder_has_gone() {
    let (locks, clock) = manual();
    let before = locks.try_acquire("a", 1, SECOND).expect("it is free");
    let sleeps = Sleeps::on(&clock);
    let retry = Retry::new().max_times(usize::MAX);
    let lease = retry.acquire_with(&locks, "a", 2, SECOND, sleeps.sleep());
    let lease = lease.expect("the first is over some time");
    assert!(lease.token() > before.token(), "I2");
    assert_full_ttl(&lease);
    let slept = sleeps.take();
    let (last, earlier) = slept.split_last().expect("it was held");
    let earlier: Duration = earlier.iter().sum();
    assert!(earlier < SECOND && earlier + *last >= SECOND);
}

#[test]
fn the_last_sleep_ends_with_the_time_that_was_given() {
    let (locks, clock) = manual();
    let _held = locks.try_acquire("a", 1, HOUR).expect("it is free");
    for _ in 0..50 {
        let sleeps = Sleeps::on(&clock);
        let retry = Retry::new().max_times(usize::MAX).max_elapsed(SECOND);
        let refused = retry.acquire_with(&locks, "a", 2, SECOND, sleeps.sleep());
        assert!(is_held_by(&refused.expect_err("it is held"), 1));
        assert_eq!(sleeps.take().iter().sum::<Duration>(), SECOND);
    }
    // The clock has advanced by exactly these sleeps.
    let Err(AcquireError::Held { remaining, .. }) = locks.try_acquire("a", 2, SECOND) else {
        panic!("it is held");
    };
    assert_eq!(remaining + SECOND * 50, HOUR);
}

#[test]
fn other_errors_are_returned_at_once() {
    let (locks, _clock) = manual_with(LockManager::builder().max_keys(1));
    let sleeps = Sleeps::default();
    let retry = |key, ttl| {
        let refused = Retry::new().acquire_with(&locks, key, 2, ttl, sleeps.sleep());
        assert!(sleeps.take().is_empty());
        refused.expect_err("it can't be granted")
    };
    let error = retry("b", Duration::ZERO);
    assert!(matches!(error, AcquireError::TtlTooShort { .. }));
    let _held = locks.try_acquire("a", 1, HOUR).expect("it is free");
    let error = retry("b", SECOND);
    assert_eq!(error, AcquireError::CapacityExceeded { capacity: 1 });
}

/// The next block of tokens is being reserved: a waiter keeps its position in the queue, and a
/// retry continues.
#[test]
fn a_block_of_tokens_that_comes_late_is_waited_for() {
    let builder = LockManager::builder().reservation(Memory::new());
    let (locks, _clock) = manual_with(builder.block_size(NonZeroU64::MIN));
    let not_reserved = |error: &AcquireError| match error {
        AcquireError::TokensNotReserved { .. } => true,
        error => panic!("{error}"),
    };
    let use_up = || while locks.try_acquire("a", 1, SECOND).is_ok() {};
    use_up();
    let slept = Rc::new(RefCell::new(0));
    let sleep = |comes_after| {
        let (slept, locks) = (Rc::clone(&slept), locks.clone());
        move |_| {
            *slept.borrow_mut() += 1;
            if *slept.borrow() == comes_after {
                locks.tend_reservation(Duration::ZERO);
            }
        }
    };
    let lease = Retry::new().acquire_with(&locks, "a", 1, SECOND, sleep(3));
    drop(lease.expect("the block has come"));
    assert_eq!(slept.take(), 3);
    // It never comes.
    use_up();
    let refused = Retry::new().acquire_with(&locks, "a", 1, SECOND, sleep(0));
    assert!(not_reserved(&refused.expect_err("there is none")));
    assert_eq!(slept.take(), 10);
}

#[test]
fn a_key_that_others_wait_for_is_theirs_first() {
    let (locks, clock) = manual();
    let held = locks.try_acquire("a", 1, MS).expect("it is free");
    let mut waiting = Task::pending(locks.acquire("a", 2, SECOND));
    clock.advance(MS);
    // The lease has expired, but is not reclaimed yet. The first attempt hands the key over, and
    // fails with the new holder.
    let sleeps = Sleeps::on(&clock);
    let owners = Rc::new(RefCell::new(vec![]));
    let retry = Retry::new().max_times(usize::MAX);
    let sleep = {
        let (locks, owners, sleep) = (locks.clone(), Rc::clone(&owners), sleeps.sleep());
        move |delay| {
            let holder = locks.holder("a").unwrap().map(|holder| holder.owner);
            owners.borrow_mut().extend(holder);
            sleep(delay);
        }
    };
    let lease = retry.acquire_with(&locks, "a", 3, SECOND, sleep);
    assert_eq!(lease.expect("the second is over").owner(), OwnerId(3));
    let owners = owners.take();
    assert!(!owners.is_empty() && owners.iter().all(|owner| *owner == OwnerId(2)));
    assert!(matches!(waiting.poll(), Some(Ok(_))));
    assert!(held.release().is_err());
}

#[test]
fn a_task_uses_the_given_sleep_function() {
    let (locks, clock) = manual();
    let _held = locks.try_acquire("a", 1, SECOND).expect("it is free");
    let sleeps = Arc::new(Mutex::new(vec![]));
    let sleep = {
        let (clock, sleeps) = (clock.clone(), Arc::clone(&sleeps));
        move |delay| {
            clock.advance(delay);
            sleeps.lock().expect("no panic").push(delay);
            ready(())
        }
    };
    let retry = Retry::new().max_times(usize::MAX);
    let acquiring = on_any_thread(retry.acquire_async(&locks, "a", 2, SECOND, sleep));
    let lease = Task::new(acquiring)
        .poll()
        .expect("its sleeps are over at once");
    assert_full_ttl(&lease.expect("the first is over"));
    let slept: Duration = sleeps.lock().expect("no panic").iter().sum();
    assert!(slept >= SECOND);
}

#[test]
fn a_task_that_is_dropped_in_its_sleep_leaves_nothing() {
    let (locks, _clock) = manual();
    let held = locks.try_acquire("a", 1, SECOND).expect("it is free");
    let sleep = |_| std::future::pending();
    let acquiring = Task::pending(Retry::new().acquire_async(&locks, "a", 2, SECOND, sleep));
    drop(acquiring);
    assert_eq!((locks.waiting(), locks.len()), (0, 1));
    held.release().expect("it is live");
    assert!(locks.is_empty());
}

fn on_any_thread<F: Future + Send>(future: F) -> F {
    future
}

#[test]
fn a_lease_from_a_retry_is_listed_by_name() {
    let locks = LockManager::builder()
        .introspection(true)
        .build()
        .expect("valid");
    let _lease = Retry::new().acquire(&locks, ("orders", 42), 1, Duration::from_secs(60));
    assert_eq!(locks.snapshot()[0].name.as_deref(), Some("orders/42"));
}
