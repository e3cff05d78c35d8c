//! `LockMap`: a value behind the lock of each key.

use std::cell::Cell;
use std::hash::{Hash, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::pin::Pin;

use tenure::locks::Access::{Read, Write};
use tenure::locks::map::{ReadGuard, WriteGuard};
use tenure::{HashSeed, LockMap, Locks};
use tokio::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::*;

/// All have the same hash. The `Arc` counts the copies of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Colliding(Arc<usize>);

impl Hash for Colliding {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

fn colliding<const N: usize>() -> [Colliding; N] {
    std::array::from_fn(|at| Colliding(Arc::new(at)))
}

enum Either<R, W> {
    Reads(R),
    Writes(W),
}
use Either::{Reads, Writes};

type Ours<'m> = Either<ReadGuard<'m, Colliding, u32>, WriteGuard<'m, Colliding, u32>>;
type Theirs<'m> = Either<RwLockReadGuard<'m, Option<u32>>, RwLockWriteGuard<'m, Option<u32>>>;
type Boxed<'m, T> = Task<Pin<Box<dyn Future<Output = T> + 'm>>>;

fn boxed<'m, T>(future: impl Future<Output = T> + 'm) -> Boxed<'m, T> {
    Task::new(Box::pin(future))
}

/// The same calls on both. They agree on each answer and value, and on which tasks are woken.
#[test]
fn a_key_behaves_like_tokios_rwlock_of_an_option() {
    for seed in 0..100 {
        let mut random = fastrand::Rng::with_seed(seed);
        let keys = colliding::<3>();
        let map = &LockMap::<Colliding, u32>::with_seed(HashSeed::new(seed.into()));
        let locks = [const { RwLock::const_new(None) }; 3];
        let mut tokens = [None; 3];
        let mut waiters: Vec<(usize, Boxed<'_, Ours<'_>>, Boxed<'_, Theirs<'_>>)> = vec![];
        let mut guards: Vec<(Ours<'_>, Theirs<'_>)> = vec![];
        for step in 0..400 {
            let mut at = random.usize(..3);
            let (key, lock) = (&keys[at], &locks[at]);
            let mut answers = (None, None);
            match random.u32(..20) {
                0..2 => waiters.push((
                    at,
                    boxed(async { Writes(map.write(key).await) }),
                    boxed(async { Writes(lock.write().await) }),
                )),
                2..4 => waiters.push((
                    at,
                    boxed(async { Reads(map.read_key(key.clone()).await) }),
                    boxed(async { Reads(lock.read().await) }),
                )),
                4 => {
                    answers = (
                        map.try_write(key).map(Writes),
                        lock.try_write().ok().map(Writes),
                    );
                }
                5 => {
                    answers = (
                        map.try_read(key).map(Reads),
                        lock.try_read().ok().map(Reads),
                    );
                }
                6..13 if !waiters.is_empty() => {
                    let index = random.usize(..waiters.len());
                    at = waiters[index].0;
                    answers = (waiters[index].1.poll(), waiters[index].2.poll());
                    if answers.0.is_some() {
                        waiters.remove(index);
                    }
                }
                13 if !waiters.is_empty() => drop(waiters.remove(random.usize(..waiters.len()))),
                14..19 if !guards.is_empty() => drop(guards.remove(random.usize(..guards.len()))),
                19 => {
                    if let Some((Writes(ours), Writes(theirs))) = guards.pop() {
                        let ours = ours.downgrade();
                        assert_eq!(*ours, *theirs);
                        guards.push((Reads(ours), Reads(theirs.downgrade())));
                    }
                }
                _ => {}
            }
            let context = format!("seed {seed}, step {step}");
            assert_eq!(answers.0.is_some(), answers.1.is_some(), "{context}");
            if let (Some(mut ours), Some(mut theirs)) = answers {
                let token = match (&mut ours, &mut theirs) {
                    (Reads(ours), Reads(theirs)) => {
                        assert_eq!(**ours, **theirs, "{context}");
                        ours.token()
                    }
                    (Writes(ours), Writes(theirs)) => {
                        assert_eq!(**ours, **theirs, "{context}");
                        **ours = random.bool().then_some(step);
                        **theirs = **ours;
                        ours.token()
                    }
                    _ => unreachable!("both have got the same call"),
                };
                assert!(tokens[at].replace(token) < Some(token), "I2: {context}");
                guards.push((ours, theirs));
            }
            for (_, ours, theirs) in &waiters {
                assert_eq!(ours.wakes(), theirs.wakes(), "{context}");
            }
        }
        drop((waiters, guards));
        let has_value = |at: usize| locks[at].try_read().expect("it is free").is_some();
        assert_eq!(map.len(), (0..3).filter(|&at| has_value(at)).count());
        for (at, key) in keys.iter().enumerate() {
            assert_eq!(map.contains_key(key), has_value(at));
            assert_eq!(Arc::strong_count(&key.0) > 1, has_value(at), "I9");
        }
    }
}

/// Accounts without money are removed, so entries come and go, and with them the order of keys.
#[test]
fn transfers_on_threads_lose_nothing_and_never_deadlock() {
    fn run<K: Hash + Eq + Clone + Send + Sync + 'static>(keys: &[K; 5]) {
        let map = LockMap::<K, u64>::from_iter([(keys[0].clone(), 3)]);
        on_threads(0..3, |seed| {
            let mut random = fastrand::Rng::with_seed(seed);
            for _ in 0..1_500 {
                let [from, to] = [(); 2].map(|()| &keys[random.usize(..5)]);
                let timeout = [Duration::ZERO, HOUR][random.usize(..2)];
                if let Some(mut both) = map.write_all([from, to, from]).wait_timeout(timeout)
                    && let Some(amount) = both.slot(from).expect("it is locked").take()
                {
                    *both.slot(from).expect("it is locked") = (amount > 1).then(|| amount - 1);
                    *both.slot(to).expect("it is locked").get_or_insert(0) += 1;
                }
                if random.u8(..8) == 0 {
                    let all = map.read_all(keys).into_owned().wait();
                    assert_eq!(keys.iter().filter_map(|key| all.get(key)).sum::<u64>(), 3);
                }
            }
        });
        assert_eq!(map.drain().iter().map(|pair| pair.1).sum::<u64>(), 3);
    }
    run(&[0, 1, 2, 3, 4]);
    run(&colliding());
}

#[test]
fn paths_with_one_hash_are_different_keys() {
    let map = LockMap::<PathBuf, u8>::new();
    let _absolute = map.blocking_write(Path::new("/a"));
    assert!(map.try_write(Path::new("a")).is_some());
    assert!(map.try_read(Path::new("//a/")).is_none());
}

#[test]
fn several_keys_have_their_own_access_and_come_in_the_order_of_the_call() {
    let map = LockMap::<Arc<str>, u8>::from_iter([("r".into(), 9)]);
    let keys = [
        ("c", Read),
        ("r", Read),
        ("a", Write),
        ("c", Write),
        ("b", Write),
    ];
    let mut all = map.lock_all(keys).try_now().expect("all are free");
    all.slots()
        .zip(1..)
        .for_each(|(slot, value)| *slot = Some(value));
    let values = ["c", "a", "b", "r", "x"].map(|key| all.get(key).copied());
    assert_eq!(values, [Some(1), Some(2), Some(3), Some(9), None]);
    assert!(all.slot("r").is_none() && all.token("r").is_some() && all.token("x").is_none());
    assert!(map.try_read("r").is_some() && map.try_read("c").is_none());
}

#[test]
fn a_call_for_several_keys_that_gives_up_keeps_none() {
    let (map, keys) = (LockMap::<Colliding, u8>::new(), colliding::<4>());
    for blocked in &keys {
        let _held = map.blocking_write(blocked);
        assert!(map.write_all(&keys).try_now().is_none());
        drop(Task::pending(map.write_all(&keys)));
        drop(map.write_all(&keys).into_owned());
        for key in &keys {
            assert_eq!(Arc::strong_count(&key.0) > 1, key == blocked, "I9");
        }
    }
}

#[test]
fn a_key_is_loaded_once_and_again_only_after_a_failure() {
    let (map, loads) = (LockMap::<String, u8>::new(), Cell::new(0));
    let load = |answer: Result<u8, ()>| {
        Task::pending(map.get_or_try_load("key", {
            let loads = &loads;
            async move || {
                loads.set(loads.get() + 1);
                tokio::task::yield_now().await;
                answer
            }
        }))
    };
    let [cancelled, others @ .., mut failing] = [Ok(1), Ok(3), Ok(4), Ok(5), Err(())].map(load);
    drop(cancelled);
    let (mut others, mut guards, mut failure) = (Vec::from(others), vec![], None);
    // Each caller keeps its guard.
    for _ in 0..10 {
        failure = failure.or_else(|| failing.poll());
        others.retain_mut(|task| task.poll().map(|guard| guards.push(guard)).is_none());
    }
    let values: Vec<_> = guards.iter().flatten().map(|guard| **guard).collect();
    assert!(matches!(failure, Some(Err(()))));
    assert_eq!((values, loads.get()), (vec![3; 3], 3));
}

#[test]
fn a_holder_or_a_loader_that_panics_leaves_the_key_free() {
    let map = LockMap::<u8, u8>::new();
    assert!(panics(|| {
        let mut guard = map.blocking_write(&1);
        *guard = Some(7);
        panic!("the holder");
    }));
    let mut loading = Task::new(map.get_or_load(&2, async || panic!("the loader")));
    assert!(panics(|| drop(loading.poll())));
    assert_eq!(map.try_write(&1).as_deref(), Some(&Some(7)));
    assert_eq!(map.try_write(&2).as_deref(), Some(&None));
}

fn panics(body: impl FnOnce()) -> bool {
    catch_unwind(AssertUnwindSafe(body)).is_err()
}

thread_local!(static FUSE: Cell<u32> = const { Cell::new(0) });

/// The call of its `hash`, `eq`, `clone` or `drop` that takes `FUSE` down to 0 panics.
struct Fragile(Colliding);

fn burn() {
    assert_ne!(FUSE.replace(FUSE.get().saturating_sub(1)), 1, "the key");
}

impl Hash for Fragile {
    fn hash<H: Hasher>(&self, _: &mut H) {
        burn();
    }
}

impl PartialEq for Fragile {
    fn eq(&self, other: &Self) -> bool {
        burn();
        self.0 == other.0
    }
}

impl Eq for Fragile {}

impl Clone for Fragile {
    fn clone(&self) -> Self {
        burn();
        Self(self.0.clone())
    }
}

impl Drop for Fragile {
    fn drop(&mut self) {
        burn();
    }
}

#[test]
fn a_panic_in_any_call_of_a_key_loses_nothing() {
    let keys = colliding::<3>().map(Fragile);
    let map = LockMap::<Fragile, u8>::from_iter([(keys[0].clone(), 7)]);
    for calls in 1.. {
        FUSE.set(calls);
        let has_panicked = panics(|| {
            drop(map.write_all(keys.iter().chain(&keys)).wait());
            drop(map.blocking_write(&keys[1]).downgrade());
            drop(map.write_key(keys[0].clone()).wait());
            drop(map.read_owned(&keys[2]));
            drop(map.keys());
            drop(map.lookup(&keys[1]).wait());
            map.retain(|_, _| true).wait();
        });
        FUSE.set(0);
        let all = map.write_all(&keys).try_now().expect("all are free");
        assert_eq!(all.get(&keys[0]), Some(&7));
        drop(all);
        let copies = keys.each_ref().map(|key| Arc::strong_count(&key.0.0));
        assert_eq!(copies, [2, 1, 1], "I9, after {calls} calls");
        if !has_panicked {
            return assert!(calls > 30);
        }
    }
}

/// Is neither `Clone` nor different from any other.
struct Reentrant(LockMap<Reentrant, Reentrant>);

impl Hash for Reentrant {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl PartialEq for Reentrant {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Reentrant {}

impl Drop for Reentrant {
    fn drop(&mut self) {
        assert!(self.0.len() <= 1);
    }
}

#[test]
fn the_drop_of_a_key_or_a_value_may_call_the_map() {
    tenure_test_support::threads::within(60 * SECOND, || {
        let map = LockMap::new();
        let new = || Reentrant(map.clone());
        for value in [Some(new()), Some(new()), None, Some(new())] {
            *map.write_key(new()).wait() = value;
        }
        assert_eq!(map.drain().len(), 1);
        drop(map.read_key(new()));
        *map.write_key(new()).wait() = Some(new());
        map.clear().wait();
    });
}

#[test]
fn drain_takes_the_values_that_are_not_in_use() {
    let map: LockMap<u8, u8> = (0..4).map(|key| (key, key)).collect();
    let in_use = (
        map.blocking_read(&0),
        map.blocking_write(&1),
        map.read_owned(&2),
    );
    drop(map.blocking_read(&3));
    assert_eq!(map.drain(), [(3, 3)]);
    let mut keys = map.keys();
    keys.sort_unstable();
    assert_eq!((keys, map.len()), (vec![0, 1, 2], 3));
    let inserting = map.blocking_write(&9);
    let mut keys = map.keys_in_use();
    keys.sort_unstable();
    assert_eq!((keys, inserting.key()), (vec![0, 1, 2, 9], 9));
    drop((in_use, inserting));
    assert!(map.drain().len() == 3 && map.is_empty());
}

#[test]
fn an_owned_guard_outlives_its_map_on_another_thread() {
    fn is_send<T: Send>(_: T) {}
    let map = LockMap::<String, String>::new();
    is_send(async { map.get_or_load("key", async || String::new()).await });
    is_send(async { map.write_all(["key"]).await });
    let (mut first, second) = (map.write_owned("key").wait(), map.read_owned("key"));
    drop(map);
    thread::spawn(move || *first = Some("value".into()));
    assert_eq!(second.wait().as_deref(), Some("value"));
}

#[test]
fn both_tables_count_the_holders_and_waiters_of_a_key() {
    let (locks, map) = (Locks::<u8>::new(), LockMap::<u8, u8>::new());
    let usage = |key| {
        assert_eq!(locks.usage(&key), map.usage(&key));
        (map.usage(&key).holders, map.usage(&key).waiters)
    };
    let readers = [(); 2].map(|()| (locks.blocking_read(&1), map.blocking_read(&1)));
    assert_eq!([usage(1), usage(2)], [(2, 0), (0, 0)]);
    let writers = [(); 3].map(|()| (Task::pending(locks.write(&1)), Task::pending(map.write(&1))));
    assert_eq!(usage(1), (2, 3));
    drop(readers);
    assert_eq!(usage(1), (1, 2));
    drop(writers);
    assert_eq!(usage(1), (0, 0));
}
