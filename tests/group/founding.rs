//! A group is founded once, and only when its operator says so.

use std::assert_matches;
use std::fs;
use std::net::TcpStream;

use tenure::node::group::{Group, GroupError};
use tenure_test_support::timeout::eventually;

use crate::members::{Members, Witness, refusals};

#[test]
fn new_members_found_nothing_without_the_mark() {
    for count in [1, 3] {
        let members = Members::new(count);
        let errors = refusals(&members, &members.peers);
        // The others may have seen the first one stop.
        let is_unfounded = |error: &GroupError| matches!(error, GroupError::NotFounded);
        assert!(errors.iter().any(is_unfounded), "{errors:?}");
    }
}

#[test]
fn the_mark_may_come_later_and_is_used_up() {
    let mut members = Members::new(3);
    let joining = [0, 1, 2].map(|host| members.join(host));
    let admin = members.admin();
    eventually("the advice", || {
        let waiting = admin.status().wait().ok().and_then(|status| status.waiting);
        waiting.is_some_and(|advice| advice.contains("Group::found"))
    });
    let mark = members.directory(2).join("found");
    fs::write(&mark, "").unwrap();
    for (host, joining) in joining.into_iter().enumerate() {
        members.keep(host, joining);
    }
    assert!(!mark.exists());
    for host in 0..3 {
        assert_matches!(
            Group::found(members.directory(host)),
            Err(GroupError::AlreadyFounded)
        );
    }
}

#[test]
fn a_new_group_waits_for_all_its_peers() {
    let members = Members::new(3);
    Group::found(members.directory(0)).unwrap();
    for error in refusals(&members, &[0, 1]) {
        assert_matches!(error, GroupError::Waiting { .. });
    }
}

#[test]
fn members_that_have_all_lost_their_logs_found_nothing() {
    let mut members = Members::founded(3);
    members.crash_all();
    (0..3).for_each(|host| members.wipe(host));
    let errors = refusals(&members, &[0, 1, 2]);
    let is_unfounded = |error: &GroupError| matches!(error, GroupError::NotFounded);
    assert!(errors.iter().any(is_unfounded), "{errors:?}");
}

#[test]
fn a_mark_on_a_wiped_member_founds_no_second_group() {
    let mut members = Members::founded(3);
    let client = members.client();
    let witness = Witness::take(&client, "a");
    members.crash(0);
    members.wipe(0);
    Group::found(members.directory(0)).unwrap();
    members.start(&[0]);
    witness.assert_kept(members.get(0).node());
    assert!(!members.directory(0).join("found").exists());
}

#[test]
fn a_member_alone_keeps_its_locks_and_tokens_through_crashes() {
    let mut members = Members::founded(1);
    let mut witnesses = vec![];
    for life in 0..3 {
        witnesses.push(Witness::take(members.get(0).node(), &life.to_string()));
        members.crash(0);
        members.start(&[0]);
        for witness in &witnesses {
            witness.assert_kept(members.get(0).node());
        }
    }
}

#[test]
fn a_member_alone_refuses_a_wiped_or_copied_directory_at_once() {
    let mut members = Members::founded(1);
    members.crash(0);
    members.back_up(0);
    members.restore(0);
    let join = || members.builder(0).join_timeout(crate::LONG);
    let error = join().join(&members.network).wait().unwrap_err();
    assert_matches!(&error, GroupError::Waiting { reason, .. } if reason.contains("copy"));
    members.wipe(0);
    let error = join().join(&members.network).wait().unwrap_err();
    assert_matches!(error, GroupError::NotFounded);
}

#[test]
fn a_member_stops_when_its_join_is_dropped() {
    let members = Members::new(3);
    let builder = members.builder(0).join_timeout(crate::LONG);
    let joining = builder.join(&members.network);
    let address = &members.addresses[0];
    eventually("it listens", || TcpStream::connect(address).is_ok());
    drop(joining);
    eventually("it stops", || TcpStream::connect(address).is_err());
}
