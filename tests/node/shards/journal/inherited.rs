//! A rollback that arrives late, after a failover has lost a further request for its lock (I1).

use super::remote::{NONE, groups, lock, part};
use super::*;

type Named = [(&'static str, FencingToken); 1];

/// Step 1 is durable. Step 2 has got the same token, and the second node leads without it.
fn lose_second_step(group: &Group) -> Named {
    let token = lock(&group[0], 1, 1).unwrap();
    group.commit(0);
    assert_eq!(lock(&group[0], 1, 2), Ok(token));
    group.take_over(1, 2);
    [(LONG_NAME, token)]
}

fn prepare(group: &Group, leader: usize, named: Named) -> Result<(), TransactionError> {
    let prepared = part(&group[leader], 1).prepare(named);
    group.commit(leader);
    prepared.now().unwrap()
}

fn roll_back(node: &Node, step: u64) {
    assert_eq!(part(node, 1).rollback(step..step + 1).now(), Some(Ok(())));
}

fn share(node: &Node, step: u64) -> FencingToken {
    let part = part(node, 1).at_step(step);
    part.try_lock(LONG_NAME, Mode::Shared).unwrap()
}

fn mode(node: &Node) -> Option<Mode> {
    Some(node.holder(LONG_NAME).unwrap()?.mode)
}

#[test]
fn a_late_rollback_leaves_a_prepared_lock_on_each_later_leader() {
    for first in 1..4 {
        for group in groups() {
            let named = lose_second_step(&group);
            prepare(&group, 1, named).unwrap();
            for (turn, leader) in [(1, 1), (2, 2), (3, 0)] {
                if turn > 1 {
                    group.take_over(leader, turn + 1);
                }
                if turn >= first {
                    roll_back(&group[leader], 1);
                }
                group.commit(leader);
                assert_eq!(mode(&group[leader]), Some(Mode::Exclusive));
            }
            assert_eq!(part(&group[0], 1).commit(named).now(), Some(Ok(())));
            assert_eq!(group.net.lens(), [0; 3]);
        }
    }
}

#[test]
fn a_prepare_without_names_keeps_its_keys_and_ranges_from_a_late_rollback() {
    for group in groups() {
        let first = part(&group[0], 1).at_step(1);
        let range = first.try_lock_byte_range(&group[0].space("s"), "a".."z", Mode::Exclusive);
        range.unwrap();
        lose_second_step(&group);
        let prepared = part(&group[1], 1).within(&group.span).prepare(NONE);
        group.commit(1);
        assert_eq!(prepared.now(), Some(Ok(())));
        roll_back(&group[1], 1);
        assert_eq!(group[1].len(), 2);
        part(&group[1], 1).abort().wait().unwrap();
        assert_eq!(group[1].len(), 0);
    }
}

#[test]
fn a_late_rollback_leaves_a_prepared_lock_that_has_moved_out_of_its_journal() {
    for group in groups() {
        let named = lose_second_step(&group);
        group.net.hand_over(&group.span, 1, 2);
        assert_eq!(part(&group[2], 1).prepare(named).now(), Some(Ok(())));
        roll_back(&group[2], 1);
        assert_eq!(mode(&group[2]), Some(Mode::Exclusive));
    }
}

#[test]
fn a_forwarded_prepare_is_answered_when_no_failover_lets_a_rollback_free_its_lock() {
    for group in Group::of_each_routing() {
        let other = part(&group[0], 1).try_lock("a", Mode::Shared).unwrap();
        let named = lose_second_step(&group);
        // The log has the phase and the deadlines already.
        prepare(&group, 1, [("a", other)]).unwrap();
        let prepared = part(&group[0], 1).prepare(named);
        assert_eq!(prepared.now(), None);
        group.commit(1);
        group.net.replay();
        assert_eq!(prepared.now(), Some(Ok(())));
        group.take_over(2, 3);
        roll_back(&group[2], 1);
        assert_eq!(mode(&group[2]), Some(Mode::Exclusive));
    }
}

#[test]
fn the_late_rollback_of_an_upgrade_leaves_the_prepared_mode() {
    for group in groups() {
        share(&group[0], 0);
        let named = lose_second_step(&group);
        prepare(&group, 1, named).unwrap();
        roll_back(&group[1], 1);
        assert_eq!(mode(&group[1]), Some(Mode::Exclusive));
    }
}

#[test]
fn a_prepare_fails_if_a_rollback_has_taken_the_mode_of_a_lost_request() {
    for (is_upgrade, leader) in [(true, 1), (true, 2), (false, 1), (false, 2)] {
        for group in groups() {
            if is_upgrade {
                share(&group[0], 0);
            }
            let named = lose_second_step(&group);
            share(&group[1], 3);
            roll_back(&group[1], 1);
            group.commit(1);
            if leader == 2 {
                group.take_over(2, 3);
            }
            let prepared = prepare(&group, leader, named);
            assert!(matches!(prepared, Err(TransactionError::Lost { .. })));
        }
    }
}

#[test]
fn a_weaker_request_that_was_overtaken_does_not_stand_for_a_lost_one() {
    for leader in [1, 2] {
        for group in groups() {
            lock(&group[0], 1, 1).unwrap();
            share(&group[0], 0);
            let named = lose_second_step(&group);
            roll_back(&group[1], 1);
            // The reply to this upgrade is lost.
            lock(&group[1], 1, 3).unwrap();
            roll_back(&group[1], 3);
            group.commit(1);
            if leader == 2 {
                group.take_over(2, 3);
            }
            let prepared = prepare(&group, leader, named);
            assert!(matches!(prepared, Err(TransactionError::Lost { .. })));
        }
    }
}

#[test]
fn the_late_unlock_of_a_detached_guard_leaves_a_prepared_lock() {
    for group in Group::of_each_routing() {
        let mut guard = group[0].transaction(1, TTL).with_age(1);
        let token = guard.try_lock(LONG_NAME, Mode::Exclusive).unwrap();
        group.commit(0);
        group.take_over(1, 2);
        group.net.cut(true);
        assert!(guard.unlock(LONG_NAME).is_err());
        let id = guard.detach();
        let part = |at: usize| group[at].transaction_by_id(id, TTL).at_step(5);
        assert_eq!(part(1).try_lock(LONG_NAME, Mode::Exclusive), Ok(token));
        group.take_over(2, 3);
        let prepared = part(2).prepare([(LONG_NAME, token)]);
        group.commit(2);
        assert_eq!(prepared.now(), Some(Ok(())));
        group.net.replay();
        assert_eq!(mode(&group[2]), Some(Mode::Exclusive));
    }
}

#[test]
fn a_rollback_after_a_prepare_undoes_all_that_no_lost_request_can_count_on() {
    for group in groups() {
        share(&group[0], 0);
        let unnamed = part(&group[0], 1).at_step(1).try_lock("a", Mode::Shared);
        unnamed.unwrap();
        group.commit(0);
        group.take_over(1, 2);
        let upgraded = lock(&group[1], 1, 2).unwrap();
        let part = part(&group[1], 1).at_step(3);
        let new = part.try_lock("b", Mode::Shared).unwrap();
        drop(part.prepare([(LONG_NAME, upgraded), ("b", new)]));
        part.rollback(1..4).wait().unwrap();
        assert_eq!((group[1].len(), mode(&group[1])), (1, Some(Mode::Shared)));
    }
}

#[test]
fn a_shared_lock_is_prepared_after_the_rollback_of_an_upgrade_between_two_failovers() {
    for group in groups() {
        let token = share(&group[0], 0);
        group.commit(0);
        group.take_over(1, 2);
        assert!(lock(&group[1], 1, 1).unwrap() > token);
        group.commit(1);
        group.take_over(2, 3);
        roll_back(&group[2], 1);
        assert_eq!(prepare(&group, 2, [(LONG_NAME, token)]), Ok(()));
        assert_eq!(mode(&group[2]), Some(Mode::Shared));
    }
}
