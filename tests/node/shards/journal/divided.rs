//! Ranges by id that lie in two shards, with and without a journal.

use tenure::PartLock;

use super::*;

const READER: u64 = 1;
const RIVAL: u64 = 2;

/// The halves, each with a position of the range.
fn halves() -> [(Span, &'static str); 2] {
    [(Span::keys("", "m"), "d"), (Span::keys("m", ""), "s")]
}

fn lock(node: &Node, owner: u64, step: u64, mode: Mode) -> PartLock<'_> {
    let part = node
        .transaction_by_id(HolderId::new(owner, 1), TTL)
        .at_step(step);
    part.lock_byte_range(&node.space("names"), "c".."t", mode)
}

fn probe(node: &Node, position: &str, mode: Mode) -> Result<FencingToken, AcquireError> {
    (node.transaction(9, TTL)).try_lock_bytes(&node.space("names"), position, mode)
}

fn is_refused(node: &Node, position: &str, mode: Mode) -> bool {
    matches!(probe(node, position, mode), Err(AcquireError::Held { .. }))
}

/// Shares the range at step 1, splits its shard, and upgrades it at step 2.
fn upgrade_after_a_split(node: &Node, waits: bool) -> FencingToken {
    let shared = lock(node, READER, 1, Mode::Shared).try_now().unwrap();
    let [(low, _), (high, _)] = halves();
    node.split(low, high, 2).unwrap();
    let upgrade = || lock(node, READER, 2, Mode::Exclusive).upgrading(shared);
    let token = if waits {
        lock(node, RIVAL, 1, Mode::Shared).try_now().unwrap();
        let mut waiter = Task::pending(upgrade());
        drop(node.transaction_by_id(HolderId::new(RIVAL, 1), TTL).abort());
        waiter.poll().unwrap().unwrap()
    } else {
        upgrade().try_now().unwrap()
    };
    assert!(token > shared, "I2");
    assert_eq!(upgrade().try_now(), Ok(token));
    token
}

/// The next node of a half has the upgrade, with both its steps.
fn check_half(node: &Node, (half, position): &(Span, &str), token: FencingToken) {
    let part = node
        .transaction_by_id(HolderId::new(READER, 1), TTL)
        .within(half);
    assert!(is_refused(node, position, Mode::Shared), "I1");
    part.rollback(2..3).wait().unwrap();
    assert!(probe(node, position, Mode::Shared).unwrap() > token, "I2");
    assert!(is_refused(node, position, Mode::Exclusive), "I1");
    part.abort().wait().unwrap();
    probe(node, position, Mode::Exclusive).unwrap();
}

#[test]
fn an_upgrade_after_a_split_moves_with_either_half() {
    for waits in [false, true] {
        for half in halves() {
            let net = Net::new(Routing::Ranges, Span::keys("", ""));
            let token = upgrade_after_a_split(&net[0], waits);
            move_shard(&net[0], &net[1], &half.0, 3);
            check_half(&net[1], &half, token);
        }
    }
}

#[test]
fn an_upgrade_after_a_split_survives_the_failover_of_either_half() {
    for waits in [false, true] {
        for half in halves() {
            let group = Group::new(Routing::Ranges, Span::keys("", ""));
            let token = upgrade_after_a_split(&group[0], waits);
            group.commit(0);
            group.journals[1].lead(&half.0, 3).unwrap();
            group.commit(1);
            check_half(&group[1], &half, token);
        }
    }
}

/// The earlier token is durable, so no error may call it lost.
#[test]
fn an_upgrade_that_only_one_half_keeps_is_lost_under_its_own_token() {
    let halves = halves().map(|half| half.0);
    for (failed, first) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        let group = Group::new(Routing::Ranges, Span::keys("", ""));
        let node = &group[0];
        node.split(&halves[0], &halves[1], 2).unwrap();
        let shared = lock(node, READER, 1, Mode::Shared).try_now().unwrap();
        group.commit(0);
        let upgrade = lock(node, READER, 2, Mode::Exclusive).upgrading(shared);
        let token = upgrade.try_now().unwrap();
        for (leader, epoch) in [(1, 3), (0, 4)] {
            group.journals[leader].lead(&halves[failed], epoch).unwrap();
            group.commit(leader);
        }
        let key = node.space("names").byte_key("c".."t");
        let check = |call: tenure::Confirmation| match call.now() {
            Some(Err(TransactionError::Lost { token: named, .. })) => assert_eq!(named, token),
            other => panic!("{other:?}"),
        };
        let part = || node.transaction_by_id(HolderId::new(READER, 1), TTL);
        check(part().keep_alive());
        check(part().within(&halves[failed]).keep_alive());
        check(part().prepare([(key, token)]));
        for half in [first, 1 - first, first, 1 - first] {
            check(part().within(&halves[half]).commit([(key, token)]));
        }
    }
}

#[test]
fn the_commit_of_an_upgrade_waits_for_a_half_that_is_exported() {
    let net = Net::new(Routing::Ranges, Span::keys("", ""));
    let token = upgrade_after_a_split(&net[0], false);
    let [(low, _), (high, _)] = halves();
    net[0].freeze(&high).unwrap();
    net[0].export(&high, 3).unwrap();
    let part = net[0]
        .transaction_by_id(HolderId::new(READER, 1), TTL)
        .within(&low);
    let mut commit =
        Task::pending(part.commit([(net[0].space("names").byte_key("c".."t"), token)]));
    net[0].thaw(&high, 4).unwrap();
    net.pass(1, || {});
    assert_eq!(commit.poll(), Some(Ok(())));
    assert!(net[0].is_empty());
}

/// I1: the log has to say which pieces a commit has covered.
#[test]
fn a_takeover_of_both_halves_tells_a_committed_piece_from_a_lost_one() {
    for (format, is_lost) in [(1, false), (1, true), (2, false), (2, true)] {
        let net = Net::closed(Routing::Ranges, |locks| locks);
        let group = Group::in_format(format, net, Span::keys("", ""));
        let [(low, _), (high, _)] = halves();
        group[0].split(&low, &high, 2).unwrap();
        group.commit(0);
        let key = group[0].space("names").byte_key("c".."t");
        let token = lock(&group[0], READER, 1, Mode::Shared).try_now().unwrap();
        if !is_lost {
            group.commit(0);
        }
        group.journals[1].lead(&high, 3).unwrap();
        group.commit(1);
        group.commit(0);
        let commit = |at: usize, half| {
            let part = group[at].transaction_by_id(HolderId::new(READER, 1), TTL);
            let answer = part.within(half).commit([(key, token)]).now();
            group.commit(at);
            answer
        };
        if !is_lost {
            assert_eq!(commit(1, &high), Some(Ok(())));
        }
        assert_eq!(commit(0, &low), Some(Ok(())));

        group.take_over(2, 4);
        let lost = is_lost.then_some(TransactionError::Lost { key, token });
        assert_eq!(commit(2, &high), Some(lost.map_or(Ok(()), Err)));
    }
}
