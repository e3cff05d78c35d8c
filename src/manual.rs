//! The manual: one page for each topic, with examples.
//!
//! Begin with [Choose a set-up](crate::manual::set_ups). The [front page](crate#manual) lists the
//! pages for users, operators and contributors.

/// A page as a module. The links come first, since the first definition of a name counts.
///
/// A page whose examples need a feature is tested only with that feature.
macro_rules! page {
    ($name:ident, $file:literal) => {
        #[doc = include_str!("../docs/links.md")]
        #[doc = include_str!($file)]
        pub mod $name {}
    };
}

page!(set_ups, "../docs/users/set-ups.md");
page!(guide, "../docs/users/guide.md");
page!(plain_locks, "../docs/users/plain-locks.md");
page!(fencing, "../docs/users/fencing.md");
page!(transactions, "../docs/users/transactions.md");
#[cfg(any(feature = "group", not(doctest)))]
page!(group, "../docs/users/group.md");
#[cfg(any(all(feature = "etcd", feature = "network"), not(doctest)))]
page!(cluster, "../docs/users/cluster.md");
#[cfg(any(feature = "network", not(doctest)))]
page!(own_log, "../docs/users/own-log.md");
#[cfg(any(feature = "node", not(doctest)))]
page!(shards, "../docs/users/shards.md");
#[cfg(any(feature = "network", not(doctest)))]
page!(remote_locks, "../docs/users/remote-locks.md");
#[cfg(any(feature = "network", not(doctest)))]
page!(network, "../docs/users/network.md");
page!(recipes, "../docs/users/recipes.md");
#[cfg(any(feature = "tokio", not(doctest)))]
page!(testing, "../docs/users/testing.md");
page!(options, "../docs/users/options.md");
page!(errors, "../docs/users/errors.md");
page!(limits, "../docs/users/limits.md");
page!(guarantees, "../docs/users/guarantees.md");
page!(performance, "../docs/users/performance.md");
page!(low_level, "../docs/users/low-level.md");
page!(glossary, "../docs/users/glossary.md");
page!(faq, "../docs/users/faq.md");

#[cfg(any(all(feature = "etcd-tls", feature = "network"), not(doctest)))]
page!(stores, "../docs/operators/stores.md");
#[cfg(any(feature = "group", not(doctest)))]
page!(group_operations, "../docs/operators/group.md");
page!(kubernetes, "../docs/operators/kubernetes.md");
#[cfg(any(all(feature = "metrics", feature = "node"), not(doctest)))]
page!(monitoring, "../docs/operators/monitoring.md");
#[cfg(any(feature = "node", not(doctest)))]
page!(inspection, "../docs/operators/inspection.md");
page!(overload, "../docs/operators/overload.md");
page!(upgrades, "../docs/operators/upgrades.md");
page!(command_line, "../docs/operators/command-line.md");
page!(security, "../SECURITY.md");
page!(changelog, "../CHANGELOG.md");

#[cfg(any(feature = "serve", not(doctest)))]
page!(server, "../docs/operators/server/README.md");
page!(server_clients, "../docs/operators/server/clients.md");
page!(server_clusters, "../docs/operators/server/clusters.md");
page!(
    server_configuration,
    "../docs/operators/server/configuration.md"
);
page!(server_groups, "../docs/operators/server/groups.md");
page!(server_kubernetes, "../docs/operators/server/kubernetes.md");
page!(server_migration, "../docs/operators/server/migration.md");
page!(server_operations, "../docs/operators/server/operations.md");
page!(
    server_performance,
    "../docs/operators/server/performance.md"
);
page!(server_redis, "../docs/operators/server/redis.md");
page!(server_shell, "../docs/operators/server/shell.md");

page!(architecture, "../docs/contributors/architecture.md");
page!(contributing, "../docs/contributors/contributing.md");
page!(verification, "../docs/contributors/verification.md");
// Its example needs the crate of the benchmarks.
#[cfg(not(doctest))]
page!(benchmarks, "../docs/contributors/benchmarks.md");
