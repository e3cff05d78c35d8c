//! The own clients of a leader that is deposed. Real time.

use std::net::Shutdown;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use rustix::process::Signal;

use super::forwarding::count;
use super::group::{Group, LONG_LEADER_TIMEOUT};
use super::{Array, Client, Nil, Number, Reply, text, wait_until};

/// Sends commands, and returns when the leader has put the first into its log, or has given up.
fn send_into_log(group: &Group, leader: usize, client: &mut Client, commands: &[&str]) {
    let last_entry = group.status(leader, "last_entry");
    client
        .write(&(commands.join("\r\n") + "\r\n"))
        .expect("it is connected");
    wait_until(|| {
        group.status(leader, "last_entry") != last_entry
            || group.metric(leader, "tenure_leader") < 1.0
    });
}

/// Runs `work` while the leader is alone. Then the others elect a leader without its last entries.
fn lose_batches(group: &mut Group, [leader, one, other]: [usize; 3], work: impl FnOnce(&Group)) {
    group.take(one).kill();
    group.take(other).kill();
    work(group);
    group.depose(leader, |group| {
        group.start(one, LONG_LEADER_TIMEOUT);
        group.start(other, LONG_LEADER_TIMEOUT);
        group.assert_reply(one, "INCRBY count 100", 100);
    });
}

fn ready_group() -> Group {
    let group = Group::new().found_with(LONG_LEADER_TIMEOUT);
    (0..3).for_each(|node| group.wait_until_ready(node));
    group
}

#[test]
fn the_commands_of_lost_batches_run_at_the_next_leader_in_their_order() {
    let mut group = ready_group();
    let roles @ [leader, ..] = group.roles();
    let [mut client, mut waiter] = [(); 2].map(|()| group.client(leader));
    waiter.send("BLPOP queue 0");
    client.wait_for_waiters(1);
    let (ok, queued) = (|| text("OK"), || text("QUEUED"));
    let steps = [
        ("INCR count", Number(101)),
        ("PING", text("PONG")),
        ("RPUSH queue item", Number(1)),
        ("MULTI", ok()),
        ("INCR count", queued()),
        ("EXEC", Array(vec![Number(102)])),
        ("SELECT 1", ok()),
        ("INCR count", Number(1)),
        ("SELECT 0", ok()),
        ("GET count", text("102")),
        ("PUBLISH news text", Number(0)),
        ("SELECT 1", ok()),
    ];
    let (commands, expected): (Vec<&str>, Vec<Reply>) = steps.into_iter().unzip();
    lose_batches(&mut group, roles, |group| {
        send_into_log(group, leader, &mut client, &commands);
    });
    let replies: Vec<_> = commands.iter().map(|_| client.read()).collect();
    assert_eq!(replies, expected);
    assert_eq!(waiter.read(), Array(vec![text("queue"), text("item")]));
    waiter.assert_reply("LLEN queue", 0);
    client.assert_reply("GET count", "1");
}

#[test]
fn a_lost_command_is_not_retried_if_it_was_watched_or_its_client_has_gone() {
    let mut group = ready_group();
    let roles @ [leader, ..] = group.roles();
    let [mut watcher, mut gone] = [(); 2].map(|()| group.client(leader));
    watcher.pipeline(["WATCH count", "MULTI", "INCR count"]);
    lose_batches(&mut group, roles, |group| {
        gone.send("INCR count");
        gone.replies
            .get_ref()
            .shutdown(Shutdown::Write)
            .expect("it is connected");
        send_into_log(group, leader, &mut watcher, &["EXEC"]);
    });
    assert_eq!(watcher.read(), Nil);
    let rest = std::io::read_to_string(gone.replies).expect("text");
    assert!(!rest.starts_with(':'), "{rest}");
    watcher.assert_reply("GET count", "100");
}

/// The followers find the entry in their sockets, and the next leader commits it.
#[test]
fn a_batch_that_the_next_leader_commits_is_answered_and_does_not_run_again() {
    let mut group = ready_group();
    for round in 0..10 {
        let [leader, one, other] = group.roles();
        let signal =
            |group: &Group, signal| [one, other].map(|node| group.server(node).signal(signal));
        let incr = format!("INCR count{round}");
        let mut client = group.client(leader);
        signal(&group, Signal::STOP);
        send_into_log(&group, leader, &mut client, &[&incr]);
        let mut rival = Nil;
        group.depose(leader, |group| {
            signal(group, Signal::CONT);
            rival = group.ask(one, &incr);
        });
        let own = client.read();
        client.assert_reply(&incr, 3);
        if rival == Number(2) {
            return assert_eq!(own, Number(1));
        }
        (0..3).for_each(|node| group.wait_until_ready(node));
    }
    panic!("no follower has stored the entry");
}

#[test]
fn the_busy_clients_of_all_nodes_run_each_command_once_through_depositions() {
    let mut group = ready_group();
    let is_over = AtomicBool::new(false);
    let done = AtomicU64::new(0);
    thread::scope(|scope| {
        scopeguard::defer!(is_over.store(true, Ordering::Relaxed));
        for number in 0..9 {
            let mut client = group.client(number / 3);
            let (is_over, done) = (&is_over, &done);
            scope.spawn(move || {
                let name = format!("count{number}");
                client.assert_ok(&format!("SET {name} 0"));
                let mut last = 0;
                while !is_over.load(Ordering::Relaxed) {
                    last = count(&mut client, &name, number % 3, last).unwrap_or(last);
                    done.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        for _ in 0..4 {
            let enough = done.load(Ordering::Relaxed) + 100;
            wait_until(|| done.load(Ordering::Relaxed) > enough);
            group.depose(group.leader(), |_| {});
        }
    });
}

/// Each keyspace of a leader without a majority leaves an entry, which the next leader replaces.
#[test]
fn a_subscriber_gets_the_messages_that_replace_the_last_entries_of_its_node() {
    let mut group =
        Group::new().found_with(&["--commit-timeout", "100ms", "--election-timeout", "3s"]);
    (0..3).for_each(|node| group.wait_until_ready(node));
    let [leader, one, other] = group.roles();
    group.take(one).kill();
    group.take(other).kill();
    let last_entry = || {
        group
            .status(leader, "last_entry")
            .parse::<u64>()
            .expect("a number")
    };
    let enough = last_entry() + 6;
    let mut client = group.client(leader);
    client.send("SET lost value");
    wait_until(|| last_entry() > enough || group.metric(leader, "tenure_leader") < 1.0);
    group.take(leader).kill();
    group.start(one, LONG_LEADER_TIMEOUT);
    group.start(other, LONG_LEADER_TIMEOUT);
    group.leader();
    group.start(leader, LONG_LEADER_TIMEOUT);
    group.wait_until_ready(leader);
    let mut subscriber = group.client(leader);
    subscriber.ask("SUBSCRIBE news");
    let texts = ["a", "b", "c", "d", "e", "f", "g", "h"];
    for news in texts {
        group.ask(one, &format!("PUBLISH news {news}"));
    }
    for news in texts {
        assert_eq!(
            subscriber.read(),
            Array(["message", "news", news].map(text).into())
        );
    }
}
