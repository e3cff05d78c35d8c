//! The commands that test the store. The store runs without them.

mod checker;
mod cluster;
mod demo;
mod holders;
mod kills;

pub(crate) use self::cluster::Cluster;
pub(crate) use self::demo::demo;
pub(crate) use self::kills::kills;
