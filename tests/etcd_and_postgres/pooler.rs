//! `PostgreSQL` behind a `PgBouncer` that pools by transaction, and sessions with other defaults.

use std::thread;
use std::time::Duration;

use tenure::node::cluster::{Postgres, SessionId, Store};
use tenure::recipes::{Once, once};
use tenure::reservation::{self, Reservation};
use tenure::resources::postgres as resource;
use tenure::{FencingToken, LockManager};
use tenure_test_support::servers::{self, PgBouncer};
use tenure_test_support::stores::journals::{assert_kept, journaled, take_durably};
use tenure_test_support::stores::{LONG, TIMEOUT, done, eventually, found, loads};
use tokio_postgres::types::{FromSqlOwned, IsNull, ToSql, Type};
use tokio_postgres::{Error, SimpleQueryMessage};

use crate::authority::tokens;
use crate::network::{Moment, Network};
use crate::{block_on, connect};

const ME: SessionId = SessionId::new(1).unwrap();

/// A server whose defaults are not what `tenure` needs.
fn server() -> servers::Postgres {
    let server = servers::Postgres::start();
    server.psql(&[
        resource::CREATE_TABLE,
        once::postgres::CREATE_TABLE,
        Postgres::CREATE_TABLES,
        reservation::Postgres::CREATE_TABLE,
        "CREATE TABLE tenure_cluster (name text PRIMARY KEY, value bytea NOT NULL)",
        "ALTER ROLE postgres SET default_transaction_isolation = serializable",
        "ALTER ROLE postgres SET synchronous_commit = off",
        "ALTER ROLE postgres SET bytea_output = escape",
        "ALTER ROLE postgres SET standard_conforming_strings = off",
    ]);
    server
}

fn store(config: &str) -> Postgres {
    Postgres::new(config.parse().unwrap(), "orders").unwrap()
}

fn candidate(config: &str) -> reservation::Postgres {
    let options = reservation::Postgres::options(config.parse().unwrap(), "shard");
    options.term(LONG).connect().unwrap()
}

/// The first column of all rows, as another client of the pooler gets it.
fn ask(config: &str, query: &str) -> Vec<String> {
    // The pooler manages that name, and leaves the last one to a client that has none.
    let config = format!("{config} application_name=other");
    let answer = block_on(async { connect(&config).await.simple_query(query).await });
    let first = |message| match message {
        SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
        _ => None,
    };
    answer.unwrap().into_iter().filter_map(first).collect()
}

/// Has the pooler open so many connections, so that two transactions in a row get different ones.
fn fill_pool(config: &str, connections: usize) {
    block_on(async {
        let mut clients = Vec::new();
        for _ in 0..connections {
            let client = connect(config).await;
            client.batch_execute("BEGIN").await.unwrap();
            clients.push(client);
        }
        for client in clients {
            client.batch_execute("COMMIT").await.unwrap();
        }
    });
}

fn use_resources(config: &str) {
    block_on(async {
        let (mut client, token) = (connect(config).await, FencingToken::new(5).unwrap());
        resource::write(&client, "key", token, &"1").await.unwrap();
        assert!(resource::update(&client, "key", token, &"2").await.unwrap());
        assert!(
            !resource::update(&client, "none", token, &"2")
                .await
                .unwrap()
        );
        let read = resource::read::<String>(&client, "key", token).await;
        assert_eq!(read.unwrap().unwrap(), "2");
        let once = Once::new(&LockManager::new(), "pay", LONG).with_fingerprint("100");
        for outcome in ["first", "second"] {
            let paid = once.run_in_postgres(&mut client, "order", async |_, _| {
                Ok::<_, Error>(outcome.to_owned())
            });
            assert_eq!(paid.await.unwrap(), "first");
        }
    });
}

#[test]
fn other_clients_of_a_pooler_get_their_sessions_as_they_were() {
    let server = server();
    let pooler = PgBouncer::start(&server, 1);
    let config = pooler.config();
    let session = "SELECT name || ' = ' || setting FROM pg_settings \
                   UNION ALL SELECT 'LISTEN ' || pg_listening_channels() \
                   UNION ALL SELECT statement FROM pg_prepared_statements";
    let before = ask(&config, session);

    let store = store(&config);
    store.open_session(ME, LONG).unwrap();
    store.append(1, b"entry", 0).unwrap();
    eventually(|| store.wait(0, Duration::from_secs(1)).then_some(()));
    store.append_record(ME, 1, b"record", 0).unwrap();
    assert!(block_on(store.registry().swap("name", None, b"1", None)).unwrap());
    let (mut holder, mut next) = (candidate(&config), candidate(&config));
    holder.campaign(Duration::ZERO).unwrap();
    next.campaign(Duration::from_millis(500)).unwrap_err();
    use_resources(&config);

    let mut changed = ask(&config, session);
    changed.retain(|line| !before.contains(line));
    assert_eq!(changed, [""; 0]);
}

#[test]
fn each_write_has_its_settings_in_whichever_session_it_runs() {
    let server = server();
    server.psql(&[
        "CREATE TABLE seen (settings text)",
        "CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            INSERT INTO seen VALUES (concat_ws(', ', current_setting('transaction_isolation'),
                current_setting('statement_timeout'), current_setting('synchronous_commit')));
            RETURN NULL; END $$",
    ]);
    for table in ["reservations", "cluster", "clusters", "cluster_sessions"] {
        server.psql(&[&format!(
            "CREATE TRIGGER note AFTER UPDATE ON tenure_{table} FOR EACH ROW EXECUTE FUNCTION note()"
        )]);
    }
    let pooler = PgBouncer::start(&server, 1);
    let config = pooler.config();
    let store = store(&config).timeout(Duration::from_secs(60));
    let options = reservation::Postgres::options(config.parse().unwrap(), "shard");
    let options = options.term(LONG).timeout(Duration::from_secs(60));
    let (mut holder, registry) = (options.connect().unwrap(), store.registry());
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let swap = |old| runtime.block_on(registry.swap("name", old, b"1", None));
    store.open_session(ME, LONG).unwrap();
    store.append(1, b"entry", 0).unwrap();
    swap(None).unwrap();
    // As if each of these connections got another session.
    ask(&config, "RESET ALL");
    store.keep_alive(ME, LONG).unwrap();
    store.append(2, b"entry", 0).unwrap();
    holder.campaign(Duration::ZERO).unwrap();
    swap(Some(b"1")).unwrap();
    // The limit of a registry covers its longest request.
    let mut expected = vec!["read committed, 1min, on"; 3];
    expected.push("read committed, 17min, on");
    assert_eq!(ask(&config, "TABLE seen"), expected);
}

#[test]
fn resources_and_operations_that_run_once_work_behind_a_pooler() {
    let server = server();
    let pooler = PgBouncer::start(&server, 3);
    fill_pool(&pooler.config(), 3);
    use_resources(&pooler.config());
}

#[test]
fn clusters_and_reservations_work_behind_a_pooler() {
    let server = server();
    let pooler = PgBouncer::start(&server, 3);
    let config = pooler.config();
    fill_pool(&config, 3);
    found(store(&config));
    let [a, b] = ["a", "b"].map(|address| done(journaled(store(&config), address).join()));
    assert_eq!(loads(&b), [2, 2]);
    let taken = take_durably(&[&a, &b], 20);
    done(a.leave());
    assert_kept(&[&b], &taken);

    let (mut holder, mut next) = (candidate(&config), candidate(&config));
    holder.campaign(Duration::ZERO).unwrap();
    let last = holder.reserve(tokens(10)).unwrap().last();
    thread::scope(|scope| {
        scope.spawn(|| next.campaign(TIMEOUT).unwrap());
        holder.resign();
    });
    assert!(next.reserve(tokens(1)).unwrap().first() > last);
}

#[test]
fn a_proxy_that_keeps_sessions_is_not_taken_for_a_pooler() {
    let server = servers::Postgres::shared();
    let network = Network::to(server.port());
    let store = store(&network.config());
    network.silence_at("LISTEN", Moment::BeforeAnswer);
    eventually(|| {
        store.wait(0, Duration::from_millis(100));
        network.has_gone_silent().then_some(())
    });
}

#[test]
fn appends_go_on_when_their_session_has_lost_its_prepared_statement() {
    let server = server();
    let store = store(&server.config());
    store.open_session(ME, LONG).unwrap();
    store.append_record(ME, 1, b"first", 0).unwrap();
    server.psql(&[
        "CREATE SEQUENCE losses",
        "CREATE FUNCTION forget() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
         IF EXISTS (TABLE pg_prepared_statements) THEN \
         PERFORM nextval('losses'); DEALLOCATE ALL; END IF; RETURN NEW; END $$",
        "CREATE TRIGGER forget BEFORE INSERT ON tenure_cluster_records \
         FOR EACH ROW EXECUTE FUNCTION forget()",
    ]);
    for number in 2..=4 {
        store.append_record(ME, number, b"later", 0).unwrap();
    }
    assert_eq!(store.records(ME, 0).unwrap().len(), 4);
    assert_eq!(server.psql(&["SELECT nextval('losses') - 1"]), "1");
}

#[test]
fn a_member_hears_of_a_new_entry_with_and_without_a_pooler() {
    let server = server();
    let pooler = PgBouncer::start(&server, 3);
    fill_pool(&pooler.config(), 3);
    let writer = store(&server.config());
    for (last, config) in (0..).zip([server.config(), pooler.config()]) {
        let waiter = store(&config);
        waiter.read(0).unwrap();
        assert!(!waiter.wait(last, Duration::from_millis(300)));
        writer.append(last + 1, b"entry", 0).unwrap();
        assert!(waiter.wait(last, TIMEOUT / 6), "{config}");
    }
}

#[test]
fn names_and_values_are_never_taken_for_sql() {
    let server = server();
    let odd = r#"'; \' $1 "é" \x00 -- DURABLE\"#;
    let bytes: Vec<u8> = (0..=255).collect();
    let store = Postgres::new(server.config().parse().unwrap(), odd).unwrap();
    store.append(1, &bytes, 0).unwrap();
    assert_eq!(store.read(0).unwrap().entries, [(1, bytes.clone())]);
    assert_eq!(server.psql(&["SELECT cluster FROM tenure_clusters"]), odd);
    block_on(async {
        let registry = store.registry();
        assert!(registry.swap(odd, None, &bytes, None).await.unwrap());
        let found = registry.list("'").await.unwrap();
        assert!(found.into_iter().eq([(odd.to_owned(), bytes)]));
        let zero = registry.get("a\0b").await;
        assert!(matches!(
            zero,
            Err(tenure::node::cluster::StoreError::Refused(_))
        ));
    });
    let options = reservation::Postgres::options(server.config().parse().unwrap(), odd);
    let mut holder = options.table(odd).name(odd).term(LONG).connect().unwrap();
    holder.campaign(Duration::ZERO).unwrap();
    assert_eq!(holder.reserve(tokens(1)).unwrap().first().get(), 1);
}

/// An unnamed statement states the types of its parameters.
#[test]
fn values_are_sent_in_the_type_of_their_column() {
    /// Takes only the domain, as a derived implementation does.
    #[derive(Debug)]
    struct Cents(i32);

    impl ToSql for Cents {
        fn to_sql(
            &self,
            _: &Type,
            out: &mut tokio_postgres::types::private::BytesMut,
        ) -> Result<IsNull, Box<dyn std::error::Error + Sync + Send>> {
            self.0.to_sql(&Type::INT4, out)
        }

        fn accepts(kind: &Type) -> bool {
            kind.name() == "cents"
        }

        tokio_postgres::types::to_sql_checked!();
    }

    async fn stored<R: FromSqlOwned>(config: &str, kind: &str, value: impl ToSql + Sync) -> R {
        let (client, token) = (connect(config).await, FencingToken::new(5).unwrap());
        let table = format!(
            "CREATE TEMP TABLE fenced_values (key varchar(9) PRIMARY KEY, value {kind}, fence bigint)"
        );
        client.batch_execute(&table).await.unwrap();
        resource::write(&client, "key", token, &value)
            .await
            .unwrap();
        assert!(
            resource::update(&client, "key", token, &value)
                .await
                .unwrap()
        );
        resource::read(&client, "key", token)
            .await
            .unwrap()
            .unwrap()
    }

    let server = servers::Postgres::start();
    server.psql(&["CREATE DOMAIN cents AS int"]);
    let config = server.config();
    block_on(async {
        assert_eq!(stored::<i64>(&config, "bigint", 7_i64).await, 7);
        assert_eq!(stored::<Vec<i32>>(&config, "int[]", vec![7]).await, [7]);
        assert_eq!(stored::<i32>(&config, "cents", Cents(7)).await, 7);
    });
}
