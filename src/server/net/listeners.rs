//! Accepts clients over TCP, TLS and a Unix socket.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

use super::connection::{Shutdown, serve};
use super::tls;
#[cfg(unix)]
use super::unix::Socket;
use crate::server::config::Config;
use crate::server::error::{ErrorKind, ServerError};
use crate::server::node::Node;

/// The idle time after which TCP keepalive probes begin.
const KEEPALIVE: Duration = Duration::from_secs(60);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a failed `accept`.
const BACKOFF: Duration = Duration::from_millis(100);

/// Binds the address of that option, and returns it with its actual port.
pub(crate) async fn bind(
    option: &'static str,
    address: SocketAddr,
) -> Result<(TcpListener, SocketAddr), ServerError> {
    let bound = TcpListener::bind(address).await;
    bound
        .and_then(|listener| listener.local_addr().map(|address| (listener, address)))
        .map_err(|error| {
            ServerError::new(
                ErrorKind::Listen,
                format!("can't listen on {address}: {error}"),
            )
            .about(option)
        })
}

/// The sockets at which clients connect.
pub(crate) struct Listeners {
    tcp: TcpListener,
    tls: Option<TlsAcceptor>,
    #[cfg(unix)]
    unix: Option<Socket>,
}

/// A new connection.
enum Accepted {
    Tcp(TcpStream, SocketAddr),
    #[cfg(unix)]
    Unix(tokio::net::UnixStream),
}

impl Listeners {
    /// Also returns the TCP address.
    pub(crate) async fn bind(config: &Config) -> Result<(Self, SocketAddr), ServerError> {
        let tls = config
            .tls
            .as_ref()
            .map(|(certificate, key)| tls::acceptor(certificate, key))
            .transpose()?;
        let (tcp, address) = bind("listen", config.listen).await?;
        #[cfg(unix)]
        let unix = config
            .unix_socket
            .as_ref()
            .map(|(path, mode)| Socket::bind(path, *mode))
            .transpose()?;
        Ok((
            Self {
                tcp,
                tls,
                #[cfg(unix)]
                unix,
            },
            address,
        ))
    }

    /// Serves each client in a task of `connections`, until the future is dropped.
    pub(crate) async fn accept(
        &self,
        node: &Arc<Node>,
        shutdown: Shutdown,
        connections: &mut JoinSet<()>,
    ) -> Infallible {
        loop {
            let accepted = tokio::select! {
                accepted = self.next() => accepted,
                Some(_) = connections.join_next() => continue,
            };
            let (node, shutdown) = (Arc::clone(node), shutdown.clone());
            match accepted {
                Ok(Accepted::Tcp(stream, peer)) => {
                    connections.spawn(serve_tcp(stream, peer, self.tls.clone(), node, shutdown));
                }
                #[cfg(unix)]
                Ok(Accepted::Unix(stream)) => {
                    connections
                        .spawn(async move { serve(stream, "the socket", &node, shutdown).await });
                }
                Err(error) => {
                    // Most likely there are no file descriptors, until some clients disconnect.
                    tracing::warn!(%error, "accept failed");
                    sleep(BACKOFF).await;
                }
            }
        }
    }

    async fn next(&self) -> io::Result<Accepted> {
        let tcp = async {
            let (stream, peer) = self.tcp.accept().await?;
            Ok(Accepted::Tcp(stream, peer))
        };
        #[cfg(unix)]
        if let Some(socket) = &self.unix {
            return tokio::select! {
                accepted = tcp => accepted,
                stream = socket.accept() => stream.map(Accepted::Unix),
            };
        }
        tcp.await
    }
}

async fn serve_tcp(
    stream: TcpStream,
    peer: SocketAddr,
    tls: Option<TlsAcceptor>,
    node: Arc<Node>,
    shutdown: Shutdown,
) {
    // A reply is sent as a whole.
    let _ = stream.set_nodelay(true);
    // A dead client must not be granted a lock.
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE)
        .with_interval(KEEPALIVE / 6);
    let _ = SockRef::from(&stream).set_tcp_keepalive(&keepalive);
    match tls {
        None => serve(stream, peer, &node, shutdown).await,
        Some(tls) => match timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)).await {
            Ok(Ok(stream)) => serve(stream, peer, &node, shutdown).await,
            Ok(Err(error)) => tracing::info!(from = %peer, %error, "TLS handshake failed"),
            Err(_) => {}
        },
    }
}
