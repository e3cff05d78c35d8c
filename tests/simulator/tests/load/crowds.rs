//! More client nodes than their server takes messages in a second. So each of them has few replies
//! to learn from. The server takes 25 ms a message, behind a queue of 5 s.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use tenure_simulator::load::{Millis, SECOND, Setting, World};

const TTL: Duration = Duration::from_secs(10);
/// In callers a second, at two messages for each.
const CAPACITY: u64 = 20;
const NO_TIMEOUT: Millis = 1000 * SECOND;

const fn crowd(clients: usize) -> Setting {
    Setting {
        message_time: 25,
        queue: 205,
        has_logs: false,
        ..Setting::new(1, clients)
    }
}

/// So many callers take and drop a lease in each second from now on. Returns a count of grants.
fn start_callers(world: &World, rate: u64, timeout: Millis) -> Rc<Cell<u64>> {
    let grants = Rc::new(Cell::new(0));
    let shared = Rc::clone(&grants);
    world.spawn(async move |world| {
        for number in 0..u64::MAX {
            world.sleep_until(number * SECOND / rate).await;
            let grants = Rc::clone(&shared);
            world.spawn(async move |world| {
                let key = world.setting.key(number as usize);
                let request = world.client(number as usize).acquire(key, number, TTL);
                if let Some(Ok(_)) = world.timeout(timeout, request).await {
                    grants.set(grants.get() + 1);
                }
            });
        }
    });
    grants
}

/// The grants a second, in each of so many periods of 10 s.
async fn rates(world: &World, grants: &Cell<u64>, periods: usize) -> Vec<u64> {
    let mut rates = vec![];
    for _ in 0..periods {
        grants.set(0);
        world.sleep(10 * SECOND).await;
        rates.push(grants.get() / 10);
    }
    println!("{} clients: {rates:?}", world.setting.clients);
    rates
}

#[test]
fn a_stall_at_half_the_capacity_leaves_no_lasting_queue() {
    crowd(200).run(async |world| {
        let grants = start_callers(world, CAPACITY / 2, NO_TIMEOUT);
        world.sleep(2 * SECOND).await;
        world.cluster().stall(0, 2 * SECOND);
        let rates = rates(world, &grants, 9).await;
        assert!(rates[7..].iter().all(|rate| 10 * rate >= 9 * CAPACITY / 2));
    });
}

#[test]
fn grants_return_at_three_times_the_capacity() {
    for timeout in [SECOND, NO_TIMEOUT] {
        crowd(80).run(async move |world| {
            let grants = start_callers(world, 3 * CAPACITY, timeout);
            let rates = rates(world, &grants, 7).await;
            assert!(rates[4..].iter().all(|rate| 2 * rate >= CAPACITY));
        });
    }
}
