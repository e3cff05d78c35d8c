//! Plain waiters (`queue/waiter.rs`): of leases, of sets (`session/deferred/sets.rs`), and of plain
//! locks.

use std::pin::Pin;

use shuttle::future::block_on;

use super::*;
use crate::{HashSeed, Locks};

/// On a hot key, a hand-over races with a waiter that leaves, one that arrives, and a query that
/// inflates the lease.
///
/// Has found: a waiter that leaves keeps its grant; a poll keeps the old waker.
#[test]
fn shuttle_a_waiter_keeps_its_turn() {
    check_with_holder(LONG, |world, held| {
        let [mut first, second, leaver, next] = world.queue(LONG);
        drop(held);
        let lease = poll(&mut first).expect("its turn").expect("granted");
        if toss() {
            _ = world.locks.holder(KEY);
        }
        let [last] = world.queue(LONG);
        let leaver = thread::spawn(|| drop(leaver));
        let next = world.spawn(|world| world.go_on(next));
        let late = world.spawn(|world| {
            // The first operation of a thread takes no fast path.
            drop(world.locks.try_acquire(OTHER, 2, LONG));
            if toss() {
                _ = world.locks.holder(KEY);
            }
            world.wait(4)
        });
        world.visits.visit(lease);
        world.go_on(second);
        join(leaver);
        let last = world.go_on(last);
        assert!(
            join(next) < last && last < join(late),
            "first come, first served"
        );
    });
}

/// A set passes its keys to another set, while a query gives either of them a session.
///
/// Has found: a thread that finds no record leaves the lease; the record does not note that a queue
/// has its lease.
#[test]
fn shuttle_a_waiter_of_a_set_gets_all_keys() {
    check(|| {
        let world = World::new();
        let visit = |world: &World, keys: [u64; 2]| {
            drop(world.locks.try_acquire(100 + keys[1], 2, LONG));
            let all = block_on(world.locks.acquire_all(keys, 1, LONG)).expect("its turn");
            let other = world.visits.inside.swap(1, StdOrdering::SeqCst);
            assert!(other == 0 && all.is_live(), "I1, I3");
            world.visits.inside.store(0, StdOrdering::SeqCst);
            assert_eq!(all.release(), Ok(()));
        };
        let second = world.spawn(move |world| visit(world, [KEY, 0]));
        let query = world.spawn(|world| {
            for _ in 0..either(1, 4) {
                drop(world.locks.try_acquire(99, 2, LONG));
            }
            _ = world.locks.holder(either(KEY, 0));
        });
        visit(&world, [KEY, OTHER]);
        visit(&world, [KEY, OTHER]);
        join(second);
        join(query);
        world.settle();
    });
}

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
        let readers = Arc::new(StdAtomicU64::new(1));
        let (writer, inside) = (
            locks.write_all(&[0, KEY]).into_owned(),
            Arc::clone(&readers),
        );
        let writer = thread::spawn(move || {
            let writing = writer.wait();
            assert_eq!(inside.load(StdOrdering::SeqCst), 0, "I1");
            assert!(writing.token(&KEY) > Some(token), "I2");
        });
        // Behind another reader, the release has to kill the cell.
        let front = locks.try_read(&KEY);
        readers.store(0, StdOrdering::SeqCst);
        drop((reading, front));
        join(writer);
        assert!(locks.is_empty() && locks.try_write(&KEY).is_some());
    });
}

/// A reader of a plain lock is released while the queue takes over all of them.
///
/// Has found: the last reader leaves without serving the queue.
#[test]
fn shuttle_a_waiter_follows_readers_that_move_to_the_queue() {
    check(|| {
        let locks = Locks::<u64>::with_seed(HashSeed::new(3));
        let mut crowd: Vec<_> = (0..16).map(|_| locks.read_owned(&KEY).wait()).collect();
        let (leaver, clone) = (crowd.swap_remove(either(0, 15)), locks.clone());
        let leaver = thread::spawn(move || drop((clone.blocking_read(&KEY), leaver)));
        crowd.push(locks.read_owned(&KEY).wait());
        join(leaver);
        let mut writer = Box::pin(locks.write(&KEY));
        for reader in crowd {
            assert!(poll(&mut writer).is_none(), "I1");
            drop(reader);
        }
        assert!(poll(&mut writer).is_some() && locks.is_empty());
    });
}

/// The counted readers of a plain lock leave, while one joins them, one gives up as it is granted
/// the key, and a writer waits.
///
/// Has found: the first reader releases the lease of all; a reader that gives up stays counted; a
/// reserved token follows a higher one.
#[test]
fn shuttle_a_writer_follows_the_last_counted_reader() {
    check(|| {
        let locks = Locks::<u64>::with_seed(HashSeed::new(3));
        let writing = locks.blocking_write(&KEY);
        let mut waiting = [(); 3].map(|()| Box::pin(locks.read_owned(&KEY)));
        assert!(waiting.iter_mut().all(|reader| poll(reader).is_none()));
        let [first, second, leaver] = waiting;
        let readers = Arc::new(StdAtomicU64::new(0));
        let visit = |reader: Pin<Box<crate::locks::Lock<'static>>>| {
            let readers = Arc::clone(&readers);
            thread::spawn(move || {
                let reading = block_on(reader);
                readers.fetch_add(1, StdOrdering::SeqCst);
                thread::yield_now();
                readers.fetch_sub(1, StdOrdering::SeqCst);
                reading.token()
            })
        };
        let [first, second, late] = [first, second, Box::pin(locks.read_owned(&KEY))].map(visit);
        let leaver = thread::spawn(|| drop(leaver));
        drop(writing);
        let writing = locks.blocking_write(&KEY);
        assert_eq!(readers.load(StdOrdering::SeqCst), 0, "I1");
        let token = writing.token();
        let mut next = Box::pin(locks.write(&KEY));
        assert!(poll(&mut next).is_none(), "I1");
        drop(writing);
        assert!(token < block_on(next).token(), "I2");
        let [first, second, late] = [first, second, late].map(join);
        assert!(first < second && second < late && second < token, "I2");
        join(leaver);
        assert!(locks.is_empty() && locks.try_write(&KEY).is_some());
    });
}
