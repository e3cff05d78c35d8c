//! One connection to a listener: its handshake, and its life.

use std::io;
use std::sync::Arc;

use super::address;
use super::connection::{Connection, Reader, SILENCE};
use super::control::{self, Control, News, Refusal, Welcome};
use super::error::NetworkError;
use super::queue::{self, LONGEST_FRAME};
use super::security::Security;

/// A connection whose listener has let this node in.
pub(super) struct Link {
    connection: Connection,
    pub(super) welcome: Welcome,
    pub(super) news: Arc<News>,
}

/// What comes over a link.
pub(super) enum Incoming<'f> {
    Answer(&'f [u8]),
    News(News),
}

impl Link {
    /// Connects, and shakes hands. `attempt` counts the tries for that address.
    pub(super) async fn open(
        security: &Security,
        address: &str,
        label: &str,
        attempt: u32,
    ) -> Result<Self, NetworkError> {
        let opened = tokio::time::timeout(SILENCE, shake_hands(security, address, label, attempt));
        let timed_out = |_| Err(io::ErrorKind::TimedOut.into());
        let address = address.to_owned();
        match opened.await.unwrap_or_else(timed_out) {
            Ok(Ok(link)) if link.news.is_closing => Err(closing(&address)),
            Ok(Ok(link)) => Ok(link),
            Ok(Err(Refusal::Full)) => Err(NetworkError::Full { address }),
            Ok(Err(Refusal::Protocol)) => Err(NetworkError::Protocol { address }),
            Err(cause) if cause.kind() == io::ErrorKind::InvalidData => {
                let cause = Arc::new(cause);
                Err(NetworkError::Refused { address, cause })
            }
            Err(cause) => Err(NetworkError::unreachable(&address, cause)),
        }
    }

    /// Sends the queue's messages, and passes on what comes, until the connection ends. Once the
    /// queue has no senders, the listener still answers the calls that it has.
    pub(super) async fn run(
        self,
        queue: queue::Receiver,
        take: impl Fn(Incoming<'_>),
    ) -> io::Result<()> {
        let Connection { reader, writer } = self.connection;
        let mut reading = std::pin::pin!(read_all(reader, take));
        tokio::select! {
            read = &mut reading => read,
            written = writer.run(queue, None) => {
                written?;
                reading.await
            }
        }
    }
}

pub(super) fn closing(address: &str) -> NetworkError {
    let address = address.to_owned();
    NetworkError::Closed { address }
}

async fn shake_hands(
    security: &Security,
    address: &str,
    label: &str,
    attempt: u32,
) -> io::Result<Result<Link, Refusal>> {
    let (host, port) = address::split(address).ok_or(io::ErrorKind::InvalidInput)?;
    let socket = address::connect(host, port, attempt).await?;
    let stream = security.connect(host, socket).await?;
    let mut connection = Connection::new(stream, LONGEST_FRAME);
    connection.writer.send(control::hello(label)).await?;
    let welcome = match control::read(&connection.reader.expect().await?) {
        Some(Control::Welcome(welcome)) => welcome,
        Some(Control::Refusal(refusal)) => return Ok(Err(refusal)),
        _ => return Ok(Err(Refusal::Protocol)),
    };
    let Some(Control::News(news)) = control::read(&connection.reader.expect().await?) else {
        return Ok(Err(Refusal::Protocol));
    };
    Ok(Ok(Link {
        connection,
        welcome,
        news: Arc::new(news),
    }))
}

async fn read_all(mut reader: Reader, take: impl Fn(Incoming<'_>)) -> io::Result<()> {
    while let Some(frame) = reader.next().await? {
        if !control::is_control(&frame) {
            take(Incoming::Answer(&frame));
        } else if let Some(Control::News(news)) = control::read(&frame) {
            take(Incoming::News(news));
        }
    }
    Ok(())
}
