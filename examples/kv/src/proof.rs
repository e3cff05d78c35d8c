//! The commands that put the store to the test. It needs none of this to run.

mod bench;
mod checker;
mod cluster;
mod demo;
mod kills;
mod load;

pub(crate) use self::bench::bench;
pub(crate) use self::cluster::Cluster;
pub(crate) use self::demo::demo;
pub(crate) use self::kills::kills;
pub(crate) use self::load::{Caller, Contender, Round};
