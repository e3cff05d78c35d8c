//! Systems without the signals of Unix. One process holds the lock and is the parent of the
//! command.

use std::ffi::OsString;
use std::io;
use std::process::{Child, Command};

use super::event::{Event, Exit};

pub(super) struct Events;

impl Events {
    #[expect(clippy::unnecessary_wraps, reason = "it can fail on Unix")]
    pub(super) fn listen() -> io::Result<Self> {
        Ok(Self)
    }

    pub(super) async fn next(&mut self) -> Event {
        match tokio::signal::ctrl_c().await {
            Ok(()) => Event::Interrupt,
            Err(_) => std::future::pending().await,
        }
    }
}

/// The command's first process.
pub(super) struct Job {
    child: Child,
    exit: Option<Exit>,
}

impl Job {
    pub(super) fn start(
        command: &[OsString],
        variables: impl IntoIterator<Item = (&'static str, OsString)>,
    ) -> io::Result<Self> {
        let mut program = Command::new(&command[0]);
        let child = program.args(&command[1..]).envs(variables).spawn()?;
        Ok(Self { child, exit: None })
    }

    /// Returns whether the process still runs.
    pub(super) fn reap(&mut self) -> bool {
        self.exit = self.child.try_wait().ok().flatten().map(|status| Exit {
            code: status.code().unwrap_or(1),
            is_signalled: false,
        });
        self.exit.is_none()
    }

    pub(super) fn exit(&self) -> Option<Exit> {
        self.exit
    }

    #[expect(clippy::unused_self, reason = "there are no signals")]
    pub(super) fn signal(&self, _number: i32) {}

    pub(super) fn kill(&mut self) {
        let _ = self.child.kill();
    }
}
