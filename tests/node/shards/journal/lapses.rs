//! A leader whose term has lapsed, and that may have a successor.

use tenure_test_support::setup::HOUR;

use super::*;

/// The first node's term ends after a second.
fn group() -> Group {
    let net = Net::of(|clock| builder(Routing::Ranges, clock).with_term());
    for (at, term) in [SECOND, HOUR, HOUR].into_iter().enumerate() {
        net[at].extend_term(net[at].now().saturating_add(term));
    }
    Group::on(net, Span::keys("", ""))
}

#[test]
fn guards_that_end_during_a_lapse_free_their_locks_on_the_next_leader() {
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
    group.net.pass(2, || ());
    group.journals[1].lead(&group.span, 2).unwrap();
    assert_eq!(released.release(), Err(tenure::ReleaseError::AuthorityLost));
    drop((dropped, plain));
    assert_eq!(transaction.commit(), Err(TransactionError::AuthorityLost));
    group.net.pass(400, || ());
    assert_eq!(group.net.lens(), [0, 4, 0]);
    group.commit(1);
    assert_eq!(group.net.lens(), [0; 3]);
}

#[test]
fn renewals_by_token_keep_a_lease_through_a_lapse() {
    let group = group();
    let token = take(&group[0], LONG_NAME);
    group.net.pass(100, || {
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
    group.journals[1].lead(&group.span, 2).unwrap();
    group[1].renew("renewed", renewed, HOUR).unwrap();
    let (old, token) = (&group[0], take(&group[1], LONG_NAME));
    let part = old.transaction_by_id(HolderId::new(1, 1), TTL);
    let remedies = [
        old.validate(LONG_NAME, token).unwrap_err().remedy(),
        old.renew(LONG_NAME, token, TTL).unwrap_err().remedy(),
        old.release(LONG_NAME, token).unwrap_err().remedy(),
        part.prepare([(LONG_NAME, token)])
            .wait()
            .unwrap_err()
            .remedy(),
        part.commit([(LONG_NAME, token)])
            .wait()
            .unwrap_err()
            .remedy(),
    ];
    assert_eq!(remedies, [Remedy::Elsewhere; 5]);
    group.net.pass(40, || ());
    assert_eq!(
        old.validate("renewed", renewed),
        Err(tenure::ValidateError::AuthorityLost)
    );
}
