//! A cluster on stores as they are run: with servers that are down, with standbys and roles, and
//! with lost data.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use tenure_test_support::servers::{Control, Etcd, Postgres};
use tokio::runtime::Runtime;

use super::cluster::{self, ask, check, found, postgres_url, take, try_to_found};
use super::options::Launch;
use super::{Nil, Number, Server, eventually, http_get, is_error, own_address, text, wait_until};

fn node(store: &str) -> Launch {
    cluster::node("test", store, "--shards 4 --term 2s")
}

fn revision(etcd: &Etcd) -> i64 {
    Runtime::new().expect("a runtime").block_on(async {
        let client = etcd_client::Client::connect([etcd.endpoint()], None).await;
        let got = client.expect("it runs").get("any", None).await;
        got.expect("it runs").header().expect("a header").revision()
    })
}

#[test]
fn a_node_starts_if_the_first_etcd_is_down_and_writes_nothing_for_idle_or_short_locks() {
    let etcd = Etcd::start();
    let store = format!("etcd://{},{}", own_address(), &etcd.endpoint()[7..]);
    found("test", &store, "");
    let server = cluster::node("test", &store, "").start();
    let mut client = server.client();
    wait_until(|| client.field("CLUSTER INFO", "cluster_state") == "ok");
    for number in 0..100 {
        ask(&mut client, &format!("SET lock{number} a NX PX 3600000"));
    }
    thread::sleep(Duration::from_secs(1));
    let before = revision(&etcd);
    for number in 0..100 {
        client.token(&format!("TENURE.LOCK short{number} a PX 100"));
    }
    thread::sleep(Duration::from_secs(2));
    assert_eq!(revision(&etcd), before);
}

#[test]
fn locks_outlast_an_outage_of_the_store_and_a_shutdown_during_one_is_reported() {
    let etcd = Etcd::start();
    found("test", &etcd.endpoint(), "");
    let mut launch = node(&etcd.endpoint());
    let mut server = launch.start();
    let tokens = take(&server);
    etcd.kill();
    wait_until(|| is_error(&server.client().ask("GET lock-0"), "CLUSTERDOWN"));
    let mut client = server.client();
    client.assert_ok("CLIENT SETINFO LIB-NAME Lettuce");
    wait_until(|| is_error(&client.ask("CLUSTER NODES"), "CLUSTERDOWN"));
    assert!(!is_error(
        &server.client().ask("CLUSTER NODES"),
        "CLUSTERDOWN"
    ));
    etcd.restart();
    check(&server, &tokens);

    etcd.kill();
    server.signal(rustix::process::Signal::TERM);
    assert_eq!(server.process.wait().expect("it ends").code(), Some(1));
    assert!(
        launch.log().contains("were not handed over"),
        "{}",
        launch.log()
    );
    etcd.restart();
    check(&node(&etcd.endpoint()).start(), &tokens);
}

#[test]
fn a_node_grants_nothing_once_its_store_has_come_back_empty() {
    let (etcd, metrics) = (Etcd::start(), own_address());
    found("test", &etcd.endpoint(), "");
    let server = node(&etcd.endpoint())
        .flags(&["--metrics", &metrics])
        .start();
    let Number(before) = ask(&mut server.client(), "TENURE.LOCK job a PX 60000") else {
        panic!("it is free");
    };
    etcd.restart_empty();
    eventually(|| {
        let reply = server.client().ask("TENURE.LOCK job b PX 100");
        assert!(!matches!(reply, Number(_)), "I1");
        matches!(reply, super::Error(why) if why.contains("has lost data")).then_some(())
    });
    assert!(http_get(&metrics, "/readyz").contains("503"));
    server.kill();
    etcd.restart_empty();
    found("test", &etcd.endpoint(), "");
    let server = node(&etcd.endpoint())
        .flags(&["--tokens-above", &before.to_string()])
        .start();
    assert!(
        matches!(ask(&mut server.client(), "TENURE.LOCK job b PX 100"), Number(token) if token > before),
        "I2"
    );
}

#[test]
fn a_node_starts_behind_a_standby_and_without_create_and_needs_three_connections() {
    let primary = Postgres::start();
    found("test", &postgres_url(&primary), "");
    node(&postgres_url(&primary)).start().end();
    primary.psql(&["CREATE ROLE locks LOGIN; GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO locks"]);
    primary.psql(&["REVOKE CREATE ON SCHEMA public FROM PUBLIC"]);
    let standby = primary.standby();
    let [first, second] = [&standby, &primary].map(|server| format!("127.0.0.1:{}", server.port()));
    let server = node(&format!("postgres://locks@{first},{second}/postgres")).start();
    take(&server);
    let connections = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'locks'";
    wait_until(|| primary.psql(&[connections]) == "3");
}

/// A node with that many shards, when all of them are served. Its term outlasts the pauses of a
/// busy machine.
fn serving(store: &str, shards: &str) -> (Launch, Server) {
    let mut launch = cluster::node("test", store, &format!("--shards {shards} --term 30s"));
    let server = launch.start();
    let mut client = server.client();
    wait_until(|| client.field("CLUSTER INFO", "cluster_state") == "ok");
    (launch, server)
}

/// 384 clients take locks that have to be written. None is refused, and the next node has them all.
fn many_shards_commit_at_once(store: &str, shards: &str) {
    found("test", store, "");
    let (launch, server) = serving(store, shards);
    let lock = |client: usize, round: usize| format!("SET lock-{client}-{round} a NX PX 3600000");
    let mut clients: Vec<_> = (0..384).map(|_| server.client()).collect();
    for round in 0..8 {
        for (number, client) in clients.iter_mut().enumerate() {
            client.send(&lock(number, round));
        }
        for client in &mut clients {
            assert_eq!(client.read(), text("OK"), "{}", launch.log());
        }
    }
    assert!(!launch.log().contains("can't be"), "{}", launch.log());
    let (_launch, next) = serving(store, shards);
    server.end();
    let mut client = next.client();
    let again = (0..384 * 8).map(|number| lock(number / 8, number % 8));
    for (reply, again) in client.pipeline(again.clone()).into_iter().zip(again) {
        // Its shard may still be moving.
        assert!(
            reply == Nil || matches!(reply, super::Error(_)) && ask(&mut client, &again) == Nil,
            "I1"
        );
    }
}

#[test]
fn slow_commits_of_postgres_fail_no_lock_of_many_shards() {
    for shards in ["128", "1024"] {
        let server = Postgres::start();
        server.psql(&[
            "CREATE TABLE tenure_cluster (name text PRIMARY KEY, value bytea NOT NULL)",
            "CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(0.025); RETURN NULL; END'",
            "CREATE TRIGGER slow AFTER UPDATE OR DELETE ON tenure_cluster FOR EACH STATEMENT EXECUTE FUNCTION slow()",
        ]);
        many_shards_commit_at_once(&postgres_url(&server), shards);
    }
}

/// The address of a proxy that delays all answers of a server by 25 ms or more.
fn delayed(server: &str) -> String {
    let (address, server) = (own_address(), server.to_owned());
    let listener = TcpListener::bind(&address).expect("it is free");
    let copy = |from: &TcpStream, to: &TcpStream, delay| {
        let [mut from, mut to] = [from, to].map(|stream| stream.try_clone().expect("a descriptor"));
        to.set_nodelay(true).expect("it is TCP");
        thread::spawn(move || {
            let mut buffer = vec![0; 1 << 20];
            while let Ok(count @ 1..) = from.read(&mut buffer) {
                thread::sleep(delay);
                let _ = to.write_all(&buffer[..count]);
            }
            let _ = to.shutdown(Shutdown::Both);
        });
    };
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let server = TcpStream::connect(&server).expect("it runs");
            copy(&client, &server, Duration::ZERO);
            copy(&server, &client, Duration::from_millis(25));
        }
    });
    address
}

#[test]
fn slow_answers_of_etcd_fail_no_lock_of_many_shards() {
    let etcd = Etcd::start();
    let store = format!("etcd://{}", delayed(&etcd.endpoint()[7..]));
    many_shards_commit_at_once(&store, "128");
}

#[test]
fn a_node_does_not_join_while_one_of_format_1_is_running() {
    let server = Postgres::start();
    server.psql(&["CREATE TABLE tenure_cluster (name text PRIMARY KEY, value bytea NOT NULL)"]);
    server.psql(&[
        "INSERT INTO tenure_cluster VALUES ('test/shards', '4'), ('test/nodes/old:1/', '')",
    ]);
    thread::scope(|scope| {
        let joining = scope.spawn(|| {
            node(&postgres_url(&server)).exits(1, "a node of an earlier version is running");
        });
        while !joining.is_finished() {
            server.psql(&[
                "UPDATE tenure_cluster SET value = value || 'x' WHERE name = 'test/nodes/old:1/'",
            ]);
            thread::sleep(Duration::from_millis(100));
        }
    });
}

#[test]
fn a_node_refuses_an_etcd_that_may_end_renewed_leases() {
    let etcd = Etcd::start_old();
    found("test", &etcd.endpoint(), "");
    node(&etcd.endpoint()).exits(1, "upgrade every server");
}

#[test]
fn a_node_on_an_empty_store_or_with_another_name_is_refused_and_writes_nothing() {
    let etcd = Etcd::start();
    let store = etcd.endpoint();
    let empty = revision(&etcd);
    node(&store).exits(1, "tenure cluster found");
    assert_eq!(revision(&etcd), empty);

    found("test", &store, "");
    let founded = revision(&etcd);
    cluster::node("Test", &store, "").exits(1, r#"the store has no cluster "Test""#);
    let again = try_to_found("test", &store, "");
    assert_eq!(again.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&again.stderr).contains("has a cluster already"));
    assert_eq!(revision(&etcd), founded);
    take(&node(&store).start());
}

/// I2: the locks and tokens are in one table, and the members in others.
#[test]
fn a_node_is_refused_if_a_part_of_its_store_is_gone() {
    for (table, refusal) in [
        ("tenure_cluster", "has lost data"),
        ("tenure_clusters", "has no cluster"),
    ] {
        let server = Postgres::start();
        let store = postgres_url(&server);
        found("test", &store, "");
        node(&store).start().end();
        server.psql(&[&format!("TRUNCATE {table} CASCADE")]);
        node(&store).exits(1, refusal);
    }
}
