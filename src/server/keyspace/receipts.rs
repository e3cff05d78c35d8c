//! The leader's side of a tunnel: it logs the replies that have to outlive it.
//!
//! A command that changes anything commits together with a [`ReplyReceipt`]. That has its reply,
//! and those before it which the client's node may lack: a read can't be retried after a later
//! write. `group/outcomes.rs` has the protocol.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::server::frames::{FRAME_HEAD, frame_size, write_frame_head};
use crate::server::resp::Replies;
use crate::server::table::ReplyReceipt;

/// The bytes of replies in one receipt. If more are lost with a leader, their client is
/// disconnected.
const MAX_RECEIPT: usize = 128 << 10;

#[derive(Clone, Debug)]
pub(crate) struct Receipts {
    tunnel: u64,
    /// The one keyspace in which the tunnel's commands may run.
    writer: u64,
    /// Cleared before the tunnel is settled. It is read under the mutex of the shards, which
    /// settling takes afterwards.
    is_open: Arc<AtomicBool>,
    /// The frames from number `first` until `end`, which are neither logged nor known to have
    /// arrived.
    frames: Vec<u8>,
    first: u64,
    end: u64,
}

impl Receipts {
    pub(crate) fn new(tunnel: u64, writer: u64, is_open: Arc<AtomicBool>) -> Self {
        Self {
            tunnel,
            writer,
            is_open,
            frames: vec![],
            first: 0,
            end: 0,
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Relaxed)
    }

    pub(crate) fn may_run_in(&self, writer: u64) -> bool {
        self.is_open() && writer == self.writer
    }

    pub(crate) fn memory(&self) -> usize {
        self.frames.capacity()
    }

    /// Records the next reply.
    pub(crate) fn add(&mut self, frame: &[u8]) {
        self.end += 1;
        if self.frames.len() + frame.len() > MAX_RECEIPT {
            self.forget_all();
        } else {
            self.frames.extend_from_slice(frame);
        }
    }

    /// A copy with one more reply, for a command whose tunnel can't log it in time.
    pub(crate) fn with(&self, db: u32, is_resp3: bool, write: impl FnOnce(&mut Replies)) -> Self {
        let bytes = vec![0; FRAME_HEAD];
        let mut receipts = self.clone();
        let mut frame = Replies { bytes, is_resp3 };
        write(&mut frame);
        write_frame_head(&mut frame.bytes, db, is_resp3);
        receipts.add(&frame.bytes);
        receipts
    }

    /// Drops the first `received` frames, which the client's node has.
    pub(crate) fn forget_before(&mut self, received: u64) {
        if received >= self.end {
            return self.forget_all();
        }
        let size = (self.first..received).fold(0, |at, _| {
            at + frame_size(&self.frames[at..]).expect("the frames are whole")
        });
        self.frames.drain(..size);
        self.first = self.first.max(received);
    }

    /// Drops all frames: they have arrived, were logged, or are too large.
    pub(crate) fn forget_all(&mut self) {
        self.frames.clear();
        self.frames.shrink_to(256);
        self.first = self.end;
    }

    /// The receipt for the open batch.
    pub(crate) fn receipt(&self) -> ReplyReceipt<'_> {
        ReplyReceipt {
            tunnel: self.tunnel,
            numbers: self.first..self.end,
            frames: &self.frames,
        }
    }
}
