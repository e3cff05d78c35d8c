//! What the answers mean to a coordinator on another machine: an `Ok` holds, and a retry is
//! harmless.

use tenure::{Confirmation, Session, SessionError, TransactionPart};
use tenure_test_support::setup::promised;

use super::*;

pub(super) const NONE: [(&str, FencingToken); 0] = [];
pub(super) const ABORTED: Result<FencingToken, AcquireError> =
    Err(AcquireError::Aborted { by: None });

pub(super) fn part(node: &Node, owner: u64) -> TransactionPart<'_> {
    node.transaction_by_id(HolderId::new(owner, 1), TTL)
}

pub(super) fn session(node: &Node) -> Session<'_> {
    node.session_by_id(HolderId::new(1, 1), TTL).unwrap()
}

pub(super) fn lock(node: &Node, owner: u64, step: u64) -> Result<FencingToken, AcquireError> {
    let part = part(node, owner).at_step(step);
    part.try_lock(LONG_NAME, Mode::Exclusive)
}

/// Both routings in all formats. No node forwards.
pub(super) fn groups() -> impl Iterator<Item = Group> {
    let shards = [(HASHED, ALL.into()), (Routing::Ranges, Span::keys("", ""))];
    shards.into_iter().flat_map(|(routing, span)| {
        [1, 2, 3].map(|format| {
            let net = Net::closed(routing, |locks| locks);
            (0..3).for_each(|at| net[at].stop_forwarding());
            Group::in_format(format, net, span.clone())
        })
    })
}

/// Waits until a call of that leader is durable.
#[track_caller]
fn durably(group: &Group, leader: usize, call: Confirmation) {
    let call = call.durable();
    assert_eq!(call.now(), None, "it needs a delta");
    group.commit(leader);
    assert_eq!(call.now(), Some(Ok(())));
}

#[test]
fn a_follower_sends_each_call_of_a_transaction_elsewhere() {
    for group in groups() {
        let token = lock(&group[0], 1, 1).unwrap();
        group.commit(0);
        let whole = part(&group[1], 1);
        for part in [whole, whole.within(&group.span)] {
            let calls = [
                part.keep_alive(),
                part.rollback(2..3),
                part.prepare([(LONG_NAME, token)]),
                part.prepare(NONE),
            ];
            for call in calls {
                assert_eq!(call.wait().unwrap_err().remedy(), Remedy::Elsewhere);
            }
        }
        for end in [part(&group[1], 1).abort(), part(&group[2], 1).commit(NONE)] {
            assert_eq!(end.wait().unwrap_err().remedy(), Remedy::Elsewhere);
        }
        group[0].validate(LONG_NAME, token).unwrap();
    }
}

#[test]
fn the_leader_of_another_shard_sends_an_abort_for_a_span_elsewhere() {
    let net = Net::closed(BY_CALLER, |locks| locks);
    net[0].open(0, 1).unwrap();
    net[1].open(1, 1).unwrap();
    let key = net[0].shard(0).key("a");
    part(&net[0], 1).try_lock(key, Mode::Exclusive).unwrap();
    let (own, other) = (Span::from(0), Span::from(1));
    let misrouted = part(&net[1], 1).within(&own).abort().wait();
    assert_eq!(misrouted.unwrap_err().remedy(), Remedy::Elsewhere);
    assert_eq!(part(&net[1], 1).within(&other).abort().wait(), Ok(()));
    assert_eq!(net.lens(), [1, 0, 0]);
}

#[test]
fn a_follower_sends_each_call_of_a_session_elsewhere() {
    for group in groups() {
        let _ = session(&group[0]).try_acquire(LONG_NAME).unwrap().detach();
        group.commit(0);
        let remedies = [
            session(&group[1]).keep_alive().unwrap_err().remedy(),
            session(&group[1]).durable().wait().unwrap_err().remedy(),
            session(&group[1]).close().unwrap_err().remedy(),
        ];
        assert_eq!(remedies, [Remedy::Elsewhere; 3]);
    }
}

/// I1.
#[test]
fn a_heartbeat_does_not_open_a_session_again_that_has_expired() {
    for seconds in [31, 100, 1000] {
        for group in groups() {
            let _ = session(&group[0]).try_acquire(LONG_NAME).unwrap().detach();
            group.net.pass(seconds, || drop(group.commit(0)));
            let _rival = group[0].try_acquire(LONG_NAME, 2, TTL).unwrap();
            assert_eq!(session(&group[0]).keep_alive(), Err(SessionError::Over));
        }
    }
}

#[test]
fn a_late_request_is_refused_after_a_durable_end_and_a_crash() {
    type End = fn(TransactionPart<'_>) -> Confirmation;
    let ends: [End; 3] = [
        |part| part.abort(),
        |part| part.commit(NONE),
        |part| part.rollback(1..2),
    ];
    for (end, was_granted) in ends.into_iter().flat_map(|end| [(end, false), (end, true)]) {
        for group in groups() {
            if was_granted {
                lock(&group[0], 1, 1).unwrap();
            }
            durably(&group, 0, end(part(&group[0], 1).within(&group.span)));
            group.take_over(1, 2);
            group.net.pass(29, || ());
            assert_eq!(lock(&group[1], 1, 1), ABORTED);
        }
    }
}

#[test]
fn a_late_request_is_refused_after_a_durable_close_and_a_crash() {
    for group in groups() {
        let mut closed = Task::new(Box::pin(session(&group[0]).close_durably(&group.span)));
        assert_eq!(closed.poll(), None);
        group.commit(0);
        assert_eq!(closed.poll(), Some(Ok(())));
        group.take_over(1, 2);
        let late = session(&group[1]).try_acquire(LONG_NAME).map(drop);
        assert_eq!(late, Err(AcquireError::SessionOver));
    }
}

#[test]
fn a_durable_commit_is_not_undone_and_another_one_says_so() {
    for is_lost in [false, true] {
        for group in groups() {
            let renewed = part(&group[0], 1).auto_renew(100 * TTL);
            let named = [(
                LONG_NAME,
                renewed.try_lock(LONG_NAME, Mode::Exclusive).unwrap(),
            )];
            group.commit(0);
            let commit = part(&group[0], 1).commit(named);
            if is_lost {
                let commit = commit.durable();
                group.take_over(1, 2);
                assert_eq!(commit.wait().unwrap_err().remedy(), Remedy::Elsewhere);
                durably(&group, 1, part(&group[1], 1).commit(named));
            } else {
                durably(&group, 0, commit);
            }
            group.take_over(2, 3);
            assert!(group[2].is_empty());
            assert_eq!(part(&group[2], 1).commit(named).wait(), Ok(()));
        }
    }
}

/// I1.
#[test]
fn a_retried_release_of_a_further_hold_leaves_the_first() {
    for group in groups() {
        let token = lock(&group[0], 1, 1).unwrap();
        assert_eq!(
            [2, 2].map(|step| lock(&group[0], 1, step)),
            [Ok(token), Ok(token)]
        );
        for leader in 0..3 {
            if leader > 0 {
                group.take_over(leader, leader as u64 + 1);
            }
            part(&group[leader], 1).rollback(2..3).wait().unwrap();
            assert_eq!(lock(&group[leader], 1, 2), ABORTED);
            group.commit(leader);
            group[leader].validate(LONG_NAME, token).unwrap();
        }
        part(&group[2], 1).rollback(1..2).wait().unwrap();
        assert!(group[2].is_empty());
    }
}

/// I1.
#[test]
fn the_release_of_a_hold_that_a_failover_has_lost_leaves_the_first() {
    for group in groups() {
        let token = lock(&group[0], 1, 1).unwrap();
        group.commit(0);
        lock(&group[0], 1, 2).unwrap();
        group.take_over(1, 2);
        part(&group[1], 1).rollback(2..3).wait().unwrap();
        group[1].validate(LONG_NAME, token).unwrap();
    }
}

/// I9.
#[test]
fn a_lock_that_is_entered_and_left_all_the_time_does_not_grow() {
    let group = Group::new(HASHED, ALL);
    lock(&group[0], 1, 1).unwrap();
    for step in 2..5_000 {
        lock(&group[0], 1, step).unwrap();
        part(&group[0], 1).rollback(step..step + 1).wait().unwrap();
    }
    group.commit(0);
    assert!(group.journals[1].snapshot().unwrap().len() < 250);
}

/// I1, I2.
#[test]
fn a_lock_is_taken_over_ahead_of_waiters_and_only_once() {
    for group in groups() {
        let take_over = |at: usize, owner, token| {
            part(&group[at], owner).take_over(LONG_NAME, Mode::Exclusive, token)
        };
        let first = lock(&group[0], 1, 0).unwrap();
        let mut waiter = Task::pending(group[0].acquire(LONG_NAME, 9, TTL));
        let second = take_over(0, 2, first).unwrap();
        assert!(second > first && waiter.poll().is_none());
        assert_eq!(
            take_over(0, 4, first),
            Err(AcquireError::Lapsed { token: first })
        );
        drop(waiter);
        group.commit(0);
        group.take_over(1, 2);
        assert_eq!(take_over(1, 2, first), Ok(second));
        let third = take_over(1, 3, second).unwrap();
        assert!(take_over(1, 2, first).is_err());
        for former in [1, 2] {
            assert!(part(&group[1], former).keep_alive().wait().is_err());
            part(&group[1], former).abort().wait().unwrap();
        }
        assert_eq!(group[1].validate(LONG_NAME, third).unwrap().owner.0, 3);
    }
}

#[test]
fn a_lease_is_taken_over_only_in_a_mode_that_it_covers_and_beside_its_sharers() {
    let group = Group::new(HASHED, ALL);
    let share = |owner| group[0].acquire("a", owner, TTL).shared().wait().unwrap();
    let (former, other) = (share(1), share(2));
    let token = former.token();
    let stronger = part(&group[0], 3).take_over("a", Mode::Exclusive, token);
    assert_eq!(stronger, Err(AcquireError::Lapsed { token }));
    part(&group[0], 3)
        .take_over("a", Mode::Shared, token)
        .unwrap();
    assert!(!former.is_live() && other.is_live());
    let second = part(&group[0], 3)
        .at_step(1)
        .take_over("a", Mode::Shared, other.token());
    assert!(matches!(second, Err(AcquireError::Held { .. })));
    drop(former);
    assert_eq!(group[0].holders("a").unwrap().len(), 2);
}

/// I1.
#[test]
fn the_end_of_a_taker_leaves_the_lock_if_a_failover_has_lost_the_transfer() {
    for group in groups() {
        let first = lock(&group[0], 1, 0).unwrap();
        group.commit(0);
        let taker = part(&group[0], 2).take_over(LONG_NAME, Mode::Exclusive, first);
        group.take_over(1, 2);
        let commit = part(&group[1], 2).commit([(LONG_NAME, taker.unwrap())]);
        assert!(matches!(commit.wait(), Err(TransactionError::Lost { .. })));
        assert_eq!(part(&group[1], 1).keep_alive().wait(), Ok(()));
        assert_eq!(group[1].validate(LONG_NAME, first).unwrap().owner.0, 1);
    }
}

/// The coordinator has never got the first token, and the former leader forwards its calls for it.
#[test]
fn a_lost_grant_is_no_loss_once_its_request_is_settled_on_the_next_leader() {
    for rolls_back in [false, true] {
        for group in Group::of_each_routing() {
            lock(&group[0], 1, 1).unwrap();
            group.journals[0].resign();
            group.take_over(1, 2);
            let named = [(LONG_NAME, lock(&group[1], 1, 1).unwrap())];
            if rolls_back {
                part(&group[1], 1).rollback(1..2).wait().unwrap();
                assert_eq!(part(&group[0], 1).keep_alive().wait(), Ok(()));
            } else {
                part(&group[1], 1).commit(named).wait().unwrap();
            }
            assert_eq!(part(&group[0], 1).commit(NONE).wait(), Ok(()));
        }
    }
}

/// The former leader forwards, or leads again.
#[test]
fn a_request_that_is_retried_after_its_grant_was_lost_is_no_loss() {
    for (next, is_cut) in [(0, false), (0, true), (1, false), (1, true)] {
        for group in Group::of_each_routing() {
            lock(&group[0], 1, 1).unwrap();
            assert!(!is_cut || group.journals[0].cut().is_some());
            group.journals[0].resign();
            group.take_over(next, 2);
            let named = [(LONG_NAME, lock(&group[next], 1, 1).unwrap())];
            for at in [0, next] {
                assert_eq!(part(&group[at], 1).keep_alive().wait(), Ok(()));
            }
            assert_eq!(part(&group[0], 1).commit(named).wait(), Ok(()));
            assert_eq!(group.net.lens(), [0; 3]);
        }
    }
}

/// I3.
#[test]
fn a_prepare_says_until_when_its_locks_outlast_a_failover() {
    for group in groups() {
        let named = [(LONG_NAME, lock(&group[0], 1, 1).unwrap())];
        group.commit(0);
        group.net.pass(26, || ());
        part(&group[0], 1).keep_alive().wait().unwrap();
        group.take_over(1, 2);
        let mut prepared = Task::new(part(&group[1], 1).prepare(named).safe_until());
        group.commit(1);
        let until = prepared.poll().unwrap().unwrap().unwrap();
        assert_eq!(until.saturating_duration_since(group[1].now()), TTL);
        group.take_over(2, 3);
        group.net.pass(29, || ());
        assert!(lock(&group[2], 2, 1).is_err());
    }
}

/// I1.
#[test]
fn an_upgrade_that_names_its_token_fails_if_a_failover_has_lost_the_lock() {
    for group in groups() {
        let token = part(&group[0], 1).try_lock("a", Mode::Shared).unwrap();
        group.take_over(1, 2);
        drop(group[1].try_acquire("a", 2, TTL).unwrap());
        let upgrade = part(&group[1], 1).at_step(1).lock("a", Mode::Exclusive);
        let upgraded = upgrade.upgrading(token).wait();
        assert_eq!(upgraded, Err(AcquireError::Lapsed { token }));
    }
}

#[test]
fn a_prepare_finds_the_loss_of_a_lock_that_it_does_not_name() {
    for group in groups() {
        let token = lock(&group[0], 1, 1).unwrap();
        let other = part(&group[0], 1).try_lock("a", Mode::Shared).unwrap();
        group[0].revoke(LONG_NAME).unwrap();
        group.commit(0);
        group.take_over(1, 2);
        let key = group[1].key(LONG_NAME);
        let prepared = part(&group[1], 1).prepare([("a", other)]).wait();
        assert_eq!(prepared, Err(TransactionError::Lost { key, token }));
    }
}

#[test]
fn a_loss_goes_to_its_own_half_of_a_split() {
    let (left, right) = (Span::keys("", "m"), Span::keys("m", ""));
    for by_snapshot in [false, true] {
        let group = Group::new(Routing::Ranges, Span::keys("", ""));
        lock(&group[0], 1, 1).unwrap();
        part(&group[0], 1).try_lock("z", Mode::Shared).unwrap();
        group.commit(0);
        group[0].revoke(LONG_NAME).unwrap();
        group.commit(0);
        if by_snapshot {
            let snapshot = group.journals[0].snapshot().unwrap();
            group.journals[1].install(&snapshot).unwrap();
        }
        group.journals[0].resign();
        for half in [&left, &right] {
            group.journals[1].lead(half, 2).unwrap();
        }
        let beat = |half| part(&group[1], 1).within(half).keep_alive().wait();
        assert!(matches!(beat(&left), Err(TransactionError::Lost { .. })));
        assert_eq!(beat(&right), Ok(()));
    }
}

#[test]
fn a_revocation_of_a_lock_by_id_is_durable_however_many_others_are_lost() {
    let group = Group::new(Routing::Ranges, Span::keys("", ""));
    let token = lock(&group[0], 1, 1).unwrap();
    group.commit(0);
    group[0].release(LONG_NAME, token).unwrap();
    lose_many(&group[0]);
    group.commit(0);
    assert_eq!(group.counts(), [0; 3]);
}

fn lose_many(node: &Node) {
    for name in (0..20_000).map(|row| format!("{LONG_NAME}/{row}")) {
        take(node, &name);
        node.revoke(&name).unwrap();
    }
}

#[test]
fn an_abort_moves_with_its_shard_however_many_other_leases_are_lost() {
    let all = Span::keys("", "");
    let net = Net::new(Routing::Ranges, &all);
    lock(&net[0], 1, 1).unwrap();
    part(&net[0], 1).abort().wait().unwrap();
    lose_many(&net[0]);
    net.hand_over(&all, 0, 1);
    assert_eq!(lock(&net[1], 1, 1), ABORTED);
}

#[test]
fn a_rollback_that_reaches_only_the_new_node_is_no_loss_on_the_old_one() {
    for (net, shard) in nets() {
        let kept = part(&net[0], 1).try_lock("a", Mode::Shared).unwrap();
        lock(&net[0], 1, 1).unwrap();
        net.hand_over(&shard, 0, 1);
        part(&net[1], 1).rollback(1..2).wait().unwrap();
        assert_eq!(part(&net[0], 1).keep_alive().wait(), Ok(()));
        assert_eq!(part(&net[0], 1).prepare([("a", kept)]).wait(), Ok(()));
        assert_eq!(part(&net[0], 1).commit([("a", kept)]).wait(), Ok(()));
    }
}

#[test]
fn a_log_keeps_its_format_until_it_is_raised() {
    let group = Group::in_format(1, Net::closed(HASHED, |locks| locks), ALL.into());
    let formats = || group.journals.each_ref().map(Journal::format);
    lock(&group[0], 1, 1).unwrap();
    part(&group[0], 2)
        .within(&group.span)
        .abort()
        .wait()
        .unwrap();
    group.commit(0);
    group.take_over(1, 2);
    assert_eq!(formats(), [1; 3]);
    group.journals[1].set_format(2).unwrap();
    part(&group[1], 1).keep_alive().wait().unwrap();
    group.commit(1);
    group.journals[2].set_format(1).unwrap();
    assert_eq!(formats(), [2; 3]);
    group.take_over(2, 3);
    assert_eq!(group[2].len(), 1);
    assert_eq!(part(&group[2], 2).try_lock("a", Mode::Shared), ABORTED);
    let unknown = group.journals[0].set_format(4);
    assert!(matches!(unknown, Err(ShardError::Format { found: 4, .. })));
}

#[test]
fn a_token_is_lost_if_only_a_hold_that_a_failover_has_lost_was_to_keep_it() {
    for is_retried in [false, true] {
        for group in groups() {
            let token = lock(&group[0], 1, 1).unwrap();
            group.commit(0);
            assert_eq!(lock(&group[0], 1, 2), Ok(token));
            group.take_over(1, 2);
            durably(&group, 1, part(&group[1], 1).rollback(1..2));
            drop(group[1].try_acquire(LONG_NAME, 2, TTL).unwrap());
            if is_retried {
                lock(&group[1], 1, 2).unwrap();
            }
            let (part, named) = (part(&group[1], 1), [(LONG_NAME, token)]);
            let key = group[1].key(LONG_NAME);
            for call in [part.prepare(named), part.commit(named)] {
                assert_eq!(call.now(), Some(Err(TransactionError::Lost { key, token })));
            }
        }
    }
}

#[test]
fn a_holder_does_not_grow_with_the_locks_that_it_has_rolled_back() {
    for group in groups() {
        let mut sizes = vec![];
        for step in 1..100 {
            lock(&group[0], 1, step).unwrap();
            group.commit(0);
            durably(&group, 0, part(&group[0], 1).rollback(step..step + 1));
            sizes.push(group.journals[1].snapshot().unwrap().len());
        }
        assert!(sizes[98] < sizes[0] + 8, "{sizes:?}");
    }
}

#[test]
fn the_next_leader_knows_for_a_ttl_that_a_lock_has_expired() {
    for seconds in [31, 35, 58] {
        for group in groups() {
            let token = lock(&group[0], 1, 1).unwrap();
            group.net.pass(seconds, || _ = group.commit(0));
            group.take_over(1, 2);
            assert_eq!(lock(&group[1], 1, 2), Err(AcquireError::Lapsed { token }));
        }
    }
}

#[test]
fn a_follower_sends_an_abort_elsewhere_after_it_has_refused_a_commit() {
    for group in groups() {
        lock(&group[0], 1, 1).unwrap();
        group.commit(0);
        for call in [part(&group[1], 1).commit(NONE), part(&group[1], 1).abort()] {
            assert_eq!(call.wait().unwrap_err().remedy(), Remedy::Elsewhere);
        }
    }
}

#[test]
fn the_heartbeat_of_a_session_without_a_lease_becomes_durable() {
    for group in groups() {
        drop(session(&group[0]).try_acquire(LONG_NAME).unwrap());
        group.net.pass(20, || _ = group.commit(0));
        session(&group[0]).keep_alive().unwrap();
        let deadline = promised(&group[0], TTL);
        let durable = session(&group[0]).durable();
        assert_eq!(durable.now(), None);
        group.commit(0);
        assert_eq!(durable.now(), Some(Ok(deadline)));

        assert!(!session(&group[2]).is_live(), "a follower does not know");
        group.take_over(1, 2);
        group.net.pass(25, || ());
        assert!(session(&group[1]).is_live());
    }
}

/// From a few records and grants in a shard, which are kept in lists, to more than a delta takes.
#[test]
fn any_number_of_transactions_in_a_shard_keep_their_own_locks_through_a_failover() {
    for count in [1, 8, 9, 64, 65, 3_000] {
        for group in groups() {
            let name = |owner: u64| format!("{LONG_NAME}/{owner}");
            let take = |owner, row| part(&group[0], owner).try_lock(name(row), Mode::Exclusive);
            let mut held: Vec<_> = (0..count)
                .map(|row| (row, row, take(row, row).unwrap()))
                .collect();
            group.commit(0);
            // A third commits. In the same delta, the keys of another third pass on.
            for (owner, row, token) in held.iter_mut().filter(|held| held.1 % 3 > 0) {
                let commit = part(&group[0], *owner).commit([(name(*row), *token)]);
                assert_eq!(commit.wait(), Ok(()));
                if *row % 3 == 2 {
                    *owner += count;
                    *token = take(*owner, *row).unwrap();
                }
            }
            group.commit(0);
            assert_eq!(group.counts(), [group[0].len(); 3]);

            group.take_over(1, 2);
            for (owner, row, token) in held {
                assert_eq!(group[1].validate(name(row), token).is_ok(), row % 3 != 1);
                let commit = part(&group[1], owner).commit([(name(row), token)]);
                assert_eq!(commit.wait(), Ok(()));
            }
            group.commit(1);
            assert_eq!(group.counts(), [0; 3]);
        }
    }
}

#[test]
fn a_step_of_any_size_reaches_the_next_leader() {
    let group = Group::new(HASHED, ALL);
    let steps = (2..u64::BITS).flat_map(|bit| [(1 << bit) - 1, 1 << bit]);
    for step in steps.clone() {
        let part = part(&group[0], 1).at_step(step);
        part.try_lock(step, Mode::Exclusive).unwrap();
    }
    group.commit(0);
    group.take_over(1, 2);
    for step in steps {
        assert!(group[1].holder(step).unwrap().is_some());
        part(&group[1], 1).rollback(step..step + 1).wait().unwrap();
        assert_eq!(group[1].holder(step), Ok(None));
    }
}

#[test]
fn a_lock_that_a_guard_gives_up_just_before_its_detach_is_no_loss() {
    for group in groups() {
        let mut guard = group[0].transaction(1, TTL).with_age(1);
        guard.try_lock("given up", Mode::Exclusive).unwrap();
        let token = guard.try_lock(LONG_NAME, Mode::Exclusive).unwrap();
        group.commit(0);
        assert_eq!(guard.unlock("given up"), Ok(true));
        let id = guard.detach();
        group.commit(0);
        group.take_over(1, 2);
        let part = group[1].transaction_by_id(id, TTL);
        assert_eq!(part.commit([(LONG_NAME, token)]).wait(), Ok(()));
    }
}

#[test]
fn a_session_is_known_where_its_request_began_before_the_lead() {
    for group in groups() {
        let request = session(&group[1]).acquire(LONG_NAME);
        group.take_over(1, 2);
        let _lease = request.wait().unwrap();
        assert!(session(&group[1]).within(&group.span).keep_alive().is_ok());
    }
}

#[test]
fn a_forwarded_prepare_succeeds_after_a_takeover_between_two_ticks() {
    for group in Group::of_each_routing() {
        let mut guard = group[0].transaction(1, TTL).with_age(1);
        guard.try_lock(LONG_NAME, Mode::Exclusive).unwrap();
        guard
            .try_lock_byte_range(&group[0].space("s"), "a".."z", Mode::Shared)
            .unwrap();
        let delta = group.journals[0].cut().unwrap();
        group.net.clock.advance(Duration::from_micros(300));
        group.apply(&delta);
        group.take_over(1, 2);
        assert!(guard.prepare().is_err(), "it needs a delta");
        group.commit(1);
        assert_eq!(guard.prepare(), Ok(()));
    }
}

#[test]
fn a_range_that_is_resumed_just_before_a_hand_over_leaves_its_former_transaction() {
    for group in groups() {
        let space = group[0].space("s");
        let token = part(&group[0], 1).try_lock_byte_range(&space, "a".."z", Mode::Exclusive);
        let (key, token) = (space.byte_key("a".."z"), token.unwrap());
        group.commit(0);
        let mut guard = group[0].transaction(1, TTL).with_age(1);
        guard.resume([(key, token)]).unwrap();
        drop(group.journals[0].hand_over(&group.span).unwrap());
        group.commit(0);
        group.take_over(1, 2);
        assert_eq!(part(&group[1], 1).abort().wait(), Ok(()));
        assert!(group[1].validate(key, token).is_ok(), "I1");
    }
}

#[test]
fn a_deposed_leader_leaves_a_forwarded_call_for_a_later_lock_to_its_successors() {
    for group in Group::of_each_routing() {
        // The first node hears of neither.
        for (leader, epoch) in [(1, 2), (2, 3)] {
            group.journals[leader].lead(&group.span, epoch).unwrap();
            lock(&group[leader], 1, 1).unwrap();
            while let Some(delta) = group.journals[leader].cut() {
                for journal in &group.journals[1..] {
                    journal.apply(&delta).unwrap();
                }
            }
        }
        assert_eq!(part(&group[1], 1).keep_alive().now(), Some(Ok(())));
    }
}
