//! The requests of guards on a store that fails, and their cost. In real time.

use std::pin::pin;
use std::sync::{Arc, Mutex, mpsc};
use std::task::{Context, Wake, Waker};
use std::time::{Duration, Instant};

use tenure::node::cluster::{Cluster, Memory, Store};
use tenure::{Lease, Mode};
use tenure_test_support::stores::guards::first;
use tenure_test_support::stores::{LONG, SLOTS, TIMEOUT, done, eventually, member};

use crate::relay::{Call, Outcome, Relay};
use crate::wait_until;

/// Two members, and the guard on the first one of a lease that has moved to the second.
fn moved(from: impl Store, to: impl Store) -> (Cluster, Cluster, Lease<'static>) {
    let (a, b) = (first(from, 1), done(member(to, "b").join()));
    let lease = a.node().try_acquire("key", 1, LONG).unwrap().into_owned();
    done(a.move_shard(0..SLOTS, "b"));
    (a, b, lease)
}

fn await_release(member: &Cluster) {
    wait_until(|| member.node().holder("key") == Ok(None));
}

#[test]
fn a_guard_follows_its_lease_over_several_members_and_back() {
    let store = Memory::new();
    let (a, _b, lease) = moved(store.connect(), store.connect());
    let _c = done(member(store.connect(), "c").join());
    for address in ["c", "a", "b", "a"] {
        let moving = a.move_shard(0..SLOTS, address);
        lease.renew(LONG).unwrap();
        done(moving);
        lease.renew(LONG).unwrap();
    }
    lease.release().unwrap();
    await_release(&a);
}

#[test]
fn a_drop_is_delivered_once_its_shard_has_arrived() {
    let store = Memory::new();
    let to = Relay::new(&store);
    let a = first(store.connect(), 1);
    let b = done(member(to.clone(), "b").join());
    let lease = a.node().try_acquire("key", 1, LONG).unwrap();
    to.only(Call::Blob, Outcome::Fails);
    let moving = a.move_shard(0..SLOTS, "b");
    wait_until(|| to.count(Call::Blob) > 0);
    drop(lease);
    to.heal();
    done(moving);
    await_release(&b);
}

#[test]
fn a_release_goes_through_whichever_call_of_the_store_fails_for_a_while() {
    for call in [Call::PutBlob, Call::Append, Call::Blob] {
        for outcome in [Outcome::Fails, Outcome::Unanswered, Outcome::Late] {
            let store = Memory::new();
            let relays = [Relay::new(&store), Relay::new(&store)];
            let (_a, b, lease) = moved(relays[0].clone(), relays[1].clone());
            for relay in &relays {
                let (counts, until) = (relay.clone(), relay.count(call) + 2);
                relay.rule(move |made| {
                    if made == call && counts.count(call) <= until {
                        outcome
                    } else {
                        Outcome::Works
                    }
                });
            }
            lease.release().unwrap();
            assert_eq!(b.node().holder("key"), Ok(None));
            relays.iter().for_each(Relay::heal);
        }
    }
}

#[test]
fn a_commit_of_many_locks_takes_few_letters_and_leaves_the_store_at_rest() {
    let store = Memory::new();
    let (from, to) = (Relay::new(&store), Relay::new(&store));
    let a = first(from.clone(), 1);
    let b = done(member(to.clone(), "b").join());
    let mut transaction = a.node().transaction(1, LONG);
    for key in 0..20_000_u64 {
        transaction.try_lock(key, Mode::Exclusive).unwrap();
    }
    done(a.move_shard(0..SLOTS, "b"));
    transaction.commit().unwrap();
    assert!(b.node().is_empty());
    assert!(from.count(Call::PutBlob) < 1_000);

    eventually(|| {
        let (before, reads) = (store.read(0).unwrap(), from.count(Call::Read));
        wait_until(|| from.count(Call::Read) > reads + 2);
        let is_at_rest = store.read(0).unwrap().last == before.last;
        (is_at_rest && !from.has_blobs() && !to.has_blobs()).then_some(())
    });
}

#[test]
fn a_guard_fails_at_once_when_its_member_was_dropped() {
    let store = Memory::new();
    let (a, _b, lease) = moved(store.connect(), store.connect());
    drop(a);
    let started = Instant::now();
    lease.release().unwrap_err();
    assert!(started.elapsed() < TIMEOUT);
}

struct Releaser(Mutex<Option<(Lease<'static>, mpsc::Sender<()>)>>);

impl Wake for Releaser {
    fn wake(self: Arc<Self>) {
        if let Some((lease, has_returned)) = self.0.lock().unwrap().take() {
            let _ = lease.release();
            has_returned.send(()).unwrap();
        }
    }
}

#[test]
fn a_release_in_a_waker_on_the_members_own_thread_returns_and_is_delivered() {
    let store = Memory::new();
    let (a, b, lease) = moved(store.connect(), store.connect());
    let (has_returned, returned) = mpsc::channel();
    let waker = Waker::from(Arc::new(Releaser(Mutex::new(Some((lease, has_returned))))));
    let mut changed = pin!(a.changed(a.routes().version()));
    assert!(
        changed
            .as_mut()
            .poll(&mut Context::from_waker(&waker))
            .is_pending()
    );
    done(b.split(0..1, 1..SLOTS));
    returned.recv_timeout(TIMEOUT).unwrap();
    await_release(&b);
}

#[test]
fn a_member_that_has_left_closes_its_session_again_when_its_guards_are_quiet() {
    let (store, term) = (Memory::new(), Duration::from_secs(2));
    let [a, b] = ["a", "b"]
        .map(|address| done(member(store.connect(), address).term(term).shards(1).join()));
    let lease = eventually(|| a.node().try_acquire("key", 1, LONG).ok());
    done(a.leave());
    drop(lease);
    await_release(&b);
    wait_until(|| store.read(0).unwrap().sessions.len() == 1);
}
