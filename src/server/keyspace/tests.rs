//! Random commands on a keyspace with a manual clock. After each commit, the log gives the same
//! table.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use proptest::prelude::*;

use super::*;
use crate::server::table::{
    BatchHeader, ChannelMessage, Element, NameEntry, NameRecord, RecordKind, ScanCursor,
    ServerTable,
};

/// A keyspace, and a log that is cut at each complete rewrite.
struct Fixture {
    shards: SharedKeyspaces,
    millis: Arc<AtomicU64>,
    log: Vec<Vec<u8>>,
    rewrite: usize,
}

impl Fixture {
    /// It rewrites its log whenever it can.
    fn new(confirms_reads: bool) -> Self {
        Self::with_policy(LogPolicy {
            confirms_reads,
            slack: 0,
            resumes_rewrites: true,
        })
    }

    fn with_policy(policy: LogPolicy) -> Self {
        let (shards, millis) = (
            SharedKeyspaces::new(usize::MAX, false, Arc::default()),
            Arc::new(AtomicU64::new(0)),
        );
        let time = Arc::clone(&millis);
        let clock = KeyspaceClock(Box::new(move || {
            Duration::from_millis(time.load(Ordering::Relaxed))
        }));
        shards.open(0, shards.keyspace(ServerTable::new(4), Some(policy), clock));
        Self {
            shards,
            millis,
            log: vec![],
            rewrite: 0,
        }
    }

    fn run<T>(&self, db: u32, command: impl FnOnce(&mut DbView<'_>) -> T) -> (T, Tickets) {
        let access = self.shards.access();
        let result = command(&mut DbView::new(
            access.keyspace(0).expect("it is open"),
            db,
        ));
        (result, access.finish().0)
    }

    fn lock(&self, name: &[u8], value: &[u8], ttl: u64) -> (Result<u64, LockError>, Tickets) {
        self.run(0, |view| {
            view.grant(
                name,
                value,
                Some(Duration::from_millis(ttl)),
                RecordKind::Exclusive,
            )
        })
    }

    /// Closes a batch, runs `meanwhile`, and commits the batch.
    fn commit(&mut self, meanwhile: impl FnOnce(&Self)) {
        let batch = self.shards.with(0, Keyspace::next_batch).flatten();
        meanwhile(self);
        let Some((batch, last_token)) = batch else {
            return;
        };
        if let Some(bytes) = batch.bytes {
            let (header, _) = BatchHeader::read(&bytes).expect("a batch");
            if header.begins_rewrite {
                self.rewrite = self.log.len();
            }
            self.log.push(bytes);
            if header.ends_rewrite {
                self.log.drain(..self.rewrite);
            }
        }
        self.shards
            .with(0, |keyspace| keyspace.committed(batch.number, last_token));
    }

    fn recover(&self) -> ServerTable {
        let mut table = ServerTable::new(1);
        self.log
            .iter()
            .for_each(|batch| table.apply(batch).expect("a batch"));
        table
    }
}

#[test]
fn the_next_keyspace_ends_a_rewrite_and_copies_no_lock_twice() {
    for seed in 0..20 {
        let (mut fixture, mut random) = (Fixture::new(false), fastrand::Rng::with_seed(seed));
        let (value, policy) = (
            vec![0; 5000],
            fixture
                .shards
                .with(0, |keyspace| {
                    keyspace.journal.as_ref().map(|journal| journal.policy)
                })
                .flatten(),
        );
        (0..100).for_each(|name| drop(fixture.lock(&[name], &value, 60_000)));
        let header = |fixture: &Fixture| {
            fixture
                .log
                .last()
                .map(|batch| BatchHeader::read(batch).expect("a batch").0)
        };
        while !header(&fixture).is_some_and(|header| header.begins_rewrite) {
            fixture.run(0, |view| {
                view.set_ttl(
                    &[0],
                    &value,
                    Some(Duration::from_secs(random.u64(60..1000))),
                )
            });
            fixture.commit(|_| ());
        }
        let mut changes = 0;
        while !header(&fixture).is_some_and(|header| header.ends_rewrite) {
            // A crash after each batch.
            let mut table = ServerTable::new(64);
            fixture
                .log
                .iter()
                .for_each(|batch| table.apply(batch).expect("a batch"));
            fixture.shards.take(0);
            fixture.shards.open(
                0,
                fixture
                    .shards
                    .keyspace(table, policy, KeyspaceClock(Box::new(|| Duration::ZERO))),
            );
            fixture.run(0, |view| view.remove(&[random.u8(..100)], None));
            drop(fixture.lock(&[100 + changes], &value, 60_000));
            changes += 1;
            fixture.commit(|_| ());
        }
        let table = fixture.shards.with(0, |keyspace| records(keyspace.table()));
        assert_eq!(Some(records(&fixture.recover())), table, "seed {seed}");
        let size: usize = fixture.log.iter().map(Vec::len).sum();
        assert!(
            changes > 2 && size < (101 + 2 * usize::from(changes)) * 5200,
            "{changes} {size}"
        );
    }
}

fn records(table: &ServerTable) -> BTreeMap<(u64, u64, Vec<u8>), (u64, NameRecord)> {
    let mut cursor = ScanCursor::default();
    let stripes = std::iter::from_fn(|| table.step(&mut cursor));
    let all = stripes.flat_map(|(db, stripe)| {
        stripe.iter().flat_map(NameEntry::iter).map(move |record| {
            (
                (record.token(), db, record.name().to_vec()),
                (db, record.clone()),
            )
        })
    });
    all.collect()
}

fn poll(tickets: &mut Tickets) -> Poll<Fate> {
    tickets
        .first_mut()
        .map_or(Poll::Ready(Fate::Committed), |ticket| {
            ticket.poll(&Context::from_waker(Waker::noop()))
        })
}

proptest! {
    #[test]
    fn the_log_gives_the_table_and_no_name_has_holders_in_conflict(
        steps in prop::collection::vec((0..12_u8, 0..2_u32, 0..6_u8, 0..3_u8, 1..40_u64), 1..300),
    ) {
        let (mut fixture, mut waits, mut last_token) = (Fixture::new(false), vec![], 0);
        for (step, db, name, value, millis) in steps {
            // Large values, so that a rewrite takes several batches.
            let (name, value, ttl) = (&[name][..], &vec![value; 30_000][..], Duration::from_millis(millis));
            let kind = [RecordKind::Exclusive, RecordKind::Shared, RecordKind::Permit(2)][millis as usize % 3];
            match step {
                0..=2 => {
                    let grant = |view: &mut DbView<'_>| view.holder(name, value).is_ok_and(|holder| holder.is_none()).then(|| view.grant(name, value, Some(ttl), kind));
                    if let Some(Ok(token)) = fixture.run(db, grant).0 {
                        prop_assert!(token > std::mem::replace(&mut last_token, token), "I2");
                    }
                }
                3 => drop(fixture.run(db, |view| view.remove(name, Some(value)))),
                4 => drop(fixture.run(db, |view| view.set_ttl(name, value, (millis > 9).then_some(ttl)))),
                5 => drop(fixture.run(db, |view| view.replace(&[[name, value]], Some(ttl)))),
                6 => waits.push(fixture.run(db, |view| view.wait(&[name], &Want::Lock { value: value.to_vec(), kind }, ttl))),
                7 => _ = fixture.millis.fetch_add(millis / 4, Ordering::Relaxed),
                8 => drop(fixture.shards.with(0, Keyspace::maintain)),
                9 if millis == 1 => drop(fixture.shards.with(0, |keyspace| keyspace.clear(Some(db)))),
                _ => {
                    fixture.commit(|_| ());
                    let (live, recovered) = (fixture.shards.with(0, |keyspace| records(keyspace.table())).expect("it is open"), fixture.recover());
                    prop_assert!(records(&recovered) == live);
                    prop_assert!(recovered.header.last_token >= last_token, "I2");
                    for (db, record) in live.values() {
                        let holders = recovered.get(*db, record.name()).expect("it has this one");
                        let limit = match record.kind() { RecordKind::Shared => 3, RecordKind::Permit(of) => of as usize, _ => 1 };
                        prop_assert!(holders.count() <= limit && holders.first().kind() == record.kind(), "I1");
                    }
                }
            }
        }
    }

    #[test]
    fn the_log_gives_the_collections_and_an_undo_leaves_no_trace(
        scripts in prop::collection::vec((prop::collection::vec((0..9_u8, 0..8_u8, 0..14_u8), 1..12), 0..6_u8), 1..60),
    ) {
        let mut fixture = Fixture::new(false);
        let state = |fixture: &Fixture| fixture.shards.with(0, |keyspace| (records(keyspace.table()), keyspace.table().held_and_blocked())).expect("it is open");
        for (steps, fate) in scripts {
            let (before, access) = (state(&fixture), fixture.shards.access());
            access.begin_script();
            for (step, name, member) in steps {
                let mut keyspace = access.keyspace(0).expect("it is open");
                if step == 8 && member == 0 {
                    keyspace.clear(None);
                }
                change(&mut DbView::new(keyspace, 0), step, name, member);
            }
            access.end_script(fate > 1);
            access.finish();
            prop_assert!(fate > 1 || state(&fixture) == before);
            fixture.millis.fetch_add(fate.into(), Ordering::Relaxed);
            if fate % 2 == 0 {
                fixture.shards.with(0, Keyspace::maintain);
                fixture.commit(|_| ());
                let recovered = fixture.recover();
                prop_assert!((records(&recovered), recovered.held_and_blocked()) == state(&fixture));
            }
        }
    }
}

/// A name's number says which type it has. The members are large, so that a rewrite takes several
/// batches.
fn change(view: &mut DbView<'_>, step: u8, name: u8, member: u8) {
    let members = [member, member + 1, member + 2].map(|byte| vec![byte; 3000]);
    let (kind, name, members) = (name % 4, &[name][..], members.each_ref().map(Vec::as_slice));
    let elements = members.map(|member| match kind {
        0 => Element::Member(member),
        1 => Element::Field(member, name),
        _ => Element::Scored(member, step.into()),
    });
    match (step, kind) {
        (0..4, 3) => view
            .push(
                name,
                [ListEnd::Left, ListEnd::Right][usize::from(step % 2)],
                &members,
            )
            .expect("there is capacity"),
        (0..4, _) => _ = view.store(name, &elements).expect("there is capacity"),
        (4 | 5, 3) => _ = view.pop(name, ListEnd::Left),
        (4 | 5, _) => _ = view.remove_members(name, &members),
        (6 | 7, _) => {
            _ = view.set_ttl_of_all(
                name,
                (member > 3).then(|| Duration::from_millis(member.into())),
            );
        }
        _ => _ = view.remove(name, None),
    }
}

#[test]
fn a_subscriber_gets_a_message_only_after_the_release_before_it_has_committed() {
    let (mut fixture, inbox) = (Fixture::new(false), Arc::<ClientInbox>::default());
    fixture
        .shards
        .channels
        .subscribe(ChannelKind::Channels, b"news", 1, &inbox);
    assert_eq!(fixture.lock(b"job", b"a", 10).0, Ok(1));
    fixture.commit(|_| ());
    let access = fixture.shards.access();
    access.publish(ChannelMessage {
        is_of_script: false,
        is_sharded: false,
        channel: b"news".to_vec(),
        text: vec![],
    });
    DbView::new(access.keyspace(0).expect("it is open"), 0).remove(b"job", None);
    access.finish();
    let mut delivery = inbox.take().pop().expect("a message");
    assert_eq!(poll(&mut delivery.tickets), Poll::Pending);
    fixture.commit(|_| ());
    assert_eq!(poll(&mut delivery.tickets), Poll::Ready(Fate::Committed));
}

#[test]
fn a_refusal_waits_for_the_grant_that_it_has_seen_and_is_lost_with_it() {
    let mut fixture = Fixture::new(false);
    let (mut granted, mut refused) = (
        fixture.lock(b"job", b"a", 10).1,
        fixture.lock(b"job", b"b", 10).1,
    );
    let mut later = Tickets::new();
    assert_eq!([poll(&mut granted), poll(&mut refused)], [Poll::Pending; 2]);
    fixture.commit(|fixture| later = fixture.lock(b"other", b"a", 10).1);
    assert_eq!(
        [poll(&mut granted), poll(&mut refused), poll(&mut later)],
        [
            Poll::Ready(Fate::Committed),
            Poll::Ready(Fate::Committed),
            Poll::Pending
        ]
    );
    assert!(
        !fixture.shards.take(0).expect("it is open").end().1,
        "the table has more than the log"
    );
    assert_eq!(poll(&mut later), Poll::Ready(Fate::Unknown));
}

#[test]
fn in_a_group_a_read_waits_for_a_confirmation_that_begins_after_it() {
    let (mut fixture, mut read) = (Fixture::new(true), Tickets::new());
    fixture.run(0, |view| view.exists(b"job"));
    fixture.commit(|fixture| read = fixture.run(0, |view| view.exists(b"job")).1);
    assert_eq!(poll(&mut read), Poll::Pending);
    fixture.commit(|_| ());
    assert_eq!(
        (poll(&mut read), fixture.log.len()),
        (Poll::Ready(Fate::Committed), 0)
    );
}

#[test]
fn a_renewal_counts_from_its_arrival_however_long_a_commit_takes() {
    let mut fixture = Fixture::new(false);
    assert_eq!(fixture.lock(b"job", b"a", 1000).0, Ok(1));
    fixture.commit(|fixture| {
        for _ in 0..3 {
            fixture.millis.fetch_add(900, Ordering::Relaxed);
            assert!(
                fixture
                    .run(0, |view| view.set_ttl(
                        b"job",
                        b"a",
                        Some(Duration::from_secs(1))
                    ))
                    .0
            );
        }
    });
}

#[test]
fn the_time_is_committed_only_while_a_lock_has_a_ttl() {
    let mut fixture = Fixture::with_policy(LogPolicy {
        confirms_reads: false,
        slack: 1 << 20,
        resumes_rewrites: true,
    });
    assert_eq!(fixture.lock(b"job", b"a", 2500).0, Ok(1));
    let times = [0, 1000, 2000, 3000, 9000].map(|millis| {
        fixture.millis.store(millis, Ordering::Relaxed);
        fixture.shards.with(0, Keyspace::maintain);
        fixture.commit(|_| ());
        fixture.recover().header.time
    });
    assert_eq!(times, [0, 1000, 2000, 3000, 3000]);
}

#[test]
fn a_lock_within_the_horizon_is_logged_only_once_it_outlasts_it_or_the_keyspace_closes() {
    let mut fixture = Fixture::new(false);
    fixture
        .shards
        .with(0, |keyspace| keyspace.set_horizon(Duration::from_secs(3)));
    fixture.commit(|_| ());
    for name in [b"a", b"b"] {
        assert!(fixture.lock(name, b"v", 3000).1.is_empty());
    }
    // Once logged, a lock that is shortened is logged too.
    for ttl in [3001, 10] {
        assert!(
            !fixture
                .run(0, |view| view.set_ttl(
                    b"a",
                    b"v",
                    Some(Duration::from_millis(ttl))
                ))
                .1
                .is_empty()
        );
        fixture.commit(|_| ());
        assert!(
            records(&fixture.recover())
                .values()
                .map(|(_, record)| record.deadline())
                .eq([ttl])
        );
    }
    fixture.millis.store(3000, Ordering::Relaxed);
    assert!(
        fixture.shards.access().keyspace(0).is_err(),
        "another node may have it now"
    );
    fixture.shards.with(0, Keyspace::close);
    fixture.commit(|_| ());
    assert_eq!(records(&fixture.recover()).len(), 2);
}
