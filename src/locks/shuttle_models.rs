//! Shuttle models of the lock of a key (`state.rs`), and of the entries and loads of a map
//! (`map/entry.rs`, `map/loads.rs`).

use std::sync::Arc;
// Shuttle does not switch threads at these.
use std::sync::atomic::{AtomicU64, Ordering};

use shuttle::future::block_on;
use shuttle::thread;

use super::map::Found;
use crate::sync::shuttle_models::{check, join, poll};
use crate::{HashSeed, LockMap, Locks};

const KEY: u64 = 1;

/// Readers and writers of plain locks, of which one gives up.
///
/// Has found: a writer that leaves does not let the readers behind it go on.
#[test]
fn shuttle_a_waiter_of_a_plain_lock_is_never_lost() {
    check(|| {
        let locks = Locks::<u64>::with_seed(HashSeed::new(3));
        let reading = locks.blocking_read(&KEY);
        let mut leaver = Box::pin(locks.write_owned(&KEY));
        assert!(poll(&mut leaver).is_none());
        let leaver = thread::spawn(|| drop(leaver));
        let other = locks.blocking_read(&KEY);
        join(leaver);
        let token = other.token();
        drop(other);
        let readers = Arc::new(AtomicU64::new(1));
        let (writer, inside) = (
            locks.write_all(&[0, KEY]).into_owned(),
            Arc::clone(&readers),
        );
        let writer = thread::spawn(move || {
            let writing = writer.wait();
            assert_eq!(inside.load(Ordering::SeqCst), 0, "I1");
            assert!(writing.token(&KEY) > Some(token), "I2");
        });
        let front = locks.try_read(&KEY);
        readers.store(0, Ordering::SeqCst);
        drop((reading, front));
        join(writer);
        assert!(locks.is_empty() && locks.try_write(&KEY).is_some());
    });
}

/// A writer passes the key to readers, of which two move to other tasks, and one gives up. Another
/// writer follows them.
///
/// Has found: a poll keeps the old waker; a waiter that gives up as it is granted the key stays a
/// holder.
#[test]
fn shuttle_a_writer_follows_the_last_reader() {
    check(|| {
        let locks = Locks::<u64>::with_seed(HashSeed::new(3));
        let writing = locks.blocking_write(&KEY);
        let mut waiting = [(); 3].map(|()| Box::pin(locks.read_owned(&KEY)));
        assert!(waiting.iter_mut().all(|reader| poll(reader).is_none()));
        let [first, leaver, second] = waiting;
        let inside = Arc::new(AtomicU64::new(0));
        let readers = [first, second].map(|reader| {
            let inside = Arc::clone(&inside);
            thread::spawn(move || {
                let reading = block_on(reader);
                inside.fetch_add(1, Ordering::SeqCst);
                thread::yield_now();
                inside.fetch_sub(1, Ordering::SeqCst);
                reading.token()
            })
        });
        let leaver = thread::spawn(|| drop(leaver));
        let earlier = writing.token();
        drop(writing);
        let writing = locks.blocking_write(&KEY);
        assert_eq!(inside.load(Ordering::SeqCst), 0, "I1");
        for token in readers.map(join) {
            assert!(earlier < token && token < writing.token(), "I2");
        }
        join(leaver);
        drop(writing);
        assert!(locks.is_empty() && locks.try_write(&KEY).is_some());
    });
}

/// The last holder of a key without a value goes, while others come. All of them meet at one lock.
///
/// Has found: an entry goes although it has a pin.
#[test]
fn shuttle_an_idle_entry_goes_while_its_key_is_locked_again() {
    check(|| {
        let map = LockMap::<u64, u64>::with_seed(HashSeed::new(3));
        let first = map.read_owned(&KEY).wait();
        let token = first.token();
        let add = |map: LockMap<u64, u64>| {
            thread::spawn(move || {
                let mut count = map.blocking_write(&KEY);
                *count.get_or_insert(0) += 1;
                (count.token(), *count)
            })
        };
        let adders = [add(map.clone()), add(map.clone())];
        drop(first);
        let mut turns = adders.map(join);
        turns.sort_unstable();
        assert!(token < turns[0].0, "I2");
        assert_eq!(turns.map(|turn| turn.1), [Some(1), Some(2)], "I1");
    });
}

/// A waiter is dropped while the key passes to it. The writer behind it finds the value.
///
/// Has found: a waiter that gives up as it is granted the key stays a holder.
#[test]
fn shuttle_a_cancelled_waiter_leaves_the_value_and_no_entry() {
    check(|| {
        let (map, key) = (LockMap::with_seed(HashSeed::new(3)), Arc::new(KEY));
        let mut first = map.write_key(Arc::clone(&key)).wait();
        *first = Some(7);
        let mut leaver = Box::pin(map.write_owned(&key));
        assert!(poll(&mut leaver).is_none());
        let leaver = thread::spawn(|| drop(leaver));
        let last = map.write_owned(&key);
        let last = thread::spawn(|| assert_eq!(last.wait().take(), Some(7)));
        drop(first.downgrade());
        join(leaver);
        join(last);
        assert_eq!(Arc::strong_count(&key), 1, "I9");
    });
}

/// A load ends while its source changes. One thread then evicts by `keys`, or by `drain`, and looks
/// the key up.
///
/// Has found: the load ends a step before its value is stored; the callers that have missed get an
/// evicted value a step after the key's readers go on.
#[test]
fn shuttle_no_value_from_before_an_eviction_is_found_after_it() {
    fn run(evict: fn(&LockMap<u64, &str>) -> bool) {
        let map = LockMap::with_seed(HashSeed::new(3));
        let Found::Vacancy(load) = map.lookup(&KEY).into_owned().wait() else {
            unreachable!("the map is empty");
        };
        let loader = thread::spawn(|| drop(load.fill("old")));
        if evict(&map) {
            assert!(matches!(map.lookup(&KEY).wait(), Found::Vacancy(_)));
        }
        join(loader);
    }
    check(|| {
        run(|map| {
            for key in map.keys() {
                map.blocking_write(&key).take();
            }
            true
        });
        // It skips a value that the loader still holds.
        run(|map| !map.drain().is_empty() || !map.contains_key(&KEY));
    });
}

/// A load is given up. Of four waiters, the newest leaves with the turn, and another one may leave
/// as it gets the turn or the value.
///
/// Has found: a member that leaves keeps the turn; a member that leaves stays a reader.
#[test]
fn shuttle_the_turn_to_load_is_never_lost() {
    check(|| {
        let map = LockMap::<u64, u64>::with_seed(HashSeed::new(3));
        let given_up = map.lookup(&KEY).wait();
        let mut waiting = [(); 4].map(|()| Box::pin(map.lookup(&KEY).into_owned()));
        assert!(waiting.iter_mut().all(|waiter| poll(waiter).is_none()));
        let [first, mut leaver, second, newest] = waiting;
        drop(given_up);
        assert!(poll(&mut leaver).is_none());
        let loads = Arc::new(AtomicU64::new(0));
        let callers = [first, second].map(|caller| {
            let loads = Arc::clone(&loads);
            // Each keeps its guard.
            thread::spawn(move || match block_on(caller) {
                Found::Value(value) => value,
                Found::Vacancy(load) => load.fill(loads.fetch_add(1, Ordering::SeqCst)),
            })
        });
        let leaver = thread::spawn(|| drop(leaver));
        drop(newest);
        assert_eq!(callers.map(join).map(|value| *value), [0, 0]);
        join(leaver);
        assert!(
            map.keys_in_use().is_empty() && map.try_write(&KEY).is_some(),
            "I9"
        );
    });
}
