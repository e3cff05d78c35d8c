use std::task::{Context, Wake, Waker};

use super::*;
use crate::queue::{Entered, PlainRequest, Request, WaitPolicy};
use crate::{LockManager, ManualClock};

const SECOND: Duration = Duration::from_secs(1);

/// Hands out tokens for a term, unless another manager has the authority.
struct Backend {
    mark: u64,
    held: Arc<crate::sync::AtomicBool>,
}

impl Backend {
    fn is_held(&self) -> bool {
        self.held.load(crate::sync::Ordering::Acquire)
    }
}

impl Reservation for Backend {
    fn campaign(&mut self, _: Duration) -> Result<(), ReservationError> {
        if self.is_held() {
            let holder = "another manager".to_owned();
            return Err(ReservationError::Held { holder });
        }
        Ok(())
    }

    fn keep_alive(&mut self) -> Result<Option<Duration>, ReservationError> {
        if self.is_held() {
            return Err(ReservationError::Lost);
        }
        Ok(Some(10 * SECOND))
    }

    fn reserve(&mut self, tokens: NonZeroU64) -> Result<Block, ReservationError> {
        // Another manager that has the authority in between is handed tokens too.
        let block = Block::after(self.mark + 1_000, tokens)?;
        self.mark = block.last().get();
        Ok(block)
    }
}

/// A thread reads the clock while its lease is live, and then is paused. Meanwhile the authority is
/// lost and won again, and no operation touches the lease. The thread must not renew the lease
/// then: another owner may have been granted the key (I5).
#[test]
fn a_delayed_thread_does_not_renew_a_lease_of_an_earlier_term() {
    let clock = ManualClock::new();
    let held = Arc::new(crate::sync::AtomicBool::new(false));
    let backend = Backend {
        mark: 0,
        held: Arc::clone(&held),
    };
    let builder = LockManager::builder().clock(clock.clone());
    let locks = builder.reservation(backend).build().expect("a block");
    let engine = locks.engine();
    clock.advance(SECOND);
    let token = locks.try_acquire("a", 1, 7 * SECOND).expect("free");
    let name = engine.name(locks.key("a"), token.detach().get());
    clock.advance(6 * SECOND);

    let now = engine.time.now();
    clock.advance(4 * SECOND);
    held.store(true, crate::sync::Ordering::Release);
    for _ in 0..2 {
        locks.tend_reservation(Duration::ZERO);
    }
    held.store(false, crate::sync::Ordering::Release);
    locks.tend_reservation(Duration::ZERO);
    assert!(locks.wait_for_authority(Duration::ZERO), "won again");
    let deadline = engine.time.deadline(now, 8 * SECOND).expect("in order");
    assert!(engine.leases().renew_by_key(&name, deadline, now).is_err());
}

/// An authority without an end, which another manager has at first.
struct Gate {
    mark: u64,
    held: Arc<crate::sync::AtomicBool>,
}

impl Reservation for Gate {
    fn campaign(&mut self, _: Duration) -> Result<(), ReservationError> {
        if self.held.load(crate::sync::Ordering::Acquire) {
            let holder = "another manager".to_owned();
            return Err(ReservationError::Held { holder });
        }
        Ok(())
    }

    fn reserve(&mut self, tokens: NonZeroU64) -> Result<Block, ReservationError> {
        let block = Block::after(self.mark, tokens)?;
        self.mark = block.last().get();
        Ok(block)
    }
}

/// Uses up half of a block, and then the wake-up that asks the keeper for the next one.
struct Parks(LockManager);

impl Wake for Parks {
    fn wake(self: Arc<Self>) {
        for _ in 0..6 {
            drop(self.0.try_acquire("b", 1, SECOND));
        }
        thread::park_timeout(SECOND);
    }
}

/// The keeper's thread wakes the acquisitions that have waited for the authority. Their wakers may
/// park that thread, and so may use up a wake-up that is meant for the keeper.
#[test]
fn a_waker_that_parks_does_not_keep_the_next_block_away() {
    let held = Arc::new(crate::sync::AtomicBool::new(true));
    let gate = Gate {
        mark: 0,
        held: Arc::clone(&held),
    };
    let tokens = NonZeroU64::new(10).expect("some");
    let builder = LockManager::builder().reservation(gate).block_size(tokens);
    let locks = builder.build().expect("it stands by");
    let mut request = Request::plain(PlainRequest {
        key: locks.key("a"),
        owner: 1,
        ttl: SECOND,
        at_least: 0,
    });
    request.waits = WaitPolicy::Always;
    let Ok(Entered::Waiting(waiter)) = locks.engine().queues().enter(&request, true) else {
        panic!("there is no authority yet");
    };
    let waker = Waker::from(Arc::new(Parks(locks.clone())));
    assert!(waiter.poll(&Context::from_waker(&waker)).is_pending());
    drop(waker);
    held.store(false, crate::sync::Ordering::Release);

    let began = Instant::now();
    let mut granted = 0;
    while granted < 20 {
        match locks.try_acquire("c", 2, SECOND) {
            Ok(_) => granted += 1,
            Err(_) => thread::sleep(Duration::from_millis(1)),
        }
        let elapsed = began.elapsed();
        assert!(elapsed < 20 * SECOND, "no block after {granted} grants");
    }
}

#[test]
fn a_keeper_prints_its_state_and_not_its_backend() {
    let keeper = Keeper::new(
        Box::new(crate::reservation::Memory::new()),
        NonZeroU64::MIN,
        None,
    );
    let printed = format!("{keeper:?}");
    assert_eq!(printed, "Keeper { state: Without, .. }");
}
