//! One connection to a listener, from its handshake to its end.
//!
//! The reader and each call that waits for its answer own a sender of the connection's queue. So
//! when the peer has closed its side, the writer ends after the last answer.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;

use super::admission::{Admission, Handshake};
use super::connection::{Connection, Reader, in_time};
use super::control::{self, Control, LONGEST_HELLO, Refusal};
use super::events::{Events, Refused};
use super::queue::{self, Budget, Dropped};
use super::security::Security;
use crate::node::Node;

/// How long the answers have at the end of a connection. A wait for a lock may take longer.
pub(super) const DRAIN: Duration = Duration::from_secs(2);

/// What the connections of a listener share.
pub(super) struct Service {
    pub(super) node: Node,
    pub(super) security: Security,
    pub(super) admission: Arc<Admission>,
    pub(super) budget: Budget,
    pub(super) events: Arc<Events>,
    /// Set before the first connection is accepted.
    pub(super) welcome: OnceLock<Bytes>,
    /// Each connection that was let in has a receiver.
    pub(super) news: watch::Sender<Bytes>,
}

impl Service {
    pub(super) async fn serve(&self, socket: TcpStream, from: SocketAddr, handshake: Handshake) {
        let greeting = in_time(self.greet(socket));
        let greeted = handshake.displaced.run_until_cancelled(greeting).await;
        drop(handshake);
        let refused = match greeted {
            Some(Ok((connection, label))) => self.run(connection, from, &label).await,
            Some(Err(error)) => reason(&error, Refused::Stranger),
            None => Some(Refused::Slow),
        };
        if let Some(refused) = refused {
            self.events.refused(from, refused);
        }
    }

    /// Checks the peer, and returns its label.
    async fn greet(&self, socket: TcpStream) -> io::Result<(Connection, String)> {
        let mut connection = Connection::new(self.security.accept(socket).await?, LONGEST_HELLO);
        let hello = match connection.reader.expect().await {
            Err(error) if error.kind() != io::ErrorKind::InvalidData => return Err(error),
            frame => frame.ok().and_then(|frame| control::read(&frame)),
        };
        if let Some(Control::Hello { label }) = hello {
            return Ok((connection, label));
        }
        // A peer that expects TLS can tell this from a node that is down.
        let refusal = control::refusal(Refusal::Protocol);
        _ = connection.writer.send(refusal).await;
        Err(io::ErrorKind::InvalidData.into())
    }

    /// Serves a peer that has passed the check. Returns why this side has ended the connection.
    async fn run(
        &self,
        mut connection: Connection,
        from: SocketAddr,
        label: &str,
    ) -> Option<Refused> {
        let Some(_place) = self.admission.admit() else {
            let refusal = control::refusal(Refusal::Full);
            _ = connection.writer.send(refusal).await;
            return Some(Refused::Full);
        };
        self.events.accepted(from, label);
        scopeguard::defer! { self.events.closed(); }
        let ended = self.exchange(connection).await;
        reason(&ended.err()?, Refused::Oversized)
    }

    async fn exchange(&self, connection: Connection) -> io::Result<()> {
        let Connection {
            mut reader,
            mut writer,
        } = connection;
        let mut news = self.news.subscribe();
        news.mark_changed();
        reader.allow_long_frames();
        let welcome = self.welcome.get().ok_or(io::ErrorKind::NotConnected)?;
        writer.send(welcome.clone()).await?;
        let (answers, queue) = self.budget.queue();
        let mut writing = std::pin::pin!(writer.run(queue, Some(news)));
        tokio::select! {
            written = &mut writing => written,
            read = self.read_all(reader, answers) => {
                read?;
                timeout(DRAIN, writing).await.unwrap_or(Ok(()))
            }
        }
    }

    async fn read_all(&self, mut reader: Reader, answers: queue::Sender) -> io::Result<()> {
        while let Some(frame) = reader.next().await? {
            let (answers, events) = (answers.clone(), Arc::clone(&self.events));
            let reply = move |answer| match answers.push(answer) {
                // Its caller has gone.
                Ok(()) | Err(Dropped::NotConnected) => {}
                Err(reason) => events.dropped(reason),
            };
            // The connection stays: a later version may send messages that this one does not know.
            if self.node.receive_with(&frame, reply).is_err() {
                self.events.bad_message();
            }
        }
        Ok(())
    }
}

/// `None` if the peer has just gone, as a probe of the port does.
fn reason(error: &io::Error, for_bad_data: Refused) -> Option<Refused> {
    match error.kind() {
        io::ErrorKind::TimedOut => Some(Refused::Slow),
        io::ErrorKind::InvalidData => Some(for_bad_data),
        _ => None,
    }
}
