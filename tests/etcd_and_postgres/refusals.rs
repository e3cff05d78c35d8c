//! Servers that could give two holders or forget a token, and addresses that name no server.

use std::fmt::Debug;

use tenure::node::cluster::{self, SessionId, Store, StoreError};
use tenure::recipes::{Once, once};
use tenure::reservation::{self, ConnectError};
use tenure::resources::postgres as resource;
use tenure::{FencingToken, LockManager};
use tenure_test_support::servers::{self, Replicated, unique};
use tenure_test_support::stores::{LONG, eventually};
use tokio_postgres::{Client, Error, NoTls};

use crate::{block_on, connect};

const ME: SessionId = SessionId::new(1).unwrap();

#[track_caller]
fn assert_refused<T: Debug>(answer: Result<T, StoreError>, part: &str) {
    match answer {
        Err(StoreError::Refused(why)) => assert!(why.to_string().contains(part), "{why}"),
        other => panic!("{other:?}"),
    }
}

#[test]
fn an_etcd_that_may_end_renewed_leases_gives_no_session_and_no_authority() {
    let (old, current) = (servers::Etcd::start_old(), servers::Etcd::shared());
    for endpoints in [
        vec![old.endpoint()],
        vec![current.endpoint(), old.endpoint()],
    ] {
        let store = cluster::Etcd::new(&endpoints, &unique("cluster")).unwrap();
        assert_refused(store.open_session(ME, LONG), "upgrade");
        assert_eq!(store.read(0).unwrap().sessions, []);

        let options = reservation::Etcd::options(&endpoints, unique("shard"));
        let refused = options.clone().connect().map(drop);
        let server = old.endpoint();
        assert!(
            matches!(&refused, Err(ConnectError::OldServer { server: named, .. }) if *named == server),
            "{refused:?}"
        );
        let accepted = options.refuse_old_servers(false).connect().unwrap();
        assert_eq!(accepted.check_servers(), refused);
    }
}

#[test]
fn etcd_is_reached_by_the_forms_of_the_lock_server() {
    let server = servers::Etcd::shared();
    let address = server.endpoint().replace("http://", "");
    for form in [
        "etcd://@",
        "ETCD://@/",
        "etcd://@,@",
        "http://@, http://@",
        "@",
    ] {
        let endpoint = form.replace('@', &address);
        let store = cluster::Etcd::new([&endpoint], &unique("cluster")).unwrap();
        store.read(0).expect(form);
        let options = reservation::Etcd::options([&endpoint], unique("shard"));
        options.connect().expect(form);
    }
}

#[test]
fn an_address_that_names_no_etcd_is_refused_at_once() {
    for endpoint in [
        "",
        "etcd://",
        "htp://127.0.0.1:9",
        "postgres://127.0.0.1:9",
        "http:/127.0.0.1:9",
        "http//127.0.0.1:9",
        "etcd:127.0.0.1:9",
        "http://http://127.0.0.1:9",
        "http://127.0.0.1:9/v3",
        "http://127.0.0.1:99999",
        "127.0.0.1:9 127.0.0.1:9",
        "127.0.0.1:9,",
        "http://me:hunter2@127.0.0.1:9",
    ] {
        let store = cluster::Etcd::new([endpoint], "orders").map(drop);
        assert!(
            matches!(store, Err(ConnectError::Name { .. })),
            "{endpoint}"
        );
        assert!(!format!("{store:?}").contains("hunter2"));
        let shard = reservation::Etcd::options([endpoint], "orders").connect();
        assert_eq!(shard.map(drop), store);
    }
}

#[test]
fn a_host_that_names_no_postgres_is_refused_at_once() {
    for config in [
        "user=app",
        "host=127.0.0.1:9",
        "host=postgres://127.0.0.1",
        "postgres://app:a@hunter2@127.0.0.1:9/app",
    ] {
        let store = cluster::Postgres::new(config.parse().unwrap(), "orders").map(drop);
        assert!(matches!(store, Err(ConnectError::Name { .. })), "{config}");
        assert!(!format!("{store:?}").contains("hunter2"));
        let shard = reservation::Postgres::options(config.parse().unwrap(), "orders").connect();
        assert_eq!(shard.map(drop), store);
    }
    for config in ["host=::1", "hostaddr=127.0.0.1", "host=/run/postgresql"] {
        cluster::Postgres::new(config.parse().unwrap(), "orders").expect(config);
    }
}

/// The errors of a fenced read, write and update, and of a `Once`, whose operation must not run.
async fn errors_of(client: &mut Client) -> [String; 4] {
    let token = FencingToken::MIN;
    let once = Once::<String>::new(&LockManager::new(), "payments", LONG);
    let read = resource::read::<String>(client, "key", token).await;
    let written = resource::write(client, "key", token, &"value").await;
    let updated = resource::update(client, "key", token, &"value").await;
    let paid = once.run_in_postgres::<Error>(client, "order", async |_, _| panic!("it runs"));
    let paid = paid.await;
    [
        read.unwrap_err().to_string(),
        written.unwrap_err().to_string(),
        updated.unwrap_err().to_string(),
        paid.unwrap_err().to_string(),
    ]
}

#[test]
fn a_postgres_without_fsync_gives_no_session_and_no_authority() {
    let server = servers::Postgres::start_with(&["--fsync=off"]);
    let config = || server.config().parse().unwrap();
    let store = cluster::Postgres::new(config(), "orders").unwrap();
    assert_refused(store.open_session(ME, LONG), "fsync = on");
    let registry = store.registry();
    assert_refused(block_on(registry.swap("a", None, b"", None)), "fsync = on");
    let refused = reservation::Postgres::options(config(), "orders").connect();
    assert!(refused.unwrap_err().to_string().contains("fsync = on"));

    server.psql(&["ALTER ROLE postgres SET tenure.allow_fsync_off = on"]);
    let store = cluster::Postgres::new(config(), "orders").unwrap();
    store.open_session(ME, LONG).unwrap();
}

#[test]
fn a_postgres_whose_fsync_is_turned_off_takes_no_fenced_write_and_runs_no_operation() {
    // With that word in an argument, the server has its own default for `fsync`.
    let server = servers::Postgres::start_with(&["--cluster_name=fsync"]);
    server.psql(&[resource::CREATE_TABLE, once::postgres::CREATE_TABLE]);
    let store = cluster::Postgres::new(server.config().parse().unwrap(), "orders").unwrap();
    store.open_session(ME, LONG).unwrap();
    server.psql(&["ALTER SYSTEM SET fsync = off", "SELECT pg_reload_conf()"]);
    eventually(|| (server.psql(&["SHOW fsync"]) == "off").then_some(()));
    for error in block_on(async { errors_of(&mut connect(&server.config()).await).await }) {
        assert!(error.contains("fsync = on"), "{error}");
    }
    assert_refused(store.append(1, b"entry", 0), "fsync = on");
}

#[test]
fn with_a_synchronous_standby_a_connection_without_drive_is_refused() {
    let servers = Replicated::start();
    let tables = [resource::CREATE_TABLE, once::postgres::CREATE_TABLE];
    servers.primary.psql(&tables);
    let config = servers.primary.config();
    block_on(async {
        for error in errors_of(&mut connect(&config).await).await {
            assert!(error.contains("drive"), "{error}");
        }
        let (client, connection) = tokio_postgres::connect(&config, NoTls).await.unwrap();
        let driver = tokio::spawn(resource::drive(connection, |message| panic!("{message:?}")));
        let written = resource::write(&client, "key", FencingToken::MIN, &"value");
        written.await.unwrap();
        drop(client);
        driver.await.unwrap().unwrap();
    });
}
