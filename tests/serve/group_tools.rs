//! The operator's commands for a running group. Real time.

use super::group::Group;
use super::scripts::eval;
use super::transactions::transact;
use super::{Array, Error, Number, Reply, eventually, is_error, metric, own_address, text};

fn error_contains(reply: &Reply, part: &str) -> bool {
    matches!(reply, Error(why) if why.contains(part))
}

#[test]
fn the_leadership_moves_on_request_and_all_clients_stay_connected() {
    let mut group = Group::founded();
    let mut clients = [0, 1, 2].map(|node| group.client(node));
    let mut count = 0;
    // From the leader itself, from its successor, and from the third node.
    for from in 0..3 {
        let roles @ [_, next, _] = group.roles();
        group.wait_until_ready(next);
        let transfer = format!("TENURE.GROUP TRANSFER {}", group.addresses[next]);
        assert_eq!(clients[roles[from]].ask(&transfer), text("OK"));
        assert_eq!(group.leader(), next);
        for client in &mut clients {
            count += 1;
            assert_eq!(client.ask("INCR count"), Number(count));
        }
        assert_eq!(clients[0].ask(&transfer), text("OK"), "it leads already");
    }
    let [leader, dead, other] = group.roles();
    group.take(dead).kill();
    eventually(|| (metric(&group.metrics[leader], "tenure_voters_online") < 3.0).then_some(()));
    for (node, cause) in [(dead, "not connected"), (4, "no voter has")] {
        let reply = group.ask(
            other,
            &format!("TENURE.GROUP TRANSFER {}", group.addresses[node]),
        );
        assert!(error_contains(&reply, cause), "{reply:?}");
    }
    assert_eq!(group.ask(other, "TENURE.GROUP TRANSFER"), text("OK"));
    assert_eq!(group.leader(), other);
}

#[test]
fn only_the_operator_flushes_or_changes_the_group_also_through_a_follower() {
    let mut group = Group::new();
    for node in 0..3 {
        group.start(node, &["--operator-password", "secret"]);
    }
    let [leader, follower, other] = group.roles();
    let (mut client, remove) = (
        group.client(follower),
        format!("TENURE.GROUP REMOVE {}", group.addresses[other]),
    );
    client.ask("SET job a");
    for command in [
        "FLUSHALL",
        &remove,
        "TENURE.GROUP TRANSFER",
        &eval("redis.call('flushdb')", "0"),
    ] {
        assert!(
            error_contains(&client.ask(command), "no permissions"),
            "{command}"
        );
    }
    assert!(
        matches!(transact(&mut client, &["FLUSHDB"]), Array(replies) if is_error(&replies[0], "NOPERM"))
    );
    assert!(error_contains(&client.ask("NEXT 0 1 0"), "unknown command"));
    assert_eq!(client.ask("DBSIZE"), Number(1));

    assert_eq!(client.ask("AUTH operator secret"), text("OK"));
    assert_eq!(client.ask("FLUSHDB"), text("OK"));
    let address = client
        .replies
        .get_ref()
        .local_addr()
        .expect("it is connected");
    assert!(
        group
            .log(leader)
            .lines()
            .any(|line| line.contains("FLUSHDB") && line.contains(&address.to_string()))
    );
    client.ask("RESET");
    assert!(is_error(&client.ask("FLUSHDB"), "NOPERM"));
}

#[test]
fn a_follower_with_the_operators_password_protects_a_leader_without_it() {
    let mut group = Group::founded();
    let [_, follower, _] = group.roles();
    group.take(follower).end();
    group.start(follower, &["--operator-password", "secret"]);
    for command in ["FLUSHALL", &eval("redis.call('flushall')", "0")] {
        assert!(error_contains(
            &group.ask(follower, command),
            "no permissions"
        ));
    }
}

#[test]
fn a_password_is_added_by_rolling_restarts() {
    let mut group = Group::founded();
    assert_eq!(group.ask(0, "SET job a NX"), text("OK"));
    let options = ["--password", "secret", "--password-optional"];
    for options in [&options[..], &options[..2]] {
        for node in 0..3 {
            group.take(node).end();
            group.start(node, options);
            group.wait_until_ready(node);
            let mut client = group.client(node);
            assert_eq!(
                is_error(&client.ask("GET job"), "NOAUTH"),
                options.len() == 2
            );
            assert_eq!(client.ask("AUTH secret"), text("OK"));
            assert_eq!(client.ask("GET job"), text("a"));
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
            assert_eq!(group.ask(node, "TENURE.TOKEN job a"), Number(token));
        }
        // The log has them, so the list is not needed any more.
        eventually(|| (group.status(0, "leader") == group.addresses[group.leader()]).then_some(()));
        eventually(|| {
            (0..3)
                .any(|node| {
                    group
                        .log(node)
                        .contains(&format!("moved to {}", group.addresses[0]))
                })
                .then_some(())
        });
    }
}

#[test]
fn a_new_group_of_one_is_founded_as_its_error_advises() {
    let mut group = Group::new();
    let own = group.addresses[0].clone();
    group.start(0, &["--peers", &own]);
    assert!(error_contains(
        &group.client(0).ask("SET job a NX"),
        "send TENURE.GROUP FOUND"
    ));
    assert_eq!(group.ask(0, "TENURE.GROUP FOUND"), text("OK"));
    assert_eq!(group.ask(0, "SET job a NX"), text("OK"));
    assert!(error_contains(
        &group.ask(0, "TENURE.GROUP FOUND"),
        "already"
    ));
    group.start(1, &["--peers", &own]);
    assert!(error_contains(
        &group.ask(1, "TENURE.GROUP FOUND"),
        "another node"
    ));

    // The first node loses its disk after the group has grown. It has heard of the group, so it
    // founds no other.
    assert_eq!(
        group.ask(0, &format!("TENURE.GROUP ADD {}", group.addresses[1])),
        text("OK")
    );
    group.take(0).kill();
    std::fs::remove_dir_all(group.data(0)).expect("removed");
    group.start(0, &["--peers", &own]);
    eventually(|| {
        group
            .status(0, "waiting")
            .contains("not a member")
            .then_some(())
    });
    assert!(error_contains(
        &group.ask(0, "TENURE.GROUP FOUND"),
        "not a member"
    ));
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
    eventually(|| {
        lines(&group, other)
            .iter()
            .all(|line| line.ends_with(&online))
            .then_some(())
    });
    let address = group.addresses[removed].clone();
    assert_eq!(
        group.ask(leader, &format!("TENURE.GROUP REMOVE {address}")),
        text("OK")
    );
    for is_restarted in [false, true] {
        if is_restarted {
            group.take(removed).kill();
            group.start(removed, &[]);
        }
        eventually(|| (group.status(removed, "role") == "outsider").then_some(()));
        assert!(!lines(&group, removed).concat().contains(&address));
        eventually(|| {
            error_contains(&group.client(removed).ask("GET job"), "was removed").then_some(())
        });
    }
    assert_eq!(
        group.ask(leader, &format!("TENURE.GROUP ADD {address}")),
        text("OK")
    );
    group.wait_until_ready(removed);
}
