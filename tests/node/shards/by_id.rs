//! Transactions and sessions whose coordinator has only their id.

use tenure::{FencingToken, HolderId, Prevention, SessionError, TransactionError, TransactionPart};

use super::*;

const ALL: std::ops::Range<u32> = 0..4;
const HASHED: Routing = Routing::Hashed { slots: 4 };
const NONE: [(&str, FencingToken); 0] = [];
const ABORTED: Result<FencingToken, AcquireError> = Err(AcquireError::Aborted { by: None });

fn part(node: &Node, owner: u64) -> TransactionPart<'_> {
    node.transaction_by_id(HolderId::new(owner, 1), TTL)
}

#[test]
fn each_call_may_be_retried_on_the_old_node_and_on_the_new_one() {
    for order in [[0, 1], [1, 0], [0, 0], [1, 1]] {
        let net = Net::new(HASHED, ALL);
        let lock = |at: usize, step, key, mode| part(&net[at], 1).at_step(step).try_lock(key, mode);
        lock(0, 1, "a", Mode::Shared).unwrap();
        let token = lock(0, 2, "a", Mode::Exclusive).unwrap();
        lock(0, 3, "b", Mode::Exclusive).unwrap();
        net.hand_over(ALL, 0, 1);
        assert_eq!(lock(1, 2, "a", Mode::Exclusive), Ok(token));
        let on_both = |call: &dyn Fn(TransactionPart<'_>) -> tenure::Confirmation| {
            assert_eq!(
                order.map(|at| call(part(&net[at], 1)).now()),
                [Some(Ok(())); 2]
            );
        };
        net.pass(100, || on_both(&|part| part.keep_alive()));
        on_both(&|part| part.rollback(2..4));
        assert_eq!(
            (net.lens(), net[1].holder("a").unwrap().unwrap().mode),
            ([0, 1, 0], Mode::Shared)
        );
        assert_eq!(lock(1, 3, "b", Mode::Exclusive), ABORTED, "it is late");
        on_both(&|part| part.prepare([("a", token)]));
        on_both(&|part| part.commit([("a", token)]));
        assert_eq!(net.lens(), [0; 3]);
    }
}

#[test]
fn a_late_call_revives_nothing_on_any_later_node() {
    for commits in [false, true] {
        let net = Net::new(HASHED, ALL);
        part(&net[0], 1).try_lock("a", Mode::Exclusive).unwrap();
        let end = if commits {
            part(&net[0], 1).commit(NONE)
        } else {
            part(&net[0], 1).abort()
        };
        end.wait().unwrap();
        for (from, to) in [(0, 1), (1, 2)] {
            assert_eq!(part(&net[from], 1).try_lock("a", Mode::Exclusive), ABORTED);
            net.hand_over(ALL, from, to);
        }
        assert_eq!(part(&net[2], 1).try_lock("a", Mode::Exclusive), ABORTED);
        assert!(part(&net[2], 1).keep_alive().wait().is_err());
        assert_eq!(net.lens(), [0; 3]);
        net.pass(100, || ());
        assert_eq!(
            part(&net[2], 1).keep_alive().wait(),
            Err(TransactionError::Unknown)
        );
    }
}

/// I1.
#[test]
fn a_lock_that_a_crash_has_lost_fails_the_prepare() {
    let net = Net::new(HASHED, ALL);
    let token = part(&net[0], 1).try_lock("a", Mode::Exclusive).unwrap();
    net[1].open(ALL, 2).unwrap();
    let lost = Err(TransactionError::Lost {
        key: net[1].key("a"),
        token,
    });
    assert_eq!(part(&net[1], 1).prepare([("a", token)]).wait(), lost);
    assert_eq!(part(&net[1], 1).commit([("a", token)]).wait(), lost);
}

#[test]
fn the_age_and_the_prepared_state_move() {
    for is_prepared in [false, true] {
        let net = Net::with(HASHED, ALL, |locks| {
            locks.deadlock_prevention(Prevention::WoundWait)
        });
        let token = part(&net[0], 1)
            .with_age(9)
            .try_lock("a", Mode::Exclusive)
            .unwrap();
        if is_prepared {
            part(&net[0], 1).prepare([("a", token)]).wait().unwrap();
        }
        net.hand_over(ALL, 0, 1);
        let mut older = Task::new(part(&net[1], 2).with_age(1).lock("a", Mode::Exclusive));
        assert_eq!(older.poll().is_none(), is_prepared);
        let wounded = Err(TransactionError::Aborted { by: Some(2.into()) });
        assert_eq!(
            part(&net[0], 1).commit([("a", token)]).wait(),
            if is_prepared { Ok(()) } else { wounded }
        );
    }
}

/// I1.
#[test]
fn a_heartbeat_reports_a_wound_whose_shard_has_left() {
    let net = Net::with(Routing::Ranges, Span::keys("", ""), |locks| {
        locks.deadlock_prevention(Prevention::WoundWait)
    });
    let (left, right) = (Span::keys("", "m"), Span::keys("m", ""));
    net[0].split(&left, &right, 2).unwrap();
    let younger = || part(&net[0], 1).with_age(9);
    younger().try_lock("a", Mode::Exclusive).unwrap();
    let older = part(&net[0], 2).with_age(1);
    older.lock("a", Mode::Exclusive).wait().unwrap();
    net.hand_over(&left, 0, 1);

    let by = Some(2.into());
    let further = younger().at_step(1).try_lock("z", Mode::Exclusive);
    assert_eq!(further, Err(AcquireError::Aborted { by }));
    let heartbeat = younger().keep_alive().now();
    assert_eq!(heartbeat, Some(Err(TransactionError::Aborted { by })));
}

#[test]
fn a_forwarded_abort_frees_a_prepared_transaction_whose_wound_has_arrived() {
    let net = Net::with(Routing::Ranges, Span::keys("", ""), |locks| {
        locks.deadlock_prevention(Prevention::WoundWait)
    });
    let (left, right) = (Span::keys("", "m"), Span::keys("m", ""));
    net[0].split(&left, &right, 2).unwrap();
    let younger = |at: usize| part(&net[at], 1).with_age(9);
    younger(0).try_lock("a", Mode::Exclusive).unwrap();
    let token = younger(0).at_step(1).try_lock("z", Mode::Exclusive);
    net.hand_over(&left, 0, 1);
    net.hand_over(&right, 0, 2);
    let prepared = younger(2).within(&right).prepare([("z", token.unwrap())]);
    assert_eq!(prepared.now(), Some(Ok(())));
    let older = part(&net[1], 2).with_age(1);
    older.lock("a", Mode::Exclusive).wait().unwrap();
    net.hand_over(&left, 1, 2);
    assert_eq!(net.lens(), [0, 0, 2]);

    assert_eq!(younger(0).abort().now(), Some(Ok(())));
    assert_eq!(net.lens(), [0, 0, 1]);
}

#[test]
fn a_guard_that_is_detached_goes_on_by_id_with_its_savepoints_and_its_renewal() {
    let net = Net::new(HASHED, ALL);
    let mut transaction = net[0].transaction(1, TTL).auto_renew(100 * TTL);
    let token = transaction.try_lock("a", Mode::Exclusive).unwrap();
    let step = transaction.savepoint().step();
    transaction
        .try_lock_range(&net[0].space("index"), 1..9, Mode::Shared)
        .unwrap();
    let id = transaction.detach();
    net.hand_over(ALL, 0, 1);
    net.pass(100, || assert_eq!(net.lens(), [0, 2, 0]));
    let part = net[1].transaction_by_id(id, TTL);
    part.rollback(step..step + 1).wait().unwrap();
    assert_eq!(net.lens(), [0, 1, 0]);
    assert_eq!(
        (part.commit([("a", token)]).wait(), net.lens()),
        (Ok(()), [0; 3])
    );
}

#[test]
fn a_session_is_kept_and_closed_on_either_node_and_stays_closed() {
    for at in [0, 1] {
        let net = Net::new(HASHED, ALL);
        let session = |at: usize| net[at].session_by_id(HolderId::new(1, 1), TTL).unwrap();
        session(0).try_acquire("a").unwrap().detach();
        net.hand_over(ALL, 0, 1);
        net.pass(100, || _ = session(at).keep_alive().unwrap());
        session(1).try_acquire("b").unwrap().detach();
        assert_eq!(net.lens(), [0, 2, 0]);
        assert_eq!((session(at).close(), net.lens()), (Ok(()), [0; 3]));
        assert_eq!(session(1).close(), Ok(()));
        net.hand_over(ALL, 1, 2);
        assert_eq!(session(2).keep_alive(), Err(SessionError::Over));
        assert!(session(2).try_acquire("a").is_err());
    }
}

/// Has each list of format 3.
fn export_with_holders() -> Export {
    let net = Net::with(HASHED, ALL, |locks| locks.introspection(true));
    part(&net[0], 1)
        .with_age(5)
        .at_step(1)
        .try_lock("a", Mode::Shared)
        .unwrap();
    part(&net[0], 1)
        .at_step(2)
        .try_lock("b", Mode::Shared)
        .unwrap();
    part(&net[0], 1)
        .at_step(3)
        .try_lock("c", Mode::Permit { of: 2 })
        .unwrap();
    part(&net[0], 1).rollback(2..3).wait().unwrap();
    part(&net[0], 2).try_lock("d", Mode::Shared).unwrap();
    part(&net[0], 2).abort().wait().unwrap();
    let session = net[0].session_by_id(HolderId::new(3, 1), TTL).unwrap();
    session.try_acquire("e").unwrap().detach();
    let [outer, inner] = [(); 2].map(|()| {
        net[0]
            .acquire(LONG_NAME, 4, TTL)
            .reentrant()
            .try_now()
            .unwrap()
    });
    net.hand_over(ALL, 0, 1);
    drop((outer.detach(), inner));
    net[1].freeze(ALL).unwrap();
    net[1].export(ALL, 20).unwrap()
}

/// The file was written by `export_with_holders`.
#[test]
fn an_export_of_format_3_is_read() {
    for bytes in [
        &include_bytes!("format-3.export")[..],
        &export_with_holders().to_bytes(),
    ] {
        let export = Export::from_bytes(bytes).unwrap();
        assert_eq!(
            (
                export.to_bytes(),
                bytes[8],
                export.without_holders().to_bytes()[8]
            ),
            (bytes.to_vec(), 3, 1)
        );
        let net = Net::with(HASHED, ALL, |locks| locks.introspection(true));
        net[1].import(&export, 20).unwrap();
        assert!(format!("{:?}", net[1].snapshot()).contains(LONG_NAME));
        assert_eq!(
            part(&net[1], 1).at_step(2).try_lock("b", Mode::Shared),
            ABORTED
        );
        assert_eq!(part(&net[1], 2).try_lock("d", Mode::Shared), ABORTED);
        part(&net[1], 1).commit(NONE).wait().unwrap();
        net[1]
            .session_by_id(HolderId::new(3, 1), TTL)
            .unwrap()
            .close()
            .unwrap();
        assert_eq!(net.lens(), [0, 1, 0]);
    }
}

#[test]
fn a_part_with_a_range_on_two_nodes_ends_on_either() {
    for (at, commits) in [(0, true), (1, true), (0, false), (1, false)] {
        let (net, [_, right], _) = with_divided_range();
        net.hand_over(right, 0, 1);
        part(&net[at], 1).prepare(NONE).wait().unwrap();
        for part in [at, 1 - at].map(|at| part(&net[at], 1)) {
            let end = if commits {
                part.commit(NONE)
            } else {
                part.abort()
            };
            assert_eq!((end.wait(), net.lens()), (Ok(()), [0; 3]));
        }
    }
}

#[test]
fn a_guard_that_is_detached_after_moves_takes_its_savepoints_along_and_not_what_it_has_unlocked() {
    let net = Net::new(HASHED, ALL);
    let mut transaction = net[0].transaction(1, TTL).auto_renew(TTL);
    transaction.try_lock("unlocked", Mode::Shared).unwrap();
    transaction.try_lock("a", Mode::Shared).unwrap();
    let step = transaction.savepoint().step();
    transaction.try_lock("a", Mode::Exclusive).unwrap();
    transaction.try_lock("b", Mode::Exclusive).unwrap();
    net.hand_over(ALL, 0, 1);
    net.hand_over(ALL, 1, 0);
    transaction.unlock("unlocked").unwrap();
    net.hand_over(ALL, 0, 1);
    let part = net[1].transaction_by_id(transaction.detach(), TTL);
    part.keep_alive().wait().unwrap();
    part.rollback(step..step + 1).wait().unwrap();
    assert_eq!(
        (net.lens(), net[1].holder("a").unwrap().unwrap().mode),
        ([0, 1, 0], Mode::Shared)
    );
}

#[test]
fn a_commit_succeeds_if_its_shard_comes_back_after_the_release() {
    let net = Net::new(HASHED, ALL);
    let token = part(&net[0], 1).try_lock("a", Mode::Exclusive).unwrap();
    net.hand_over(ALL, 0, 1);
    net.cut(true);
    let commits = [1, 0].map(|at| part(&net[at], 1).commit([("a", token)]));
    net.hand_over(ALL, 1, 0);
    assert_eq!(commits.map(|commit| commit.now()), [Some(Ok(())); 2]);
    assert_eq!(net.lens(), [0; 3]);
}

#[test]
fn a_commit_of_a_divided_range_succeeds_if_its_parts_meet_meanwhile() {
    let (net, [left, right], _) = with_divided_range();
    net.hand_over(&left, 0, 1);
    net.cut(true);
    let commit = part(&net[1], 1).commit(NONE);
    net.hand_over(&right, 0, 1);
    assert_eq!((commit.now(), net.lens()), (Some(Ok(())), [0; 3]));
}

#[test]
fn a_lock_that_was_rolled_back_on_another_node_is_not_missed_when_its_shard_comes_back() {
    let net = Net::new(HASHED, ALL);
    let token = part(&net[0], 1)
        .at_step(1)
        .try_lock("a", Mode::Shared)
        .unwrap();
    part(&net[0], 1)
        .at_step(2)
        .try_lock("b", Mode::Shared)
        .unwrap();
    net.hand_over(ALL, 0, 1);
    part(&net[1], 1).rollback(2..3).wait().unwrap();
    net.hand_over(ALL, 1, 0);
    part(&net[0], 1).keep_alive().wait().unwrap();
    part(&net[0], 1).prepare([("a", token)]).wait().unwrap();
    assert_eq!(
        (part(&net[0], 1).commit([("a", token)]).wait(), net.lens()),
        (Ok(()), [0; 3])
    );
}

/// The first node has the range 10..90, in two shards.
fn with_divided_range() -> (Net, [Span; 2], (tenure::Key, FencingToken)) {
    let net = Net::new(Routing::Ranges, Span::keys("", ""));
    let (space, middle) = (net[0].space("index"), 50_u64.to_be_bytes());
    let token = part(&net[0], 1).try_lock_range(&space, 10..90, Mode::Shared);
    let (left, right) = (Span::keys("", middle), Span::keys(middle, ""));
    net[0].split(&left, &right, 2).unwrap();
    (net, [left, right], (space.key(10..90), token.unwrap()))
}

/// I1.
#[test]
fn a_commit_reports_a_lost_piece_of_a_range_whose_other_piece_it_has_released() {
    let (net, [left, right], lock @ (key, token)) = with_divided_range();
    net.hand_over(&left, 0, 1);
    net.hand_over(&right, 0, 2);
    net[2].close(&right).unwrap();
    let commit = part(&net[0], 1).commit([lock]);
    assert_eq!((commit.now(), net.lens()), (None, [0; 3]));
    net[1].open(&right, 30).unwrap();
    net.pass(2, || ());
    assert_eq!(
        commit.now(),
        Some(Err(TransactionError::Lost { key, token }))
    );
}

#[test]
fn a_retried_commit_of_a_range_reports_no_loss_after_its_shard_has_left() {
    let (net, [left, _], _) = with_divided_range();
    let space = net[0].space("index");
    let key = space.key(1..5);
    let token = part(&net[0], 2).try_lock_range(&space, 1..5, Mode::Exclusive);
    let token = token.unwrap();
    let commit = |at: usize| part(&net[at], 2).commit([(key, token)]).now();
    assert_eq!(commit(0), Some(Ok(())));
    net.hand_over(&left, 0, 1);
    assert_eq!(commit(0), Some(Err(TransactionError::Moved { key, token })));
    assert_eq!(commit(1), Some(Ok(())));
    // A crash loses the commit. The first node then serves all keys, and sends no caller away.
    net[1].close(&left).unwrap();
    net[0].open(&left, 30).unwrap();
    assert_eq!(commit(0), Some(Err(TransactionError::Lost { key, token })));
}

#[test]
fn a_commit_that_is_retried_for_longer_than_its_ttl_finds_no_loss() {
    let net = Net::new(HASHED, ALL);
    let token = part(&net[0], 1).try_lock("a", Mode::Exclusive).unwrap();
    let all = Span::from(ALL);
    net.pass(100, || {
        let commit = part(&net[0], 1).within(&all).commit([("a", token)]);
        assert_eq!(commit.now(), Some(Ok(())));
    });
}

#[test]
fn a_late_heartbeat_makes_no_loss_of_a_committed_piece_of_a_range() {
    let (net, [left, right], lock) = with_divided_range();
    net.hand_over(&left, 0, 1);
    net.hand_over(&right, 0, 2);
    let commit = |at: usize, span| part(&net[at], 1).within(span).commit([lock]).now();
    assert_eq!(commit(2, &right), Some(Ok(())));
    net.hand_over(&right, 2, 1);
    drop(part(&net[0], 1).keep_alive());
    net.hand_over(&right, 1, 2);
    assert_eq!([commit(2, &right), commit(1, &left)], [Some(Ok(())); 2]);
    assert_eq!(net.lens(), [0; 3]);
}

#[test]
fn a_range_in_three_shards_commits_while_its_middle_follows_its_end() {
    let (net, [left, _], lock) = with_divided_range();
    let [from, to] = [50_u64, 70].map(u64::to_be_bytes);
    let (middle, right) = (Span::keys(from, to), Span::keys(to, ""));
    net[0].split(&middle, &right, 3).unwrap();
    net.hand_over(&right, 0, 1);
    let commit = |at: usize, span| part(&net[at], 1).within(span).commit([lock]).now();
    assert_eq!(commit(0, &left), Some(Ok(())));
    net.hand_over(&middle, 0, 1);
    assert_eq!([commit(1, &right), commit(1, &middle)], [Some(Ok(())); 2]);
    assert_eq!(net.lens(), [0; 3]);
}

#[test]
fn a_lost_piece_of_a_range_is_found_in_a_frozen_shard() {
    let (net, [_, right], (key, token)) = with_divided_range();
    net.hand_over(&right, 0, 1);
    net[1].close(&right).unwrap();
    net[0].open(&right, 30).unwrap();
    net[0].freeze(&right).unwrap();
    let prepared = part(&net[0], 1).prepare(NONE).now();
    assert_eq!(prepared, Some(Err(TransactionError::Lost { key, token })));
}

#[test]
fn an_upgrade_that_is_granted_and_not_polled_moves_with_its_transaction() {
    for is_range in [false, true] {
        let net = Net::new(HASHED, ALL);
        let lock = |at: usize, owner, step, mode| {
            let part = part(&net[at], owner).at_step(step);
            if is_range {
                part.lock_range(&net[at].space("index"), 1..9, mode)
            } else {
                part.lock("a", mode)
            }
        };
        lock(0, 1, 1, Mode::Shared).wait().unwrap();
        lock(0, 2, 1, Mode::Shared).wait().unwrap();
        let upgrade = Task::pending(lock(0, 1, 2, Mode::Exclusive));
        part(&net[0], 2).abort().wait().unwrap();
        net.hand_over(ALL, 0, 1);
        assert_eq!(part(&net[0], 1).keep_alive().now(), Some(Ok(())));
        let retried = lock(1, 1, 2, Mode::Exclusive).wait_timeout(Duration::ZERO);
        let holder = net[1].iter().next().unwrap();
        assert_eq!((retried, holder.mode), (Ok(holder.token), Mode::Exclusive));
        drop(upgrade);
        part(&net[0], 1).rollback(1..3).wait().unwrap();
        assert_eq!(net.lens(), [0; 3]);
    }
}

#[test]
fn the_old_node_ends_a_lock_that_was_upgraded_on_the_new_one() {
    for commits in [false, true] {
        let net = Net::new(HASHED, ALL);
        let lock = |at: usize, step, mode| part(&net[at], 1).at_step(step).try_lock("a", mode);
        lock(0, 1, Mode::Shared).unwrap();
        net.hand_over(ALL, 0, 1);
        lock(1, 2, Mode::Exclusive).unwrap();
        let old = part(&net[0], 1);
        let end = if commits {
            old.commit(NONE)
        } else {
            old.rollback(1..3)
        };
        assert_eq!((end.now(), net.lens()), (Some(Ok(())), [0; 3]));
    }
}

#[test]
fn a_commit_releases_a_lock_whose_rollback_has_gone_to_another_node() {
    let net = Net::new(HASHED, ALL);
    part(&net[0], 1)
        .at_step(1)
        .try_lock("a", Mode::Shared)
        .unwrap();
    net.hand_over(ALL, 0, 1);
    part(&net[1], 1)
        .at_step(2)
        .try_lock("b", Mode::Shared)
        .unwrap();
    part(&net[0], 1).rollback(1..3).wait().unwrap();
    part(&net[1], 1).commit(NONE).wait().unwrap();
    assert_eq!(net.lens(), [0; 3]);
}

#[test]
fn a_key_is_locked_again_after_it_was_upgraded_and_rolled_back_on_another_node() {
    let net = Net::new(HASHED, ALL);
    let lock = |at: usize, step, mode| part(&net[at], 1).at_step(step).try_lock("a", mode);
    lock(0, 1, Mode::Shared).unwrap();
    net.hand_over(ALL, 0, 1);
    let upgraded = lock(1, 2, Mode::Exclusive).unwrap();
    part(&net[1], 1).rollback(1..3).wait().unwrap();
    net.hand_over(ALL, 1, 0);
    let token = lock(0, 3, Mode::Shared).unwrap();
    assert!(token > upgraded);
    part(&net[0], 1).commit([("a", token)]).wait().unwrap();
    assert_eq!(net.lens(), [0; 3]);
}

#[test]
fn the_old_node_does_not_miss_a_lock_that_was_rolled_back_a_ttl_ago() {
    let net = Net::new(HASHED, ALL);
    net[0].split(0..2, 2..4, 2).unwrap();
    let key_in = |slots: std::ops::Range<u32>| {
        (0_u64..1_000)
            .find(|key| slots.contains(&net[0].slot_of(*key).unwrap()))
            .unwrap()
    };
    let lock = |step, key| part(&net[0], 1).at_step(step).try_lock(key, Mode::Shared);
    let most_of_the_ttl = u32::try_from(TTL.as_secs() * 4 / 5).unwrap();
    lock(1, key_in(0..2)).unwrap();
    net.hand_over(0..2, 0, 1);
    part(&net[1], 1).rollback(1..2).wait().unwrap();
    net.pass(most_of_the_ttl, || ());
    lock(2, key_in(2..4)).unwrap();
    net.pass(most_of_the_ttl, || ());
    assert_eq!(part(&net[0], 1).keep_alive().now(), Some(Ok(())));
}

#[test]
fn a_late_range_of_a_detached_guard_is_refused_on_the_next_node() {
    let all = Span::keys("", "");
    let net = Net::new(Routing::Ranges, &all);
    let mut guard = net[0].transaction(1, TTL);
    guard
        .try_lock_range(&net[0].space("index"), 1..9, Mode::Shared)
        .unwrap();
    let id = guard.detach();
    net[0].transaction_by_id(id, TTL).abort().wait().unwrap();
    net.hand_over(&all, 0, 1);
    let late = net[1].transaction_by_id(id, TTL);
    assert_eq!(
        late.try_lock_range(&net[1].space("index"), 1..9, Mode::Shared),
        ABORTED
    );
}

/// The space has to find its locks without a list of them.
#[test]
fn a_part_with_many_ranges_passes_a_waiter_that_waits_for_it() {
    let node = &Net::new(HASHED, ALL)[0];
    let space = node.space("index");
    for at in 0..100 {
        part(node, 1)
            .try_lock_range(&space, 2 * at..=2 * at, Mode::Shared)
            .unwrap();
    }
    let _waiter = Task::pending(part(node, 2).lock_range(&space, 50..=51, Mode::Exclusive));
    part(node, 1)
        .try_lock_range(&space, 51..=51, Mode::Shared)
        .unwrap();
}

#[test]
fn moves_do_not_prolong_the_memory_of_what_has_ended() {
    let (net, id) = (Net::new(HASHED, ALL), HolderId::new(2, 1));
    part(&net[0], 1).try_lock("a", Mode::Shared).unwrap();
    part(&net[0], 1).commit(NONE).wait().unwrap();
    let session = net[0].session_by_id(id, TTL).unwrap();
    session.try_acquire("b").unwrap().detach();
    session.close().unwrap();
    let mut at = 0;
    net.pass(100, || {
        net.hand_over(ALL, at, (at + 1) % 3);
        at = (at + 1) % 3;
    });
    net[at].freeze(ALL).unwrap();
    let export = net[at].export(ALL, 1_000).unwrap();
    assert_eq!(export.to_bytes(), export.without_holders().to_bytes());
}

#[test]
fn a_closed_session_refuses_a_late_request_for_a_lease_that_it_has_released() {
    let (net, id) = (Net::new(HASHED, ALL), HolderId::new(2, 1));
    let session = |at: usize| net[at].session_by_id(id, TTL).unwrap();
    session(0).try_acquire("a").unwrap().release().unwrap();
    session(0).close().unwrap();
    net.hand_over(ALL, 0, 1);
    assert_eq!(
        session(1).try_acquire("a").err(),
        Some(AcquireError::SessionOver)
    );
    assert_eq!(session(1).close(), Ok(()));
}

#[test]
fn a_retried_abort_or_close_is_confirmed_only_when_the_locks_are_released() {
    let net = Net::new(HASHED, ALL);
    let session = || net[0].session_by_id(HolderId::new(2, 1), TTL).unwrap();
    part(&net[0], 1).try_lock("a", Mode::Shared).unwrap();
    session().try_acquire("b").unwrap().detach();
    net.hand_over(ALL, 0, 1);
    let end = || (part(&net[0], 1).abort().now(), session().close().is_ok());
    net.cut(true);
    assert_eq!([end(), end()], [(None, false); 2]);
    net.cut(false);
    assert_eq!((end(), net.lens()), ((Some(Ok(())), true), [0; 3]));
}

#[test]
fn a_heartbeat_waits_for_a_third_of_its_ttl_and_its_call_goes_on() {
    let net = Net::new(HASHED, ALL);
    let token = part(&net[0], 1).try_lock("a", Mode::Shared).unwrap();
    net.hand_over(ALL, 0, 1);
    net.cut(true);
    let heartbeat = part(&net[0], 1).keep_alive();
    let third = u32::try_from(TTL.as_secs().div_ceil(3)).unwrap();
    net.pass(third - 1, || assert_eq!(heartbeat.now(), None));
    net.pass(1, || ());
    let key = net[0].key("a");
    assert_eq!(
        heartbeat.now(),
        Some(Err(TransactionError::Moved { key, token }))
    );
    // The call goes on.
    net.cut(false);
    net.pass(3 * third - 1, || ());
    assert_eq!(net.lens(), [0, 1, 0]);
}

#[test]
fn a_commit_learns_of_an_abort_that_comes_back_with_its_shard() {
    let net = Net::new(HASHED, ALL);
    part(&net[0], 1).try_lock("a", Mode::Shared).unwrap();
    net.hand_over(ALL, 0, 1);
    part(&net[1], 1).abort().wait().unwrap();
    net.cut(true);
    let commit = part(&net[0], 1).commit(NONE);
    net.hand_over(ALL, 1, 0);
    let aborted = Some(Err(TransactionError::Aborted { by: None }));
    assert_eq!(
        [commit.now(), part(&net[0], 1).commit(NONE).now()],
        [aborted; 2]
    );
}

/// I5.
#[test]
fn the_old_node_keeps_and_checks_a_lock_that_was_upgraded_on_the_new_one() {
    let net = Net::new(HASHED, ALL);
    let lock = |at: usize, step, mode| part(&net[at], 1).at_step(step).try_lock("a", mode);
    lock(0, 1, Mode::Shared).unwrap();
    net.hand_over(ALL, 0, 1);
    let upgraded = lock(1, 2, Mode::Exclusive).unwrap();
    net.pass(100, || part(&net[0], 1).keep_alive().wait().unwrap());
    net[1].validate("a", upgraded).unwrap();
    net[1].revoke("a").unwrap();
    let prepared = part(&net[0], 1).prepare(NONE).wait();
    assert!(
        matches!(prepared, Err(TransactionError::Lost { .. })),
        "{prepared:?}"
    );
}

#[test]
fn a_shard_takes_along_only_its_share_of_what_a_large_transaction_has_released() {
    let net = Net::new(BY_CALLER, 0..64);
    let lock_shard = |shard| {
        let key = |row: u64| net[0].shard(shard).key(row);
        let lock = |row, mode| (key(row), part(&net[0], 1).try_lock(key(row), mode).unwrap());
        let both = |row| [lock(row, Mode::Shared), lock(row, Mode::Exclusive)];
        (0..10).flat_map(both).collect::<Vec<_>>()
    };
    let locks: Vec<_> = (0..64_u32).map(lock_shard).collect();
    for shard in 0..63 {
        net[0]
            .split(shard, shard + 1..64, u64::from(shard) + 2)
            .unwrap();
    }
    part(&net[0], 1).commit(locks.concat()).wait().unwrap();
    for (from, to, epoch) in [(0, 1, 100), (1, 2, 101)] {
        for (shard, locks) in (0..).zip(&locks) {
            net[from].freeze(shard).unwrap();
            let export = net[from].export(shard, epoch).unwrap();
            assert!(
                export.to_bytes().len() < 1_000,
                "{}",
                export.to_bytes().len()
            );
            net[to].import(&export, epoch).unwrap();
            net[from].close(shard).unwrap();
            assert_eq!(part(&net[to], 1).commit(locks.clone()).now(), Some(Ok(())));
        }
    }
}
