//! The clients of a group's node that is cut off, or shuts down. Real time.

use std::io::BufRead;
use std::thread;

use super::group::{Group, LONG_LEADER_TIMEOUT};
use super::scripts::eval;
use super::{Array, Client, Nil, Number, is_error, text, wait_until};

/// A client whose library sends unanswered commands again.
fn ioredis(group: &Group, node: usize) -> Client {
    let mut client = group.client(node);
    client.assert_ok("CLIENT SETINFO lib-name ioredis");
    client
}

/// A node that shuts down learns from the log what its waits have got, and accepts no connection.
/// After a restart, it may be ready before the leader has connected to it.
fn wait_until_reached(group: &Group, node: usize) {
    group.assert_ok(node, "SET reached yes");
    group.wait_until_applied(node);
}

#[test]
fn a_node_that_is_cut_off_lets_all_clients_go_but_monitors() {
    for role in 0..2 {
        let mut group = Group::founded();
        let alone = group.roles()[role];
        group.wait_until_ready(alone);
        let [mut holder, mut idle, mut monitor] = [(); 3].map(|()| group.client(alone));
        holder.assert_ok("SET job me PX 30000");
        idle.assert_reply("PING", "PONG");
        monitor.ask("ROLE");
        for node in (0..3).filter(|node| *node != alone) {
            group.take(node).kill();
        }
        assert!(holder.is_closed() && idle.is_closed());

        let mut resending = ioredis(&group, alone);
        resending.send("PEXPIRE job 30000");
        let mut in_transaction = ioredis(&group, alone);
        in_transaction.pipeline(["MULTI", "DEL job"]);
        in_transaction.assert_error("EXEC", "CLUSTERDOWN");
        let mut other = group.client(alone);
        other.assert_error("PEXPIRE job 30000", "CLUSTERDOWN");
        assert!(resending.is_closed() && other.is_closed());
        let mut subscriber = group.client(alone);
        subscriber.ask("INFO");
        subscriber.assert_error("SUBSCRIBE news", "CLUSTERDOWN");
        assert!(subscriber.is_closed());
        let mut lettuce = group.client(alone);
        lettuce.send("CLIENT SETINFO lib-name Lettuce(spring-data-redis)");
        assert!(lettuce.is_closed());
        assert_eq!(monitor.field("INFO", "role"), "slave");
        monitor.assert_error("SENTINEL GET-MASTER-ADDR-BY-NAME test", "CLUSTERDOWN");
    }
}

/// The client gives up after 30 s, and so before the leader timeout.
#[test]
fn a_master_without_a_majority_refuses_commands_before_its_clients_time_out() {
    let mut group = Group::new().found_with(&["--leader-timeout", "35s"]);
    let [master, one, other] = group.roles();
    let mut client = group.client(master);
    wait_until(|| client.field("INFO", "role") == "master");
    group.take(one).kill();
    group.take(other).kill();
    wait_until(|| group.metric(master, "tenure_shards") < 1.0);
    client.assert_error("DEL job", "CLUSTERDOWN");
}

#[test]
fn a_node_that_shuts_down_tells_its_waiters_that_they_have_got_nothing() {
    let mut group = Group::new().found_with(LONG_LEADER_TIMEOUT);
    group.assert_ok(0, "SET job holder");
    for role in 0..2 {
        (0..3).for_each(|node| group.wait_until_ready(node));
        let roles = group.roles();
        let leaving = roles[role];
        wait_until_reached(&group, leaving);
        let (mut plain, mut resending) = (group.client(leaving), ioredis(&group, leaving));
        plain.send("TENURE.LOCK job a PX 600000 WAIT 600000");
        resending.send("TENURE.LOCK job b PX 600000 WAIT 600000");
        wait_until(|| group.metric(group.leader(), "tenure_waiting") > 1.0);
        group.restart(leaving, LONG_LEADER_TIMEOUT);
        assert!(is_error(&plain.read(), "TRYAGAIN"));
        assert!(plain.is_closed() && resending.is_closed());
    }
    group.assert_reply(0, "DEL job", 1);
    group.assert_reply(0, "GET job", Nil);
}

/// Few libraries retry a release after an error, so its lock would stay unused.
#[test]
fn a_node_that_shuts_down_runs_the_commands_of_any_library_until_it_closes() {
    let mut group = Group::new().found_with(LONG_LEADER_TIMEOUT);
    (0..3).for_each(|node| group.wait_until_ready(node));
    let [leader, leaving, _] = group.roles();
    let libraries = ["", "node-redis", "ioredis", "redis-py"];
    let count = |mut client: Client, library| {
        let mut count = 0;
        loop {
            let _ = client.write(&format!("INCR count-{library}\r\n"));
            if !matches!(client.replies.fill_buf(), Ok([_, ..])) {
                return count;
            }
            count += 1;
            assert_eq!(client.read(), Number(count), "{library}");
        }
    };
    thread::scope(|scope| {
        let counters = libraries.map(|library| {
            let mut client = group.client(leaving);
            client.assert_ok(&format!("CLIENT SETINFO lib-name {library}"));
            client.assert_reply("GET none", Nil);
            (library, scope.spawn(move || count(client, library)))
        });
        group.take(leaving).end();
        for (library, counter) in counters {
            let count = counter.join().expect("it gets no error");
            group.assert_reply(leader, &format!("INCR count-{library}"), count + 1);
        }
    });
}

#[test]
fn a_node_that_shuts_down_runs_a_release_that_is_behind_a_wait_or_has_arrived_in_part() {
    let mut group = Group::new().found_with(LONG_LEADER_TIMEOUT);
    for role in 0..2 {
        (0..3).for_each(|node| group.wait_until_ready(node));
        let roles = group.roles();
        let leaving = roles[role];
        wait_until_reached(&group, leaving);
        let [mut waiter, mut slow, mut idle] = [(); 3].map(|()| group.client(leaving));
        let mut resending = ioredis(&group, leaving);
        slow.assert_ok("MSET a me b me c me");
        idle.assert_reply("GET a", "me");
        for (client, bytes) in [
            (&mut waiter, "BLPOP none 600\r\nDEL a\r\n"),
            (&mut resending, "BLPOP none 600\r\nDEL b\r\n"),
            (&mut slow, "DEL"),
        ] {
            client.write(bytes).expect("it is connected");
        }
        wait_until(|| group.metric(roles[0], "tenure_waiting") > 1.0);
        thread::scope(|scope| {
            scope.spawn(|| group.restart(leaving, LONG_LEADER_TIMEOUT));
            assert!(idle.is_closed());
            slow.write(" c\r\n").expect("it is connected");
            assert!(is_error(&waiter.read(), "TRYAGAIN"));
            assert_eq!([waiter.read(), slow.read()], [Number(1), Number(1)]);
            assert!(waiter.is_closed() && slow.is_closed() && resending.is_closed());
        });
        // Its client will send this release again.
        group.assert_reply(roles[2], "GET b", "me");
    }
}

#[test]
fn a_node_that_shuts_down_tears_no_transaction_or_pipeline() {
    let mut group = Group::new().found_with(LONG_LEADER_TIMEOUT);
    (0..3).for_each(|node| group.wait_until_ready(node));
    let leader = group.leader();
    let mut in_transaction = ioredis(&group, leader);
    in_transaction.pipeline(["DEL a", "MULTI", "INCR a"]);
    let mut redis_py = group.client(leader);
    redis_py.assert_ok("CLIENT SETINFO lib-name redis-py");
    thread::scope(|scope| {
        let replies = scope.spawn(|| redis_py.pipeline(["INCR c", "BLPOP none 600"]));
        wait_until(|| group.metric(leader, "tenure_waiting") > 0.0);
        let mut idle = group.client(leader);
        idle.ask("GET a");
        let server = group.take(leader);
        scope.spawn(|| server.end());
        assert!(idle.is_closed());
        in_transaction.assert_reply("INCR b", "QUEUED");
        let outcome = in_transaction.ask("EXEC");
        assert!(
            outcome == Array(vec![Number(1), Number(1)]) || is_error(&outcome, "TRYAGAIN"),
            "{outcome:?}"
        );
        assert!(in_transaction.is_closed());
        let replies = replies.join().expect("each command has a reply");
        assert!(is_error(&replies[1], "TRYAGAIN"), "{replies:?}");
    });
}

#[test]
fn a_subscriber_that_moves_gets_the_messages_that_scripts_have_published_meanwhile() {
    let mut group = Group::new().found_with(LONG_LEADER_TIMEOUT);
    (0..3).for_each(|node| group.wait_until_ready(node));
    let [leader, leaving, _] = group.roles();
    let mut subscriber = group.client(leaving);
    subscriber.ask("SUBSCRIBE job");
    wait_until(|| group.metric(leader, "tenure_voters_online") > 2.0);
    group.take(leaving).end();
    assert!(subscriber.is_closed());
    wait_until(|| group.metric(leader, "tenure_voters_online") < 3.0);
    group.ask(leader, "PUBLISH job plain");
    group.ask(
        leader,
        &eval("redis.call('publish', 'job', 'released')", "0"),
    );

    let mut subscriber = group.client(leader);
    subscriber.ask("SUBSCRIBE job");
    group.ask(leader, "PUBLISH job later");
    for expected in ["released", "later"] {
        assert_eq!(
            subscriber.read(),
            Array(["message", "job", expected].map(text).into())
        );
    }
}
