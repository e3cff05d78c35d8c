//! Splits, merges, hand-overs and moves between logs.

use tenure::node::{Change, ShardError};
use tenure_test_support::effort::variants;
use tenure_test_support::task::Task;

use super::*;

impl Logs {
    #[track_caller]
    pub(super) fn outcome(
        &mut self,
        at: usize,
        ask: impl Fn(&LogReplica) -> Change,
    ) -> Result<(), LogError> {
        let change = ask(self.replica(at));
        self.settle();
        change.now().expect("it needs no timer")
    }
}

#[test]
fn guards_and_waiters_continue_through_a_split_and_a_merge() {
    let mut logs = Logs::new();
    let node = logs.node(0);
    let lease = node.try_acquire(KEY, 1, HOUR).unwrap();
    let mut waiter = Task::pending(node.acquire(KEY, 2, HOUR));
    for _ in 0..2 {
        assert_eq!(logs.outcome(0, |log| log.split(left(), right())), Ok(()));
        assert_eq!(logs.replica(1).shards(), [left(), right()]);
    }
    for _ in 0..2 {
        assert_eq!(logs.outcome(0, |log| log.merge(left(), right())), Ok(()));
        assert_eq!(logs.replica(1).shards(), [all()]);
    }
    let token = lease.token();
    lease.release().unwrap();
    assert!(waiter.granted().token() > token);
}

#[test]
fn a_change_that_does_not_fit_is_refused() {
    let mut logs = Logs::new();
    let refused = logs.outcome(1, |log| log.split(left(), right()));
    assert!(matches!(
        refused,
        Err(LogError::NotLeader {
            leader: Some(0),
            ..
        })
    ));
    assert_eq!(refused.unwrap_err().remedy(), tenure::Remedy::Elsewhere);
    for (one, other) in [(right(), left()), (0.into(), 1.into())] {
        let refused = logs.outcome(0, |log| log.split(&one, &other));
        assert!(matches!(
            refused,
            Err(LogError::Shard(ShardError::BadSpan { .. }))
        ));
    }
    let refused = logs.outcome(0, |log| log.split(Span::keys("a", "m"), right()));
    assert!(matches!(refused, Err(LogError::NoSuchShard { .. })));
    logs.outcome(0, |log| log.move_to(right(), 1)).unwrap();
    let refused = logs.outcome(0, |log| log.merge(left(), right()));
    assert!(matches!(refused, Err(LogError::OtherLog { log: 1, .. })));
}

#[test]
fn a_hand_over_keeps_the_locks_that_no_caller_has_waited_for() {
    let mut logs = Logs::new();
    logs.elect(1);
    let token = hold(&logs.node(1), KEY, 1, HOUR);
    assert_eq!(logs.outcome(1, LogReplica::hand_over), Ok(()));
    logs.assert_kept(0, token);
}

#[test]
fn a_hand_over_without_a_successor_is_taken_back() {
    let mut logs = Logs::new();
    let node = logs.node(0);
    let lease = node.try_acquire(KEY, 1, HOUR).unwrap();
    assert_eq!(logs.outcome(0, LogReplica::hand_over), Ok(()));
    assert!(logs.servers(KEY).is_empty());
    logs.pass(4 * SECOND);
    assert!(lease.is_live());
    logs.assert_kept(0, lease.detach());
}

#[test]
fn a_span_that_has_left_is_not_claimed_in_its_old_log() {
    let mut logs = Logs::new();
    let token = hold(&logs.node(0), KEY, 1, HOUR);
    let middle = Span::keys("m", "zz");
    for _ in 0..2 {
        assert_eq!(logs.outcome(0, |log| log.move_to(&middle, 1)), Ok(()));
    }
    logs.restart(1);
    logs.elect(1);
    assert_eq!(logs.replica(1).shards(), [left(), Span::keys("zz", "")]);
    assert_eq!(
        [left(), middle].map(|span| logs.node(1).log_of(span)),
        [Some(0), Some(1)]
    );
    logs.assert_kept(2, token);
}

#[test]
fn a_move_to_a_log_that_does_not_answer_stops_no_grant() {
    let mut logs = Logs::new();
    let moved = logs.replica(0).move_to(right(), 7);
    logs.pass_with(12 * SECOND, |logs| {
        logs.settle();
        assert_eq!(logs.servers(KEY), [0]);
    });
    assert!(matches!(
        moved.now(),
        Some(Err(LogError::Unanswered {
            log: 7,
            has_left: false,
            ..
        }))
    ));
    assert_eq!(logs.replica(0).shards(), [all()]);
}

#[test]
fn all_moves_to_a_log_that_does_not_answer_fail_after_one_timeout() {
    let mut logs = Logs::new();
    let moves = [left(), right()].map(|span| logs.replica(0).move_to(span, 7));
    let ready = logs.replica(0).ready();
    logs.pass(12 * SECOND);
    for moved in moves {
        assert!(matches!(
            moved.now(),
            Some(Err(LogError::Unanswered { .. }))
        ));
    }
    assert_eq!(ready.now(), Some(Ok(())));
}

/// The log that has answered may have been deleted since.
#[test]
fn the_late_answer_to_a_move_that_has_failed_starts_no_other_move() {
    let mut logs = Logs::new();
    let first = logs.replica(0).move_to(all(), 1);
    logs.commit(logs.proposal(0));
    let late = logs.proposal(2);
    logs.pass_with(12 * SECOND, |logs| {
        _ = logs.replica(0).next_proposal().now();
    });
    assert!(matches!(
        first.now(),
        Some(Err(LogError::Unanswered { .. }))
    ));

    let _second = logs.replica(0).move_to(all(), 1);
    let _lost = logs.proposal(0);
    logs.commit(late);
    logs.settle();
    assert_eq!(logs.replica(0).shards(), [all()]);
}

#[test]
fn a_move_continues_when_its_target_returns() {
    let mut logs = Logs::new();
    let token = hold(&logs.node(0), KEY, 1, HOUR);
    let moved = logs.replica(0).move_to(all(), 1);
    while !logs.replica(0).shards().is_empty() {
        assert!(logs.step());
    }
    logs.restart(2);
    logs.pass(12 * SECOND);
    assert!(matches!(
        moved.now(),
        Some(Err(LogError::Unanswered { has_left: true, .. }))
    ));
    assert!(!logs.replica(0).is_empty());
    logs.elect(3);
    logs.pass(2 * SECOND);
    assert!(logs.replica(1).is_empty());
    logs.assert_kept(3, token);
}

/// Runs the change once for each of its entries, each log, and each way to restart. After that
/// entry, all hosts of that log crash.
fn assert_survives_crashes(others: usize, ask: fn(&LogReplica) -> Change, lands_in_log: usize) {
    for steps in 0.. {
        let crashes = [(0, false), (0, true), (2, false), (2, true)];
        for &(first, has_snapshot) in variants(&crashes, steps) {
            let mut logs = Logs::new();
            for number in 0..others {
                let name = "n".repeat(4000);
                hold(&logs.node(0), format!("n{number}{name}"), 1, HOUR);
            }
            let token = logs.hold_durably(0);
            let _change = ask(logs.replica(0));
            if !(0..steps).all(|_| logs.step()) {
                return assert!(steps > 1);
            }
            logs.restart(first);
            if has_snapshot {
                logs.restart_from_snapshot(first + 1);
            } else {
                logs.restart(first + 1);
            }
            logs.elect(first + 1);
            logs.pass(5 * SECOND);
            assert_eq!(logs.servers(KEY).len(), 1, "after {steps} entries");
            let leader = usize::from(first == 0);
            assert_eq!(logs.outcome(leader, ask), Ok(()));
            logs.pass(5 * SECOND);
            let server = logs.servers(KEY)[0];
            assert_eq!(server / 2, lands_in_log);
            assert_eq!(logs.node(server).len(), others + 1);
            assert_eq!(logs.servers("alice"), [leader]);
            assert!(
                logs.entries
                    .iter()
                    .flatten()
                    .all(|entry| entry.len() < 600 << 10)
            );
            logs.assert_kept(server, token);
        }
    }
}

#[test]
fn a_split_survives_a_crash_after_each_entry() {
    assert_survives_crashes(0, |log| log.split(left(), right()), 0);
}

#[test]
fn a_merge_survives_a_crash_after_each_entry() {
    let split_and_merge = |log: &LogReplica| {
        drop(log.split(left(), right()));
        log.merge(left(), right())
    };
    assert_survives_crashes(0, split_and_merge, 0);
}

#[test]
fn a_hand_over_survives_a_crash_after_each_entry() {
    assert_survives_crashes(0, LogReplica::hand_over, 0);
}

#[test]
fn a_move_of_several_pieces_survives_a_crash_after_each_entry() {
    assert_survives_crashes(200, |log| log.move_to(right(), 1), 1);
}

#[test]
fn a_move_takes_one_epoch_and_its_late_entries_bring_nothing_back() {
    let mut logs = Logs::new();
    let token = logs.hold_durably(0);
    for _ in 0..50 {
        logs.outcome(0, |log| log.move_to(all(), 1)).unwrap();
        logs.outcome(2, |log| log.move_to(all(), 0)).unwrap();
    }
    for entries in &mut logs.entries {
        entries.extend_from_within(..);
    }
    logs.pass(SECOND);
    assert_eq!(logs.node(0).shards()[0].epoch, 101);
    assert!(logs.replica(3).is_empty());
    logs.assert_kept(0, token);
}
