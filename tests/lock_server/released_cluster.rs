//! A node takes over the records that a node of e1a60a7 left in etcd or PostgreSQL after SIGTERM.
//! Real time.
//!
//! `tests/data/e1a60a7/write.rs` wrote them. They have the remaining time of each lock, so they do
//! not age.

use std::thread;
use std::time::{Duration, Instant};

use tenure_test_support::secured::{self, Certificates, PASSWORD};
use tenure_test_support::servers::{Etcd, Postgres};
use tokio::runtime::Runtime;

use super::cluster::postgres_url;
use super::secured_stores::tls_flags;
use super::{Array, Nil, Number, Server, Text, text};

/// Flags may follow the URL in `store`. `tokens` has the name, value and last token of each lock.
fn serves_the_old_locks(store: &str, tokens: &str) {
    let directory = tempfile::tempdir().expect("a directory");
    let options =
        format!("--cluster orders --store {store} --shards 4 --term 30s --announce 127.0.0.1:7001");
    let server = Server::start(directory.path(), &options.split(' ').collect::<Vec<_>>());
    let mut client = server.client();
    let began = Instant::now();
    while !matches!(client.ask("CLUSTER INFO"), Text(info) if info.contains("cluster_state:ok")) {
        assert!(began.elapsed().as_secs() < 120, "a shard is not served");
        thread::sleep(Duration::from_millis(20));
    }
    assert!(matches!(client.ask("CLUSTER NODES"), Text(nodes) if nodes.contains("127.0.0.1:7001")));
    assert!(matches!(client.ask("KEYS *"), Array(names) if names.len() == 11));
    assert_eq!(client.ask("PTTL forever"), Number(-1));
    assert!(matches!(client.ask("TTL lock-0"), Number(1_800..=3_600)));

    // Another reader is admitted, and one more of three permits.
    client.token("TENURE.LOCK shared c PX 600000 SHARED");
    client.token("TENURE.LOCK permits c PX 600000 PERMITS 3");
    assert_eq!(client.ask("TENURE.LOCK permits d PX 600000 PERMITS 3"), Nil);
    assert_eq!(client.ask("TENURE.UNLOCK shared c"), Number(1));
    assert_eq!(client.ask("TENURE.UNLOCK permits c"), Number(1));

    let locks: Vec<(String, String, i64)> = serde_json::from_str(tokens).expect("JSON");
    for (name, value, old) in locks.iter().filter(|(name, ..)| name != "released") {
        assert_eq!(
            client.ask(&format!("TENURE.LOCK {name} other PX 600000")),
            Nil,
            "{name}: I1"
        );
        let token = client.token(&format!("TENURE.TOKEN {name} {value}"));
        assert!(token >= *old, "{name}: I2");
        assert_eq!(
            client.ask(&format!("TENURE.RENEW {name} {value} PX 600000")),
            Number(1),
            "{name}"
        );
        assert_eq!(
            client.ask(&format!("TENURE.UNLOCK {name} {value}")),
            Number(1),
            "{name}"
        );
    }
    for (name, _, old) in &locks {
        let token = client.token(&format!("TENURE.LOCK {name} other PX 600000"));
        assert!(token > *old, "{name}: I2");
        assert_eq!(client.ask(&format!("GET {name}")), text("other"));
    }
}

fn load_into_etcd(server: &Etcd, options: Option<etcd_client::ConnectOptions>) {
    let records = include_str!("../data/e1a60a7/cluster-etcd.json");
    let records: Vec<(String, Vec<u8>)> = serde_json::from_str(records).expect("JSON");
    Runtime::new().expect("a runtime").block_on(async {
        let client = etcd_client::Client::connect([server.endpoint()], options).await;
        let mut client = client.expect("it runs").kv_client();
        for (key, value) in records {
            client.put(key, value, None).await.expect("it runs");
        }
    });
}

#[test]
fn a_node_serves_the_locks_that_a_released_node_left_in_etcd() {
    // A separate server: the keys have to keep their names.
    let server = Etcd::start();
    load_into_etcd(&server, None);
    serves_the_old_locks(
        &server.endpoint().replace("http://", "etcd://"),
        include_str!("../data/e1a60a7/cluster-etcd.tokens.json"),
    );
}

#[test]
fn a_node_serves_those_locks_from_an_etcd_that_has_since_got_tls_and_passwords() {
    let certificates = Certificates::new();
    let server = secured::etcd(&certificates);
    let root = etcd_client::ConnectOptions::new().with_user("root", "root");
    load_into_etcd(&server, Some(root.with_auto_token_refresh(true)));
    let (url, tls) = (server.tls_endpoint(), tls_flags(&certificates));
    serves_the_old_locks(
        &format!("{url} {tls} --store-user root --store-password root"),
        include_str!("../data/e1a60a7/cluster-etcd.tokens.json"),
    );
}

#[test]
fn a_node_serves_the_locks_that_a_released_node_left_in_postgres() {
    let server = Postgres::start();
    server.psql(&[include_str!("../data/e1a60a7/cluster-postgres.sql")]);
    serves_the_old_locks(
        &postgres_url(&server),
        include_str!("../data/e1a60a7/cluster-postgres.tokens.json"),
    );
}

#[test]
fn a_node_serves_those_locks_from_a_postgres_that_has_since_got_tls() {
    let certificates = Certificates::new();
    let server = secured::postgres(&certificates);
    server.psql(&[include_str!("../data/e1a60a7/cluster-postgres.sql")]);
    server.psql(&[
        "GRANT CREATE ON SCHEMA public TO app",
        "GRANT ALL ON ALL TABLES IN SCHEMA public TO app",
    ]);
    let (port, tls) = (server.port(), tls_flags(&certificates));
    serves_the_old_locks(
        &format!(
            "postgres://127.0.0.1:{port}/postgres {tls} --store-user app --store-password {PASSWORD}"
        ),
        include_str!("../data/e1a60a7/cluster-postgres.tokens.json"),
    );
}
