//! A server at its limits: memory, descriptors, and clients that send more than they read. Real
//! time.

use super::options::{Launch, flags};
use super::{
    Array, Nil, Number, Server, http_get, is_error, metric, own_address, text, wait_until,
};

#[test]
fn at_the_memory_limit_new_locks_are_refused_and_renewals_and_releases_go_on() {
    let server = Server::temporary(&["--max-memory", "1m"]);
    let (mut client, value) = (server.client(), "v".repeat(1000));
    let replies = client.pipeline((0..2000).map(|number| format!("SET lock{number} {value} NX")));
    let granted = replies
        .iter()
        .take_while(|reply| **reply == text("OK"))
        .count();
    assert!((800..1000).contains(&granted), "{granted}");
    assert!(
        replies[granted..]
            .iter()
            .all(|reply| is_error(reply, "OOM"))
    );
    client.assert_error(&format!("SADD set {value}"), "OOM");
    client.assert_reply("SET lock0 other NX", Nil);
    client.assert_reply(&format!("TENURE.RENEW lock0 {value} PX 60000"), 1);
    client.assert_reply("DEL lock1 lock2", 2);
    client.assert_ok(&format!("SET new {value} NX"));
}

#[cfg(target_os = "linux")]
#[test]
fn the_memory_limit_follows_that_of_the_process() {
    let server = Launch::after("ulimit -v 524288").start();
    assert_eq!(
        server.client().field("INFO", "maxmemory"),
        (128 << 20).to_string()
    );
}

#[test]
fn clients_can_not_use_up_the_descriptors() {
    let metrics = own_address();
    let mut launch = Launch::after("ulimit -n 100").flags(&["--metrics", &metrics]);
    let server = launch.start();
    let mut holder = server.client();
    holder.token("TENURE.LOCK job a PX 60000");
    let mut others: Vec<_> = (0..200).map(|_| server.client()).collect();
    assert!(is_error(&others[199].read(), "ERR max number of clients"));
    holder.assert_reply("TENURE.RENEW job a PX 3600000", 1);
    assert!(metric(&metrics, "tenure_failures_total{task=\"accept\"}") > 100.0);
}

#[test]
fn a_client_may_send_300_000_commands_before_it_reads_a_reply() {
    let server = Server::temporary(&[]);
    let (mut client, value) = (server.client(), "v".repeat(100));
    client.ask(&format!("SET lock {value}"));
    let replies = client.pipeline((0..300_000).map(|_| "GET lock".to_owned()));
    assert!(replies.iter().all(|reply| *reply == text(&value)));
}

#[test]
fn a_client_that_reads_no_replies_is_disconnected() {
    let server = Server::temporary(&[]);
    let (mut client, mut other) = (server.client(), server.client());
    client.ask(&format!("SET lock {}", "v".repeat(60_000)));
    let requests = "GET lock\r\n".repeat(10_000);
    while client.write(&requests).is_ok() {}
    wait_until(|| other.field("INFO", "connected_clients") == "1");
}

/// In quadratic time, this would take minutes.
#[test]
fn forty_thousand_readers_share_one_name() {
    let server = Server::temporary(&[]);
    let (mut client, readers) = (server.client(), 40_000);
    let tokens = client.pipeline(
        (0..readers).map(|reader| format!("TENURE.LOCK table {reader} PX 600000 SHARED")),
    );
    let first = client.token("TENURE.TOKEN table 0");
    assert!(tokens.into_iter().eq((first..first + readers).map(Number)));
    client.assert_reply("KEYS *", Array(vec![text("table")]));
    let released =
        client.pipeline((0..readers).map(|reader| format!("TENURE.UNLOCK table {reader}")));
    assert!(released.iter().all(|reply| *reply == Number(1)));
    client.assert_reply("DBSIZE", 0);
}

#[test]
fn the_probes_distinguish_a_live_server_from_a_ready_one() {
    let (data, metrics) = (tempfile::tempdir().expect("a directory"), own_address());
    let path = data.path().to_str().expect("text");
    let launch = || flags(&["--data", path, "--metrics", &metrics]);
    let status = |path| http_get(&metrics, path)[9..12].to_owned();
    let server = launch().start();
    server.client().token("TENURE.LOCK job a PX 60000");
    assert_eq!(
        ["/livez", "/readyz", "/other"].map(status),
        ["200", "200", "404"]
    );
    for histogram in ["request", "commit", "fsync"] {
        assert!(
            metric(&metrics, &format!("tenure_{histogram}_seconds_count")) >= 1.0,
            "{histogram}"
        );
    }
    server.end();
    launch()
        .flags(&["--repair", "1h"])
        .exits(0, "grants no lock");
    let _server = launch().start();
    assert_eq!(["/livez", "/readyz"].map(status), ["200", "503"]);
}

#[test]
fn a_small_request_can_not_make_a_huge_batch_or_reply() {
    let server = Server::temporary(&["--max-memory", "1g"]);
    let mut client = server.client();
    client.ask(&format!("SET lock {}", "v".repeat(65_000)));
    client.assert_error(&format!("MGET{}", " lock".repeat(2000)), "OOM");
    let renewals = std::iter::repeat_n("PEXPIRE lock 600000", 16_000);
    let commands = ["MULTI"].into_iter().chain(renewals).chain(["EXEC"]);
    let Some(Array(replies)) = client.pipeline(commands).pop() else {
        panic!("no array");
    };
    assert!(replies[1000] == Number(1) && is_error(&replies[1100], "OOM"));
    client.assert_reply("DEL lock", 1);
}

#[test]
fn a_transaction_may_take_a_sixteenth_of_the_memory_limit() {
    let server = Server::temporary(&["--max-memory", "128m"]);
    let (mut client, value) = (server.client(), "v".repeat(60_000));
    let locks = (0..150).map(|number| format!("SET lock{number} {value}"));
    let commands = ["MULTI".into()].into_iter().chain(locks);
    let replies = client.pipeline(commands.chain(["EXEC".into()]));
    assert!(
        replies
            .iter()
            .any(|reply| is_error(reply, "OOM the transaction takes more than 8 MiB"))
    );
    assert!(is_error(&replies[151], "EXECABORT"));
    client.assert_reply("DBSIZE", 0);
}

/// A pattern that takes more than half of the work that one command may do, on [`long_channel`].
fn slow_pattern(number: usize) -> String {
    format!("*{}b{number}", "a".repeat(1000))
}

fn long_channel(number: usize) -> String {
    format!("{}{number}", "a".repeat(4000))
}

#[test]
fn a_subscriber_whose_patterns_take_too_long_is_disconnected_and_others_get_the_message() {
    let server = Server::in_memory();
    let (mut slow, mut usual) = (server.client(), server.client());
    for number in 0..200 {
        slow.ask(&format!("PSUBSCRIBE {}", slow_pattern(number)));
    }
    usual.ask("PSUBSCRIBE a*");
    let channel = long_channel(0);
    server
        .client()
        .assert_reply(&format!("PUBLISH {channel} hello"), 1);
    assert!(slow.is_closed());
    let message = ["pmessage", "a*", &channel, "hello"].map(text);
    assert_eq!(usual.read(), Array(message.into()));
}

#[test]
fn a_search_for_channels_that_takes_too_long_is_refused() {
    let server = Server::in_memory();
    let (mut subscriber, mut client) = (server.client(), server.client());
    for number in 0..200 {
        subscriber.ask(&format!("SUBSCRIBE {}", long_channel(number)));
    }
    let search = format!("PUBSUB CHANNELS {}", slow_pattern(0));
    client.assert_error(&search, "ERR the pattern takes too long");
    client.assert_reply("PUBSUB CHANNELS *a7", Array(vec![text(&long_channel(7))]));
}

#[test]
fn a_search_that_can_not_match_a_name_fails_and_does_not_skip_it() {
    let server = Server::in_memory();
    let (mut client, pattern) = (server.client(), slow_pattern(0));
    let name = format!("{}b0", "a".repeat(10_000));
    client.ask(&format!("HSET {name} {name} 1"));
    let scan = format!("0 MATCH {pattern} COUNT 10000");
    for command in [
        format!("KEYS {pattern}"),
        format!("SCAN {scan}"),
        format!("TENURE.LOCKS {scan}"),
        format!("HSCAN {name} {scan}"),
    ] {
        client.assert_error(&command, "ERR the pattern takes too long");
    }
}
