//! Hot accounts: each transfer locks two of 30 one by one, works for 1 ms, and commits.

use fastrand::Rng;
use tenure_simulator::load::{Millis, SECOND, Setting, World};
use tenure_test_support::effort::{is_sample, sample};

use crate::failovers::Change;

const ACCOUNTS: usize = 30;
/// No caller starves.
const LONGEST_WAIT: Millis = 1200;

pub(crate) fn start_transfers(world: &World, callers: usize) {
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

/// In 10 s. A sample has 1 s.
fn commits(setting: Setting, callers: usize) -> usize {
    setting.run(async move |world| {
        start_transfers(world, callers);
        let time = SECOND * sample(10);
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
        assert!(wait <= LONGEST_WAIT, "a wait of {wait} ms");
        commits
    })
}

/// `former` is the count of one server with a polling search for deadlocks. The order of the grants
/// moves that by a few percent.
fn compare(callers: usize, clients: usize, former: usize) {
    let [one, three] = [1, 3].map(|servers| commits(Setting::new(servers, clients), callers));
    assert!(is_sample() || 100 * one >= 95 * former, "{one} commits");
    assert!(10 * three >= 7 * one, "{three} commits against {one}");
}

#[test]
fn three_servers_keep_up_with_one_for_16_clients() {
    compare(16, 16, 12_095);
}

#[test]
fn three_servers_keep_up_with_one_for_32_clients() {
    compare(32, 32, 7_923);
}

#[test]
fn three_servers_keep_up_with_one_for_64_clients() {
    compare(64, 64, 2_617);
}

#[test]
fn three_servers_keep_up_with_one_for_64_callers_of_one_client() {
    compare(64, 1, 2_632);
}

#[test]
fn the_rate_of_16_clients_holds_with_64() {
    let [few, many] = [16, 64].map(|callers| commits(Setting::new(3, callers), callers));
    assert!(10 * many >= 8 * few, "{many} commits against {few}");
}

/// Eight callers on servers that take 1 ms a message, and a disk that takes 1 ms an entry.
fn recovers(fault: impl AsyncFnOnce(&World) + 'static) {
    let setting = Setting {
        message_time: 1,
        entry_time: 1,
        has_directory: false,
        ..Setting::new(3, 4)
    };
    setting.run(async |world| {
        start_transfers(world, 8);
        let former = commits_within(world, 2 * SECOND).await;
        fault(world).await;
        for second in (2..=10).step_by(2) {
            let commits = commits_within(world, 2 * SECOND).await;
            println!("{commits} commits in the 2 s up to {second} s after it, {former} before");
            if 10 * commits >= 9 * former {
                return;
            }
        }
        panic!("the rate stays low");
    });
}

#[test]
fn transfers_recover_from_a_stall() {
    for stall in [2 * SECOND, 60 * SECOND] {
        recovers(async move |world| {
            world.cluster().stall(0, stall);
            world.sleep(stall).await;
        });
    }
}

#[test]
fn transfers_recover_from_lost_messages() {
    recovers(async |world| {
        world.cluster().loss = 30;
        world.sleep(5 * SECOND).await;
        world.cluster().loss = 0;
    });
}

#[test]
fn transfers_recover_from_a_crash() {
    recovers(async |world| {
        Change::Crash.make(world, 0).await;
        // Two servers have less capacity than three.
        world.sleep(2 * SECOND).await;
        world.hand_over(0, 0).await.unwrap();
    });
}
