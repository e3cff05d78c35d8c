//! The entries of format 2, the streams and the marks that members of a `node::cluster` of
//! 8bd0bbba, d0c58f8f and 62ec134f left in each store when they crashed. Real time.

use std::thread;
use std::time::{Duration, Instant};

use tenure::LockManager;
use tenure::node::cluster::{Cluster, ClusterError, File, Route, Store};
use tenure::node::{Node, Routing};

use crate::holders::{Holders, SECOND, Setup, Told, V0_2, V0_3, V0_4, setups_of};
use crate::{copy_directory, json, path, token};

/// That of the old members.
const TERM: Duration = Duration::from_secs(4);
/// For a whole takeover. The locks last for an hour.
const PATIENCE: Duration = Duration::from_secs(120);

/// Each of the two shards is pinned, and is in the stream of another member.
fn takes_over_the_locks(file: &str, setup: &Setup, store: impl Store) {
    let told = Told::read(&format!("{file}-{}", setup.name));
    let builder = Cluster::builder(setup.builder(LockManager::builder()), store, "new");
    let member = builder.own_transport().term(TERM).join().wait().unwrap();
    wait_for_all_shards(&member);

    let pins = match setup.routing {
        Routing::Caller { .. } => ["b", "a"],
        _ => ["a", "b"],
    };
    let routes = member.routes();
    let routes = routes.shards().map(|it| (it.span, it.pinned_to.unwrap()));
    let expected = setup
        .halves
        .clone()
        .into_iter()
        .zip(pins.map(str::to_owned));
    assert_eq!(routes.collect::<Vec<_>>(), expected.collect::<Vec<_>>());

    told.assert_listed_by(member.node(), PATIENCE);
    let holders = Holders {
        told: &told,
        node: member.node(),
        shard: member.node().shard(&setup.span),
        ttl: 3_600 * SECOND,
    };
    holders.assert_all_go_on();
}

/// This cluster has no journal. Its last member with shards has left, and one that only routes has
/// crashed.
fn takes_over_the_vacant_shards(file: &str, store: impl Store) {
    let node = Node::builder("bank", Routing::Hashed { slots: 1024 });
    let member = Cluster::builder(node, store, "new").own_transport();
    let member = member.term(TERM).join().wait().unwrap();
    wait_for_all_shards(&member);
    let pins: Vec<_> = member.routes().shards().map(|it| it.pinned_to).collect();
    assert_eq!(pins, [None, Some("a".to_owned())]);
    let old = json(&format!("{file}-pinned.token.json"));
    let next = member.node().try_acquire("alice", 2, SECOND).unwrap();
    assert!(next.token() > token(old.as_u64().unwrap()), "I2");
}

/// A recovery has skipped 1,000 epochs. A mark says that a second one has not ended.
fn goes_on_after_a_recovery<S: Store>(is_marked: bool, store: impl Fn() -> S) {
    let builder = || {
        Cluster::builder(Node::builder("bank", Routing::Ranges), store(), "new")
            .own_transport()
            .term(TERM)
    };
    if is_marked {
        let refused = builder().join().wait().unwrap_err();
        assert!(
            matches!(
                refused,
                ClusterError::RolledBack {
                    highest_epoch: 1_001..
                }
            ),
            "{refused}"
        );
        builder().recover(Duration::ZERO, 0).wait().unwrap();
    }
    let member = builder().join().wait().unwrap();
    wait_for_all_shards(&member);
    assert!(member.owner_of("alice").unwrap().epoch > 1_000, "I2");
}

pub(crate) fn wait_for_all_shards(member: &Cluster) {
    let began = Instant::now();
    let is_served =
        |route: Route| route.is_settled && route.address.as_deref() == Some(member.address());
    while !member.routes().shards().all(is_served) {
        assert!(began.elapsed() < PATIENCE, "{:?}", member.last_error());
        thread::sleep(SECOND / 50);
    }
}

/// All at once, since each waits for the term of the old members.
fn takes_over<S: Store>(release: &'static str, file: &str, store: impl Fn(&str) -> S + Sync) {
    let file = &format!("{release}/{file}");
    thread::scope(|scope| {
        for setup in setups_of(release)
            .into_iter()
            .filter(|setup| setup.name != "hashed")
        {
            let store = store(setup.name);
            scope.spawn(move || takes_over_the_locks(file, &setup, store));
        }
        if release == V0_4 {
            // Its members have crashed when one had sent a shard, and the other had not adopted it.
            let [.., mut setup] = setups_of(release);
            setup.name = "moving";
            let store = store(setup.name);
            scope.spawn(move || takes_over_the_locks(file, &setup, store));
        }
        if release != V0_2 {
            scope.spawn(|| goes_on_after_a_recovery(false, || store("recovered")));
            scope.spawn(|| goes_on_after_a_recovery(true, || store("marked")));
        }
        takes_over_the_vacant_shards(file, store("pinned"));
    });
}

#[cfg(any(feature = "etcd", feature = "postgres"))]
fn assert_value_is_kept(registry: tenure::node::cluster::Registry) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let value = runtime.block_on(async move { registry.get("bank/schema").await });
    assert_eq!(value.unwrap().unwrap(), b"\x00\xffseven");
}

/// At once, since each waits for a term.
fn for_each_release(test: fn(&'static str)) {
    thread::scope(|scope| {
        scope.spawn(|| test(V0_2));
        scope.spawn(|| test(V0_3));
        test(V0_4);
    });
}

#[test]
fn a_member_takes_over_the_locks_in_a_directory() {
    for_each_release(|release| {
        let directory = tempfile::tempdir().unwrap();
        copy_directory(&path(release).join("store-file"), directory.path());
        takes_over(release, "store-file", |cluster| {
            File::new(directory.path().join(cluster))
        });
    });
}

#[cfg(feature = "etcd")]
#[test]
fn a_member_takes_over_the_locks_in_etcd() {
    for_each_release(|release| {
        // A separate server: the keys have to keep their names.
        let server = tenure_test_support::servers::Etcd::start();
        server.load(&json(&format!("{release}/store-etcd.json")).to_string());
        let store =
            |name: &str| tenure::node::cluster::Etcd::new([server.endpoint()], name).unwrap();
        takes_over(release, "store-etcd", store);
        assert_value_is_kept(store("pinned").registry());
    });
}

#[cfg(feature = "postgres")]
#[test]
fn a_member_takes_over_the_locks_in_postgresql() {
    use crate::postgres::{connect, with_the_dump};

    for_each_release(|release| {
        with_the_dump(
            &format!("{release}/store-postgres.sql"),
            |runtime, config| {
                // As if the old members had died just now, whatever the date is.
                runtime.block_on(async {
                    let died = "UPDATE tenure_cluster_sessions SET renewed = clock_timestamp()";
                    assert!(connect(config).await.execute(died, &[]).await.unwrap() > 0);
                });
                let store = |name: &str| {
                    tenure::node::cluster::Postgres::new(config.clone(), name).unwrap()
                };
                takes_over(release, "store-postgres", store);
                assert_value_is_kept(store("pinned").registry());
            },
        );
    });
}
