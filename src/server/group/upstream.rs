//! The bytes of one client's tunnel with a leader: its requests, and the frames that answer them.

use std::collections::VecDeque;
use std::fmt::Write;
use std::io;
use std::time::Instant;

use bytes::BytesMut;
use tokio::io::{AsyncWrite, AsyncWriteExt};

use super::outcomes::Tunnel;
use crate::server::frames::{ReplyFrame, frame_size};

/// A line with this word and a number of milliseconds says how long the next command has waited
/// already. It has no reply.
pub(crate) const WAITED: &str = "WAITED";
/// A line with this word comes before each request. It has the number of frames that have
/// arrived, and then 1 or 0 for `is_operator` and `needs_operator`.
pub(crate) const NEXT: &str = "NEXT";

/// How a request relates to the client's watches, which the leader has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WatchUse {
    Unrelated,
    /// The first `WATCH` of a transaction.
    Begins,
    /// An `EXEC` after that. In another tunnel, it fails as if a key had changed.
    Needed,
}

/// Commands that run together or not at all. The client gets the reply to the last one.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct ForwardedRequest {
    pub(crate) bytes: Vec<u8>,
    pub(crate) commands: usize,
    pub(crate) db: u32,
    pub(crate) is_resp3: bool,
    pub(crate) is_operator: bool,
    pub(crate) needs_operator: bool,
    pub(crate) watching: WatchUse,
    /// For a command that may wait for another client: when the wait began.
    pub(crate) waits_since: Option<Instant>,
    /// False for a change of the members or the leader, whose effects are in no batch.
    pub(crate) has_receipt: bool,
    /// The request has no receipt, and its answer was lost. So it is not sent again.
    pub(crate) is_in_doubt: bool,
}

pub(super) struct Upstream<'s> {
    tunnel: &'s Tunnel,
    pub(super) input: BytesMut,
    pub(super) output: BytesMut,
    /// For each request that was sent, the number of frames that are still to come.
    frames: VecDeque<usize>,
    received: u64,
    db: u32,
    is_resp3: bool,
    pub(super) has_watches: bool,
}

impl<'s> Upstream<'s> {
    pub(super) fn new(tunnel: &'s Tunnel) -> Self {
        Self {
            tunnel,
            input: BytesMut::new(),
            output: BytesMut::new(),
            frames: VecDeque::new(),
            received: 0,
            db: 0,
            is_resp3: false,
            has_watches: false,
        }
    }

    pub(super) fn unanswered(&self) -> usize {
        self.frames.len()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.frames.is_empty()
    }

    /// Prepares the next read. Returns the bytes of the buffers.
    pub(super) fn prepare_read(&mut self) -> usize {
        if self.is_idle() && self.input.is_empty() && self.output.is_empty() {
            // An idle client keeps nothing of a large request or reply.
            (self.input, self.output) = Default::default();
        }
        // The budget counts all of a large frame before its bytes arrive.
        let missing = frame_size(&self.input).map(|size| size - self.input.len());
        self.input.reserve(missing.unwrap_or(256));
        self.input.capacity() + self.output.capacity()
    }

    pub(super) fn send(&mut self, request: &ForwardedRequest) {
        let output = &mut self.output;
        let mut frames = request.commands;
        if self.frames.is_empty() {
            self.tunnel.begin_anew();
        }
        let _ = write!(
            output,
            "{NEXT} {} {} {}\r\n",
            self.received,
            u8::from(request.is_operator),
            u8::from(request.needs_operator)
        );
        if std::mem::replace(&mut self.db, request.db) != request.db {
            let _ = write!(output, "SELECT {}\r\n", request.db);
            frames += 1;
        }
        if std::mem::replace(&mut self.is_resp3, request.is_resp3) != request.is_resp3 {
            let _ = write!(output, "HELLO {}\r\n", 2 + u8::from(request.is_resp3));
            frames += 1;
        }
        if let Some(since) = request.waits_since {
            let _ = write!(output, "{WAITED} {}\r\n", since.elapsed().as_millis());
        }
        self.has_watches |= request.watching == WatchUse::Begins;
        output.extend_from_slice(&request.bytes);
        self.frames.push_back(frames);
    }

    /// Passes on the answers that are complete. False after an empty frame.
    pub(super) fn take_answers(&mut self, mut answer: impl FnMut(ReplyFrame)) -> bool {
        while let Some(frame) = ReplyFrame::take(&mut self.input) {
            self.received += 1;
            match self.frames.front_mut() {
                Some(frames @ 2..) if !frame.reply.is_empty() => *frames -= 1,
                Some(_) if !frame.reply.is_empty() => {
                    self.frames.pop_front();
                    // A transaction may have changed the database or the protocol. No request is
                    // pipelined behind one.
                    if self.frames.is_empty() {
                        self.db = frame.db;
                        self.is_resp3 = frame.is_resp3;
                    }
                    answer(frame);
                }
                _ => return false,
            }
        }
        self.tunnel.note_received(self.received);
        true
    }

    /// Passes on the answers that the log has, once the tunnel is settled. Returns the number of
    /// requests that are left, or `None` if an answer is lost.
    pub(super) fn recover(mut self, mut answer: impl FnMut(ReplyFrame)) -> Option<usize> {
        for (numbers, mut frames) in self.tunnel.receipts()? {
            for _ in 0..self.received.checked_sub(numbers.start)? {
                ReplyFrame::take(&mut frames);
            }
            self.input = frames;
            self.take_answers(&mut answer).then_some(())?;
        }
        Some(self.unanswered())
    }
}

/// Cancel safe. After an error, the rest is dropped.
pub(super) async fn flush(
    writer: &mut (impl AsyncWrite + Unpin),
    output: &mut BytesMut,
) -> io::Result<()> {
    writer
        .write_all_buf(output)
        .await
        .inspect_err(|_| output.clear())?;
    writer.flush().await
}
