//! Which thread makes a node's frames.
//!
//! A lone caller is fastest if it writes its own frame. Many callers are fastest if a task of the
//! network fetches their requests, since all that come until it runs share one frame and one
//! commit. A request that comes while an earlier frame has no answer shows that there are several.
//!
//! Either choice sends each frame. So the state is only a guess, and its accesses need no order.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use tokio::sync::Notify;

use crate::node::transport::CallSender;

/// The task makes so many further frames after the last sign of a second caller. Callers that move
/// in step show none, until the first of them writes its own frame.
const ROUNDS: u32 = 64;

/// See the head of this file.
pub(super) struct Batching {
    sender: CallSender,
    /// No answer has come since the last frame.
    awaits_answer: AtomicBool,
    /// How often the task is still to be woken.
    rounds: AtomicU32,
    has_frames: Notify,
}

impl Batching {
    pub(super) fn new(sender: CallSender) -> Arc<Self> {
        Arc::new(Self {
            sender,
            awaits_answer: AtomicBool::new(false),
            rounds: AtomicU32::new(0),
            has_frames: Notify::new(),
        })
    }

    pub(super) fn note_frame(&self) {
        self.awaits_answer.store(true, Ordering::Relaxed);
    }

    pub(super) fn note_answer(&self) {
        self.awaits_answer.store(false, Ordering::Relaxed);
    }

    /// The node has something to send.
    pub(super) fn wake(&self) {
        let rounds = if self.awaits_answer.load(Ordering::Relaxed) {
            ROUNDS
        } else {
            self.rounds.load(Ordering::Relaxed)
        };
        match rounds.checked_sub(1) {
            Some(left) => {
                self.rounds.store(left, Ordering::Relaxed);
                self.has_frames.notify_one();
            }
            None => self.sender.flush(),
        }
    }

    /// The task.
    pub(super) async fn run(self: Arc<Self>) {
        loop {
            self.has_frames.notified().await;
            self.sender.flush();
        }
    }
}
