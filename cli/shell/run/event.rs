//! The events of the operating system that the supervisor waits for.

use std::time::Duration;

/// The number of `SIGINT` on all systems.
pub(super) const SIGINT: i32 = 2;
/// The longest sleep of the supervisor. Timers stand still while the machine is suspended, so it
/// has to read the clock.
pub(super) const TICK: Duration = Duration::from_millis(100);

#[cfg_attr(not(unix), expect(dead_code))]
pub(super) enum Event {
    /// A signal for the command.
    Signal { number: i32, asks_to_end: bool },
    /// Ctrl-C or the like, which the terminal has sent to the command too.
    Interrupt,
    /// The front process has died.
    Orphaned,
    /// A child may have exited.
    Child,
}

/// How the command's first process has ended.
#[derive(Clone, Copy)]
pub(super) struct Exit {
    pub(super) code: i32,
    pub(super) is_signalled: bool,
}
