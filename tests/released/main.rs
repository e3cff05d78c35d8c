//! Today's program takes the command lines of 0.4.0: see README.md.

mod cli;
mod group;
mod serve;
#[cfg(unix)]
mod shell;
