//! A connection to another node, with or without TLS.

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;

/// A connection after its handshake.
pub(crate) trait PeerStream: AsyncRead + AsyncWrite + Send + Sync + Unpin {
    #[cfg(any(feature = "group", feature = "server"))]
    fn socket(&mut self) -> &mut TcpStream;
}

impl PeerStream for TcpStream {
    #[cfg(any(feature = "group", feature = "server"))]
    fn socket(&mut self) -> &mut TcpStream {
        self
    }
}

impl PeerStream for TlsStream<TcpStream> {
    #[cfg(any(feature = "group", feature = "server"))]
    fn socket(&mut self) -> &mut TcpStream {
        self.get_mut().0
    }
}

/// Either side of a TLS connection.
pub(crate) fn boxed(stream: impl Into<TlsStream<TcpStream>>) -> Box<dyn PeerStream> {
    Box::new(stream.into())
}
