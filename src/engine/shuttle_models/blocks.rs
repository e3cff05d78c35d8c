//! Managers with a reservation: blocks with gaps between them, and an authority that is given up.
//!
//! Only one thread of each model does the reservation's work, so no model needs the locks of the
//! reservation to be modelled.

use std::num::NonZeroU64;
use std::sync::Mutex as StdMutex;
use std::sync::atomic::AtomicBool as StdAtomicBool;

use super::*;
use crate::engine::authority::Keeper;
use crate::reservation::{Block, Reservation, ReservationError};
use crate::types::Timestamp;

/// The record of the backend's calls. These are locks and atomics of `std`: shuttle does not switch
/// threads at them.
#[derive(Default)]
struct Ledger {
    blocks: StdMutex<Vec<Block>>,
    resigned: StdAtomicBool,
}

impl Ledger {
    fn reserved(&self, token: u64) -> bool {
        let blocks = self.blocks.lock().expect("not poisoned");
        let within = |block: &Block| (block.first().get()..=block.last().get()).contains(&token);
        blocks.iter().any(within)
    }

    fn resigned(&self) -> bool {
        self.resigned.load(StdOrdering::SeqCst)
    }
}

/// A backend that hands a hundred tokens to another manager after each of its blocks.
struct Backend(Arc<Ledger>);

impl Reservation for Backend {
    fn reserve(&mut self, tokens: NonZeroU64) -> Result<Block, ReservationError> {
        let mut blocks = self.0.blocks.lock().expect("not poisoned");
        let mark = blocks.last().map_or(0, |block| block.last().get() + 100);
        let block = Block::after(mark, tokens)?;
        blocks.push(block);
        Ok(block)
    }

    fn resign(&mut self) {
        self.0.resigned.store(true, StdOrdering::SeqCst);
    }
}

fn with_blocks_of(tokens: u64) -> (Arc<World>, Arc<Ledger>) {
    with_reservation(World::with(1, None, false), tokens)
}

/// Gives a new manager a reservation.
fn with_reservation(world: Arc<World>, tokens: u64) -> (Arc<World>, Arc<Ledger>) {
    let ledger = Arc::new(Ledger::default());
    let tokens = NonZeroU64::new(tokens).expect("some");
    let keeper = Keeper::new(Box::new(Backend(Arc::clone(&ledger))), tokens, None);
    world.locks.keep(keeper).expect("a block");
    (world, ledger)
}

/// A plain or a shared lease, if the key is free. The manager has the authority, unless it
/// `resigns`.
fn ask(world: &World, owner: u64, resigns: bool) -> Option<Lease<'_>> {
    let shared = toss();
    let granted = if shared {
        world.locks.acquire(KEY, owner, LONG).shared().try_now()
    } else {
        world.locks.try_acquire(KEY, owner, LONG)
    };
    match granted {
        Ok(lease) => Some(lease),
        Err(AcquireError::Held { .. } | AcquireError::TokensNotReserved { .. }) => None,
        Err(AcquireError::AuthorityLost) if resigns => None,
        Err(other) => panic!("{other:?}"),
    }
}

/// The authority is not given up while any caller has a lease, even if that moves into the queue.
///
/// Has found: only the counts of leases are checked, or the queues before the table; the table is
/// not shut, or not moved; a grant goes by the last version of its array.
#[test]
fn shuttle_an_authority_is_given_up_when_no_lease_is_held() {
    check(|| {
        let (world, ledger) = with_blocks_of(1_000);
        let holders = [1, 2].map(|owner| {
            let ledger = Arc::clone(&ledger);
            world.spawn(move |world| {
                for _ in 0..2 {
                    let Some(mut lease) = ask(world, owner, true) else {
                        continue;
                    };
                    assert!(!ledger.resigned(), "granted after it was given up");
                    if toss() {
                        assert_eq!(lease.downgrade(), Ok(()));
                    }
                    assert!(!ledger.resigned(), "given up under a live lease");
                    assert_eq!(lease.release(), Ok(()));
                }
            })
        });
        let keeper = world.spawn(|world| {
            world.locks.resign();
            while world.locks.tend_reservation(Duration::ZERO).is_some() {
                thread::yield_now();
            }
        });
        holders.into_iter().for_each(join);
        join(keeper);
        assert!(ledger.resigned(), "it is never given up");
        world.assert_no_ghost();
    });
}

/// Every token is from a block, and higher than the tokens before it, while the table is shut and
/// opened repeatedly.
///
/// Has found: the table is not shut, or not moved; grants or issued tokens go by old versions; the
/// base is not raised to the block; the authority stops meanwhile.
#[test]
fn shuttle_tokens_are_of_blocks_that_do_not_follow() {
    check(|| {
        let (world, ledger) = with_blocks_of(3);
        let holders = [1, 2].map(|owner| {
            let ledger = Arc::clone(&ledger);
            world.spawn(move |world| {
                let mut highest = 0;
                for _ in 0..3 {
                    if let Some(lease) = ask(world, owner, false) {
                        let token = lease.token().get();
                        assert!(ledger.reserved(token), "{token} is of another manager");
                        assert!(token > highest, "I2: {token} after {highest}");
                        highest = token;
                        assert_eq!(lease.release(), Ok(()), "I3");
                    }
                }
            })
        });
        let keeper = world.spawn(|world| {
            for _ in 0..3 {
                world.locks.tend_reservation(Duration::ZERO);
            }
        });
        holders.into_iter().for_each(join);
        join(keeper);
        world.assert_no_ghost();
    });
}

/// The authority is lost and won again, or the block changes, while a slot comes free that another
/// caller waits for. A caller that does not wait never overtakes the capacity queue (I7).
///
/// Has found: a waiter leaves the capacity queue while there is no authority; a thread that gives
/// back a slot that it could not use does not check the capacity queue again.
#[test]
fn shuttle_the_capacity_queue_outlives_a_loss_of_authority() {
    check(|| {
        let (world, _) = with_reservation(World::with(64, Some(1), false), 1_000);
        let held = world.lease(KEY, LONG);
        let first = world.waiter(OTHER, 2, LONG);
        let served = Arc::new(StdAtomicBool::new(false));
        let waiter = world.spawn({
            let served = Arc::clone(&served);
            move |world| {
                let lease = shuttle::future::block_on(first).expect("its turn");
                served.store(true, StdOrdering::SeqCst);
                world.visits.work_beside(lease);
            }
        });
        let keeper = world.spawn(|world| {
            let block = Block::after(10_000, NonZeroU64::new(1_000).expect("some"));
            let block = block.expect("in range");
            let opened = if toss() {
                world.engine.authority().close_to_grants();
                world
                    .engine
                    .authority()
                    .open_to_grants(block, Timestamp::MAX)
            } else {
                world.engine.authority().change_block(block)
            };
            assert!(opened, "there is memory");
            world.engine.authority().serve_waiters();
        });
        let passer = world.spawn(move |world| {
            if let Ok(lease) = world.locks.try_acquire(OTHER + 1, 3, LONG) {
                let served = served.load(StdOrdering::SeqCst);
                assert!(served, "I7: a caller has passed the line");
                world.visits.work_beside(lease);
            }
        });
        assert_eq!(held.release(), Ok(()));
        join(keeper);
        join(waiter);
        join(passer);
        world.settle();
    });
}

/// An `acquire_all` is granted its last key while the authority is given up. If it returns its
/// leases, they last.
///
/// Has found: the session is closed whatever its deadline is by then (in 40,000 runs).
#[test]
fn shuttle_a_lease_acquired_at_the_last_moment_lasts() {
    check(|| {
        let (world, ledger) = with_blocks_of(1_000);
        let all = world.spawn(move |world| {
            let mut all = Box::pin(world.locks.acquire_all([KEY, OTHER], 1, LONG));
            if let Some(Ok(held)) = poll(&mut all) {
                for _ in 0..3 {
                    assert!(held.is_live(), "no thread has ended it");
                    assert!(!ledger.resigned(), "it is held");
                    shuttle::thread::yield_now();
                }
            }
        });
        world.locks.resign();
        world.locks.tend_reservation(Duration::ZERO);
        join(all);
    });
}
