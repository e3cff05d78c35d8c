//! The locks of a transaction that waits: their cost and their renewal.

use tenure::Mode;
use tenure_simulator::load::{SECOND, Setting};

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
