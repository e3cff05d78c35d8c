//! The names of keys: under `Ranges` they go when they are no longer needed (I9), and they move
//! with their leases.

use tenure::{HashSeed, Key, Lease, Remedy, ToKey, TransactionError};

use super::*;

const MANY: usize = 10_000;

fn all_keys() -> Span {
    Span::keys("", "")
}

fn ranged(locks: tenure::Builder, clock: &ManualClock) -> Node {
    let node = Node::builder("test", Routing::Ranges).locks(locks.clock(clock.clone()));
    node.build().expect("valid options")
}

/// A node that serves all keys, with a table that never shrinks.
fn large_node(clock: &ManualClock) -> Node {
    let node = ranged(LockManager::builder().initial_capacity(2 * MANY), clock);
    node.open(all_keys(), 1).unwrap();
    node
}

/// With names that are too long to be stored beside their leases.
fn fill(node: &Node) -> Vec<Lease<'_>> {
    let grant = |row| node.try_acquire(format!("{row:x>241}"), 1, TTL);
    (0..MANY).map(|row| grant(row).unwrap()).collect()
}

/// Does what a driver would.
fn drive(node: &Node) {
    while node.next_wakeup().is_some_and(|due| due <= node.now()) {
        node.advance();
    }
}

#[test]
fn names_go_when_the_table_shrinks() {
    let clock = ManualClock::new();
    let node = ranged(LockManager::builder(), &clock);
    node.open(all_keys(), 1).unwrap();
    let stays = node.try_acquire(LONG_NAME.repeat(10), 1, 2 * TTL).unwrap();
    for lease in fill(&node) {
        lease.detach();
    }
    clock.advance(TTL + SECOND);
    drive(&node);
    assert!(node.stats().names <= 2);
    assert_eq!(stays.release(), Ok(()));
}

#[test]
fn trim_drops_the_names_that_are_not_in_use() {
    let node = large_node(&ManualClock::new());
    let mut leases = fill(&node);
    leases.truncate(10);
    node.trim();
    assert_eq!(node.stats().names, 10);
    assert!(leases.into_iter().all(|lease| lease.release().is_ok()));
}

#[test]
fn names_of_ended_leases_go_when_their_shard_closes() {
    let node = large_node(&ManualClock::new());
    drop(fill(&node));
    node.close(all_keys()).unwrap();
    drive(&node);
    assert!(node.stats().names <= 1, "the thread pins its last one");
}

#[test]
fn the_name_of_a_moved_lease_goes_a_minute_after_its_deadline() {
    let clock = ManualClock::new();
    let (from, to) = (large_node(&clock), node(Routing::Ranges, &clock));
    for lease in fill(&from) {
        lease.detach();
    }
    let longer = from.try_acquire(LONG_NAME, 1, 2 * TTL).unwrap();
    move_shard(&from, &to, all_keys(), 2);
    from.trim();
    assert_eq!(from.stats().names, MANY + 1);

    clock.advance(TTL + 61 * SECOND);
    drive(&from);
    assert_eq!(from.stats().names, 1);
    assert!(matches!(
        longer.renew(TTL),
        Err(RenewError::NotServed { .. })
    ));
    clock.advance(TTL);
    drive(&from);
    assert_eq!((from.stats().names, from.next_wakeup()), (0, None));
}

#[test]
fn a_name_stays_beyond_its_old_deadline_if_the_lease_has_come_back() {
    let clock = ManualClock::new();
    let (a, b) = (large_node(&clock), node(Routing::Ranges, &clock));
    let lease = a.try_acquire(LONG_NAME, 1, TTL).unwrap();
    let (key, token) = (lease.key(), lease.detach());
    move_shard(&a, &b, all_keys(), 2);
    b.renew(key, token, 3 * TTL).unwrap();
    move_shard(&b, &a, all_keys(), 3);
    clock.advance(2 * TTL);
    drive(&a);
    assert_eq!(a.release(key, token), Ok(()));
}

#[test]
fn a_snapshot_has_the_long_names_of_a_range_that_has_moved() {
    let clock = ManualClock::new();
    let [from, to] = [(); 2].map(|()| ranged(LockManager::builder().introspection(true), &clock));
    from.open(all_keys(), 1).unwrap();
    let token = from.try_acquire(LONG_NAME, 1, TTL).unwrap().detach();
    move_shard(&from, &to, all_keys(), 2);
    assert_eq!(to.snapshot()[0].name.as_deref(), Some(LONG_NAME));
    to.release(LONG_NAME, token).unwrap();
    to.trim();
    assert_eq!(to.stats().names, 0);
}

/// Names of each length up to beyond the longest that fits in a cell, in two shards.
fn of_each_length() -> Vec<String> {
    let name = |length: usize| ["a", "z"].map(|first| format!("{first}{length:é<length$}"));
    let ascii = |length: usize| ["a", "z"].map(|first| format!("{first}{length:-<length$}"));
    let lengths = || (3..300).chain([5_000]);
    lengths()
        .flat_map(ascii)
        .chain(lengths().flat_map(name))
        .collect()
}

#[test]
fn names_of_any_length_go_with_their_shard_after_the_table_has_grown() {
    let (clock, low) = (ManualClock::new(), Span::keys("", "m"));
    let [from, to] = [(); 2].map(|()| ranged(LockManager::builder().introspection(true), &clock));
    from.open(&low, 1).unwrap();
    from.open(Span::keys("m", ""), 1).unwrap();
    let mut names = of_each_length();
    names.sort_unstable();
    names.dedup();
    let mut transaction = from.transaction(1, TTL);
    for (at, name) in names.iter().enumerate() {
        match at % 3 {
            0 => _ = from.try_acquire(name, 1, TTL).unwrap().detach(),
            1 => _ = from.acquire(name, 1, TTL).shared().wait().unwrap().detach(),
            _ => _ = transaction.try_lock(name, Mode::Exclusive).unwrap(),
        }
    }
    let grant = |row| {
        from.try_acquire(format!("zz/{LONG_NAME}/{row}"), 1, TTL)
            .unwrap()
    };
    drop((0..MANY).map(grant).collect::<Vec<_>>());
    from.trim();
    move_shard(&from, &to, low, 2);
    let shown = |node: &Node| {
        let snapshot = node.snapshot().into_iter();
        let mut shown: Vec<_> = snapshot.map(|key| key.name.unwrap().to_string()).collect();
        shown.sort_unstable();
        shown
    };
    let (moved, stayed) = names.split_at(names.partition_point(|name| **name < *"m"));
    assert_eq!((&*shown(&to), &*shown(&from)), (moved, stayed));
}

/// I9.
#[test]
fn no_name_is_kept_apart_from_its_lease() {
    let node = large_node(&ManualClock::new());
    let held = node.try_acquire(LONG_NAME, 1, TTL).unwrap();
    assert_eq!(node.stats().names, 0);
    let mut waiter = Task::pending(node.acquire(LONG_NAME, 2, TTL));
    drop(held);
    let lease = waiter.granted();
    drop(waiter);
    assert_eq!(node.stats().names, 0);
    assert_eq!(node.shard(all_keys()).stats().leases, 1);
    assert_eq!(node.release(lease.key(), lease.detach()), Ok(()));
}

/// A name with the key of all others of this type.
struct Colliding(&'static str);

impl ToKey for Colliding {
    fn to_key(&self, seed: &HashSeed) -> Key {
        LONG_NAME.to_key(seed)
    }

    fn key_bytes(&self) -> Option<&[u8]> {
        Some(self.0.as_bytes())
    }
}

/// I1: a lease of the second name would get its token from the first one's shard, and leave with
/// that.
#[test]
fn a_name_is_not_granted_beside_another_with_the_same_key() {
    const FIRST: Colliding = Colliding("a name in the lower shard");
    const SERVED: &str = "other names are served here";
    const ELSEWHERE: &str = "the name of no shard here";
    for sharers in [1, 30] {
        let node = ranged(LockManager::builder(), &ManualClock::new());
        node.open(Span::keys("", "m"), 1).unwrap();
        node.open(Span::keys("m", "t"), 5).unwrap();
        let share = |name| node.acquire(name, 1, TTL).mode(Mode::IntentionShared);
        let crowd: Vec<_> = (0..sharers).map(|_| share(FIRST).wait().unwrap()).collect();
        for name in [SERVED, ELSEWHERE] {
            let refusal = share(Colliding(name)).wait().map(drop);
            assert_eq!(refusal, Err(AcquireError::Unroutable));
        }
        assert!(share(FIRST).wait().is_ok());
        drop(crowd);
        node.local_holders(FIRST).unwrap();
        assert!(node.try_acquire(Colliding(ELSEWHERE), 1, TTL).is_err());
        let lease = node.try_acquire(Colliding(SERVED), 1, TTL);
        assert_eq!(
            lease.unwrap().token().get() >> 43,
            5,
            "the epoch of its own shard"
        );
    }
}

/// Loses so many leases that no name of an earlier one stays.
fn forget_lost_names(node: &Node) {
    for name in (0..2 * MANY).map(|row| format!("{LONG_NAME}/{row}")) {
        node.try_acquire(&name, 1, TTL).unwrap().detach();
        node.revoke(&name).unwrap();
    }
}

/// I9.
#[test]
fn only_the_last_lost_names_stay() {
    let node = large_node(&ManualClock::new());
    forget_lost_names(&node);
    assert_eq!(node.stats().names, 8_192);
}

/// A node that has a shard with `LONG_NAME`, and has given its other shard away.
fn with_a_part(clock: &ManualClock) -> Node {
    let (node, other) = (large_node(clock), node(Routing::Ranges, clock));
    node.split(Span::keys("", "m"), Span::keys("m", ""), 2)
        .unwrap();
    move_shard(&node, &other, Span::keys("m", ""), 3);
    node
}

#[test]
fn a_transaction_knows_the_shard_of_a_lock_however_it_was_lost() {
    for loss in ["expiry", "revocation", "replacement", "transfer", "abort"] {
        // In a cell, and in a lane.
        for sharers in [0, 12] {
            let clock = ManualClock::new();
            let (node, mode) = (with_a_part(&clock), Mode::IntentionExclusive);
            let share = |owner| node.acquire(LONG_NAME, owner, TTL).mode(mode).wait();
            let others: Vec<_> = (2..2 + sharers)
                .map(|owner| share(owner).unwrap())
                .collect();
            let mut transaction = node.transaction(1, TTL);
            let token = transaction.try_lock(LONG_NAME, mode).unwrap();
            let key = transaction.tokens().next().unwrap().0;
            drop(others);
            match loss {
                "expiry" => clock.advance(2 * TTL),
                "revocation" => drop(node.revoke(LONG_NAME).unwrap()),
                "replacement" => drop(node.replace(LONG_NAME, 2, TTL).unwrap()),
                "transfer" => {
                    node.transfer(LONG_NAME, token, 2).unwrap();
                    node.release(LONG_NAME, token).unwrap();
                }
                _ => assert!(transaction.handle().abort()),
            }
            drive(&node);
            assert!(node.is_empty(), "{loss}");
            let over = Err(RenewError::Expired { token });
            assert_eq!(node.renew(key, token, TTL), over, "{loss}");
            assert_eq!(transaction.take_moved(), [], "{loss}");
            let resumed = node.transaction(1, TTL).resume([(key, token)]);
            assert_eq!(resumed, Err(TransactionError::Lost { key, token }));
        }
    }
}

#[test]
fn a_lost_name_outlasts_the_time_for_which_an_earlier_move_has_kept_it() {
    let clock = ManualClock::new();
    let (a, b) = (with_a_part(&clock), node(Routing::Ranges, &clock));
    let lease = a.try_acquire(LONG_NAME, 1, TTL).unwrap();
    let (key, token) = (lease.key(), lease.detach());
    move_shard(&a, &b, Span::keys("", "m"), 4);
    move_shard(&b, &a, Span::keys("", "m"), 5);
    a.revoke(LONG_NAME).unwrap();
    clock.advance(10 * TTL);
    drive(&a);
    assert_eq!(a.release(key, token), Err(ReleaseError::Expired { token }));
}

#[test]
fn a_lease_that_has_expired_with_its_session_is_over_by_its_key() {
    let clock = ManualClock::new();
    let node = with_a_part(&clock);
    let session = node.session(1, TTL).unwrap();
    let lease = session.try_acquire(LONG_NAME).unwrap();
    clock.advance(2 * TTL);
    drive(&node);
    let token = lease.token();
    let released = node.release(lease.key(), token);
    assert_eq!(released, Err(ReleaseError::Expired { token }));
}

#[test]
fn a_lock_that_is_resumed_by_its_name_is_lost_on_its_node_and_has_moved_on_another() {
    let node = with_a_part(&ManualClock::new());
    let lease = node.try_acquire(LONG_NAME, 1, TTL).unwrap();
    let token = lease.token();
    drop(lease);
    let resume = |name: &str| node.transaction(1, TTL).resume([(name, token)]);
    assert_eq!(resume(LONG_NAME).unwrap_err().remedy(), Remedy::Over);
    let elsewhere = resume(&format!("z{LONG_NAME}"));
    assert_eq!(elsewhere.unwrap_err().remedy(), Remedy::Elsewhere);
}

#[test]
fn a_lock_that_was_lost_with_its_name_fails_the_resumption_after_a_move() {
    let clock = ManualClock::new();
    let (from, to) = (large_node(&clock), node(Routing::Ranges, &clock));
    let (mut before, mut after) = (from.transaction(1, TTL), to.transaction(1, TTL));
    for key in [LONG_NAME, "short"] {
        before.try_lock(key, Mode::Exclusive).unwrap();
    }
    from.revoke(LONG_NAME).unwrap();
    forget_lost_names(&from);
    move_shard(&from, &to, all_keys(), 2);
    assert!(after.resume(before.take_moved()).is_err());
}

#[test]
fn the_upgrade_of_a_lease_that_has_ended_with_its_name_says_that_it_is_over() {
    let node = large_node(&ManualClock::new());
    let mut lease = node.acquire(LONG_NAME, 1, TTL).shared().wait().unwrap();
    node.revoke(LONG_NAME).unwrap();
    forget_lost_names(&node);
    let token = lease.token();
    assert_eq!(
        lease.upgrade(TTL).wait(),
        Err(AcquireError::Lapsed { token })
    );
}

#[test]
fn a_guard_whose_name_has_gone_does_not_call_its_moved_lease_expired() {
    let clock = ManualClock::new();
    let (from, to) = (large_node(&clock), node(Routing::Ranges, &clock));
    let lease = from.try_acquire(LONG_NAME, 1, TTL).unwrap();
    move_shard(&from, &to, all_keys(), 2);
    for _ in 0..200 {
        clock.advance(SECOND);
        drive(&from);
        to.renew(LONG_NAME, lease.token(), TTL).unwrap();
    }
    assert_eq!(lease.renew(TTL).unwrap_err().remedy(), Remedy::Elsewhere);
    assert_eq!(lease.release().unwrap_err().remedy(), Remedy::Elsewhere);
}
