//! The records that two members of a `node::cluster` of 475c954 left in each store when they
//! crashed. Real time.

use std::thread;
use std::time::{Duration, Instant};

use tenure::node::cluster::{Cluster, File, Store};
use tenure::node::{Node, Routing, Span};

use crate::{copy_directory, json, path, token};

/// A new member finds the shards as the old ones had split and merged them, and serves them with
/// higher tokens.
fn takes_over<S: Store>(name: &str, store: impl Fn(&str) -> S) {
    // The cluster, a key, the last epoch of its shard, and its last token.
    let grants: Vec<(String, String, u64, u64)> =
        serde_json::from_value(json(&format!("475c954/{name}.tokens.json"))).unwrap();
    let slots = [0..40, 40..64].map(Span::slots);
    let ranges = [Span::keys("", "n"), Span::keys("n", "")];
    // Both join before either waits for the term of the old members.
    let members = [
        ("slots", Routing::Hashed { slots: 64 }, slots),
        ("ranges", Routing::Ranges, ranges),
    ]
    .map(|(cluster, routing, spans)| {
        let builder = Cluster::builder(Node::builder(cluster, routing), store(cluster), "new");
        (
            builder.own_transport().term(Duration::from_secs(4)).join(),
            cluster,
            spans,
        )
    });
    for (joining, cluster, spans) in members {
        let member = joining.wait().unwrap();
        let of_cluster: Vec<_> = grants.iter().filter(|grant| grant.0 == cluster).collect();
        assert_eq!(of_cluster.len(), 5);
        for (_, key, epoch, old) in of_cluster {
            let began = Instant::now();
            let lease = loop {
                match member.node().try_acquire(key, 2, Duration::from_secs(1)) {
                    Ok(lease) => break lease,
                    Err(error) => assert!(began.elapsed().as_secs() < 120, "{key}: {error}"),
                }
                thread::sleep(Duration::from_millis(20));
            };
            assert!(lease.token() > token(*old), "{cluster}: {key}: I2");
            assert!(
                member.owner_of(key).unwrap().epoch > *epoch,
                "{cluster}: {key}"
            );
        }
        let served: Vec<_> = member.routes().shards().map(|route| route.span).collect();
        assert_eq!(served, spans);
    }
}

#[test]
fn a_member_takes_over_the_shards_in_a_directory() {
    let directory = tempfile::tempdir().unwrap();
    copy_directory(&path("475c954/store-file"), directory.path());
    takes_over("store-file", |cluster| {
        File::new(directory.path().join(cluster))
    });
}

#[cfg(feature = "etcd")]
#[test]
fn a_member_takes_over_the_shards_in_etcd() {
    // A separate server: the keys have to keep their names.
    let server = tenure_test_support::servers::Etcd::start();
    server.load(include_str!("475c954/store-etcd.json"));
    takes_over("store-etcd", |cluster| {
        tenure::node::cluster::Etcd::new([server.endpoint()], cluster).unwrap()
    });
}

#[cfg(feature = "postgres")]
#[test]
fn a_member_takes_over_the_shards_in_postgresql() {
    use crate::postgres::{connect, with_the_dump};

    with_the_dump("475c954/store-postgres.sql", |runtime, config| {
        // As if the old members had died just now, whatever the date is.
        runtime.block_on(async {
            let died = "UPDATE tenure_cluster_sessions SET renewed = clock_timestamp()";
            assert_eq!(connect(config).await.execute(died, &[]).await.unwrap(), 4);
        });
        takes_over("store-postgres", |cluster| {
            tenure::node::cluster::Postgres::new(config.clone(), cluster).unwrap()
        });
    });
}
