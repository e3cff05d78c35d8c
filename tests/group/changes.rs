//! Members are added, removed, replaced and stopped while locks are held.

use std::assert_matches;
use std::fs;
use std::net::TcpListener;

use tenure::node::group::{Admin, GroupError, Role};
use tenure_test_support::observed::assert_says;
use tenure_test_support::timeout::eventually;

use crate::holder;
use crate::members::{Members, Witness, refusals};

/// Starts that host, and makes the change once it answers.
#[track_caller]
fn admit(members: &mut Members, host: usize, old: Option<usize>) {
    let joining = members.join(host);
    let (admin, new) = (members.admin(), &members.addresses[host]);
    let newcomer = Admin::new(&members.network, [new]).unwrap();
    eventually("its start", || newcomer.status().wait().is_ok());
    let change = match old {
        Some(old) => admin.replace(&members.addresses[old], new),
        None => admin.add(new),
    };
    change.wait().unwrap();
    members.keep(host, joining);
    members.peers.retain(|peer| Some(*peer) != old);
    members.peers.push(host);
    members.await_voters();
}

#[test]
fn one_member_grows_to_five_which_serve_without_two() {
    let mut members = Members::founded(1);
    let client = members.client();
    let witness = Witness::take(&client, "a");
    (1..5).for_each(|host| admit(&mut members, host, None));
    members.crash(0);
    witness.assert_kept(&client);
    members.crash_leader();
    witness.assert_kept(&client);
}

#[test]
fn the_leader_is_removed_until_one_member_is_left() {
    let mut members = Members::founded(3);
    let client = members.client();
    let witness = Witness::take(&client, "a");
    for _ in 0..2 {
        let leader = members.leader();
        let removal = members
            .get(leader)
            .admin()
            .remove(&members.addresses[leader]);
        removal.wait().unwrap();
        witness.assert_kept(&client);
        eventually("the removed member's notice", || {
            members.get(leader).status().role == Role::Outsider
        });
        assert_matches!(members.get(leader).check(), Err(GroupError::Waiting { .. }));
        members.crash(leader);
        members.peers.retain(|peer| *peer != leader);
        members.await_voters();
    }
    let last = &members.addresses[members.leader()];
    assert_matches!(
        members.admin().remove(last).wait(),
        Err(GroupError::NotChanged { .. })
    );
    witness.assert_kept(&client);
}

#[test]
fn a_removed_member_does_not_come_back_by_itself() {
    let mut members = Members::founded(3);
    members.crash(2);
    members
        .admin()
        .remove(&members.addresses[2])
        .wait()
        .unwrap();
    assert_says(&refusals(&members, &[2])[0].to_string(), &["removed"]);
    members.wipe(2);
    assert_says(&refusals(&members, &[2])[0].to_string(), &["add it"]);
    assert_eq!(members.admin().status().wait().unwrap().members.len(), 2);
}

#[test]
fn a_client_and_an_admin_follow_while_all_members_are_replaced() {
    let mut members = Members::founded(3);
    let (client, admin) = (members.client(), members.admin());
    let witness = Witness::take(&client, "a");
    members.elect(1);
    // A dead member, the leader, and any member.
    members.crash(0);
    admit(&mut members, 3, Some(0));
    for old in [1, 2] {
        admit(&mut members, old + 3, Some(old));
        witness.assert_kept(&client);
        admin.status().wait().unwrap();
        members.crash(old);
    }
    witness.assert_kept(&client);
    assert_eq!(admin.status().wait().unwrap().role, Role::Leader);
}

#[test]
fn a_change_that_cannot_work_is_refused_with_its_reason() {
    let mut members = Members::founded(3);
    members.elect(0);
    members.crash(2);
    let [_, second, dead, absent, ..] = &members.addresses;
    let admin = members.admin();
    for (change, reason) in [
        (admin.add(absent).wait(), "start the new node first"),
        (admin.remove(absent).wait(), "no member has the address"),
        (admin.remove(second).wait(), "no majority"),
        (admin.replace(dead, second).wait(), "a member already"),
        (admin.hand_over(Some(absent)).wait(), absent),
        (admin.hand_over(Some(dead)).wait(), ""),
    ] {
        assert_matches!(&change, Err(GroupError::NotChanged { .. }));
        assert_says(&change.unwrap_err().to_string(), &[reason]);
    }
    assert_matches!(admin.add("no port").wait(), Err(GroupError::Network(_)));
    assert_eq!(admin.status().wait().unwrap().members.len(), 3);
}

#[test]
fn a_hand_over_keeps_the_locks() {
    let members = Members::founded(3);
    let client = members.client();
    let witness = Witness::take(&client, "a");
    let admin = Admin::new(&members.network, [&members.addresses[0]]).unwrap();
    let first = members.leader();
    admin.hand_over(None).wait().unwrap();
    assert_ne!(members.leader(), first);
    witness.assert_kept(&client);
    let address = &members.addresses[first];
    admin.hand_over(Some(address)).wait().unwrap();
    assert_eq!(
        admin.status().wait().unwrap().leader.as_ref(),
        Some(address)
    );
    witness.assert_kept(&client);
}

#[test]
fn a_shutdown_frees_the_port_and_the_directory_and_keeps_the_locks() {
    let mut members = Members::founded(3);
    let client = members.client();
    for host in 0..3 {
        members.elect(host);
        let member = members.get(host).clone();
        let witness = Witness::take(member.node(), &host.to_string());
        drop(
            member
                .node()
                .try_acquire("dropped", 1, crate::LONG)
                .unwrap(),
        );
        member.shutdown().wait().unwrap();
        drop(TcpListener::bind(member.address()).unwrap());
        let directory = std::fs::File::open(members.directory(host)).unwrap();
        directory.try_lock().unwrap();
        directory.unlock().unwrap();
        assert_matches!(member.check(), Err(GroupError::Stopped));
        member.shutdown().wait().unwrap();
        assert!(member.node().try_acquire("late", 1, crate::LONG).is_err());
        witness.assert_kept(&client);
        assert_eq!(holder(&client, "dropped"), None);
        members.start(&[host]);
    }
}

#[test]
fn a_member_at_a_new_address_is_told_to_have_itself_replaced() {
    let mut members = Members::founded(3);
    let client = members.client();
    let witness = Witness::take(&client, "a");
    members.get(2).shutdown().wait().unwrap();
    members.crash(2);
    fs::rename(members.directory(2), members.directory(3)).unwrap();
    members.peers = vec![0, 1];
    let advice = format!(
        "replace {} by {}",
        members.addresses[2], members.addresses[3]
    );
    let error = refusals(&members, &[3]).remove(0);
    assert!(error.to_string().contains(&advice), "{error}");
    admit(&mut members, 3, Some(2));
    witness.assert_kept(&client);
}
