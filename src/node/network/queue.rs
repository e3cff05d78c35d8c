//! The messages that wait for one connection. A full queue drops a message, since its sender
//! retries it.
//!
//! The queues of a listener share a budget, and so do those of a dialer. A short queue takes a
//! message whatever the others have, so a slow peer costs a quick one nothing. The counts are read
//! without a lock: each thread may exceed a limit by one message.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::mpsc;

/// The longest message, and the longest frame that is read.
pub(super) const LONGEST_FRAME: usize = 8 << 20;
/// Up to these bytes, a queue needs no share of the budget.
const ALWAYS: usize = 64 << 10;
const MOST_IN_ONE: usize = 32 << 20;
const MOST_IN_ALL: usize = 128 << 20;
/// The memory of a message besides its bytes.
const OVERHEAD: usize = 64;

/// The bytes in some queues.
#[derive(Clone, Debug, Default)]
pub(super) struct Budget(Arc<AtomicUsize>);

/// The bytes in one queue. What is left at the end goes back to the budget.
#[derive(Debug)]
struct Share {
    bytes: AtomicUsize,
    budget: Budget,
}

/// The connection is closed when all of these are dropped.
#[derive(Clone, Debug)]
pub(super) struct Sender {
    messages: mpsc::UnboundedSender<Vec<u8>>,
    share: Arc<Share>,
}

#[derive(Debug)]
pub(super) struct Receiver {
    messages: mpsc::UnboundedReceiver<Vec<u8>>,
    share: Arc<Share>,
}

/// Why a message was not queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dropped {
    TooLong,
    QueueFull,
    NotConnected,
}

impl Budget {
    pub(super) fn queue(&self) -> (Sender, Receiver) {
        let (sender, receiver) = mpsc::unbounded_channel();
        let share = Arc::new(Share {
            bytes: AtomicUsize::new(0),
            budget: self.clone(),
        });
        let sender = Sender {
            messages: sender,
            share: Arc::clone(&share),
        };
        let receiver = Receiver {
            messages: receiver,
            share,
        };
        (sender, receiver)
    }
}

impl Share {
    fn has_room(&self) -> bool {
        let own = self.bytes.load(Ordering::Relaxed);
        own < ALWAYS || (own < MOST_IN_ONE && self.budget.0.load(Ordering::Relaxed) < MOST_IN_ALL)
    }

    fn add(&self, bytes: usize) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.budget.0.fetch_add(bytes, Ordering::Relaxed);
    }

    fn remove(&self, bytes: usize) {
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.budget.0.fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.remove(self.bytes.load(Ordering::Relaxed));
    }
}

fn size(message: &Vec<u8>) -> usize {
    message.capacity() + OVERHEAD
}

impl Sender {
    pub(super) fn push(&self, message: Vec<u8>) -> Result<(), Dropped> {
        if message.len() > LONGEST_FRAME {
            return Err(Dropped::TooLong);
        }
        if !self.share.has_room() {
            return Err(Dropped::QueueFull);
        }
        let bytes = size(&message);
        self.share.add(bytes);
        self.messages.send(message).map_err(|_| {
            self.share.remove(bytes);
            Dropped::NotConnected
        })
    }
}

impl Receiver {
    /// Waits for a message. `None` if all senders have gone. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<Vec<u8>> {
        let message = self.messages.recv().await?;
        self.share.remove(size(&message));
        Some(message)
    }

    pub(super) fn next_now(&mut self) -> Option<Vec<u8>> {
        let message = self.messages.try_recv().ok()?;
        self.share.remove(size(&message));
        Some(message)
    }
}

/// A waiting request keeps its sender for some seconds longer.
impl Drop for Receiver {
    fn drop(&mut self) {
        self.messages.close();
        while self.next_now().is_some() {}
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
