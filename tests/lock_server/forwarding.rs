//! The clients of a group's followers, while the leader fails. Real time.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::thread;

use rustix::process::Signal;

use super::group::Group;
use super::transactions::transact;
use super::{Array, Client, Nil, Number, Reply, http_get, is_error, text, wait_until};

/// Counts to the next number in each of these ways, with reads between. Every reply shows how often
/// the command has run.
pub(super) fn count(client: &mut Client, name: &str, way: usize, last: i64) -> Option<i64> {
    let (next, incr, get) = (last + 1, format!("INCR {name}"), format!("GET {name}"));
    let (replies, expected): (Vec<Reply>, _) = match way {
        0 => (vec![client.ask(&incr)], vec![Number(next)]),
        1 => (
            client.pipeline([get.clone(), incr, get]),
            vec![
                text(&last.to_string()),
                Number(next),
                text(&next.to_string()),
            ],
        ),
        _ => (
            vec![transact(client, &[&incr])],
            vec![Array(vec![Number(next)])],
        ),
    };
    // Then each has run or not, as its own reply says.
    if replies.iter().any(|reply| is_error(reply, "CLUSTERDOWN")) {
        return (!is_error(&replies[replies.len() / 2], "CLUSTERDOWN")).then_some(next);
    }
    assert_eq!(replies, expected, "{name}");
    Some(next)
}

#[test]
fn commands_under_way_run_once_and_their_clients_stay_connected_when_leaders_are_killed() {
    let mut group = Group::founded();
    for round in 0..3 {
        let [leader, one, other] = group.roles();
        let (is_over, done) = (AtomicBool::new(false), AtomicI64::new(0));
        let progress = |steps| {
            let end = done.load(Ordering::Relaxed) + steps;
            wait_until(|| done.load(Ordering::Relaxed) > end);
        };
        thread::scope(|scope| {
            scopeguard::defer!(is_over.store(true, Ordering::Relaxed));
            for number in 0..12 {
                let mut client = group.client([one, other][number % 2]);
                let name = format!("{round}-{number}");
                let (is_over, done) = (&is_over, &done);
                group.assert_ok(leader, &format!("SET {name} 0"));
                scope.spawn(move || {
                    let mut last = 0;
                    while !is_over.load(Ordering::Relaxed) {
                        if let Some(next) = count(&mut client, &name, number % 3, last) {
                            last = next;
                            done.fetch_add(1, Ordering::Relaxed);
                        }
                    }
                });
            }
            progress(100);
            group.take(leader).kill();
            progress(100);
        });
        group.start(leader, &[]);
        group.wait_until_ready(leader);
    }
}

/// The leader can't commit the grant. The followers find it in their sockets, and the next leader
/// commits it.
#[test]
fn a_waiter_gets_the_item_that_a_killed_leader_has_given_it() {
    let mut group = Group::founded();
    for _ in 0..10 {
        let [leader, one, other] = group.roles();
        let (mut waiter, mut pusher) = (group.client(one), group.client(leader));
        waiter.send("BLPOP queue 0");
        wait_until(|| group.metric(leader, "tenure_waiting") > 0.0);
        let signal = |group: &Group, signal| {
            for node in [one, other] {
                group.server(node).signal(signal);
            }
        };
        let last_entry = group.status(leader, "last_entry");
        signal(&group, Signal::STOP);
        pusher.send("RPUSH queue first");
        // On a busy machine, the lead may end before the push is in the log.
        wait_until(|| {
            group.status(leader, "last_entry") != last_entry
                || group.metric(leader, "tenure_leader") < 1.0
        });
        group.take(leader).kill();
        signal(&group, Signal::CONT);
        group.ask(other, "RPUSH queue second");
        let (item, rest) = (waiter.read(), group.ask(other, "LPOP queue"));
        if item == Array(vec![text("queue"), text("first")]) {
            return assert_eq!(rest, text("second"));
        }
        // The entry has not reached them.
        assert_eq!(
            (item, rest),
            (Array(vec![text("queue"), text("second")]), Nil)
        );
        group.start(leader, &[]);
        group.wait_until_ready(leader);
    }
    panic!("no follower has stored the entry");
}

/// The leader closes the connection of a follower that is silent, and stays the leader.
#[test]
fn a_waiter_waits_on_when_its_node_has_lost_the_connection_to_the_leader() {
    let group = Group::founded();
    let [leader, follower, _] = group.roles();
    let mut waiter = group.client(follower);
    waiter.send("BLPOP queue 0");
    let wait_for = |is_waiting| {
        wait_until(|| (group.metric(leader, "tenure_waiting") > 0.0) == is_waiting);
    };
    wait_for(true);
    let paused = group.server(follower);
    paused.signal(Signal::STOP);
    wait_for(false);
    group.assert_reply(leader, "RPUSH queue a b", 2);
    paused.signal(Signal::CONT);
    assert_eq!(waiter.read(), Array(vec![text("queue"), text("a")]));
    waiter.assert_reply("LRANGE queue 0 -1", Array(vec![text("b")]));
}

#[test]
fn the_clients_of_other_nodes_do_not_count_against_the_leaders_limit() {
    let group = Group::new().found_with(&["--max-clients", "40"]);
    let [_, one, other] = group.roles();
    let mut clients: Vec<_> = (0..60)
        .map(|number| group.client([one, other][number % 2]))
        .collect();
    for (client, number) in clients.iter_mut().zip(1..) {
        client.assert_reply("INCR count", number);
    }
}

#[test]
fn a_node_without_a_leader_is_not_ready_and_keeps_no_subscribers() {
    let mut group = Group::founded();
    let [leader, alone, other] = group.roles();
    let mut subscriber = group.client(alone);
    subscriber.ask("SUBSCRIBE news");
    group.take(other).kill();
    group.take(leader).kill();
    assert!(subscriber.is_closed());
    group.assert_no_service(alone, "SUBSCRIBE news");
    group.start(other, &[]);
    group.wait_until_ready(alone);
    assert!(matches!(
        group.client(alone).ask("SUBSCRIBE news"),
        Array(_)
    ));
}

/// No election comes before the test times out.
#[test]
fn a_follower_reports_a_lost_leader_long_before_it_stands_for_election() {
    let mut group = Group::new().found_with(&["--election-timeout", "60s"]);
    let [leader, follower, _] = group.roles();
    group.wait_until_ready(follower);
    let mut client = group.client(follower);
    let mut link = || client.field("INFO replication", "master_link_status");
    assert_eq!(link(), "up");
    let lost = group.take(leader);
    lost.signal(Signal::STOP);
    wait_until(|| http_get(&group.metrics[follower], "/readyz").contains("503"));
    lost.kill();
    wait_until(|| link() == "down");
    assert_eq!(group.status(follower, "leader"), group.addresses[leader]);
}
