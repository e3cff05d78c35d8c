//! The commands that test the store. The store runs without them.

mod bench;
mod checker;
mod cluster;
mod demo;
mod holders;
mod kills;
#[cfg(feature = "etcd")]
mod versus;

pub(crate) use self::bench::bench;
pub(crate) use self::cluster::Cluster;
pub(crate) use self::demo::demo;
pub(crate) use self::kills::kills;
#[cfg(feature = "etcd")]
pub(crate) use self::versus::versus_etcd;
