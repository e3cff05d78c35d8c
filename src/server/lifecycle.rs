//! The steps by which a server's storage is shut down. Each is signalled by dropping a sender.

use tokio::sync::oneshot;

/// The storage's side.
#[derive(Debug)]
pub(super) struct Lifecycle {
    /// Hand the locks over to other nodes. Clients are still connected, so that they are
    /// redirected.
    pub(super) leave: oneshot::Receiver<()>,
    pub(super) left: oneshot::Sender<()>,
    /// No command runs any more.
    pub(super) stop: oneshot::Receiver<()>,
}

/// The server's side.
#[derive(Debug)]
pub(super) struct Signals {
    pub(super) leave: oneshot::Sender<()>,
    pub(super) left: oneshot::Receiver<()>,
    pub(super) stop: oneshot::Sender<()>,
}

pub(super) fn lifecycle() -> (Signals, Lifecycle) {
    let leave = oneshot::channel();
    let left = oneshot::channel();
    let stop = oneshot::channel();
    (
        Signals {
            leave: leave.0,
            left: left.1,
            stop: stop.0,
        },
        Lifecycle {
            leave: leave.1,
            left: left.0,
            stop: stop.1,
        },
    )
}
