//! Reservations and clusters on real servers, and what all tests with servers rely on. Real time.

#[path = "../common/authority.rs"]
mod authority;
mod clusters;
mod control;
mod etcd;
mod failover;
mod once;
mod postgres;
mod registry;
#[cfg(all(feature = "etcd-tls", feature = "postgres-tls"))]
mod secured;
#[path = "../common/servers.rs"]
mod servers;
#[path = "../cluster_stores/suite/mod.rs"]
mod suite;
