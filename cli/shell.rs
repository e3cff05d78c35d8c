//! The commands for shell scripts and operators: `tenure run` and `tenure locks` of a lock server,
//! and `tenure cluster` and `tenure group` of the library's nodes.

mod client;
mod cluster;
mod connection;
mod escape;
mod group;
mod json;
mod locks;
mod print;
mod run;

use std::io;
use std::process;

use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Run(Box<run::Args>),
    Locks(Box<locks::Args>),
    Cluster(Box<cluster::Args>),
    Group(Box<group::Args>),
    #[cfg(unix)]
    #[command(flatten)]
    Stage(run::Stage),
}

/// Runs the command. `run` and `cluster` have exit codes of their own, so they end the process.
///
/// # Errors
///
/// `locks` or `cluster` can't reach a server, or can't write its output. `group` fails.
pub(crate) fn run(command: &Command) -> io::Result<bool> {
    match command {
        Command::Run(args) => process::exit(run::run(args)),
        Command::Locks(args) => locks::run(args).map(|()| true),
        Command::Cluster(args) => process::exit(cluster::run(args)?),
        Command::Group(args) => group::run(args).map(|()| true),
        #[cfg(unix)]
        Command::Stage(stage) => process::exit(run::run_stage(stage)),
    }
}
