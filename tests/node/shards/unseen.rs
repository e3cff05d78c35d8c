//! Changes that their caller has not seen: a grant whose task has not run before the export, and a
//! call without an answer.

use tenure::{HolderId, Remedy};

use super::*;

const HASHED: Routing = Routing::Hashed { slots: 1 };

/// I1.
#[test]
fn a_lock_whose_unlock_was_not_answered_answers_no_later_request() {
    let net = Net::new(HASHED, 0);
    let mut transaction = net[0].transaction(1, TTL).with_age(1);
    transaction.try_lock("row", Mode::Exclusive).unwrap();
    net.hand_over(0, 0, 1);
    net.cut(true);
    assert!(transaction.unlock("row").is_err());
    net.cut(false);
    net.pass(2, || ());
    let _next = net[1].try_acquire("row", 2, TTL).unwrap();
    let again = transaction.try_lock("row", Mode::Exclusive);
    assert_eq!(
        again.map_err(|error| error.remedy()),
        Err(Remedy::Elsewhere)
    );
}

/// I1.
#[test]
fn a_lease_whose_downgrade_was_not_answered_does_not_count_as_exclusive() {
    let net = Net::new(HASHED, 0);
    let mut lease = net[0].try_acquire("row", 1, TTL).unwrap();
    net.hand_over(0, 0, 1);
    net.cut(true);
    assert!(lease.downgrade().is_err());
    net.cut(false);
    net.pass(2, || ());
    let _reader = net[1].acquire("row", 2, TTL).shared().try_now().unwrap();
    assert!(lease.upgrade(TTL).wait().is_err());
    assert_eq!(lease.mode(), Mode::Shared);
}

/// I3.
#[test]
fn automatic_renewal_covers_a_lock_that_has_left_before_its_task_ran() {
    for is_upgrade in [false, true] {
        let net = Net::new(HASHED, 0);
        let reader = net[0].acquire("row", 2, TTL).shared().try_now().unwrap();
        let mut transaction = net[0].transaction(1, TTL).auto_renew(100 * TTL);
        if is_upgrade {
            transaction.try_lock("row", Mode::Shared).unwrap();
        }
        let mut lock = Task::pending(transaction.lock("row", Mode::Exclusive));
        drop(reader);
        net.hand_over(0, 0, 1);
        assert!(matches!(lock.poll(), Some(Ok(_))));
        drop(lock);
        net.pass(200, || assert_eq!(net.lens(), [0, 1, 0]));
        assert_eq!((transaction.commit(), net.lens()), (Ok(()), [0; 3]));
    }
}

#[test]
fn a_range_that_has_left_before_its_task_was_cancelled_is_freed() {
    let net = Net::new(HASHED, 0);
    let ([mut first, mut second], space) = (
        [1, 2].map(|owner| net[0].transaction(owner, TTL)),
        net[0].space("index"),
    );
    first.try_lock_range(&space, 1..9, Mode::Exclusive).unwrap();
    let lock = Task::pending(second.lock_range(&space, 1..9, Mode::Exclusive));
    drop(first);
    net.hand_over(0, 0, 1);
    drop(lock);
    assert_eq!(net.lens(), [0; 3]);
}

#[test]
fn a_request_by_id_does_not_wait_for_its_own_grant_on_the_next_node() {
    for is_range in [false, true] {
        let net = Net::new(HASHED, 0);
        net.cut(true);
        let part = |at: usize, owner: u64| net[at].transaction_by_id(HolderId::new(owner, 1), TTL);
        let lock = |at: usize, owner| {
            if is_range {
                part(at, owner).lock_range(&net[at].space("index"), 1..9, Mode::Exclusive)
            } else {
                part(at, owner).lock("row", Mode::Exclusive)
            }
        };
        lock(0, 1).wait().unwrap();
        let mut waiter = Task::pending(lock(0, 2));
        part(0, 1).abort().wait().unwrap();
        net.hand_over(0, 0, 1);
        assert_eq!(
            waiter.poll().unwrap().unwrap_err().remedy(),
            Remedy::Elsewhere
        );
        lock(1, 2).wait_timeout(Duration::ZERO).unwrap();
        net.replay();
        assert_eq!(net.lens(), [0, 1, 0]);
    }
}

/// I1.
#[test]
fn a_late_rollback_of_a_guard_leaves_what_its_id_has_locked_since() {
    for (is_upgrade, moves_on) in [(false, false), (true, false), (false, true), (true, true)] {
        let net = Net::new(HASHED, 0);
        let mut transaction = net[0].transaction(1, TTL).with_age(1);
        if is_upgrade {
            transaction.try_lock("row", Mode::Shared).unwrap();
        }
        let savepoint = transaction.savepoint();
        transaction.try_lock("row", Mode::Exclusive).unwrap();
        net.hand_over(0, 0, 1);
        net.cut(true);
        transaction.rollback_to(savepoint);
        let part = net[1].transaction_by_id(transaction.detach(), TTL);
        let token = part.try_lock("row", Mode::Exclusive).unwrap();
        if moves_on {
            net.hand_over(0, 1, 2);
        }
        net.cut(false);
        net.replay();
        let holder = net[1 + usize::from(moves_on)].validate("row", token);
        assert_eq!(holder.map(|holder| holder.mode), Ok(Mode::Exclusive));
        part.commit([("row", token)]).wait().unwrap();
        assert_eq!(net.lens(), [0; 3]);
    }
}

#[test]
fn a_late_rollback_of_a_guard_frees_the_key_for_which_its_id_waits() {
    let net = Net::new(HASHED, 0);
    let mut transaction = net[0].transaction(1, TTL);
    let savepoint = transaction.savepoint();
    let old = transaction.try_lock("row", Mode::Exclusive).unwrap();
    net.hand_over(0, 0, 1);
    net.cut(true);
    let _handle = transaction.handle();
    transaction.rollback_to(savepoint);
    let part = net[1].transaction_by_id(transaction.detach(), TTL);
    let mut lock = Task::pending(part.lock("row", Mode::Exclusive));
    net.replay();
    assert!(lock.granted() > old);
}

/// The next node knows nothing of a transaction that had no id at the export.
#[test]
fn a_request_by_id_that_overtakes_the_detach_of_its_guard_does_not_wait_for_itself() {
    let net = Net::new(HASHED, 0);
    let mut transaction = net[0].transaction(1, TTL);
    let old = transaction.try_lock("row", Mode::Shared).unwrap();
    net.hand_over(0, 0, 1);
    net.cut(true);
    let part = net[1].transaction_by_id(transaction.detach(), TTL);
    let mut upgrade = Task::pending(part.lock("row", Mode::Exclusive));
    net.replay();
    assert_eq!(upgrade.poll().unwrap().unwrap_err().remedy(), Remedy::Retry);
    assert!(part.try_lock("row", Mode::Exclusive).unwrap() > old);
}

#[test]
fn an_end_by_id_that_overtakes_the_detach_of_its_guard_frees_the_key() {
    for commits in [false, true] {
        let net = Net::new(HASHED, 0);
        let mut transaction = net[0].transaction(1, TTL);
        let token = transaction.try_lock("row", Mode::Exclusive).unwrap();
        net.hand_over(0, 0, 1);
        net.cut(true);
        let part = net[1].transaction_by_id(transaction.detach(), TTL);
        let end = if commits {
            part.commit([("row", token)])
        } else {
            part.abort()
        };
        assert_eq!(end.now(), Some(Ok(())));
        net.replay();
        assert_eq!(net.lens(), [0; 3]);
    }
}

/// I1.
#[test]
fn an_unlock_that_was_not_answered_hides_no_loss() {
    for is_lost in [false, true] {
        let net = Net::new(HASHED, 0);
        let mut transaction = net[0].transaction(1, TTL);
        transaction.try_lock("row", Mode::Exclusive).unwrap();
        net.hand_over(0, 0, 1);
        if is_lost {
            net[1].revoke("row").unwrap();
        }
        net.cut(true);
        assert!(transaction.unlock("row").is_err() && transaction.prepare().is_err());
        net.replay();
        let results = [
            transaction.unlock("row").map(drop),
            transaction.prepare(),
            transaction.commit(),
        ];
        assert_eq!(
            results.map(|result| result.err().map(|error| error.remedy())),
            [is_lost.then_some(Remedy::Over); 3]
        );
    }
}

/// I1.
#[test]
fn a_late_downgrade_leaves_a_lease_that_a_transaction_has_resumed() {
    let net = Net::new(HASHED, 0);
    let mut lease = net[0].try_acquire("row", 1, TTL).unwrap();
    net.hand_over(0, 0, 1);
    net.cut(true);
    assert!(lease.downgrade().is_err());
    let mut transaction = net[1].transaction(1, TTL);
    transaction.resume([(lease.key(), lease.detach())]).unwrap();
    transaction.try_lock("row", Mode::Exclusive).unwrap();
    net.replay();
    assert!(net[1].acquire("row", 2, TTL).shared().try_now().is_err());
}

/// I1.
#[test]
fn a_retried_downgrade_does_not_undo_an_upgrade_that_has_kept_the_token() {
    let net = Net::new(HASHED, 0);
    let [mut one, other] =
        [(); 2].map(|()| net[0].acquire("row", 1, TTL).reentrant().try_now().unwrap());
    net.hand_over(0, 0, 1);
    one.downgrade().unwrap();
    net.hand_over(0, 1, 0);
    one.upgrade(TTL).wait().unwrap();
    net.replay();
    drop(other);
    assert!(net[0].acquire("row", 2, TTL).shared().try_now().is_err());
}

/// I1.
#[test]
fn the_close_of_a_session_leaves_a_hold_that_its_owner_has_added_on_the_next_node() {
    for holds in 1..4 {
        let net = Net::new(HASHED, 0);
        let session = net[0].session(1, TTL).unwrap();
        for _ in 0..holds {
            session
                .acquire("row")
                .reentrant()
                .try_now()
                .unwrap()
                .detach();
        }
        net.hand_over(0, 0, 1);
        let own = net[1].acquire("row", 1, TTL).reentrant().try_now().unwrap();
        net.hand_over(0, 1, 2);
        session.close().unwrap();
        assert_eq!((own.release(), net.lens()), (Ok(()), [0; 3]));
    }
}

#[test]
fn a_lock_that_is_cancelled_before_another_node_has_answered_is_not_held() {
    let net = Net::new(BY_CALLER, 0);
    net[0].open(1, 1).unwrap();
    let mut transaction = net[0].shard(0).transaction(1, TTL);
    transaction.try_lock("row", Mode::Exclusive).unwrap();
    net.hand_over(0, 0, 1);
    net.cut(true);
    drop(Task::pending(
        transaction.lock(net[0].shard(1).key("row"), Mode::Exclusive),
    ));
    assert_eq!((transaction.len(), net.lens()), (1, [0, 1, 0]));
}

#[test]
fn a_request_by_id_that_is_refused_does_not_stop_the_late_rollback_of_its_guard() {
    let net = Net::new(HASHED, 0);
    let _reader = net[0].acquire("row", 2, TTL).shared().try_now().unwrap();
    let mut transaction = net[0].transaction(1, TTL).with_age(1);
    let savepoint = transaction.savepoint();
    transaction.try_lock("row", Mode::Shared).unwrap();
    net.hand_over(0, 0, 1);
    net.cut(true);
    transaction.rollback_to(savepoint);
    let part = net[1].transaction_by_id(transaction.detach(), TTL);
    assert!(part.try_lock("row", Mode::Exclusive).is_err());
    net.replay();
    assert_eq!(net.lens(), [0, 1, 0]);
}
