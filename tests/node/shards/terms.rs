//! The term of a node, and those of its shards.

use tenure::{Loss, Remedy, SessionError, TransactionError, ValidateError};

use super::*;

const TERM: Duration = Duration::from_secs(10);

/// A node with the shards 0 and 1, and a function that renews the term of shard 0 or of the whole
/// node.
fn under_a_term(is_per_shard: bool) -> (Node, ManualClock, impl Fn(&Node)) {
    let clock = ManualClock::new();
    let builder = builder(BY_CALLER, &clock);
    let builder = if is_per_shard {
        builder.with_shard_terms()
    } else {
        builder.with_term()
    };
    let node = builder.build().unwrap();
    (0..2).for_each(|slot| node.open(slot, 1).unwrap());
    let renew = move |node: &Node| {
        let until = node.now().saturating_add(TERM);
        if is_per_shard {
            node.extend_shard_term(0, until).unwrap();
        } else {
            node.extend_term(until);
        }
    };
    renew(&node);
    (node, clock, renew)
}

/// I3.
#[test]
fn every_kind_of_lock_lasts_for_its_ttl_while_the_term_is_renewed() {
    for is_per_shard in [false, true] {
        let (node, clock, renew) = under_a_term(is_per_shard);
        let shard = node.shard(0);
        let plain = shard.try_acquire("plain", 1, TTL).unwrap();
        let _shared = shard.acquire("shared", 1, TTL).shared().try_now().unwrap();
        let _all = shard.acquire_all(["a", "b"], 1, TTL).wait().unwrap();
        let (session, mut transaction) =
            (shard.session(2, TTL).unwrap(), shard.transaction(3, TTL));
        let _in_session = session.try_acquire("c").unwrap();
        transaction.try_lock("d", Mode::Exclusive).unwrap();
        transaction
            .try_lock_range(&shard.space("index"), 1..9, Mode::Shared)
            .unwrap();
        for second in 0..30 {
            let left = TTL.saturating_sub(second * SECOND);
            assert_eq!((node.len(), plain.remaining()), (7, TERM.min(left)));
            clock.advance(SECOND);
            node.advance();
            renew(&node);
        }
        assert!(node.is_empty());
    }
}

/// I1.
#[test]
fn a_lapse_confirms_nothing_and_ends_nothing() {
    for is_per_shard in [false, true] {
        let (node, clock, renew) = under_a_term(is_per_shard);
        let shard = node.shard(0);
        let [lease, handed] = ["a", "b"].map(|key| shard.try_acquire(key, 1, TTL).unwrap());
        let (session, mut transaction) =
            (shard.session(2, TTL).unwrap(), shard.transaction(3, TTL));
        let in_session = session.try_acquire("c").unwrap();
        transaction.try_lock("d", Mode::Exclusive).unwrap();
        let (mut waiter, mut lost) = (
            Task::pending(shard.acquire("b", 4, TTL)),
            Task::pending(lease.lost()),
        );
        clock.advance(TERM);

        assert!(!lease.is_live() && !in_session.is_live());
        assert_eq!(lease.renew(TTL), Err(RenewError::AuthorityLost));
        assert_eq!(
            shard.validate("a", lease.token()),
            Err(ValidateError::AuthorityLost)
        );
        assert_eq!(session.keep_alive(), Err(SessionError::AuthorityLost));
        assert_eq!(transaction.prepare(), Err(TransactionError::AuthorityLost));
        let refused = shard.try_acquire("free", 1, TTL).unwrap_err();
        assert_eq!(
            (refused.remedy(), refused),
            (Remedy::Retry, AcquireError::AuthorityLost)
        );
        assert_eq!(handed.release(), Err(ReleaseError::AuthorityLost));
        node.advance();
        assert_eq!(lost.poll(), Some(Loss::Expired));
        assert!(waiter.poll().is_none());

        renew(&node);
        assert!(matches!(waiter.poll(), Some(Ok(_))));
        assert!(lease.is_live() && in_session.is_live());
        assert_eq!(transaction.commit(), Ok(()));
    }
}

/// I1: two Raft groups on a node, of which one loses its leader lease.
#[test]
fn only_the_shard_whose_term_has_lapsed_stops() {
    let (node, clock, renew) = under_a_term(true);
    assert_eq!(
        node.shard(1).try_acquire("a", 1, TTL).map(drop),
        Err(AcquireError::AuthorityLost)
    );
    node.extend_shard_term(1, node.now().saturating_add(SECOND))
        .unwrap();
    let [healthy, deposed] = [0, 1].map(|slot| node.shard(slot).try_acquire("a", 1, TTL).unwrap());
    let mut across = node.transaction(2, TTL);
    across
        .try_lock(node.shard(1).key("b"), Mode::Exclusive)
        .unwrap();
    clock.advance(SECOND);
    for row in 0..2_u64 {
        assert!(healthy.is_live() && !deposed.is_live());
        assert!(node.shard(0).try_acquire("c", 1, TTL).is_ok());
        assert_eq!(
            node.shard(1).try_acquire("c", 1, TTL).map(drop),
            Err(AcquireError::AuthorityLost)
        );
        assert_eq!(
            across.try_lock(node.shard(0).key(row), Mode::Shared),
            Err(AcquireError::AuthorityLost)
        );
        node.advance();
        renew(&node);
    }
}

/// I1: another node may have had the epoch in between.
#[test]
fn an_epoch_that_is_skipped_during_a_lapse_ends_the_leases() {
    for (is_per_shard, epoch) in [(false, 2), (false, 3), (true, 2), (true, 3)] {
        let (node, clock, renew) = under_a_term(is_per_shard);
        let lease = node.shard(0).try_acquire("a", 1, TTL).unwrap();
        clock.advance(TERM);
        node.raise_epoch(0, epoch).unwrap();
        renew(&node);
        assert_eq!(lease.is_live(), epoch == 2);
    }
}

#[test]
fn a_shard_term_needs_the_option_and_a_shard() {
    let ((plain, _), (node, ..)) = (two_shards(), under_a_term(true));
    assert_eq!(
        plain.extend_shard_term(0, plain.now()),
        Err(ShardError::NoShardTerms)
    );
    assert!(matches!(
        node.extend_shard_term(2, node.now()),
        Err(ShardError::NotInState { .. })
    ));
}

#[test]
fn a_task_can_wait_until_a_key_is_served() {
    for is_per_shard in [false, true] {
        let (node, clock, renew) = under_a_term(is_per_shard);
        let served = || node.shard(0).served("a");
        assert!(served().wait_timeout(Duration::ZERO));
        node.freeze(0).unwrap();
        let mut task = Task::pending(served());
        node.thaw(0, 1).unwrap();
        assert_eq!((task.wakes(), task.poll()), (1, Some(())));

        clock.advance(TERM);
        let mut task = Task::pending(served());
        renew(&node);
        assert_eq!((task.wakes(), task.poll()), (1, Some(())));
    }
}

#[test]
fn a_holder_is_told_no_more_than_the_term_covers() {
    let (source, clock) = two_shards();
    let token = source.shard(0).try_acquire("a", 1, TTL).unwrap().detach();
    source.freeze(0).unwrap();
    let export = source.export(0, 2).unwrap();
    let node = builder(BY_CALLER, &clock).with_term().build().unwrap();
    assert_eq!(node.import(&export, 2), Err(ShardError::NoAuthority));
    let remaining = || node.shard(0).validate("a", token).unwrap().remaining;
    for (term, left) in [(10, 10), (5, 10), (20, 20), (60, 30)] {
        node.extend_term(node.now().saturating_add(term * SECOND));
        if term == 10 {
            node.import(&export, 2).unwrap();
        }
        assert_eq!(remaining(), left * SECOND);
    }
    clock.advance(60 * SECOND);
    let refused = node.shard(0).try_acquire("b", 1, TTL).map(drop);
    assert_eq!(refused, Err(AcquireError::AuthorityLost));
}

#[test]
fn a_thread_can_wait_for_the_next_term() {
    let clock = ManualClock::new();
    assert!(node(BY_CALLER, &clock).wait_for_authority(Duration::ZERO));
    let node = builder(BY_CALLER, &clock).with_term().build().unwrap();
    std::thread::scope(|scope| {
        let waiter = scope.spawn(|| node.wait_for_authority(2 * TTL));
        assert!(!node.wait_for_authority(SECOND / 50));
        node.extend_term(node.now().saturating_add(TTL));
        assert!(waiter.join().unwrap());
    });
    clock.advance(TTL);
    assert!(!node.wait_for_authority(Duration::ZERO));
}

#[test]
fn a_node_without_a_term_still_says_which_shards_and_locks_it_does_not_have() {
    for (routing, shard) in [
        (Routing::Hashed { slots: 4 }, Span::from(0..4)),
        (Routing::Ranges, Span::keys("", "")),
    ] {
        let clock = ManualClock::new();
        let node = builder(routing, &clock).with_term().build().unwrap();
        node.extend_term(node.now().saturating_add(SECOND));
        node.open(&shard, 1).unwrap();
        let shared = node.acquire(LONG_NAME, 1, TTL).shared();
        let mut lease = shared.try_now().unwrap();
        node.close(&shard).unwrap();
        for _ in 0..2 {
            let (space, mut transaction) = (node.space("index"), node.transaction(2, TTL));
            let errors = [
                node.try_acquire(LONG_NAME, 2, TTL).err(),
                node.acquire(LONG_NAME, 2, TTL).wait().err(),
                node.acquire_all([LONG_NAME, "b"], 2, TTL).wait().err(),
                transaction.try_lock(LONG_NAME, Mode::Shared).err(),
                transaction.try_lock_range(&space, 1..9, Mode::Shared).err(),
            ];
            let closed = Some(not_served(ShardState::Closed, 1));
            assert!(errors.iter().all(|error| *error == closed), "{errors:?}");
            assert_eq!(lease.renew(TTL).unwrap_err().remedy(), Remedy::Over);
            assert_eq!(
                lease.upgrade(TTL).wait().unwrap_err().remedy(),
                Remedy::Over
            );
            clock.advance(2 * SECOND);
        }
    }
}

#[test]
fn no_query_calls_a_key_free_while_its_term_has_lapsed() {
    for is_per_shard in [false, true] {
        let (node, clock, renew) = under_a_term(is_per_shard);
        let (shard, space) = (node.shard(0), node.shard(0).space("index"));
        let mut transaction = shard.transaction(1, TTL);
        transaction.try_lock("held", Mode::Exclusive).unwrap();
        transaction
            .try_lock_range(&space, 1..9, Mode::Exclusive)
            .unwrap();
        let held = [shard.key("held"), space.key(1..9)];
        let free = [shard.key("free"), space.key(20..29), space.key(30..=30)];
        clock.advance(TERM);
        for key in held.into_iter().chain(free) {
            let refusal = node.local_holder(key).unwrap_err();
            assert_eq!(
                (refusal.state, refusal.remedy()),
                (ShardState::Open, Remedy::Retry)
            );
            assert!(refusal.to_string().contains("lapsed"));
            assert_eq!(node.local_holders(key), Err(refusal));
        }
        assert_eq!(node.revoke(free[0]).unwrap_err().remedy(), Remedy::Retry);
        for key in held {
            let refusal = node.local_holder(key).unwrap_err().into();
            assert_eq!(node.holder(key), Err(refusal));
            assert_eq!(node.holders(key), Err(refusal));
        }
        assert_eq!(node.iter().count(), 2);
        renew(&node);
        assert!(
            held.iter()
                .all(|key| node.local_holder(key).unwrap().is_some())
        );
        assert!(
            free.iter()
                .all(|key| node.local_holder(key).unwrap().is_none())
        );
    }
}
