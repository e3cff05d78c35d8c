//! The commands that test the store. The store runs without them.

mod bench;
mod checker;
mod cluster;
mod demo;
mod kills;

pub(crate) use self::bench::bench;
pub(crate) use self::cluster::Cluster;
pub(crate) use self::demo::demo;
pub(crate) use self::kills::kills;
