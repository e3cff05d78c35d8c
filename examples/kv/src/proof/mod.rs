//! The commands that put the store to the test. It needs none of this to run.

mod bench;
mod checker;
mod cluster;
mod demo;
mod kills;

pub(crate) use self::bench::{Contender, bench};
pub(crate) use self::cluster::Cluster;
pub(crate) use self::demo::demo;
pub(crate) use self::kills::kills;
