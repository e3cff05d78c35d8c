//! A new group after a majority was lost.

use std::assert_matches;
use std::fs;
use std::time::{Duration, Instant};

use tenure::node::group::{Group, GroupError};
use tenure::node::{Node, Routing};

use crate::compaction::write_mebibytes;
use crate::members::{Members, Witness, refusals};
use crate::write_garbage;

/// The tests' locks last longer, so they show that a recovery ends them.
const LONGEST_TTL: Duration = Duration::from_millis(500);

fn recover(members: &Members, above: Option<u64>) -> Result<(), GroupError> {
    let builder = match above {
        Some(token) => members.builder(0).tokens_above(token),
        None => members.builder(0),
    };
    builder.recover(&members.network, LONGEST_TTL).wait()
}

#[test]
fn a_survivor_that_lacks_the_last_leaders_continues_above_their_tokens_after_the_wait() {
    let mut members = Members::founded(3);
    Witness::take(&members.client(), "early");
    members.crash(0);
    for host in [1, 2, 1] {
        members.elect(host);
    }
    let witness = Witness::take(&members.client(), "late");
    members.crash_all();
    members.wipe(1);
    members.wipe(2);
    let start = Instant::now();
    recover(&members, None).unwrap();
    assert!(start.elapsed() >= LONGEST_TTL);
    assert!(members.directory(0).join("log.old").exists());

    members.start_all();
    witness.assert_ended(&members.client());
    // The others have their votes.
    let witness = Witness::take(&members.client(), "new");
    members.crash(0);
    witness.assert_kept(&members.client());
}

#[test]
fn an_empty_or_damaged_directory_needs_the_highest_token() {
    let mut members = Members::founded(1);
    let mut witness = Witness::take(members.get(0).node(), "a");
    for is_damaged in [false, true] {
        members.crash(0);
        if is_damaged {
            fs::write(members.directory(0).join("log/entries.db"), [7; 8192]).unwrap();
        } else {
            members.wipe(0);
        }
        assert_matches!(recover(&members, None), Err(GroupError::UnknownTokens));
        assert_matches!(
            recover(&members, Some(u64::MAX)),
            Err(GroupError::BadOption { .. })
        );
        recover(&members, Some(witness.released.get())).unwrap();
        assert_matches!(
            Group::found(members.directory(0)),
            Err(GroupError::AlreadyFounded)
        );
        members.start(&[0]);
        witness.assert_ended(members.get(0).node());
        witness = Witness::take(members.get(0).node(), "a");
    }
}

#[test]
fn a_backup_of_a_compacted_log_is_recovered() {
    let mut members = Members::founded(1);
    (0..50).for_each(|_| write_garbage(members.get(0).node(), 1).unwrap());
    write_mebibytes(members.get(0).node(), 10);
    members.await_compaction(0, 1);
    members.crash(0);
    members.back_up(0);
    members.start(&[0]);
    assert!(members.get(0).status().first_entry > 1);
    let witness = Witness::take(members.get(0).node(), "a");
    members.crash(0);
    members.restore(0);
    recover(&members, None).unwrap();
    members.start(&[0]);
    witness.assert_ended(members.get(0).node());
}

#[test]
fn a_refused_recovery_changes_nothing() {
    let mut members = Members::founded(3);
    let witness = Witness::take(&members.client(), "a");
    members.crash(0);
    assert_matches!(
        recover(&members, None),
        Err(GroupError::StillRunning { .. })
    );
    members.crash_all();
    let other = Node::builder("shop", Routing::Ranges);
    let other = Group::builder(other, members.directory(0), &members.addresses[0]);
    let refused = other.recover(&members.network, LONGEST_TTL).wait();
    assert_matches!(refused, Err(GroupError::OtherGroup { .. }));
    members.start_all();
    witness.assert_kept(&members.client());
}

/// A peer that answers under another secret may be a member that serves.
#[test]
fn a_recovery_is_refused_while_a_peer_runs_with_another_secret() {
    let mut members = Members::founded(3);
    Witness::take(&members.client(), "a");
    members.crash(0);
    members.network = crate::options::with_another_secret();
    assert_matches!(recover(&members, None), Err(GroupError::Network(_)));
}

#[test]
fn a_member_of_the_former_group_gets_no_part_in_the_recovered_one() {
    let mut members = Members::founded(3);
    let witness = Witness::take(&members.client(), "a");
    members.crash_all();
    members.wipe(1);
    recover(&members, None).unwrap();
    members.start(&[0, 1]);
    refusals(&members, &[2]);
    witness.assert_ended(members.get(0).node());
    members.wipe(2);
    members.start(&[2]);
    members.await_voters();
}
