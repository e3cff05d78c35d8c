//! Calls by id that name a span, on a node with several shards.

use tenure::{Prevention, SessionError};

use super::remote::{ABORTED, NONE, groups, lock, part, session};
use super::*;

fn halves() -> [Span; 2] {
    [Span::keys("", "m"), Span::keys("m", "")]
}

/// The first node has both halves, and does not forward.
fn with_halves() -> Net {
    let net = Net::closed(Routing::Ranges, |locks| locks);
    (0..3).for_each(|at| net[at].stop_forwarding());
    for half in halves() {
        net[0].open(half, 1).unwrap();
    }
    net
}

#[test]
fn both_halves_of_a_split_remember_a_rollback() {
    let [left, right] = halves();
    for is_split_by_leader in [false, true] {
        for group in groups().filter(|group| group.span.as_keys().is_some()) {
            lock(&group[0], 1, 1).unwrap();
            part(&group[0], 1).rollback(2..3).wait().unwrap();
            group.commit(0);
            if is_split_by_leader {
                group[0].split(&left, &right, 2).unwrap();
                group.net.hand_over(&right, 0, 1);
            } else {
                group.journals[1].lead(&right, 2).unwrap();
            }
            let late = part(&group[1], 1).at_step(2).try_lock("z", Mode::Shared);
            assert_eq!(late, ABORTED);
        }
    }
}

#[test]
fn the_pieces_of_a_range_are_committed_one_by_one_as_they_arrive() {
    let net = Net::new(Routing::Ranges, Span::keys("", ""));
    (0..3).for_each(|at| net[at].stop_forwarding());
    let token = part(&net[0], 1).try_lock_byte_range(&net[0].space("s"), "a".."z", Mode::Exclusive);
    let named = [(net[1].space("s").byte_key("a".."z"), token.unwrap())];
    let pieces = [("", "h"), ("h", "p"), ("p", "")].map(|(start, end)| Span::keys(start, end));
    net[0].split(Span::keys("", "p"), &pieces[2], 2).unwrap();
    net[0].split(&pieces[0], &pieces[1], 3).unwrap();
    let commit = |at: usize| part(&net[1], 1).within(&pieces[at]).commit(named).wait();

    net.hand_over(&pieces[2], 0, 1);
    assert_eq!(commit(2), Ok(()));
    net.hand_over(&pieces[0], 0, 1);
    net.hand_over(&pieces[1], 0, 1);
    assert_eq!([0, 1, 1, 0, 2].map(commit), [Ok(()); 5]);
    assert_eq!(net.lens(), [0; 3]);
}

#[test]
fn a_session_has_a_record_in_each_shard_that_it_asks_after_a_merge_and_a_split() {
    let net = Net::closed(Routing::Ranges, |locks| locks);
    let (narrow, wide) = (Span::keys("", "f"), Span::keys("f", ""));
    net[0].open(&narrow, 1).unwrap();
    net[0].open(&wide, 1).unwrap();
    let _ = session(&net[0]).try_acquire("a").unwrap().detach();
    let [left, right] = halves();
    net[0].merge(&narrow, &wide, 2).unwrap();
    net[0].split(&left, &right, 3).unwrap();
    let _ = session(&net[0]).try_acquire("z").unwrap().detach();
    net.hand_over(&left, 0, 1);
    assert!(session(&net[0]).within(&right).keep_alive().is_ok());
}

#[test]
fn a_commit_that_has_failed_fails_again_and_lets_the_rest_be_aborted() {
    let (net, [left, right]) = (with_halves(), halves());
    for key in ["a", "z"] {
        part(&net[0], 1).try_lock(key, Mode::Exclusive).unwrap();
    }
    net[0].revoke("a").unwrap();
    for _ in 0..2 {
        let commit = part(&net[0], 1).within(&left).commit(NONE).wait();
        assert!(matches!(commit, Err(TransactionError::Lost { .. })));
    }
    assert_eq!(part(&net[0], 1).within(&right).abort().wait(), Ok(()));
    assert_eq!(net.lens(), [0; 3]);
}

#[test]
fn a_commit_on_the_wrong_node_does_not_refuse_a_later_abort() {
    let (net, [left, _]) = (with_halves(), halves());
    lock(&net[0], 1, 1).unwrap();
    assert!(part(&net[1], 1).commit(NONE).wait().is_err());
    net.hand_over(&left, 0, 1);
    assert_eq!(part(&net[1], 1).within(&left).abort().wait(), Ok(()));
    assert_eq!(net.lens(), [0; 3]);
}

#[test]
fn a_lock_that_is_named_outside_of_the_span_is_not_called_lost() {
    let (net, [left, _]) = (with_halves(), halves());
    let (part, space) = (part(&net[0], 1), net[0].space("s"));
    let range = part.try_lock_byte_range(&space, "n".."z", Mode::Shared);
    let key = part.try_lock("z", Mode::Shared);
    for named in [
        (space.byte_key("n".."z"), range.unwrap()),
        (net[0].key("z"), key.unwrap()),
    ] {
        let commit = part.within(&left).commit([named]).wait();
        assert!(matches!(commit, Err(TransactionError::Moved { .. })));
    }
    assert_eq!(net.lens(), [2, 0, 0]);
}

#[test]
fn a_prepare_finds_a_wound_that_has_arrived_after_that_of_another_shard() {
    let net = Net::closed(Routing::Ranges, |locks| {
        locks.deadlock_prevention(Prevention::WoundWait)
    });
    let [left, right] = halves();
    for (at, half, key) in [(0, &left, "a"), (1, &right, "z")] {
        net[at].stop_forwarding();
        net[at].open(half, 1).unwrap();
        let young = part(&net[at], 2).with_age(20);
        young.try_lock(key, Mode::Exclusive).unwrap();
    }
    let prepare = |half| part(&net[0], 2).within(half).prepare(NONE).wait();
    assert_eq!(prepare(&left), Ok(()));
    let old = part(&net[1], 1).with_age(10);
    old.lock("z", Mode::Exclusive).wait().unwrap();
    net.hand_over(&right, 1, 0);
    let by = Some(1.into());
    assert_eq!(prepare(&right), Err(TransactionError::Aborted { by }));
    assert_eq!(prepare(&left), Ok(()));
}

#[test]
fn an_end_takes_the_nearest_ttl_that_is_in_range() {
    for group in groups() {
        for (owner, ttl) in [(1, Duration::MAX), (2, Duration::ZERO)] {
            let part = group[0].transaction_by_id(HolderId::new(owner, 1), ttl);
            assert_eq!(part.within(&group.span).rollback(1..2).wait(), Ok(()));
        }
        group.commit(0);
        group.take_over(1, 2);
        assert_eq!(lock(&group[1], 1, 1), ABORTED);
    }
}

#[test]
fn a_delta_repeats_no_steps_and_no_rollbacks() {
    let group = Group::new(HASHED, ALL);
    let mut sizes = vec![];
    for step in (1..600).step_by(2) {
        lock(&group[0], 1, step).unwrap();
        let undo = part(&group[0], 1).rollback(step + 1..step + 2);
        assert_eq!(undo.wait(), Ok(()));
        sizes.push(group.commit(0).concat().len());
    }
    assert!(sizes[299] < sizes[1] + 20, "{sizes:?}");

    group.take_over(1, 2);
    assert_eq!(
        [2, 300, 600].map(|step| lock(&group[1], 1, step)),
        [ABORTED; 3]
    );
    for (steps, left) in [(0..299, 1), (300..601, 1), (299..300, 0)] {
        assert_eq!(part(&group[1], 1).rollback(steps).wait(), Ok(()));
        assert_eq!(group[1].len(), left);
    }
}

#[test]
fn a_prepare_keeps_its_locks_if_the_shard_splits_during_its_wait() {
    let [left, right] = halves();
    for is_revoked in [false, true] {
        for group in groups().filter(|group| group.span.as_keys().is_some()) {
            let (part, space) = (part(&group[0], 1), group[0].space("s"));
            part.try_lock("a", Mode::Exclusive).unwrap();
            part.try_lock("z", Mode::Exclusive).unwrap();
            for range in ["b".."c", "d".."x"] {
                part.try_lock_byte_range(&space, range, Mode::Shared)
                    .unwrap();
            }
            let prepare = part.prepare(NONE);
            group[0].split(&left, &right, 2).unwrap();
            if is_revoked {
                group[0].revoke("z").unwrap();
            }
            group.commit(0);
            let remedy = prepare.wait().err().map(|error| error.remedy());
            assert_eq!(remedy, is_revoked.then_some(Remedy::Over));
        }
    }
}

#[test]
fn a_merge_keeps_the_later_of_two_aborts() {
    let (net, [left, right]) = (with_halves(), halves());
    part(&net[0], 1).within(&left).abort().wait().unwrap();
    net.pass(25, || ());
    part(&net[0], 1).within(&right).abort().wait().unwrap();
    net[0].merge(&left, &right, 2).unwrap();
    net.pass(25, || ());
    assert_eq!(part(&net[0], 1).try_lock("z", Mode::Shared), ABORTED);
}

#[test]
fn a_commit_in_one_shard_and_an_abort_in_another_keep_their_answers() {
    let (net, [left, right]) = (with_halves(), halves());
    let here = part(&net[0], 1);
    let token = here.try_lock("a", Mode::Exclusive).unwrap();
    for _ in 0..2 {
        assert_eq!(here.within(&left).commit([("a", token)]).wait(), Ok(()));
        assert_eq!(here.within(&right).abort().wait(), Ok(()));
    }
    net.hand_over(&right, 0, 1);
    assert_eq!(part(&net[1], 1).try_lock("z", Mode::Shared), ABORTED);
}

#[test]
fn a_session_stays_over_in_a_shard_that_meets_one_where_it_lives() {
    for (from, to) in [(0, 1), (1, 0)] {
        let (net, halves) = (with_halves(), halves());
        net.hand_over(&halves[1], 0, 1);
        let _ = session(&net[0]).try_acquire("a").unwrap().detach();
        let token = session(&net[1]).try_acquire("z").unwrap().detach();
        net.pass(40, || _ = session(&net[1]).keep_alive().unwrap());
        net.hand_over(&halves[from], from, to);

        let heartbeats = halves.map(|half| session(&net[to]).within(half).keep_alive().map(drop));
        assert_eq!(heartbeats, [Err(SessionError::Over), Ok(())]);
        net[to].validate("z", token).unwrap();
    }
}

#[test]
fn each_close_of_a_session_is_remembered_for_a_ttl() {
    let (net, halves) = (with_halves(), halves());
    for half in halves.iter().chain(&halves) {
        assert_eq!(session(&net[0]).within(half).close(), Ok(()));
        net.pass(25, || ());
        let late = session(&net[0]).try_acquire("z");
        assert_eq!(late.unwrap_err(), AcquireError::SessionOver);
    }
}

#[test]
fn each_half_of_a_split_in_the_log_knows_a_session() {
    let [_, right] = halves();
    for group in groups().filter(|group| group.span.as_keys().is_some()) {
        let _ = session(&group[0]).try_acquire("a").unwrap().detach();
        drop(session(&group[0]).try_acquire("z").unwrap());
        group.commit(0);
        group.journals[1].lead(&right, 2).unwrap();
        assert!(session(&group[1]).within(&right).keep_alive().is_ok());
    }
}

#[test]
fn a_guard_commits_a_range_whose_outer_pieces_are_on_its_own_node() {
    let net = Net::new(Routing::Ranges, Span::keys("", ""));
    let mut guard = net[0].transaction(1, TTL);
    guard
        .try_lock_byte_range(&net[0].space("s"), "a".."z", Mode::Shared)
        .unwrap();
    let pieces = [("", "h"), ("h", "p"), ("p", "")].map(|(start, end)| Span::keys(start, end));
    net[0].split(Span::keys("", "p"), &pieces[2], 2).unwrap();
    net[0].split(&pieces[0], &pieces[1], 3).unwrap();
    net.hand_over(&pieces[1], 0, 1);
    assert_eq!(guard.commit(), Ok(()));
    assert_eq!(net.lens(), [0; 3]);
}
