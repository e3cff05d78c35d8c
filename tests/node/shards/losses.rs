//! A holder by id learns of a loss on whichever node it asks (I1).

use tenure::{FencingToken, HolderId, Remedy, SessionError, TransactionError, TransactionPart};

use super::*;

fn part(node: &Node) -> TransactionPart<'_> {
    node.transaction_by_id(HolderId::new(1, 1), TTL)
}

fn is_lost(call: &tenure::Confirmation) -> bool {
    matches!(call.now(), Some(Err(TransactionError::Lost { .. })))
}

#[test]
fn a_loss_moves_with_its_shard_until_it_is_rolled_back() {
    for others in [0, 100_u64] {
        for (net, shard) in nets() {
            for row in 0..others {
                part(&net[0]).try_lock(row, Mode::Shared).unwrap();
            }
            let token = part(&net[0])
                .at_step(1)
                .try_lock(LONG_NAME, Mode::Shared)
                .unwrap();
            net[0].revoke(LONG_NAME).unwrap();
            for (from, to) in [(0, 1), (1, 2)] {
                net.hand_over(&shard, from, to);
                assert!(is_lost(&part(&net[to]).keep_alive()));
                let upgrade = part(&net[to])
                    .at_step(2)
                    .try_lock(LONG_NAME, Mode::Exclusive);
                assert_eq!(upgrade, Err(AcquireError::Lapsed { token }));
            }
            part(&net[2]).rollback(1..3).wait().unwrap();
            assert_eq!(part(&net[2]).keep_alive().now(), Some(Ok(())));
        }
    }
}

#[test]
fn the_token_from_before_an_upgrade_is_lost_with_the_upgraded_lock() {
    for (net, shard) in nets() {
        let first = [(
            LONG_NAME,
            part(&net[0]).try_lock(LONG_NAME, Mode::Shared).unwrap(),
        )];
        net.hand_over(&shard, 0, 1);
        part(&net[1]).try_lock(LONG_NAME, Mode::Exclusive).unwrap();
        let _next = net[1].replace(LONG_NAME, 2, TTL).unwrap();
        net.hand_over(&shard, 1, 2);
        assert!(is_lost(&part(&net[0]).prepare(first)) && is_lost(&part(&net[2]).prepare(first)));
        for at in [2, 0, 0] {
            assert!(is_lost(&part(&net[at]).commit(first)));
        }
    }
}

#[test]
fn a_lock_that_has_expired_is_not_upgraded() {
    for (net, _) in nets() {
        let token = part(&net[0]).try_lock(LONG_NAME, Mode::Shared).unwrap();
        net.pass(59, || ());
        assert_eq!(
            part(&net[0]).try_lock(LONG_NAME, Mode::Exclusive),
            Err(AcquireError::Lapsed { token })
        );
        net.pass(65, || ());
        assert_eq!(
            part(&net[0]).keep_alive().now(),
            Some(Err(TransactionError::Unknown))
        );
    }
}

#[test]
fn a_lock_that_was_rolled_back_is_not_prepared() {
    for (net, _) in nets() {
        let token = part(&net[0]).try_lock(LONG_NAME, Mode::Exclusive).unwrap();
        part(&net[0]).rollback(0..1).wait().unwrap();
        assert!(is_lost(&part(&net[0]).prepare([(LONG_NAME, token)])));
    }
}

#[test]
fn a_move_revives_no_session_that_has_expired() {
    for (net, shard) in nets() {
        let session = |at: usize| net[at].session_by_id(HolderId::new(1, 1), TTL).unwrap();
        session(0).try_acquire(LONG_NAME).unwrap().detach();
        net.pass(31, || ());
        for (from, to) in [(0, 1), (1, 2)] {
            net.hand_over(&shard, from, to);
            assert_eq!(session(to).keep_alive(), Err(SessionError::Over));
        }
    }
}

#[test]
fn a_range_is_not_lost_on_a_node_that_has_yet_to_import_it() {
    let net = Net::new(Routing::Hashed { slots: 1 }, 0);
    let token = part(&net[0])
        .try_lock_range(&net[0].space("index"), 1..9, Mode::Shared)
        .unwrap();
    let space = net[1].space("index");
    let prepare = || part(&net[1]).prepare([(space.key(1..9), token)]).wait();
    assert_eq!(prepare().unwrap_err().remedy(), Remedy::Elsewhere);
    net.hand_over(0, 0, 1);
    assert_eq!(prepare(), Ok(()));
}

#[test]
fn without_forwarding_each_node_confirms_the_locks_that_it_has() {
    let (home, clock) = two_shards();
    let next = node(BY_CALLER, &clock);
    let [left, stays]: [(_, FencingToken); 2] = [0, 1].map(|shard| {
        let key = home.shard(shard).key("row");
        (key, part(&home).try_lock(key, Mode::Exclusive).unwrap())
    });
    move_shard(&home, &next, 0, 2);
    let both = part(&home).prepare([left, stays]).wait();
    assert_eq!(both.unwrap_err().remedy(), Remedy::Elsewhere);
    for (node, lock) in [(&home, stays), (&next, left)] {
        part(node).prepare([lock]).wait().unwrap();
        part(node).commit([lock]).wait().unwrap();
        assert!(node.is_empty());
    }
}

#[test]
fn a_guard_that_is_detached_after_a_move_takes_its_loss_along() {
    for (net, shard) in nets() {
        let mut transaction = net[0].transaction(1, TTL);
        let token = transaction.try_lock(LONG_NAME, Mode::Shared).unwrap();
        net.hand_over(&shard, 0, 1);
        net[1].revoke(LONG_NAME).unwrap();
        let part = net[1].transaction_by_id(transaction.detach(), TTL);
        assert_eq!(
            part.try_lock(LONG_NAME, Mode::Exclusive),
            Err(AcquireError::Lapsed { token })
        );
    }
}

#[test]
fn a_node_does_not_take_a_long_key_for_lost_that_has_left_it_long_ago() {
    for seconds in [60, 90, 120, 150] {
        let (low, high) = (Span::keys("", "m"), Span::keys("m", ""));
        let net = Net::new(Routing::Ranges, &low);
        net[0].open(&high, 1).unwrap();
        for key in [LONG_NAME, "z"] {
            part(&net[0]).try_lock(key, Mode::Exclusive).unwrap();
        }
        part(&net[0]).rollback(1..2).wait().unwrap();
        net.hand_over(&low, 0, 1);
        net.hand_over(&low, 1, 0);
        net.pass(seconds, || part(&net[0]).keep_alive().wait().unwrap());
        net.hand_over(&high, 0, 1);
        assert_eq!(part(&net[1]).keep_alive().now(), Some(Ok(())));
    }
}

#[test]
fn a_range_that_has_expired_before_its_detach_is_lost_on_the_next_node() {
    for (net, shard) in nets() {
        let (mut transaction, space) = (net[0].transaction(1, TTL), net[0].space("index"));
        transaction
            .try_lock_range(&space, 1..9, Mode::Shared)
            .unwrap();
        net.pass(31, || ());
        let (id, _space) = (transaction.detach(), net[1].space("index"));
        net.hand_over(&shard, 0, 1);
        assert!(is_lost(&net[1].transaction_by_id(id, TTL).keep_alive()));
    }
}

#[test]
fn a_prepare_checks_a_lock_of_whose_upgrade_another_shard_has_told_its_node() {
    let net = Net::new(BY_CALLER, 0);
    net[1].open(1, 1).unwrap();
    let [key, other] = [0, 1].map(|shard| net[0].shard(shard).key("row"));
    let first = [(key, part(&net[0]).try_lock(key, Mode::Shared).unwrap())];
    net.hand_over(0, 0, 1);
    for key in [key, other] {
        part(&net[1]).try_lock(key, Mode::Exclusive).unwrap();
    }
    net.hand_over(1, 1, 0);
    assert_eq!(part(&net[0]).prepare(first).now(), Some(Ok(())));
    net[1].revoke(key).unwrap();
    assert!(is_lost(&part(&net[0]).prepare(first)));
}

#[test]
fn a_detach_that_comes_after_the_commit_hides_no_loss() {
    for (net, shard) in nets() {
        let mut transaction = net[0].transaction(1, TTL);
        let lock = [(
            LONG_NAME,
            transaction.try_lock(LONG_NAME, Mode::Shared).unwrap(),
        )];
        net.hand_over(&shard, 0, 1);
        net[1].revoke(LONG_NAME).unwrap();
        net.cut(true);
        let part = net[1].transaction_by_id(transaction.detach(), TTL);
        assert!(is_lost(&part.commit(lock)));
        net.replay();
        assert!(is_lost(&part.commit(lock)));
    }
}

#[test]
fn a_lock_that_was_rolled_back_is_no_loss_for_a_node_that_has_passed_it_on() {
    let net = Net::new(BY_CALLER, 0);
    net[1].open(1, 1).unwrap();
    let (row, other) = (net[0].shard(0).key("row"), net[1].shard(1).key("other"));
    part(&net[0]).try_lock(row, Mode::Exclusive).unwrap();
    net.hand_over(0, 0, 1);
    net.hand_over(0, 1, 2);
    assert_eq!(part(&net[0]).rollback(0..1).now(), Some(Ok(())));
    net.hand_over(0, 2, 0);
    let second = part(&net[1]).at_step(1);
    let token = second.try_lock(other, Mode::Exclusive).unwrap();
    assert_eq!(second.keep_alive().now(), Some(Ok(())));
    assert_eq!(second.prepare([(other, token)]).now(), Some(Ok(())));
    assert_eq!(second.commit([(other, token)]).now(), Some(Ok(())));
}

/// Without its space, the key of a range hashes to any slot.
#[test]
fn a_node_without_the_space_of_a_range_answers_for_it() {
    for is_aborted in [false, true] {
        let net = Net::new(Routing::Hashed { slots: 64 }, 0..64);
        let own = net[0].slot_of("index").unwrap();
        net[0].close(0..64).unwrap();
        for slot in 0..64 {
            net[if slot == own { 0 } else { 2 }].open(slot, 2).unwrap();
        }
        for slot in (0..64).filter(|&slot| slot != own) {
            net.hand_over(slot, 2, 1);
        }
        let space = net[0].space("index");
        let locked = part(&net[0]).try_lock_range(&space, 1..9, Mode::Exclusive);
        locked.unwrap();
        net.hand_over(own, 0, 1);
        assert_eq!(part(&net[1]).abort().now(), Some(Ok(())));
        net.hand_over(own, 1, 2);
        if is_aborted {
            assert_eq!(part(&net[0]).abort().now(), Some(Ok(())));
        } else {
            let kept = part(&net[0]).keep_alive().now();
            assert_eq!(kept.unwrap().unwrap_err().remedy(), Remedy::Over);
        }
    }
}
