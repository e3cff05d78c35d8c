//! The frames that wait for one socket. A full queue drops a message, since its link sends it
//! again.
//!
//! The queues of a listener share a budget, and so do those of a dialer. A short queue takes a
//! message whatever the others have, so a slow peer costs a quick one nothing. The budget is read
//! without a lock: each thread may exceed it by one message.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The longest message, and the longest frame that is read.
pub(super) const LONGEST_FRAME: usize = 8 << 20;
/// The bytes of a frame's length.
pub(super) const PREFIX: usize = size_of::<u32>();
/// Up to these bytes, a queue needs no share of the budget. An empty one keeps no more memory.
const ALWAYS: usize = 64 << 10;
const MOST_IN_ONE: usize = 32 << 20;
const MOST_IN_ALL: usize = 128 << 20;

/// The bytes in some queues.
#[derive(Clone, Debug, Default)]
pub(super) struct QueueBudget(Arc<AtomicUsize>);

/// Frames, one behind the other.
#[derive(Debug)]
pub(super) struct FrameQueue {
    buffer: Vec<u8>,
    /// The bytes before this are written.
    start: usize,
    budget: QueueBudget,
}

/// Why a message was not queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dropped {
    TooLong,
    QueueFull,
    NotConnected,
}

impl QueueBudget {
    pub(super) fn queue(&self) -> FrameQueue {
        FrameQueue {
            buffer: vec![],
            start: 0,
            budget: self.clone(),
        }
    }
}

impl FrameQueue {
    pub(super) fn bytes(&self) -> &[u8] {
        &self.buffer[self.start..]
    }

    fn has_room(&self) -> bool {
        let own = self.bytes().len();
        own < ALWAYS || (own < MOST_IN_ONE && self.budget.0.load(Ordering::Relaxed) < MOST_IN_ALL)
    }

    pub(super) fn push(&mut self, message: &[u8]) -> Result<(), Dropped> {
        if message.len() > LONGEST_FRAME {
            return Err(Dropped::TooLong);
        }
        if !self.has_room() {
            return Err(Dropped::QueueFull);
        }
        self.buffer.extend((message.len() as u32).to_be_bytes());
        self.buffer.extend_from_slice(message);
        (self.budget.0).fetch_add(PREFIX + message.len(), Ordering::Relaxed);
        Ok(())
    }

    /// Removes so many first bytes.
    pub(super) fn remove(&mut self, count: usize) {
        self.budget.0.fetch_sub(count, Ordering::Relaxed);
        self.start += count;
        // So no more bytes are moved than are written.
        if self.start >= self.bytes().len() {
            self.buffer.drain(..self.start);
            self.buffer.shrink_to(ALWAYS.max(2 * self.buffer.len()));
            self.start = 0;
        }
    }

    pub(super) fn clear(&mut self) {
        self.remove(self.bytes().len());
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
