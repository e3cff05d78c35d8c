//! The commands, and the checks of options that depend on each other.

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};

use crate::{crash, demo, secrets, stress};

/// Leases with fencing tokens: watch them work, or try to break them.
#[derive(Debug, Parser)]
#[command(name = "tenure", version, about, max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Demo(demo::Args),
    Stress(stress::Args),
    Crash(crash::Args),
    #[cfg(feature = "serve")]
    Serve(crate::serve::Flags),
    #[cfg(feature = "serve")]
    #[command(flatten)]
    Shell(crate::shell::Command),
    /// The process that `crash` kills.
    #[command(name = crash::CHILD, hide = true)]
    CrashChild(crash::Shard),
}

/// Reads the arguments. The first is the name of the program; without others, the command is the
/// demo.
///
/// # Errors
///
/// A text for the user: an error in the arguments, or the requested help or version.
pub(crate) fn read<A>(arguments: impl IntoIterator<Item = A>) -> Result<Command, clap::Error>
where
    A: Into<OsString> + Clone,
{
    let arguments: Vec<OsString> = arguments.into_iter().map(Into::into).collect();
    let matches = Cli::command()
        .try_get_matches_from(&arguments)
        .map_err(|error| secrets::redact_error(error, &arguments))?;
    let command = Cli::from_arg_matches(&matches)?.command;
    let command = command.unwrap_or_else(|| Command::Demo(demo::Args::default()));
    let contradiction = match &command {
        Command::Demo(args) => args.contradiction(),
        Command::Stress(args) => args
            .contradiction()
            .or_else(|| password_in_address(&matches)),
        Command::Crash(args) => args.contradiction(),
        #[cfg(feature = "serve")]
        Command::Serve(_) | Command::Shell(_) => None,
        Command::CrashChild(_) => None,
    };
    match contradiction {
        None => Ok(command),
        Some(wrong) => Err(Cli::command().error(ErrorKind::ValueValidation, wrong)),
    }
}

/// `stress` sends no password to a server, and would print one with the address in its report.
fn password_in_address(matches: &ArgMatches) -> Option<String> {
    let address = matches
        .subcommand_matches("stress")?
        .get_one::<String>("server")?;
    let shown = secrets::redact(address);
    (shown != *address)
        .then(|| format!("--server {shown}: write HOST:PORT, without a user or a password"))
}
