//! Checks, resolves and binds addresses of the form `host:port`.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpSocket, TcpStream};

use super::error::NetworkError;
use super::security::Security;
use crate::address::{LONGEST_HOST, lookup};
use crate::redact::redact;

/// All clients connect at once after a restart.
const BACKLOG: u32 = 4096;
/// The most addresses that a node is given, or takes from one peer.
pub(super) const MOST_ADDRESSES: usize = 4096;

/// A socket that is yet to listen.
#[derive(Debug)]
pub(in crate::node) struct BoundSocket {
    pub(super) socket: TcpSocket,
    /// The address for callers, with the port that the system has chosen.
    pub(in crate::node) address: String,
}

/// The host, without brackets, and the port. `None` if the text is no address.
pub(super) fn split(address: &str) -> Option<(&str, u16)> {
    let (host, port) = crate::address::split(address).ok()?;
    Some((host, port?))
}

fn bad(address: &str, reason: &'static str) -> NetworkError {
    let shown: String = redact(address).chars().take(LONGEST_HOST).collect();
    NetworkError::BadAddress {
        address: shown,
        reason,
    }
}

fn malformed(address: &str) -> NetworkError {
    let reason = "give one host and its port, such as `10.0.0.1:7000`, `db-1:7000` or `[::1]:7000`";
    bad(address, reason)
}

pub(in crate::node) fn check_all(
    addresses: impl IntoIterator<Item = impl AsRef<str>>,
) -> Result<Vec<Arc<str>>, NetworkError> {
    let mut all = vec![];
    for address in addresses {
        let address = address.as_ref().trim();
        match split(address) {
            None => return Err(malformed(address)),
            Some((_, 0)) => return Err(bad(address, "give the port that the listener has got")),
            Some(_) if all.len() == MOST_ADDRESSES => {
                let reason = "give 4,096 addresses at most";
                return Err(NetworkError::BadOption { reason });
            }
            Some(_) => all.push(address.into()),
        }
    }
    Ok(all)
}

/// Binds `instead`, or else the first address of that name that can be bound.
pub(super) fn bind(
    address: &str,
    instead: Option<SocketAddr>,
    security: &Security,
) -> Result<BoundSocket, NetworkError> {
    let address = address.trim();
    let (host, port) = split(address).ok_or_else(|| malformed(address))?;
    let failed = |cause| NetworkError::Bind {
        address: instead.map_or_else(|| address.to_owned(), |own| own.to_string()),
        cause: Arc::new(cause),
    };
    let candidates = match instead {
        Some(own) => vec![own],
        None => (host, port).to_socket_addrs().map_err(failed)?.collect(),
    };
    let mut bound = Err(io::ErrorKind::AddrNotAvailable.into());
    for candidate in candidates {
        security.check_exposure(candidate)?;
        bound = bind_one(candidate);
        // With the port taken, callers could reach the other process by this name.
        if !matches!(&bound, Err(error) if error.kind() != io::ErrorKind::AddrInUse) {
            break;
        }
    }
    let socket = bound.map_err(failed)?;
    let address = match address.rsplit_once(':') {
        Some((host, _)) if port == 0 => {
            format!("{host}:{}", socket.local_addr().map_err(failed)?.port())
        }
        _ => address.to_owned(),
    };
    Ok(BoundSocket { socket, address })
}

fn bind_one(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    // The connections of an earlier run may linger. On Windows, the option would share the port.
    socket.set_reuseaddr(cfg!(unix))?;
    socket.bind(address)?;
    Ok(socket)
}

impl BoundSocket {
    /// Fails if other machines could not call this listener by its address.
    pub(in crate::node) fn check_published(&self) -> Result<(), NetworkError> {
        let ip = split(&self.address).and_then(|(host, _)| host.parse::<IpAddr>().ok());
        if ip.is_some_and(|ip| ip.is_unspecified()) {
            let reason = "a member publishes its address, so give one that others can call, and \
                          pass this one to `Network::bind`";
            return Err(bad(&self.address, reason));
        }
        Ok(())
    }

    /// Returns the socket and its own address. Needs a runtime.
    pub(super) fn listen(self) -> Result<(TcpListener, SocketAddr), NetworkError> {
        let local = self.socket.local_addr();
        let listening = local.and_then(|local| Ok((self.socket.listen(BACKLOG)?, local)));
        listening.map_err(|cause| NetworkError::Bind {
            address: self.address,
            cause: Arc::new(cause),
        })
    }
}

/// Connects to the first address of the host that works. Each `attempt` begins with another one,
/// since a silent one takes all the time. Fails with `ConnectionRefused` only if all have refused.
///
/// A known name does not wait for its lookup. It starts over if that shows the host to have moved.
pub(super) async fn connect(host: &str, port: u16, attempt: u32) -> io::Result<TcpStream> {
    let known = lookup::resolve(host, port, Duration::ZERO).await?;
    tokio::select! {
        biased;
        Some(found) = lookup::moved(host, port, &known) => connect_any(&found, attempt).await,
        connected = connect_any(&known, attempt) => connected,
    }
}

async fn connect_any(addresses: &[SocketAddr], attempt: u32) -> io::Result<TcpStream> {
    let (earlier, later) = addresses.split_at(attempt as usize % addresses.len().max(1));
    let mut failure = io::Error::from(io::ErrorKind::ConnectionRefused);
    for address in later.iter().chain(earlier) {
        match TcpStream::connect(address).await {
            // The system may choose the very port that nobody listens at, and its node could not
            // restart.
            Ok(socket) if socket.local_addr()? == socket.peer_addr()? => {}
            Ok(socket) => return Ok(socket),
            Err(error) if failure.kind() == io::ErrorKind::ConnectionRefused => failure = error,
            Err(_) => {}
        }
    }
    Err(failure)
}
