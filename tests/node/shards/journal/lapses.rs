//! A leader whose term has lapsed, and that may have a successor.

use tenure_test_support::setup::HOUR;

use super::*;

/// The first node's term ends after a second.
fn group() -> Group {
    let with_term = |routing, clock: &_| builder(routing, clock).with_term();
    let group = Group::without_leaders(Routing::Ranges, [vec![all()]], with_term);
    for (at, term) in [SECOND, HOUR, HOUR].into_iter().enumerate() {
        group[at].extend_term(group[at].now().saturating_add(term));
    }
    group.take_over(0);
    group
}

#[test]
fn guards_that_end_during_a_lapse_leave_their_locks_to_the_next_leader() {
    let group = group();
    let name = |number| format!("{LONG_NAME}/{number}");
    let [released, dropped] = [0, 1].map(|number| {
        group[0]
            .acquire(name(number), 1, TTL)
            .auto_renew(HOUR)
            .wait()
            .unwrap()
    });
    let plain = group[0].try_acquire(name(3), 1, HOUR).unwrap();
    let mut transaction = group[0].transaction(1, TTL).auto_renew(HOUR);
    transaction.try_lock(name(2), Mode::Exclusive).unwrap();
    group.commit(0);
    group.pass(2, || ());
    group.usurp(1);
    assert_eq!(released.release(), Err(tenure::ReleaseError::AuthorityLost));
    drop((dropped, plain));
    assert_eq!(transaction.commit(), Err(TransactionError::AuthorityLost));
    group.pass(400, || ());
    group.commit(1);
    group.catch_up(0);
    assert_eq!(group.lens(), [0, 4, 0]);
}

#[test]
fn renewals_by_token_keep_a_lease_through_a_lapse() {
    let group = group();
    let token = take(&group[0], LONG_NAME);
    group.pass(100, || {
        assert_eq!(
            group[0].renew(LONG_NAME, token, TTL),
            Err(tenure::RenewError::AuthorityLost)
        );
    });
    group[0].extend_term(group[0].now().saturating_add(HOUR));
    group[0].validate(LONG_NAME, token).unwrap();
}

#[test]
fn a_deposed_leader_does_not_call_the_locks_of_its_successor_over() {
    let group = group();
    let renewed = take(&group[0], "renewed");
    group.commit(0);
    group.usurp(1);
    group[1].renew("renewed", renewed, HOUR).unwrap();
    let (old, token) = (&group[0], take(&group[1], LONG_NAME));
    let remedies = [
        old.validate(LONG_NAME, token).unwrap_err().remedy(),
        old.renew(LONG_NAME, token, TTL).unwrap_err().remedy(),
        old.release(LONG_NAME, token).unwrap_err().remedy(),
    ];
    assert_eq!(remedies, [Remedy::Elsewhere; 3]);
    group.pass(40, || ());
    assert_eq!(
        old.validate("renewed", renewed),
        Err(tenure::ValidateError::AuthorityLost)
    );
}
