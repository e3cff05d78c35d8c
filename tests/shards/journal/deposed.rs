//! What a leader does to a transaction after it was deposed, and what is left of that when it leads again.

use tenure::{Prevention, TransactionPart};

use super::*;

/// Slots 0 and 1 are shards of the first node.
fn group() -> Group {
    let net = Net::closed(BY_CALLER, |locks| {
        locks.deadlock_prevention(Prevention::WoundWait)
    });
    let group = Group::on(net, 0.into());
    group.journals[0].lead(1, 1).unwrap();
    group
}

fn part(node: &Node, slot: u32) -> TransactionPart<'_> {
    node.shard(slot)
        .transaction_by_id(HolderId::new(1, 1), TTL)
        .with_age(9)
}

fn lock(node: &Node, slot: u32, mode: Mode) -> [(&'static str, FencingToken); 1] {
    [(
        LONG_NAME,
        part(node, slot).try_lock(LONG_NAME, mode).unwrap(),
    )]
}

fn wound(node: &Node, slot: u32) {
    let mut older = node.shard(slot).transaction(2, TTL).with_age(1);
    older.lock(LONG_NAME, Mode::Exclusive).wait().unwrap();
}

/// The second node prepares its part.
fn prepare(group: &Group, slot: u32, locks: [(&str, FencingToken); 1]) {
    let prepared = part(&group[1], slot).prepare(locks);
    group.commit(1);
    assert_eq!(prepared.now(), Some(Ok(())));
}

#[test]
fn a_prepared_transaction_commits_on_the_leader_that_was_deposed() {
    let uncommitted: [fn(&Node); 4] = [
        |node| wound(node, 0),
        |node| _ = lock(node, 0, Mode::Exclusive),
        |node| _ = part(node, 0).try_lock("further", Mode::Shared).unwrap(),
        |node| {
            lock(node, 0, Mode::Exclusive);
            wound(node, 0);
        },
    ];
    for change in uncommitted {
        let group = group();
        let locks = lock(&group[0], 0, Mode::Shared);
        group.commit(0);
        change(&group[0]);
        group.take_over(1, 2);
        prepare(&group, 0, locks);
        for (leader, epoch) in [(0, 3), (2, 4), (0, 5)] {
            group.take_over(leader, epoch);
            group.net.pass(20, || ());
            assert_eq!(part(&group[leader], 0).keep_alive().now(), Some(Ok(())));
            assert!(
                group[leader]
                    .shard(0)
                    .try_acquire(LONG_NAME, 3, TTL)
                    .is_err(),
                "I1"
            );
            group.commit(leader);
        }
        assert_eq!(part(&group[0], 0).commit(locks).now(), Some(Ok(())));
        assert_eq!(group.net.lens(), [0; 3]);
    }
}

#[test]
fn a_forwarded_wound_of_a_deposed_leader_spares_a_prepared_transaction() {
    let group = group();
    let locks = [0, 1].map(|slot| lock(&group[0], slot, Mode::Shared));
    group.commit(0);
    group.take_over(1, 2);
    group.net.cut(true);
    wound(&group[0], 1);
    group.journals[1].lead(1, 2).unwrap();
    prepare(&group, 0, locks[0]);
    prepare(&group, 1, locks[1]);
    group.net.replay();
    assert_eq!(group.net.lens(), [0, 2, 0], "I1");
    assert_eq!(part(&group[1], 0).commit(locks[0]).now(), Some(Ok(())));
}

#[test]
fn a_lock_that_a_wound_has_taken_for_good_fails_the_prepare_wherever_the_shards_meet() {
    for (leader, slot) in [(0, 0), (1, 1)] {
        let group = group();
        let locks = [0, 1].map(|slot| lock(&group[0], slot, Mode::Shared));
        group.commit(0);
        group.take_over(1, 2);
        prepare(&group, 0, locks[0]);
        wound(&group[0], 1);
        group.commit(0);
        group.journals[leader].lead(slot, 3).unwrap();
        group.commit(leader);
        let part = part(&group[leader], 1);
        assert_eq!(
            part.prepare(locks[1]).wait().unwrap_err().remedy(),
            Remedy::Over
        );
        part.abort().wait().unwrap();
        assert_eq!(group.net.lens(), [0; 3]);
    }
}

#[test]
fn an_abort_frees_the_lock_whose_upgrade_has_not_survived() {
    let group = group();
    lock(&group[0], 0, Mode::Shared);
    group.commit(0);
    let upgrade = lock(&group[0], 0, Mode::Exclusive);
    group.journals[0].resign();
    group.take_over(0, 2);
    let prepared = part(&group[0], 0).prepare(upgrade).now();
    assert!(matches!(prepared, Some(Err(TransactionError::Lost { .. }))));
    part(&group[0], 0).abort().wait().unwrap();
    assert_eq!(group.net.lens(), [0; 3]);
}
