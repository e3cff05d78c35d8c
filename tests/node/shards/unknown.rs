//! Calls by id without a span, on a node that serves some keys and has no record of the holder.

use tenure::{FencingToken, HolderId, Session, SessionError, TransactionError, TransactionPart};

use super::*;

const NONE: [(&str, FencingToken); 0] = [];

/// The first two nodes have half of the keys each.
fn halved() -> Net {
    let net = Net::new(Routing::Ranges, Span::keys("", "m"));
    net[1].open(Span::keys("m", ""), 1).unwrap();
    net
}

fn part(node: &Node) -> TransactionPart<'_> {
    node.transaction_by_id(HolderId::new(1, 1), TTL)
}

fn session(node: &Node) -> Session<'_> {
    node.session_by_id(HolderId::new(1, 1), TTL).unwrap()
}

#[test]
fn a_request_that_was_lost_is_aborted_or_rolled_back() {
    for aborts in [false, true] {
        let net = halved();
        let part = part(&net[0]);
        assert_eq!(part.keep_alive().wait(), Err(TransactionError::Unknown));
        for _ in 0..2 {
            let end = if aborts {
                part.abort()
            } else {
                part.rollback(0..1)
            };
            assert_eq!(end.wait(), Ok(()));
        }
        let late = part.try_lock("a", Mode::Shared);
        assert_eq!(late, Err(AcquireError::Aborted { by: None }));
    }
}

#[test]
fn a_participant_without_locks_prepares_and_commits() {
    let net = halved();
    let part = part(&net[0]);
    assert_eq!(part.prepare(NONE).wait(), Ok(()));
    assert_eq!(part.keep_alive().wait(), Ok(()));
    assert_eq!(
        part.try_lock("a", Mode::Shared),
        Err(AcquireError::Prepared)
    );
    for _ in 0..2 {
        assert_eq!(part.commit(NONE).wait(), Ok(()));
    }
    assert_eq!(part.abort().wait(), Err(TransactionError::Ended));
}

#[test]
fn a_loss_that_has_left_with_its_shard_does_not_pass_for_a_part_without_locks() {
    for is_moved in [false, true] {
        let net = Net::new(Routing::Ranges, Span::keys("m", ""));
        let left = Span::keys("", "m");
        net[0].open(&left, 1).unwrap();
        part(&net[0]).try_lock("a", Mode::Shared).unwrap();
        if is_moved {
            net[0].revoke("a").unwrap();
            assert!(part(&net[0]).commit(NONE).wait().is_err());
            net.hand_over(&left, 0, 1);
        } else {
            net[0].close(&left).unwrap();
        }
        assert!(part(&net[0]).commit(NONE).wait().is_err());
    }
}

#[test]
fn a_session_lives_before_its_first_lease() {
    for net in [halved(), Net::new(Routing::Ranges, Span::keys("", ""))] {
        net.pass(100, || {
            session(&net[0]).keep_alive().unwrap();
            assert!(session(&net[0]).is_live());
            assert!(!session(&net[2]).is_live(), "it serves no shard");
        });
        let within = session(&net[0]).within(Span::keys("", "m")).keep_alive();
        assert_eq!(within, Err(SessionError::Over));
        assert!(session(&net[0]).try_acquire("a").is_ok());
    }
}

#[test]
fn a_session_that_is_closed_or_has_expired_stays_over() {
    for (closes, has_lease) in [(false, false), (false, true), (true, false), (true, true)] {
        for seconds in [31, 200] {
            let net = halved();
            session(&net[0]).keep_alive().unwrap();
            if has_lease {
                session(&net[0]).try_acquire("a").unwrap().detach();
            }
            if closes {
                assert_eq!(session(&net[0]).close(), Ok(()));
            }
            net.pass(seconds, || ());
            net.pass(100, || {
                assert_eq!(session(&net[0]).keep_alive(), Err(SessionError::Over));
                assert!(!session(&net[0]).is_live());
            });
        }
    }
}

#[test]
fn sessions_stay_over_however_many_expire_together() {
    const MANY: u64 = 10_000;
    let net = halved();
    let session = |owner| net[0].session_by_id(HolderId::new(owner, 1), TTL).unwrap();
    for owner in 0..MANY {
        let key = format!("a{owner}");
        session(owner).try_acquire(&key).unwrap().detach();
    }
    net.pass(100, || ());
    for owner in 0..MANY {
        assert_eq!(session(owner).keep_alive(), Err(SessionError::Over));
        assert!(session(MANY + owner).keep_alive().is_ok(), "it is new");
    }
}

/// The key of a long name does not say that another node has it.
#[test]
fn a_misrouted_call_leaves_no_loss_behind() {
    let net = halved();
    let token = part(&net[0]).try_lock(LONG_NAME, Mode::Shared).unwrap();
    part(&net[1]).try_lock("z", Mode::Shared).unwrap();
    let named = [(net[0].key(LONG_NAME), token)];
    assert!(part(&net[1]).prepare(named).wait().is_err());
    assert!(part(&net[1]).commit(named).wait().is_err());
    assert_eq!(part(&net[1]).commit(NONE).wait(), Ok(()));
}
