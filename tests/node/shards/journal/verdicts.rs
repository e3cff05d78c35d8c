//! No call by id says `Ok` after a loss or a wound, and a durable error is the true leader's.

use tenure::{Confirmation, Prevention, TransactionPart};

use super::remote::{NONE, groups, lock, part};
use super::*;

#[track_caller]
fn assert_lost(call: &Confirmation) {
    let is_lost = matches!(call.now(), Some(Err(TransactionError::Lost { .. })));
    assert!(is_lost, "{call:?}");
}

#[test]
fn a_loss_that_a_name_has_shown_fails_the_calls_without_names() {
    for (prepares, is_upgrade) in [(true, false), (true, true), (false, false), (false, true)] {
        for group in groups() {
            if is_upgrade {
                let shared = part(&group[0], 1).try_lock(LONG_NAME, Mode::Shared);
                shared.unwrap();
                group.commit(0);
            }
            let named = [(LONG_NAME, lock(&group[0], 1, 1).unwrap())];
            group.take_over(1, 2);
            let second = part(&group[1], 1);
            second.try_lock("a", Mode::Exclusive).unwrap();
            if prepares {
                assert_lost(&second.prepare(named));
                assert_lost(&second.keep_alive());
                assert_lost(&second.prepare(NONE));
            } else {
                assert_lost(&second.commit(named));
            }
            assert_lost(&second.commit(NONE));
            assert_lost(&second.within(&group.span).commit(NONE));
            assert_eq!(group[1].len(), 0);
        }
    }
}

#[test]
fn a_lost_range_that_a_prepare_has_named_fails_a_commit_without_names() {
    for group in groups() {
        let space = group[0].space("s");
        let token = part(&group[0], 1).try_lock_byte_range(&space, "a".."z", Mode::Shared);
        group.take_over(1, 2);
        assert_lost(&part(&group[1], 1).prepare([(space.byte_key("a".."z"), token.unwrap())]));
        assert_lost(&part(&group[1], 1).commit(NONE));
    }
}

#[test]
fn a_transaction_goes_on_once_it_has_rolled_back_the_step_of_a_lost_grant() {
    for group in groups() {
        let named = [(LONG_NAME, lock(&group[0], 1, 1).unwrap())];
        group.take_over(1, 2);
        assert_lost(&part(&group[1], 1).prepare(named));
        part(&group[1], 1).rollback(1..2).wait().unwrap();
        // A late copy.
        assert_lost(&part(&group[1], 1).prepare(named));
        assert_eq!(part(&group[1], 1).commit(NONE).now(), Some(Ok(())));
    }
}

#[test]
fn no_call_for_the_whole_node_succeeds_after_a_wound_whose_shard_has_left() {
    let net = Net::closed(Routing::Ranges, |locks| {
        locks.deadlock_prevention(Prevention::WoundWait)
    });
    let group = Group::on(net, Span::keys("", "m"));
    let right = Span::keys("m", "");
    group[0].open(&right, 1).unwrap();
    let younger = part(&group[0], 1).with_age(9);
    younger.try_lock("a", Mode::Exclusive).unwrap();
    let older = part(&group[0], 2).with_age(1);
    older.lock("a", Mode::Exclusive).wait().unwrap();
    group.commit(0);
    group.take_over(1, 2);

    younger.try_lock("z", Mode::Exclusive).unwrap();
    group.net.pass(100, || {
        assert!(younger.keep_alive().wait().is_err());
        assert_eq!(younger.within(&right).keep_alive().wait(), Ok(()));
    });
    assert!(younger.prepare(NONE).wait().is_err());
    assert!(younger.commit(NONE).wait().is_err());
}

#[test]
fn a_durable_error_waits_for_a_commit_of_the_log() {
    let calls: [fn(TransactionPart<'_>) -> Confirmation; 3] = [
        |part| part.commit(NONE),
        |part| part.prepare(NONE),
        |part| part.keep_alive(),
    ];
    for (is_cut_off, has_span) in [(true, true), (true, false), (false, true), (false, false)] {
        for (call, group) in calls
            .iter()
            .flat_map(|call| groups().map(move |own| (call, own)))
        {
            let token = lock(&group[0], 1, 1).unwrap();
            group.commit(0);
            if is_cut_off {
                group.journals[1].lead(&group.span, 2).unwrap();
            }
            group.net.pass(31, || drop(part(&group[1], 1).keep_alive()));
            let mut first = part(&group[0], 1);
            if has_span {
                first = first.within(&group.span);
            }
            let answer = call(first).durable();
            assert_eq!(answer.now(), None);
            group.commit(usize::from(is_cut_off));
            if is_cut_off {
                assert_eq!(
                    answer.now().unwrap().unwrap_err().remedy(),
                    Remedy::Elsewhere
                );
                group[1].validate(LONG_NAME, token).unwrap();
            } else {
                assert_lost(&answer);
            }
        }
    }
}
