//! The heap of all nodes together, while callers ask for more than a server can give.

mod held_leases;
mod held_records;

use std::alloc::System;
use std::time::Duration;

use cap::Cap;
use tenure::Mode;
use tenure_simulator::load::{Millis, SECOND, Setting, World};
use tenure_test_support::effort::sample;
use tenure_test_support::process::in_own_process;

#[global_allocator]
pub(crate) static HEAP: Cap<System> = Cap::new(System, usize::MAX);

const TTL: Duration = Duration::from_secs(10);
const CALLERS: u64 = 300;
/// Longer than all that a node remembers of a caller.
const ROUND: Millis = 40 * SECOND;

/// Asks for a new key in each second, as a new owner. Leases and transactions take turns.
async fn keep_asking(world: &World, caller: u64) {
    let client = world.client(caller as usize);
    for second in 0..u64::MAX {
        let number = second * CALLERS + caller;
        world.sleep_until(number * SECOND / CALLERS).await;
        let key = world.setting.key(number as usize);
        let call = async {
            if second % 2 == 0 {
                return drop(client.acquire(key, number, TTL).await);
            }
            let mut transaction = client.transaction(number, TTL);
            _ = transaction.lock(key, Mode::Exclusive).await;
        };
        world.timeout(SECOND, call).await;
    }
}

/// The most bytes that are allocated during one round.
async fn peak(world: &World) -> usize {
    let end = world.now() + ROUND;
    let mut most = 0;
    while world.now() < end {
        world.sleep(100).await;
        most = most.max(HEAP.allocated());
    }
    most
}

fn stays_level(has_logs: bool, fault: fn(&World)) {
    let setting = Setting {
        message_time: 5,
        has_logs,
        ..Setting::new(1, 4)
    };
    setting.run(async move |world| {
        let idle = HEAP.allocated();
        for caller in 0..CALLERS {
            world.spawn(async move |world| keep_asking(world, caller).await);
        }
        world.sleep(SECOND).await;
        fault(world);
        // Tables keep the room that they have once needed.
        world.sleep(2 * ROUND).await;
        let mut peaks = vec![];
        for _ in 0..=sample(7) {
            peaks.push((peak(world).await - idle) / 1024);
        }
        println!("KiB in each round: {peaks:?}");
        assert!(peaks.iter().all(|peak| 10 * peak <= 11 * peaks[0]));
    });
}

#[test]
fn it_stays_level_under_overload() {
    in_own_process("memory::it_stays_level_under_overload", || {
        stays_level(false, |_| ());
    });
}

#[test]
fn it_stays_level_while_a_server_stalls() {
    in_own_process("memory::it_stays_level_while_a_server_stalls", || {
        stays_level(false, |world| world.cluster().stall(0, 100 * ROUND));
    });
}

#[test]
fn it_stays_level_while_a_log_stalls() {
    in_own_process("memory::it_stays_level_while_a_log_stalls", || {
        stays_level(true, |world| {
            world.cluster().setting.commit_time = 100 * ROUND;
        });
    });
}
