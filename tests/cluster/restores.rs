//! Members whose store comes back from a backup, in one chosen way. In real time.

use std::time::Duration;

use tenure::node::cluster::{
    Cluster, ClusterBuilder, ClusterError, Memory, SessionId, Status, Store,
};
use tenure_test_support::stores::journals::{journaled, take_and_release, take_durably};
use tenure_test_support::stores::restores::{assert_cannot_join, assert_stops_rolled_back};
use tenure_test_support::stores::{Fixture, LONG, SLOTS, done, eventually, loads, take, volatile};

use crate::proxy::{Call, Outcome, Proxy};
use crate::wait_until;

const SHORT: Duration = <Memory as Fixture>::SHORT_TERM;

fn join(store: &Memory, address: &str, term: Duration) -> (Cluster, Proxy) {
    let proxy = Proxy::new(store);
    let builder = journaled(proxy.clone(), address).shards(2).term(term);
    (done(builder.join()), proxy)
}

/// A copy of a store that has removed no entry or record yet. Its sessions outlast the test.
fn back_up(store: &Memory) -> Memory {
    let (backup, changes) = (Memory::new(), store.read(0).unwrap());
    for (index, entry) in &changes.entries {
        backup.append(*index, entry, 0).unwrap();
    }
    for session in changes.sessions {
        backup.open_session(session, LONG).unwrap();
        for (number, record) in store.records(session, 0).unwrap() {
            backup.append_record(session, number, &record, 0).unwrap();
        }
    }
    backup
}

fn only_session(store: &Memory) -> SessionId {
    store.read(0).unwrap().sessions[0]
}

/// Takes a new key of that member, and waits until that is durable.
fn take_one(member: &Cluster) -> u64 {
    let free = |key| Some((key, member.node().try_acquire(key, 1, LONG).ok()?));
    let (key, lease) = eventually(|| (100..200_u64).find_map(free));
    lease.durable().wait().unwrap();
    let _ = lease.detach();
    key
}

/// I1.
#[test]
fn no_lock_is_durable_on_top_of_a_hole_even_if_the_store_checks_nothing() {
    for is_checked in [true, false] {
        let store = Memory::new();
        let (a, proxy) = join(&store, "a", LONG);
        if !is_checked {
            proxy.take_any_record();
        }
        take_durably(&[&a], 10);
        let backup = back_up(&store);
        take_one(&a);
        proxy.redirect(&backup);
        let lease = a.node().try_acquire("next", 1, LONG).unwrap();
        assert!(lease.durable().wait().is_err());
        assert_stops_rolled_back(&a);
    }
}

#[test]
fn a_store_that_checks_nothing_is_not_suspected_when_its_stream_is_compacted() {
    let store = Memory::new();
    let (a, proxy) = join(&store, "a", LONG);
    proxy.take_any_record();
    done(a.served());
    for _ in 0..1_100 {
        let lease = a.node().try_acquire("busy", 1, LONG).unwrap();
        lease.durable().wait().unwrap();
    }
    assert!(store.records(only_session(&store), 0).unwrap()[0].0 > 1);
}

#[test]
fn a_member_notices_lost_records_although_its_session_is_lost_too() {
    let store = Memory::new();
    let (a, proxy) = join(&store, "a", LONG);
    take_durably(&[&a], 10);
    let backup = back_up(&store);
    backup.close_session(only_session(&store)).unwrap();
    take_one(&a);
    proxy.redirect(&backup);
    assert_stops_rolled_back(&a);
}

#[test]
fn a_member_at_rest_notices_that_its_stream_is_gone() {
    let store = Memory::new();
    let (a, _) = join(&store, "a", 2 * SHORT);
    take_and_release(&[&a], 10);
    store.remove_stream(only_session(&store)).unwrap();
    assert_stops_rolled_back(&a);
}

#[test]
fn a_backup_that_lacks_nothing_stops_no_member() {
    let store = Memory::new();
    let (a, proxy) = join(&store, "a", 4 * SHORT);
    done(a.served());
    take_and_release(&[&a], 1);
    proxy.redirect(&back_up(&store));
    let checks = proxy.count(Call::StreamEnds);
    wait_until(|| proxy.count(Call::StreamEnds) > checks + 1);
    take_one(&a);
    done(a.served());
}

/// I1. The survivor's own stream is whole, and the takeover comes before its next periodic check.
#[test]
fn a_survivor_takes_over_nothing_from_a_stream_that_it_has_seen_longer() {
    let (store, term) = (Memory::new(), Duration::from_secs(6));
    let (a, of_a) = join(&store, "a", term);
    let session_of_a = only_session(&store);
    let (b, of_b) = join(&store, "b", term);
    assert_eq!(loads(&b), [1, 1]);
    take_and_release(&[&a, &b], 10);
    let backup = back_up(&store);
    let key = take_one(&a);
    let checks = of_b.count(Call::StreamEnds);
    wait_until(|| of_b.count(Call::StreamEnds) > checks);
    of_a.rule(|_| Outcome::Fails);
    backup.close_session(session_of_a).unwrap();
    of_b.redirect(&backup);

    wait_until(|| {
        assert!(b.node().try_acquire(key, 2, LONG).is_err());
        matches!(b.status(), Status::Stopped(_))
    });
    assert_stops_rolled_back(&b);
    assert_cannot_join(journaled(backup, "c").term(term));
}

/// An earlier version has left such a stream.
#[test]
fn a_member_that_starts_stops_at_a_hole_in_a_stream() {
    let store = Memory::new();
    let (a, of_a) = join(&store, "a", LONG);
    take_durably(&[&a], 10);
    let (backup, session) = (back_up(&store), only_session(&store));
    take_one(&a);
    take_one(&a);
    of_a.rule(|_| Outcome::Fails);
    let proxy = Proxy::new(&backup);
    proxy.take_any_record();
    let (number, record) = store.records(session, 0).unwrap().pop().unwrap();
    proxy.append_record(session, number, &record, 0).unwrap();
    backup.close_session(session).unwrap();

    match journaled(proxy, "b").join().wait() {
        Ok(b) => assert_stops_rolled_back(&b),
        Err(error) => assert!(matches!(error, ClusterError::RolledBack { .. }), "{error}"),
    }
    assert_cannot_join(journaled(backup, "c"));
}

/// No call fails, and the last index is as before.
#[test]
fn a_member_at_rest_notices_another_entry_at_its_last_index() {
    let store = Memory::new();
    let proxy = Proxy::new(&store);
    let a = done(
        volatile(proxy.clone(), "a")
            .term(4 * SHORT)
            .shards(1)
            .join(),
    );
    done(a.served());
    let backup = back_up(&store);
    done(a.pin(0..SLOTS, "a"));

    // Another member has the same backup, and adds its own entry.
    let other = Proxy::new(&backup);
    let joining = volatile(other, "b").term(4 * SHORT).routes_only().join();
    let _b = done(joining);
    assert_eq!(backup.read(0).unwrap().last, store.read(0).unwrap().last);
    proxy.redirect(&backup);
    assert_stops_rolled_back(&a);
}

#[test]
fn a_member_that_has_stopped_appends_a_barrier_once_it_can_write() {
    let store = Memory::new();
    let (a, proxy) = join(&store, "a", 2 * SHORT);
    take_durably(&[&a], 10);
    let backup = back_up(&store);
    take_one(&a);
    let last = backup.read(0).unwrap().last;
    proxy.only(Call::Append, Outcome::Fails);
    proxy.redirect(&backup);
    assert_stops_rolled_back(&a);
    proxy.heal();
    wait_until(|| backup.read(0).unwrap().last > last);
    assert_cannot_join(journaled(backup, "b").term(2 * SHORT));
}

fn short(store: &Memory, address: &str) -> ClusterBuilder {
    volatile(store.connect(), address).term(SHORT).shards(1)
}

/// I2.
#[test]
fn a_recovery_keeps_shards_and_pins_and_is_above_the_epochs_that_survivors_knew() {
    let store = Memory::new();
    let proxy = Proxy::new(&store);
    let a = done(volatile(proxy.clone(), "a").term(SHORT).shards(1).join());
    done(a.split(0..7, 7..SLOTS));
    eventually(|| a.pin(0..7, "a").wait().ok());
    let backup = back_up(&store);
    for session in backup.read(0).unwrap().sessions {
        backup.close_session(session).unwrap();
    }
    for _ in 0..3 {
        done(a.split(7..8, 8..SLOTS));
        done(a.merge(7..8, 8..SLOTS));
    }
    let highest = a.routes().find(7).unwrap().epoch;
    proxy.redirect(&backup);
    assert_stops_rolled_back(&a);

    done(short(&backup, "b").recover(Duration::ZERO, 0));
    let b = done(short(&backup, "b").join());
    done(b.served());
    let routes: Vec<_> = b.routes().shards().collect();
    assert!(routes.iter().all(|route| route.epoch > highest));
    let shards = routes
        .into_iter()
        .map(|route| (route.span, route.pinned_to));
    let expected = [((0..7).into(), Some("a".into())), ((7..SLOTS).into(), None)];
    assert_eq!(shards.collect::<Vec<_>>(), expected);
}

#[test]
fn a_recovery_stops_running_members_and_one_that_was_away_does_not_stop_the_new_ones() {
    let store = Memory::new();
    let connection = store.connect();
    let away = done(
        volatile(connection.clone(), "a")
            .term(SHORT)
            .shards(1)
            .join(),
    );
    let running = done(short(&store, "b").join());
    let token = take(&[&away, &running], 1)[0];
    connection.cut_off();

    let recovery = short(&store, "c").recover(SHORT, 10);
    assert_stops_rolled_back(&running);
    done(recovery);
    let heir = done(short(&store, "c").join());
    connection.reconnect();
    assert_stops_rolled_back(&away);
    done(heir.served());
    assert!(take(&[&heir], 1)[0] > token, "I2");
}

/// Members may have served since the barrier was lost.
#[test]
fn a_recovery_begins_again_if_the_store_is_restored_under_it() {
    let (store, second) = (Memory::new(), Memory::new());
    let a = done(short(&second, "a").first_epoch(500).join());
    let token = take(&[&a], 1)[0];
    let proxy = Proxy::new(&store);
    // The first read comes before the barrier, and the second before the wait.
    let (inner, restored) = (proxy.clone(), second.clone());
    proxy.rule(move |_| {
        if inner.count(Call::Read) == 2 {
            inner.redirect(&restored);
            inner.heal();
        }
        Outcome::Works
    });
    let recovery = volatile(proxy, "a").term(SHORT).recover(SHORT, 10);
    done(recovery);
    assert_eq!(second.read(0).unwrap().sessions, [], "I1");
    assert_stops_rolled_back(&a);
    assert!(take(&[&done(short(&second, "b").join())], 1)[0] > token);
}

#[test]
fn a_recovery_with_wrong_options_changes_nothing() {
    let store = Memory::new();
    let a = done(volatile(store.connect(), "a").join());
    done(a.served());
    let (before, builder) = (store.read(0).unwrap(), || volatile(store.connect(), "b"));
    assert_refused!(builder().recover(SHORT, u64::MAX), BadOption { .. });
    assert_refused!(builder().first_epoch(0).recover(SHORT, 1), BadOption { .. });
    assert_eq!(store.read(0).unwrap(), before);

    store.cut_off();
    let impatient = volatile(store, "b").join_timeout(Duration::from_millis(100));
    assert_refused!(impatient.recover(Duration::MAX, 1), Store(_));
}

mod directory {
    use tenure_test_support::stores::restores::Directory;

    tenure_test_support::restore_tests!(Directory);
}
