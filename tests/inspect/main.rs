//! The lists of an operator, and the end of a holder or a client on all nodes.

mod blocked;
mod clients;
mod clusters;
#[cfg(all(unix, feature = "serve"))]
mod command;
mod ends;
mod exchange;
#[cfg(all(unix, feature = "serve"))]
mod founding;
#[cfg(all(target_os = "linux", feature = "serve"))]
mod group;
mod lists;
mod messages;
mod silence;
mod sizes;
mod waits;
mod world;
