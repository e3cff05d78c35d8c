//! Nodes of a cluster that coordinate through a real store: locks go with their shards, and survive
//! their nodes.

use std::process::{Command, Output};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use tenure_test_support::servers::{Etcd, Postgres, unique};

use super::options::{Launch, command_line};
use super::scripts::{FILL, eval};
use super::transactions::transact;
use super::{
    Array, Client, Error, Nil, Number, PROGRAM, Reply, Server, assert_error_has, text, wait_until,
};

/// A node of that cluster. `more` has further flags, separated by spaces.
pub(super) fn node(name: &str, store: &str, more: &str) -> Launch {
    command_line(more).flags(&["--cluster", name, "--store", store])
}

/// Runs `tenure cluster found`. `more` has further flags, separated by spaces.
pub(super) fn try_to_found(name: &str, store: &str, more: &str) -> Output {
    let mut command = Command::new(PROGRAM);
    command.args(["cluster", "found", name, "--store", store]);
    let output = command.args(more.split_whitespace()).output();
    output.expect("the program is there")
}

#[track_caller]
pub(super) fn found(name: &str, store: &str, more: &str) {
    let output = try_to_found(name, store, more);
    assert!(output.status.success(), "{output:?}");
}

/// Founds a cluster with a new name, and returns that.
pub(super) fn founded(prefix: &str, store: &str) -> String {
    let name = unique(prefix);
    found(&name, store, "");
    name
}

/// The shared etcd, and the name of a new cluster there.
fn on_etcd() -> (Arc<Etcd>, String) {
    let etcd = Etcd::shared();
    let name = founded("cluster", &etcd.endpoint());
    (etcd, name)
}

/// The reply of a node that serves all shards, or will do so soon.
pub(super) fn ask(client: &mut Client, command: &str) -> Reply {
    let began = Instant::now();
    loop {
        match client.ask(command) {
            Error(why) if began.elapsed() < Duration::from_secs(30) => {
                let moves = ["CLUSTERDOWN", "MOVED", "TRYAGAIN"];
                assert!(moves.iter().any(|code| why.starts_with(code)), "{why}");
                thread::sleep(Duration::from_millis(20));
            }
            reply => return reply,
        }
    }
}

/// Takes 20 locks of these TTLs, and returns their tokens.
pub(super) fn take(server: &Server) -> Vec<Reply> {
    let (mut client, ttls) = (server.client(), ["", " PX 30000", " PX 3600000"]);
    let take = |number: usize| {
        let set = format!("SET lock-{number} mine NX{}", ttls[number % 3]);
        assert_eq!(ask(&mut client, &set), text("OK"));
        ask(&mut client, &format!("TENURE.TOKEN lock-{number} mine"))
    };
    (0..20).map(take).collect()
}

/// All these locks are held, with their tokens.
pub(super) fn check(server: &Server, tokens: &[Reply]) {
    let mut client = server.client();
    for (number, token) in tokens.iter().enumerate() {
        assert_eq!(
            ask(&mut client, &format!("SET lock-{number} other NX PX 60000")),
            Nil,
            "lock-{number} is held"
        );
        assert_eq!(
            ask(&mut client, &format!("TENURE.TOKEN lock-{number} mine")),
            *token
        );
    }
}

fn locks_survive_moves_and_crashes(store: &str) {
    let name = founded("a/cluster", store);
    let start = || node(&name, store, "--shards 4 --term 3s").start();
    let first = start();
    let tokens = take(&first);
    // A batch of more than a megabyte has several parts, and makes a rewrite due.
    let (mut client, value) = (first.client(), "v".repeat(60_000));
    let commands: Vec<_> = (0..30)
        .map(|number| format!("SET {{large}}{} {number}{value}", number % 2))
        .collect();
    let commands: Vec<_> = commands.iter().map(String::as_str).collect();
    assert!(matches!(transact(&mut client, &commands), Array(_)));
    client.assert_reply("DEL {large}0", 1);

    client.pipeline(FILL);
    let field = client.ask("TENURE.TOKEN {k}hash a");
    let stray = eval(
        "for i = 0, 19 do redis.call('get', 'lock-' .. i) end",
        "1 lock-0",
    );
    assert_error_has(&client.ask(&stray), "non local key");
    assert_eq!(
        client.ask(&stray.replace("1 lock-0", "0")),
        Nil,
        "without keys, it has all shards"
    );

    let count = client.ask("PUBSUB NUMSUB lock");
    assert_error_has(&count, "own subscribers only");
    drop(client);

    let second = start();
    first.end();
    check(&second, &tokens);
    // The store never gets this one, and its token is not given again.
    let short = ask(&mut second.client(), "TENURE.LOCK short a PX 300");
    let incr = eval("return redis.call('incr', KEYS[1])", "1 {k}counter");
    assert_eq!(ask(&mut second.client(), &incr), Number(8));
    let third = start();
    second.kill();
    check(&third, &tokens);
    assert!(
        matches!((short, ask(&mut third.client(), "TENURE.LOCK short b PX 300")), (Number(old), Number(new)) if new > old),
        "I2"
    );
    assert_eq!(
        ask(&mut third.client(), "MGET {large}0 {large}1"),
        Array(vec![Nil, text(&format!("29{value}"))])
    );
    assert_eq!(ask(&mut third.client(), &incr), Number(9));
    assert_eq!(ask(&mut third.client(), "TENURE.TOKEN {k}hash a"), field);
    third.end();
    check(&start(), &tokens);
}

pub(super) fn postgres_url(server: &Postgres) -> String {
    let config: tokio_postgres::Config = server.config().parse().expect("an address");
    let (port, user) = (config.get_ports()[0], config.get_user().expect("a name"));
    format!(
        "postgres://{user}@127.0.0.1:{port}/{}",
        config.get_dbname().expect("a name")
    )
}

#[test]
fn locks_survive_moves_and_crashes_in_postgres() {
    locks_survive_moves_and_crashes(&postgres_url(&Postgres::shared()));
}

#[test]
fn locks_survive_moves_and_crashes_in_etcd() {
    locks_survive_moves_and_crashes(&Etcd::shared().endpoint());
}

#[test]
fn a_lock_that_ends_within_the_term_moves_with_its_shard() {
    let (etcd, name) = on_etcd();
    let start = || node(&name, &etcd.endpoint(), "--shards 1 --term 120s").start();
    let first = start();
    ask(&mut first.client(), "SET stored a");
    let token = first.client().ask("TENURE.LOCK short a PX 60000");
    let second = start();
    first.end();
    assert_eq!(ask(&mut second.client(), "TENURE.TOKEN short a"), token);
}

/// Redisson has to see the cluster without the node, before a restart gives it other slots.
#[test]
fn a_node_with_an_unnamed_client_outlasts_a_scan_of_redisson_after_it_has_left() {
    let (etcd, name) = on_etcd();
    let start = || node(&name, &etcd.endpoint(), "--shards 2").start();
    let first = start();
    let mut client = first.client();
    ask(&mut client, "SET a mine");
    let second = start();
    wait_until(|| {
        ["GET a", "GET b"]
            .iter()
            .any(|get| matches!(client.ask(get), Error(_)))
    });
    let began = Instant::now();
    first.end();
    assert!(began.elapsed() > Duration::from_secs(5));
    assert_eq!(ask(&mut second.client(), "GET a"), text("mine"));
}

#[test]
fn a_command_waits_for_a_shard_that_moves() {
    let (etcd, name) = on_etcd();
    let start = || node(&name, &etcd.endpoint(), "--shards 1").start();
    let first = start();
    ask(&mut first.client(), "SET job a");
    let second = start();
    let mut client = second.client();
    let ended = thread::spawn(|| first.end());
    let began = Instant::now();
    loop {
        match client.ask("GET job") {
            Error(why) if why.starts_with("MOVED") => assert!(began.elapsed().as_secs() < 60),
            // A busy machine may take longer than the wait.
            Error(why) => assert!((2..60).contains(&began.elapsed().as_secs()), "{why}"),
            reply => break assert_eq!(reply, text("a")),
        }
    }
    ended.join().expect("no panic");
}

#[test]
fn a_transaction_has_one_slot_and_its_watch_ends_when_the_shard_moves() {
    let (etcd, name) = on_etcd();
    let store = etcd.endpoint().replace("http://", "etcd://");
    let start = || node(&name, &store, "--shards 2").start();
    let first = start();
    let (mut client, mut other) = (first.client(), first.client());
    // One in each shard.
    let names = ["a", "b"];
    for name in names {
        assert_eq!(ask(&mut client, &format!("SET {name} mine")), text("OK"));
    }
    assert!(
        matches!(transact(&mut client, &["DEL a", "DEL b"]), Error(why) if why.starts_with("CROSSSLOT"))
    );
    assert_eq!(
        transact(&mut client, &["GET a", "DBSIZE"]),
        Array(vec![text("mine"), Number(2)])
    );

    for name in names {
        client.assert_ok(&format!("WATCH {name}"));
    }
    let second = start();
    wait_until(|| second.client().ask("DBSIZE") == Number(1));
    second.end();
    for name in names {
        assert_eq!(ask(&mut other, &format!("GET {name}")), text("mine"));
    }
    assert_eq!(transact(&mut client, &["DEL a"]), Nil);
}

/// I1: the suffix decides which shard has a lock whose name ends in it.
#[test]
fn a_node_with_other_settings_is_refused() {
    let (etcd, name) = on_etcd();
    let node = |more| node(&name, &etcd.endpoint(), more);
    let _first = node("--password secret").start();
    node("--password secret --token-suffix :fence").exits(1, r#"has the token suffix ":token""#);
    node("").exits(1, "the other nodes run with passwords");
}

#[test]
fn a_redirect_to_an_ipv6_address_has_no_brackets() {
    let (etcd, name) = on_etcd();
    let node = |more| node(&name, &etcd.endpoint(), more).start();
    let first = node("--shards 1 --announce [::1]:7001");
    ask(&mut first.client(), "GET foo");
    let second = node("--shards 1 --announce [::1]:7002");
    second
        .client()
        .assert_reply("GET foo", Error("MOVED 12182 ::1:7001".to_owned()));
    assert!(
        matches!(second.client().ask("COMMAND INFO GET"), Array(all) if matches!(&all[..], [Array(fields)] if fields.len() == 10))
    );
}

/// Load can only make the node later.
#[test]
fn a_node_that_leaves_stays_away_for_a_scan_of_any_library() {
    let (etcd, name) = on_etcd();
    let store = etcd.endpoint();
    let [leaving, _successor] = [(); 2].map(|()| node(&name, &store, "--shards 2").start());
    let mut client = leaving.client();
    client.assert_ok("CLIENT SETINFO lib-name Redisson");
    wait_until(|| client.field("CLUSTER INFO", "cluster_known_nodes") == "2");
    let began = Instant::now();
    leaving.end();
    assert!(began.elapsed() > Duration::from_secs(5));
}
