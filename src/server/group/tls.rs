//! TLS between the nodes of a group, from its secrets and its name.

use std::io;
use std::net::IpAddr;

use tokio::net::TcpStream;
use tokio_rustls::rustls::Error;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::raft::wire::{PeerHandshake, Shaken};
use crate::secret::tls::shared_secret::configure;
use crate::secret::tls::stream::boxed;

pub(super) struct GroupKeys(TlsAcceptor, TlsConnector);

impl GroupKeys {
    /// The first secret is this node's own.
    pub(super) fn derive(group: &str, secrets: &[String]) -> Result<Self, Error> {
        let (acceptor, connector) = configure(&format!("tenure group {group}"), secrets)?;
        Ok(Self(acceptor, connector))
    }
}

impl PeerHandshake for GroupKeys {
    fn connect<'a>(&'a self, address: &'a str, socket: TcpStream) -> Shaken<'a> {
        // The key is checked, and no name. The name only finds the ticket that resumes a TLS
        // session.
        let name = IpAddr::from(crc32fast::hash(address.as_bytes()).to_le_bytes());
        Box::pin(async move { self.1.connect(name.into(), socket).await.map(boxed) })
    }

    fn accept(&self, socket: TcpStream) -> Shaken<'_> {
        Box::pin(async { self.0.accept(socket).await.map(boxed) })
    }

    fn explain(&self, error: io::Error) -> io::Error {
        match error.kind() {
            io::ErrorKind::InvalidData => io::Error::other(format!(
                "it is no node with this group's name and secret ({error})"
            )),
            _ => error,
        }
    }
}
