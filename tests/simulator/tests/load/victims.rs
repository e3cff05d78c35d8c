//! The choice of a deadlock's victim, and its report. Key `n` is on server `n % 3`.

use fastrand::Rng;
use tenure::{AcquireError, Mode, Prevention, Victim};
use tenure_simulator::load::{SECOND, Setting, Task, World};
use tenure_test_support::effort::sample;

/// Returns the members of a ring of four that fail. Member 1 has the fewest locks, member 2 closes
/// the ring, and member 3 begins last.
async fn victims_of_a_ring(world: &World) -> Vec<(usize, AcquireError)> {
    let member = |at: usize| {
        world.spawn(async move |world| {
            world.sleep(100 * at as u64).await;
            let mut member = world.begin(at);
            let keys = (at..).step_by(4).take([4, 2, 5, 3][at]);
            member.lock_all(keys, Mode::Exclusive).await.unwrap();
            world.sleep_until([700, 600, 800, 500][at]).await;
            let answer = member.write((at + 1) % 4).await;
            answer.err().map(|error| (at, error))
        })
    };
    let ends = Task::join((0..4).map(member)).await;
    ends.into_iter().flatten().collect()
}

fn chooses(victim: Option<Victim>, expected: usize) {
    for (servers, clients) in [(3, 4), (3, 1), (1, 4)] {
        let setting = Setting {
            victim,
            ..Setting::new(servers, clients)
        };
        setting.run(async move |world| {
            let victims = victims_of_a_ring(world).await;
            let members: Vec<_> = victims.iter().map(|victim| victim.0).collect();
            println!("{victim:?}, {servers} servers, {clients} clients: {members:?} fails");
            assert_eq!(members, [expected]);
        });
    }
}

#[test]
fn by_default_the_victim_has_closed_the_cycle() {
    chooses(None, 2);
}

#[test]
fn the_victim_can_be_the_youngest() {
    chooses(Some(Victim::Youngest), 3);
}

#[test]
fn the_victim_can_be_the_one_with_the_fewest_locks() {
    chooses(Some(Victim::FewestLocks), 1);
}

#[test]
fn one_node_counts_and_lists_a_deadlock() {
    for servers in [1, 3] {
        Setting::new(servers, 4).run(async move |world| {
            let victims = victims_of_a_ring(world).await;
            let [(_, AcquireError::Deadlock { cycle })] = &victims[..] else {
                panic!("{victims:?}");
            };
            world.sleep(100).await;
            let counts = world.of_all_nodes(|node| node.stats().deadlocks);
            println!(
                "{servers} servers: {} waits, counted {counts:?}",
                cycle.waits.len()
            );
            assert_eq!((cycle.waits.len(), counts.iter().sum()), (4, 1_u64));
            let listed = world.of_all_nodes(|node| node.deadlocks()).concat();
            assert_eq!(listed, [(**cycle).clone()]);
        });
    }
}

#[test]
fn a_wait_that_was_given_up_closes_no_cycle() {
    for pause in [SECOND, 4 * SECOND, 100, 10, 1, 0] {
        for youngest in 0..3 {
            Setting::new(3, 3).run(async move |world| {
                let member = |at: usize| {
                    world.spawn(async move |world| {
                        let mut member = world.begin(at).with_age(u64::from(at == youngest));
                        member.write(at).await.unwrap();
                        world.sleep_until([1000 + pause, 200, 100][at]).await;
                        let request = member.write((at + 1) % 3);
                        if at == 1 {
                            assert_eq!(world.timeout(800, request).await, None);
                            world.sleep(pause + 3 * SECOND).await;
                        } else {
                            assert_eq!(request.await, Ok(()), "after a pause of {pause} ms");
                        }
                        member.commit().await.unwrap();
                    })
                };
                Task::join((0..3).map(member)).await;
            });
        }
    }
}

/// A transaction locks all 30 rows one by one, among eight callers that lock two.
fn restarts_of_a_large_transaction(setting: Setting, seed: u64) -> Option<usize> {
    setting.run(async move |world| {
        let mut rng = Rng::with_seed(seed);
        crate::transfers::start_transfers(world, 8);
        world.sleep(rng.u64(50..200)).await;
        let mut rows: Vec<_> = (0..30).collect();
        if seed > 0 {
            rng.shuffle(&mut rows);
        }
        let mut large = world.begin(8);
        let restarts = world.timeout(60 * SECOND, large.write_each(&rows)).await;
        println!("seed {seed}: {restarts:?} restarts, at {} ms", world.now());
        restarts
    })
}

fn a_large_transaction_gets_through(servers: usize) {
    for seed in 0..sample(10) {
        let clients = [9, 1][seed as usize % 2];
        let restarts = restarts_of_a_large_transaction(Setting::new(servers, clients), seed);
        assert!(restarts.expect("it starves") <= 3);
    }
}

#[test]
fn small_transactions_do_not_starve_a_large_one_on_one_server() {
    a_large_transaction_gets_through(1);
}

#[test]
fn small_transactions_do_not_starve_a_large_one_on_three_servers() {
    a_large_transaction_gets_through(3);
}

#[test]
fn a_wounded_waiter_is_told_at_once() {
    let setting = Setting {
        prevention: Some(Prevention::WoundWait),
        ..Setting::new(3, 2)
    };
    // It waits on the server of its wound, or on another one.
    let times = [(3, 100), (1, 100), (1, 7_777)].map(|(awaited, waited)| {
        setting.run(async move |world| {
            let mut old = world.begin(0).with_age(1);
            old.write(awaited).await.unwrap();
            let young = world.spawn(async move |world| {
                let mut young = world.begin(1).with_age(2);
                young.write(0).await.unwrap();
                young.write(awaited).await
            });
            world.sleep(waited).await;
            let wounded = world.now();
            old.write(0).await.unwrap();
            let answer = young.await;
            assert!(
                matches!(answer, Err(AcquireError::Aborted { .. })),
                "{answer:?}"
            );
            world.now() - wounded
        })
    });
    println!("told after {times:?} ms");
    assert!(times.iter().all(|&time| time <= 50));
}

#[test]
fn of_two_that_began_at_one_time_the_same_one_gives_way_in_each_cycle() {
    let victim = |last: usize| {
        Setting::new(3, 2).run(async move |world| {
            let member = |caller| {
                world.spawn(async move |world| {
                    let mut member = world.begin(caller);
                    member.restart();
                    member.write(caller).await.unwrap();
                    world.sleep(if caller == last { 200 } else { 100 }).await;
                    member.write(1 - caller).await.is_err()
                })
            };
            Task::join(vec![member(0), member(1)]).await
        })
    };
    assert_eq!([victim(0), victim(1)], [[false, true]; 2]);
}

#[test]
fn a_wound_from_before_the_wait_ends_it_too() {
    let setting = Setting {
        prevention: Some(Prevention::WoundWait),
        ..Setting::new(3, 2)
    };
    setting.run(async |world| {
        let [mut old, mut young] = [0, 1].map(|age| world.begin(age).with_age(age as u64));
        young.write(0).await.unwrap();
        old.write_each(&[0, 1]).await;
        let by = Some(old.owner());
        assert_eq!(
            world.timeout(50, young.write(1)).await,
            Some(Err(AcquireError::Aborted { by }))
        );
    });
}
