//! The `tenure` command line: watch fencing work (`demo`), or try to break it (`stress`, `crash`).
//!
//! The feature `demo` builds the demo alone, which is quick. The feature `cli` adds the commands
//! that try to break it, and `serve` the server, its clients `run` and `locks`, `cluster` and
//! `group`.

#[cfg(feature = "cli")]
mod cli;
#[cfg(feature = "cli")]
mod crash;
mod demo;
#[cfg(not(any(feature = "cli", feature = "serve")))]
mod demo_only;
#[cfg(any(feature = "cli", feature = "serve"))]
mod duration;
#[cfg(any(feature = "cli", feature = "serve"))]
mod secrets;
#[cfg(feature = "serve")]
mod serve;
#[cfg(all(feature = "serve", not(feature = "cli")))]
mod serve_cli;
#[cfg(feature = "serve")]
mod shell;

#[cfg(feature = "cli")]
mod stress;

use std::io::{self, Write};
use std::process::ExitCode;

fn main() -> ExitCode {
    match run() {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        // `tenure | head` is no error, but the verdict was not printed either.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::FAILURE,
        Err(error) => {
            // The terminal may be closed, and `eprintln!` would panic then.
            let _ = writeln!(anstream::stderr(), "tenure: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the command that the arguments name; `Ok(true)` if its verdict is good.
#[cfg(feature = "cli")]
fn run() -> io::Result<bool> {
    use self::cli::Command;

    let command = cli::read(std::env::args_os()).unwrap_or_else(|error| error.exit());

    match command {
        Command::Demo(args) => demo::run(&args, &mut anstream::stdout().lock()),
        Command::Stress(args) => stress::run(&args, &mut anstream::stdout().lock()),
        Command::Crash(args) => crash::run(&args, &mut anstream::stdout().lock()),
        #[cfg(feature = "serve")]
        Command::Serve(flags) => serve::run(&flags, &mut anstream::stdout()),
        #[cfg(feature = "serve")]
        Command::Shell(command) => shell::run(&command),
        // The threads of the child write to the standard output themselves, so it is not locked
        // here.
        Command::CrashChild(shard) => crash::run_child(&shard),
    }
}

/// Runs the demo, or prints the help; `Ok(true)` if the demo ended as it should.
#[cfg(not(any(feature = "cli", feature = "serve")))]
fn run() -> io::Result<bool> {
    demo_only::run(std::env::args_os().skip(1), &mut anstream::stdout().lock())
}

/// Runs the demo, the server or one of its clients.
#[cfg(all(feature = "serve", not(feature = "cli")))]
fn run() -> io::Result<bool> {
    serve_cli::run(&mut anstream::stdout())
}
