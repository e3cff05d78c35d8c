//! `LockMap` as a cache: loads, their failures, and evictions.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::task::Waker;

use tenure::locks::map::{Found, Loaded, Lookup, Vacancy};
use tenure::{LockMap, Locks};
use tenure_test_support::task::waiting;
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, sleep, timeout};

use super::*;

type Map = LockMap<u8, u32>;
type Caller<'m, V> = Task<Lookup<'m, 'static, u8, V>>;

#[track_caller]
fn vacancy<K, V, E>(found: Option<Found<'_, K, V, E>>) -> Vacancy<'_, K, V, E> {
    match found {
        Some(Found::Vacancy(vacancy)) => vacancy,
        _ => panic!("it is not to load"),
    }
}

#[track_caller]
fn value<K, V, E>(found: Option<Found<'_, K, V, E>>) -> Loaded<'_, K, V> {
    match found {
        Some(Found::Value(value)) => value,
        _ => panic!("it has no value"),
    }
}

fn begin_load(map: &Map, key: u8) -> Vacancy<'_, u8, u32> {
    vacancy(map.lookup(&key).try_now())
}

/// A load of the key 1, and callers that have waited since an earlier one.
fn second_load<V, const N: usize>(
    map: &LockMap<u8, V>,
) -> (Vacancy<'_, u8, V>, [Caller<'_, V>; N]) {
    let first = vacancy(map.lookup(&1).try_now());
    let mut earlier = [(); N].map(|()| Task::pending(map.lookup(&1)));
    let mut newest = Task::pending(map.lookup(&1));
    drop(first);
    assert!(earlier.iter_mut().all(|caller| caller.poll().is_none()));
    (vacancy(newest.poll()), earlier)
}

/// Returns once so many threads wait for the key 1.
fn await_waiters(map: &Map, count: usize) {
    while map.usage(&1).waiters < count {
        thread::yield_now();
    }
}

/// Starts 4,000 callers of one key with timeouts of 2 s. Returns when the last one that timed out
/// had come. With a gap of 7 ms, no caller comes just as another one gives up.
async fn last_failure(
    map: &Map,
    load_time: impl Fn() -> Duration + Copy + Send + 'static,
) -> Duration {
    let (mut callers, start) = (JoinSet::new(), Instant::now());
    for _ in 0..4_000 {
        let (map, arrival) = (map.clone(), start.elapsed());
        callers.spawn(async move {
            let loading = map.get_or_load(&1, move || slowly(load_time(), 7));
            timeout(2 * SECOND, loading)
                .await
                .is_err()
                .then_some(arrival)
        });
        sleep(ms(7)).await;
    }
    let failures = callers.join_all().await.into_iter().flatten();
    failures.max().expect("some time out")
}

async fn slowly<T>(time: Duration, result: T) -> T {
    sleep(time).await;
    result
}

#[tokio::test(start_paused = true)]
async fn callers_with_timeouts_recover_when_the_loads_do() {
    let recovery = Instant::now() + 5 * SECOND;
    let load_time = move || {
        if Instant::now() < recovery {
            HOUR
        } else {
            ms(100)
        }
    };
    let last = last_failure(&Map::new(), load_time).await;
    assert!(last < 5 * SECOND, "{last:?}");
}

#[tokio::test(start_paused = true)]
async fn short_timeouts_do_not_starve_a_caller_that_has_time_to_load() {
    let map = Map::new();
    let patient = async {
        sleep(SECOND).await;
        drop(map.get_or_load(&1, || slowly(3 * SECOND, 7)).await);
    };
    let (last, ()) = tokio::join!(last_failure(&map, || 3 * SECOND), patient);
    assert!(last < 6 * SECOND, "{last:?}");
}

#[test]
fn threads_load_in_turns_from_both_ends_of_their_queue() {
    let (map, order) = (&Map::new(), &Mutex::new(vec![]));
    thread::scope(|scope| {
        let first = begin_load(map, 1);
        for caller in 1..=5 {
            scope.spawn(move || {
                let _load = vacancy(map.lookup(&1).wait_timeout(HOUR));
                order.lock().expect("no panic").push(caller);
            });
            await_waiters(map, caller);
        }
        drop(first);
    });
    assert_eq!(*order.lock().expect("no panic"), [5, 1, 4, 2, 3]);
    assert!(map.keys_in_use().is_empty(), "I9");
}

#[tokio::test(start_paused = true)]
async fn tasks_fail_together_and_the_error_is_not_kept() {
    let (map, start) = (Map::new(), Instant::now());
    let mut callers = JoinSet::new();
    for caller in 0..200 {
        let map = map.clone();
        callers.spawn(async move {
            let loading = map.get_or_try_load_shared(&1, || slowly(SECOND, Err(caller)));
            loading.await.err()
        });
    }
    assert_eq!(callers.join_all().await, [Some(0); 200]);
    assert_eq!(start.elapsed(), SECOND);
    let again = map.get_or_try_load_shared(&1, async || Ok::<_, i32>(7));
    assert_eq!(again.await.as_deref(), Ok(&7));
}

#[test]
fn threads_fail_together() {
    let map = &Map::new();
    thread::scope(|scope| {
        let load = vacancy(map.lookup_shared(&1).try_now());
        for _ in 0..8 {
            scope.spawn(|| assert!(matches!(map.lookup_shared(&1).wait(), Found::Failure(9_u8))));
        }
        await_waiters(map, 8);
        assert_eq!(load.finish(Err(9_u8)).err(), Some(9));
    });
}

#[test]
fn an_error_reaches_only_the_callers_that_share_its_type() {
    let map = Map::new();
    let load = vacancy(map.lookup_shared(&1).try_now());
    let mut same = Task::pending(map.lookup_shared::<_, u8>(&1));
    let mut other = Task::pending(map.lookup_shared::<_, u16>(&1));
    let mut alone = Task::pending(map.lookup(&1));
    assert!(load.finish(Err(9_u8)).is_err());
    assert!(matches!(same.poll(), Some(Found::Failure(9))));
    assert!(other.poll().is_none());
    let _loaded = vacancy(alone.poll()).fill(7);
    assert_eq!(*value(other.poll()), 7);
}

#[test]
fn an_eviction_by_keys_covers_a_load() {
    let map = Map::new();
    let mut loading = Task::pending(map.get_or_load(&1, async || {
        yield_now().await;
        7
    }));
    assert_eq!((map.keys(), map.len()), (vec![1], 0));
    let mut evicting = Task::pending(map.write(&1));
    assert_eq!(loading.poll().as_deref(), Some(&7));
    assert_eq!(evicting.poll().and_then(|mut slot| slot.take()), Some(7));
    assert!(map.keys().is_empty());
}

#[test]
fn a_drained_load_serves_only_the_callers_that_came_before_it() {
    let map = Map::new();
    let (load, [mut earlier]) = second_load(&map);
    assert_eq!(map.usage(&1).waiters, 1);
    assert!(map.drain().is_empty());
    let mut later = Task::pending(map.lookup(&1));
    let old = (load.fill(7), value(earlier.poll()));
    assert_eq!((*old.0, *old.1, map.len()), (7, 7, 0));
    assert!(later.poll().is_none(), "both hold the key");
    drop(old);
    drop(vacancy(later.poll()).fill(8));
    assert_eq!(map.drain(), [(1, 8)]);
}

#[test]
fn a_drained_value_that_panics_in_its_drop_leaves_the_key_free() {
    struct Fragile;
    impl Drop for Fragile {
        fn drop(&mut self) {
            assert!(thread::panicking(), "the value");
        }
    }
    let map = LockMap::<u8, Fragile>::new();
    let (load, [earlier]) = second_load(&map);
    drop(map.drain());
    drop(load.fill(Fragile));
    assert!(catch_unwind(AssertUnwindSafe(|| drop(earlier))).is_err());
    assert!(map.keys_in_use().is_empty(), "I9");
}

#[test]
fn a_value_that_a_writer_inserts_ends_the_wait_of_all_callers() {
    let map = Map::new();
    let (load, mut callers) = second_load::<_, 3>(&map);
    let (mut writer, mut reader) = (Task::pending(map.write(&1)), Task::pending(map.read(&1)));
    drop(load);
    *writer.poll().expect("it is first") = Some(7);
    let _reading = reader.poll().expect("it is next");
    let values = callers.each_mut().map(|caller| value(caller.poll()));
    assert!(values.iter().all(|value| **value == 7));
}

#[test]
fn retain_takes_the_free_keys_first_and_then_waits_for_loads_and_guards() {
    let map: Map = (0..200).map(|key| (key, key.into())).collect();
    let (reading, mut inserting) = (map.blocking_read(&1), map.blocking_write(&201));
    let loads = [202, 203].map(|key| (begin_load(&map, key), key));
    let mut retaining = Task::pending(map.retain(|key, value| {
        *value += 1;
        key % 2 == 0
    }));
    assert_eq!((map.len(), *map.blocking_read(&2)), (101, Some(3)));
    *inserting = Some(0);
    drop((reading, inserting));
    for (load, key) in loads {
        assert!(retaining.poll().is_none());
        drop(load.fill(key.into()));
    }
    assert!(retaining.wakes() > 0 && retaining.poll().is_some());
    let mut pairs = map.drain();
    pairs.sort_unstable();
    let even = (0..200).step_by(2).chain([202]);
    assert_eq!(
        pairs,
        Vec::from_iter(even.map(|key| (key, u32::from(key) + 1)))
    );
}

#[test]
fn a_blocking_clear_covers_a_load() {
    let map = &Map::from_iter([(2, 0)]);
    thread::scope(|scope| {
        let load = begin_load(map, 1);
        assert!(!map.clear().try_now() && map.is_empty());
        scope.spawn(|| map.clear().wait());
        await_waiters(map, 1);
        drop(load.fill(7));
    });
    assert!(map.is_empty() && map.keys_in_use().is_empty());
}

#[test]
fn a_filter_may_call_the_map_or_panic() {
    let map: Map = (0..200).map(|key| (key, 0)).collect();
    let calls = Cell::new(0);
    let retaining = map.retain(|_, _| {
        assert!(calls.replace(calls.get() + 1) < 50, "the filter");
        map.is_empty()
    });
    assert!(catch_unwind(AssertUnwindSafe(|| retaining.wait())).is_err());
    assert_eq!((map.len(), map.keys_in_use()), (150, vec![]));
}

/// Random calls on one key, whose value is the number of drains before its load. A task is polled
/// only when it was woken.
#[test]
fn no_caller_is_lost_and_none_gets_a_value_from_before_a_drain() {
    for seed in 0..300 {
        let mut random = fastrand::Rng::with_seed(seed);
        let (map, mut drains) = (Map::new(), 0);
        let (mut callers, mut guards) = (vec![], vec![]);
        let mut load: Option<(Vacancy<'_, _, _, ()>, u32)> = None;
        for step in 0.. {
            let is_ending = step >= 300;
            match random.u8(if is_ending { 6..20 } else { 0..20 }) {
                0..4 => callers.push((Task::new(map.lookup_shared(&1)), None, drains)),
                4 if !callers.is_empty() => drop(callers.remove(random.usize(..callers.len()))),
                // It skips a value that is in use.
                5 if !map.drain().is_empty() || map.is_empty() => drains += 1,
                6 => drop(load.take()),
                7 => drop(load.take().map(|(load, _)| load.finish(Err(())))),
                8 => guards.extend(load.take().map(|(load, value)| load.fill(value))),
                9..12 => guards.clear(),
                12.. if !callers.is_empty() => {
                    let at = random.usize(..callers.len());
                    let (task, seen, drains_before) = &mut callers[at];
                    let wakes = Some(task.wakes());
                    if std::mem::replace(seen, wakes) != wakes
                        && let Some(found) = task.poll()
                    {
                        match found {
                            Found::Value(value) => {
                                assert!(*value >= *drains_before, "seed {seed}");
                                guards.push(value);
                            }
                            Found::Vacancy(new) => {
                                assert!(load.replace((new, drains)).is_none(), "I1: seed {seed}");
                                assert!(guards.is_empty(), "I1: seed {seed}");
                            }
                            Found::Failure(()) => {}
                        }
                        callers.remove(at);
                    }
                }
                _ if is_ending && callers.is_empty() => break,
                _ => {}
            }
            assert!(step < 100_000, "a caller is lost: seed {seed}");
        }
        drop((load, guards));
        assert!(map.keys_in_use().is_empty(), "I9: seed {seed}");
    }
}

/// Whether a call has got what it asked for.
trait Outcome {
    fn is_success(&self) -> bool;
}

impl<T> Outcome for Option<T> {
    fn is_success(&self) -> bool {
        self.is_some()
    }
}

impl Outcome for bool {
    fn is_success(&self) -> bool {
        *self
    }
}

#[test]
fn each_request_can_be_awaited_tried_timed_out_and_moved_to_a_thread() {
    let (locks, map) = (Locks::<u8>::new(), Map::new());
    macro_rules! check {
        ($($request:expr),*) => {$({
            let held = (locks.blocking_write(&1), map.blocking_write(&1));
            assert!(!$request.try_now().is_success());
            assert!(!$request.wait_timeout(ms(1)).is_success());
            let mut task = Task::pending($request);
            drop(held);
            assert!(task.wakes() == 1 && task.poll().is_some());
            assert!($request.try_now().is_success() && $request.wait_timeout(HOUR).is_success());
            let owned = $request.into_owned();
            let waiter = thread::spawn(|| { let _granted = owned.wait(); });
            waiter.join().expect("no panic");
        })*};
    }
    check!(
        locks.write(&1),
        locks.read(&1),
        locks.write_all(&[1, 2]),
        locks.read_all(&[1, 2])
    );
    check!(
        map.write(&1),
        map.read(&1),
        map.write_all(&[1, 2]),
        map.read_all(&[1, 2])
    );
    check!(
        map.lookup(&1),
        map.lookup_shared::<_, ()>(&1),
        map.clear(),
        map.retain(|_, _| true)
    );
    assert!(locks.is_empty() && map.keys_in_use().is_empty(), "I9");
}

#[test]
fn an_owned_lookup_keeps_its_place_and_an_owned_load_outlives_its_map() {
    let map = Map::new();
    let load = begin_load(&map, 1).into_owned();
    let waiter = waiting(map.lookup(&1), Waker::noop()).into_owned();
    let evicting = Task::pending(map.write_owned(&1));
    drop(map);
    thread::spawn(|| drop(load.fill(7)));
    assert_eq!(*value(waiter.wait_timeout(60 * SECOND)), 7);
    drop(evicting);
}
