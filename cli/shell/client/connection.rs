//! A connection to one node.

use std::io;
use std::time::Duration;

use redis_protocol::resp2::decode::decode;
use redis_protocol::resp2::encode::encode;
use redis_protocol::resp2::types::{OwnedFrame as Frame, Resp2Frame};
use socket2::{SockRef, TcpKeepalive};
use tenure::address::{lookup, without_zone};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

use super::failure::Failure;
use super::options::{Endpoint, Options};
use super::tls;

/// Keeps the connection of a long wait open through a NAT, and detects that the server's machine
/// has restarted.
const KEEPALIVE: Duration = Duration::from_secs(15);
/// How long a name that has addresses waits for newer ones.
const LOOKUP_PATIENCE: Duration = Duration::from_millis(200);
const MIN_READ: usize = 16 * 1024;

trait Stream: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Stream for T {}

/// The settings that the connections to all nodes share.
pub(super) struct Connector {
    tls: Option<TlsConnector>,
    credentials: Option<(String, String)>,
    database: u32,
}

impl Connector {
    pub(super) fn new(options: &Options) -> io::Result<Self> {
        let tls = || tls::connector(options.ca_file.as_deref());
        Ok(Self {
            tls: options.uses_tls().then(tls).transpose()?,
            credentials: options.credentials()?,
            database: options.db,
        })
    }

    pub(super) async fn open(&self, endpoint: &Endpoint) -> io::Result<Connection> {
        let stream: Box<dyn Stream> = match endpoint {
            Endpoint::Tcp(host, port) => {
                let addresses = lookup::resolve(host, *port, LOOKUP_PATIENCE).await?;
                let stream = TcpStream::connect(&*addresses).await?;
                stream.set_nodelay(true)?;
                let keepalive = TcpKeepalive::new().with_time(KEEPALIVE);
                SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
                match &self.tls {
                    Some(tls) => {
                        let name = without_zone(host).to_owned();
                        let name = ServerName::try_from(name).map_err(io::Error::other)?;
                        Box::new(tls.connect(name, stream).await?)
                    }
                    None => Box::new(stream),
                }
            }
            #[cfg(unix)]
            Endpoint::Unix(path) => Box::new(tokio::net::UnixStream::connect(path).await?),
        };
        Ok(Connection { stream })
    }

    /// Authenticates, and selects the database.
    pub(super) async fn log_in(&self, connection: &mut Connection) -> Result<(), Failure> {
        if let Some((user, password)) = &self.credentials {
            let request = [b"AUTH", user.as_bytes(), password.as_bytes()];
            connection.call_checked(&request).await?;
        }
        if self.database != 0 {
            let number = self.database.to_string();
            let request = [b"SELECT", number.as_bytes()];
            connection.call_checked(&request).await?;
        }
        Ok(())
    }
}

pub(super) struct Connection {
    stream: Box<dyn Stream>,
}

impl Connection {
    /// Sends a request, and reads its reply. After an error or a cancellation, the connection must
    /// be dropped.
    pub(super) async fn call(&mut self, request: &[&[u8]]) -> io::Result<Frame> {
        let words = request.iter().map(|word| Frame::BulkString(word.to_vec()));
        let request = Frame::Array(words.collect());
        let mut bytes = vec![0; request.encode_len(false)];
        encode(&mut bytes, &request, false).map_err(io::Error::other)?;
        self.stream.write_all(&bytes).await?;
        self.stream.flush().await?;

        bytes.clear();
        loop {
            // Each try parses from the start, so a long reply is read in growing pieces.
            bytes.reserve(bytes.len().max(MIN_READ));
            if self.stream.read_buf(&mut bytes).await? == 0 {
                return Err(io::Error::other("the server has closed the connection"));
            }
            let decoded = decode(&bytes).map_err(|_| {
                io::Error::other("the reply is not in the protocol of Redis: does it need --tls?")
            })?;
            if let Some((reply, _)) = decoded {
                return Ok(reply);
            }
        }
    }

    async fn call_checked(&mut self, request: &[&[u8]]) -> Result<(), Failure> {
        match self.call(request).await? {
            Frame::Error(error) => Err(Failure::reply(&error)),
            _ => Ok(()),
        }
    }
}
