//! The commands for shell scripts, which are clients of a lock server: `tenure run` and
//! `tenure locks`.

mod client;
mod escape;
mod locks;
mod run;

use std::io;
use std::process;

use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Run(Box<run::Args>),
    Locks(Box<locks::Args>),
    #[cfg(unix)]
    #[command(flatten)]
    Stage(run::Stage),
}

/// Runs the command. `run` has exit codes of its own, so it ends the process.
///
/// # Errors
///
/// `locks` can't reach a server, or can't write its output.
pub(crate) fn run(command: &Command) -> io::Result<bool> {
    match command {
        Command::Run(args) => process::exit(run::run(args)),
        Command::Locks(args) => locks::run(args).map(|()| true),
        #[cfg(unix)]
        Command::Stage(stage) => process::exit(run::run_stage(stage)),
    }
}
