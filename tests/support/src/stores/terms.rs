//! Locks and the terms of their member.

use std::thread;
use std::time::Duration;

use tenure::node::cluster::Status;
use tenure::{AcquireError, Mode};

use super::lenient::Lenient;
use super::{Fixture, LONG, TIMEOUT, done, eventually, take, volatile};

const TERM: Duration = Duration::from_millis(200);

pub fn a_lock_of_30_s_outlives_several_terms(fixture: &impl Fixture) {
    let a = done(
        volatile(Lenient::new(fixture.store()), "a")
            .term(TERM)
            .join(),
    );
    let (node, ttl) = (a.node(), Duration::from_secs(30));
    let lease = eventually(|| node.try_acquire("key", 1, ttl).ok());
    for _ in 0..5 {
        let promised = lease.deadline();
        assert!(promised <= node.precise_now().saturating_add(TERM));
        eventually(|| (node.precise_now() > promised && lease.is_live()).then_some(()));
    }
    let refusal = eventually(|| {
        let refusal = node.try_acquire("key", 2, ttl).unwrap_err();
        (refusal != AcquireError::AuthorityLost).then_some(refusal)
    });
    assert!(matches!(refusal, AcquireError::Held { .. }), "{refusal}");
}

pub fn a_member_goes_on_with_its_locks_and_waiters_after_a_late_renewal(fixture: &impl Fixture) {
    let store = Lenient::new(fixture.store());
    let keep_alives = store.keep_alives();
    let a = done(volatile(store, "a").term(TERM).shards(1).join());
    let node = a.node();
    let token = take(&[&a], 1)[0];
    let mut transaction = node.transaction(2, LONG);
    let locked = eventually(|| transaction.try_lock(1_u64, Mode::Exclusive).ok());
    thread::scope(|scope| {
        let waiter = scope.spawn(|| {
            eventually(
                || match node.acquire(0_u64, 3, LONG).wait_timeout(TIMEOUT) {
                    // Only a request that is not queued yet may fail.
                    Err(AcquireError::AuthorityLost) => None,
                    granted => Some(granted.unwrap().detach()),
                },
            )
        });
        eventually(|| (node.waiting() == 1).then_some(()));

        let brake = keep_alives.apply();
        eventually(|| (node.term_left() == Some(Duration::ZERO)).then_some(()));
        thread::sleep(TERM);
        assert!(matches!(a.status(), Status::Rejoining));
        assert!(node.validate(0_u64, token).is_err());
        assert_eq!(node.waiting(), 1);
        drop(brake);

        eventually(|| node.validate(0_u64, token).ok());
        eventually(|| node.validate(1_u64, locked).ok());
        // It frees the key even if the term has lapsed again.
        let _ = node.release(0_u64, token);
        assert!(waiter.join().unwrap() > token);
    });
    assert_eq!(node.shards()[0].epoch, 1);
}

pub fn shards_that_merge_or_arrive_during_a_lapse_keep_their_leases(fixture: &impl Fixture) {
    let store = Lenient::new(fixture.store());
    let keep_alives = store.keep_alives();
    let spans = [0..4_000, 4_000..8_000, 8_000..super::SLOTS];
    let a = done(volatile(store, "a").term(TERM).spans(spans).join());
    let tokens = take(&[&a], 50);
    let b = done(
        volatile(Lenient::new(fixture.store()), "b")
            .term(TERM)
            .join(),
    );
    done(b.served());
    // The two halves of the merge get epochs that are far apart.
    for _ in 0..2 {
        done(b.split(0..1, 1..4_000));
        done(b.merge(0..1, 1..4_000));
    }

    let brake = keep_alives.apply();
    eventually(|| (a.node().term_left() == Some(Duration::ZERO)).then_some(()));
    let changes = [
        b.merge(0..4_000, 4_000..8_000),
        b.move_shard(8_000..super::SLOTS, "a"),
    ];
    eventually(|| (a.routes().shards().len() == 2).then_some(()));
    thread::sleep(2 * TERM);
    drop(brake);

    changes.into_iter().for_each(done);
    for (key, token) in (0_u64..).zip(tokens) {
        eventually(|| a.node().validate(key, token).ok());
    }
}
