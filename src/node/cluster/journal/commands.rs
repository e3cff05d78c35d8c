//! Commands for the thread that writes the stream (`member/writer.rs`).

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::task::Waker;

use parking_lot::Mutex;

use crate::node::cluster::SessionId;
use crate::node::{JournalHandle, Span};

/// A member's journal, and the state that the worker and the writer share.
pub(crate) struct MemberJournal {
    pub(in crate::node) journal: JournalHandle,
    /// No other lock is taken under this one.
    pub(crate) control: Mutex<WriterControl>,
}

#[derive(Default)]
pub(crate) struct WriterControl {
    pub(crate) session: Option<SessionId>,
    /// The last session whose stream has got its first base.
    pub(crate) begun: Option<SessionId>,
    pub(crate) is_running: bool,
    pub(crate) commands: Vec<WriterCommand>,
    pub(crate) is_ended: bool,
    pub(crate) waker: Option<Waker>,
}

pub(crate) enum WriterCommand {
    /// No member will read that span from this stream. The next base leaves it out.
    Forget(Span),
    /// The shard has left. If its next owner dies, another one reads it from this stream.
    Pause(Span),
    /// Replaces all that the journal has in the span, pauses it, and sets the flag when the stream
    /// has that too.
    Adopt {
        span: Span,
        snapshot: Vec<u8>,
        is_stored: Arc<AtomicBool>,
    },
}

impl MemberJournal {
    pub(in crate::node) fn new(journal: JournalHandle) -> Self {
        Self {
            journal,
            control: Mutex::default(),
        }
    }

    fn update(&self, change: impl FnOnce(&mut WriterControl)) {
        let mut control = self.control.lock();
        change(&mut control);
        let waker = control.waker.take();
        drop(control);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Gives up the present stream, begins that session's, and pauses.
    pub(crate) fn begin(&self, session: SessionId) {
        self.update(|control| {
            control.session = Some(session);
            control.is_running = false;
        });
    }

    pub(crate) fn has_begun(&self, session: SessionId) -> bool {
        self.control.lock().begun == Some(session)
    }

    pub(crate) fn resume(&self) {
        self.update(|control| {
            debug_assert_eq!(control.begun, control.session, "the stream has no base");
            control.is_running = true;
        });
    }

    pub(crate) fn submit(&self, mut commands: Vec<WriterCommand>) {
        if !commands.is_empty() {
            self.update(|control| control.commands.append(&mut commands));
        }
    }

    pub(crate) fn end(&self) {
        self.update(|control| control.is_ended = true);
    }
}
