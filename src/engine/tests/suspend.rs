//! Managers with an authority for a limited term, on a machine that is suspended.

use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use crate::clock::BootClock;
use crate::reservation::{Block, Reservation, ReservationError};
use crate::{AcquireError, CoarseClock, LockManager};

const DAY: Duration = Duration::from_hours(24);
const TTL: Duration = Duration::from_secs(3600);
/// In real time: long enough for any scheduler, and reached only if the test fails.
const TIMEOUT: Duration = Duration::from_secs(30);

/// An authority that is always won, and lasts for a day.
#[derive(Default)]
struct Daily(u64);

impl Reservation for Daily {
    fn keep_alive(&mut self) -> Result<Option<Duration>, ReservationError> {
        Ok(Some(DAY))
    }

    fn reserve(&mut self, tokens: NonZeroU64) -> Result<Block, ReservationError> {
        let block = Block::after(self.0, tokens)?;
        self.0 = block.last().get();
        Ok(block)
    }
}

/// A manager on a coarse clock, and a clock that can pretend that the machine was suspended.
fn manager(driver: bool) -> (LockManager, BootClock) {
    let clock = CoarseClock::with_resolution(Duration::from_millis(1));
    let boot = BootClock::new().expect("this system has such a clock");
    clock.counting_suspend_by(boot.clone());
    let builder = LockManager::builder().clock(clock).driver(driver);
    let locks = builder.reservation(Daily::default()).build();
    (locks.expect("a block"), boot)
}

/// A thread notices a suspend of the machine only at the next tick of the clock.
#[test]
fn a_thread_that_goes_on_granting_after_a_suspend_is_stopped_by_the_next_tick_of_the_clock() {
    let mut windows = vec![];
    for _ in 0..50 {
        let (locks, boot) = manager(false);
        let lease = locks.try_acquire("held", 1, TTL).unwrap();
        let busy = Instant::now();
        while busy.elapsed() < Duration::from_millis(3) {
            drop(locks.try_acquire("a", 1, TTL).unwrap());
        }
        boot.suspend(2 * DAY);
        let woken = Instant::now();
        let refused = loop {
            match locks.try_acquire("a", 1, TTL) {
                Ok(lease) => drop(lease),
                Err(refused) => break refused,
            }
            assert!(woken.elapsed() < TIMEOUT, "it never knew");
        };
        windows.push(woken.elapsed());
        assert_eq!(refused, AcquireError::AuthorityLost);
        assert!(!lease.is_live());
    }
    windows.sort_unstable();
    println!("median {:?}, longest {:?}", windows[25], windows[49]);
}

#[test]
fn after_a_suspend_holders_are_notified_and_the_manager_campaigns_before_its_timers_are_due() {
    let (locks, boot) = manager(true);
    let lease = locks.try_acquire("a", 1, TTL).unwrap();
    boot.suspend(2 * DAY);
    let loss = lease.lost().wait_timeout(TIMEOUT);
    assert!(loss.is_some(), "not told");
    let woken = Instant::now();
    while locks.standing().unwrap().terms < 2 {
        assert!(woken.elapsed() < TIMEOUT, "it does not campaign");
        std::thread::sleep(Duration::from_millis(5));
    }
    let again = locks.try_acquire("a", 1, TTL).unwrap();
    assert!(again.token() > lease.token());
}
