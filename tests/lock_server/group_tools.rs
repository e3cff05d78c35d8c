//! The operator's commands for a running group. Real time.

use super::group::Group;
use super::scripts::eval;
use super::transactions::transact;
use super::{Array, Error, assert_error_has, is_error, own_address, text, wait_until};

#[test]
fn the_leadership_moves_on_request_and_all_clients_stay_connected() {
    let mut group = Group::founded();
    let mut clients = [0, 1, 2].map(|node| group.client(node));
    let mut count = 0;
    // From the leader itself, from its successor, and from the third node.
    for from in 0..3 {
        let roles @ [_, next, _] = group.roles();
        group.wait_until_ready(next);
        let transfer = group.command("TRANSFER", next);
        clients[roles[from]].assert_ok(&transfer);
        assert_eq!(group.leader(), next);
        for client in &mut clients {
            count += 1;
            client.assert_reply("INCR count", count);
        }
        assert_eq!(clients[0].ask(&transfer), text("OK"), "it leads already");
    }
    let [leader, dead, other] = group.roles();
    group.take(dead).kill();
    wait_until(|| group.metric(leader, "tenure_voters_online") < 3.0);
    for (node, cause) in [(dead, "not connected"), (4, "no voter has")] {
        let reply = group.ask(other, &group.command("TRANSFER", node));
        assert_error_has(&reply, cause);
    }
    group.assert_ok(other, "TENURE.GROUP TRANSFER");
    assert_eq!(group.leader(), other);
}

#[test]
fn only_the_operator_flushes_or_changes_the_group_also_through_a_follower() {
    let group = Group::new().found_with(&["--operator-password", "secret"]);
    let [leader, follower, other] = group.roles();
    let (mut client, remove) = (group.client(follower), group.command("REMOVE", other));
    client.ask("SET job a");
    for command in [
        "FLUSHALL",
        &remove,
        "TENURE.GROUP TRANSFER",
        &eval("redis.call('flushdb')", "0"),
    ] {
        assert_error_has(&client.ask(command), "no permissions");
    }
    assert!(
        matches!(transact(&mut client, &["FLUSHDB"]), Array(replies) if is_error(&replies[0], "NOPERM"))
    );
    assert_error_has(&client.ask("NEXT 0 1 0"), "unknown command");
    client.assert_reply("DBSIZE", 1);

    client.assert_ok("AUTH operator secret");
    client.assert_ok("FLUSHDB");
    let address = client.address();
    let is_logged = |line: &str| line.contains("FLUSHDB") && line.contains(&address);
    assert!(group.log(leader).lines().any(is_logged));
    client.ask("RESET");
    client.assert_error("FLUSHDB", "NOPERM");
}

#[test]
fn a_follower_with_the_operators_password_protects_a_leader_without_it() {
    let mut group = Group::founded();
    let [_, follower, _] = group.roles();
    group.restart(follower, &["--operator-password", "secret"]);
    for command in ["FLUSHALL", &eval("redis.call('flushall')", "0")] {
        assert_error_has(&group.ask(follower, command), "no permissions");
    }
}

#[test]
fn a_password_is_added_by_rolling_restarts() {
    let mut group = Group::founded();
    group.assert_ok(0, "SET job a NX");
    let options = ["--password", "secret", "--password-optional"];
    for options in [&options[..], &options[..2]] {
        for node in 0..3 {
            group.restart(node, options);
            group.wait_until_ready(node);
            let mut client = group.client(node);
            assert_eq!(
                is_error(&client.ask("GET job"), "NOAUTH"),
                options.len() == 2
            );
            client.assert_ok("AUTH secret");
            client.assert_reply("GET job", "a");
        }
    }
}

#[test]
fn all_nodes_move_to_other_addresses_or_to_those_of_each_other() {
    let mut group = Group::founded();
    let token = group.client(0).token("TENURE.LOCK job a PX 600000");
    for is_new in [true, false] {
        (0..3).for_each(|node| group.take(node).kill());
        if is_new {
            group.addresses[..3].fill_with(own_address);
        } else {
            group.addresses[..3].rotate_left(1);
        }
        (0..3).for_each(|node| group.start(node, &[]));
        for node in 0..3 {
            group.assert_reply(node, "TENURE.TOKEN job a", token);
        }
        // The log has them, so the list is not needed any more.
        wait_until(|| group.status(0, "leader") == group.addresses[group.leader()]);
        let moved = format!("moved to {}", group.addresses[0]);
        wait_until(|| (0..3).any(|node| group.log(node).contains(&moved)));
    }
}

#[test]
fn a_new_group_of_one_is_founded_as_its_error_advises() {
    let mut group = Group::new();
    let own = group.addresses[0].clone();
    group.start(0, &["--peers", &own]);
    assert_error_has(
        &group.client(0).ask("SET job a NX"),
        "send TENURE.GROUP FOUND",
    );
    group.assert_ok(0, "TENURE.GROUP FOUND");
    group.assert_ok(0, "SET job a NX");
    assert_error_has(&group.ask(0, "TENURE.GROUP FOUND"), "already");
    group.start(1, &["--peers", &own]);
    assert_error_has(&group.ask(1, "TENURE.GROUP FOUND"), "another node");

    // The first node loses its disk after the group has grown. It has heard of the group, so it
    // founds no other.
    group.assert_ok(0, &group.command("ADD", 1));
    group.take(0).kill();
    std::fs::remove_dir_all(group.data(0)).expect("removed");
    group.start(0, &["--peers", &own]);
    wait_until(|| group.status(0, "waiting").contains("not a member"));
    assert_error_has(&group.ask(0, "TENURE.GROUP FOUND"), "not a member");
}

#[test]
fn every_node_shows_which_members_are_online_and_a_removed_one_knows_it() {
    let mut group = Group::founded();
    let [leader, removed, other] = group.roles();
    let lines = |group: &Group, node| {
        (0..3)
            .map(|member| group.status(node, &format!("node{member}")))
            .collect::<Vec<_>>()
    };
    let online = format!("online=1,version={}", env!("CARGO_PKG_VERSION"));
    wait_until(|| {
        lines(&group, other)
            .iter()
            .all(|line| line.ends_with(&online))
    });
    let address = group.addresses[removed].clone();
    group.assert_ok(leader, &format!("TENURE.GROUP REMOVE {address}"));
    for is_restarted in [false, true] {
        if is_restarted {
            group.take(removed).kill();
            group.start(removed, &[]);
        }
        wait_until(|| group.status(removed, "role") == "outsider");
        assert!(!lines(&group, removed).concat().contains(&address));
        wait_until(
            || matches!(group.client(removed).ask("GET job"), Error(why) if why.contains("was removed")),
        );
    }
    group.assert_ok(leader, &format!("TENURE.GROUP ADD {address}"));
    group.wait_until_ready(removed);
}
