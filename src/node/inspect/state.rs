//! What a node keeps for inspections: the replies to its own, and the ends that it carries out.

use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use super::messages::{EndCounts, InspectionId, InspectionReply};
use super::roster::Roster;
use super::spans::SpanSet;
use crate::engine::seam::Commit;
use crate::node::holder_records::RecordShard;
use crate::routing::Span;
use crate::sync::wake::wake_all;
use crate::sync::{Arc, Mutex};
use crate::types::SlabMap;

/// Further replies are dropped until the broadcast has taken these. Their requests are retried.
const MOST_REPLIES: usize = 1024;
/// A retry of an earlier end is carried out anew.
const MOST_ENDS: usize = 64;

/// Lists all shards of the cluster, each with a number that is equal for those of one node.
pub(in crate::node) type Atlas = Arc<dyn Fn() -> Vec<(Span, u64)> + Send + Sync>;

/// Reads the roster of a member. `None` once that has stopped.
type RosterSource = Arc<dyn Fn() -> Option<Roster> + Send + Sync>;

/// See the head of this file. No lock is taken inside these.
#[derive(Default)]
pub(in crate::node) struct Inspections {
    /// By the numbers of their broadcasts.
    inboxes: Mutex<SlabMap<u64, InspectionInbox>>,
    ends: Mutex<VecDeque<(InspectionId, Arc<OperatorEnd>)>>,
    pub(super) atlas: Mutex<Option<Atlas>>,
    pub(super) roster: Mutex<Option<RosterSource>>,
}

#[derive(Default)]
struct InspectionInbox {
    replies: Vec<InspectionReply>,
    waker: Option<Waker>,
}

/// An end that this node has carried out.
pub(super) struct OperatorEnd {
    pub(super) counts: EndCounts,
    /// The spans that were asked for.
    pub(super) spans: SpanSet,
    /// The shards that have it, by their journals.
    pub(super) groups: Vec<JournalShards>,
}

/// The shards of one journal, or those without any.
pub(super) struct JournalShards {
    pub(super) shards: Vec<Arc<RecordShard>>,
    pub(super) flush: Option<Arc<Commit>>,
}

impl Inspections {
    pub(super) fn open_inbox(&self, broadcast: u64) {
        self.inboxes
            .lock()
            .insert(broadcast, InspectionInbox::default());
    }

    pub(super) fn close_inbox(&self, broadcast: u64) {
        let inbox = self.inboxes.lock().remove(&broadcast);
        drop(inbox);
    }

    /// Passes a reply to its broadcast, unless that is over.
    pub(super) fn deliver(&self, reply: InspectionReply) {
        let mut waker = None;
        if let Some(inbox) = self.inboxes.lock().get_mut(&reply.id.broadcast)
            && inbox.replies.len() < MOST_REPLIES
        {
            inbox.replies.push(reply);
            waker = inbox.waker.take();
        }
        wake_all(waker.into_iter().collect());
    }

    /// Ready while the broadcast has replies.
    pub(super) fn poll_replies(&self, broadcast: u64, context: &Context<'_>) -> Poll<()> {
        // Wakers are cloned and dropped outside of the lock.
        let mut waker = Some(context.waker().clone());
        let mut inboxes = self.inboxes.lock();
        match inboxes.get_mut(&broadcast) {
            Some(inbox) if inbox.replies.is_empty() => {
                std::mem::swap(&mut inbox.waker, &mut waker);
                Poll::Pending
            }
            _ => Poll::Ready(()),
        }
    }

    pub(super) fn take_replies(&self, broadcast: u64) -> Vec<InspectionReply> {
        let mut inboxes = self.inboxes.lock();
        let inbox = inboxes.get_mut(&broadcast);
        inbox.map_or(vec![], |inbox| std::mem::take(&mut inbox.replies))
    }

    pub(super) fn end_of(&self, id: InspectionId) -> Option<Arc<OperatorEnd>> {
        let ends = self.ends.lock();
        Some(Arc::clone(&ends.iter().find(|own| own.0 == id)?.1))
    }

    pub(super) fn keep_end(&self, id: InspectionId, end: &Arc<OperatorEnd>) {
        let mut ends = self.ends.lock();
        ends.push_back((id, Arc::clone(end)));
        let oldest = (ends.len() > MOST_ENDS).then(|| ends.pop_front());
        drop(ends);
        drop(oldest);
    }
}
