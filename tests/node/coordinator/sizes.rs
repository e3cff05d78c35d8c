//! The limits on the locks of one holder, and on the bytes of a position.

use tenure::Mode::{Exclusive, Shared};
use tenure::{AcquireError, Remedy};

use crate::coordinator::world::{TTL, World};

const MOST_LOCKS: u64 = 100_000;
const LONGEST: usize = 1 << 20;
const TOO_MANY: AcquireError = AcquireError::TooManyLocks { limit: 100_000 };
const TOO_LONG: AcquireError = AcquireError::KeyTooLong { limit: LONGEST };

#[test]
fn a_call_for_too_many_locks_is_refused_before_any_message() {
    let world = World::new(false);
    let mut work = world.client().transaction(1, TTL);
    let endless = (0_u64..).filter(|key| key % 2 == 0);
    let locking = work.lock_all(endless.map(|key| (key, Exclusive)));
    assert_eq!(locking.wait(), Err(TOO_MANY));
    let million = (0..1_000_000_u64).map(|key| (key, Exclusive));
    assert_eq!(work.lock_all(million).wait(), Err(TOO_MANY));
    let set = world.client().acquire_all(0..=MOST_LOCKS, 1, TTL);
    assert_eq!(set.wait().unwrap_err(), TOO_MANY);
    assert_eq!(world.network().requests, [0; 4]);
    assert_eq!(TOO_MANY.remedy(), Remedy::Fix);
}

#[test]
fn a_full_transaction_takes_no_further_key_but_upgrades_and_commits() {
    let world = World::new(false);
    let mut work = world.client().transaction(1, TTL);
    let all = work.lock_all((0..MOST_LOCKS).map(|key| (key, Shared)));
    world.run(all).unwrap();
    assert_eq!(world.run(work.lock("further", Shared)), Err(TOO_MANY));
    world.run(work.lock(7_u64, Exclusive)).unwrap();
    world.run(work.commit_async()).unwrap();
    assert!(world.nodes[0].is_empty());
}

#[test]
fn a_long_key_position_or_bound_is_refused_before_any_message() {
    let world = World::new(true);
    let client = world.client();
    let space = client.space("rows");
    let long = vec![b'k'; LONGEST + 1];
    assert_eq!(client.try_acquire(&long[..], 1, TTL).unwrap_err(), TOO_LONG);
    let set = client.acquire_all([&long[..]], 1, TTL);
    assert_eq!(set.wait().unwrap_err(), TOO_LONG);
    let mut work = client.transaction(1, TTL);
    for refused in [
        work.try_lock(&long[..], Shared),
        work.try_lock_bytes(&space, &long, Shared),
        work.try_lock_byte_range(&space, &long[..].., Shared),
        work.try_lock_byte_range(&space, ..&long[..], Shared),
    ] {
        assert_eq!(refused, Err(TOO_LONG));
    }
    assert_eq!(world.network().requests, [0; 4]);

    let longest = &long[..LONGEST];
    world.run(work.lock(longest, Shared)).unwrap();
    world.run(work.lock_bytes(&space, longest, Shared)).unwrap();
    world.run(work.commit_async()).unwrap();
}
