//! The options of `tenure run`.

use std::ffi::OsString;
use std::time::Duration;

use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::error::ErrorKind;

use crate::duration;

use super::schedule::{MIN_TTL, Schedule};
use super::{report, tips};
use crate::shell::client;

/// Run a command while holding a lock of a lock server
///
/// The command finds the fencing token in the variable `TENURE_TOKEN`. If the lock can't be
/// renewed, the command and its children get SIGTERM and then SIGKILL, both before the lock
/// expires.
///
/// The exit code is the command's, or 75 if the lock is busy, 76 if it was lost, and 69 if the
/// server is unreachable or refuses. As in a shell, it is 126 if the command is not executable, 127
/// if it is not found, and 128 + n if signal n has killed it.
///
/// `TENURE_LOCK` has the name of the lock. `TENURE_HOLDERS` has its value, and those of enclosing
/// runs. A nested run on the same lock fails, since it could wait for its own caller.
///
/// If no server can grant the lock, it retries: for 10 s until a server has replied, and then
/// without a limit. --wait and --no-wait limit both.
///
/// A duration needs its unit: 500ms, 30s, 5m, 1h.
#[derive(Debug, clap::Args)]
#[command(args = tips::arguments())]
#[expect(clippy::struct_excessive_bools, reason = "they are flags")]
pub(crate) struct Args {
    /// The name of the lock
    #[arg(index = 1, value_parser = OsStringValueParser::new().try_map(not_empty))]
    pub(super) name: OsString,

    /// The command and its arguments. No shell reads them
    #[arg(index = tips::COMMAND_INDEX, last = true, required = true)]
    pub(super) command: Vec<OsString>,

    /// How long the lock lasts without a renewal. The command may run for longer
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration::parse)]
    ttl: Duration,

    /// Keep the lock for at least this long after the grant. If the command ends earlier, the
    /// server keeps it for the rest
    #[arg(long, value_name = "DURATION", default_value = "0", value_parser = duration::parse)]
    pub(super) min_hold: Duration,

    /// Wait at most this long for the lock [default: no limit]
    #[arg(long, short, value_name = "DURATION", value_parser = duration::parse)]
    wait: Option<Duration>,

    /// Fail at once if the lock is busy
    #[arg(long, short, conflicts_with = "wait")]
    no_wait: bool,

    /// Share the lock with others that give this flag
    #[arg(long, short)]
    pub(super) shared: bool,

    /// Let up to this many holders have the lock at once
    #[arg(long, value_name = "NUMBER", conflicts_with = "shared", value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) permits: Option<u32>,

    /// The time from SIGTERM to SIGKILL, up to half of the TTL [default: a quarter of the TTL]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    grace: Option<Duration>,

    /// Release the lock when the command exits, and let its background processes run on
    #[arg(long)]
    pub(super) leave_background: bool,

    /// The exit code if the lock is busy
    #[arg(long, short = 'E', value_name = "CODE", default_value_t = report::BUSY)]
    pub(super) busy_exit_code: u8,

    /// Print errors only
    #[arg(long, short)]
    pub(super) quiet: bool,

    #[command(flatten)]
    pub(super) connection: client::Options,
}

impl Args {
    pub(super) fn check(&self) -> Result<(), clap::Error> {
        let mistake = if self.ttl < MIN_TTL {
            format!("--ttl must be at least {MIN_TTL:?}\n")
        } else if self.grace.is_some_and(|grace| grace > self.ttl / 2) {
            "--grace must be at most half of --ttl\n".to_owned()
        } else {
            return Ok(());
        };
        Err(clap::Error::raw(ErrorKind::ValueValidation, mistake))
    }

    pub(super) fn schedule(&self) -> Schedule {
        Schedule::new(self.ttl, self.grace)
    }

    /// The longest wait for the lock; `None` without a limit.
    pub(super) fn wait(&self) -> Option<Duration> {
        self.wait.or(self.no_wait.then_some(Duration::ZERO))
    }

    /// Reports progress, unless the user wants errors only.
    pub(super) fn note(&self, text: &str) {
        if !self.quiet {
            report::print(text);
        }
    }
}

/// An empty name is most likely an unset variable of a script.
fn not_empty(name: OsString) -> Result<OsString, &'static str> {
    if name.is_empty() {
        return Err("the name is empty");
    }
    Ok(name)
}
