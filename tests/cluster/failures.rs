//! Members on a store that fails in one chosen way. In real time.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tenure::FencingToken;
use tenure::node::ShardState;
use tenure::node::cluster::{Cluster, ClusterError, Memory, Status, Store};
use tenure_test_support::stores::{
    Fixture, LONG, SLOTS, assert_held, done, eventually, take, volatile,
};

use crate::proxy::{Call, Outcome, Proxy};
use crate::{end_sessions, refusal, wait_until};

const SHORT: Duration = <Memory as Fixture>::SHORT_TERM;

/// A member with its own proxy.
fn join(store: &Memory, address: &str, term: Duration) -> (Cluster, Proxy) {
    let proxy = Proxy::new(store);
    let cluster = done(volatile(proxy.clone(), address).term(term).shards(1).join());
    done(cluster.served());
    (cluster, proxy)
}

fn state(member: &Cluster) -> Option<ShardState> {
    member.node().shards().first().map(|shard| shard.state)
}

/// Waits until the successor grants key 0. The former owner must have no term left by then (I1),
/// and a lower token (I2).
fn assert_succession(former: &Cluster, token: FencingToken, successor: &Cluster) {
    let later = take(&[successor], 1)[0];
    assert_eq!(former.node().term_left(), Some(Duration::ZERO));
    assert!(former.node().validate(0_u64, token).is_err());
    assert!(former.node().try_acquire(1_u64, 1, LONG).is_err());
    assert!(later > token);
}

#[test]
fn a_member_that_is_cut_off_stops_before_its_successor_begins_and_joins_again() {
    let store = Memory::new();
    let connection = store.connect();
    let a = done(
        volatile(connection.clone(), "a")
            .term(SHORT)
            .shards(1)
            .join(),
    );
    let token = take(&[&a], 1)[0];
    connection.cut_off();
    let (b, _) = join(&store, "b", SHORT);
    assert_succession(&a, token, &b);
    wait_until(|| state(&a).is_none());
    assert!(matches!(a.status(), Status::Rejoining));
    assert!(a.last_error().unwrap().to_string().contains("cut off"));

    connection.reconnect();
    eventually(|| a.move_shard(0..SLOTS, "a").wait().ok());
    eventually(|| a.node().try_acquire(1_u64, 1, LONG).ok().map(drop));
}

#[test]
fn a_member_whose_threads_are_paused_never_grants_beside_its_successor() {
    let store = Memory::new();
    let (a, proxy) = join(&store, "a", SHORT);
    let token = take(&[&a], 1)[0];
    let resume = proxy.block(|_| true);
    let (b, _) = join(&store, "b", SHORT);
    assert_succession(&a, token, &b);
    drop(resume);
    // The next term must not bring the old shard back.
    wait_until(|| matches!(a.status(), Status::Joined));
    assert!(a.node().validate(0_u64, token).is_err());
    assert!(a.node().shards().iter().all(|shard| shard.epoch > 1));
}

#[test]
fn the_term_is_kept_alive_while_the_worker_is_stuck_in_the_store() {
    let (_a, proxy) = join(&Memory::new(), "a", Duration::from_secs(2));
    let resume = proxy.block(|call| call == Call::Read);
    let before = proxy.count(Call::KeepAlive);
    wait_until(|| proxy.count(Call::KeepAlive) > before + 1);
    drop(resume);
}

#[test]
fn a_move_goes_through_when_all_answers_to_appends_are_lost() {
    let store = Memory::new();
    let [(a, from), (b, to)] = ["a", "b"].map(|address| join(&store, address, LONG));
    let tokens = take(&[&a], 20);
    from.only(Call::Append, Outcome::Unanswered);
    to.only(Call::Append, Outcome::Unanswered);
    done(a.move_shard(0..SLOTS, "b"));
    done(a.split(0..1, 1..SLOTS));
    done(b.merge(0..1, 1..SLOTS));
    assert_eq!(state(&a), None);
    assert_held(&[&a, &b], &tokens);
    assert_eq!(b.node().shards()[0].epoch, 4);
}

#[test]
fn a_shard_stays_frozen_while_its_handover_may_still_be_appended() {
    let store = Memory::new();
    let [(a, from), (b, _)] = ["a", "b"].map(|address| join(&store, address, LONG));
    let tokens = take(&[&a], 20);
    from.only(Call::Append, Outcome::Late);
    let before = from.count(Call::Append);
    let moved = b.move_shard(0..SLOTS, "b");
    wait_until(|| from.count(Call::Append) > before + 5);
    assert_eq!([state(&a), state(&b)], [Some(ShardState::Frozen), None]);
    from.deliver();
    done(moved);
    assert_held(&[&a, &b], &tokens);
    wait_until(|| state(&a).is_none());
}

#[test]
fn a_move_is_called_off_when_its_target_goes_and_a_late_handover_changes_nothing() {
    let store = Memory::new();
    let [(a, from), (b, _)] = ["a", "b"].map(|address| join(&store, address, LONG));
    let (c, _) = join(&store, "c", LONG);
    let tokens = take(&[&a], 20);
    from.only(Call::Append, Outcome::Late);
    let before = from.count(Call::Append);
    let moved = c.move_shard(0..SLOTS, "b");
    wait_until(|| from.count(Call::Append) > before);
    done(b.leave());
    from.heal();
    assert_refused!(moved, CalledOff);
    from.deliver();
    done(a.served());
    assert_held(&[&a, &b, &c], &tokens);
    assert_eq!(a.node().shards()[0].epoch, 3);
}

#[test]
fn a_move_is_called_off_when_the_store_takes_no_export() {
    let store = Memory::new();
    let [(a, from), (_b, _)] = ["a", "b"].map(|address| join(&store, address, LONG));
    let tokens = take(&[&a], 20);
    from.only(Call::PutBlob, Outcome::Fails);
    assert_refused!(a.move_shard(0..SLOTS, "b"), CalledOff);
    assert_held(&[&a], &tokens);
}

/// The store lists a dead member for a term, so it looks like a successor.
#[test]
fn a_member_that_leaves_hands_no_lease_to_one_that_has_died() {
    let store = Memory::new();
    let [a, c] =
        ["a", "c"].map(|address| done(volatile(store.connect(), address).shards(6).join()));
    let living = store.read(0).unwrap().sessions;
    let (b, proxy) = join(&store, "b", LONG);
    for route in b.routes().shards() {
        done(b.move_shard(route.span, "a"));
    }
    let tokens = take(&[&a], 100);
    proxy.rule(|_| Outcome::Fails);
    eventually(|| b.last_error());

    let leaving = a.leave();
    wait_until(|| c.node().shards().len() == 3);
    assert_held(&[&a, &c], &tokens);
    end_sessions(&store, &living);
    done(leaving);
    assert_held(&[&c], &tokens);
}

#[test]
fn a_member_that_dies_while_it_gets_many_shards_is_handed_one_batch() {
    let store = Memory::new();
    let (from, to) = (Proxy::new(&store), Proxy::new(&store));
    let a = done(volatile(from.clone(), "a").shards(1_200).join());
    done(a.served());
    let has_joined = AtomicBool::new(false);
    to.rule(move |call| {
        if call == Call::Append && has_joined.swap(true, Ordering::SeqCst) {
            Outcome::Fails
        } else {
            Outcome::Works
        }
    });
    let _b = done(volatile(to, "b").join());
    wait_until(|| a.node().shards().len() < 1_200);
    let reads = from.count(Call::Read);
    wait_until(|| from.count(Call::Read) > reads + 3);
    assert_eq!(a.node().shards().len(), 1_200 - 512);
}

#[test]
fn a_move_is_called_off_even_if_the_caller_never_sees_its_shard_without_an_owner() {
    let store = Memory::new();
    let term = Duration::from_secs(2);
    let [(a, _), (c, caller)] = ["a", "c"].map(|address| join(&store, address, term));
    let living = store.read(0).unwrap().sessions;
    let (_b, to) = join(&store, "b", term);
    to.only(Call::Blob, Outcome::Fails);
    let moved = c.move_shard(0..SLOTS, "b");
    eventually(|| c.routes().find(0)?.address.filter(|address| address == "b"));
    caller.only(Call::Read, Outcome::Fails);
    eventually(|| c.last_error());
    to.rule(|_| Outcome::Fails);
    end_sessions(&store, &living);
    wait_until(|| a.routes().shards().all(|route| route.epoch > 2));
    caller.heal();
    assert_refused!(moved, CalledOff);
}

/// An older term could end before the deadlines that the holders know.
#[test]
fn a_shard_is_imported_only_after_a_keep_alive_that_follows_its_export() {
    let store = Memory::new();
    let [(a, _), (b, to)] = ["a", "b"].map(|address| join(&store, address, LONG));
    let tokens = take(&[&a], 20);
    to.only(Call::KeepAlive, Outcome::Fails);
    let moved = a.move_shard(0..SLOTS, "b");
    wait_until(|| to.count(Call::KeepAlive) > 2);
    assert_eq!(state(&b), None);
    to.heal();
    done(moved);
    assert_held(&[&b], &tokens);
}

/// The target's session ends at once, long before the deadline that the holder knows.
#[test]
fn a_shard_whose_export_is_not_imported_waits_for_the_deadlines_of_its_leases() {
    for target_dies in [false, true] {
        let store = Memory::new();
        let term = Duration::from_secs(2);
        let (a, _) = join(&store, "a", term);
        let senders = store.read(0).unwrap().sessions;
        let (b, to) = join(&store, "b", term);
        to.only(Call::Blob, Outcome::Fails);
        let lease = eventually(|| a.node().try_acquire(0_u64, 1, LONG).ok());
        let deadline = lease.deadline();
        let token = lease.detach();
        drop(a.move_shard(0..SLOTS, "b"));
        wait_until(|| to.count(Call::Blob) > 0);
        if target_dies {
            to.rule(|_| Outcome::Fails);
            end_sessions(&store, &senders);
        }
        assert!(take(&[&a, &b], 1)[0] > token, "I2");
        assert!(a.node().precise_now() >= deadline, "I1");
    }
}

#[test]
fn a_member_stops_when_the_store_comes_back_empty_or_rolled_back() {
    for is_empty in [true, false] {
        let (store, restored) = (Memory::new(), Memory::new());
        let (a, proxy) = join(&store, "a", LONG);
        let backup = store.read(0).unwrap();
        done(a.split(0..1, 1..SLOTS));
        let token = take(&[&a], 1)[0];
        if !is_empty {
            restored.open_session(backup.sessions[0], LONG).unwrap();
            for (index, entry) in &backup.entries {
                restored.append(*index, entry, 0).unwrap();
            }
        }
        proxy.redirect(&restored);
        assert_refused!(a.served(), RolledBack { highest_epoch: 2 });
        assert!(matches!(
            a.status(),
            Status::Stopped(ClusterError::RolledBack { .. })
        ));
        assert_eq!(a.node().shards(), []);
        let again = volatile(restored.connect(), "a").first_epoch(2);
        assert_refused!(again.join(), RolledBack { highest_epoch: 2 });

        let empty = if is_empty { restored } else { Memory::new() };
        let anew = done(volatile(empty, "a").first_epoch(3).join());
        assert!(take(&[&anew], 1)[0] > token, "I2");
    }
}

#[test]
fn joining_waits_for_the_store_and_gives_up_with_its_error() {
    let store = Memory::new();
    store.cut_off();
    let impatient = volatile(store.clone(), "a").join_timeout(Duration::from_millis(200));
    let error = refusal(impatient.join());
    assert!(matches!(
        error,
        ClusterError::Store(_) | ClusterError::TimedOut
    ));

    let proxy = Proxy::new(&store);
    proxy.rule(|_| Outcome::Fails);
    let joining = volatile(proxy.clone(), "a").join();
    wait_until(|| proxy.count(Call::Read) > 2);
    proxy.heal();
    done(joining);

    let foreign = Memory::new();
    foreign.append(1, b"something else", 0).unwrap();
    assert_refused!(volatile(foreign, "a").join(), Damaged { index: 1 });
}

#[test]
fn leaving_without_the_store_ends_with_the_term() {
    let (a, proxy) = join(&Memory::new(), "a", SHORT);
    proxy.rule(|_| Outcome::Fails);
    eventually(|| a.last_error());
    assert_refused!(a.leave(), TermLost);
    assert_eq!(state(&a), None);
}

#[test]
fn a_store_that_panics_stops_the_member() {
    for call in [Call::Read, Call::KeepAlive] {
        let (a, proxy) = join(&Memory::new(), "a", SHORT);
        proxy.rule(move |made| {
            if made == call {
                std::panic::resume_unwind(Box::new(()));
            }
            Outcome::Works
        });
        assert_refused!(a.changed(u64::MAX), Stopped);
        wait_until(|| state(&a).is_none());
    }
}
