//! A wait: how long it lives, what it costs, and the renewal of its transaction's locks.

use std::time::Duration;

use tenure::Mode;
use tenure_simulator::load::{Millis, SECOND, Setting, Task, World};

use crate::failovers::Change;

const TTL: Duration = Duration::from_secs(120);
const OUTAGE: Millis = 25 * SECOND;

#[test]
fn the_bytes_of_a_wait_do_not_grow_with_the_locks_of_the_waiter() {
    let [few, many] = [3, 10_000].map(|locks| {
        Setting::new(3, 2).run(async move |world| {
            let mut holder = world.begin(0);
            holder.write(0).await.unwrap();
            let mut waiter = world.begin(1);
            waiter.lock_all(1..=locks, Mode::Exclusive).await.unwrap();
            world.cluster().take_traffic();
            assert_eq!(world.timeout(2 * SECOND, waiter.write(0)).await, None);
            world.cluster().take_traffic().bytes
        })
    });
    println!("a wait of 2 s: {few} bytes with 3 locks, {many} with 10,000");
    assert!(2 * many <= 3 * few);
}

#[test]
fn a_wait_renews_beyond_the_max_hold() {
    for held in [1, 3] {
        Setting::new(3, 2).run(async move |world| {
            let mut holder = world.begin(0);
            holder.write(0).await.unwrap();
            let waiter = world.spawn(async move |world| {
                let mut waiter = world.begin_with_ttl(1, SECOND).auto_renew(2 * SECOND);
                waiter.write(held).await.unwrap();
                waiter.write(0).await.unwrap();
                waiter.commit().await
            });
            world.sleep(10 * SECOND).await;
            holder.commit().await.unwrap();
            waiter.await.unwrap();
        });
    }
}

/// Waits for a lease on key 0, and drops it. Returns the time of the grant.
fn start_waiter(world: &World, caller: usize) -> Task<Millis> {
    world.spawn(async move |world| {
        let client = world.client(caller);
        let request = client.acquire(world.setting.key(0), caller as u64, TTL);
        drop(request.await.unwrap());
        world.now()
    })
}

#[test]
fn a_wait_ends_with_its_silent_client() {
    for polls in [false, true] {
        let setting = Setting {
            polls,
            ..Setting::new(3, 3)
        };
        setting.run(async move |world| {
            let mut holder = world.begin(0);
            holder.write(0).await.unwrap();
            start_waiter(world, 1);
            world.sleep(SECOND).await;
            let next = start_waiter(world, 2);
            world.sleep(SECOND).await;
            world.cluster().cut_off(1, 600 * SECOND);
            world.sleep(2 * SECOND).await;
            holder.commit().await.unwrap();
            let limit = if polls { SECOND } else { 20 };
            assert!(world.timeout(limit, next).await.is_some());
        });
    }
}

/// Six callers join a queue. The holder commits a few seconds after the fault.
fn outlasts(fault: impl AsyncFn(&World) + Copy + 'static) {
    for (clients, has_directory) in [(7, true), (7, false), (1, false)] {
        let setting = Setting {
            has_directory,
            ..Setting::new(3, clients)
        };
        setting.run(async move |world| {
            let mut holder = world.begin_with_ttl(0, 120 * SECOND);
            holder.write(0).await.unwrap();
            let mut waiters = vec![];
            for caller in [4, 2, 6, 1, 5, 3] {
                waiters.push(start_waiter(world, caller));
                world.sleep(173).await;
            }
            fault(world).await;
            world.sleep(5 * SECOND).await;
            holder.commit().await.unwrap();
            let committed = world.now();
            let grants = Task::join(waiters).await;
            assert!(grants.is_sorted(), "{grants:?}");
            assert!(grants[5] <= committed + 100, "{grants:?}");
        });
    }
}

#[test]
fn a_wait_outlasts_an_outage_of_the_network_with_its_turn() {
    // After the longer one, the node has forgotten its links.
    for outage in [OUTAGE, 2 * OUTAGE] {
        outlasts(async move |world| {
            world.cluster().loss = 100;
            world.sleep(outage).await;
            world.cluster().loss = 0;
        });
    }
}

#[test]
fn a_wait_outlasts_a_stall_of_its_log_with_its_turn() {
    outlasts(async |world| {
        world.cluster().stall_logs(OUTAGE);
        world.sleep(OUTAGE).await;
    });
}

#[test]
fn a_wait_outlasts_a_stall_of_its_server_with_its_turn() {
    outlasts(async |world| {
        world.cluster().stall(0, OUTAGE);
        world.sleep(OUTAGE).await;
    });
}

#[test]
fn a_wait_outlasts_an_outage_that_ends_in_a_failover_with_its_turn() {
    outlasts(async |world| {
        world.cluster().stall(0, 2 * OUTAGE);
        world.sleep(OUTAGE).await;
        Change::Crash.make(world, 0).await;
    });
}

#[test]
fn idle_waiters_cause_no_traffic_that_grows_with_their_number() {
    let [few, many] = [1, 500].map(|waiters| {
        Setting::new(1, 1).run(async move |world| {
            let mut holder = world.begin_with_ttl(0, 120 * SECOND);
            holder.write(0).await.unwrap();
            for caller in 0..waiters {
                start_waiter(world, caller);
            }
            world.sleep(5 * SECOND).await;
            world.cluster().take_traffic();
            world.sleep(10 * SECOND).await;
            world.cluster().take_traffic()
        })
    });
    println!("1 waiter: {few:?}; 500 waiters: {many:?}");
    assert!(many.requests <= few.requests + 1 && many.proposals <= few.proposals + 1);
    assert!(2 * many.bytes <= 3 * few.bytes);
}
