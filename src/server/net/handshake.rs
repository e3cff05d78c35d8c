//! The TLS handshake of a client. TLS keeps up to 64 KiB of an unfinished message, so it counts
//! against the budget of clients.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::server::budget::MemoryAccount;
use crate::server::keyspace::{ClientInbox, random};
use crate::server::node::ServerNode;

pub(super) async fn handshake(
    tls: &TlsAcceptor,
    stream: TcpStream,
    node: &ServerNode,
    peer: SocketAddr,
) -> io::Result<TlsStream<CountedSocket>> {
    let inbox = Arc::<ClientInbox>::default();
    let mut account = MemoryAccount::new(
        Arc::clone(&node.budget),
        random(),
        Arc::<ClientInbox>::clone(&inbox),
    );
    let mut accept = tls.accept(CountedSocket { stream, read: 0 });
    poll_fn(|context| {
        inbox.register(context.waker());
        if let Poll::Ready(accepted) = Pin::new(&mut accept).poll(context) {
            return Poll::Ready(accepted);
        }
        account.set_parts(0, accept.get_ref().map_or(0, |counted| counted.read));
        let Some((limit, why)) = inbox.refusal.get() else {
            return Poll::Pending;
        };
        let refusals = &node.stats.refusals;
        refusals.add(*limit, format_args!("{why} (from {peer})"));
        Poll::Ready(Err(io::ErrorKind::OutOfMemory.into()))
    })
    .await
}

/// A socket, and the bytes that were read from it.
pub(super) struct CountedSocket {
    pub(super) stream: TcpStream,
    read: usize,
}

impl AsyncRead for CountedSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(context, buffer);
        self.read = self.read.saturating_add(buffer.filled().len() - before);
        polled
    }
}

impl AsyncWrite for CountedSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
