//! `tenure run`: runs a command while it holds a lock.
//!
//! ```text
//! args.rs         the options
//! tips.rs         errors for the options of `flock`
//! schedule.rs     when to renew, and when to stop the command
//! lock.rs         acquire, renew and release
//! supervisor.rs   from the wait for the lock to the exit code
//! event.rs        the events that the supervisor waits for
//! tree.rs         the processes that the command has started
//! report.rs       exit codes and messages
//! unix/           the front process, signals and the start of the command
//! portable.rs     the same for other systems, in one process
//! ```
//!
//! On Unix there are three processes. The *front* is the one that the user has started: it forwards
//! signals and the exit code. Its child, the *supervisor*, holds the lock and is the parent of the
//! *command*.
//!
//! - The command stays in the front's process group. So terminals, pipelines and job control treat
//!   it as without `tenure run`.
//! - The supervisor moves to a session of its own once the command runs. So it keeps renewing when
//!   the job is suspended, and it releases the lock when the job is killed.
//! - If the front or the supervisor dies, the other one stops the command. If both die, Linux kills
//!   the command's first process.

mod args;
mod event;
mod lock;
#[cfg(not(unix))]
mod portable;
mod report;
mod schedule;
mod supervisor;
mod tips;
mod tree;
#[cfg(unix)]
mod unix;

pub(super) use self::args::Args;
#[cfg(unix)]
pub(super) use self::unix::Stage;

/// Returns the exit code.
pub(super) fn run(args: &Args) -> i32 {
    args.check().unwrap_or_else(|error| error.exit());
    #[cfg(unix)]
    let code = unix::run_front();
    #[cfg(not(unix))]
    let code = supervisor::run(args, portable::Events::listen);
    report::exit_code(code)
}

/// Runs a process that `tenure run` has started, and returns its exit code.
#[cfg(unix)]
pub(super) fn run_stage(stage: &Stage) -> i32 {
    report::exit_code(match stage {
        Stage::Supervise { front, args } => {
            unix::become_supervisor();
            supervisor::run(args, || unix::Events::listen(*front))
        }
        Stage::Exec {
            supervisor,
            command,
        } => Ok(unix::exec(*supervisor, command)),
    })
}
