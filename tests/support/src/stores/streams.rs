//! The rules of the trait `Store` for streams.

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use tenure::node::cluster::{MAX_VALUE, SessionId, Store, StoreError};

use super::contract::new_session;
use super::{Fixture, LONG, eventually};

fn open(store: &impl Store) -> SessionId {
    let session = new_session();
    store.open_session(session, LONG).unwrap();
    session
}

/// The record that the tests store under a number.
pub fn record(number: u64) -> Vec<u8> {
    number.to_le_bytes().repeat(1 + number as usize % 7)
}

fn all_records(store: &impl Store, session: SessionId, mut after: u64) -> Vec<(u64, Vec<u8>)> {
    let mut records = Vec::new();
    loop {
        let page = store.records(session, after).unwrap();
        let Some((last, _)) = page.last() else {
            return records;
        };
        after = *last;
        records.extend(page);
    }
}

/// The numbers above `after`. Their records are checked.
#[track_caller]
pub fn numbers(store: &impl Store, session: SessionId, after: u64) -> Vec<u64> {
    let records = all_records(store, session, after);
    assert!(
        records
            .iter()
            .all(|(number, bytes)| *bytes == record(*number))
    );
    records.into_iter().map(|(number, _)| number).collect()
}

pub fn a_stream_outlives_its_session_until_it_is_removed(fixture: &impl Fixture) {
    let (store, reader) = (fixture.store(), fixture.store());
    assert!(store.keeps_journals());
    let (one, other) = (open(&store), open(&store));
    assert_eq!(reader.streams().unwrap(), []);
    assert_eq!(numbers(&reader, one, 0), [0; 0]);
    for number in 1..=17 {
        for session in [one, other] {
            store
                .append_record(session, number, &record(number), 1)
                .unwrap();
        }
    }
    store.close_session(one).unwrap();
    for ended in [one, new_session()] {
        let late = store.append_record(ended, 18, &record(18), 18);
        assert!(matches!(late, Err(StoreError::SessionEnded)), "{late:?}");
    }
    let mut streams = reader.streams().unwrap();
    streams.sort();
    assert_eq!(streams, [one.min(other), one.max(other)]);
    assert_eq!(numbers(&reader, one, 15), [16, 17]);
    assert_eq!(numbers(&reader, one, 0), (1..=17).collect::<Vec<_>>());
    assert_eq!(numbers(&reader, one, u64::MAX), [0; 0]);

    reader.remove_stream(one).unwrap();
    reader.remove_stream(one).unwrap();
    let late = store.append_record(one, 17, &record(17), 1);
    assert!(matches!(late, Err(StoreError::SessionEnded)), "{late:?}");
    assert_eq!(numbers(&reader, one, 0), [0; 0]);
    assert_eq!(reader.streams().unwrap(), [other]);
    assert_eq!(numbers(&reader, other, 0).len(), 17);
}

pub fn a_repeated_record_changes_nothing(fixture: &impl Fixture) {
    let store = fixture.store();
    let session = open(&store);
    for (number, keep_from) in [
        (1, 0),
        (1, 0),
        (2, 0),
        (1, 0),
        (3, 3),
        (3, 3),
        (2, 0),
        (4, 3),
    ] {
        store
            .append_record(session, number, &record(number), keep_from)
            .unwrap();
    }
    assert_eq!(numbers(&store, session, 0), [3, 4]);
    // A store that remembers nothing of the stream.
    let store = fixture.store();
    for number in [1, 4, 5] {
        store
            .append_record(session, number, &record(number), number.min(3))
            .unwrap();
    }
    assert_eq!(numbers(&store, session, 0), [3, 4, 5]);
}

pub fn a_record_that_does_not_fit_its_stream_is_refused(fixture: &impl Fixture) {
    let store = fixture.store();
    assert!(store.checks_records());
    let (session, empty) = (open(&store), open(&store));
    for number in 1..=3 {
        store
            .append_record(session, number, &record(number), 0)
            .unwrap();
    }
    // The second store remembers nothing of the stream.
    for store in [store, fixture.store()] {
        for (session, number) in [(session, 5), (session, 3), (session, 2), (empty, 2)] {
            let answer = store.append_record(session, number, b"other", number);
            let is_refused = matches!(answer, Err(StoreError::RolledBack));
            assert!(is_refused, "{number}: {answer:?}");
        }
        assert_eq!(numbers(&store, session, 0), [1, 2, 3]);
        assert_eq!(numbers(&store, empty, 0), [0; 0]);
    }
}

pub fn the_ends_of_streams_are_found_from_any_known_number(fixture: &impl Fixture) {
    let (store, reader) = (fixture.store(), fixture.store());
    let (whole, compacted, missing) = (open(&store), open(&store), new_session());
    assert_eq!(
        reader.stream_ends(&[(whole, 0), (whole, 2)]).unwrap(),
        [0, 0]
    );
    for number in 1..=6 {
        for (session, keep_from) in [(whole, 0), (compacted, number.min(4))] {
            store
                .append_record(session, number, &record(number), keep_from)
                .unwrap();
        }
    }
    store.close_session(compacted).unwrap();
    // More than etcd takes in one transaction.
    let asked = (0..23).flat_map(|known| [whole, missing, compacted].map(|stream| (stream, known)));
    let ends = reader.stream_ends(&asked.collect::<Vec<_>>()).unwrap();
    assert_eq!(ends, [6, 0, 6].repeat(23));
    assert_eq!(reader.stream_ends(&[]).unwrap(), [0; 0]);
}

pub fn old_records_are_removed_with_an_append(fixture: &impl Fixture) {
    let store = fixture.store();
    let (session, other) = (open(&store), open(&store));
    store.append_record(other, 1, &record(1), 1).unwrap();
    let append = |number, keep_from| {
        store
            .append_record(session, number, &record(number), keep_from)
            .unwrap();
    };
    (1..=17).for_each(|number| append(number, 0));
    append(18, 9);
    append(19, 0);
    assert_eq!(numbers(&store, session, 0), (9..=19).collect::<Vec<_>>());
    append(20, 20);
    assert_eq!(numbers(&store, session, 3), [20]);
    assert_eq!(numbers(&store, other, 0), [1]);
}

pub fn the_longest_records_and_many_short_ones_are_read_in_order(fixture: &impl Fixture) {
    let store = fixture.store();
    let session = open(&store);
    let mut longest = vec![0; MAX_VALUE];
    fastrand::fill(&mut longest);
    let content = |number| {
        if (3..=8).contains(&number) {
            longest.clone()
        } else {
            record(number)
        }
    };
    let records: Vec<_> = (1..=150).map(|number| (number, content(number))).collect();
    for (number, bytes) in &records {
        store.append_record(session, *number, bytes, 0).unwrap();
    }
    store.close_session(session).unwrap();
    for after in [0, 4, 8, 149] {
        assert_eq!(
            all_records(&fixture.store(), session, after),
            records[after as usize..]
        );
    }
}

/// Appends without a pause until the session has ended. `end` returns once a read has missed the
/// session.
fn races_its_end(
    store: &impl Store,
    reader: &impl Store,
    session: SessionId,
    end: impl FnOnce(&AtomicU64),
) {
    let stored = AtomicU64::new(0);
    let at_the_end = thread::scope(|scope| {
        scope.spawn(|| {
            for number in 1.. {
                let lives =
                    eventually(
                        || match store.append_record(session, number, &record(number), 0) {
                            Ok(()) => Some(true),
                            Err(StoreError::SessionEnded) => Some(false),
                            Err(StoreError::Unavailable(_)) => None,
                            Err(error) => panic!("{error}"),
                        },
                    );
                if !lives {
                    break;
                }
                stored.store(number, Ordering::SeqCst);
            }
        });
        end(&stored);
        numbers(reader, session, 0)
    });
    let (count, stored) = (at_the_end.len() as u64, stored.into_inner());
    assert!(
        count == stored || count == stored + 1,
        "{count} of {stored}"
    );
    assert_eq!(at_the_end, (1..=count).collect::<Vec<_>>());
    assert_eq!(numbers(store, session, 0), at_the_end);
}

/// I1: another member takes over the locks that it reads then.
pub fn a_stream_gains_no_record_once_its_session_was_closed(fixture: &impl Fixture) {
    let (store, reader) = (fixture.store(), fixture.store());
    for round in 0..40 {
        let session = open(&store);
        races_its_end(&store, &reader, session, |stored| {
            // Some rounds race the first append.
            eventually(|| (stored.load(Ordering::SeqCst) >= round % 3).then_some(()));
            thread::sleep(Duration::from_micros(fastrand::u64(..500)));
            reader.close_session(session).unwrap();
            assert_eq!(reader.read(0).unwrap().sessions, []);
        });
    }
}

/// I1. Appends don't keep a session alive.
pub fn a_stream_gains_no_record_once_its_session_has_expired<F: Fixture>(fixture: &F) {
    let (store, reader, session) = (fixture.store(), fixture.store(), new_session());
    store.open_session(session, F::SHORT_TERM).unwrap();
    races_its_end(&store, &reader, session, |_| {
        eventually(|| reader.read(0).unwrap().sessions.is_empty().then_some(()));
    });
}

/// A read skips only records below `keep_from`. Those may go between two requests for one page.
pub fn a_stream_is_read_without_gaps_while_it_grows(fixture: &impl Fixture) {
    const LAST: u64 = 100;
    let keep_from = |number: u64| number / 10 * 10;
    let (store, reader) = (fixture.store(), fixture.store());
    let (session, stored) = (open(&store), AtomicU64::new(0));
    thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for number in 1..=LAST {
                store
                    .append_record(session, number, &vec![1; 30_000], keep_from(number))
                    .unwrap();
                stored.store(number, Ordering::SeqCst);
            }
        });
        let mut after = 0;
        while !writer.is_finished() {
            let before = stored.load(Ordering::SeqCst);
            let page = eventually(|| reader.records(session, after).ok());
            assert!(before <= after || !page.is_empty(), "{before} is missing");
            // One further append may be under way.
            let first_kept = keep_from(stored.load(Ordering::SeqCst) + 1);
            for (number, _) in page {
                let next = after + 1..=first_kept.max(after + 1);
                assert!(next.contains(&number), "{number} follows {after}");
                after = number;
            }
        }
    });
    assert_eq!(all_records(&reader, session, 0).len(), 1);
}
