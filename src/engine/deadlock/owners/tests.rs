use std::time::Duration;

use super::*;
use crate::queue::{AcquireRequest, PlainRequest};
use crate::types::{Key, OwnerId, Timestamp, Token};

fn waiter(owner: u64) -> Arc<Waiter> {
    let plain = PlainRequest {
        key: Key::from_raw(1),
        owner: OwnerId(owner),
        ttl: Duration::from_secs(1),
        at_least: Token::NONE,
    };
    Waiter::new(AcquireRequest::plain(plain), 1, Timestamp::ZERO)
}

/// I9: waiters that have ended are dropped now and then, and only those.
#[test]
fn waits_that_have_ended_take_no_memory_for_long() {
    const MANY: u64 = 10_000;
    let stay: Vec<_> = (0..20).map(waiter).collect();
    let mut owners = Owners::default();
    for waiter in &stay {
        owners.add(waiter);
    }
    for owner in 0..MANY {
        owners.add(&waiter(owner));
        assert!(owners.waiters.len() <= 2 * stay.len() + FEW);
        // The same for waiters of one owner.
        owners.add(&waiter(0));
        assert!(owners.waiters[&OwnerId(0)].len() <= 2);
    }
    for waiter in &stay {
        let of_owner = owners.of(waiter.request.plain.owner);
        assert!(of_owner.len() == 1 && Arc::ptr_eq(&of_owner[0], waiter));
    }
    let many: Vec<_> = (0..MANY).map(waiter).collect();
    for waiter in &many {
        owners.add(waiter);
    }
    drop(many);
    owners.trim();
    assert_eq!(owners.waiters.len(), stay.len());
    assert_eq!(owners.several.len(), 0);
    assert!(owners.waiters.capacity() < MANY as usize / 2);
}
