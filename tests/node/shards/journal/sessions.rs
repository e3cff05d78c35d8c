//! After a failover, a node tells a new session by id from one that is lost or over (I1).

use tenure::{Session, SessionError};

use super::remote::groups;
use super::*;

fn session(node: &Node) -> Session<'_> {
    node.session_by_id(HolderId::new(1, 1), TTL).unwrap()
}

#[test]
fn a_session_that_a_failover_has_lost_is_not_durable() {
    for group in groups() {
        session(&group[0]).try_acquire("a").unwrap().detach();
        group.take_over(1, 2);
        let durable = session(&group[1]).durable();
        group.commit(1);
        assert_eq!(durable.now(), Some(Err(DurableError::SessionOver)));
    }
}

#[test]
fn a_session_stays_over_however_late_the_failover_comes() {
    for (closes, seconds) in [(false, 45), (false, 200), (true, 45), (true, 200)] {
        for group in groups() {
            session(&group[0]).try_acquire("a").unwrap().detach();
            group.commit(0);
            if closes {
                session(&group[0]).close().unwrap();
            }
            group.net.pass(seconds, || drop(group.commit(0)));
            group.take_over(1, 2);
            assert_eq!(session(&group[1]).keep_alive(), Err(SessionError::Over));
            assert!(!session(&group[1]).is_live());
        }
    }
}

#[test]
fn a_heartbeat_that_a_follower_has_refused_does_not_end_a_new_session() {
    for group in groups() {
        assert!(session(&group[1]).keep_alive().is_err());
        group
            .net
            .pass(100, || assert!(session(&group[0]).keep_alive().is_ok()));
        group.take_over(1, 2);
        assert!(session(&group[1]).keep_alive().is_ok());
    }
}

#[test]
fn a_leader_that_is_cut_off_does_not_call_a_session_durably_over() {
    for has_span in [false, true] {
        for group in groups() {
            session(&group[0]).try_acquire("a").unwrap().detach();
            group.commit(0);
            group.journals[1].lead(&group.span, 2).unwrap();
            group
                .net
                .pass(31, || assert!(session(&group[1]).keep_alive().is_ok()));
            let mut first = session(&group[0]);
            if has_span {
                first = first.within(&group.span);
            }
            let durable = first.durable();
            assert_eq!(durable.now(), None);
            group.commit(1);
            assert!(matches!(
                durable.now(),
                Some(Err(DurableError::NotServed { .. }))
            ));
        }
    }
}
