//! The rules of the trait `Store`.

use std::thread;
use std::time::Instant;

use tenure::node::cluster::{Changes, MAX_VALUE, SessionId, Store, StoreError};

use super::{Fixture, LONG, eventually};

pub(super) fn new_session() -> SessionId {
    SessionId::new(fastrand::u64(1..1 << 63)).unwrap()
}

fn indexes(store: &impl Store, after: u64) -> (u64, Vec<u64>) {
    let changes = store.read(after).unwrap();
    (
        changes.last,
        changes.entries.iter().map(|entry| entry.0).collect(),
    )
}

pub fn an_entry_is_appended_only_at_the_next_index(fixture: &impl Fixture) {
    let (one, other) = (fixture.store(), fixture.store());
    assert_eq!(one.read(0).unwrap(), Changes::default());
    assert!(matches!(
        one.append(2, b"early", 0),
        Err(StoreError::Conflict)
    ));
    one.append(1, b"\0first", 0).unwrap();
    other.append(2, b"second\xff", 0).unwrap();
    for index in [1, 2, 4] {
        assert!(matches!(
            one.append(index, b"wrong", index),
            Err(StoreError::Conflict)
        ));
    }
    let entries = [(1, b"\0first".to_vec()), (2, b"second\xff".to_vec())];
    assert_eq!(one.read(0).unwrap().entries, entries);
    assert_eq!(one.read(1).unwrap().entries, entries[1..]);
    assert_eq!(indexes(&one, 2), (2, vec![]));
    // This is how a member notices a store that was rolled back.
    assert_eq!(indexes(&one, 9), (2, vec![]));
}

pub fn old_entries_are_removed_with_an_append(fixture: &impl Fixture) {
    let store = fixture.store();
    for index in 1..=17 {
        store.append(index, b"entry", 0).unwrap();
    }
    store.append(18, b"entry", 9).unwrap();
    store.append(19, b"entry", 0).unwrap();
    assert_eq!(indexes(&store, 0), (19, (9..=19).collect()));
    store.append(20, b"entry", 20).unwrap();
    assert_eq!(indexes(&store, 3), (20, vec![20]));
    for index in [1, 10, 20] {
        assert!(matches!(
            store.append(index, b"late", 0),
            Err(StoreError::Conflict)
        ));
    }
}

pub fn of_appends_at_one_index_one_wins(fixture: &impl Fixture) {
    let mut won: Vec<_> = thread::scope(|scope| {
        let writers = [1, 2, 3].map(|writer| {
            let store = fixture.store();
            scope.spawn(move || {
                let wins = |index: &u64| {
                    eventually(|| match store.append(*index, &[writer], 0) {
                        Ok(()) => Some(true),
                        Err(StoreError::Conflict) => Some(false),
                        Err(_) => None,
                    })
                };
                (1..=12)
                    .filter(wins)
                    .map(|index| (index, vec![writer]))
                    .collect::<Vec<_>>()
            })
        });
        writers
            .into_iter()
            .flat_map(|writer| writer.join().unwrap())
            .collect()
    });
    won.sort();
    let entries = fixture.store().read(0).unwrap().entries;
    assert_eq!(entries.len(), 12);
    // A writer that has tried twice may not know of its win.
    assert!(
        !won.is_empty() && won.iter().all(|entry| entries.contains(entry)),
        "{won:?}"
    );
}

pub fn the_longest_values_are_stored(fixture: &impl Fixture) {
    let (store, session) = (fixture.store(), new_session());
    let mut value = vec![0; MAX_VALUE];
    fastrand::fill(&mut value);
    // Together they are more than gRPC's default limit for an answer.
    for index in 1..=5 {
        store.append(index, &value, 0).unwrap();
    }
    let entries = store.read(0).unwrap().entries;
    assert!(entries.len() == 5 && entries.iter().all(|entry| entry.1 == value));
    store.open_session(session, LONG).unwrap();
    store.put_blob(session, 0, &value).unwrap();
    assert_eq!(store.blob(session, 0).unwrap(), Some(value));
}

pub fn a_session_is_listed_until_it_is_closed(fixture: &impl Fixture) {
    let (session, reader) = (new_session(), fixture.store());
    // The end of a connection does not end its session.
    fixture.store().open_session(session, LONG).unwrap();
    assert_eq!(reader.read(0).unwrap().sessions, [session]);
    let store = fixture.store();
    store.keep_alive(session, LONG).unwrap();
    store.close_session(session).unwrap();
    store.close_session(session).unwrap();
    assert_eq!(reader.read(0).unwrap().sessions, []);
    for ended in [session, new_session()] {
        assert!(matches!(
            store.keep_alive(ended, LONG),
            Err(StoreError::SessionEnded)
        ));
    }
}

pub fn a_session_ends_no_sooner_than_a_term_after_its_keep_alive<F: Fixture>(fixture: &F) {
    let (store, reader, session) = (fixture.store(), fixture.store(), new_session());
    let mut renewed = Instant::now();
    store.open_session(session, F::SHORT_TERM).unwrap();
    // On a busy machine these may come too late. Then the term counts from the opening.
    let _ = store.put_blob(session, 0, b"blob");
    reader.read(0).unwrap();
    thread::sleep(F::SHORT_TERM / 2);
    let started = Instant::now();
    if store.keep_alive(session, F::SHORT_TERM).is_ok() {
        renewed = started;
    }
    eventually(|| reader.read(0).unwrap().sessions.is_empty().then_some(()));
    assert!(renewed.elapsed() >= F::SHORT_TERM);
    let late = eventually(|| match store.keep_alive(session, F::SHORT_TERM) {
        Err(StoreError::Unavailable(_)) => None,
        answer => Some(answer),
    });
    assert!(matches!(late, Err(StoreError::SessionEnded)));
    eventually(|| reader.blob(session, 0).unwrap().is_none().then_some(()));
}

pub fn blobs_are_stored_in_any_order(fixture: &impl Fixture) {
    let (store, reader) = (fixture.store(), fixture.store());
    let (one, other, ended) = (new_session(), new_session(), new_session());
    let highest = u64::MAX >> 1;
    for session in [one, other] {
        store.open_session(session, LONG).unwrap();
    }
    store.put_blob(one, highest, b"high").unwrap();
    store.put_blob(other, 7, b"other").unwrap();
    // A number may be below those that were removed.
    store.remove_blobs(one, 100).unwrap();
    store.put_blob(one, 7, b"low").unwrap();

    let wanted = [(one, highest), (ended, 7), (other, 7), (one, 8), (one, 7)];
    let expected: [Option<&[u8]>; 5] = [Some(b"high"), None, Some(b"other"), None, Some(b"low")];
    for ((session, number), blob) in wanted.into_iter().zip(expected) {
        assert_eq!(reader.blob(session, number).unwrap().as_deref(), blob);
    }
}

pub fn blobs_last_until_they_are_removed_or_their_session_ends(fixture: &impl Fixture) {
    let (store, reader) = (fixture.store(), fixture.store());
    let (one, other) = (new_session(), new_session());
    for session in [one, other] {
        store.open_session(session, LONG).unwrap();
        for number in [2, 10, 16] {
            store.put_blob(session, number, &[number as u8]).unwrap();
        }
    }
    let left = |session| {
        [2, 10, 16].map(|number| reader.blob(session, number).unwrap().map(|blob| blob[0]))
    };
    store.remove_blobs(one, 10).unwrap();
    assert_eq!(left(one), [None, Some(10), Some(16)]);
    store.close_session(one).unwrap();
    store.remove_blobs(one, 99).unwrap();
    assert_eq!(left(one), [None; 3]);
    assert!(matches!(
        store.put_blob(one, 20, b"late"),
        Err(StoreError::SessionEnded)
    ));
    assert_eq!(left(other), [Some(2), Some(10), Some(16)]);
    assert_eq!(reader.read(0).unwrap().sessions, [other]);
}
