//! Hot accounts: each transfer locks two of 30 one by one, works for 1 ms, and commits.

use fastrand::Rng;
use tenure_test_support::effort::sample;
use tenure_test_support::simulator::load::{Millis, SECOND, Setting, World};

const ACCOUNTS: usize = 30;

fn start_transfers(world: &World, callers: usize) {
    for caller in 0..callers {
        world.spawn(async move |world| {
            let mut rng = Rng::with_seed(caller as u64).fork();
            loop {
                let from = rng.usize(..ACCOUNTS);
                let to = (from + rng.usize(1..ACCOUNTS)) % ACCOUNTS;
                let mut transfer = world.begin(caller);
                transfer.write_each(&[from, to]).await;
                world.sleep(1).await;
                // The history counts it only if it succeeds.
                _ = transfer.commit().await;
            }
        });
    }
}

async fn commits_within(world: &World, time: Millis) -> usize {
    let before = world.history().commits();
    world.sleep(time).await;
    world.history().commits() - before
}

/// In 10 s, or in 1 s of a sample.
fn commits(setting: Setting, callers: usize) -> usize {
    setting.run(async move |world| {
        start_transfers(world, callers);
        let time = sample(10 * SECOND);
        let commits = commits_within(world, time).await;
        let wait = world.history().longest_wait();
        println!(
            "{callers} callers, {} clients, {} servers: {commits} commits in {time} ms, \
             {} deadlocks, {} requests, longest wait {wait} ms",
            setting.clients,
            setting.servers,
            world.history().deadlocks(),
            world.cluster().take_traffic().requests,
        );
        commits
    })
}

fn compare(callers: usize, clients: usize) {
    let [one, three] = [1, 3].map(|servers| commits(Setting::new(servers, clients), callers));
    assert!(10 * three >= 7 * one, "{three} commits against {one}");
}

#[test]
fn three_servers_keep_up_with_one_for_16_clients() {
    compare(16, 16);
}

#[test]
fn three_servers_keep_up_with_one_for_32_clients() {
    compare(32, 32);
}

#[test]
fn three_servers_keep_up_with_one_for_64_clients() {
    compare(64, 64);
}

#[test]
fn three_servers_keep_up_with_one_for_64_callers_of_one_client() {
    compare(64, 1);
}
