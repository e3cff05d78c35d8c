//! A single server, a group and a cluster go on from what servers of 475c954, d0c58f8f and 62ec134f
//! left after `kill -9`. Real time.
//!
//! `tests/data/475c954/write.rs` wrote it: locks of each kind, then a compaction or a graceful
//! hand-over, then changes of each kind. The `write.sh` of each later release ran the same program.

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use tempfile::TempDir;

use super::{Array, Client, Nil, Number, Server, eventually, text};

const V0_1: &str = "475c954";
const V0_3: &str = "d0c58f8f";
const V0_4: &str = "62ec134f";

/// The TTL of the stored locks, in milliseconds: twenty years.
const TTL: i64 = 630_720_000_000;

fn fixture(name: &str) -> PathBuf {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data");
    directory.join(name)
}

/// At once, since most of the time is spent waiting.
fn for_each_release(test: fn(&str)) {
    thread::scope(|scope| {
        scope.spawn(|| test(V0_1));
        scope.spawn(|| test(V0_3));
        test(V0_4);
    });
}

fn json<T: DeserializeOwned>(name: &str) -> T {
    serde_json::from_slice(&fs::read(fixture(name)).expect("it is there")).expect("JSON")
}

/// Returns a directory that has the content of that archive.
fn unpack(name: &str) -> TempDir {
    let directory = tempfile::tempdir().expect("a directory");
    let mut tar = Command::new("tar");
    tar.arg("-xzmf").arg(fixture(&format!("{name}.tar.gz")));
    let status = tar.current_dir(&directory).status();
    assert!(status.expect("tar is installed").success());
    directory
}

/// An unpacked directory is a copy, so the test says that it was moved, as the manual tells
/// operators to. 0.1.0 wrote no such file.
fn vouch_for(data: &Path) {
    let _ = fs::remove_file(data.join("log/origin"));
}

/// The name, holder and token of each lock.
struct Locks {
    held: Vec<(String, String, i64)>,
    /// One has expired, and one was released.
    ended: Vec<(String, String, i64)>,
}

impl Locks {
    fn of(name: &str) -> Self {
        let mut held: Vec<_> = json(&format!("{name}.tokens.json"));
        let ended = held.split_off(12);
        Self { held, ended }
    }

    /// Changes nothing.
    fn assert_held(&self, client: &mut Client) {
        for (name, holder, token) in &self.held {
            let kept = client.ask(&format!("TENURE.TOKEN {name} {holder}"));
            assert_eq!(kept, Number(*token), "{name} {holder}");
            assert_eq!(
                client.ask(&format!("SET {name} other NX")),
                Nil,
                "{name}: I1"
            );
        }
        let list = |items: &[&str]| Array(items.iter().copied().map(text).collect());
        for (command, expected) in [
            ("DBSIZE", Number(11)),
            ("GET passed-on", text("b")),
            ("TENURE.TOKEN readers gone", Nil),
            ("HGETALL hash", list(&["a", "2"])),
            ("SMEMBERS set", list(&["a"])),
            (
                "ZRANGE zset 0 -1 WITHSCORES",
                list(&["a", "1.5", "b", "2.5"]),
            ),
            ("LRANGE list 0 -1", list(&["a", "b"])),
            ("GET counter", text("500")),
            ("PTTL forever", Number(-1)),
        ] {
            assert_eq!(client.ask(command), expected, "{command}");
        }
        // The downtime counts only on the machine that wrote the files, until it restarts.
        let uptime = fs::read_to_string("/proc/uptime").unwrap_or_default();
        let seconds = uptime
            .split('.')
            .next()
            .and_then(|whole| whole.parse().ok());
        let least = TTL - (seconds.unwrap_or(0) + 3_600) * 1_000;
        for name in ["exclusive", "renewed", "readers", "permits", "hash"] {
            let left = client.token(&format!("PTTL {name}"));
            assert!((least..=TTL + 1_000).contains(&left), "{name}: I3: {left}");
        }
    }

    /// The holders renew and release their locks, and the next holders get higher tokens.
    fn pass_on(&self, client: &mut Client) {
        // Another reader is admitted, and one more of three permits.
        client.token("TENURE.LOCK readers c PX 600000 SHARED");
        client.token("TENURE.LOCK permits c PX 600000 PERMITS 3");
        assert_eq!(client.ask("TENURE.LOCK permits d PX 600000 PERMITS 3"), Nil);
        for (name, holder, token) in &self.held {
            let commands = match name.as_str() {
                "hash" => vec![format!("HDEL hash {holder}")],
                "set" => vec![format!("SREM set {holder}")],
                "zset" => vec![format!("ZREM zset {holder}")],
                _ => vec![
                    format!("TENURE.RENEW {name} {holder} PX 600000 TOKEN {token}"),
                    format!("TENURE.UNLOCK {name} {holder}"),
                ],
            };
            for command in commands {
                assert_eq!(client.ask(&command), Number(1), "{command}");
            }
        }
        assert_eq!(client.ask("TENURE.UNLOCK readers c"), Number(1));
        assert_eq!(client.ask("TENURE.UNLOCK permits c"), Number(1));
        assert_eq!(client.ask("INCR counter"), Number(501));
    }

    /// The locks that had ended go first: their tokens are the highest, and no stored lock has
    /// them.
    fn assert_tokens_rise(client: &mut Client, locks: &[(String, String, i64)]) {
        for (name, _, old) in locks.iter().rev() {
            let token = client.token(&format!("TENURE.LOCK {name} next PX 600000"));
            assert!(token > *old, "{name}: I2");
            assert_eq!(client.ask(&format!("TENURE.UNLOCK {name} next")), Number(1));
        }
    }

    fn assert_served(&self, client: &mut Client) {
        self.assert_held(client);
        Self::assert_tokens_rise(client, &self.ended);
        self.pass_on(client);
        Self::assert_tokens_rise(client, &self.held);
    }
}

/// A cluster stores neither.
fn assert_script_and_other_database(client: &mut Client) {
    assert_eq!(
        client.ask("EVALSHA d640bb48857b200061aee28e3c4ca7de7528f9ea 0"),
        Number(475)
    );
    assert_eq!(client.ask("SELECT 3"), text("OK"));
    assert_eq!(client.ask("GET exclusive"), text("other"));
    assert_eq!(client.ask("SELECT 0"), text("OK"));
}

#[test]
fn a_server_has_the_locks_and_tokens_of_a_released_one_that_was_killed() {
    for_each_release(open_server);
}

fn open_server(release: &str) {
    let name = format!("{release}/server");
    let (directory, locks) = (unpack(&name), Locks::of(&name));
    let data = directory.path().join("server");
    vouch_for(&data);
    let first = Server::start(&data, &[]);
    locks.assert_held(&mut first.client());
    // The second start reads the files that the first one has written or migrated.
    first.kill();
    let second = Server::start(&data, &[]);
    assert_script_and_other_database(&mut second.client());
    locks.assert_served(&mut second.client());
}

/// Returns the addresses that the group's log has. They are below the ports that other tests and
/// outgoing connections take. The listener keeps other runs of this test from them.
fn reserve_peers(release: &str) -> (TcpListener, [String; 3]) {
    let port = match release {
        V0_1 => 14750,
        V0_3 => 14770,
        _ => 14790,
    };
    let peers = [1, 2, 3].map(|node| format!("127.0.0.1:{}", port + node));
    let began = Instant::now();
    loop {
        match TcpListener::bind(("127.0.0.1", port)) {
            Ok(reserved) => return (reserved, peers),
            Err(error) => assert!(began.elapsed().as_secs() < 600, "port {port}: {error}"),
        }
        thread::sleep(Duration::from_millis(100));
    }
}

/// Returns a client once the node's leader serves.
fn served_by(node: &Server) -> Client {
    eventually(|| {
        let mut client = node.client();
        (client.ask("GET forever") == text("a")).then_some(client)
    })
}

#[test]
fn a_group_has_the_locks_and_tokens_of_a_released_one_that_was_killed() {
    for_each_release(open_group);
}

fn open_group(release: &str) {
    let (_reserved, peers) = reserve_peers(release);
    let name = format!("{release}/group");
    let (directory, locks) = (unpack(&name), Locks::of(&name));
    let start = |node: usize| {
        let options = format!(
            "--group orders --group-secret Zk3vQ8nT1xLw7RbY5cHs --peers {} --listen {}",
            peers.join(","),
            peers[node]
        );
        let data = directory.path().join(format!("group/{node}"));
        vouch_for(&data);
        Server::start(&data, &options.split(' ').collect::<Vec<_>>())
    };
    // The last one was killed first, and lacks the last changes.
    let [leader, follower, lagging]: [usize; 3] = json(&format!("{name}.roles.json"));

    let (follower, lagging) = (start(follower), start(lagging));
    // A majority without the old leader has all that was acknowledged.
    locks.assert_held(&mut served_by(&lagging));
    // The old leader still has a vote, and the node that lagged has caught up.
    follower.kill();
    let leader = start(leader);
    let mut client = served_by(&leader);
    assert_script_and_other_database(&mut client);
    locks.assert_served(&mut client);
}

#[cfg(feature = "cluster")]
fn a_node_serves_the_locks(name: &str, store: &str) {
    let directory = tempfile::tempdir().expect("a directory");
    let options = format!("--cluster orders --store {store} --shards 4 --term 10s");
    let node = Server::start(directory.path(), &options.split(' ').collect::<Vec<_>>());
    let mut client = node.client();
    // These names are in all four shards. `CLUSTER INFO` would count the old node until its term
    // has passed.
    for name in 0..32 {
        eventually(|| (client.ask(&format!("EXISTS {name}")) == Number(0)).then_some(()));
    }
    Locks::of(name).assert_served(&mut client);
}

#[cfg(feature = "cluster")]
#[test]
fn a_node_has_the_locks_and_tokens_of_a_released_one_that_was_killed_in_etcd() {
    for_each_release(open_etcd);
}

#[cfg(feature = "cluster")]
fn open_etcd(release: &str) {
    // A separate server: the keys have to keep their names.
    let server = tenure_test_support::servers::Etcd::start();
    let dump = fs::read_to_string(fixture(release).join("cluster-etcd.json"));
    server.load(&dump.expect("it is there"));
    a_node_serves_the_locks(
        &format!("{release}/cluster-etcd"),
        &server.endpoint().replace("http://", "etcd://"),
    );
}

#[cfg(feature = "cluster")]
#[test]
fn a_node_has_the_locks_and_tokens_of_a_released_one_that_was_killed_in_postgres() {
    for_each_release(open_postgres);
}

#[cfg(feature = "cluster")]
fn open_postgres(release: &str) {
    let server = tenure_test_support::servers::Postgres::start();
    let dump = fs::read_to_string(fixture(release).join("cluster-postgres.sql"));
    server.psql(&[&dump.expect("it is there")]);
    // As if the old node had died just now, whatever the date is.
    server.psql(&["UPDATE tenure_cluster_sessions SET renewed = clock_timestamp()"]);
    a_node_serves_the_locks(
        &format!("{release}/cluster-postgres"),
        &super::cluster::postgres_url(&server),
    );
}
