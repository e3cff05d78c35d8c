//! Nodes of a cluster that coordinate through a real store: locks go with their shards, whatever an old node has left there.

use std::thread;
use std::time::{Duration, Instant};

use super::servers::{Etcd, Postgres, unique};
use super::transactions::transact;
use super::{Array, Client, Error, Nil, Number, Reply, Server, text};

const LOCKS: usize = 20;
const SHARDS: usize = 4;

/// The reply of a node that serves all shards, or will do so soon.
pub(super) fn ask(client: &mut Client, command: &str) -> Reply {
    let began = Instant::now();
    loop {
        match client.ask(command) {
            Error(why) if began.elapsed() < Duration::from_secs(30) => {
                let moves = ["CLUSTERDOWN", "MOVED", "TRYAGAIN"];
                assert!(moves.iter().any(|it| why.starts_with(it)), "{why}");
                thread::sleep(Duration::from_millis(20));
            }
            reply => return reply,
        }
    }
}

/// All locks are held, under higher tokens than before. Returns those.
fn check(server: &Server, tokens: &[i64]) -> Vec<i64> {
    let mut client = server.client();
    let held = tokens.iter().enumerate().map(|(number, before)| {
        let granted = ask(&mut client, &format!("SET lock-{number} other NX PX 60000"));
        assert_eq!(granted, Nil, "lock-{number} is held");
        assert_eq!(client.ask(&format!("GET lock-{number}")), text("mine"));
        let token = client.token(&format!("TENURE.TOKEN lock-{number} mine"));
        assert!(token > *before, "I2");
        token
    });
    held.collect()
}

/// `leave` has an old node write into the store, under these names.
fn locks_go_with_their_shards(store: &str, leave: impl FnOnce(&[String])) {
    let directory = tempfile::tempdir().expect("a directory");
    let name = unique("cluster");
    let start = || {
        let shards = SHARDS.to_string();
        let options = ["--cluster", &name, "--store", store, "--shards", &shards];
        Server::start(directory.path(), &options)
    };
    let first = start();
    let mut client = first.client();
    let take = |number| {
        let taken = ask(&mut client, &format!("SET lock-{number} mine NX PX 600000"));
        assert_eq!(taken, text("OK"));
        client.token(&format!("TENURE.TOKEN lock-{number} mine"))
    };
    let tokens: Vec<i64> = (0..LOCKS).map(take).collect();

    let second = start();
    first.end();
    let tokens = check(&second, &tokens);

    let stale = (0..SHARDS).flat_map(|shard| {
        let opening = format!("{:020}", 1);
        [
            format!("{name}/opened/{shard}/{opening}"),
            format!("{name}/moved/{shard}/{opening}/000000"),
        ]
    });
    leave(&stale.collect::<Vec<_>>());
    // Nobody serves them for a moment.
    second.end();
    let third = start();
    check(&third, &tokens);
    // Returns when it has done all that belongs to an opening.
    third.end();
}

#[test]
fn locks_go_with_their_shards_in_postgres() {
    let server = Postgres::shared();
    let config: tokio_postgres::Config = server.config().parse().expect("an address");
    let (port, user) = (config.get_ports()[0], config.get_user().expect("a name"));
    let database = config.get_dbname().expect("a name");
    let store = format!("postgres://{user}@127.0.0.1:{port}/{database}");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let (client, connection) = runtime
        .block_on(config.connect(tokio_postgres::NoTls))
        .expect("it runs");
    runtime.spawn(connection);
    let mut names = vec![];
    locks_go_with_their_shards(&store, |stale| {
        for name in stale {
            let put = "INSERT INTO tenure_cluster VALUES ($1, 'stale')";
            let put = runtime.block_on(client.execute(put, &[name]));
            assert_eq!(put.expect("the nodes have made the table"), 1);
        }
        names = stale.to_vec();
    });
    let left = "SELECT name FROM tenure_cluster WHERE name = ANY($1)";
    let left = runtime.block_on(client.query(left, &[&names]));
    assert_eq!(
        left.expect("the table").len(),
        0,
        "the next opening removes them"
    );
}

#[test]
fn locks_go_with_their_shards_in_etcd() {
    let server = Etcd::shared();
    let store = server.endpoint().replace("http://", "etcd://");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let client = runtime.block_on(etcd_client::Client::connect([server.endpoint()], None));
    let mut client = client.expect("it runs").kv_client();
    let mut names = vec![];
    locks_go_with_their_shards(&store, |stale| {
        for name in stale {
            let put = runtime.block_on(client.put(name.as_str(), "stale", None));
            put.expect("it runs");
        }
        names = stale.to_vec();
    });
    for name in names {
        let left = runtime.block_on(client.get(name, None)).expect("it runs");
        assert_eq!(left.count(), 0, "the next opening removes them");
    }
}

#[test]
fn a_transaction_has_one_slot_and_its_watch_ends_when_the_shard_moves() {
    let (etcd, name) = (Etcd::shared(), unique("cluster"));
    let store = etcd.endpoint().replace("http://", "etcd://");
    let directory = tempfile::tempdir().expect("a directory");
    let start = || {
        Server::start(
            directory.path(),
            &["--cluster", &name, "--store", &store, "--shards", "2"],
        )
    };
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
        assert_eq!(client.ask(&format!("WATCH {name}")), text("OK"));
    }
    let second = start();
    let began = Instant::now();
    while second.client().ask("DBSIZE") != Number(1) {
        assert!(began.elapsed() < Duration::from_secs(60), "no shard moves");
        thread::sleep(Duration::from_millis(20));
    }
    second.end();
    for name in names {
        assert_eq!(ask(&mut other, &format!("GET {name}")), text("mine"));
    }
    assert_eq!(transact(&mut client, &["DEL a"]), Nil);
}

/// I1: the suffix decides which shard has a lock whose name ends in it.
#[test]
fn a_node_with_another_token_suffix_is_refused() {
    let (etcd, name) = (Etcd::shared(), unique("cluster"));
    let store = etcd.endpoint();
    let node = || super::options::Launch::after("").flags(&["--cluster", &name, "--store", &store]);
    node().start().end();
    let other = node().flags(&["--token-suffix", ":fence"]);
    other.exits(1, r#"has the token suffix ":token""#);
}
