//! The children of the supervisor.

use std::ffi::OsString;
use std::{io, process};

use rustix::process::{Pid, WaitOptions, setsid, wait};

use super::{signals, stage};
use crate::shell::run::event::Exit;
use crate::shell::run::report::SIGNALLED;

/// The command's first process.
pub(crate) struct Job {
    pid: Pid,
    exit: Option<Exit>,
}

impl Job {
    /// Starts the command in this process group and session, and then leaves both.
    pub(crate) fn start(
        command: &[OsString],
        variables: impl IntoIterator<Item = (&'static str, OsString)>,
    ) -> io::Result<Self> {
        let child = stage::command(stage::EXEC)?
            .args([&process::id().to_string(), "--"])
            .args(command)
            .envs(variables)
            .spawn()?;
        // It fails only for the leader of a group.
        let _ = setsid();
        Ok(Self {
            pid: Pid::from_child(&child),
            exit: None,
        })
    }

    /// Reaps the children that have ended, adopted ones too. Returns whether any is left.
    pub(crate) fn reap(&mut self) -> bool {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((pid, status))) if pid == self.pid && self.exit.is_none() => {
                    let signalled = status.terminating_signal().map(|signal| SIGNALLED + signal);
                    self.exit = signalled.or(status.exit_status()).map(|code| Exit {
                        code,
                        is_signalled: signalled.is_some(),
                    });
                }
                Ok(Some(_)) => {}
                Ok(None) => return true,
                Err(_) => return false,
            }
        }
    }

    pub(crate) fn exit(&self) -> Option<Exit> {
        self.exit
    }

    pub(crate) fn signal(&self, number: i32) {
        if self.exit.is_none() {
            signals::send(self.pid, number);
        }
    }

    /// It works even where the list of processes can't be read.
    pub(crate) fn kill(&mut self) {
        self.signal(libc::SIGKILL);
    }
}
