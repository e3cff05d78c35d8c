//! Accepts clients over TCP, TLS and a Unix socket.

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
use super::handshake::handshake;
use super::tls;
#[cfg(unix)]
use super::unix::SocketFile;
use crate::raft::{self, wire::PREAMBLE};
use crate::server::clients::ClientOrigin;
use crate::server::config::Config;
use crate::server::error::{ErrorKind, ServerError};
use crate::server::group::{self, Opened};
use crate::server::node::ServerNode;
use crate::server::refusals::RefusingLimit;
use crate::server::stats::{BackgroundTask, ServerStats};

/// The idle time after which TCP keepalive probes begin.
const KEEPALIVE: Duration = Duration::from_secs(60);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a failed `accept`.
const BACKOFF: Duration = Duration::from_millis(100);

/// A node of a group accepts `SPARE_CONNECTIONS` beyond its limit of clients, since they may come
/// from other nodes. Each has `SPARE_TIMEOUT` to send the preamble.
const SPARE_CONNECTIONS: u64 = 32;
const SPARE_TIMEOUT: Duration = Duration::from_millis(500);
const TOO_MANY: &[u8] = b"-ERR max number of clients reached\r\n";

/// Counts as a client until it is dropped. It is taken before any handshake, so that those can't
/// use up the descriptors.
struct ClientSlot {
    stats: Arc<ServerStats>,
    is_spare: bool,
}

impl ClientSlot {
    fn new(node: &ServerNode, spare: u64) -> Option<Self> {
        let others = node.stats.clients.add(1);
        let admission = Self {
            stats: Arc::clone(&node.stats),
            is_spare: others >= node.config.max_clients,
        };
        (others < node.config.max_clients.saturating_add(spare)).then_some(admission)
    }
}

impl Drop for ClientSlot {
    fn drop(&mut self) {
        self.stats.clients.subtract(1);
    }
}

fn refuse(stream: &SockRef<'_>, node: &ServerNode) {
    node.stats.failures(BackgroundTask::Accept).add(1);
    node.stats.refusals.add(
        RefusingLimit::Clients,
        "too many clients: raise max-clients",
    );
    let _ = stream.send(TOO_MANY);
}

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
    unix: Option<SocketFile>,
}

/// A new connection.
enum Accepted {
    Tcp(TcpStream, SocketAddr),
    #[cfg(unix)]
    Unix(tokio::net::UnixStream),
    /// A pipe takes no descriptor, and the other node has counted its client.
    Pipe(Opened),
}

impl Listeners {
    /// Also returns the TCP address.
    pub(crate) async fn bind(
        config: &Config,
        stats: &Arc<ServerStats>,
    ) -> Result<(Self, SocketAddr), ServerError> {
        let tls = config
            .tls
            .as_ref()
            .map(|(certificate, key)| tls::acceptor(certificate, key, stats))
            .transpose()?;
        let (tcp, address) = bind("listen", config.listen).await?;
        #[cfg(unix)]
        let unix = config
            .unix_socket
            .as_ref()
            .map(|(path, mode)| SocketFile::bind(path, *mode))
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
        node: &Arc<ServerNode>,
        shutdown: Shutdown,
        connections: &mut JoinSet<()>,
    ) -> ! {
        loop {
            let accepted = tokio::select! {
                accepted = self.next() => accepted,
                Some(pipe) = async { group::next_pipe(node.router.group()?).await } => Ok(Accepted::Pipe(pipe)),
                Some(_) = connections.join_next() => continue,
            };
            let node = Arc::clone(node);
            let shutdown = shutdown.clone();
            match accepted {
                Ok(Accepted::Tcp(stream, peer)) => {
                    let spare = node.router.group().map_or(0, |_| SPARE_CONNECTIONS);
                    match ClientSlot::new(&node, spare) {
                        Some(admission) => {
                            _ = connections.spawn(serve_tcp(
                                stream,
                                peer,
                                self.tls.clone(),
                                node,
                                shutdown,
                                admission,
                            ));
                        }
                        None => refuse(&SockRef::from(&stream), &node),
                    }
                }
                #[cfg(unix)]
                Ok(Accepted::Unix(stream)) => match ClientSlot::new(&node, 0) {
                    Some(admission) => {
                        connections.spawn(async move {
                            let path = node
                                .config
                                .unix_socket
                                .as_ref()
                                .map(|(path, _)| path.as_os_str().as_encoded_bytes());
                            let address = format!("{}:0", path.unwrap_or_default().escape_ascii())
                                .replace(' ', "\\x20");
                            let origin = ClientOrigin::Client {
                                remote: address[..].into(),
                                local: address.into(),
                            };
                            serve(stream, |_| {}, &node, shutdown, origin).await;
                            drop(admission);
                        });
                    }
                    None => refuse(&SockRef::from(&stream), &node),
                },
                Ok(Accepted::Pipe(pipe)) => _ = connections.spawn(serve_pipe(pipe, node, shutdown)),
                Err(error) => {
                    // Most likely there are no file descriptors, until some clients disconnect.
                    node.stats.fail(
                        BackgroundTask::Accept,
                        format_args!("accept failed: {error}"),
                    );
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

async fn serve_pipe(pipe: Opened, node: Arc<ServerNode>, mut shutdown: Shutdown) {
    let accepted = tokio::select! {
        accepted = async { pipe.accept(node.router.group()?).await } => accepted,
        _ = shutdown.wait_for(|is_due| *is_due) => None,
    };
    if let Some((pipe, remote, receipts)) = accepted {
        let receipts = Box::new(receipts);
        serve(
            pipe,
            |_| {},
            &node,
            shutdown,
            ClientOrigin::Peer { remote, receipts },
        )
        .await;
    }
}

/// Keeps the last segment back until the close, which then shares it.
#[cfg(any(target_os = "linux", target_os = "android"))]
fn cork(stream: &TcpStream) {
    let _ = SockRef::from(stream).set_tcp_cork(true);
}

#[cfg(not(any(target_os = "linux", target_os = "android")))]
fn cork(_: &TcpStream) {}

async fn serve_tcp(
    stream: TcpStream,
    peer: SocketAddr,
    tls: Option<TlsAcceptor>,
    node: Arc<ServerNode>,
    mut shutdown: Shutdown,
    admission: ClientSlot,
) {
    // A reply is sent as a whole.
    let _ = stream.set_nodelay(true);
    // A dead client must not be granted a lock.
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE)
        .with_interval(KEEPALIVE / 6);
    let _ = SockRef::from(&stream).set_tcp_keepalive(&keepalive);
    if let Some(group) = node.router.group() {
        let mut first = [0];
        let is_spare = admission.is_spare;
        let limit = match node.config.idle_timeout {
            _ if is_spare => SPARE_TIMEOUT,
            _ if tls.is_some() => HANDSHAKE_TIMEOUT,
            Duration::ZERO => Duration::MAX,
            idle => idle,
        };
        let has_spoken = tokio::select! {
            peeked = timeout(limit, stream.peek(&mut first)) => matches!(peeked, Ok(Ok(1))),
            _ = shutdown.wait_for(|is_due| *is_due) => false,
        };
        if first[0] == PREAMBLE[0] {
            tokio::select! {
                _ = Box::pin(raft::accept(group.clone(), stream, admission)) => {}
                _ = shutdown.wait_for(|is_due| *is_due) => {}
            }
            return;
        } else if is_spare {
            return refuse(&SockRef::from(&stream), &node);
        } else if !has_spoken {
            return;
        }
    }
    let local = stream.local_addr().unwrap_or(node.config.listen);
    let origin = ClientOrigin::Client {
        remote: peer.to_string().into(),
        local: local.to_string().into(),
    };
    let Some(tls) = tls else {
        return serve(stream, cork, &node, shutdown, origin).await;
    };
    // Boxed, so that TLS does not enlarge the future of a connection without it.
    Box::pin(async {
        match timeout(HANDSHAKE_TIMEOUT, handshake(&tls, stream, &node, peer)).await {
            Ok(Ok(stream)) => {
                serve(
                    stream,
                    |tls| cork(&tls.get_ref().0.stream),
                    &node,
                    shutdown,
                    origin,
                )
                .await;
            }
            Ok(Err(error)) => tracing::info!(from = %peer, %error, "TLS handshake failed"),
            Err(_) => {}
        }
    })
    .await;
}
