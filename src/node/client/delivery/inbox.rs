//! Takes replies to their calls, and wakes those.
//!
//! A call empties its inbox and leaves its waker in one step. So a reply or a nudge either is found
//! by the call, or finds the waker (`inbox.pml` and `window.pml` in `tests/spin/clusters`).

use std::mem;
use std::task::Waker;

use super::{Admission, Call, Open};
use crate::node::client::Coordinator;
use crate::node::wire::{Reply, Verdict};
use crate::sync::shrink::shrink;
use crate::sync::wake::wake_one;
use crate::types::Timestamp;

/// The table keeps room for so many, since calls come and go in waves.
const KEPT_INBOXES: usize = 256;

/// So many lists of ended calls are kept for new ones, if they have no more room than this.
const SPARE_LISTS: usize = KEPT_INBOXES;
const SPARE_ROOM: usize = 4;

/// Each with the time of its arrival, unless it was cut from the reply to a bundle.
pub(super) type Replies = Vec<(Reply, Option<Timestamp>)>;

#[derive(Default)]
pub(crate) struct Inboxes {
    by_call: foldhash::HashMap<u64, Inbox>,
    spare: Vec<(Vec<Open>, Replies)>,
}

#[derive(Default)]
struct Inbox {
    replies: Replies,
    waker: Option<Waker>,
    /// Replies that settle their requests wake the call only when so many are here.
    awaited: usize,
    /// A request of the call has got a slot.
    is_nudged: bool,
}

impl Coordinator {
    /// Returns an empty list for the requests of the call.
    #[inline]
    pub(super) fn open_inbox(&self, call: u64) -> Vec<Open> {
        let mut inboxes = self.inboxes.lock();
        let (requests, replies) = inboxes.spare.pop().unwrap_or_default();
        let old = inboxes.by_call.insert(
            call,
            Inbox {
                replies,
                ..Inbox::default()
            },
        );
        debug_assert!(old.is_none(), "each call has its own number");
        requests
    }

    /// Takes a reply. One for another node is dropped.
    #[inline]
    pub(crate) fn receive(&self, reply: Reply) {
        if reply.id.origin == self.origin {
            self.post(reply, Some(self.now()));
        }
    }

    pub(crate) fn post(&self, reply: Reply, arrived: Option<Timestamp>) {
        let mut inboxes = self.inboxes.lock();
        let Some(inbox) = inboxes.by_call.get_mut(&reply.id.call) else {
            drop(inboxes);
            if let Some(now) = arrived {
                self.receive_unawaited(reply, now);
            }
            return;
        };
        let is_done =
            |verdict: &Verdict| matches!(verdict, Verdict::Done(done) if done.borders.is_empty());
        let is_settled = reply.routes.is_none()
            && !reply.verdicts.is_empty()
            && reply.verdicts.iter().all(is_done);
        if inbox.replies.is_empty() {
            inbox.replies.reserve_exact(inbox.awaited);
        }
        inbox.replies.push((reply, arrived));
        let is_due = !is_settled || inbox.replies.len() >= inbox.awaited;
        let waker = inbox.waker.take_if(|_| is_due);
        drop(inboxes);
        if let Some(waker) = waker {
            wake_one(waker);
        }
    }

    /// Tells a call that one of its requests has a slot.
    pub(crate) fn nudge(&self, call: u64) {
        let waker = self
            .inboxes
            .lock()
            .by_call
            .get_mut(&call)
            .and_then(|inbox| {
                inbox.is_nudged = true;
                inbox.waker.take()
            });
        if let Some(waker) = waker {
            wake_one(waker);
        }
    }
}

impl Call<'_> {
    #[inline]
    pub(super) fn close_inbox(&mut self) {
        let is_finished = self.open.is_empty();
        let mut inboxes = self.coordinator.inboxes.lock();
        let inbox = inboxes.by_call.remove(&self.number);
        if inboxes.by_call.capacity() > KEPT_INBOXES {
            shrink(&mut inboxes.by_call);
        }
        let room = self.open.capacity().max(self.replies.capacity());
        if is_finished && room <= SPARE_ROOM && inboxes.spare.len() < SPARE_LISTS {
            inboxes
                .spare
                .push((mem::take(&mut self.open), mem::take(&mut self.replies)));
        }
        drop(inboxes);
        // Its unread replies still say something about their nodes.
        if !is_finished && let Some(inbox) = inbox {
            for (reply, arrived) in inbox.replies {
                self.coordinator.post(reply, arrived);
            }
        }
    }

    /// Empties the inbox, and leaves a waker. False if there was nothing.
    pub(super) fn take_replies(&mut self, waker: Option<&Waker>, now: Timestamp) -> bool {
        // The slot of one node must not wait for the reply of another.
        let has_slot = self.newcomer.is_some()
            && self
                .open
                .iter()
                .any(|open| open.admission == Admission::InSlot);
        let mut waker = waker.cloned();
        let mut is_nudged = false;
        if let Some(inbox) = self
            .coordinator
            .inboxes
            .lock()
            .by_call
            .get_mut(&self.number)
        {
            mem::swap(&mut inbox.waker, &mut waker);
            inbox.awaited = if has_slot { 1 } else { self.open.len() };
            is_nudged = mem::take(&mut inbox.is_nudged);
            if !inbox.replies.is_empty() {
                mem::swap(&mut inbox.replies, &mut self.replies);
            }
        }
        if self.replies.is_empty() && !is_nudged {
            return false;
        }
        let mut replies = mem::take(&mut self.replies);
        let mut requests = mem::take(&mut self.open);
        if is_nudged {
            for open in requests
                .iter_mut()
                .filter(|open| open.admission == Admission::Waiting)
            {
                open.due = open.due.min(now);
            }
        }
        for (reply, arrived) in &mut replies {
            if let Ok(at) = requests.binary_search_by_key(&reply.id.number, |open| open.number) {
                // It may have come since the clock was read.
                let now = now.max(arrived.unwrap_or_else(|| self.coordinator.now()));
                self.take_reply(&mut requests[at], reply, *arrived, now);
            }
        }
        replies.clear();
        self.replies = replies;
        requests.retain(|open| !open.batch.members.is_empty());
        if !self.open.is_empty() {
            requests.append(&mut self.open);
        }
        self.open = requests;
        true
    }
}
