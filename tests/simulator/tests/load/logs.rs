//! Slow disks and slow commits.

use std::time::Duration;

use tenure_simulator::load::{Millis, SECOND, Setting, Task, World};

use crate::overload::hold_leases;

const LOGS: usize = 45;
const TTL: Duration = Duration::from_secs(30);

/// Each log has a caller, which takes one durable lock after the other. The disk has time for 3,000
/// entries in the minute.
fn share_a_slow_disk(lock: impl AsyncFn(&World, String) -> bool + Copy + 'static) {
    let setting = Setting {
        shards: LOGS,
        grants_before_durable: true,
        ..Setting::new(1, 1)
    };
    setting.run(async move |world| {
        world.cluster().setting.entry_time = 20;
        let end = world.now() + 60 * SECOND;
        let caller = |log: usize| {
            world.spawn(async move |world| {
                let mut locks = 0;
                for key in (log..).step_by(LOGS) {
                    let request = lock(world, world.setting.key(key));
                    match world.timeout(end - world.now(), request).await {
                        Some(true) => locks += 1,
                        Some(false) if world.now() + 100 < end => world.sleep(100).await,
                        _ => break,
                    }
                }
                locks
            })
        };
        let locks: usize = Task::join((0..LOGS).map(caller)).await.iter().sum();
        let traffic = world.cluster().take_traffic();
        println!("{locks} durable locks in a minute, {traffic:?}");
        assert!(locks >= 2_500);
    });
}

#[test]
fn busy_logs_share_a_slow_disk() {
    share_a_slow_disk(async |world, key| {
        let durable = {
            let cluster = world.cluster();
            let server = cluster.servers().next().unwrap();
            let Ok(lease) = server.try_acquire(&key, 1, TTL) else {
                return false;
            };
            server.durable(&key, lease.detach())
        };
        durable.await.is_ok()
    });
}

#[test]
fn busy_logs_share_a_slow_disk_for_a_client() {
    share_a_slow_disk(async |world, key| {
        // It does not expire within the run. That would take an entry of its own.
        let lease = world.client(0).acquire(key, 1, 4 * TTL).await;
        lease.map(tenure::Lease::detach).is_ok()
    });
}

#[test]
fn leases_are_kept_while_commits_take_700_ms() {
    Setting::new(3, 4).run(async |world| {
        let holders = hold_leases(world, 20, Duration::from_secs(3)).await;
        world.cluster().setting.commit_time = 700;
        world.sleep(30 * SECOND).await;
        let lost = holders.iter().filter(|it| it.is_finished()).count();
        println!("{lost} of 20 leases are lost");
        assert_eq!(lost, 0);
    });
}

#[test]
fn transactions_are_kept_while_commits_take_700_ms() {
    Setting::new(3, 4).run(async |world| {
        world.cluster().setting.commit_time = 700;
        let holder = |key| {
            world.spawn(async move |world| {
                world.sleep(53 * key as u64).await;
                let mut holder = world
                    .begin_with_ttl(key, 3 * SECOND)
                    .auto_renew(60 * SECOND);
                holder.write(key).await.unwrap();
                world.sleep(30 * SECOND).await;
                holder.commit().await
            })
        };
        let commits = Task::join((0..20).map(holder)).await;
        let lost = commits.iter().filter(|it| it.is_err()).count();
        println!("{lost} of 20 transactions are lost");
        assert_eq!(lost, 0);
    });
}

/// The requests in 80 s. Every 500 ms one of so many callers comes, and gives up after 1 s.
fn requests_of_impatient_callers(setting: Setting, callers: usize, stall: Millis) -> usize {
    setting.run(async move |world| {
        let call = async |world: &World, key| {
            let request = world.client(0).acquire(world.setting.key(key), 1, TTL);
            world.timeout(SECOND, request).await.is_some()
        };
        assert!(call(world, callers).await);
        world.sleep(SECOND).await;
        world.cluster().take_traffic();
        world.cluster().stall_logs(stall);
        let end = world.now() + 80 * SECOND;
        for key in 0..callers {
            world.spawn(async move |world| assert_eq!(call(world, key).await, stall == 0));
            world.sleep(500).await;
        }
        world.sleep_until(end).await;
        world.cluster().take_traffic().requests
    })
}

#[test]
fn callers_that_give_up_on_a_stalled_log_cause_few_messages() {
    for polls in [false, true] {
        let setting = Setting {
            polls,
            ..Setting::new(1, 1)
        };
        for callers in [4, 20] {
            let [healthy, stalled] = [0, 81 * SECOND]
                .map(|stall| requests_of_impatient_callers(setting, callers, stall));
            println!("{callers} callers: {healthy} requests; {stalled} while the log stalls");
            assert!(stalled <= 5 * healthy);
        }
    }
}
