//! Clusters whose store is a real etcd or `PostgreSQL`.

use std::sync::Arc;
use std::time::Duration;

use tenure::node::cluster::{Cluster, Etcd, Postgres, Store};
use tenure_test_support::servers::{self, Control, unique};
use tenure_test_support::stores::journals::{assert_kept, journaled, take_durably};
use tenure_test_support::stores::restores::{
    Backups, assert_cannot_join, assert_stops_rolled_back,
};
use tenure_test_support::stores::{
    Fixture, LONG, assert_held, done, found, loads, member, take, volatile,
};

/// A cluster's name on a server.
struct On<S> {
    server: Arc<S>,
    cluster: String,
}

impl<S> On<S> {
    fn server(server: impl Into<Arc<S>>) -> Self {
        Self {
            server: server.into(),
            cluster: unique("cluster"),
        }
    }
}

impl Fixture for On<servers::Etcd> {
    const SHORT_TERM: Duration = Duration::from_secs(2);

    fn new() -> Option<Self> {
        Some(Self::server(servers::Etcd::shared()))
    }

    fn store(&self) -> impl Store {
        Etcd::new([self.server.endpoint()], &self.cluster).unwrap()
    }
}

impl Fixture for On<servers::Postgres> {
    const SHORT_TERM: Duration = Duration::from_secs(1);

    fn new() -> Option<Self> {
        Some(Self::server(servers::Postgres::shared()))
    }

    fn store(&self) -> impl Store {
        Postgres::new(self.server.config().parse().unwrap(), &self.cluster).unwrap()
    }
}

/// The same on a server that no other test uses.
struct Alone<S>(On<S>);

macro_rules! backups {
    ($($server:ty),*) => {$(
        impl Fixture for Alone<$server> {
            const SHORT_TERM: Duration = On::<$server>::SHORT_TERM;

            fn new() -> Option<Self> {
                Some(Self(On::server(<$server>::start())))
            }

            fn store(&self) -> impl Store {
                self.0.store()
            }
        }

        impl Backups for Alone<$server> {
            fn back_up(&self) {
                self.0.server.back_up();
            }

            fn restore(&self) {
                self.0.server.restore();
            }
        }
    )*};
}

backups!(servers::Etcd, servers::Postgres);

mod etcd {
    tenure_test_support::store_tests!(super::On<tenure_test_support::servers::Etcd>);
    tenure_test_support::restore_tests!(super::Alone<tenure_test_support::servers::Etcd>);
}

mod postgres {
    tenure_test_support::store_tests!(super::On<tenure_test_support::servers::Postgres>);
    tenure_test_support::restore_tests!(super::Alone<tenure_test_support::servers::Postgres>);
}

/// Returns the member that is left.
fn leases_outlast_a_restart(fixture: &impl Fixture, server: &dyn Control) -> Cluster {
    found(fixture.store());
    let [a, b] =
        ["a", "b"].map(|address| done(volatile(fixture.store(), address).shards(8).join()));
    assert_eq!(loads(&b), [4, 4]);
    let tokens = take(&[&a, &b], 50);
    server.kill();
    let left = a.leave();
    assert_held(&[&a, &b], &tokens);
    server.restart();
    done(left);
    assert_held(&[&b], &tokens);
    b
}

#[test]
fn leases_outlast_a_restart_of_postgres() {
    let fixture = On::<servers::Postgres>::server(servers::Postgres::start());
    leases_outlast_a_restart(&fixture, &*fixture.server);
}

#[test]
fn leases_outlast_a_restart_of_etcd_and_a_member_stops_if_it_comes_back_empty() {
    let fixture = On::<servers::Etcd>::server(servers::Etcd::start());
    let left = leases_outlast_a_restart(&fixture, &*fixture.server);
    fixture.server.restart_empty();
    assert_stops_rolled_back(&left);
    assert!(left.node().try_acquire("new", 1, LONG).is_err());
    assert_cannot_join(member(fixture.store(), "c"));
}

/// The server is killed, and the member dies before it is back.
fn durable_locks_outlast_the_server_and_their_member<F: Fixture>(
    fixture: &F,
    server: &dyn Control,
) {
    let join = |address| {
        let builder = journaled(fixture.store(), address);
        done(builder.term(F::SHORT_TERM).join())
    };
    found(fixture.store());
    let a = join("a");
    let tokens = take_durably(&[&a], 50);
    server.kill();
    drop(a);
    server.restart();
    assert_kept(&[&join("b")], &tokens);
}

#[test]
fn durable_locks_outlast_postgres_and_their_member() {
    let fixture = On::<servers::Postgres>::server(servers::Postgres::start());
    durable_locks_outlast_the_server_and_their_member(&fixture, &*fixture.server);
}

#[test]
fn durable_locks_outlast_etcd_and_their_member() {
    let fixture = On::<servers::Etcd>::server(servers::Etcd::start());
    durable_locks_outlast_the_server_and_their_member(&fixture, &*fixture.server);
}

#[test]
fn a_session_ends_with_its_term_after_the_clock_of_postgres_has_stepped_back() {
    let fixture = On::<servers::Postgres>::new().unwrap();
    let (store, term) = (fixture.store(), Duration::from_secs(2));
    let session = tenure::node::cluster::SessionId::new(1).unwrap();
    let opened = std::time::Instant::now();
    store.open_session(session, term).unwrap();
    fixture.server.psql(&[&format!(
        "UPDATE tenure_cluster_sessions SET renewed = renewed + '1 hour' WHERE cluster = '{}'",
        fixture.cluster
    )]);
    tenure_test_support::timeout::eventually("the end of the session", || {
        store.read(0).unwrap().sessions.is_empty()
    });
    assert!(opened.elapsed() >= term);
}
