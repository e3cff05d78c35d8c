//! The release of a dropped guard rides on the next write of its journal. A caller never waits
//! for that.

use std::pin::pin;

use tenure::Lease;
use tenure::Mode::Exclusive;

use crate::coordinator::timed::{ROUND_TRIP, TTL, Timed};

/// In milliseconds, like all times of this world.
const LONGEST_DELAY: u64 = 20;

fn lease<'w>(world: &'w Timed, key: &str) -> Lease<'w> {
    world.run(world.client().acquire(key, 1, TTL)).unwrap()
}

/// Whether the key is free after a failover of the first log that loses all that is not committed.
fn is_free_after_a_failover(world: &Timed, key: &str) -> bool {
    world.logs[0][0].deposed();
    world.logs[0][1].elected(1);
    world.pass(10 * ROUND_TRIP);
    world.nodes[1].try_acquire(key, 2, TTL).is_ok()
}

#[test]
fn a_dropped_guard_takes_no_write_of_its_own_while_others_follow() {
    const PAIRS: usize = 20;
    let world = Timed::new();
    let ((), cost) = world.measure(async {
        for number in 0..PAIRS {
            let key = format!("a{number}");
            let lease = world.client().acquire(&key, 1, TTL).await;
            // Its release arrives well before the next request.
            drop(lease.unwrap());
            let elsewhere = world.client().acquire("r", 1, TTL).await;
            drop(elsewhere.unwrap());
        }
    });
    assert!(cost.commits <= 2 * PAIRS + 2, "{cost:?}");
}

#[test]
fn the_release_of_a_dropped_guard_commits_soon_without_another_write() {
    let world = Timed::new();
    drop(lease(&world, "a"));
    assert_eq!(world.cost_of(LONGEST_DELAY / 2).commits, 0);
    assert_eq!(world.cost_of(LONGEST_DELAY).commits, 1);
    assert!(is_free_after_a_failover(&world, "a"));
}

#[test]
fn a_steady_stream_of_dropped_guards_does_not_put_off_the_first_release() {
    let world = Timed::new();
    let leases: Vec<_> = (0..2 * LONGEST_DELAY)
        .map(|number| lease(&world, &format!("a{number}")))
        .collect();
    for lease in leases {
        drop(lease);
        world.tick();
    }
    assert!(is_free_after_a_failover(&world, "a0"));
}

#[test]
fn a_dropped_transaction_rides_on_the_next_write_too() {
    let world = Timed::new();
    let mut transaction = world.client().transaction(1, TTL);
    world.run(transaction.lock("a", Exclusive)).unwrap();
    world.run(transaction.prepare_async()).unwrap();
    drop(transaction);
    assert_eq!(world.cost_of(LONGEST_DELAY / 2).commits, 0);
    let _other = lease(&world, "b");
    assert!(is_free_after_a_failover(&world, "a"));
}

#[test]
fn a_waiter_gets_the_key_of_a_dropped_guard_without_a_delay() {
    let world = Timed::new();
    let first = lease(&world, "a");
    let mut waiter = pin!(world.client().acquire("a", 2, TTL));
    assert!(world.run_for(2 * ROUND_TRIP, waiter.as_mut()).is_none());
    let token = first.token();
    drop(first);
    let second = world.run_for(2 * ROUND_TRIP, waiter).expect("its turn");
    assert!(second.unwrap().token() > token);
}

#[test]
fn a_release_behind_a_dropped_guard_is_durable_when_it_returns_and_is_not_delayed() {
    let world = Timed::new();
    let [dropped, released] = ["a", "b"].map(|key| lease(&world, key));
    drop(dropped);
    world.pass(2);
    let release = world.run_for(2 * ROUND_TRIP, pin!(released.release_async()));
    release.expect("an answer").unwrap();
    assert!(is_free_after_a_failover(&world, "b"));
    assert!(world.nodes[1].try_acquire("a", 2, TTL).is_ok());
}
