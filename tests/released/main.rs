//! The command line of each release, and a program for the library of 8bd0bbba, run against the
//! current crate: see README.md.

mod cli;
mod group;
mod library;
mod serve;
#[cfg(unix)]
mod shell;
