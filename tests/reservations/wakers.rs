//! Wakers that a step of the reservation calls (I10).

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use tenure::LockManager;
use tenure_test_support::ledger::{Ledger, TERM, TTL};
use tenure_test_support::task::{on_wake, waiting};

/// Real time, reached only by a test that fails.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Loses the authority under a live lease. The step that wins it again ends the lease, and so has a
/// waker to call.
fn end_a_lease_by_a_round(
    ledger: &Ledger,
    locks: &LockManager,
    does: impl Fn() + Send + Sync + 'static,
) {
    let lease = locks.try_acquire("a", 1, TTL).expect("free");
    let _lost = waiting(lease.lost(), &on_wake(does));
    ledger.clock.advance(TERM);
    for _ in 0..2 {
        locks.tend_reservation(Duration::ZERO);
    }
    assert!(!lease.is_live());
}

/// The waker waits for what other threads do with the manager. None of them may have to wait for
/// the step.
#[test]
fn a_waker_may_wait_for_another_round_of_the_reservation() {
    type Use = fn(&LockManager);
    let uses: [(&str, Use); 5] = [
        ("a step", |locks| _ = locks.tend_reservation(Duration::ZERO)),
        ("resigning", LockManager::resign),
        ("counts", |locks| _ = (locks.stats(), locks.standing())),
        ("an acquisition", |locks| _ = locks.try_acquire("b", 2, TTL)),
        ("an acquisition that waits", |locks| {
            let mut acquire = locks.acquire("b", 2, TTL);
            while acquire.wait_for(Duration::from_millis(1)).is_err() {
                locks.tend_reservation(Duration::ZERO);
            }
        }),
    ];
    for (name, uses) in uses {
        let (ledger, locks) = Ledger::with_manager();
        let done = Arc::new(AtomicBool::new(false));
        let waker = {
            let (locks, done) = (locks.clone(), Arc::clone(&done));
            move || {
                let (tell, told) = mpsc::channel();
                let locks = locks.clone();
                thread::spawn(move || {
                    uses(&locks);
                    let _ = tell.send(());
                });
                done.store(told.recv_timeout(TIMEOUT).is_ok(), Ordering::SeqCst);
            }
        };
        end_a_lease_by_a_round(&ledger, &locks, waker);
        assert!(done.load(Ordering::SeqCst), "{name} does not return");
    }
}

/// The backend may take long, so it is called after the waker. A panic changes nothing.
#[test]
fn a_waker_that_panics_does_not_stop_the_round() {
    let (ledger, locks) = Ledger::with_manager();
    let is_first = Arc::new(AtomicBool::new(false));
    let waker = {
        let (ledger, is_first) = (ledger.clone(), Arc::clone(&is_first));
        move || {
            let blocks = ledger.shard().blocks.len();
            is_first.store(blocks == 1, Ordering::SeqCst);
            panic!("on purpose");
        }
    };
    end_a_lease_by_a_round(&ledger, &locks, waker);
    assert!(is_first.load(Ordering::SeqCst), "it has waited for a block");
    assert!(locks.try_acquire("a", 2, TTL).is_ok());
}
