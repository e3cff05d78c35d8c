//! A thread's state, and its look-ups by key.

use std::time::Duration;

use super::*;
use crate::sync::Ordering;
use crate::table::local::{BATCH, FreeCells, KEPT};
use crate::types::{Loss, Tick, Timestamp, Token};

fn local() -> TableLocal {
    Bench::new(1).local
}

fn drained(cells: &mut FreeCells) -> Vec<u32> {
    std::iter::from_fn(|| cells.pop()).collect()
}

#[test]
fn the_youngest_free_cell_is_taken_first_and_the_oldest_go_back() {
    let mut cells = local().free;
    assert_eq!((cells.peek(), cells.pop()), (None, None));
    let all: Vec<_> = (1..=KEPT as u32).collect();
    assert!(all.iter().all(|&cell| cells.push(cell)));
    assert!(cells.vacancy().is_none() && !cells.push(1_000));
    assert_eq!(
        (cells.peek(), cells.pop()),
        (all.last().copied(), all.last().copied())
    );
    assert!(cells.vacancy().is_some());
    let mut oldest = [0; BATCH];
    assert_eq!(cells.take_oldest(&mut oldest), BATCH);
    assert_eq!(oldest[..], all[..BATCH]);
    let rest: Vec<_> = (BATCH as u32 + 1..KEPT as u32).rev().collect();
    assert_eq!(drained(&mut cells), rest);
    assert!(cells.push(5) && cells.push(6));
    assert_eq!(cells.take_oldest(&mut oldest), 2);
    assert_eq!(oldest[..2], [5, 6]);
    assert_eq!(cells.take_oldest(&mut oldest), 0);
}

#[test]
fn a_thread_counts_what_it_has_granted_and_ended() {
    let counters = ThreadCounters::default();
    let read = |count: &crate::sync::AtomicU64| count.load(Ordering::Relaxed);
    counters.add_end();
    assert_eq!(counters.leases(), -1, "another thread's");
    (0..5).for_each(|_| counters.add_grant());
    assert_eq!((counters.leases(), read(&counters.granted)), (4, 5));
    assert_eq!(read(&counters.ended), 1);
    for lag in [3, 9, 4] {
        counters.add_expired(lag);
    }
    assert_eq!((read(&counters.expired), read(&counters.lag)), (3, 9));
    counters.add_revoked();
    counters.add_revoked();
    assert_eq!(read(&counters.revoked), 2);
}

#[test]
fn a_deadline_is_remembered_for_one_tick_and_one_ttl() {
    let ttl = Duration::new(3, 5);
    let last = LastStamp::new(Timestamp::from_nanos(70), ttl, DeadlineStamp::default(), 0);
    assert_eq!(last.ttl(), ttl);
    assert!(!last.is_of(
        Timestamp::from_nanos(70),
        ttl + Duration::from_secs(1 << 34)
    ));
    assert!(!LastStamp::default().is_of(Timestamp::ZERO, Duration::MAX));
    assert!(last.is_of(Timestamp::from_nanos(70), ttl));
    assert!(
        !last.is_of(Timestamp::from_nanos(71), ttl)
            && !last.is_of(Timestamp::from_nanos(70), Duration::new(4, 5))
    );
    assert!(!last.is_of(Timestamp::from_nanos(70), Duration::new(3, 6)));
    assert!(!LastStamp::default().is_of(Timestamp::ZERO, Duration::ZERO));
}

#[test]
fn unfinished_work_of_an_operation_is_deferred() {
    let do_deferred_work: [fn(&mut TableLocal); 6] = [
        |local| local.spilled = true,
        |local| local.resized = true,
        |local| local.wants_block = true,
        |local| {
            local.moved.push(Moved {
                cell: 1,
                deadline: Tick(1),
            });
        },
        |local| {
            let end = LeaseEnd::new(&contents(1, Token(1), Tick(1)), 1, Loss::Expired);
            local.lease_ends.push(end);
        },
        |local| local.add_due(Due::Session(1)),
    ];
    assert!(!local().has_deferred_work());
    for one in do_deferred_work {
        let mut local = local();
        one(&mut local);
        assert!(local.has_deferred_work());
        for other in do_deferred_work {
            let mut local = self::local();
            one(&mut local);
            other(&mut local);
            assert!(local.has_deferred_work(), "two of them");
        }
    }
}

/// The wheel visits everything twice.
#[test]
fn a_due_timer_is_remembered_once() {
    let mut local = local();
    for id in [1, 1, 2, 2] {
        local.add_due(Due::Session(id));
    }
    assert_eq!(local.due, [Due::Session(1), Due::Session(2)]);
}

#[test]
fn a_token_up_to_the_last_of_its_bucket_is_over_and_a_later_one_was_never_granted() {
    let mut bench = Bench::new(1);
    let (first, last) = (bench.grant(1, 10), bench.grant(2, 10));
    let error_of = |bench: &mut Bench, key, token| bench.validate(key, token).err();
    assert_eq!(error_of(&mut bench, 1, first.token), None);
    // Of the key that is held, of one that was, and of one that was not.
    assert_eq!(bench.release(2, last), Ok(()));
    for key in [1, 2, 3] {
        assert_eq!(
            error_of(&mut bench, key, last.token),
            Some(LeaseMiss::Expired)
        );
        let beyond = error_of(&mut bench, key, last.token + 1);
        assert_eq!(beyond, Some(LeaseMiss::NeverGranted));
    }
    assert_eq!(bench.mark(1), Marked::Yes);
    assert_eq!(bench.release(1, first), Ok(()));
    assert_eq!(
        error_of(&mut bench, 1, first.token),
        Some(LeaseMiss::Queued)
    );
    for key in [2, 3] {
        let other = error_of(&mut bench, key, first.token);
        assert_eq!(other, Some(LeaseMiss::Expired), "it has no queue");
    }
}

/// Whether a class is a part of a bucket, a bucket or several.
#[test]
fn each_class_of_hashes_has_its_leases_and_its_last_token() {
    let mut bench = Bench::new(256);
    let held: Vec<_> = (0..16)
        .map(|key| {
            (
                bench.name(key, Token::NONE).hash,
                bench.grant(key, 10).token,
            )
        })
        .collect();
    let (table, local) = (&bench.table, &mut bench.local);
    for buckets in [256, 16, 1] {
        while buckets < table.size().0 {
            assert!(table.resize(&table.newest(), table.size().0 / 2));
            while table.help_resize(local, 256) {}
        }
        for bits in [0, 1, 4, 6, 8, 10] {
            let (mut seen, mut found) = (0, Collected::default());
            for class in 0..1 << bits {
                let is_its = |hash: u64| hash & ((1 << bits) - 1) == class as u64;
                let its: Vec<_> = held.iter().filter(|lease| is_its(lease.0)).collect();
                table.collect(local, class, bits, &mut found);
                let leases = &found.leases;
                assert_eq!(leases.len(), its.len(), "class {class} of {bits} bits");
                assert!(leases.iter().all(|lease| is_its(table.hash(lease.key))));
                seen += leases.len();
                let last = its.iter().map(|lease| lease.1).max().unwrap_or(Token::NONE);
                let newest = table.newest_token(local, class, bits);
                // Others of the same buckets count, and each move adds a little.
                let is_exact = buckets == 256 && bits <= 8;
                assert!(newest >= last && (newest == last || !is_exact));
            }
            assert_eq!(seen, held.len());
        }
    }
}
