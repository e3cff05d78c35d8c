//! The protocol between nodes. They connect to the port of the clients.
//!
//! After the [`PREAMBLE`] comes a [`PeerHandshake`]. A message is its length in 4 bytes, and
//! postcard. The first is a [`Hello`], and its answer is a [`Description`] or the reason for a
//! refusal. Each of the two ends with an [`Introduction`]. A heartbeat and its answer end with the
//! node's [gossip](PeerHistory::gossip).

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::history::{Greeting, PeerHistory};
use super::timing::{Timing, within};
use crate::secret::tls::stream::PeerStream;

/// A byte with which no request of a client begins, and the version of this protocol. Nodes of
/// different versions refuse each other.
pub(crate) const PREAMBLE: [u8; 2] = [0xf7, 3];

/// How two nodes prove that they belong together.
pub(crate) trait PeerHandshake: Send + Sync {
    fn connect<'a>(&'a self, address: &'a str, socket: TcpStream) -> Shaken<'a>;

    fn accept(&self, socket: TcpStream) -> Shaken<'_>;

    /// Rewords the error of a handshake. A refusal may come with the first answer.
    fn explain(&self, error: io::Error) -> io::Error;
}

pub(crate) type Shaken<'a> = BoxFuture<'a, io::Result<Box<dyn PeerStream>>>;

/// An option in which all nodes have to agree.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Setting {
    /// Completes "two nodes differ in".
    pub(crate) name: String,
    /// `None` agrees with any other.
    pub(crate) value: Option<String>,
}

pub(super) fn check_settings(own: &[Setting], other: &[Setting]) -> Result<(), String> {
    let differ = |(own, other): &(&Setting, &Setting)| {
        own.value.is_some() && other.value.is_some() && own.value != other.value
    };
    let difference = own.iter().zip(other).find(differ);
    difference.map_or(Ok(()), |(Setting { name, .. }, _)| {
        Err(format!(
            "two nodes differ in {name}: give all the same options"
        ))
    })
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum DialPurpose {
    /// The caller only wants the [`Description`].
    Describe,
    /// [Calls](super::call::RaftCall) for that node, or the pipes that the introduction asks for.
    Raft(u64),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Hello {
    pub(super) group: String,
    pub(super) purpose: DialPurpose,
    pub(super) founder: Option<u64>,
    pub(super) settings: Vec<Setting>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Introduction {
    pub(super) greeting: Greeting,
    pub(super) version: String,
    /// Asks for a connection of pipes, with a random number of the caller's process.
    pub(super) pipes_of: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Description {
    pub(super) node: u64,
    /// `None` while the node is in no group.
    pub(super) founder: Option<u64>,
    pub(super) peers: Vec<String>,
    pub(super) may_found: bool,
}

pub(crate) async fn send(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &impl Serialize,
) -> io::Result<()> {
    let mut bytes = vec![0; 4];
    postcard::to_extend(message, &mut bytes).map_err(io::Error::other)?;
    let length = u32::try_from(bytes.len() - 4).map_err(io::Error::other)?;
    bytes[..4].copy_from_slice(&length.to_le_bytes());
    stream.write_all(&bytes).await?;
    stream.flush().await
}

pub(crate) async fn receive<T: DeserializeOwned>(
    stream: &mut (impl AsyncRead + Unpin),
) -> io::Result<T> {
    decode(&receive_bytes(stream).await?)
}

pub(super) async fn receive_bytes(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let length = stream.read_u32_le().await? as usize;
    let mut bytes = Vec::with_capacity(length.min(4 << 20));
    if stream.take(length as u64).read_to_end(&mut bytes).await? < length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(bytes)
}

pub(crate) fn encode(message: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(message).expect("every message has a known length")
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    postcard::from_bytes(bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Connects to other nodes.
#[derive(Clone)]
pub(super) struct RaftDialer {
    pub(super) group: String,
    pub(super) handshake: Arc<dyn PeerHandshake>,
    pub(super) settings: Vec<Setting>,
    pub(super) history: Arc<PeerHistory>,
    pub(super) timing: Arc<Timing>,
    /// A random ID, which distinguishes this process from one with a copy of its directory.
    pub(super) process: u64,
}

impl RaftDialer {
    pub(super) fn introduction(&self, pipes_of: Option<u64>) -> Introduction {
        Introduction {
            greeting: self.history.greeting(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            pipes_of,
        }
    }

    pub(super) async fn describe(&self, address: &str) -> io::Result<Description> {
        Ok(self.connect(address, DialPurpose::Describe).await?.1)
    }

    /// The error names the address.
    pub(super) async fn connect(
        &self,
        address: &str,
        purpose: DialPurpose,
    ) -> io::Result<(Box<dyn PeerStream>, Description)> {
        let (stream, peer, _) = self.connect_in_time(address, purpose, None).await?;
        Ok((stream, peer))
    }

    /// Also returns the node's version.
    pub(super) async fn connect_pipes(
        &self,
        address: &str,
        node: u64,
    ) -> io::Result<(Box<dyn PeerStream>, String)> {
        let connected = self.connect_in_time(address, DialPurpose::Raft(node), Some(self.process));
        connected
            .await
            .map(|(stream, _, version)| (stream, version))
    }

    async fn connect_in_time(
        &self,
        address: &str,
        purpose: DialPurpose,
        pipes_of: Option<u64>,
    ) -> io::Result<(Box<dyn PeerStream>, Description, String)> {
        let connect = async {
            let mut stream = self.open(address).await?;
            let hello = Hello {
                group: self.group.clone(),
                purpose,
                founder: self.history.founder(),
                settings: self.settings.clone(),
            };
            send(&mut stream, &(hello, self.introduction(pipes_of))).await?;
            let (answer, introduction): (Result<Description, String>, Introduction) =
                receive(&mut stream)
                    .await
                    .map_err(|error| self.handshake.explain(error))?;
            let peer = answer.map_err(io::Error::other)?;
            self.history
                .on_greeting(peer.founder, introduction.greeting)
                .await?;
            Ok::<_, io::Error>((stream, peer, introduction.version))
        };
        let connected = within(Instant::now(), || self.timing.connect(), Box::pin(connect)).await;
        let connected = connected.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()));
        connected.map_err(|error| io::Error::new(error.kind(), format!("{address}: {error}")))
    }

    async fn open(&self, address: &str) -> io::Result<Box<dyn PeerStream>> {
        let addresses = resolve(address).await?;
        let start = Instant::now();
        let mut stream = TcpStream::connect(&addresses[..]).await?;
        self.timing.note_handshake(start.elapsed());
        stream.set_nodelay(true)?;
        let keepalive = TcpKeepalive::new()
            .with_time(Duration::from_secs(10))
            .with_interval(Duration::from_secs(2));
        SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
        stream.write_all(&PREAMBLE).await?;
        let stream = self.handshake.connect(address, stream);
        stream.await.map_err(|error| self.handshake.explain(error))
    }
}

/// The addresses of a node. While DNS is down or slow, a name keeps its last ones.
pub(super) async fn resolve(address: &str) -> io::Result<Vec<std::net::SocketAddr>> {
    /// How long a name that has addresses waits for newer ones.
    const PATIENCE: Duration = Duration::from_millis(200);
    let Ok((host, Some(port))) = crate::address::split(address) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    crate::address::lookup::resolve(host, port, PATIENCE).await
}
