//! The operator's view of names, holders, waiters and clients, and the commands that only the
//! operator may run. Real time.

use std::collections::BTreeSet;

use super::options::flags;
use super::scripts::load;
use super::{Array, Client, Nil, Number, Reply, Text, eventually, is_error, text, with_server};

/// The cursor and the entries of a page.
pub(super) fn page(client: &mut Client, command: &str) -> (String, Vec<Reply>) {
    match client.ask(command) {
        Array(parts) if matches!(parts[..], [Text(_), Array(_)]) => match <[_; 2]>::try_from(parts)
        {
            Ok([Text(cursor), Array(entries)]) => (cursor, entries),
            other => panic!("{other:?}"),
        },
        other => panic!("{command}: {other:?}"),
    }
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
    with_server(&["--in-memory"], |server| {
        let (mut client, mut pages) = (server.client(), 0);
        client.pipeline((0..1000).map(|number| format!("SET lock{number} x")));
        let names = scan(&mut client, "0".to_owned(), |client| {
            pages += 1;
            client.pipeline((0..20).map(|number| format!("SET other{pages}-{number} x")));
        });
        assert_eq!(names.len(), 1000);
        assert!(pages > 20, "{pages}");
    });
}

#[test]
fn holders_waiters_and_keys_are_counted() {
    with_server(&["--in-memory"], |server| {
        let [mut client, mut waiter, mut popper] = [(); 3].map(|()| server.client());
        client.pipeline(
            [
                "SET job a",
                "HSET map f v",
                "PEXPIRE map 60000",
                "SELECT 3",
                "SADD s a b",
                "SELECT 0",
            ]
            .into_iter()
            .map(String::from),
        );
        waiter.send("TENURE.LOCK job b PX 100 WAIT 60000");
        popper.send("BLPOP jobs 0");
        eventually(|| (client.field("INFO", "blocked_clients") == "2").then_some(()));
        let entry =
            |name, kind, holders| Array(vec![text(name), text(kind), Number(1), Array(holders)]);
        assert_eq!(
            page(&mut client, "TENURE.LOCKS 0 MATCH job*").1,
            [
                entry("jobs", "none", vec![]),
                entry(
                    "job",
                    "exclusive",
                    vec![Array(vec![text("a"), Number(1), Number(-1)])]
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
    });
}

#[test]
fn a_client_that_is_killed_leaves_its_queue_and_its_channels_and_keeps_its_locks() {
    with_server(&["--in-memory"], |server| {
        let [mut operator, mut waiter, mut subscriber] = [(); 3].map(|()| server.client());
        waiter.pipeline(
            ["CLIENT SETNAME worker", "SET job a"]
                .into_iter()
                .map(String::from),
        );
        let id = waiter.token("CLIENT ID");
        waiter.send("TENURE.LOCK job b PX 100 WAIT 60000");
        subscriber.ask("SUBSCRIBE news");
        let line = eventually(|| match operator.ask(&format!("CLIENT LIST ID {id}")) {
            Text(line) if line.contains(" flags=b ") => Some(line),
            _ => None,
        });
        let address = waiter
            .replies
            .get_ref()
            .local_addr()
            .expect("it is connected");
        for field in [
            &*format!(" addr={address} "),
            " name=worker ",
            " cmd=tenure.lock ",
        ] {
            assert!(line.contains(field), "{line}");
        }
        assert_eq!(operator.ask(&format!("CLIENT KILL {address}")), text("OK"));
        assert!(is_error(
            &operator.ask(&format!("CLIENT KILL {address}")),
            "ERR No such"
        ));
        assert_eq!(operator.ask("CLIENT KILL TYPE pubsub"), Number(1));
        assert!(waiter.is_closed() && subscriber.is_closed());
        assert_eq!(operator.ask("PUBLISH news x"), Number(0));
        assert_eq!(operator.field("INFO", "blocked_clients"), "0");
        assert_eq!(operator.ask("GET job"), text("a"));
    });
}

#[test]
fn a_subscriber_has_no_idle_timeout_but_is_disconnected_if_it_does_not_read() {
    with_server(&["--in-memory", "--idle-timeout", "1"], |server| {
        let (mut subscriber, mut idle) = (server.client(), server.client());
        subscriber.ask("SUBSCRIBE news");
        idle.ask("PING");
        assert!(idle.is_closed());
        let (mut publisher, command) = (
            server.client(),
            format!("PUBLISH news {}", "m".repeat(60_000)),
        );
        let heard = (0..5000)
            .take_while(|_| publisher.ask(&command) == Number(1))
            .count();
        assert!((1000..5000).contains(&heard), "{heard}");
    });
}

#[test]
fn an_application_can_neither_flush_nor_kill_if_there_is_an_operator() {
    for passwords in [&[][..], &["--password", "app"]] {
        let mut launch = flags(&["--operator-password", "hunter2"]).flags(passwords);
        let server = launch.start();
        let mut client = server.client();
        assert_eq!(client.ask("AUTH default app"), text("OK"));
        assert_eq!(client.ask("SET job mine"), text("OK"));
        assert!(is_error(&client.ask("AUTH operator app"), "WRONGPASS"));
        let script = load(&mut client, "return redis.call(ARGV[1])");
        for command in [
            "FLUSHDB",
            "FLUSHALL",
            "CLIENT KILL TYPE normal",
            "TENURE.GROUP FOUND",
        ] {
            assert!(is_error(&client.ask(command), "NOPERM"), "{command}");
        }
        for command in ["FLUSHDB", "FLUSHALL"] {
            let reply = client.ask(&format!("EVALSHA {script} 0 {command}"));
            assert!(is_error(&reply, "NOPERM"), "{reply:?}");
            let replies = client.pipeline(["MULTI", command, "EXEC"].into_iter().map(String::from));
            assert!(format!("{replies:?}").contains("NOPERM"), "{replies:?}");
        }
        assert_eq!(client.ask("GET job"), text("mine"));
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
    assert!(is_error(&client.ask("AUTH hunter2"), "WRONGPASS"));
    assert_eq!(client.ask("AUTH operator hunter2"), text("OK"));
    let script = load(&mut client, "return redis.call('flushall')");
    let script = format!("EVALSHA {script} 0");
    for commands in [&["FLUSHDB"][..], &["MULTI", "FLUSHALL", "EXEC"], &[&script]] {
        assert_eq!(client.ask("SET job mine NX"), text("OK"));
        client.pipeline(commands.iter().copied().map(String::from));
        assert_eq!(client.ask("GET job"), Nil);
    }
    let (log, from) = (launch.log(), client.replies.get_ref().local_addr());
    let from = from.expect("it is connected").to_string();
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
        assert_eq!(client.ask("AUTH operator hunter2"), text("OK"));
        client.pipeline(login.iter().copied().map(String::from));
        assert!(is_error(&client.ask("FLUSHALL"), "NOPERM"), "{login:?}");
    }
}

/// Without passwords for applications, no `AUTH` follows the `RESET`.
#[test]
fn a_reset_ends_the_rights_of_the_operator() {
    with_server(&["--in-memory", "--operator-password", "boss"], |server| {
        let mut client = server.client();
        assert_eq!(client.ask("AUTH operator boss"), text("OK"));
        assert_eq!(client.ask("RESET"), text("RESET"));
        assert!(is_error(&client.ask("FLUSHALL"), "NOPERM"));
    });
}

#[test]
fn an_optional_password_is_checked_only_if_a_client_sends_one() {
    with_server(&["--password", "app", "--password-optional"], |server| {
        assert_eq!(server.client().ask("SET job mine"), text("OK"));
        let mut client = server.client();
        assert!(is_error(&client.ask("AUTH other"), "WRONGPASS"));
        assert_eq!(client.ask("AUTH app"), text("OK"));
        assert_eq!(client.ask("GET job"), text("mine"));
    });
}
