//! The command line of each release, and programs for the libraries of 8bd0bbba and d0c58f8f, run
//! against the current crate: see README.md.

mod cli;
mod group;
mod library;
mod library_0_3;
mod serve;
#[cfg(unix)]
mod shell;
