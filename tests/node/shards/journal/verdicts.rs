//! No call of a coordinator says `Ok` after a loss or a wound, and an error is the true leader's.

use super::*;

#[derive(Clone, Copy, Debug)]
enum Call {
    KeepAlive,
    Prepare,
    Commit,
}

const CALLS: [Call; 3] = [Call::KeepAlive, Call::Prepare, Call::Commit];

impl Call {
    async fn make(self, mut transaction: Transaction<'_>) -> Result<(), TransactionError> {
        match self {
            Self::KeepAlive => transaction.keep_alive_async().await.map(drop),
            Self::Prepare => transaction.prepare_async().await,
            Self::Commit => transaction.commit_async().await,
        }
    }
}

#[test]
fn each_call_finds_the_grant_or_upgrade_that_a_failover_has_lost() {
    for (call, is_upgrade) in CALLS
        .into_iter()
        .flat_map(|call| [(call, false), (call, true)])
    {
        each_case(|subject, group| {
            let mut transaction = group.begin(1);
            if is_upgrade {
                subject.grant(group, &mut transaction, Mode::Shared);
                group.commit(0);
            }
            subject.grant(group, &mut transaction, Mode::Exclusive);
            group.take_over(1);
            transaction.try_lock("a", Mode::Exclusive).unwrap();
            assert_lost(&group.run(call.make(transaction)));
            assert_eq!(group[1].len(), 0);
        });
    }
}

#[test]
fn a_transaction_goes_on_once_it_has_rolled_back_the_step_of_a_lost_grant() {
    each_case(|subject, group| {
        let mut transaction = group.begin(1);
        transaction.try_lock("a", Mode::Exclusive).unwrap();
        group.commit(0);
        let savepoint = transaction.savepoint();
        subject.grant(group, &mut transaction, Mode::Exclusive);
        group.take_over(1);
        assert_lost(&group.run(transaction.prepare_async()));
        transaction.rollback_to(savepoint);
        group.replay(Route::OneWay);
        assert_eq!(group.run(transaction.commit_async()), Ok(()));
        assert_eq!(group[1].len(), 0);
    });
}

#[test]
fn no_call_succeeds_after_a_wound_whose_shard_has_left() {
    for call in CALLS {
        let group = with_two_logs();
        let mut younger = group.begin(9);
        younger.try_lock("a", Mode::Exclusive).unwrap();
        // The push of the wound is lost.
        group.route(Route::OneWay);
        let mut older = group[0].transaction(2, TTL).with_age(1);
        older.lock("a", Mode::Exclusive).wait().unwrap();
        group.commit(0);
        group.take_over(1);
        group.route(Route::Leader);
        group.run(younger.lock("z", Mode::Exclusive)).unwrap();
        let by = Some(2.into());
        assert_eq!(
            group.run(call.make(younger)),
            Err(TransactionError::Aborted { by })
        );
    }
}

#[test]
fn an_error_waits_for_a_commit_of_the_log() {
    for (call, is_cut_off) in CALLS
        .into_iter()
        .flat_map(|call| [(call, false), (call, true)])
    {
        for group in Group::of_each_routing() {
            let mut transaction = group.begin(1);
            transaction.try_lock(LONG_NAME, Mode::Exclusive).unwrap();
            group.commit(0);
            if is_cut_off {
                group.usurp(1);
            }
            group[0].revoke(LONG_NAME).unwrap();
            group.route(Route::Node(0));
            let mut answer = Task::pending(call.make(transaction));
            group.commit(0);
            if is_cut_off {
                group.catch_up(0);
                assert_eq!(answer.poll(), None);
                group.route(Route::Leader);
                assert_eq!(group.finish(&mut answer), Ok(()));
            } else {
                assert_lost(&group.finish(&mut answer));
            }
        }
    }
}

#[test]
fn a_leader_that_is_cut_off_does_not_call_a_session_over() {
    for group in Group::of_each_routing() {
        let session = group.client.session(1, TTL).unwrap();
        let _lease = group.run(session.acquire("a")).unwrap();
        group.usurp(1);
        group.pass(31, || _ = group.run(session.keep_alive_async()).unwrap());
        group.route(Route::Node(0));
        let mut heartbeat = Task::pending(session.keep_alive_async());
        group.catch_up(0);
        assert_eq!(heartbeat.poll(), None);
        group.route(Route::Leader);
        group.finish(&mut heartbeat).unwrap();
    }
}
