//! Guards in tasks, whose calls the same thread has to carry. A call that blocked would never get
//! its answer.

use std::sync::mpsc::{self, Receiver};

use tenure::node::Forwarded;
use tenure::{Builder, Lease, Prevention, Remedy, SessionError, TransactionError};
use tenure_test_support::setup::{manual, promised};

use super::*;

const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Shard 0 moves from `home` to `next`, and shard 1 stays.
struct Link {
    home: Node,
    next: Node,
    clock: ManualClock,
    calls: Receiver<Forwarded>,
}

impl Link {
    fn new() -> Self {
        Self::with(|node, _| node)
    }

    fn with(options: fn(NodeBuilder, Builder) -> NodeBuilder) -> Self {
        let (clock, (network, calls)) = (ManualClock::new(), mpsc::channel());
        let locks = || LockManager::builder().clock(clock.clone());
        let build = || options(builder(BY_CALLER, &clock), locks()).build();
        let (home, next) = (build().unwrap(), build().unwrap());
        home.open(0, 1).unwrap();
        home.open(1, 1).unwrap();
        home.forward_with(CALL_TIMEOUT, move |call| _ = network.send(call));
        Self {
            home,
            next,
            clock,
            calls,
        }
    }

    fn hand_over(&self) {
        move_shard(&self.home, &self.next, 0, 2);
    }

    fn deliver(&self, calls: impl IntoIterator<Item = Forwarded>) {
        for call in calls {
            let answer = self.next.receive(call.bytes()).unwrap().unwrap();
            self.home.receive(&answer).unwrap();
        }
    }

    /// Runs a call that has to yield until its answers have come.
    fn run<T>(&self, call: impl Future<Output = T> + Send) -> T {
        let mut task = Task::pending(call);
        loop {
            let wakes = task.wakes();
            self.deliver(self.calls.try_iter());
            assert!(task.wakes() > wakes, "the answer wakes the task");
            if let Some(result) = task.poll() {
                return result;
            }
        }
    }

    fn pass(&self, time: Duration) {
        self.clock.advance(time);
        self.home.advance();
        self.next.advance();
    }
}

#[test]
fn a_task_renews_weakens_and_releases_a_moved_lease() {
    let link = Link::new();
    let mut lease = link.home.shard(0).try_acquire("row", 1, TTL).unwrap();
    link.hand_over();
    link.run(lease.renew_async(2 * TTL)).unwrap();
    link.run(lease.downgrade_async()).unwrap();
    let holder = link.next.shard(0).holder("row").unwrap().unwrap();
    assert_eq!((holder.mode, holder.remaining), (Mode::Shared, 2 * TTL));
    assert_eq!(
        (link.run(lease.release_async()), link.next.len()),
        (Ok(()), 0)
    );
}

#[test]
fn a_task_goes_on_with_a_moved_transaction() {
    let link = Link::new();
    let (key, space) = (
        link.home.shard(1).key("here"),
        link.home.space(link.home.shard(1).key("index")),
    );
    let mut transaction = link.home.shard(0).transaction(1, TTL);
    let handle = transaction.handle();
    for row in ["kept", "seen"] {
        transaction.try_lock(row, Mode::Exclusive).unwrap();
    }
    link.hand_over();
    let other = link.home.try_acquire(key, 2, TTL).unwrap();
    let refused = link.run(transaction.lock(key, Mode::Shared).try_async());
    assert!(matches!(refused, Err(AcquireError::Held { .. })));
    drop(other);
    link.run(transaction.lock(key, Mode::Shared).try_async())
        .unwrap();
    link.run(
        transaction
            .lock_range(&space, 1..9, Mode::Shared)
            .try_async(),
    )
    .unwrap();
    link.pass(20 * SECOND);
    link.run(transaction.keep_alive_async()).unwrap();
    link.pass(20 * SECOND);
    link.run(handle.keep_alive_async()).unwrap();
    link.pass(20 * SECOND);
    assert_eq!(
        (link.run(transaction.unlock_async("seen")), link.next.len()),
        (Ok(true), 1)
    );
    link.run(transaction.prepare_async()).unwrap();
    link.run(transaction.commit_async()).unwrap();
    assert!(link.home.is_empty() && link.next.is_empty());
}

#[test]
fn a_task_keeps_and_ends_a_moved_session_and_a_set_of_leases() {
    let link = Link::new();
    let session = link.home.shard(0).session(1, TTL).unwrap();
    session.try_acquire("row").unwrap().detach();
    let all = link
        .home
        .shard(0)
        .acquire_all(["a", "b"], 2, TTL)
        .wait()
        .unwrap();
    link.hand_over();
    for _ in 0..3 {
        link.pass(20 * SECOND);
        link.run(session.keep_alive_async()).unwrap();
        link.run(all.renew_async(TTL)).unwrap();
    }
    assert_eq!(
        (link.run(all.release_async()), link.next.len()),
        (Ok(()), 1)
    );
    assert_eq!(
        (link.run(session.close_async()), link.next.len()),
        (Ok(()), 0)
    );
}

#[test]
fn the_next_node_knows_the_id_when_a_detach_returns() {
    let link = Link::new();
    let mut transaction = link.home.shard(0).transaction(1, TTL);
    let token = transaction.try_lock("row", Mode::Exclusive).unwrap();
    link.hand_over();
    let part = link
        .next
        .transaction_by_id(link.run(transaction.detach_async()), TTL);
    let committed = part.commit([(link.next.shard(0).key("row"), token)]).now();
    assert_eq!((committed, link.next.len()), (Some(Ok(())), 0));
}

/// I1.
#[test]
fn a_task_learns_of_a_loss_on_the_next_node() {
    let link = Link::new();
    let lease = link.home.shard(0).try_acquire("a", 1, TTL).unwrap();
    let all = link
        .home
        .shard(0)
        .acquire_all(["b", "c"], 2, TTL)
        .wait()
        .unwrap();
    let mut transaction = link.home.shard(0).transaction(3, TTL);
    transaction.try_lock("d", Mode::Exclusive).unwrap();
    link.hand_over();
    for key in ["a", "b", "d"] {
        link.next.shard(0).revoke(key).unwrap();
    }
    let further = transaction.lock(link.home.shard(1).key("e"), Mode::Shared);
    let remedies = [
        link.run(further.try_async()).unwrap_err().remedy(),
        link.run(transaction.prepare_async()).unwrap_err().remedy(),
        link.run(transaction.commit_async()).unwrap_err().remedy(),
        link.run(lease.renew_async(TTL)).unwrap_err().remedy(),
        link.run(lease.release_async()).unwrap_err().remedy(),
    ];
    assert_eq!(remedies, [Remedy::Over; 5]);
    assert_eq!(link.run(all.release_async()), Err(SessionError::Over));
}

#[test]
fn a_task_stops_waiting_after_the_timeout_and_its_call_goes_on() {
    let link = Link::new();
    let mut transaction = link.home.shard(0).transaction(1, TTL);
    transaction.try_lock("row", Mode::Exclusive).unwrap();
    link.hand_over();
    let mut commit = Task::pending(transaction.commit_async());
    link.pass(CALL_TIMEOUT / 2);
    assert_eq!(commit.poll(), None);
    link.pass(CALL_TIMEOUT / 2);
    assert_eq!(commit.wakes(), 1);
    assert!(matches!(
        commit.poll(),
        Some(Err(TransactionError::Moved { .. }))
    ));
    link.deliver(link.calls.try_iter());
    assert!(link.next.is_empty());
}

#[test]
fn a_cancelled_end_still_frees_the_keys() {
    fn cancel(call: impl Future, is_polled: bool) {
        drop(if is_polled {
            Task::pending(call)
        } else {
            Task::new(call)
        });
    }
    for is_polled in [false, true] {
        let link = Link::new();
        let shard = link.home.shard(0);
        let lease = shard.try_acquire("a", 1, TTL).unwrap();
        let all = shard.acquire_all(["b", "c"], 2, TTL).wait().unwrap();
        let (mut transaction, session) =
            (shard.transaction(3, TTL), shard.session(4, TTL).unwrap());
        transaction.try_lock("d", Mode::Exclusive).unwrap();
        transaction.try_lock("e", Mode::Exclusive).unwrap();
        session.try_acquire("f").unwrap().detach();
        let mut detached = shard.transaction(5, TTL);
        detached.try_lock("g", Mode::Exclusive).unwrap();
        link.hand_over();
        cancel(detached.detach_async(), is_polled);
        cancel(transaction.unlock_async("e"), is_polled);
        assert_eq!(transaction.token("e").is_none(), is_polled);
        cancel(lease.release_async(), is_polled);
        cancel(all.release_async(), is_polled);
        cancel(transaction.commit_async(), is_polled);
        cancel(session.close_async(), is_polled);
        link.deliver(link.calls.try_iter());
        assert!(link.next.is_empty());
    }
}

#[test]
fn an_awaited_call_is_ready_at_once_without_a_move() {
    fn now<T, E: std::fmt::Debug>(call: impl Future<Output = Result<T, E>>) -> T {
        Task::new(call).granted()
    }
    let (locks, _) = manual();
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

/// Takes real time: the batch blocks for its answers.
#[test]
fn a_batch_of_releases_shares_one_round_trip() {
    let (link, (network, calls)) = (Link::new(), mpsc::channel());
    link.home
        .forward_with(10 * TTL, move |call| _ = network.send(call));
    let acquire = |row: u32| link.home.shard(row % 2).try_acquire(row, 1, TTL).unwrap();
    let leases: Vec<_> = (0..100).map(acquire).collect();
    link.hand_over();
    link.next.shard(0).revoke(6_u32).unwrap();
    std::thread::scope(|scope| {
        let batch = scope.spawn(|| Lease::release_many(leases));
        let sent: Vec<_> = (0..50)
            .map_while(|_| calls.recv_timeout(TTL).ok())
            .collect();
        link.deliver(sent);
        link.home.stop_forwarding();
        let answers = batch.join().unwrap();
        let failed: Vec<_> = (0..100).filter(|&row| answers[row].is_err()).collect();
        assert_eq!(failed, [6]);
    });
    assert!(link.home.is_empty() && link.next.is_empty());
}

/// Otherwise an older transaction would wait for it on one node, and it would wait for that one on
/// another.
#[test]
fn a_transaction_whose_prepare_was_cancelled_can_be_wounded_or_waits_nowhere() {
    for round_trips in 0..2 {
        let link =
            Link::with(|node, locks| node.locks(locks.deadlock_prevention(Prevention::WoundWait)));
        let mut young = link.home.shard(0).transaction(2, TTL).with_age(2);
        young.try_lock("row", Mode::Exclusive).unwrap();
        link.hand_over();
        let mut prepare = Task::pending(young.prepare_async());
        for _ in 0..round_trips {
            link.deliver(link.calls.try_iter());
            assert_eq!(prepare.poll(), None);
        }
        drop(prepare);
        link.deliver(link.calls.try_iter());

        let mut old = link.next.shard(0).transaction(1, TTL).with_age(1);
        let has_wounded = Task::new(old.lock("row", Mode::Exclusive)).poll().is_some();
        assert_eq!(has_wounded, round_trips == 0);
        if !has_wounded {
            let further = young.lock(link.home.shard(1).key("other"), Mode::Shared);
            assert_eq!(Task::new(further).poll(), Some(Err(AcquireError::Prepared)));
            link.run(young.prepare_async()).unwrap();
            link.run(young.commit_async()).unwrap();
        }
    }
}

/// I5.
#[test]
fn a_heartbeat_that_a_release_has_overtaken_promises_no_more_than_the_ttl() {
    let link = Link::new();
    let mut transaction = link.home.shard(0).transaction(1, TTL);
    let handle = transaction.handle();
    transaction.try_lock("row", Mode::Exclusive).unwrap();
    link.hand_over();
    let mut heartbeat = Task::pending(handle.keep_alive_async());
    let late: Vec<_> = link.calls.try_iter().collect();
    transaction.restart();
    link.deliver(link.calls.try_iter());
    let other = link.home.shard(1).key("other");
    transaction.try_lock(other, Mode::Exclusive).unwrap();
    link.deliver(late);
    assert_eq!(heartbeat.poll(), Some(Ok(Some(promised(&link.home, TTL)))));
}

fn with_long_terms() -> Link {
    let link = Link::with(|node, _| node.with_shard_terms());
    extend_term(&link.home, 0);
    extend_term(&link.home, 1);
    link
}

fn extend_term(node: &Node, shard: u32) {
    let until = node.now().saturating_add(100 * TTL);
    node.extend_shard_term(shard, until).unwrap();
}

#[test]
fn a_late_release_frees_its_lease_although_the_key_was_shared_anew() {
    let link = with_long_terms();
    let mut transaction = link.home.shard(0).transaction(1, TTL).with_age(1);
    let start = transaction.savepoint();
    transaction.try_lock("row", Mode::Shared).unwrap();
    link.hand_over();
    transaction.rollback_to(start);
    let late: Vec<_> = link.calls.try_iter().collect();
    // The shard comes back without a term, so the release has to wait.
    move_shard(&link.next, &link.home, 0, 3);
    extend_term(&link.home, 0);
    transaction.try_lock("row", Mode::Shared).unwrap();
    move_shard(&link.home, &link.next, 0, 4);
    extend_term(&link.next, 0);
    assert_eq!(link.next.len(), 2);
    link.deliver(late);
    assert_eq!(link.next.len(), 1);
    link.run(transaction.commit_async()).unwrap();
    assert!(link.next.is_empty());
}

#[test]
fn a_holder_is_told_to_try_again_while_the_next_node_has_no_term() {
    let link = with_long_terms();
    let shard = link.home.shard(0);
    let lease = shard.try_acquire("a", 1, TTL).unwrap();
    let session = shard.session(2, TTL).unwrap();
    session.try_acquire("b").unwrap().detach();
    let mut transaction = shard.transaction(3, TTL);
    transaction.try_lock("c", Mode::Exclusive).unwrap();
    link.hand_over();
    let mut heartbeats = (
        Task::pending(lease.renew_async(TTL)),
        Task::pending(session.keep_alive_async()),
        Task::pending(transaction.keep_alive_async()),
    );
    link.deliver(link.calls.try_iter());
    link.pass(CALL_TIMEOUT);
    let remedies = [
        heartbeats.0.poll().unwrap().unwrap_err().remedy(),
        heartbeats.1.poll().unwrap().unwrap_err().remedy(),
        heartbeats.2.poll().unwrap().unwrap_err().remedy(),
    ];
    assert_eq!(remedies, [Remedy::Retry; 3]);
    extend_term(&link.next, 0);
    link.run(transaction.keep_alive_async()).unwrap();
}

#[test]
fn heartbeats_keep_locks_through_a_long_time_without_a_term_on_either_node() {
    for has_moved in [false, true] {
        let link = Link::with(|node, _| node.with_shard_terms());
        let until = link.home.now().saturating_add(SECOND);
        link.home.extend_shard_term(0, until).unwrap();
        let shard = link.home.shard(0);
        let lease = shard.try_acquire("a", 1, TTL).unwrap();
        let session = shard.session(2, TTL).unwrap();
        session.try_acquire("b").unwrap().detach();
        let mut transaction = shard.transaction(3, TTL);
        transaction.try_lock("c", Mode::Exclusive).unwrap();
        if has_moved {
            link.hand_over();
        }
        for _ in 0..9 {
            link.pass(TTL / 3);
            let confirmed = [
                matches!(Task::new(lease.renew_async(TTL)).poll(), Some(Ok(_))),
                matches!(Task::new(session.keep_alive_async()).poll(), Some(Ok(_))),
                matches!(
                    Task::new(transaction.keep_alive_async()).poll(),
                    Some(Ok(_))
                ),
            ];
            assert_eq!(confirmed, [false; 3]);
            link.deliver(link.calls.try_iter());
        }
        let owner = if has_moved { &link.next } else { &link.home };
        extend_term(owner, 0);
        for key in ["a", "b", "c"] {
            assert!(owner.shard(0).holder(key).unwrap().is_some(), "{key}");
        }
    }
}
