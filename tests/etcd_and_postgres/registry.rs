//! Named values beside a cluster, in a real etcd or `PostgreSQL`.

use std::sync::Arc;

use tenure::node::cluster::{Etcd, MAX_VALUE, Postgres, Registry, StoreError};
use tenure_test_support::servers::{self, Control};
use tokio::task::JoinSet;

async fn keeps_values(registry: &Registry) {
    let longest = vec![1; MAX_VALUE];
    let swap = |old, new, other| registry.swap("a/head", old, new, other);
    assert!(!swap(Some(b""), b"0", None).await.unwrap());
    assert!(swap(None, b"1", Some(("a/1", &longest))).await.unwrap());
    assert!(!swap(None, b"2", Some(("a/lost", b"x"))).await.unwrap());
    assert!(swap(Some(b"1"), b"2", Some(("a/2", b""))).await.unwrap());
    let twice = swap(Some(b"2"), b"3", Some(("a/head", b"4"))).await;
    assert!(matches!(twice, Err(StoreError::Refused(_))));

    // More names than etcd takes in one request.
    let names: Vec<_> = (0..200).rev().map(|number| format!("a/{number}")).collect();
    let found = registry.get_all(&names).await.unwrap();
    assert!(found.into_values().eq([longest.clone(), Vec::new()]));
    registry.remove("a/2".."").await.unwrap();
    registry.remove("a/1".."a/2").await.unwrap();
    assert!(registry.swap("b", None, b"", None).await.unwrap());
    let left = registry.list("a/").await.unwrap();
    assert!(left.keys().eq(["a/2", "a/head"]));
}

async fn works_and_outlasts_a_restart(registry: Registry, server: &dyn Control) {
    keeps_values(&registry).await;
    let (registry, mut swaps) = (Arc::new(registry), JoinSet::new());
    for task in 0..16 {
        let registry = Arc::clone(&registry);
        swaps.spawn(async move {
            registry
                .swap("a/head", Some(b"2"), &[task], None)
                .await
                .unwrap()
        });
    }
    assert_eq!(
        swaps
            .join_all()
            .await
            .into_iter()
            .filter(|won| *won)
            .count(),
        1
    );

    server.kill();
    assert!(matches!(
        registry.get("b").await,
        Err(StoreError::Unavailable(_))
    ));
    server.restart();
    assert_eq!(registry.get("b").await.unwrap(), Some(Vec::new()));
}

#[tokio::test]
async fn a_registry_in_etcd_swaps_values_and_outlasts_a_restart() {
    let server = servers::Etcd::start();
    let store = Etcd::new([server.endpoint()], "orders").unwrap();
    works_and_outlasts_a_restart(store.registry(), &server).await;
}

#[tokio::test]
async fn a_registry_in_postgres_swaps_values_and_outlasts_a_restart() {
    let server = servers::Postgres::start();
    let store = Postgres::new(server.config().parse().unwrap(), "orders").unwrap();
    works_and_outlasts_a_restart(store.registry(), &server).await;
}
