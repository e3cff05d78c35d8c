//! The names of keys: under `Ranges` they go when they are no longer needed (I9), and they move with their leases.

use tenure::Lease;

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
fn roomy(clock: &ManualClock) -> Node {
    let node = ranged(LockManager::builder().initial_capacity(2 * MANY), clock);
    node.open(all_keys(), 1).unwrap();
    node
}

fn fill(node: &Node) -> Vec<Lease<'_>> {
    let grant = |row| node.try_acquire(format!("{LONG_NAME}/{row}"), 1, TTL);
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
    let stays = node.try_acquire(LONG_NAME, 1, 2 * TTL).unwrap();
    for lease in fill(&node) {
        lease.detach();
    }
    clock.advance(TTL + SECOND);
    drive(&node);
    assert_eq!(node.stats().names, 1);
    assert_eq!(stays.release(), Ok(()));
}

#[test]
fn trim_drops_the_names_that_are_not_in_use() {
    let node = roomy(&ManualClock::new());
    let mut leases = fill(&node);
    leases.truncate(10);
    node.trim();
    assert_eq!(node.stats().names, 10);
    assert!(leases.into_iter().all(|it| it.release().is_ok()));
}

#[test]
fn names_of_ended_leases_go_when_their_shard_closes() {
    let node = roomy(&ManualClock::new());
    drop(fill(&node));
    node.close(all_keys()).unwrap();
    drive(&node);
    assert_eq!(node.stats().names, 0);
}

#[test]
fn the_name_of_a_moved_lease_goes_a_minute_after_its_deadline() {
    let clock = ManualClock::new();
    let (from, to) = (roomy(&clock), node(Routing::Ranges, &clock));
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
    let (a, b) = (roomy(&clock), node(Routing::Ranges, &clock));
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
