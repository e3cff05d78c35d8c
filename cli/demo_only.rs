//! The command line of a build with the feature `demo` alone. It has one command and no options,
//! and reads its arguments itself: `clap` would take longer to build than all other dependencies
//! together.

use std::ffi::OsString;
use std::io::{self, Write};
use std::process;

use crate::demo;

const HELP: &str = concat!(
    env!("CARGO_PKG_DESCRIPTION"),
    "

Usage: tenure [demo]

Commands:
  demo  Tell the story of the paused holder, live, without fencing and with it (the default)

Options:
  -h, --help     Print help
  -V, --version  Print version
"
);

const OTHER_COMMANDS: &str = "\
This build has the demo alone, with an account in memory. The feature `cli` adds the commands `stress`
and `crash`, and the demo on a database:

  cargo run --release --features cli -- --help
";

/// The meaning of the arguments.
#[derive(Debug, PartialEq, Eq)]
enum Request {
    Demo,
    Help,
    Version,
}

/// Does what the arguments ask for; `Ok(true)` if the demo ended as it should. Bad arguments end
/// the process with exit code 2.
///
/// # Errors
///
/// The errors of writing to `out`.
pub(crate) fn run(
    arguments: impl Iterator<Item = OsString>,
    out: &mut impl Write,
) -> io::Result<bool> {
    match read(arguments) {
        Ok(Request::Demo) => return demo::run(out),
        Ok(Request::Help) => write!(out, "{HELP}\n{OTHER_COMMANDS}")?,
        Ok(Request::Version) => writeln!(out, "tenure {}", env!("CARGO_PKG_VERSION"))?,
        Err(argument) => {
            // The value of a flag, or the rest of a URL, may be a password.
            let argument = argument.to_string_lossy();
            let name = argument.split(['=', ':', ' ']).next().unwrap_or_default();
            anstream::eprintln!("error: unexpected argument '{name}'\n\n{OTHER_COMMANDS}");
            process::exit(2);
        }
    }
    Ok(true)
}

/// Reads the arguments after the name of the program.
///
/// # Errors
///
/// The first argument that this build does not know.
fn read(arguments: impl Iterator<Item = OsString>) -> Result<Request, OsString> {
    let mut arguments = arguments.peekable();
    let named = arguments.next_if(|argument| argument == "demo").is_some();
    let Some(argument) = arguments.next() else {
        return Ok(Request::Demo);
    };
    match argument.to_str() {
        Some("-h" | "--help") => Ok(Request::Help),
        Some("help") if !named => Ok(Request::Help),
        Some("-V" | "--version") if !named => Ok(Request::Version),
        _ => Err(argument),
    }
}

#[cfg(test)]
mod tests;
