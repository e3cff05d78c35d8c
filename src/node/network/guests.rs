//! Lets a group use the port, the security and the threads of its listener.
//!
//! The first byte tells the protocols apart: a frame of a node begins with 0, and TLS with 22.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::connection::in_time;
use super::{Network, NetworkError, NetworkThreads, Security, address};
use crate::raft::wire::{PREAMBLE, PeerHandshake, Shaken};
use crate::secret::tls::stream::PeerStream;

/// Serves a connection with that first byte. It drops the last argument once the peer has passed
/// its check. Until then, the connection counts as a handshake.
pub(in crate::node) type Guests =
    Box<dyn Fn(u8, TcpStream, Box<dyn Send>) -> BoxFuture<'static, ()> + Send + Sync>;

/// The first byte of a guest's connection, which is left in the socket.
pub(super) async fn first_byte(socket: &TcpStream) -> io::Result<Option<u8>> {
    let mut first = [0];
    in_time(socket.peek(&mut first)).await?;
    Ok((first[0] >= PREAMBLE[0]).then_some(first[0]))
}

impl PeerHandshake for Security {
    fn connect<'a>(&'a self, address: &'a str, socket: TcpStream) -> Shaken<'a> {
        let host = address::split(address).map_or(address, |(host, _)| host);
        Box::pin(Self::connect(self, host, socket))
    }

    fn accept(&self, socket: TcpStream) -> Shaken<'_> {
        Box::pin(Self::accept(self, socket))
    }

    fn explain(&self, error: io::Error) -> io::Error {
        Self::explain(self, error)
    }
}

impl Network {
    pub(in crate::node) fn handshake(&self) -> Arc<dyn PeerHandshake> {
        Arc::new(self.0.security.clone())
    }

    pub(in crate::node) fn timeout_to_connect(&self) -> Duration {
        self.0.connect_timeout
    }

    /// The thread of a tool.
    pub(in crate::node) fn start_thread(&self) -> Result<Arc<NetworkThreads>, NetworkError> {
        self.0.check()?;
        NetworkThreads::start(1)
    }

    /// Connects as a guest, which begins with that preamble.
    pub(in crate::node) async fn visit(
        &self,
        address: &str,
        preamble: &[u8],
    ) -> io::Result<Box<dyn PeerStream>> {
        let (host, port) = address::split(address).ok_or(io::ErrorKind::InvalidInput)?;
        let mut socket = address::connect(host, port, 0).await?;
        socket.write_all(preamble).await?;
        self.0.security.connect(host, socket).await
    }
}
