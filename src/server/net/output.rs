//! The replies of one connection, from their commands until they are sent.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Instant;

use tokio::io::AsyncWrite;

use crate::server::budget::trim;
use crate::server::keyspace::{Ticket, Tickets};
use crate::server::node::Node;
use crate::server::resp::Replies;

/// A client may leave `MAX_BACKLOG` bytes unread, or `SMALL_BACKLOG` while the budget is tight.
const MAX_BACKLOG: usize = 64 << 20;
const SMALL_BACKLOG: usize = 16 << 10;
/// A stream that can't be flushed has a buffer of its own. That of TLS takes up to this much.
const STREAM_BUFFER: usize = 64 << 10;

/// The replies from `at` on wait for a commit.
struct Hold {
    at: usize,
    ticket: Ticket,
    /// When the first of its commands ran, and how many there are.
    since: Instant,
    commands: u64,
}

pub(super) struct Output<'n> {
    node: &'n Node,
    pub(super) replies: Replies,
    sent: usize,
    is_flushed: bool,
    holds: VecDeque<Hold>,
    /// Whether the budget was tight at the last check. A copy, because `is_full` must not turn
    /// false by the work of another thread, which would not wake this task.
    pub(super) is_tight: bool,
    /// The capacity of the replies at the last [`has_grown`](Self::has_grown).
    capacity: usize,
}

impl<'n> Output<'n> {
    pub(super) fn new(node: &'n Node) -> Self {
        Self {
            node,
            replies: Replies::default(),
            sent: 0,
            is_flushed: true,
            holds: VecDeque::new(),
            is_tight: false,
            capacity: 0,
        }
    }

    pub(super) fn end(&self) -> usize {
        self.replies.bytes.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.sent == self.end() && self.is_flushed
    }

    pub(super) fn is_held(&self) -> bool {
        !self.holds.is_empty()
    }

    /// Whether the client has to read before it gets more replies.
    pub(super) fn is_full(&self) -> bool {
        let unsent = self.end() - self.sent;
        unsent > MAX_BACKLOG || self.is_tight && unsent > SMALL_BACKLOG
    }

    pub(super) fn memory(&self) -> usize {
        let stream = if self.is_flushed { 0 } else { STREAM_BUFFER };
        self.replies.bytes.capacity() + self.holds.capacity() * size_of::<Hold>() + stream
    }

    /// Whether the replies take so much more memory since the last call that the budget has to be
    /// charged at once.
    pub(super) fn has_grown(&mut self) -> bool {
        let bytes = &mut self.replies.bytes;
        let has_grown = bytes.capacity() > self.capacity.max(SMALL_BACKLOG);
        if has_grown {
            trim(bytes);
        }
        self.capacity = bytes.capacity();
        has_grown
    }

    /// Holds back the reply that begins at `at`, and all later ones. False if there is no ticket.
    pub(super) fn hold(&mut self, at: usize, tickets: Tickets, since: Instant) -> bool {
        let is_held = !tickets.is_empty();
        self.add_holds(at, tickets, since, 1);
        is_held
    }

    /// As [`hold`](Self::hold) for a message, which answers no command.
    pub(super) fn hold_message(&mut self, at: usize, tickets: Tickets) {
        self.add_holds(at, tickets, Instant::now(), 0);
    }

    fn add_holds(&mut self, at: usize, tickets: Tickets, since: Instant, mut commands: u64) {
        for ticket in tickets {
            let commands = std::mem::take(&mut commands);
            match self.holds.back_mut() {
                Some(last) if last.ticket.is_same(&ticket) => last.commands += commands,
                _ => self.holds.push_back(Hold {
                    at,
                    ticket,
                    since,
                    commands,
                }),
            }
        }
    }

    /// Releases the replies whose batches have committed. False if the outcome of the next one is
    /// unknown: it and all later ones are dropped, and the connection has to close.
    pub(super) fn poll_commits(&mut self, context: &Context<'_>) -> bool {
        while let Some(hold) = self.holds.front_mut() {
            match hold.ticket.poll(context) {
                Poll::Pending => break,
                Poll::Ready(true) => {
                    self.node
                        .stats
                        .request_time
                        .record(hold.since.elapsed(), hold.commands);
                    self.holds.pop_front();
                }
                Poll::Ready(false) => {
                    self.replies.bytes.truncate(hold.at);
                    self.holds.clear();
                    return false;
                }
            }
        }
        true
    }

    /// Sends the replies that are not held back. True if it has made progress.
    pub(super) fn poll_send(
        &mut self,
        stream: &mut (impl AsyncWrite + Unpin),
        context: &mut Context<'_>,
    ) -> io::Result<bool> {
        let (end, before) = (
            self.holds.front().map_or(self.end(), |hold| hold.at),
            self.sent,
        );
        while self.sent < end {
            match Pin::new(&mut *stream).poll_write(context, &self.replies.bytes[self.sent..end])? {
                Poll::Ready(0) => return Err(io::ErrorKind::WriteZero.into()),
                Poll::Ready(count) => (self.sent, self.is_flushed) = (self.sent + count, false),
                Poll::Pending => break,
            }
        }
        if !self.is_flushed {
            self.is_flushed = Pin::new(stream).poll_flush(context)?.is_ready();
        }
        let has_sent = self.sent > before;
        if self.sent == self.end() && self.holds.is_empty() {
            // An idle client holds no buffer.
            (self.replies.bytes, self.sent, self.capacity) = (vec![], 0, 0);
            self.holds.shrink_to(4);
        } else if self.sent > SMALL_BACKLOG && 2 * self.sent > self.end() {
            self.replies.bytes.drain(..self.sent);
            self.holds.iter_mut().for_each(|hold| hold.at -= self.sent);
            trim(&mut self.replies.bytes);
            (self.sent, self.capacity) = (0, self.replies.bytes.capacity());
        }
        Ok(has_sent)
    }
}
