//! The order of waiters.

use tenure::Mode::{Exclusive, Shared};
use tenure_simulator::load::Target::{self, Key, Range};
use tenure_simulator::load::{Millis, SECOND, Setting, Task, World};

use crate::failovers::Change;

/// Each of so many callers holds its target for 10 ms, again and again.
fn start_writers(world: &World, count: usize, target: fn(usize) -> Target) {
    for caller in 1..=count {
        world.spawn(async move |world| {
            loop {
                let mut writer = world.begin(caller);
                writer.lock(target(caller), Exclusive).await.unwrap();
                world.sleep(10).await;
                writer.commit().await.unwrap();
            }
        });
    }
}

fn loop_of_short_waits(wanted: Target, written: fn(usize) -> Target) {
    Setting::new(3, 21).run(async move |world| {
        start_writers(world, 20, written);
        world.sleep(500).await;
        let mut caller = world.begin(0);
        for waits in 1..=100 {
            if let Some(answer) = world.timeout(100, caller.lock(wanted, Exclusive)).await {
                println!("granted in wait {waits}");
                // The 20 that are ahead take 12 ms each.
                assert!(waits <= 3);
                return answer.unwrap();
            }
        }
        panic!("it starves for 100 waits");
    });
}

#[test]
fn a_loop_of_short_waits_keeps_its_turn() {
    loop_of_short_waits(Key(0), |_| Key(0));
}

#[test]
fn a_loop_of_short_waits_for_a_range_keeps_its_turn() {
    loop_of_short_waits(Range(2, 7), |_| Range(5, 5));
}

#[test]
fn a_lock_all_gets_through_with_timeouts_below_a_round_trip() {
    let setting = Setting {
        latency: 15,
        ..Setting::new(3, 4)
    };
    for (writers, timeout) in [(0, 20), (3, 20), (3, 35)] {
        setting.run(async move |world| {
            start_writers(world, writers, |caller| Key(caller % 3));
            world.sleep(500).await;
            let mut caller = world.begin(0);
            while (world
                .timeout(timeout, caller.lock_all(0..3, Exclusive))
                .await)
                .is_none()
            {
                assert!(world.now() < 2 * SECOND, "it starves");
            }
            caller.commit().await.unwrap();
        });
    }
}

/// Twelve callers join a queue. The holder commits so long after the change.
fn keeps_the_order(change: Change, pause: Millis) {
    keeps_the_order_with_commits_of(2, change, pause);
}

fn keeps_the_order_with_commits_of(commit_time: Millis, change: Change, pause: Millis) {
    for clients in [13, 1] {
        Setting::new(3, clients).run(async move |world| {
            let mut holder = world.begin(0);
            holder.write(0).await.unwrap();
            let waiter = |place: usize| {
                world.spawn(async move |world| {
                    // Neither the ages nor the nodes are in the order of the queue.
                    let caller = 1 + place * 5 % 12;
                    world.sleep(caller as u64).await;
                    let mut waiter = world.begin(caller);
                    world.sleep(173 * place as u64).await;
                    waiter.write(0).await.unwrap();
                    (world.now(), place)
                })
            };
            let waiters: Vec<_> = (0..12).map(waiter).collect();
            world.sleep(2_500).await;
            world.cluster().setting.commit_time = commit_time;
            change.make(world, 0).await;
            world.sleep(pause).await;
            holder.commit().await.unwrap();
            let mut grants = Task::join(waiters).await;
            grants.sort_unstable();
            let order: Vec<_> = grants.iter().map(|grant| grant.1).collect();
            println!("{change:?}, {clients} clients: {order:?}");
            assert!(order.is_sorted());
        });
    }
}

#[test]
fn waiters_keep_their_turns_through_a_hand_over() {
    keeps_the_order(Change::HandOver, 3 * SECOND);
    keeps_the_order(Change::HandOver, 50);
}

#[test]
fn waiters_keep_their_turns_through_a_move() {
    keeps_the_order(Change::Move, 3 * SECOND);
    keeps_the_order(Change::Move, 50);
}

#[test]
fn waiters_keep_their_turns_through_a_slow_move_that_frees_their_key() {
    for commit_time in [10, 25, 40, 70, 150] {
        keeps_the_order_with_commits_of(commit_time, Change::Move, 0);
    }
}

#[test]
fn waiters_keep_their_turns_through_an_election() {
    keeps_the_order(Change::Election, 3 * SECOND);
    keeps_the_order(Change::Election, 50);
}

#[test]
fn waiters_keep_their_turns_through_a_crash() {
    keeps_the_order(Change::Crash, 5 * SECOND);
}

/// Reads all three shards, and returns the time of its grant.
fn start_scan(world: &World) -> Task<Millis> {
    world.spawn(async |world| {
        let mut scan = world.begin(0);
        scan.lock(Range(1, 28), Shared).await.unwrap();
        let granted = world.now();
        scan.commit().await.unwrap();
        granted
    })
}

#[test]
fn a_writer_inserts_under_a_scan_that_waits_for_it() {
    for held in [5, 15, 25] {
        for inserted in [6, 16, 26] {
            Setting::new(3, 2).run(async move |world| {
                let mut writer = world.begin(1);
                writer.lock(Range(held, held), Exclusive).await.unwrap();
                let scan = start_scan(world);
                world.sleep(200).await;
                let asked = world.now();
                let answer = writer.lock(Range(inserted, inserted), Exclusive).await;
                let time = world.now() - asked;
                println!("holds {held}, inserts {inserted}: {answer:?} after {time} ms");
                assert!(answer.is_ok() && time <= 50 && !scan.is_finished());
                writer.commit().await.unwrap();
                scan.await;
            });
        }
    }
}

#[test]
fn no_later_writer_passes_a_scan_that_waits() {
    for held in [25, 15, 5] {
        for wanted in [6, 16, 26] {
            Setting::new(3, 3).run(async move |world| {
                let mut holder = world.begin(1);
                holder.lock(Range(held, held), Exclusive).await.unwrap();
                let scan = start_scan(world);
                world.sleep(200).await;
                let later = world.spawn(async move |world| {
                    let mut writer = world.begin(2);
                    writer.lock(Range(wanted, wanted), Exclusive).await.unwrap();
                    world.now()
                });
                world.sleep(200).await;
                holder.commit().await.unwrap();
                assert!(
                    scan.await < later.await,
                    "{wanted} passes a scan that waits for {held}"
                );
            });
        }
    }
}

#[test]
fn a_range_over_its_own_lock_passes_no_earlier_waiter() {
    for range in [Range(7, 17), Range(10, 27)] {
        Setting::new(3, 3).run(async move |world| {
            let [mut reader, mut scan] = [0, 1].map(|caller| world.begin(caller));
            reader.lock(Range(17, 17), Shared).await.unwrap();
            scan.lock(Range(11, 11), Exclusive).await.unwrap();
            let writer = world.spawn(async |world| {
                world.begin(2).lock(Range(17, 17), Exclusive).await.unwrap();
            });
            world.sleep(200).await;
            assert_eq!(world.timeout(500, scan.lock(range, Shared)).await, None);
            drop(reader);
            scan.lock(range, Shared).await.unwrap();
            assert!(writer.is_finished());
        });
    }
}

#[test]
fn a_stream_of_writers_does_not_starve_a_scan() {
    Setting::new(3, 4).run(async |world| {
        start_writers(world, 18, |caller| {
            Range(2 + caller % 9 * 3, 2 + caller % 9 * 3)
        });
        world.sleep(200).await;
        let asked = world.now();
        let granted = world.timeout(5 * SECOND, start_scan(world)).await;
        let time = granted.expect("it starves") - asked;
        println!("granted after {time} ms");
        // In each shard, two writers are ahead of it.
        assert!(time <= 150);
    });
}

#[test]
fn a_scan_in_a_loop_of_short_waits_is_not_starved() {
    Setting::new(3, 4).run(async |world| {
        start_writers(world, 18, |caller| {
            Range(2 + caller % 9 * 3, 2 + caller % 9 * 3)
        });
        world.sleep(200).await;
        let mut scan = world.begin(0);
        while world
            .timeout(8, scan.lock(Range(1, 28), Shared))
            .await
            .is_none()
        {
            assert!(world.now() < 400, "it starves");
        }
        scan.commit().await.unwrap();
    });
}

#[test]
fn the_end_of_a_loop_gives_up_its_wait_and_no_later_lock() {
    for locks_more in [false, true] {
        Setting::new(3, 2).run(async move |world| {
            let mut holder = world.begin(0);
            holder.write(0).await.unwrap();
            let mut caller = world.begin(1);
            for _ in 0..3 {
                assert!(world.timeout(30, caller.write(0)).await.is_none());
            }
            if locks_more {
                caller.write(1).await.unwrap();
            }
            world.sleep(10).await;
            assert_eq!(world.of_all_nodes(|node| node.waits_for().len()), [0; 5]);
            assert_eq!(
                world.of_all_nodes(|node| node.len())[1],
                usize::from(locks_more)
            );
        });
    }
}

/// So many callers write one range across all shards at once. Returns the time and the bytes.
fn line_of_ranges(count: usize, jitter: Millis) -> (Millis, usize) {
    Setting::new(3, 4).run(async move |world| {
        world.cluster().jitter = jitter;
        let writer = |caller| {
            world.spawn(async move |world| {
                let mut writer = world.begin(caller);
                writer.lock(Range(1, 28), Exclusive).await.unwrap();
                writer.commit().await.unwrap();
            })
        };
        Task::join((0..count).map(writer).collect::<Vec<_>>()).await;
        (world.now(), world.cluster().take_traffic().bytes)
    })
}

#[test]
fn ranges_that_reach_their_shards_in_different_orders_form_one_line() {
    let [calm, shuffled] = [0, 1].map(|jitter| line_of_ranges(40, jitter).0);
    println!("40 ranges: {calm} ms; with jitter {shuffled} ms");
    // A message takes twice as long at most.
    assert!(shuffled <= 2 * calm);
}

#[test]
fn the_search_of_a_range_is_linear_in_the_ranges_before_it() {
    let [few, many] = [20, 80].map(|count| line_of_ranges(count, 0).1);
    println!("20 ranges: {few} bytes; 80 ranges: {many}");
    // Four times the ranges: about 16 times the bytes. With an edge for each pair it would be 64.
    assert!(many <= 24 * few);
}
