//! `MULTI`, `EXEC` and `WATCH` with threads, waiters and expiry, in real time. `like_redis/`
//! compares their replies.

use std::thread;

use super::{Array, Client, Error, Nil, Number, Reply, Server, Text, text};

/// The reply to `EXEC`.
pub(super) fn transact(client: &mut Client, commands: &[&str]) -> Reply {
    client.assert_ok("MULTI");
    for command in commands {
        client.assert_reply(command, "QUEUED");
    }
    client.ask("EXEC")
}

/// As StackExchange.Redis releases a lock.
#[test]
fn a_release_by_a_transaction_spares_the_next_holder() {
    let server = Server::temporary(&[]);
    let (mut a, mut b) = (server.client(), server.client());
    for watched in ["WATCH lock", "WATCH lock:token"] {
        a.assert_ok("SET lock a NX PX 100");
        a.assert_ok(watched);
        b.token("TENURE.LOCK lock b PX 60000 WAIT 30000");
        assert_eq!(transact(&mut a, &["DEL lock"]), Nil);
        b.assert_ok(watched);
        assert_eq!(transact(&mut b, &["DEL lock"]), Array(vec![Number(1)]));
    }
}

#[test]
fn an_expiry_is_a_change_and_a_transaction_prolongs_no_lock() {
    let server = Server::in_memory();
    let mut client = server.client();
    // Again, if the lock was over before it was watched.
    while client.ask("EXISTS lock") == Number(0) {
        client.ask("UNWATCH");
        client.ask("SET lock a PX 200");
        transact(&mut client, &["GET lock"]);
        client.ask("WATCH lock");
    }
    thread::sleep(std::time::Duration::from_millis(250));
    assert_eq!(transact(&mut client, &["PEXPIRE lock 60000"]), Nil);
}

#[test]
fn no_command_runs_inside_the_transaction_of_another_thread() {
    let server = Server::temporary(&["--in-memory", "--threads", "4"]);
    server.client().ask("SET count 0");
    let increment = |client: &mut Client| loop {
        client.ask("WATCH count");
        let Text(count) = client.ask("GET count") else {
            panic!("half of a transaction is visible");
        };
        let set = format!("SET count {}", count.parse::<u32>().expect("a number") + 1);
        if transact(client, &["DEL count", "COMMAND", "COMMAND", &set]) != Nil {
            break;
        }
    };
    thread::scope(|scope| {
        for mut client in (0..4).map(|_| server.client()) {
            scope.spawn(move || (0..100).for_each(|_| increment(&mut client)));
        }
    });
    server.client().assert_reply("GET count", "400");
}

#[test]
fn a_transaction_never_waits_and_has_a_limit() {
    let server = Server::in_memory();
    let mut client = server.client();
    client.ask("SET lock a");
    let waits = ["TENURE.LOCK lock b PX 100 WAIT 3600000", "BLPOP signal 0"];
    assert_eq!(transact(&mut client, &waits), Array(vec![Nil, Nil]));
    client.ask("MULTI");
    let large = format!("SET lock {}", "b".repeat(65_536));
    let refused = (0..1_024)
        .map(|_| client.ask(&large))
        .find(|reply| *reply != text("QUEUED"));
    assert!(matches!(refused, Some(Error(why)) if why.starts_with("OOM")));
    client.assert_error("EXEC", "EXECABORT");
    client.assert_reply("GET lock", "a");
}
