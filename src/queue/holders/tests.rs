use std::time::Duration;

use super::*;
use crate::queue::{LeaseHold, PlainRequest};
use crate::table::BY_TOKEN;
use crate::types::{OwnerId, Tick, Token};

fn request(owner: u64, mode: Mode) -> AcquireRequest {
    let mut request = AcquireRequest::plain(PlainRequest {
        key: crate::types::Key::from_raw(1),
        owner: OwnerId(owner),
        ttl: Duration::from_secs(1),
        at_least: Token::NONE,
    });
    request.mode = mode;
    request
}

/// A few leases are searched one by one, and many have an index.
#[test]
fn many_holders_are_found_as_few_are() {
    let mut random = fastrand::Rng::with_seed(5);
    let (mut holders, mut indexed) = (QueuedLeases::default(), [false; 2]);
    for token in 1..2_000_u64 {
        let mut hold = LeaseHold::plain(Tick(random.u64(1..50)));
        hold.mode = Mode::Permit { of: 1 << 20 };
        if random.bool() {
            hold.mode = Mode::Shared;
        }
        holders.insert(QueuedLease::new(
            Token(token),
            OwnerId(random.u64(0..9)),
            None,
            hold,
        ));
        // Around the threshold of the index.
        let most = if token < 1_000 { 20 } else { 200 };
        while holders.len() > random.usize(4..most) {
            let at = random.usize(0..holders.len());
            let gone = holders.iter().nth(at).expect("it is there").token;
            holders.change(gone, |holder| holder.renew(BY_TOKEN, Tick(60), Tick::ZERO));
            holders.remove(gone);
        }
        indexed[usize::from(holders.index.get().is_some())] = true;
        let tick = Tick(random.u64(..50));
        let over = holders.iter().filter(|holder| holder.deadline <= tick);
        assert_eq!(holders.over(tick).len(), over.count());
        let first = holders.iter().map(|holder| holder.deadline).min();
        assert!(Some(holders.due()) <= first);
        holders.update_due();
        assert_eq!(Some(holders.due()), first);

        let request = request(random.u64(0..9), Mode::Shared);
        let first = holders.iter().find(|holder| holder.is_entered_by(&request));
        assert_eq!(
            holders.entered_by(&request),
            first.map(|holder| holder.token)
        );
        let but = random.u64(token.saturating_sub(30)..=token);
        let others = holders.iter().filter(|holder| holder.token != Token(but));
        let last = others.max_by_key(|holder| (holder.deadline, holder.token));
        let found = holders.last_of(u64::MAX, Token(but));
        let found = found.map(|holder| holder.token);
        assert_eq!(found, last.map(|holder| holder.token));
    }
    assert_eq!(indexed, [true, true]);
}

#[test]
fn the_index_goes_when_leases_are_only_granted_and_released() {
    let mut holders = QueuedLeases::default();
    let permit = |token: u64| {
        let mut hold = LeaseHold::plain(Tick(50));
        hold.mode = Mode::Permit {
            of: 1_000 - token as u32,
        };
        QueuedLease::new(Token(token), OwnerId(1), None, hold)
    };
    (1..=100).for_each(|token| holders.insert(permit(token)));
    assert!(holders.index.get().is_none());
    assert_eq!(holders.first(3).len(), 3);
    assert!(holders.index.get().is_some());
    for token in 101..300 {
        holders.insert(permit(token));
        assert!(holders.remove(Token(token - 100)).is_some());
        assert_eq!(holders.permit_limit(), Some(1_000 - token as u32));
    }
    assert!(holders.index.get().is_none());
    assert!((200..300).all(|token| holders.remove(Token(token)).is_some()));
    assert_eq!(holders.permit_limit(), None);
    assert!(holders.all.capacity() <= MANY && holders.places.capacity() == 0);
}
