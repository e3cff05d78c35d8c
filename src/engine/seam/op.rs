//! What a guard asks of its coordinator, and a session of its leases that have moved.

use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GuardOp {
    Check,
    Renew(Duration),
    Downgrade,
    /// Leaves one hold.
    Release,
    /// The same, and no caller waits for it. It is `unclean` if a panic has dropped the guard.
    Drop {
        unclean: bool,
    },
    /// The session has ended, and with it its holds.
    Close {
        unclean: bool,
    },
    /// The guard is given up, and its lock stays.
    Detach,
    /// Frees the locks of a set without a check.
    Abort,
}
