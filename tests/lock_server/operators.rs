//! The operator's view of names, holders, waiters and clients, and the commands that only the
//! operator may run. Real time.

use std::collections::BTreeSet;

use super::options::flags;
use super::scripts::load;
use super::{
    Array, Client, Nil, Number, Reply, Server, Text, eventually, is_error, own_address, text,
};

/// The cursor and the entries of a page.
pub(super) fn page(client: &mut Client, command: &str) -> (String, Vec<Reply>) {
    let reply = client.ask(command);
    if let Array(parts) = &reply
        && let [Text(cursor), Array(entries)] = &parts[..]
    {
        return (cursor.clone(), entries.clone());
    }
    panic!("{command}: {reply:?}")
}

/// The names from that cursor on. `between` runs after each page.
pub(super) fn scan(
    client: &mut Client,
    mut cursor: String,
    mut between: impl FnMut(&mut Client),
) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    loop {
        let (next, found) = page(client, &format!("SCAN {cursor} MATCH lock* COUNT 20"));
        names.extend(found.iter().map(|name| format!("{name:?}")));
        if next == "0" {
            return names;
        }
        between(client);
        cursor = next;
    }
}

#[test]
fn a_scan_finds_each_name_that_exists_all_the_while() {
    let server = Server::in_memory();
    let (mut client, mut pages) = (server.client(), 0);
    client.pipeline((0..1000).map(|number| format!("SET lock{number} x")));
    let names = scan(&mut client, "0".to_owned(), |client| {
        pages += 1;
        client.pipeline((0..20).map(|number| format!("SET other{pages}-{number} x")));
    });
    assert_eq!(names.len(), 1000);
    assert!(pages > 20, "{pages}");
}

#[test]
fn holders_waiters_and_keys_are_counted() {
    let server = Server::in_memory();
    let [mut client, mut waiter, mut popper] = [(); 3].map(|()| server.client());
    client.pipeline([
        "SET job a",
        "HSET map f v",
        "PEXPIRE map 60000",
        "SELECT 3",
        "SADD s a b",
        "SELECT 0",
    ]);
    waiter.send("TENURE.LOCK job b PX 100 WAIT 60000");
    popper.send("BLPOP jobs 0");
    client.wait_for_waiters(2);
    let token = client.ask("TENURE.TOKEN job a");
    let entry =
        |name, kind, holders| Array(vec![text(name), text(kind), Number(1), Array(holders)]);
    assert_eq!(
        page(&mut client, "TENURE.LOCKS 0 MATCH job*").1,
        [
            entry("jobs", "none", vec![]),
            entry(
                "job",
                "exclusive",
                vec![Array(vec![text("a"), token, Number(-1)])]
            )
        ]
    );
    assert_eq!(
        client.field("INFO keyspace", "db0"),
        "keys=2,expires=1,avg_ttl=0"
    );
    assert_eq!(
        client.field("INFO keyspace", "db3"),
        "keys=1,expires=0,avg_ttl=0"
    );
    assert_eq!(client.field("INFO keyspace", "tenure_locks"), "4");
}

#[test]
fn a_client_that_is_killed_leaves_its_queue_and_its_channels_and_keeps_its_locks() {
    let server = Server::in_memory();
    let [mut operator, mut waiter, mut subscriber] = [(); 3].map(|()| server.client());
    waiter.pipeline(["CLIENT SETNAME worker", "SET job a"]);
    let id = waiter.token("CLIENT ID");
    waiter.send("TENURE.LOCK job b PX 100 WAIT 60000");
    subscriber.ask("SUBSCRIBE news");
    let line = eventually(|| match operator.ask(&format!("CLIENT LIST ID {id}")) {
        Text(line) if line.contains(" flags=b ") => Some(line),
        _ => None,
    });
    let address = waiter.address();
    for field in [
        &*format!(" addr={address} "),
        " name=worker ",
        " cmd=tenure.lock ",
    ] {
        assert!(line.contains(field), "{line}");
    }
    operator.assert_ok(&format!("CLIENT KILL {address}"));
    operator.assert_error(&format!("CLIENT KILL {address}"), "ERR No such");
    operator.assert_reply("CLIENT KILL TYPE pubsub", 1);
    assert!(waiter.is_closed() && subscriber.is_closed());
    operator.assert_reply("PUBLISH news x", 0);
    assert_eq!(operator.field("INFO", "blocked_clients"), "0");
    operator.assert_reply("GET job", "a");
}

#[test]
fn a_subscriber_has_no_idle_timeout_but_is_disconnected_if_it_does_not_read() {
    let server = Server::temporary(&["--in-memory", "--idle-timeout", "1s"]);
    let (mut subscriber, mut idle) = (server.client(), server.client());
    subscriber.ask("SUBSCRIBE news");
    idle.ask("PING");
    assert!(idle.is_closed());
    let mut publisher = server.client();
    let command = format!("PUBLISH news {}", "m".repeat(60_000));
    let heard = (0..5000)
        .take_while(|_| publisher.ask(&command) == Number(1))
        .count();
    assert!((1000..5000).contains(&heard), "{heard}");
}

#[test]
fn an_application_can_neither_flush_nor_kill_if_there_is_an_operator() {
    for passwords in [&[][..], &["--password", "app"]] {
        let mut launch = flags(&["--operator-password", "hunter2"]).flags(passwords);
        let server = launch.start();
        let mut client = server.client();
        client.assert_ok("AUTH default app");
        client.assert_ok("SET job mine");
        client.assert_error("AUTH operator app", "WRONGPASS");
        let script = load(&mut client, "return redis.call(ARGV[1])");
        for command in [
            "FLUSHDB",
            "FLUSHALL",
            "CLIENT KILL TYPE normal",
            "TENURE.GROUP FOUND",
        ] {
            client.assert_error(command, "NOPERM");
        }
        for command in ["FLUSHDB", "FLUSHALL"] {
            client.assert_error(&format!("EVALSHA {script} 0 {command}"), "NOPERM");
            let replies = client.pipeline(["MULTI", command, "EXEC"]);
            assert!(format!("{replies:?}").contains("NOPERM"), "{replies:?}");
        }
        client.assert_reply("GET job", "mine");
        let log = launch.log();
        assert!(
            log.contains("denied") && !log.contains("frees locks"),
            "{log}"
        );
    }
}

#[test]
fn the_operator_flushes_with_a_line_in_the_log_until_it_logs_in_as_another() {
    let mut launch = flags(&["--operator-password", "hunter2", "--password", "app"]);
    let server = launch.start();
    let mut client = server.client();
    client.assert_error("AUTH hunter2", "WRONGPASS");
    client.assert_ok("AUTH operator hunter2");
    let script = load(&mut client, "return redis.call('flushall')");
    let script = format!("EVALSHA {script} 0");
    for commands in [&["FLUSHDB"][..], &["MULTI", "FLUSHALL", "EXEC"], &[&script]] {
        client.assert_ok("SET job mine NX");
        client.pipeline(commands);
        client.assert_reply("GET job", Nil);
    }
    let (log, from) = (launch.log(), client.address());
    for command in ["FLUSHDB frees locks", "FLUSHALL frees locks"] {
        let is_logged = |line: &str| line.contains(command) && line.contains(&from);
        assert!(
            log.lines().any(is_logged) && !log.contains("hunter2"),
            "{log}"
        );
    }
    for login in [
        &["AUTH app"][..],
        &["RESET", "AUTH app"],
        &["HELLO 2 AUTH default app"],
    ] {
        client.assert_ok("AUTH operator hunter2");
        client.pipeline(login);
        assert!(is_error(&client.ask("FLUSHALL"), "NOPERM"), "{login:?}");
    }
}

/// Without passwords for applications, no `AUTH` follows the `RESET`.
#[test]
fn a_reset_ends_the_rights_of_the_operator() {
    let server = Server::temporary(&["--in-memory", "--operator-password", "boss"]);
    let mut client = server.client();
    client.assert_ok("AUTH operator boss");
    client.assert_reply("RESET", "RESET");
    client.assert_error("FLUSHALL", "NOPERM");
}

#[test]
fn an_optional_password_is_checked_only_if_a_client_sends_one() {
    let server = Server::temporary(&["--password", "app", "--password-optional"]);
    server.client().assert_ok("SET job mine");
    let mut client = server.client();
    client.assert_error("AUTH other", "WRONGPASS");
    client.assert_ok("AUTH app");
    client.assert_reply("GET job", "mine");
}

#[test]
fn a_probe_is_answered_whatever_arrives_behind_its_head() {
    let metrics = own_address();
    let _server = Server::temporary(&["--in-memory", "--metrics", &metrics]);
    let mut probe = Client::connect(metrics.parse().expect("an address"));
    let request = "GET /livez HTTP/1.1\r\nContent-Length: 2\r\n\r\n{}";
    probe.write(request).expect("it is connected");
    let response = std::io::read_to_string(probe.replies).expect("text");
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}
