use super::*;
use crate::queue::{AcquireRequest, PlainRequest};
use crate::types::{OwnerId, Timestamp, Token};

fn waiter() -> Arc<Waiter> {
    let plain = PlainRequest {
        key: Key::from_raw(1),
        owner: OwnerId(1),
        ttl: Duration::from_secs(1),
        at_least: Token::NONE,
    };
    Waiter::new(AcquireRequest::plain(plain), 1, Timestamp::ZERO)
}

/// A lease, a waiter or a signal alone makes the book non-empty.
#[test]
fn a_book_with_a_lease_a_waiter_or_a_signal_is_not_empty() {
    assert!(SessionBook::default().is_empty());
    let mut with_lease = SessionBook::default();
    assert!(with_lease.add_lease(Key::from_raw(1), Token(1), 1));
    assert!(!with_lease.is_empty());
    let (waiter, signal) = (waiter(), EndSignal::new());
    let mut with_waiter = SessionBook::default();
    assert!(with_waiter.add_waiter(&waiter));
    assert!(!with_waiter.is_empty());
    let mut with_watch = SessionBook::default();
    with_watch.watches.push(Arc::downgrade(&signal));
    assert!(!with_watch.is_empty());
}

/// I9: a long session has many acquisitions.
#[test]
fn acquisitions_that_have_ended_take_no_memory_for_long() {
    let mut book = SessionBook::default();
    let stay: Vec<_> = (0..20).map(|_| waiter()).collect();
    for staying in &stay {
        assert!(book.add_waiter(staying));
        for _ in 0..100 {
            assert!(book.add_waiter(&waiter()));
        }
    }
    assert!(book.waiters.len() <= 4 * stay.len());
    let there = book.waiters.iter().filter(|weak| weak.strong_count() > 0);
    assert_eq!(there.count(), stay.len());
}
