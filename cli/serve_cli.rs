//! The command line of a build with the feature `serve` and without `cli`: the demo, the server and
//! its clients.

use std::io::{self, Write};

use clap::{Parser, Subcommand};

use crate::{demo, secrets, serve, shell};

/// Leases with fencing tokens: watch them work, or serve them to Redis clients.
#[derive(Debug, Parser)]
#[command(name = "tenure", version, about, max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Tell the story of the paused holder, live, without fencing and with it
    Demo,
    Serve(serve::Flags),
    #[command(flatten)]
    Shell(shell::Command),
}

/// Runs the command that the arguments name; `Ok(true)` if it has ended as it should.
pub(crate) fn run(out: &mut impl Write) -> io::Result<bool> {
    let arguments: Vec<_> = std::env::args_os().collect();
    let cli = Cli::try_parse_from(&arguments)
        .unwrap_or_else(|error| secrets::redact_error(error, &arguments).exit());
    match cli.command {
        None | Some(Command::Demo) => demo::run(out),
        Some(Command::Serve(flags)) => serve::run(&flags, out),
        Some(Command::Shell(command)) => shell::run(&command),
    }
}
