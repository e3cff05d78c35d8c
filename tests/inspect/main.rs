//! The lists of an operator, and the end of a holder on all nodes.

mod clusters;
#[cfg(all(unix, feature = "serve"))]
mod command;
mod ends;
mod exchange;
#[cfg(all(unix, feature = "serve"))]
mod founding;
mod lists;
mod messages;
mod silence;
mod waits;
mod world;
