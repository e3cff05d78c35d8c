//! Checks, resolves and binds addresses of the form `host:port`.

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::sync::Arc;

use tokio::net::{TcpListener, TcpSocket, TcpStream, lookup_host};

use super::error::NetworkError;
use super::security::Security;
use crate::redact::redact;

/// A name in DNS has up to 253 bytes.
const LONGEST_HOST: usize = 255;
/// All clients connect at once after a restart.
const BACKLOG: u32 = 4096;
/// The most addresses that a node is given, or takes from one peer.
pub(super) const MOST_ADDRESSES: usize = 4096;

/// A socket that is yet to listen.
#[derive(Debug)]
pub(in crate::node) struct Bound {
    pub(super) socket: TcpSocket,
    /// The address for callers, with the port that the system has chosen.
    pub(in crate::node) address: String,
}

/// The host, without brackets, and the port. `None` if the text is no address.
pub(super) fn split(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let port = port.parse().ok()?;
    if let Some(inner) = host.strip_prefix('[') {
        let inner = inner.strip_suffix(']')?;
        return inner.parse::<Ipv6Addr>().is_ok().then_some((inner, port));
    }
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    let is_name = (1..=LONGEST_HOST).contains(&host.len()) && host.bytes().all(is_allowed);
    is_name.then_some((host, port))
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

pub(super) fn check_all(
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
) -> Result<Bound, NetworkError> {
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
    Ok(Bound { socket, address })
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

impl Bound {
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

/// Looks the name up anew, and connects to the first of its addresses that works. Each `attempt`
/// begins with another one, since a silent one takes all the time.
pub(super) async fn connect(host: &str, port: u16, attempt: u32) -> io::Result<TcpStream> {
    let mut found: Vec<_> = lookup_host((host, port)).await?.collect();
    let first = attempt as usize % found.len().max(1);
    found.rotate_left(first);
    let socket = TcpStream::connect(&*found).await?;
    // The system may choose the very port that nobody listens at, and its node could not restart.
    if socket.local_addr()? == socket.peer_addr()? {
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    Ok(socket)
}
