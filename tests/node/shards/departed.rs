//! A local guard ends when its shard leaves, and its lease lives on by token.
//!
//! `across.rs` and `frozen.rs` have further rules.

use tenure::node::{Forwarded, LogReplica};
use tenure::{DurableError, Loss, Remedy, SessionError, TransactionError};

use super::*;

const CLOSED: ShardState = ShardState::Closed;

/// A node with all names and a transport that no guard may use, a node without shards, and the
/// shard. There is one such set for each routing.
fn pairs() -> [(Node, Node, Span, ManualClock); 2] {
    let shards = [
        (Routing::Hashed { slots: 4 }, Span::from(0..4)),
        (Routing::Ranges, Span::keys("", "")),
    ];
    shards.map(|(routing, shard)| {
        let clock = ManualClock::new();
        let here = node(routing, &clock);
        // The node catches a panic of its transport, so the moved clock reports a call.
        let witness = clock.clone();
        here.forward_with(TTL, move |_: Forwarded| witness.advance(100 * TTL));
        here.open(&shard, 1).unwrap();
        (here, node(routing, &clock), shard, clock)
    })
}

/// I1, I3.
#[test]
fn a_lease_guard_ends_and_its_lease_lives_on_by_token() {
    for (here, there, shard, clock) in pairs() {
        let mut lease = here.try_acquire(LONG_NAME, 1, TTL).unwrap();
        let dropped = here.try_acquire("dropped", 1, TTL).unwrap();
        let (token, lost) = (lease.token(), lease.lost());
        move_shard(&here, &there, &shard, 2);

        assert_eq!(lost.now(), Some(Loss::Moved));
        assert_eq!(lease.lost().now(), Some(Loss::Moved));
        assert!(!lease.is_live() && lease.deadline() <= here.now());
        let (state, epoch) = (CLOSED, 1);
        let refusal = RenewError::NotServed { state, epoch };
        assert_eq!(lease.renew(2 * TTL), Err(refusal));
        assert_eq!(Task::new(lease.renew_async(TTL)).poll(), Some(Err(refusal)));
        assert_eq!(lease.downgrade(), Err(refusal));
        assert_eq!(refusal.remedy(), Remedy::Elsewhere);
        let released = lease.release();
        assert_eq!(released, Err(ReleaseError::NotServed { state, epoch }));
        drop(dropped);

        let moved = there.validate(LONG_NAME, token).unwrap();
        assert_eq!((moved.mode, moved.remaining), (Mode::Exclusive, TTL));
        assert_eq!(there.len(), 2);
        there.renew(LONG_NAME, token, 2 * TTL).unwrap();
        clock.advance(TTL + SECOND);
        assert_eq!(there.local_holder("dropped"), Ok(None));
        assert_eq!(there.release(LONG_NAME, token), Ok(()));
    }
}

/// I1.
#[test]
fn a_session_and_a_set_promise_no_more_time_once_a_lease_has_left() {
    for (here, there, shard, clock) in pairs() {
        let session = here.session(1, TTL).unwrap();
        let token = session.try_acquire(LONG_NAME).unwrap().detach();
        let set = here.acquire_all(["a", "b"], 2, TTL).wait().unwrap();
        let lost = [session.lost(), set.lost()];
        move_shard(&here, &there, &shard, 2);
        clock.advance(SECOND);

        let (state, epoch) = (CLOSED, 1);
        let refusal = SessionError::NotServed { state, epoch };
        assert_eq!(session.keep_alive(), Err(refusal));
        assert_eq!(set.renew(TTL), Err(RenewError::NotServed { state, epoch }));
        for lost in lost.into_iter().chain([session.lost(), set.lost()]) {
            assert_eq!(lost.now(), Some(Loss::Moved));
        }
        assert!(!session.is_live() && session.deadline() <= here.now());
        assert!(!set.is_live() && set.deadline() <= here.now());
        assert_eq!(set.release(), Err(ReleaseError::NotServed { state, epoch }));

        assert_eq!(session.take_moved(), [(here.key(LONG_NAME), token)]);
        assert!(session.is_live() && session.lost().now().is_none());
        assert_eq!(session.keep_alive(), Ok(session.deadline()));
        assert_eq!(session.close(), Ok(()));
        let moved = there.validate(LONG_NAME, token).unwrap();
        assert_eq!((moved.remaining, there.len()), (29 * SECOND, 3));
    }
}

/// I1.
#[test]
fn a_transaction_neither_prepares_nor_commits_and_its_moved_locks_expire() {
    for (here, there, shard, clock) in pairs() {
        let mut work = here.transaction(1, TTL);
        let handle = work.handle();
        let token = work.try_lock(LONG_NAME, Mode::Exclusive).unwrap();
        let mut scan = here.transaction(2, TTL);
        let space = here.space("index");
        scan.try_lock_range(&space, 1..9, Mode::Shared).unwrap();
        move_shard(&here, &there, &shard, 2);

        let key = here.key(LONG_NAME);
        let moved = TransactionError::Moved { key, token };
        assert_eq!(work.keep_alive(), Err(moved));
        assert_eq!(handle.keep_alive(), Err(moved));
        assert_eq!(work.prepare(), Err(moved));
        assert_eq!(work.unlock(LONG_NAME), Err(moved));
        assert!(work.deadline().unwrap() <= here.now());
        assert_eq!(Task::new(work.commit_async()).poll(), Some(Err(moved)));
        assert!(scan.deadline().unwrap() <= here.now());
        assert!(matches!(
            scan.prepare(),
            Err(TransactionError::Moved { .. })
        ));
        assert!(scan.handle().abort());

        assert_eq!(there.len(), 2);
        clock.advance(TTL + SECOND);
        there.advance();
        assert!(there.is_empty());
    }
}

#[test]
fn guards_work_again_after_a_thaw_and_what_they_have_released_is_free() {
    for (here, _, shard, clock) in pairs() {
        let [lease, released] = ["a", "b"].map(|key| here.try_acquire(key, 1, TTL).unwrap());
        let session = here.session(2, TTL).unwrap();
        session.try_acquire("c").unwrap().detach();
        let [mut work, mut restarted] = [3, 4].map(|owner| here.transaction(owner, TTL));
        work.try_lock("d", Mode::Exclusive).unwrap();
        let space = here.space("index");
        (restarted.try_lock_range(&space, 1..9, Mode::Exclusive)).unwrap();
        here.freeze(&shard).unwrap();
        here.export(&shard, 2).unwrap();

        // Each heartbeat fails, but prolongs the copy.
        for _ in 0..3 {
            assert_eq!(lease.renew(TTL).unwrap_err().remedy(), Remedy::Retry);
            assert_eq!(session.keep_alive().unwrap_err().remedy(), Remedy::Retry);
            assert!(work.keep_alive().is_err() && work.prepare().is_err());
            assert!(released.renew(TTL).is_err() && restarted.keep_alive().is_err());
            clock.advance(TTL / 2);
        }
        assert!(released.release().is_err());
        restarted.restart();
        here.thaw(&shard, 3).unwrap();

        assert!(lease.is_live() && session.is_live());
        assert_eq!(here.len(), 3);
        assert_eq!((work.prepare(), work.commit()), (Ok(()), Ok(())));
        assert_eq!((lease.release(), session.close()), (Ok(()), Ok(())));
        assert!(here.is_empty());
    }
}

/// Commits the proposals of the replicas of one log, until there are none.
fn settle(replicas: &[&LogReplica]) {
    while let Some(proposal) = replicas.iter().find_map(|own| own.next_proposal().now()) {
        let (index, entry) = (replicas[0].applied() + 1, proposal.into_bytes());
        for replica in replicas {
            replica.apply(index, &entry).unwrap();
        }
    }
}

fn replica_of(node: &Node) -> LogReplica {
    let builder = LogReplica::builder(node, 0).shards([Span::keys("", "")]);
    builder.build().unwrap()
}

/// I1.
#[test]
fn guards_end_with_the_lead_of_their_log_and_durable_locks_live_on() {
    let clock = ManualClock::new();
    let fast = || builder(Routing::Ranges, &clock).grant_before_durable();
    let [old, new] = [(); 2].map(|()| fast().build().unwrap());
    let replicas = [&replica_of(&old), &replica_of(&new)];
    replicas[0].elected(0);
    settle(&replicas);
    let lease = old.try_acquire(LONG_NAME, 1, TTL).unwrap();
    let session = old.session(2, TTL).unwrap();
    session.try_acquire("in a session").unwrap().detach();
    let set = old.acquire_all(["a", "b"], 3, TTL).wait().unwrap();
    let mut work = old.transaction(4, TTL);
    work.try_lock("row", Mode::Exclusive).unwrap();
    let (durable, lost) = (lease.durable(), [lease.lost(), session.lost(), set.lost()]);
    settle(&replicas);
    assert!(matches!(durable.now(), Some(Ok(_))));

    replicas[1].elected(1);
    settle(&replicas);
    assert_eq!(lost.map(|lost| lost.now()), [Some(Loss::Moved); 3]);
    assert!(!lease.is_live() && !session.is_live() && !set.is_live());
    let remedies = [
        lease.renew(TTL).unwrap_err().remedy(),
        session.keep_alive().unwrap_err().remedy(),
        set.renew(TTL).unwrap_err().remedy(),
        work.prepare().unwrap_err().remedy(),
        work.commit().unwrap_err().remedy(),
    ];
    assert_eq!(remedies, [Remedy::Elsewhere; 5]);
    let late = lease.durable().now();
    assert!(matches!(late, Some(Err(DurableError::NotServed { .. }))));
    assert_eq!(new.release(LONG_NAME, lease.detach()), Ok(()));
}

/// I1: a failover must not undo it.
#[test]
fn a_blocking_replace_on_a_leader_returns_a_lease_that_is_durable() {
    let clock = ManualClock::new();
    let [old, new] = [(); 2].map(|()| node(Routing::Ranges, &clock));
    let replicas = [&replica_of(&old), &replica_of(&new)];
    replicas[0].elected(0);
    settle(&replicas);
    // On a manual clock, this is also the limit of the wait in real time.
    old.forward_with(10 * TTL, drop);
    let token = std::thread::scope(|scope| {
        let caller = scope.spawn(|| old.replace("a", 1, TTL).unwrap().detach());
        while old.is_empty() && !caller.is_finished() {
            std::thread::yield_now();
        }
        std::thread::sleep(SECOND / 20);
        assert!(!caller.is_finished(), "nothing has committed");
        while !caller.is_finished() {
            settle(&replicas);
            std::thread::yield_now();
        }
        caller.join().unwrap()
    });
    replicas[1].elected(1);
    settle(&replicas);
    assert_eq!(
        new.local_holder("a").unwrap().map(|own| own.token),
        Some(token)
    );
}

#[test]
fn the_intention_locks_of_a_busy_table_move_and_are_released_on_the_next_node() {
    for (here, there, shard, _) in pairs() {
        let mut crowd: Vec<_> = (0..30).map(|owner| here.transaction(owner, TTL)).collect();
        for work in &mut crowd {
            work.try_lock(LONG_NAME, Mode::IntentionExclusive).unwrap();
        }
        move_shard(&here, &there, &shard, 2);
        assert_eq!((here.len(), there.len()), (0, 30));
        for work in &crowd {
            let token = work.token(LONG_NAME).unwrap();
            assert_eq!(there.release(LONG_NAME, token), Ok(()));
        }
        assert!(there.is_empty());
    }
}

#[test]
fn a_deadlock_of_owners_with_guards_on_two_nodes_ends_once_it_is_on_one() {
    for (here, there, shard, clock) in pairs() {
        let mut holders = [1, 2].map(|owner| here.transaction(owner, TTL).auto_renew(120 * TTL));
        holders[0].try_lock("a", Mode::Exclusive).unwrap();
        holders[1].try_lock("b", Mode::Exclusive).unwrap();
        move_shard(&here, &there, &shard, 2);
        let [mut one, mut other] = [1, 2].map(|owner| there.transaction(owner, TTL));
        let mut waits = [
            Task::pending(one.lock("b", Mode::Exclusive)),
            Task::pending(other.lock("a", Mode::Exclusive)),
        ];
        let pass = |seconds| {
            for _ in 0..seconds {
                clock.advance(SECOND);
                there.advance();
            }
        };
        pass(9);
        assert!(waits.iter_mut().all(|wait| wait.poll().is_none()));
        pass(12);
        let answers: Vec<_> = waits.iter_mut().filter_map(Task::poll).collect();
        assert!(matches!(answers[..], [Err(AcquireError::Deadlock { .. })]));
    }
}

/// I3. The last one publishes its lock between two exports.
#[test]
fn many_transactions_of_one_owner_move_with_shards_that_freeze_together() {
    let (home, clock) = two_shards();
    let next = node(BY_CALLER, &clock);
    home.open(2, 1).unwrap();
    let begin = |row: u32| {
        let mut transaction = home.shard(row % 3).transaction(1, TTL);
        transaction.try_lock(row, Mode::Exclusive).unwrap();
        transaction
    };
    let mut renewed: Vec<_> = (0..50).map(|row| begin(row).auto_renew(10 * TTL)).collect();
    let (mut last, spans) = (Some(begin(50)), [0, 1, 2].map(Span::from));
    home.freeze_all(&spans).unwrap();
    for span in &spans {
        next.import(&home.export(span, 2).unwrap(), 2).unwrap();
        renewed.extend(last.take().map(|last| last.auto_renew(10 * TTL)));
    }
    for _ in 0..100 {
        clock.advance(SECOND);
        next.advance();
    }
    assert_eq!(next.len(), renewed.len());
}

#[test]
fn an_awaited_call_is_ready_at_once_without_a_move() {
    fn now<T, E: std::fmt::Debug>(call: impl Future<Output = Result<T, E>>) -> T {
        Task::new(call).granted()
    }
    let (locks, _) = tenure_test_support::setup::manual();
    let lease = locks.try_acquire("a", 1, SECOND).unwrap();
    now(lease.renew_async(TTL));
    assert_eq!(lease.remaining(), TTL);
    now(lease.release_async());
    let mut transaction = locks.transaction(1, TTL);
    now(transaction.lock("a", Mode::Exclusive).try_async());
    now(transaction.commit_async());
    let session = locks.session(1, TTL).unwrap();
    session.try_acquire("a").unwrap().detach();
    assert_eq!(now(session.keep_alive_async()), session.deadline());
    now(session.close_async());
    assert!(locks.is_empty());
}
