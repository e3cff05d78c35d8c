//! The stores of a cluster on such servers, and when the servers fail. `tests/cluster` has
//! the rules of all stores.

use std::thread::scope;
use std::time::Duration;

use etcd_client::{Client, ConnectOptions};
use tenure::node::cluster::{Etcd, MAX_VALUE, Postgres, SessionId, Store, StoreError};
use tenure_test_support::secured::{self, Certificates, PASSWORD};
use tenure_test_support::servers::{self, Control, unique};
use tenure_test_support::timeout::eventually;

use super::{assert_mentions, client, config};
use crate::{block_on, connect};

const TERM: Duration = Duration::from_secs(30);
/// For calls that are tried again until their time is over.
const SHORT: Duration = Duration::from_secs(1);
const GRANT: &str = "GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO app";
const ME: SessionId = SessionId::new(7).unwrap();

/// One call of each kind. The session is open, and the log has `index - 1` entries.
fn works(store: &impl Store, index: u64) {
    store.keep_alive(ME, TERM).unwrap();
    store.append(index, b"entry", index).unwrap();
    assert!(store.wait(index - 1, TERM));
    let changes = store.read(0).unwrap();
    assert_eq!(changes.entries, [(index, b"entry".to_vec())]);
    assert_eq!(changes.sessions, [ME]);
    store.put_blob(ME, index, b"blob").unwrap();
    assert_eq!(store.blob(ME, index).unwrap().unwrap(), b"blob");
    store.remove_blobs(ME, index + 1).unwrap();
}

fn is_refused(store: &impl Store, words: &str) {
    let error = store.read(0).unwrap_err();
    assert!(matches!(error, StoreError::Refused(_)), "{error}");
    assert_mentions(&error, words);
}

/// One call of each kind for streams. The stream has `number - 1` records.
fn journals(store: &impl Store, number: u64) {
    store.append_record(ME, number, b"record", number).unwrap();
    assert_eq!(
        store.records(ME, 0).unwrap(),
        [(number, b"record".to_vec())]
    );
    assert_eq!(store.streams().unwrap(), [ME]);
    store.remove_stream(SessionId::new(8).unwrap()).unwrap();
}

/// The calls of a member at rest, whose log has that many entries.
fn rest(store: &impl Store, last: u64, rounds: u32) {
    for _ in 0..rounds {
        store.keep_alive(ME, TERM).unwrap();
        assert!(!store.wait(last, Duration::from_millis(1)));
        assert_eq!(store.read(last).unwrap().last, last);
    }
}

fn store_at(server: &servers::Postgres, cluster: &str) -> Postgres {
    Postgres::new(server.config().parse().unwrap(), cluster).unwrap()
}

fn number(server: &servers::Postgres, query: &str) -> i64 {
    server.psql(&[query]).parse().unwrap()
}

#[test]
fn a_secured_etcd_serves_behind_dead_endpoints_and_makes_no_revision_at_rest() {
    let certificates = Certificates::new();
    let server = secured::etcd(&certificates);
    let (closed, silent) = (secured::closed(), secured::silent());
    let dead = [closed.1, silent.1].map(|port| format!("https://127.0.0.1:{port}"));
    let store = Etcd::new(dead.into_iter().chain([server.tls_endpoint()]), "orders").unwrap();
    let store = store
        .tls(&client(&certificates, &certificates))
        .user("app", PASSWORD);
    store.open_session(ME, TERM).unwrap();
    works(&store, 1);
    journals(&store, 1);

    let revision = || {
        block_on(async {
            let root = ConnectOptions::new().with_user("root", "root");
            let root = Client::connect([server.endpoint()], Some(root)).await;
            let got = root.unwrap().get("any", None).await.unwrap();
            got.header().unwrap().revision()
        })
    };
    let before = revision();
    rest(&store, 1, 20);
    // Until the tokens have expired.
    assert!(!store.wait(1, Duration::from_secs(3)));
    rest(&store, 1, 1);
    // A retry, and the reads.
    journals(&store, 1);
    assert_eq!(revision(), before);
    works(&store, 2);
    journals(&store, 2);

    let store = |trusted: &Certificates| {
        let store = Etcd::new([server.tls_endpoint()], "orders").unwrap();
        store.timeout(SHORT).tls(&client(&certificates, trusted))
    };
    let guessing = store(&certificates).user("app", "closesesame");
    is_refused(&guessing, "invalid user ID or password");
    is_refused(&store(&certificates), "permission denied");
    let distrustful = store(&Certificates::new()).user("app", PASSWORD);
    is_refused(&distrustful, "invalid peer certificate");
}

#[test]
fn a_secured_postgres_serves_a_role_that_may_create_nothing_and_fails_over() {
    let certificates = Certificates::new();
    let primary = secured::postgres(&certificates);
    let standby = primary.standby();
    let silent = secured::silent();
    let ports = [standby.port(), silent.1, primary.port()];
    let store = |ports: &[u16], password| {
        let store = Postgres::new(config(ports, password), "orders").unwrap();
        store.tls(&client(&certificates, &certificates))
    };
    is_refused(
        &store(&ports[2..], "closesesame"),
        "password authentication failed",
    );
    let member = store(&ports, PASSWORD);
    is_refused(&member, "CREATE_TABLES");
    primary.psql(&[&format!("{}{GRANT}", Postgres::CREATE_TABLES)]);
    member.open_session(ME, TERM).unwrap();
    works(&member, 1);
    journals(&member, 1);

    let written = number(&primary, "SELECT (pg_current_wal_lsn() - '0/0')::bigint");
    let replayed = "SELECT (pg_last_wal_replay_lsn() - '0/0')::bigint";
    eventually("the standby to follow", || {
        number(&standby, replayed) >= written
    });
    primary.kill();
    // A standby may be behind, so it answers nothing.
    let error = store(&ports[..1], PASSWORD)
        .timeout(SHORT)
        .blob(ME, 1)
        .unwrap_err();
    assert!(matches!(error, StoreError::Unavailable(_)), "{error}");
    standby.promote();
    works(&member, 2);
    journals(&member, 2);
}

#[test]
fn tables_without_the_one_for_records_get_it_at_the_first_record() {
    let certificates = Certificates::new();
    let server = secured::postgres(&certificates);
    server.psql(&[
        Postgres::CREATE_TABLES,
        "DROP TABLE tenure_cluster_records",
        GRANT,
    ]);
    let config = config(&[server.port()], PASSWORD);
    let member = Postgres::new(config, "orders")
        .unwrap()
        .tls(&client(&certificates, &certificates));
    member.open_session(ME, TERM).unwrap();
    works(&member, 1);
    assert_eq!(member.streams().unwrap(), []);
    assert_eq!(member.records(ME, 0).unwrap(), []);
    member.remove_stream(ME).unwrap();
    let error = member.append_record(ME, 1, b"record", 0).unwrap_err();
    assert!(matches!(error, StoreError::Refused(_)), "{error}");
    assert_mentions(&error, "CREATE_TABLES");

    journals(&store_at(&server, "orders"), 1);
    server.psql(&[GRANT]);
    assert_eq!(member.streams().unwrap(), [ME]);
    journals(&member, 2);
}

/// The append has checked its session, and is slow to write. Meanwhile the term passes.
#[test]
fn postgres_lists_a_session_until_its_last_record_has_committed() {
    let server = servers::Postgres::start();
    let store = store_at(&server, "orders").timeout(TERM);
    store.read(0).unwrap();
    server.psql(&[
        "CREATE TABLE gate AS SELECT false AS is_open",
        "CREATE FUNCTION pass() RETURNS trigger LANGUAGE plpgsql AS
            'BEGIN WHILE NOT (TABLE gate) LOOP PERFORM pg_sleep(0.01); END LOOP; RETURN NEW; END'",
        "CREATE TRIGGER slow BEFORE INSERT ON tenure_cluster_records FOR EACH ROW EXECUTE FUNCTION pass()",
    ]);
    store.open_session(ME, TERM).unwrap();
    scope(|scope| {
        let append = scope.spawn(|| store.append_record(ME, 1, b"record", 0));
        let sleeping = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
        eventually("the append to block", || number(&server, sleeping) == 1);
        // It holds up no other call.
        store.keep_alive(ME, TERM).unwrap();
        server.psql(&["UPDATE tenure_cluster_sessions SET term = '0 s'"]);
        let sessions = store.read(0).unwrap().sessions;
        server.psql(&["UPDATE gate SET is_open = true"]);
        assert_eq!(sessions, [ME]);
        append.join().unwrap().unwrap();
    });
    // No read has ended the session yet, so a keep-alive could still renew it.
    let error = store.append_record(ME, 2, b"record", 0).unwrap_err();
    assert!(matches!(error, StoreError::Unavailable(_)), "{error}");
    assert_eq!(store.read(0).unwrap().sessions, []);
    assert_eq!(store.records(ME, 0).unwrap().len(), 1);
}

/// The server is away for longer than the term of a member that reads, and does not renew, first.
fn a_restart_keeps_sessions_and_the_log(server: &dyn Control, store: &impl Store) {
    const BRIEF: Duration = Duration::from_secs(3);
    store.open_session(ME, BRIEF).unwrap();
    works(store, 1);
    journals(store, 1);
    server.kill();
    let error = store.keep_alive(ME, BRIEF).unwrap_err();
    assert!(matches!(error, StoreError::Unavailable(_)), "{error}");
    assert!(!store.wait(1, BRIEF));
    server.restart();
    assert_eq!(store.read(1).unwrap().sessions, [ME]);
    works(store, 2);
    assert_eq!(store.records(ME, 0).unwrap().len(), 1);
    journals(store, 2);
}

#[test]
fn a_restart_of_etcd_keeps_all_and_an_empty_one_shows() {
    let server = servers::Etcd::start();
    let store = Etcd::new([server.endpoint()], "orders").unwrap();
    a_restart_keeps_sessions_and_the_log(&server, &store);
    server.restart_empty();
    assert!(matches!(
        store.keep_alive(ME, TERM),
        Err(StoreError::SessionEnded)
    ));
    assert_eq!(store.read(2).unwrap().last, 0);
    assert!(matches!(
        store.append(3, b"entry", 0),
        Err(StoreError::Conflict)
    ));
}

#[test]
fn a_restart_of_postgres_keeps_all_and_nothing_grows_at_rest() {
    let server = servers::Postgres::start();
    let store = store_at(&server, "orders");
    a_restart_keeps_sessions_and_the_log(&server, &store);
    let size =
        "SELECT sum(pg_relation_size(oid))::bigint FROM pg_class WHERE relname LIKE 'tenure%'";
    let before = number(&server, size);
    // Their rows would fill three pages.
    rest(&store, 2, 300);
    assert_eq!(number(&server, size), before);
    let connections = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'tenure'";
    assert_eq!(number(&server, connections), 3);
}

#[test]
fn a_keep_alive_does_not_wait_behind_a_slow_call() {
    let (server, cluster) = (servers::Postgres::shared(), unique("cluster"));
    let store = store_at(&server, &cluster).timeout(TERM);
    store.open_session(ME, TERM).unwrap();
    store.append(1, b"entry", 0).unwrap();
    block_on(async {
        let client = connect(&server.config()).await;
        let lock =
            format!("BEGIN; SELECT FROM tenure_clusters WHERE cluster = '{cluster}' FOR UPDATE");
        client.batch_execute(&lock).await.unwrap();
        let pid: i32 = client
            .query_one("SELECT pg_backend_pid()", &[])
            .await
            .unwrap()
            .get(0);
        let waiting = format!(
            "SELECT count(*) FROM pg_stat_activity WHERE {pid} = ANY (pg_blocking_pids(pid))"
        );
        let store = &store;
        scope(|scope| {
            let append = scope.spawn(|| store.append(2, b"entry", 0));
            let alive = scope.spawn(|| {
                eventually("the append to block", || number(&server, &waiting) == 1);
                store.keep_alive(ME, TERM)
            });
            alive.join().unwrap().unwrap();
            assert!(!append.is_finished());
            let end = format!("SELECT pg_terminate_backend({pid})");
            scope.spawn(move || servers::Postgres::shared().psql(&[&end]));
            append.join().unwrap().unwrap();
        });
    });
}

#[test]
fn a_store_can_be_made_used_and_dropped_inside_a_runtime() {
    let (etcd, postgres) = (servers::Etcd::shared(), servers::Postgres::shared());
    let cluster = unique("cluster");
    block_on(async {
        let store = Etcd::new([etcd.endpoint()], &cluster).unwrap();
        assert_eq!(store.read(0).unwrap().last, 0);
        let store = store_at(&postgres, &cluster);
        assert_eq!(store.timeout(Duration::MAX).read(0).unwrap().last, 0);
    });
}

#[test]
fn etcd_answers_with_a_log_of_many_megabytes_and_refuses_foreign_keys() {
    let (server, cluster) = (servers::Etcd::shared(), unique("cluster"));
    let store = Etcd::new([server.endpoint()], &cluster).unwrap();
    for index in 1..=5 {
        store.append(index, &vec![7; MAX_VALUE], 0).unwrap();
    }
    assert_eq!(store.read(0).unwrap().entries.len(), 5);
    let key = format!("tenure-cluster/{cluster}/last");
    block_on(async {
        let mut client = Client::connect([server.endpoint()], None).await.unwrap();
        client.put(key.as_str(), "five", None).await.unwrap();
    });
    is_refused(&store, &key);
    assert!(Etcd::new([server.endpoint()], "orders/log").is_err());
    assert!(Etcd::new([""; 0], "orders").is_err());
}
