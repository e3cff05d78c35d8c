use std::task::{Context, Wake, Waker};

use super::*;
use crate::queue::{AcquireRequest, EnterResult, PlainRequest, WaitPolicy};
use crate::sync::{AtomicBool, Ordering};
use crate::types::{OwnerId, Token};
use crate::{LockManager, ManualClock};

const SECOND: Duration = Duration::from_secs(1);

/// Hands out tokens, unless another manager has the authority.
struct Backend {
    mark: u64,
    /// The tokens that other managers take before each block.
    gap: u64,
    /// How long the authority lasts, if not for ever.
    term: Option<Duration>,
    held: Arc<AtomicBool>,
}

/// A backend, and the flag that says whether another manager has the authority.
fn backend(gap: u64, term: Option<Duration>) -> (Backend, Arc<AtomicBool>) {
    let held = Arc::<AtomicBool>::default();
    let backend = Backend {
        mark: 0,
        gap,
        term,
        held: Arc::clone(&held),
    };
    (backend, held)
}

impl Reservation for Backend {
    fn campaign(&mut self, _: Duration) -> Result<(), ReservationError> {
        if self.held.load(Ordering::Acquire) {
            let holder = "another manager".to_owned();
            return Err(ReservationError::Held { holder });
        }
        Ok(())
    }

    fn keep_alive(&mut self) -> Result<Option<Duration>, ReservationError> {
        if self.term.is_some() && self.held.load(Ordering::Acquire) {
            return Err(ReservationError::Lost);
        }
        Ok(self.term)
    }

    fn reserve(&mut self, tokens: NonZeroU64) -> Result<Block, ReservationError> {
        let block = Block::after(self.mark + self.gap, tokens)?;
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
    let (backend, held) = backend(1_000, Some(10 * SECOND));
    let builder = LockManager::builder().clock(clock.clone());
    let locks = builder.reservation(backend).build().expect("a block");
    let engine = locks.engine();
    clock.advance(SECOND);
    let token = locks.try_acquire("a", 1, 7 * SECOND).expect("free");
    let name = engine.name(locks.key("a"), token.detach().to_token());
    clock.advance(6 * SECOND);

    let now = engine.time.now();
    clock.advance(4 * SECOND);
    held.store(true, Ordering::Release);
    for _ in 0..2 {
        locks.tend_reservation(Duration::ZERO);
    }
    held.store(false, Ordering::Release);
    locks.tend_reservation(Duration::ZERO);
    assert!(locks.wait_for_authority(Duration::ZERO), "won again");
    let deadline = engine.time.deadline(now, 8 * SECOND).expect("in order");
    assert!(engine.leases().renew_by_key(&name, deadline, now).is_err());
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
    let (gate, held) = backend(0, None);
    held.store(true, Ordering::Release);
    let tokens = NonZeroU64::new(10).expect("some");
    let builder = LockManager::builder().reservation(gate).block_size(tokens);
    let locks = builder.build().expect("it stands by");
    let mut request = AcquireRequest::plain(PlainRequest {
        key: locks.key("a"),
        owner: OwnerId(1),
        ttl: SECOND,
        at_least: Token::NONE,
    });
    request.waits = WaitPolicy::Always;
    let Ok(EnterResult::Waiting(waiter)) = locks.engine().requests().enter(&request, true) else {
        panic!("there is no authority yet");
    };
    let waker = Waker::from(Arc::new(Parks(locks.clone())));
    assert!(waiter.poll(&Context::from_waker(&waker)).is_pending());
    drop(waker);
    held.store(false, Ordering::Release);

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
    let backend = Box::new(crate::reservation::Memory::new());
    let printed = format!("{:?}", Keeper::new(backend, NonZeroU64::MIN, None));
    assert_eq!(printed, "Keeper { state: Without, .. }");
}
