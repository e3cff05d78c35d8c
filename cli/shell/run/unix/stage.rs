//! The processes that `tenure run` starts from its own program. Without `unsafe`, no code can run
//! between `fork` and `exec`.

use std::ffi::OsString;
use std::os::unix::process::{CommandExt, parent_id};
use std::process::{self, Command};
use std::{env, fs, io, panic};

use clap::Subcommand;

use crate::shell::run::args::Args;
use crate::shell::run::report;

pub(super) const SUPERVISE: &str = "internal-supervise";
pub(super) const EXEC: &str = "internal-exec";

#[derive(Debug, Subcommand)]
pub(crate) enum Stage {
    /// Holds the lock.
    #[command(name = SUPERVISE, hide = true)]
    Supervise {
        #[arg(long)]
        front: u32,
        #[command(flatten)]
        args: Box<Args>,
    },
    /// Becomes the command.
    #[command(name = EXEC, hide = true)]
    Exec {
        supervisor: u32,
        #[arg(last = true, required = true)]
        command: Vec<OsString>,
    },
}

/// This program, with the name of a stage as its first argument.
pub(super) fn command(stage: &str) -> io::Result<Command> {
    // The link stays valid if an upgrade replaces the file during a wait.
    let link = "/proc/self/exe";
    let mut command = if cfg!(target_os = "linux") && fs::exists(link).unwrap_or(false) {
        Command::new(link)
    } else {
        Command::new(env::current_exe()?)
    };
    command.arg0("tenure").arg(stage);
    Ok(command)
}

/// Makes this process the parent of descendants whose own parent exits, where the system can.
pub(super) fn adopt_orphans() {
    #[cfg(any(target_os = "linux", target_os = "android"))]
    let _ = rustix::process::set_child_subreaper(Some(rustix::process::getpid()));
}

pub(crate) fn become_supervisor() {
    adopt_orphans();
    // With another name, `killall -9 tenure` leaves a process that stops the command and releases
    // the lock.
    #[cfg(target_os = "linux")]
    let _ = fs::write("/proc/self/comm", "lock-supervisor");
    // The front takes an exit code for the command's. Only a death by a signal makes it kill the
    // command.
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        print(panic);
        process::abort();
    }));
}

/// Replaces this process by the command. It returns an exit code if that fails.
pub(crate) fn exec(supervisor: u32, command: &[OsString]) -> i32 {
    #[cfg(any(target_os = "linux", target_os = "android", target_os = "freebsd"))]
    let _ = rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL));
    // The supervisor may have died before the line above.
    if parent_id() != supervisor {
        return report::LOST;
    }
    let error = Command::new(&command[0]).args(&command[1..]).exec();
    report::not_started(&command[0], &error)
}
