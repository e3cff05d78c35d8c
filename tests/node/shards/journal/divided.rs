//! Ranges of a coordinator that lie in two shards.

use super::*;

/// A position of the range in each half.
const POSITIONS: [&str; 2] = ["d", "s"];

fn lock<'t>(
    group: &Group,
    transaction: &'t mut Transaction<'_>,
    mode: Mode,
) -> tenure::SpaceLock<'t> {
    transaction.lock_byte_range(&group.client.space("names"), "c".."t", mode)
}

fn probe(node: &Node, position: &str, mode: Mode) -> Result<FencingToken, AcquireError> {
    (node.transaction(9, TTL)).try_lock_bytes(&node.space("names"), position, mode)
}

fn is_refused(node: &Node, position: &str, mode: Mode) -> bool {
    matches!(probe(node, position, mode), Err(AcquireError::Held { .. }))
}

/// Shares the range, splits its shard, and upgrades it. Then the next node of one half has to have
/// both steps.
fn check_upgrade_after_a_split(leave: impl Fn(&Group, &Span)) {
    for (waits, half) in [(false, 0), (false, 1), (true, 0), (true, 1)] {
        let (group, [low, high]) = (with_empty_log(), halves());
        let mut reader = group.begin(1);
        let shared = group.run(lock(&group, &mut reader, Mode::Shared)).unwrap();
        group.split(&low, &high);
        let savepoint = reader.savepoint();
        let mut rival = group.begin(2);
        if waits {
            group.run(lock(&group, &mut rival, Mode::Shared)).unwrap();
        }
        let mut upgrade = Task::new(lock(&group, &mut reader, Mode::Exclusive));
        assert!(!waits || upgrade.poll().is_none());
        drop(rival);
        let token = group.finish(&mut upgrade).unwrap();
        drop(upgrade);
        assert!(token > shared, "I2");

        leave(&group, &halves()[half]);
        let (node, position) = (&group[1], POSITIONS[half]);
        assert!(is_refused(node, position, Mode::Shared), "I1");
        reader.rollback_to(savepoint);
        group.run(reader.keep_alive_async()).unwrap();
        assert!(probe(node, position, Mode::Shared).unwrap() > token, "I2");
        assert!(is_refused(node, position, Mode::Exclusive), "I1");
        drop(reader);
        group.pass(1, || _ = group.settle());
        assert_eq!(group.lens(), [0; 3]);
    }
}

#[test]
fn an_upgrade_after_a_split_moves_with_either_half() {
    check_upgrade_after_a_split(|group, half| {
        group.logs[1].take_over(1);
        group.move_to(half, 0, 1);
    });
}

#[test]
fn an_upgrade_after_a_split_survives_the_failover_of_either_half() {
    check_upgrade_after_a_split(|group, half| {
        group.move_to(half, 0, 1);
        group.logs[1].take_over(1);
    });
}

/// The earlier token is durable, so no error may call it lost. If both halves meet on one node, the
/// coordinator counts the whole range as lost, although the node has the shared lock.
#[test]
fn an_upgrade_that_only_one_half_keeps_is_lost_under_its_own_token() {
    for (failed, halves_meet) in [(0, false), (1, false), (0, true), (1, true)] {
        for call in 0..3 {
            let group = with_two_logs();
            let mut reader = group.begin(1);
            group.run(lock(&group, &mut reader, Mode::Shared)).unwrap();
            group.logs.iter().for_each(|log| _ = log.commit(0));
            let token = Task::new(lock(&group, &mut reader, Mode::Exclusive)).granted();
            group.logs[1 - failed].commit(0);
            group.logs[failed].take_over(1);
            if halves_meet {
                group.logs[failed].take_over(0);
            }
            for (log, position) in group.logs.iter().zip(POSITIONS) {
                assert!(
                    is_refused(&group[log.leader.get()], position, Mode::Exclusive),
                    "I1"
                );
            }
            let answer = match call {
                0 => group.run(reader.keep_alive_async()).map(drop),
                1 => group.run(reader.prepare_async()),
                _ => group.run(reader.commit_async()),
            };
            let Err(TransactionError::Lost { key, token: named }) = answer else {
                panic!("{answer:?}");
            };
            assert_eq!(key, group.client.space("names").byte_key("c".."t"));
            assert!(halves_meet || named == token, "{failed}, {call}");
        }
    }
}

#[test]
fn the_commit_of_an_upgrade_waits_for_a_half_that_is_handed_over() {
    let group = with_two_logs();
    let mut reader = group.begin(1);
    for mode in [Mode::Shared, Mode::Exclusive] {
        group.run(lock(&group, &mut reader, mode)).unwrap();
    }
    group.run(group.logs[1].leading().hand_over()).unwrap();
    let mut commit = Task::pending(reader.commit_async());
    group.pass(1, || _ = group.settle());
    assert_eq!(commit.poll(), None);
    // No successor comes, so the half thaws.
    assert_eq!(group.finish(&mut commit), Ok(()));
    assert!(group[0].is_empty());
}

/// I1: the log has to say which pieces a commit has covered.
#[test]
fn a_takeover_of_both_halves_tells_a_committed_piece_from_a_lost_one() {
    for is_lost in [false, true] {
        let group = with_two_logs();
        let mut reader = group.begin(1);
        Task::new(lock(&group, &mut reader, Mode::Shared)).granted();
        group.commit(0);
        if !is_lost {
            group.logs[1].commit(0);
        }
        group.logs[1].take_over(1);
        let mut commit = Task::pending(reader.commit_async());
        // Only the commit of the first half is answered.
        for _ in 0..10 {
            group.commit(0);
            group.advance(SECOND / 100);
            assert_eq!(commit.poll(), None);
        }
        assert_eq!(group.lens(), [0; 3]);
        group.route(Route::OneWay);
        group.settle();

        group.logs.iter().for_each(|log| log.take_over(2));
        group.route(Route::Leader);
        let remedy = group.finish(&mut commit).err().map(|error| error.remedy());
        assert_eq!(remedy, is_lost.then_some(Remedy::Over));
    }
}
