//! The thread of Raft.
//!
//! A service may stop its own threads for seconds, as a script or a takeover of many locks does.
//! Heartbeats must go on meanwhile, or an election would make the pause longer.
//!
//! So the tasks of `openraft`, its links and the calls of other nodes run here. **None of them
//! takes a mutex that may be held for long.** They reach the service through channels and short
//! locks.

use std::io;
use std::thread::{self, JoinHandle};

use socket2::SockRef;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::runtime::PrivateRuntime;

/// Dropping it blocks until all its tasks are dropped, since they keep the directory open.
pub(super) struct RaftThread {
    pub(super) runtime: Handle,
    /// The thread ends when the sender is dropped.
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl RaftThread {
    pub(super) fn start() -> io::Result<Self> {
        let runtime = PrivateRuntime::without_threads()?;
        let handle = runtime.handle().clone();
        let (stop, stopped) = oneshot::channel();
        let thread = thread::Builder::new()
            .name("tenure-raft".to_owned())
            .spawn(move || {
                _ = runtime.block_on(stopped);
                runtime.shut_down_and_wait();
            })?;
        Ok(Self {
            runtime: handle,
            running: Some((stop, thread)),
        })
    }
}

impl Drop for RaftThread {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}

/// Has the current runtime poll a socket. Otherwise its readiness still comes from the runtime that
/// has accepted it.
pub(super) fn adopt(stream: &mut TcpStream) -> io::Result<()> {
    let socket = SockRef::from(&*stream).try_clone()?;
    socket.set_nonblocking(true)?;
    *stream = TcpStream::from_std(socket.into())?;
    Ok(())
}
