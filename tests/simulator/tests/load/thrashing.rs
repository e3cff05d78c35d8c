//! Backlogs of transfers in a cluster. Each locks two of 20 accounts one by one, restarts after a
//! deadlock, prepares and commits.

use std::cell::Cell;
use std::rc::Rc;

use fastrand::Rng;
use tenure_simulator::load::{Millis, SECOND, Setting, Task, World};
use tenure_test_support::effort::sample;

const ACCOUNTS: usize = 20;
/// In transfers a second.
const RATE: u64 = 200;

fn two_accounts(rng: &mut Rng) -> [usize; 2] {
    let from = rng.usize(..ACCOUNTS);
    [from, (from + rng.usize(1..ACCOUNTS)) % ACCOUNTS]
}

async fn transfer(world: &World, caller: usize, accounts: [usize; 2]) {
    let mut transfer = world.begin(caller);
    loop {
        transfer.write_each(&accounts).await;
        if transfer.prepare().await.is_ok() {
            break;
        }
        transfer.restart();
    }
    transfer.commit().await.unwrap();
}

/// Starts transfers at a fixed rate from now on. Returns the count of those that are under way.
fn start_arrivals(world: &World, seed: u64) -> Rc<Cell<u64>> {
    let backlog = Rc::new(Cell::new(0));
    let shared = Rc::clone(&backlog);
    world.spawn(async move |world| {
        let mut rng = Rng::with_seed(seed);
        for caller in 0..usize::MAX {
            world.sleep(SECOND / RATE).await;
            let accounts = two_accounts(&mut rng);
            let backlog = Rc::clone(&shared);
            backlog.set(backlog.get() + 1);
            world.spawn(async move |world| {
                transfer(world, caller, accounts).await;
                backlog.set(backlog.get() - 1);
            });
        }
    });
    backlog
}

#[test]
fn the_backlog_of_a_stall_drains() {
    const STALL: Millis = 4 * SECOND;
    for seed in 0..sample(4) {
        Setting::new(3, 3).run(async move |world| {
            let backlog = start_arrivals(world, seed);
            world.sleep(SECOND).await;
            world.cluster().stall(0, STALL);
            world.sleep(STALL).await;
            let highest = backlog.get();
            assert!(highest > 3 * RATE, "the stall stops {highest} transfers");
            let start = world.now();
            while backlog.get() > RATE / 20 {
                let left = backlog.get();
                assert!(world.now() < start + 6 * SECOND, "{highest} become {left}");
                world.sleep(100).await;
            }
            let time = world.now() - start;
            println!("seed {seed}: {highest} transfers drain in {time} ms");
        });
    }
}

/// The time for 1,000 transfers that begin at once, or `None` if that is over the `limit`.
fn time_of_a_burst(seed: u64, is_sorted: bool, limit: Millis) -> Option<Millis> {
    Setting::new(3, 3).run(async move |world| {
        let mut rng = Rng::with_seed(seed);
        let start = world.now();
        let transfers = (0..1000).map(|caller| {
            let mut accounts = two_accounts(&mut rng);
            if is_sorted {
                accounts.sort_unstable();
            }
            world.spawn(async move |world| transfer(world, caller, accounts).await)
        });
        let ended = world.timeout(limit, Task::join(transfers)).await;
        let time = world.now() - start;
        let history = world.history();
        println!(
            "seed {seed}, sorted {is_sorted}: {} commits in {time} ms, {} deadlocks",
            history.commits(),
            history.deadlocks(),
        );
        ended.map(|_| time)
    })
}

#[test]
fn a_burst_takes_at_most_three_times_as_long_as_with_sorted_keys() {
    for seed in 0..sample(4) {
        let sorted = time_of_a_burst(seed, true, 60 * SECOND).unwrap();
        assert!(time_of_a_burst(seed, false, 3 * sorted).is_some());
    }
}

/// Eight callers keep account 0 busy, and each of them has another lock when it asks for it.
#[test]
fn transactions_with_locks_do_not_starve_one_without() {
    const CALLERS: usize = 8;
    for servers in [1, 3] {
        Setting::new(servers, 3).run(async |world| {
            for caller in 1..=CALLERS {
                world.spawn(async move |world| {
                    loop {
                        transfer(world, caller, [caller, 0]).await;
                    }
                });
            }
            world.sleep(SECOND).await;
            let before = world.history().commits();
            let answer = world.timeout(SECOND, world.begin(0).write(0)).await;
            assert_eq!(answer, Some(Ok(())));
            let ahead = world.history().commits() - before;
            println!("{ahead} transfers come first");
            // Those that were there, and eight that pass it.
            assert!((CALLERS + 2..=CALLERS + 8).contains(&ahead), "{ahead}");
        });
    }
}
