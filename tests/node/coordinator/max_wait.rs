//! `max_wait` limits only a wait without a timeout of its own, and costs no caller its turn.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use tenure::Mode::Exclusive;
use tenure::node::{Node, Routing};
use tenure::{AcquireError, ManualClock};
use tenure_test_support::setup::on;
use tenure_test_support::task::Task;
use tenure_test_support::timeout::{TIMEOUT, give_way};

const MAX_WAIT: Duration = Duration::from_secs(10);
const TTL: Duration = Duration::from_secs(1000);
const STEP: Duration = Duration::from_millis(100);

fn node() -> (Node, ManualClock) {
    let clock = ManualClock::new();
    let builder = Node::builder("bank", Routing::Hashed { slots: 1 }).locks(on(&clock));
    let node = builder.coordinating().max_wait(MAX_WAIT).build().unwrap();
    node.open(0..1, 1).unwrap();
    (node, clock)
}

fn pass(node: &Node, clock: &ManualClock, time: Duration) {
    for _ in 0..time.as_millis() / STEP.as_millis() {
        clock.advance(STEP);
        node.advance();
    }
}

#[test]
fn a_timeout_of_the_caller_counts_in_place_of_max_wait() {
    type Wait = fn(&Node) -> Result<(), AcquireError>;
    let waits: [Wait; 6] = [
        |node| node.acquire("k", 2, TTL).wait_timeout(TIMEOUT).map(drop),
        |node| node.acquire("k", 2, TTL).wait_for(Duration::MAX).map(drop),
        |node| (node.acquire_all(["j", "k"], 2, TTL).wait_timeout(TIMEOUT)).map(drop),
        |node| {
            let mut lease = node.acquire("k", 2, TTL).shared().try_now()?;
            lease.upgrade(TTL).wait_timeout(TIMEOUT)
        },
        |node| {
            (node
                .transaction(2, TTL)
                .lock("k", Exclusive)
                .wait_timeout(TIMEOUT))
            .map(drop)
        },
        |node| {
            let mut transaction = node.transaction(2, TTL);
            let all = transaction.lock_all([("j", Exclusive), ("k", Exclusive)]);
            all.wait_timeout(TIMEOUT).map(drop)
        },
    ];
    for (case, wait) in waits.into_iter().enumerate() {
        let (node, clock) = node();
        let first = node.acquire("k", 1, TTL).shared().try_now().unwrap();
        let is_over = AtomicBool::new(false);
        thread::scope(|scope| {
            let waiter = scope.spawn(|| {
                let result = wait(&node);
                is_over.store(true, SeqCst);
                result
            });
            while node.waiting() == 0 && !is_over.load(SeqCst) {
                give_way();
            }
            pass(&node, &clock, 2 * MAX_WAIT);
            // A waiter that the limit has woken leaves the queue.
            for _ in 0..100 {
                give_way();
            }
            assert_eq!(node.waiting(), 1, "case {case}");
            first.release().unwrap();
            assert_eq!(waiter.join().unwrap(), Ok(()), "case {case}");
        });
    }
}

#[test]
fn a_lease_that_asks_again_after_max_wait_keeps_its_turn() {
    let (node, clock) = node();
    let first = node.try_acquire("k", 1, TTL).unwrap();
    // It is not polled, so it stays in the queue.
    let mut earlier = Task::pending(node.acquire("k", 2, TTL));
    let mut waiter = Task::pending(node.acquire("k", 3, TTL));
    pass(&node, &clock, MAX_WAIT / 2);
    let mut later = Task::pending(node.acquire("k", 4, TTL));
    pass(&node, &clock, MAX_WAIT / 2 + STEP);
    assert_eq!(waiter.poll().unwrap().unwrap_err(), AcquireError::TimedOut);
    let mut waiter = Task::pending(node.acquire("k", 3, TTL));
    first.release().unwrap();
    assert!(waiter.poll().is_none());
    earlier.granted().release().unwrap();
    assert!(later.poll().is_none());
    waiter.granted().release().unwrap();
    drop(later.granted());
}

#[test]
fn a_transaction_that_asks_again_after_max_wait_keeps_its_turn() {
    let (node, clock) = node();
    let first = node.try_acquire("k", 1, TTL).unwrap();
    let mut transaction = node.transaction(2, TTL);
    let mut waiter = Task::pending(transaction.lock("k", Exclusive));
    pass(&node, &clock, MAX_WAIT / 2);
    let mut later = Task::pending(node.acquire("k", 3, TTL));
    pass(&node, &clock, MAX_WAIT / 2 + STEP);
    assert_eq!(waiter.poll(), Some(Err(AcquireError::TimedOut)));
    drop(waiter);
    let mut waiter = Task::pending(transaction.lock("k", Exclusive));
    first.release().unwrap();
    assert!(later.poll().is_none());
    waiter.granted();
}
