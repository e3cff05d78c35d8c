//! The replies of one connection, from their commands until they are sent.
//!
//! On a group's leader, a reply that waits for its batch is *provisional*: its command is kept with
//! it. If the batch is lost, the command goes to the next leader, whose reply takes the place of
//! this one. The replies between them, which depend on no lock, stay as they are.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Instant;

use tokio::io::AsyncWrite;

use crate::server::budget::trim;
use crate::server::command::{Forward, Repetition};
use crate::server::keyspace::{CommitTicket, Fate, Tickets};
use crate::server::node::ServerNode;
use crate::server::resp::Replies;

/// A client may leave `MAX_BACKLOG` bytes unread, or `SMALL_BACKLOG` while the budget is tight.
const MAX_BACKLOG: usize = 64 << 20;
const SMALL_BACKLOG: usize = 16 << 10;
/// The memory of the commands that are kept for a repetition.
const MAX_KEPT: usize = 1 << 20;
/// A stream that can't be flushed has a buffer of its own. That of TLS takes up to this much.
const STREAM_BUFFER: usize = 64 << 10;

/// The replies from `at` on wait for a commit.
struct HeldReplies {
    at: usize,
    ticket: CommitTicket,
    /// When the first of its commands ran, and how many there are.
    since: Instant,
    commands: u64,
}

struct Provisional {
    reply: Range<usize>,
    repetition: Repetition,
}

/// A command whose batch was lost.
pub(super) struct LostCommand {
    pub(super) forward: Forward,
    /// The replies and messages between its reply and that of the next such command.
    pub(super) sequel: Vec<u8>,
}

/// Why held replies were dropped.
pub(super) enum ReplyLoss {
    /// These commands have had no effect.
    Commands(Vec<LostCommand>),
    /// The connection has to close.
    Replies,
}

pub(super) struct ReplyQueue<'n> {
    node: &'n ServerNode,
    pub(super) replies: Replies,
    sent: usize,
    is_flushed: bool,
    holds: VecDeque<HeldReplies>,
    provisional: VecDeque<Provisional>,
    /// The bytes of their commands.
    kept: usize,
    /// Whether the budget was tight at the last check. A copy, because `is_full` must not turn
    /// false by the work of another thread, which would not wake this task.
    pub(super) is_tight: bool,
    /// The capacity of the replies at the last [`has_grown`](Self::has_grown).
    capacity: usize,
}

impl<'n> ReplyQueue<'n> {
    pub(super) fn new(node: &'n ServerNode) -> Self {
        Self {
            node,
            replies: Replies::default(),
            sent: 0,
            is_flushed: true,
            holds: VecDeque::new(),
            provisional: VecDeque::new(),
            kept: 0,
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
        let holds = self.holds.capacity() * size_of::<HeldReplies>();
        let provisional = self.provisional.capacity() * size_of::<Provisional>() + self.kept;
        self.replies.bytes.capacity() + holds + provisional + stream
    }

    pub(super) fn is_provisional(&self) -> bool {
        !self.provisional.is_empty()
    }

    /// Whether the next command should wait, since so many are kept.
    pub(super) fn keeps_much(&self) -> bool {
        let limit = if self.is_tight {
            SMALL_BACKLOG
        } else {
            MAX_KEPT
        };
        self.kept + self.provisional.len() * size_of::<Provisional>() > limit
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
    pub(super) fn hold(
        &mut self,
        at: usize,
        tickets: Tickets,
        since: Instant,
        repetition: Option<Repetition>,
    ) -> bool {
        let is_held = !tickets.is_empty();
        self.add_holds(at, tickets, since, 1);
        if let Some(repetition) = repetition.filter(|_| is_held) {
            if self.provisional.is_empty() {
                // Most clients have one command at a time.
                self.provisional.reserve_exact(1);
            }
            self.kept += repetition.memory();
            let reply = at..self.end();
            self.provisional
                .push_back(Provisional { reply, repetition });
        }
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
                _ => self.holds.push_back(HeldReplies {
                    at,
                    ticket,
                    since,
                    commands,
                }),
            }
        }
    }

    /// Releases the replies whose batches have committed. If the next one never will be, it drops
    /// that one and all later ones. `can_retry` if their commands were kept.
    pub(super) fn poll_commits(
        &mut self,
        context: &Context<'_>,
        can_retry: bool,
    ) -> Result<(), ReplyLoss> {
        while let Some(hold) = self.holds.front_mut() {
            let at = hold.at;
            match hold.ticket.poll(context) {
                Poll::Pending => break,
                Poll::Ready(Fate::Committed) => {
                    let stats = &self.node.stats;
                    stats
                        .request_time
                        .record(hold.since.elapsed(), hold.commands);
                    self.holds.pop_front();
                    self.confirm_released();
                }
                Poll::Ready(fate) => {
                    return Err(self.drop_from(at, can_retry && fate == Fate::Lost));
                }
            }
        }
        Ok(())
    }

    /// The end of the replies that are not held back.
    fn released(&self) -> usize {
        self.holds.front().map_or(self.end(), |hold| hold.at)
    }

    fn confirm_released(&mut self) {
        let released = self.released();
        while let Some(first) = self
            .provisional
            .front()
            .filter(|first| first.reply.start < released)
        {
            self.kept -= first.repetition.memory();
            self.provisional.pop_front();
        }
    }

    #[cold]
    fn drop_from(&mut self, at: usize, is_retried: bool) -> ReplyLoss {
        let provisional = std::mem::take(&mut self.provisional);
        self.holds.clear();
        self.kept = 0;
        let sorted = is_retried.then(|| sort_out(&self.replies.bytes, at, provisional));
        self.replies.bytes.truncate(at);
        let Some((first, commands)) = sorted.flatten() else {
            return ReplyLoss::Replies;
        };
        self.replies.append(first);
        ReplyLoss::Commands(commands)
    }

    /// Sends the replies that are not held back. True if it has made progress.
    pub(super) fn poll_send(
        &mut self,
        stream: &mut (impl AsyncWrite + Unpin),
        context: &mut Context<'_>,
    ) -> io::Result<bool> {
        let end = self.released();
        let before = self.sent;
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
            self.replies.bytes = vec![];
            self.sent = 0;
            self.capacity = 0;
            self.holds.shrink_to(4);
            self.provisional.shrink_to(1);
        } else if self.sent > SMALL_BACKLOG && 2 * self.sent > self.end() {
            self.replies.bytes.drain(..self.sent);
            self.holds.iter_mut().for_each(|hold| hold.at -= self.sent);
            for Provisional { reply, .. } in &mut self.provisional {
                *reply = reply.start - self.sent..reply.end - self.sent;
            }
            trim(&mut self.replies.bytes);
            (self.sent, self.capacity) = (0, self.replies.bytes.capacity());
        }
        Ok(has_sent)
    }
}

/// Splits the replies from `at` on into those before the first lost command, and those commands.
/// `None` if one of them can't be retried.
fn sort_out(
    replies: &[u8],
    mut at: usize,
    provisional: VecDeque<Provisional>,
) -> Option<(Vec<u8>, Vec<LostCommand>)> {
    let mut first = vec![];
    let mut commands: Vec<LostCommand> = vec![];
    for Provisional { reply, repetition } in provisional {
        let standing = commands
            .last_mut()
            .map_or(&mut first, |last| &mut last.sequel);
        standing.extend_from_slice(&replies[at..reply.start]);
        at = reply.end;
        match repetition {
            Repetition::Forward(forward) => commands.push(LostCommand {
                forward,
                sequel: vec![],
            }),
            Repetition::Abort { is_resp3 } => {
                let mut nil = Replies {
                    bytes: vec![],
                    is_resp3,
                };
                nil.nil_array();
                standing.extend(nil.bytes);
            }
            Repetition::Close => return None,
        }
    }
    let standing = commands
        .last_mut()
        .map_or(&mut first, |last| &mut last.sequel);
    standing.extend_from_slice(&replies[at..]);
    Some((first, commands))
}
