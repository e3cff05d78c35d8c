//! Directories that are lost, old, damaged or of another program.

use std::assert_matches;
use std::fs;

use tenure::node::group::{Group, GroupError};
use tenure::node::{Node, Routing};
use tenure_test_support::observed::assert_says;

use crate::members::{Members, Witness, refusals};
use crate::{LONG, SHORT, network, node};

#[test]
fn each_member_in_turn_is_wiped_and_comes_back_by_itself() {
    let mut members = Members::founded(3);
    let client = members.client();
    let witness = Witness::take(&client, "a");
    for host in 0..3 {
        members.crash(host);
        members.wipe(host);
        members.start(&[host]);
        members.await_voters();
    }
    witness.assert_kept(&client);
}

#[test]
fn two_wiped_members_of_three_grant_nothing() {
    let mut members = Members::founded(3);
    members.elect(0);
    let client = network().patience(SHORT);
    let client = client
        .connect(node(), &members.addresses[..3])
        .wait()
        .unwrap();
    for host in [1, 2] {
        members.crash(host);
        members.wipe(host);
    }
    let joining = [1, 2].map(|host| {
        let builder = members.builder(host).join_timeout(2 * SHORT);
        builder.join(&members.network)
    });
    assert!(client.try_acquire("a", 1, LONG).is_err());
    for joining in joining {
        // The leader may have sent it the log before it has missed its majority. It gets no vote.
        assert_matches!(
            joining.wait(),
            Err(GroupError::Waiting { .. } | GroupError::NoLeader { .. })
        );
    }
    assert_matches!(members.get(0).check(), Err(GroupError::NoLeader { .. }));
    // A change that gives a vote begins with the old voters and the new one together.
    let listed = members.get(0).status().members;
    assert_eq!(listed.iter().filter(|one| one.is_voter).count(), 3);
}

/// Only 0 and 1 have the lock. Then 1 forgets it, and would make a majority with 2.
#[test]
fn a_member_with_an_old_copy_elects_no_leader_that_lacks_a_lock() {
    let mut members = Members::founded(3);
    members.crash(1);
    members.back_up(1);
    members.start(&[1]);
    members.crash(2);
    let witness = Witness::take(&members.client(), "a");
    members.crash_all();
    members.restore(1);
    refusals(&members, &[1, 2]);
    members.start_all();
    witness.assert_kept(&members.client());
    members.crash(0);
    witness.assert_kept(&members.client());
}

#[test]
fn members_that_are_all_restored_do_not_serve() {
    let mut members = Members::founded(3);
    members.crash_all();
    for host in 0..3 {
        members.back_up(host);
        members.restore(host);
    }
    for error in refusals(&members, &[0, 1, 2]) {
        assert_says(&error.to_string(), &["copy", "recover"]);
    }
}

#[test]
fn a_damaged_or_missing_file_is_refused_and_the_others_refill_an_empty_directory() {
    let mut members = Members::founded(3);
    let witness = Witness::take(&members.client(), "a lock to be found");
    members.elect(0);
    members.get(0).shutdown().wait().unwrap();
    let path = members.directory(0).join("log/entries.db");
    let mut bytes = fs::read(&path).unwrap();
    let key = bytes.windows(18).position(|at| at == b"a lock to be found");
    bytes[key.expect("the log has the key")] ^= 1;
    fs::write(&path, bytes).unwrap();
    assert_matches!(members.join(0).wait(), Err(GroupError::Damaged { .. }));
    fs::remove_file(&path).unwrap();
    assert_matches!(members.join(0).wait(), Err(GroupError::Damaged { .. }));
    fs::remove_dir_all(members.directory(0).join("log")).unwrap();
    assert_matches!(members.join(0).wait(), Err(GroupError::Damaged { .. }));
    members.wipe(0);
    members.start(&[0]);
    members.elect(0);
    witness.assert_kept(members.get(0).node());
}

#[test]
fn a_directory_is_refused_under_another_name_or_routing_and_stays_intact() {
    let mut members = Members::founded(1);
    let witness = Witness::take(members.get(0).node(), "a");
    members.crash(0);
    let join = |node| {
        let builder = Group::builder(node, members.directory(0), &members.addresses[0]);
        builder.join(&members.network).wait().unwrap_err()
    };
    let error = join(Node::builder("shop", Routing::Ranges));
    assert_matches!(error, GroupError::OtherGroup { name, .. } if name == "bank");
    let error = join(Node::builder("bank", Routing::Hashed { slots: 16 }));
    assert_says(&error.to_string(), &["routing"]);
    members.start(&[0]);
    witness.assert_kept(members.get(0).node());
}

#[test]
fn a_directory_has_one_member_at_a_time() {
    let members = Members::founded(1);
    let second = Group::builder(node(), members.directory(0), &members.addresses[1]);
    let error = second.join(&members.network).wait().unwrap_err();
    assert_matches!(error, GroupError::Storage(cause) if cause.kind() == std::io::ErrorKind::ResourceBusy);
    members.get(0).check().unwrap();
}

#[cfg(feature = "serve")]
#[test]
fn a_lock_server_and_a_member_refuse_each_other_s_directories() {
    use std::process::{Command, Stdio};

    let mut members = Members::founded(1);
    members.crash(0);
    let serve = |members: &Members, host| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tenure"));
        command.args(["serve", "--listen", &members.addresses[5], "--data"]);
        command.arg(members.directory(host)).stdout(Stdio::null());
        command.stderr(Stdio::piped()).spawn().unwrap()
    };
    let refused = serve(&members, 0).wait_with_output().unwrap();
    assert_says(&String::from_utf8_lossy(&refused.stderr), &["`Group`"]);
    members.start(&[0]);

    let mut server = scopeguard::guard(serve(&members, 1), |mut server| _ = server.kill());
    let tokens = members.directory(1).join("tokens");
    tenure_test_support::timeout::eventually("its files", || tokens.exists());
    server.kill().unwrap();
    server.wait().unwrap();
    let error = members.join(1).wait().unwrap_err();
    assert_says(&error.to_string(), &["a lock server"]);
}
