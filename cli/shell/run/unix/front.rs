//! The process that the user has started. It passes signals to the supervisor, and its exit code
//! back.

use std::ffi::c_int;
use std::{env, io, process, thread};

use libc::{SIGCHLD, SIGCONT, SIGINT, SIGQUIT};
use rustix::process::{Pid, WaitOptions, WaitStatus, getsid, wait};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithOrigin;
use signal_hook::low_level::emulate_default_handler;
use signal_hook::low_level::siginfo::{Cause, Origin};

use super::{signals, stage};
use crate::shell::run::event::TICK;
use crate::shell::run::report::{self, LOST, SIGNALLED};
use crate::shell::run::tree::Tree;

/// How often the processes of a dead supervisor are killed, a tenth of a tick apart.
const KILL_ROUNDS: usize = 100;

/// Returns the exit code.
pub(crate) fn run() -> io::Result<i32> {
    stage::adopt_orphans();
    let mut incoming = SignalsInfo::<WithOrigin>::new(signals::forwarded().chain([SIGCHLD]))?;
    let supervisor = stage::command(stage::SUPERVISE)?
        .arg(format!("--front={}", process::id()))
        // The arguments after `tenure run`.
        .args(env::args_os().skip(2))
        .spawn()?;
    let supervisor = Pid::from_child(&supervisor);
    let mut received: Vec<c_int> = vec![];
    let status = loop {
        let status = reap(supervisor)?;
        // Once the supervisor has ended, do not block. But a Ctrl-C that has ended it must be seen.
        let pending = match status {
            Some(_) => incoming.pending(),
            None => incoming.wait(),
        };
        for origin in pending.filter(|origin| origin.signal != SIGCHLD) {
            if !received.contains(&origin.signal) {
                received.push(origin.signal);
            }
            if status.is_none() {
                signals::send(supervisor, for_supervisor(&origin));
            }
        }
        if let Some(status) = status {
            break status;
        }
    };
    let code = match status.terminating_signal() {
        None => status.exit_status().unwrap_or(LOST),
        // It had no handlers yet, so it had started nothing.
        Some(signal) if received.contains(&signal) => SIGNALLED + signal,
        Some(signal) => {
            kill_descendants();
            report::print(&format!(
                "the supervisor has died of signal {signal}: the command is killed, and the lock will expire"
            ));
            LOST
        }
    };
    // A shell leaves a loop or a script only if its child has died of the signal.
    if code == SIGNALLED + SIGINT && received.contains(&SIGINT) {
        emulate_default_handler(SIGINT)?;
    }
    Ok(code)
}

/// A terminal signals the whole process group, so the command has its Ctrl-C already.
fn for_supervisor(origin: &Origin) -> c_int {
    let is_from_terminal = !matches!(origin.cause, Cause::Sent(_));
    match origin.signal {
        SIGINT | SIGQUIT if is_from_terminal => signals::INTERRUPTED,
        signal => signal,
    }
}

/// Reaps the children that have ended. Returns the status of the supervisor if it is one of them.
fn reap(supervisor: Pid) -> io::Result<Option<WaitStatus>> {
    while let Some((pid, status)) = wait(WaitOptions::NOHANG | WaitOptions::UNTRACED)? {
        if pid != supervisor {
            continue;
        }
        if !status.stopped() {
            return Ok(Some(status));
        }
        // In a session of its own, it has started the command, and must go on renewing.
        if getsid(Some(supervisor)) == Ok(supervisor) {
            signals::send(supervisor, SIGCONT);
        }
    }
    Ok(None)
}

fn kill_descendants() {
    let mut tree = Tree::default();
    for _ in 0..KILL_ROUNDS {
        tree.kill();
        thread::sleep(TICK / 10);
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some(_)) => {}
                Ok(None) => break,
                Err(_) => return,
            }
        }
    }
}
