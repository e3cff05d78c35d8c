//! The requests that a member's node has forwarded, until they are delivered.
//!
//! The node retries a request until it is answered. So the outbox may drop any request, and drops
//! those that it has already. It also counts the requests that the worker has taken, until the
//! worker forgets them.
//!
//! It has the answers to other members too, since a grant or a commit may complete one on any
//! thread.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::mem;

use parking_lot::Mutex;

use crate::node::Span;
use crate::node::cluster::SessionId;

/// The most memory for requests: enough for some 600,000.
const CAPACITY: usize = 128 << 20;
/// The memory of a request besides its bytes.
const OVERHEAD: usize = 112;

#[derive(Default)]
pub(crate) struct Outbox {
    /// No other lock is taken under this one.
    queue: Mutex<Queue>,
    hasher: RandomState,
}

#[derive(Default)]
struct Queue {
    fresh: Vec<Message>,
    answers: Vec<(SessionId, Vec<u8>)>,
    digests: HashSet<u64, foldhash::fast::FixedState>,
    size: usize,
}

pub(super) struct Message {
    /// The smallest span with the key.
    pub(super) span: Span,
    pub(super) bytes: Vec<u8>,
    /// `None` for a copy.
    digest: Option<u64>,
}

impl Message {
    /// A copy that the outbox does not count.
    pub(super) fn copy(&self) -> Self {
        Self {
            span: self.span.clone(),
            bytes: self.bytes.clone(),
            digest: None,
        }
    }
}

impl Outbox {
    /// Queues a request, unless it is a duplicate or the outbox is full. Returns whether the worker
    /// has to be woken.
    pub(super) fn push(&self, span: Span, bytes: Vec<u8>) -> bool {
        // The retry of a request for many keys may be for the member of another one.
        let digest = self.hasher.hash_one((&span, &bytes));
        let mut queue = self.queue.lock();
        if queue.size >= CAPACITY || !queue.digests.insert(digest) {
            return false;
        }
        queue.size += bytes.len() + OVERHEAD;
        queue.fresh.push(Message {
            span,
            bytes,
            digest: Some(digest),
        });
        queue.fresh.len() == 1
    }

    /// Queues an answer, and returns whether the worker has to be woken. Answers need no limit:
    /// there is at most one for each request that the worker has read.
    pub(super) fn push_answer(&self, to: SessionId, bytes: Vec<u8>) -> bool {
        let answers = &mut self.queue.lock().answers;
        answers.push((to, bytes));
        answers.len() == 1
    }

    pub(super) fn take_answers(&self) -> Vec<(SessionId, Vec<u8>)> {
        mem::take(&mut self.queue.lock().answers)
    }

    /// Whether it has a request or an answer that the worker has yet to take.
    pub(super) fn has_messages(&self) -> bool {
        let queue = self.queue.lock();
        !queue.fresh.is_empty() || !queue.answers.is_empty()
    }

    pub(super) fn has_fresh(&self) -> bool {
        !self.queue.lock().fresh.is_empty()
    }

    pub(super) fn take(&self) -> Vec<Message> {
        mem::take(&mut self.queue.lock().fresh)
    }

    /// Accepts retries of this request again. It was delivered, or is dropped.
    pub(super) fn forget(&self, message: Message) {
        let Message { bytes, digest, .. } = message;
        let Some(digest) = digest else {
            return;
        };
        let mut queue = self.queue.lock();
        let was_counted = queue.digests.remove(&digest);
        debug_assert!(was_counted, "a request is forgotten twice");
        queue.size -= bytes.len() + OVERHEAD;
        if queue.size == 0 {
            debug_assert!(queue.digests.is_empty(), "a digest outlives its request");
            queue.digests.shrink_to(64);
        }
    }

    /// Accepts retries of all these requests again.
    pub(super) fn forget_all(&self, messages: Vec<Message>) {
        for message in messages {
            self.forget(message);
        }
    }
}
