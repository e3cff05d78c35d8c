//! Rings across three servers: each transaction holds a key, and waits for that of the next.

use tenure::Mode::Exclusive;
use tenure::{AcquireError, TransactionError};
use tenure_simulator::load::Target::{self, Key, Range};
use tenure_simulator::load::{Millis, SECOND, Setting, Task, World};
use tenure_test_support::effort::{is_sample, variants};

use crate::failovers::Change;

/// The members have their own keys after so long.
const SET_UP: Millis = 100;
const LONG: Millis = 10 * SECOND;

/// A member's end: the time of its error, or `None` for a commit.
type End = Option<(Millis, AcquireError)>;

/// The last member asks at that time, and the others after the set-up.
fn start_ring(world: &World, length: usize, closed: Millis) -> Vec<Task<End>> {
    let start = world.now() + SET_UP;
    let member = |at| {
        world.spawn(async move |world| {
            let mut member = world.begin(at).auto_renew(600 * SECOND);
            member.write(at).await.unwrap();
            let next = (at + 1) % length;
            world
                .sleep_until(if next == 0 { closed } else { start })
                .await;
            if let Err(error) = member.write(next).await {
                return Some((world.now(), error));
            }
            // A failover may lose the grant that has just come.
            assert!(matches!(
                member.commit().await,
                Ok(()) | Err(TransactionError::Lost { .. })
            ));
            None
        })
    };
    (0..length).map(member).collect()
}

/// Checks that just one member fails, within that time after the moment.
async fn assert_broken(ring: Vec<Task<End>>, moment: Millis, limit: Millis) {
    let length = ring.len();
    let failures: Vec<_> = Task::join(ring).await.into_iter().flatten().collect();
    let (time, error) = failures.iter().min_by_key(|it| it.0).expect("one fails");
    let time = time.saturating_sub(moment);
    println!("a ring of {length}, from {moment} ms on: broken after {time} ms");
    let AcquireError::Deadlock { cycle } = error else {
        panic!("{error:?}");
    };
    assert!(time <= limit, "{time} ms for a ring of {length}");
    assert_eq!((failures.len(), cycle.waits.len()), (1, length));
}

/// The ring is closed when all other members have waited for so long.
fn ring(setting: Setting, length: usize, waited: Millis, limit: Millis) {
    setting.run(async move |world| {
        let closed = world.now() + SET_UP + waited;
        assert_broken(start_ring(world, length, closed), closed, limit).await;
    });
}

#[test]
fn a_ring_of_8_is_broken_within_50_ms() {
    ring(Setting::new(3, 8), 8, 0, 50);
}

#[test]
fn a_ring_of_8_is_broken_within_50_ms_after_a_long_wait() {
    for waited in [30_000, 7_777, 1_234, 100] {
        ring(Setting::new(3, 8), 8, waited, 50);
    }
}

#[test]
fn a_ring_of_64_is_broken_within_300_ms() {
    ring(Setting::new(3, 64), 64, 0, 300);
}

#[test]
fn a_ring_of_64_is_broken_within_300_ms_after_a_long_wait() {
    ring(Setting::new(3, 64), 64, 30_500, 300);
}

#[test]
fn rings_of_each_length_are_broken_on_shared_clients() {
    for length in (2..=64).step_by(if is_sample() { 11 } else { 1 }) {
        let limit = if length <= 8 { 50 } else { 300 };
        ring(Setting::new(3, 1 + length % 4), length, 0, limit);
    }
}

#[test]
fn a_ring_of_640_is_broken_within_300_ms() {
    for &waited in variants(&[0, 2_500], 0) {
        ring(Setting::new(3, 8), 640, waited, 300);
    }
}

#[test]
fn a_ring_is_broken_if_the_servers_are_polled() {
    let setting = Setting {
        polls: true,
        ..Setting::new(3, 8)
    };
    // An answer waits for the next poll, which comes within about a second.
    ring(setting, 8, 0, 300);
    ring(setting, 8, 7_777, 3 * SECOND);
}

#[test]
fn a_ring_is_broken_without_logs() {
    let setting = Setting {
        has_logs: false,
        ..Setting::new(3, 8)
    };
    ring(setting, 8, 0, 50);
}

#[test]
fn no_change_of_a_server_loses_a_ring() {
    for change in Change::ALL {
        for shard in 0..3 {
            // The ring is closed at 1,000 ms.
            for &moment in variants(&[500, 998, 1000, 1001, 1002, 1004, 1008], shard) {
                print!("{change:?} of shard {shard} at {moment} ms: ");
                Setting::new(3, 4).run(async move |world| {
                    let ring = start_ring(world, 8, 1000);
                    world.sleep_until(moment).await;
                    change.make(world, shard).await;
                    // Only a timer finds a server that has crashed.
                    assert_broken(ring, 1000, 5 * SECOND).await;
                });
            }
        }
    }
}

#[test]
fn a_ring_is_broken_through_a_lock_that_has_left_the_others_of_its_holder() {
    let setting = Setting {
        shards: 6,
        ..Setting::new(3, 2)
    };
    // The keys 0, 3 and 6 begin on one server. Key 3 leaves it before or during the first wait.
    for (awaited, moved) in [(2, 100), (2, 2_500), (6, 100), (6, 2_500)] {
        setting.run(async move |world| {
            let closed = moved + 200;
            let ring = vec![
                start_member(world, 0, vec![Key(0), Key(3)], (200, Key(awaited)), LONG),
                start_member(world, 1, vec![Key(awaited)], (closed, Key(3)), LONG),
            ];
            world.sleep_until(moved).await;
            Change::HandOver.make(world, 3).await;
            assert_broken(ring, closed, 2 * SECOND).await;
        });
    }
}

/// Locks these, and from that time on asks for one more, in waits of that length.
fn start_member(
    world: &World,
    caller: usize,
    held: Vec<Target>,
    (time, wanted): (Millis, Target),
    timeout: Millis,
) -> Task<End> {
    world.spawn(async move |world| {
        let mut member = world.begin_with_ttl(caller, 600 * SECOND);
        for target in held {
            member.lock(target, Exclusive).await.unwrap();
        }
        world.sleep_until(time).await;
        while world.now() < time + LONG {
            if let Some(answer) = world.timeout(timeout, member.lock(wanted, Exclusive)).await {
                return answer.err().map(|error| (world.now(), error));
            }
        }
        panic!("caller {caller} has no answer");
    })
}

#[test]
fn a_ring_of_waits_that_are_shorter_than_a_search_is_broken() {
    for (length, timeout) in [(2, 3), (8, 5), (8, 10)] {
        Setting::new(3, 3).run(async move |world| {
            let member = |at| {
                start_member(
                    world,
                    at,
                    vec![Key(at)],
                    (200, Key((at + 1) % length)),
                    timeout,
                )
            };
            assert_broken((0..length).map(member).collect(), 200, 50).await;
        });
    }
}

#[test]
fn a_ring_is_broken_through_a_piece_that_its_range_has_yet_to_wait_for() {
    for (scans, writes) in [(100, 200), (200, 100)] {
        Setting::new(3, 3).run(async move |world| {
            let mut outsider = world.begin(2);
            outsider.lock(Range(2, 2), Exclusive).await.unwrap();
            let ring = vec![
                start_member(world, 0, vec![Key(2)], (scans, Range(2, 22)), LONG),
                start_member(world, 1, vec![Range(17, 17)], (writes, Key(2)), LONG),
            ];
            world.sleep(2 * SECOND).await;
            drop(outsider);
            assert_broken(ring, 200, 100).await;
        });
    }
}

#[test]
fn a_silent_server_hardly_delays_a_ring_on_the_others() {
    Setting::new(3, 2).run(async |world| {
        let ring = vec![
            start_member(world, 0, vec![Key(0), Key(2)], (200, Key(1)), LONG),
            start_member(world, 1, vec![Key(1), Key(5)], (300, Key(0)), LONG),
        ];
        world.sleep_until(150).await;
        world.cluster().stall(2, 3 * SECOND);
        assert_broken(ring, 300, 50).await;
    });
}
