//! What other threads ask of the thread that writes the stream (`writer.rs`).

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::task::Waker;

use parking_lot::Mutex;

use super::SessionId;
use crate::node::{Journal, Span};

/// A member's journal, and what the worker and the writer tell each other.
pub(super) struct Writer {
    pub(super) journal: Journal,
    /// No other lock is taken under this one.
    pub(super) desk: Mutex<Desk>,
}

#[derive(Default)]
pub(super) struct Desk {
    pub(super) session: Option<SessionId>,
    /// The last session whose stream has got its first base.
    pub(super) begun: Option<SessionId>,
    pub(super) is_running: bool,
    pub(super) orders: Vec<Order>,
    pub(super) is_ended: bool,
    pub(super) waker: Option<Waker>,
}

pub(super) enum Order {
    /// No member will read that span from this stream. The next base leaves it out.
    Forget(Span),
    /// The shard has left. If its next owner dies, another one reads it from this stream.
    Pause(Span),
    /// Replaces all that the journal has in the span, pauses it, and sets the flag when the stream has that too.
    Adopt {
        span: Span,
        snapshot: Vec<u8>,
        is_stored: Arc<AtomicBool>,
    },
}

impl Writer {
    pub(super) fn new(journal: Journal) -> Self {
        Self {
            journal,
            desk: Mutex::default(),
        }
    }

    fn tell(&self, change: impl FnOnce(&mut Desk)) {
        let mut desk = self.desk.lock();
        change(&mut desk);
        let waker = desk.waker.take();
        drop(desk);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Gives up the present stream, begins that session's, and pauses.
    pub(super) fn begin(&self, session: SessionId) {
        self.tell(|desk| (desk.session, desk.is_running) = (Some(session), false));
    }

    pub(super) fn has_begun(&self, session: SessionId) -> bool {
        self.desk.lock().begun == Some(session)
    }

    pub(super) fn resume(&self) {
        self.tell(|desk| desk.is_running = true);
    }

    pub(super) fn order(&self, orders: impl IntoIterator<Item = Order>) {
        let orders: Vec<_> = orders.into_iter().collect();
        if !orders.is_empty() {
            self.tell(|desk| desk.orders.extend(orders));
        }
    }

    pub(super) fn end(&self) {
        self.tell(|desk| desk.is_ended = true);
    }
}
