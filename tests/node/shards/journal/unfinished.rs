//! Requests of a coordinator that wait, or whose grant it has not seen, when their shard moves on.

use std::sync::mpsc;

use tenure_test_support::task::{on_wake, waiting};

use super::*;

/// A transaction of the first node, which is in the way of the coordinator.
fn rival(subject: Subject, group: &Group, mode: Mode) -> Transaction<'_> {
    let mut rival = group[0].transaction(2, TTL);
    Task::new(subject.lock(&group[0], &mut rival, mode)).granted();
    rival
}

/// The owner 1 waits for an upgrade, since owner 2 shares the lock. Then the shard goes to node 1.
fn check_upgrade_waits_again(subject: Subject, group: &Group, leave: impl Fn()) {
    let [mut upgrader, mut reader] = [1, 2].map(|owner| group.begin(owner));
    let shared = subject.grant(group, &mut upgrader, Mode::Shared);
    subject.grant(group, &mut reader, Mode::Shared);
    let mut upgrade = Task::pending(subject.lock(&group.client, &mut upgrader, Mode::Exclusive));
    leave();
    group.pass(3, || {
        group.settle();
        assert_eq!(upgrade.poll(), None, "I1");
    });
    drop(reader);
    assert!(group.finish(&mut upgrade).unwrap() > shared, "I2");
    assert!(subject.refuses(&group[1], Mode::Shared));
}

#[test]
fn an_upgrade_that_waited_at_a_move_waits_again() {
    for subject in [Subject::Key, Subject::Range] {
        let group = with_empty_log();
        group.logs[1].take_over(1);
        check_upgrade_waits_again(subject, &group, || group.move_to(&all(), 0, 1));
    }
}

#[test]
fn an_upgrade_that_waited_at_a_failover_waits_again() {
    each_case(|subject, group| {
        check_upgrade_waits_again(subject, group, || {
            group.commit(0);
            group.take_over(1);
        });
    });
}

#[test]
fn the_next_leader_rolls_back_an_upgrade_that_its_coordinator_has_not_seen() {
    each_case(|subject, group| {
        let mut transaction = group.begin(1);
        subject.grant(group, &mut transaction, Mode::Shared);
        let reader = rival(subject, group, Mode::Shared);
        group.route(Route::OneWay);
        let upgrade = Task::pending(subject.lock(&group.client, &mut transaction, Mode::Exclusive));
        drop(reader);
        group.commit(0);
        group.take_over(1);
        assert!(subject.refuses(&group[1], Mode::Shared), "I1");
        group.route(Route::Leader);
        drop(upgrade);
        group.pass(1, || _ = group.settle());
        assert!(!subject.refuses(&group[1], Mode::Shared));
        assert!(subject.refuses(&group[1], Mode::Exclusive), "I1");
    });
}

/// Ends the `rival`, and commits a delta that is cut between the grant to the coordinator's
/// request and the moment at which the node takes that grant. The `request` has to be shared.
fn commit_unseen_grant<R>(subject: Subject, group: &Group, request: impl FnOnce() -> R) -> R {
    let holder = rival(subject, group, Mode::Exclusive);
    group.commit(0);
    let (sender, cuts) = mpsc::channel();
    let leader = group.leading().clone();
    let cutter = on_wake(move || _ = sender.send(leader.next_proposal().now()));
    // This waiter is served together with the request, and is woken first.
    let mut other = group[0].transaction(3, TTL);
    let first = Box::pin(subject.lock(&group[0], &mut other, Mode::Shared));
    let first = waiting(first, &cutter);
    group.route(Route::OneWay);
    let request = request();
    group.commit(0);
    drop(holder);
    group.apply(cuts.try_recv().unwrap().unwrap().bytes());
    group.take_over(1);
    drop(first);
    let lock = group[1].local_holders(subject.key(&group[1])).unwrap();
    for holder in lock.iter().filter(|holder| holder.owner.0 == 3) {
        group[1].release(holder.key, holder.token).unwrap();
    }
    group.route(Route::Leader);
    request
}

#[test]
fn the_next_leader_gives_an_unseen_grant_to_its_retry_and_frees_it_at_the_abort() {
    for is_retried in [false, true] {
        each_case(|subject, group| {
            let mut transaction = group.begin(1);
            let lock = subject.lock(&group.client, &mut transaction, Mode::Shared);
            let mut request = commit_unseen_grant(subject, group, || Task::pending(lock));
            let holders = group[1].local_holders(subject.key(&group[1])).unwrap();
            assert_eq!(holders.len(), 1);
            if is_retried {
                assert_eq!(group.finish(&mut request), Ok(holders[0].token));
            }
            drop(request);
            drop(transaction);
            group.pass(1, || _ = group.settle());
            assert!(group[1].is_empty(), "I4");
        });
    }
}

#[test]
fn an_unseen_grant_that_is_given_up_leaves_no_lost_lock_in_the_journal() {
    each_case(|subject, group| {
        let (holder, mut transaction) = (rival(subject, group, Mode::Exclusive), group.begin(1));
        group.route(Route::OneWay);
        let request = Task::pending(subject.lock(&group.client, &mut transaction, Mode::Exclusive));
        drop(holder);
        group.commit(0);
        assert_eq!(group.counts(), [1; 3]);
        group.route(Route::Leader);
        drop(request);
        assert!(group[0].is_empty());
        group.commit(0);
        group.take_over(1);
        subject.grant(group, &mut transaction, Mode::Exclusive);
        assert_eq!(group.run(transaction.commit_async()), Ok(()));
    });
}

/// A round of many keys takes several deltas. The later ones have locks that were granted since it
/// began.
#[test]
fn no_delta_of_a_long_round_has_a_lock_without_its_transaction() {
    const KEYS: u64 = 8_000;
    let group = Group::new(HASHED, ALL);
    let tokens: Vec<_> = (0..KEYS).map(|key| take(&group[0], key)).collect();
    group.apply(&group.cut(0).unwrap());
    let mut transaction = group.begin(7);
    for (key, token) in (0..KEYS).zip(tokens) {
        group[0].release(key, token).unwrap();
        transaction.try_lock(key, Mode::Exclusive).unwrap();
    }
    group.apply(&group.cut(0).unwrap());
    group.take_over(1);
    let held = || group[1].iter().filter(|holder| holder.owner.0 == 7).count();
    assert!(held() > 0);
    drop(transaction);
    group.pass(1, || _ = group.settle());
    assert_eq!(held(), 0);
}

#[test]
fn an_unseen_upgrade_that_its_leader_has_lost_does_not_replace_the_surviving_lock() {
    each_case(|subject, group| {
        let mut transaction = group.begin(1);
        let shared = subject.grant(group, &mut transaction, Mode::Shared);
        let reader = rival(subject, group, Mode::Shared);
        group.route(Route::OneWay);
        let upgrade = Task::pending(subject.lock(&group.client, &mut transaction, Mode::Exclusive));
        group.commit(0);
        drop(reader);
        group.take_over(0);
        group.route(Route::Leader);
        drop(upgrade);
        group[0].validate(subject.key(&group[0]), shared).unwrap();
        assert_eq!(group.run(transaction.commit_async()), Ok(()));
        assert_eq!(group[0].len(), 1, "the reader is back");
    });
}

/// I3.
#[test]
fn an_unanswered_request_that_changes_the_token_leaves_the_known_one_durable() {
    each_case(|subject, group| {
        let mut transaction = group.begin(1);
        let known = subject.grant(group, &mut transaction, Mode::Shared);
        group.give_up(
            Route::OneWay,
            subject.lock(&group.client, &mut transaction, Mode::Exclusive),
        );
        let durable = || {
            let durable = group.run(group[0].durable(subject.key(&group[0]), known));
            durable.map(drop).map_err(|error| error.remedy())
        };
        assert_eq!(durable(), Ok(()));
        drop(transaction);
        assert_eq!(durable(), Err(Remedy::Over));
    });
}
