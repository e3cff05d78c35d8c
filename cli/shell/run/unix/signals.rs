//! The signals that `tenure run` handles.

use std::ffi::c_int;
use std::future::poll_fn;
use std::os::unix::process::parent_id;
use std::task::{Context, Poll};
use std::{fs, io};

use libc::{SIGALRM, SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGURG, SIGUSR1, SIGUSR2};
use tokio::signal::unix::{Signal, signal};
use tokio::time::timeout;

use crate::shell::run::event::{Event, TICK};

/// By this signal, the front notifies the supervisor of a Ctrl-C. It has no effect on a process
/// without a handler.
pub(super) const INTERRUPTED: c_int = SIGURG;
const ASK_TO_END: [c_int; 4] = [SIGHUP, SIGINT, SIGQUIT, SIGTERM];
const OTHERS: [c_int; 3] = [SIGALRM, SIGUSR1, SIGUSR2];

/// The signals to forward to the command.
///
/// A signal that is ignored, as under `nohup`, must get no handler. Otherwise the command would not
/// inherit that.
pub(super) fn forwarded() -> impl Iterator<Item = c_int> {
    let status = fs::read("/proc/self/status").unwrap_or_default();
    let ignored = String::from_utf8_lossy(&status)
        .lines()
        .find_map(|line| u128::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok())
        .unwrap_or(0);
    let all = ASK_TO_END.into_iter().chain(OTHERS);
    all.filter(move |number| ignored & (1 << (number - 1)) == 0)
}

/// The events of the supervisor.
pub(crate) struct Events {
    signals: Vec<(c_int, Signal)>,
    /// The process ID of the front, until its death is reported.
    front: Option<u32>,
}

impl Events {
    pub(crate) fn listen(front: u32) -> io::Result<Self> {
        let numbers = forwarded().chain([INTERRUPTED, SIGCHLD]);
        let signals = numbers.map(|number| Ok((number, signal(number.into())?)));
        Ok(Self {
            signals: signals.collect::<io::Result<_>>()?,
            front: Some(front),
        })
    }

    /// # Cancel safety
    ///
    /// No event is lost.
    pub(crate) async fn next(&mut self) -> Event {
        loop {
            if self.front.take_if(|front| *front != parent_id()).is_some() {
                return Event::Orphaned;
            }
            if let Ok(event) = timeout(TICK, poll_fn(|context| self.poll(context))).await {
                return event;
            }
        }
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Event> {
        for (number, signal) in &mut self.signals {
            if signal.poll_recv(context).is_ready() {
                return Poll::Ready(match *number {
                    INTERRUPTED => Event::Interrupt,
                    SIGCHLD => Event::Child,
                    number => Event::Signal {
                        number,
                        asks_to_end: ASK_TO_END.contains(&number),
                    },
                });
            }
        }
        Poll::Pending
    }
}

/// Sends a signal to a child that has not been reaped, so that the ID is still its own.
pub(super) fn send(child: rustix::process::Pid, number: c_int) {
    if let Some(signal) = rustix::process::Signal::from_named_raw(number) {
        let _ = rustix::process::kill_process(child, signal);
    }
}
