//! A machine that is suspended: the system's monotonic clock stands still, and the authority's term
//! does not.
//!
//! Real time. No test can suspend its machine, so the manager's clock is one that stands still when
//! it is told to, as the system's does.

#[cfg(all(target_os = "linux", target_env = "gnu", target_pointer_width = "64"))]
mod system;

use std::num::NonZeroU64;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use tenure::reservation::{Authority, Block, Reservation, ReservationError};
use tenure::{AcquireError, Clock, LockManager, RenewError, SystemClock, Timestamp};
use tenure_test_support::ledger::down;

const TERM: Duration = Duration::from_millis(600);
const TTL: Duration = Duration::from_secs(60);

/// Counts only the time that the machine is awake, like `CLOCK_MONOTONIC` on Linux.
#[derive(Clone, Debug)]
struct Awake {
    real: SystemClock,
    slept: Arc<AtomicU64>,
}

impl Awake {
    fn new() -> Self {
        Self {
            real: SystemClock::new(),
            slept: Arc::default(),
        }
    }

    /// The machine was suspended for so long: on the clock, no time has passed.
    fn suspend(&self, time: Duration) {
        thread::sleep(time);
        let nanos = u64::try_from(time.as_nanos()).unwrap();
        self.slept.fetch_add(nanos, Ordering::SeqCst);
    }
}

impl Clock for Awake {
    fn now(&self) -> Timestamp {
        let slept = Duration::from_nanos(self.slept.load(Ordering::SeqCst));
        self.real.now().saturating_sub(slept)
    }

    fn is_real_time(&self) -> bool {
        true
    }
}

/// An authority with a term, for one manager. It fails when it is told to.
#[derive(Clone, Default)]
struct Backend {
    mark: Arc<AtomicU64>,
    until: Arc<Mutex<Option<Instant>>>,
    is_down: Arc<AtomicBool>,
}

impl Backend {
    fn answer(&self) -> Result<(), ReservationError> {
        if self.is_down.load(Ordering::SeqCst) {
            return Err(down());
        }
        Ok(())
    }
}

impl Reservation for Backend {
    fn campaign(&mut self, _timeout: Duration) -> Result<(), ReservationError> {
        self.answer()?;
        *self.until.lock().unwrap() = Some(Instant::now() + TERM);
        Ok(())
    }

    fn keep_alive(&mut self) -> Result<Option<Duration>, ReservationError> {
        self.answer()?;
        let mut until = self.until.lock().unwrap();
        if until.is_none_or(|until| until <= Instant::now()) {
            return Err(ReservationError::Lost);
        }
        *until = Some(Instant::now() + TERM);
        Ok(Some(TERM))
    }

    fn reserve(&mut self, tokens: NonZeroU64) -> Result<Block, ReservationError> {
        self.answer()?;
        let mark = self.mark.fetch_add(tokens.get(), Ordering::SeqCst);
        Block::after(mark, tokens)
    }
}

#[test]
fn the_first_operation_after_waking_knows_that_the_term_is_over() {
    let clock = Awake::new();
    let builder = LockManager::builder().clock(clock.clone());
    // No thread of the manager's runs.
    let locks = builder
        .driver(false)
        .reservation(Backend::default())
        .build();
    let locks = locks.unwrap();
    let lease = locks.try_acquire("a", 1, TTL).unwrap();
    clock.suspend(TERM);
    assert_eq!(
        locks.try_acquire("b", 1, TTL).map(drop),
        Err(AcquireError::AuthorityLost)
    );
    assert!(!lease.is_live());
    assert_eq!(lease.renew(TTL), Err(RenewError::AuthorityLost));
    let authority = locks.standing().unwrap().authority;
    assert_eq!(authority, Authority::Without);
}
