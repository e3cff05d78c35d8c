//! Reservations and clusters on real servers, and what all tests with servers rely on. Real time.

mod authority;
mod clusters;
mod control;
mod etcd;
mod failover;
mod once;
mod postgres;
mod registry;
mod rivals;
#[cfg(all(feature = "etcd-tls", feature = "postgres-tls"))]
mod secured;
