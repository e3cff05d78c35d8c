//! Rule `bounded-walks`: a walk may be led round in circles by cells that are used again; and a
//! chain may be long all the same.

use std::thread;

use super::*;
use crate::sync::{AtomicBool, Ordering};
use crate::table::bucket::{NORMAL, REBUILD};
use crate::table::cell::DEAD;
use crate::types::{OwnerId, Tick, Token};

const KEY: u128 = 1;
const FIRST: u128 = 2;

/// The result of a walk in a chain of a lease of `FIRST` and two dead cells, each behind the other,
/// once the bucket has moved on. It is given the name of `KEY`, and the bucket's word from before.
fn led_in_circles<R: Send>(
    flag: u32,
    walk: impl FnOnce(&Small, &mut TableLocal, GrantId, BucketWord<Narrow>) -> R + Send,
) -> R {
    let mut bench = Bench::new(1);
    let name = bench.name(KEY, Token(1));
    let first = bench.grant(FIRST, 10);
    let mut dead = || bench.local.free.pop().expect("a cell");
    let (one, other) = (dead(), dead());
    for (at, next) in [(first.handle.cell(), one), (one, other), (other, one)] {
        let cell = bench.table.cell(at);
        assert_eq!(
            cell.state::<Narrow>().tag() == DEAD,
            at != first.handle.cell()
        );
        let key = bench.name(FIRST, Token::NONE).key;
        cell.fill(
            key,
            OwnerId(1),
            &DeadlineStamp::new::<Narrow>(Tick(10)),
            ChainHead::plain(next),
        );
    }
    let array = bench.table.newest();
    let bucket = array.bucket(name.hash);
    let word = bucket.load::<Narrow>();
    let circle = word.with_flag(flag);
    assert!(word == circle || bucket.change(word, circle));
    let started = AtomicBool::new(false);
    thread::scope(|scope| {
        let Bench { table, local } = &mut bench;
        let walker = scope.spawn(|| {
            started.store(true, Ordering::SeqCst);
            walk(table, local, name, circle)
        });
        while !started.load(Ordering::SeqCst) {
            thread::yield_now();
        }
        // A walk that no longer reloads its bucket is far past that load by now; other walks are
        // not affected.
        thread::sleep(std::time::Duration::from_millis(5));
        let changed = || {
            let word = bucket.load::<Narrow>();
            bucket.change(word, BucketWord::new(word.version() + 1, ChainHead::EMPTY))
        };
        while !changed() {}
        walker.join().expect("no panic")
    })
}

#[test]
fn a_walk_in_circles_is_given_up_when_its_bucket_has_changed() {
    let kept = led_in_circles(NORMAL, |table, local, name, circle| {
        let dead = table.cell(circle.cell()).behind();
        table.first_kept(local.array.bucket(name.hash), circle, dead)
    });
    assert_eq!(kept, None);
    let links = led_in_circles(NORMAL, |table, local, name, circle| {
        table.links(local.array.bucket(name.hash), circle, u32::MAX)
    });
    assert_eq!(links, None);
}

#[test]
fn a_look_up_that_is_led_in_circles_begins_anew() {
    let found = led_in_circles(NORMAL, |table, local, name, _| {
        table.find(local, name.key, name.hash).err()
    });
    assert!(found.is_some_and(|none| !none.marked));
    let leases = led_in_circles(NORMAL, |table, local, _, _| {
        let mut found = Collected::default();
        table.collect(local, 0, 0, &mut found);
        found.leases
    });
    assert_eq!(leases, []);
    led_in_circles(NORMAL, |table, local, name, _| {
        table.take_mark(local, name.key, name.hash);
    });
}

#[test]
fn a_grant_and_a_mark_that_are_led_in_circles_come_to_an_end() {
    let ask = Bench::new(1).ask(KEY, 10, Token::NONE);
    let granted = led_in_circles(NORMAL, |table, local, _, _| table.grant(local, &ask));
    assert!(granted.is_ok_and(|granted| granted.token > Token(1)));
    led_in_circles(NORMAL, |table, local, name, _| {
        let first = crate::Key::from_raw(FIRST);
        // The lease is found before the cycle, but the count of dead cells runs into it.
        let _: Marked = table.put_mark(local, first, name.hash);
    });
}

/// Rule `rebuild`.
#[test]
fn copies_of_a_bucket_that_another_has_rebuilt_are_thrown_away() {
    led_in_circles(REBUILD, |table, local, name, _| {
        let cells = |local: &mut TableLocal| {
            let free: Vec<_> = std::iter::from_fn(|| local.free.pop()).collect();
            assert!(free.iter().rev().all(|&cell| local.free.push(cell)));
            free.len()
        };
        let before = cells(local);
        table.help_bucket(local, name.hash);
        assert!(local.moved.is_empty(), "the wheel has nothing to hear of");
        assert_eq!(cells(local), before);
    });
}

/// More leases than any bucket has for long: as if all cells were in it, and the table not yet
/// grown.
fn grant_deep(bench: &mut Bench, keys: std::ops::Range<u128>) -> Vec<(u128, TableGrant)> {
    keys.map(|key| {
        bench.table.cells_in_use.store(0, Ordering::Relaxed);
        (key, bench.grant(key, 400))
    })
    .collect()
}

#[test]
fn a_long_chain_is_walked_to_its_end() {
    let mut bench = Bench::new(1);
    let mut held = grant_deep(&mut bench, 0..100);
    assert_eq!(bench.table.size(), (1, false));
    let (_, deepest) = held[0];
    let name = bench.name(0, deepest.token);
    assert!(bench.validate(0, deepest.token).is_ok() && bench.is_held(0));
    let mut found = Collected::default();
    bench.table.collect(&mut bench.local, 0, 0, &mut found);
    assert_eq!(found.leases.len(), 100);
    assert_eq!(bench.mark(0), Marked::Yes);
    held.extend(grant_deep(&mut bench, 100..150));
    bench.local.tick = Tick(1);
    assert_eq!(bench.release(0, held.remove(0).1), Ok(()));
    assert_eq!(bench.local.lease_ends.len(), 1, "the mark is found");
    bench.unmark(0);
    let gone = bench.table.find(&mut bench.local, name.key, name.hash);
    assert!(gone.is_err_and(|gone| !gone.marked));
    // The first cell of the chain ends last: all that is behind it is dead.
    for (key, granted) in held {
        assert_eq!(bench.release(key, granted), Ok(()));
    }
    assert_eq!(bench.leases(), 0);
    assert!(bench.word().is_empty());
}

/// Rule `rebuild`, however many live ones are before them.
#[test]
fn dead_cells_at_the_end_of_a_long_chain_are_counted() {
    let mut bench = Bench::new(1);
    let over = grant_deep(&mut bench, 0..60);
    grant_deep(&mut bench, 100..140);
    for (key, granted) in over {
        assert_eq!(bench.release(key, granted), Ok(()));
    }
    let before = bench.word().version();
    assert_eq!(bench.mark(100), Marked::Yes);
    assert_eq!(bench.word().version(), before + 2, "a mark, and a rebuild");
}
