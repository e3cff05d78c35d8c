//! The API tests of the first release and the command line of each, run against the current crate: see README.md.

// As it was then, also where there is something better now.
#[allow(deprecated)]
#[path = "api/main.rs"]
mod api;
#[cfg(feature = "cli")]
mod cli;
#[cfg(feature = "serve")]
mod serve;
