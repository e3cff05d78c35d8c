//! Connections that go silent: in the middle of a request, or at rest.

use std::thread;
use std::time::Duration;

use tenure::node::cluster::{Etcd, MAX_VALUE, Postgres, Registry, SessionId, Store};
use tenure::reservation::{self, Reservation};
use tenure_test_support::servers::{self, unique};
use tenure_test_support::stores::{LONG, eventually};

use crate::authority::tokens;
use crate::block_on;
use crate::network::{Moment, Network};

const ME: SessionId = SessionId::new(1).unwrap();

/// Only a call that fails takes this long.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Longer than the rest after which a connection is checked.
const REST: Duration = Duration::from_millis(1100);

/// A cluster in `PostgreSQL`, as one member reaches it through a network and another one directly.
struct Members {
    server: servers::Postgres,
    network: Network,
    cut_off: Postgres,
    other: Postgres,
}

impl Members {
    fn new() -> Self {
        let server = servers::Postgres::start();
        let network = Network::to(server.port());
        let store = |config: String| Postgres::new(config.parse().unwrap(), "orders").unwrap();
        let members = Self {
            cut_off: store(network.config()).timeout(TIMEOUT),
            other: store(server.config()).timeout(TIMEOUT),
            server,
            network,
        };
        members.cut_off.open_session(ME, LONG).unwrap();
        members
    }

    /// Makes the call until its connection goes silent, and then runs the check.
    fn while_silent(&self, call: impl FnOnce(&Postgres) + Send, check: impl FnOnce(&Postgres)) {
        thread::scope(|scope| {
            scope.spawn(|| call(&self.cut_off));
            eventually(|| self.network.has_gone_silent().then_some(()));
            // The server has done all that it can do without the client.
            let is_busy = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'tenure' \
                           AND wait_event_type IS DISTINCT FROM 'Client'";
            eventually(|| (self.server.psql(&[is_busy]) == "0").then_some(()));
            check(&self.other);
            self.network.close_connections();
        });
    }

    fn end_terms(&self) {
        // It goes by the row that a silent connection may have locked.
        let end = "UPDATE tenure_cluster_sessions SET term = '0 s'";
        self.server.psql(&["SET lock_timeout = '5 s'", end]);
    }
}

#[test]
fn a_session_ends_although_its_link_went_silent_before_a_commit() {
    type Call = fn(&Postgres);
    let members = Members::new();
    members.cut_off.append_record(ME, 1, b"first", 0).unwrap();
    members.other.close_session(ME).unwrap();
    let calls: [(_, Call); 4] = [
        ("SET renewed", |store| drop(store.keep_alive(ME, LONG))),
        ("EXECUTE tenure_append_record", |store| {
            drop(store.append_record(ME, 2, b"second", 0));
        }),
        ("INTO tenure_cluster_blobs", |store| {
            drop(store.put_blob(ME, 1, b"blob"));
        }),
        ("DELETE FROM tenure_cluster_sessions", |store| {
            drop(store.close_session(ME));
        }),
    ];
    for (text, call) in calls {
        members.other.open_session(ME, LONG).unwrap();
        members.network.silence_at(text, Moment::BeforeSync);
        members.while_silent(call, |other| {
            members.end_terms();
            assert_eq!(other.read(0).unwrap().sessions, [], "{text}");
        });
    }
}

#[test]
fn the_log_grows_although_a_link_went_silent_before_a_commit() {
    let members = Members::new();
    members.other.append(1, b"first", 0).unwrap();
    let append = "INTO tenure_cluster_log";
    members.network.silence_at(append, Moment::BeforeSync);
    members.while_silent(
        |store| drop(store.append(2, b"lost", 0)),
        |other| other.append(2, b"second", 0).unwrap(),
    );
}

#[test]
fn a_name_is_swapped_although_a_link_went_silent_before_a_commit() {
    let members = Members::new();
    let swap = |store: &Postgres| block_on(store.registry().swap("name", None, b"1", None));
    members.network.silence_at("WITH swaps", Moment::BeforeSync);
    members.while_silent(
        |store| drop(swap(store)),
        |other| assert!(swap(other).unwrap()),
    );
}

#[test]
fn a_shard_is_won_although_its_holder_went_silent_before_a_commit() {
    let server = servers::Postgres::shared();
    let (network, table) = (Network::to(server.port()), unique("tokens"));
    let candidate = |config: String, term| {
        let options = reservation::Postgres::options(config.parse().unwrap(), "shard");
        options.table(&table).term(term).connect().unwrap()
    };
    let mut holder = candidate(network.config(), Duration::from_secs(2));
    let mut next = candidate(server.config(), LONG);
    eventually(|| holder.campaign(Duration::ZERO).ok());
    network.silence_at("SET expires", Moment::BeforeSync);
    assert!(holder.keep_alive().is_err());
    next.campaign(TIMEOUT).unwrap();
}

/// The answers are longer than the buffers of the sockets, so the server waits while it sends them.
#[test]
fn a_reader_that_goes_silent_in_a_long_answer_holds_no_lock() {
    let members = Members::new();
    let longest = vec![7; MAX_VALUE];
    for index in 1..=6 {
        members.other.append(index, &longest, 0).unwrap();
        // The records of one page: just under 4 MiB, and one more.
        let record = &longest[1..];
        members.other.append_record(ME, index, record, 0).unwrap();
    }
    members.end_terms();
    let read = "tenure_cluster_log";
    members.network.silence_at(read, Moment::BeforeAnswer);
    members.while_silent(
        |store| drop(store.read(0)),
        |other| assert_eq!(other.read(6).unwrap().sessions, []),
    );
    members.network.silence_at("AS page", Moment::BeforeAnswer);
    members.while_silent(
        |store| drop(store.records(ME, 0)),
        |other| other.remove_stream(ME).unwrap(),
    );
}

/// The connections are those of the caller, so only TCP can tell the server that it has gone.
#[cfg(target_os = "linux")]
#[test]
fn the_rows_of_a_caller_that_is_cut_off_are_unlocked() {
    use tenure::recipes::{Once, once};
    use tenure::resources::postgres as resource;
    use tenure::{FencingToken, LockManager};
    use tokio::time::{sleep, timeout};
    use tokio_postgres::Error;

    use crate::connect;

    let server = servers::Postgres::start();
    let rows =
        "INSERT INTO fenced_values VALUES ('read', '', 5), ('stale', '', 5), ('update', '', 5)";
    server.psql(&[resource::CREATE_TABLE, once::postgres::CREATE_TABLE, rows]);
    let network = Network::to(server.port());
    let token = |number| FencingToken::new(number).unwrap();
    let once = || Once::<String>::new(&LockManager::new(), "pay", LONG);
    let keys = ["read", "stale", "update", "write"];
    block_on(async {
        for key in keys.into_iter().chain(["once"]) {
            let (mut client, once) = (connect(&network.config()).await, once());
            let statement = match key {
                "update" => "UPDATE fenced_values",
                "once" => "FOR THE OPERATION",
                _ => "INTO fenced_values",
            };
            network.silence_at(statement, Moment::BeforeSync);
            let call = async {
                match key {
                    "read" => drop(resource::read::<String>(&client, key, token(6)).await),
                    "stale" => drop(resource::write(&client, key, token(4), &"lost").await),
                    "update" => drop(resource::update(&client, key, token(6), &"lost").await),
                    "write" => drop(resource::write(&client, key, token(6), &"lost").await),
                    _ => drop(
                        once.run_in_postgres(&mut client, key, async |transaction, _| {
                            let step = "SELECT 'FOR THE OPERATION'";
                            transaction.batch_execute(step).await?;
                            Ok::<_, Error>("lost".to_owned())
                        })
                        .await,
                    ),
                }
            };
            let silence = async {
                while !network.has_gone_silent() {
                    sleep(Duration::from_millis(1)).await;
                }
            };
            tokio::select! {
                () = call => panic!("{key} was answered"),
                () = silence => {}
            }
        }
        let writers = "SELECT count(*) FROM pg_stat_activity WHERE backend_xid IS NOT NULL";
        eventually(|| (server.psql(&[writers]) == "5").then_some(()));
        network.lose_packets();

        let mut client = connect(&server.config()).await;
        let calls = async {
            for key in keys {
                let written = resource::write(&client, key, token(7), &"kept").await;
                written.unwrap();
            }
            let kept = async |_: &tokio_postgres::Transaction<'_>, _: &tenure::Lease<'_>| {
                Ok::<_, Error>("kept".to_owned())
            };
            once().run_in_postgres(&mut client, "once", kept).await
        };
        let outcome = timeout(4 * TIMEOUT, calls).await.expect("rows are locked");
        assert_eq!(outcome.unwrap(), "kept");
    });
}

/// Without a check of the connection, each of these calls would wait for its timeout, and fail.
fn calls_after_a_rest_succeed(
    network: &Network,
    store: &impl Store,
    registry: &Registry,
    shard: &mut impl Reservation,
) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    store.open_session(ME, LONG).unwrap();
    shard.campaign(TIMEOUT).unwrap();
    for number in 1..=2 {
        store.append_record(ME, number, b"record", 0).unwrap();
        store.append(number, b"entry", 0).unwrap();
        runtime.block_on(registry.get("name")).unwrap();
        shard.reserve(tokens(1)).unwrap();
        if number == 1 {
            thread::sleep(REST);
            network.forget_connections();
        }
    }
}

#[test]
fn connections_to_postgres_that_were_dropped_at_rest_are_replaced() {
    let server = servers::Postgres::shared();
    let (network, name) = (Network::to(server.port()), unique("rest"));
    let config = || network.config().parse().unwrap();
    let store = Postgres::new(config(), &name).unwrap().timeout(TIMEOUT);
    let shard = reservation::Postgres::options(config(), "shard").table(&name);
    let mut shard = shard.term(LONG).timeout(TIMEOUT).connect().unwrap();
    calls_after_a_rest_succeed(&network, &store, &store.registry(), &mut shard);
}

#[test]
fn connections_to_etcd_that_were_dropped_at_rest_are_replaced() {
    let server = servers::Etcd::start();
    let port = server.endpoint().rsplit(':').next().unwrap().parse();
    let network = Network::to(port.unwrap());
    let endpoints = [format!("http://127.0.0.1:{}", network.port)];
    let store = Etcd::new(&endpoints, "orders").unwrap().timeout(TIMEOUT);
    let shard = reservation::Etcd::options(&endpoints, "shard");
    let mut shard = shard.term(LONG).timeout(TIMEOUT).connect().unwrap();
    calls_after_a_rest_succeed(&network, &store, &store.registry(), &mut shard);
}
