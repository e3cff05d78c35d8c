//! One connection to a listener, from its handshake to its end.
//!
//! The node serves it by a [`transport::InboundConnection`], which is dropped as soon as the peer
//! has closed its side or has gone. That withdraws the peer's waits.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::admission::{ConnectionLimits, HandshakeSlot};
use super::connection::{FrameSender, FramedConnection, in_time};
use super::control::{self, ControlFrame, HelloRefusal, LONGEST_HELLO};
use super::events::{ConnectionRefusal, NetworkEvents};
use super::monitor::Audience;
use super::queue::{Dropped, QueueBudget};
use super::security::Security;
use crate::node::{Node, transport};

/// After a full queue has dropped the news.
const NEWS_PAUSE: Duration = Duration::from_millis(100);
/// How long the answers have at the end of a connection. A wait for a lock may take longer.
pub(super) const DRAIN: Duration = Duration::from_secs(2);

/// What the connections of a listener share.
pub(super) struct InboundContext {
    pub(super) node: Node,
    pub(super) security: Security,
    pub(super) admission: Arc<ConnectionLimits>,
    pub(super) budget: QueueBudget,
    pub(super) events: Arc<NetworkEvents>,
    pub(super) audience: Arc<Audience>,
    /// Set before the first connection is accepted.
    pub(super) welcome: OnceLock<Bytes>,
    #[cfg(feature = "group")]
    pub(super) guests: OnceLock<super::guests::Guests>,
    /// Each connection that was let in has a receiver.
    pub(super) news: watch::Sender<Bytes>,
}

impl InboundContext {
    pub(super) async fn serve(
        &self,
        socket: TcpStream,
        from: SocketAddr,
        handshake: HandshakeSlot,
    ) {
        #[cfg(feature = "group")]
        if let Some(guests) = self.guests.get() {
            let displaced = handshake.displaced.clone();
            match displaced
                .run_until_cancelled(super::guests::first_byte(&socket))
                .await
            {
                Some(Ok(Some(first))) => {
                    let serving = guests(first, socket, Box::new(handshake));
                    return displaced
                        .run_until_cancelled(serving)
                        .await
                        .unwrap_or_default();
                }
                Some(Err(error)) if error.kind() == io::ErrorKind::TimedOut => {
                    return self.events.refused(from, ConnectionRefusal::Slow);
                }
                // The greeting meets the same.
                Some(Ok(None) | Err(_)) | None => {}
            }
        }
        let greeting = in_time(self.greet(socket));
        let greeted = handshake.displaced.run_until_cancelled(greeting).await;
        drop(handshake);
        let refused = match greeted {
            Some(Ok((connection, label))) => self.run(connection, from, &label).await,
            Some(Err(error)) => reason(&error, ConnectionRefusal::Stranger),
            None => Some(ConnectionRefusal::Slow),
        };
        if let Some(refused) = refused {
            self.events.refused(from, refused);
        }
    }

    /// Checks the peer, and returns its label.
    async fn greet(&self, socket: TcpStream) -> io::Result<(FramedConnection, String)> {
        let mut connection =
            FramedConnection::new(self.security.accept(socket).await?, LONGEST_HELLO);
        let hello = match connection.expect().await {
            Err(error) if error.kind() != io::ErrorKind::InvalidData => return Err(error),
            frame => frame.ok().and_then(|frame| control::read(&frame)),
        };
        if let Some(ControlFrame::Hello { label }) = hello {
            return Ok((connection, label));
        }
        // A peer that expects TLS can tell this from a node that is down.
        let refusal = control::refusal(HelloRefusal::Protocol);
        _ = connection.send(&refusal).await;
        Err(io::ErrorKind::InvalidData.into())
    }

    /// Serves a peer that has passed the check. Returns why this side has ended the connection.
    async fn run(
        &self,
        mut connection: FramedConnection,
        from: SocketAddr,
        label: &str,
    ) -> Option<ConnectionRefusal> {
        let Some(_place) = self.admission.admit() else {
            let refusal = control::refusal(HelloRefusal::Full);
            _ = in_time(connection.send(&refusal)).await;
            return Some(ConnectionRefusal::Full);
        };
        self.events.accepted(from, label);
        scopeguard::defer! { self.events.closed(); }
        let ended = self.exchange(connection).await;
        reason(&ended.err()?, ConnectionRefusal::Oversized)
    }

    async fn exchange(&self, mut connection: FramedConnection) -> io::Result<()> {
        let mut news = self.news.subscribe();
        let welcome = self.welcome.get().ok_or(io::ErrorKind::NotConnected)?;
        let first_news = news.borrow_and_update().clone();
        for frame in [welcome, &first_news] {
            in_time(connection.send(frame)).await?;
        }
        let outlet = Arc::new(connection.open(&self.budget));
        let (answers, events) = (Arc::clone(&outlet), Arc::clone(&self.events));
        let mut served = transport::InboundConnection::new(&self.node, move |answer| {
            match answers.send(&answer) {
                // Its caller has gone.
                Ok(()) | Err(Dropped::NotConnected) => {}
                Err(reason) => events.dropped(reason),
            }
        });
        let heartbeats = Arc::downgrade(&outlet);
        let reading = connection.read_all(|frames| {
            // A monitor sends nothing else.
            if control::is_control(&frames[0])
                && let Some(ControlFrame::Monitoring { origin }) = control::read(&frames[0])
            {
                return self.audience.note(origin, &heartbeats);
            }
            // The connection stays: a later version may send messages that this one does not know.
            if served.receive(frames.iter().map(AsRef::as_ref)).is_err() {
                self.events.bad_message();
            }
        });
        tokio::select! {
            biased;
            read = reading => read?,
            () = send_news(outlet, &mut news) => {}
        }
        drop(served);
        timeout(DRAIN, connection.finish()).await.unwrap_or(Ok(()))
    }
}

/// Sends the latest news after each change, for as long as the listener lives.
async fn send_news(outlet: Arc<FrameSender>, news: &mut watch::Receiver<Bytes>) {
    while news.changed().await.is_ok() {
        let frame = news.borrow_and_update().clone();
        if outlet.send(&frame).is_err() {
            sleep(NEWS_PAUSE).await;
            news.mark_changed();
        }
    }
}

/// `None` if the peer has just gone, as a probe of the port does.
fn reason(error: &io::Error, for_bad_data: ConnectionRefusal) -> Option<ConnectionRefusal> {
    match error.kind() {
        io::ErrorKind::TimedOut => Some(ConnectionRefusal::Slow),
        io::ErrorKind::InvalidData => Some(for_bad_data),
        _ => None,
    }
}
