//! A *call*: one operation for some items, in one request for each node, until each has its result.
//!
//! Items whose node is unknown travel together, to the node of one of them. Its reply says what it
//! serves, and the others go on.
//!
//! | a request gets | then |
//! |---|---|
//! | no reply | it is repeated after a pause that doubles, to the node of another of its items |
//! | a reply without verdicts | it is under way there; the repeat fetches its verdicts |
//! | `Done` | the item has its result, or the rest of its range goes on |
//! | `Elsewhere`, `Later` | the item goes into a new request; after a pause, if none was done |
//!
//! A request that waits for a lock is never replaced, so that it keeps its place in the queue.
//! Neither is one that has reached a wrong node: an earlier copy may be under way on the right one.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::mem;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use smallvec::SmallVec;

use super::protocol::{
    Done, Found, Indexes, Item, MOST_BYTES, MOST_ITEMS, Op, Reply, Request, RequestId, Verdict,
};
use super::tasks::Timer;
use super::{Coordinator, NEVER};
use crate::error::AcquireError;
use crate::routing::Span;
use crate::sync::Arc;
use crate::sync::wake::wake_one;
use crate::types::Timestamp;

const FIRST_PAUSE: Duration = Duration::from_millis(2);
const FIRST_SILENCE: Duration = Duration::from_millis(250);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// Each call and item under way lengthens the wait for a reply by this, up to another
/// [`LONGEST_PAUSE`], so that a busy courier is not flooded with repeats.
const SILENCE_PER_CALL: Duration = Duration::from_micros(50);

/// By the numbers of their calls.
pub(super) type Inboxes = BTreeMap<u64, Inbox>;

#[derive(Default)]
pub(super) struct Inbox {
    replies: Vec<Reply>,
    waker: Option<Waker>,
}

/// The result of a call for one item.
#[derive(Clone, Debug)]
pub(crate) struct Outcome {
    pub(crate) result: Result<Found, AcquireError>,
    /// The lock is safe until then.
    pub(crate) until: Timestamp,
    pub(crate) is_durable: bool,
    /// Its shard has promised no more than this, however long the messages took.
    pub(super) at_most: Timestamp,
    /// The number of the call.
    pub(super) call: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Destination {
    Here,
    Node(u64),
    Unknown,
}

/// The items of one request, while it is being packed.
struct Batch {
    destination: Destination,
    size: usize,
    /// Their indexes among the items that are packed.
    members: Indexes,
}

/// A request without its verdicts.
struct Open {
    request: Arc<Request>,
    /// The index in the call of each of its items.
    indexes: Indexes,
    /// When it was first sent.
    sent: Option<Timestamp>,
    due: Timestamp,
    /// How often it was sent.
    copies: u32,
    /// How often its items were sent in vain. This chooses the one that it is addressed to.
    failures: u32,
    /// The failures since a node has last named another leader.
    doubts: u32,
    /// The last copy was answered.
    is_answered: bool,
    /// It has reached a node without its shards.
    is_redirected: bool,
}

struct Call<'c> {
    coordinator: &'c Coordinator,
    number: u64,
    op: Op,
    /// In the order of their numbers. There is about one for each node.
    open: Vec<Open>,
    outcomes: Vec<Outcome>,
    patience: Duration,
    gives_up: Timestamp,
    /// The number of calls and items under way, when it began.
    load: u32,
    timer: Timer<'c>,
}

impl Coordinator {
    /// Returns the outcome of each item. It is `Unanswered` after `patience`, which for a wait
    /// counts from the last reply, and for a range from its last piece.
    /// Dropping the future ends the repeats.
    pub(super) async fn call(&self, op: Op, items: &[Item], patience: Duration) -> Vec<Outcome> {
        let mut call = self.begin_call(op, items, patience);
        poll_fn(|context| call.poll(context)).await
    }

    #[inline(never)]
    fn begin_call(&self, op: Op, items: &[Item], patience: Duration) -> Call<'_> {
        debug_assert!(!op.waits() || items.len() == 1, "a wait is for one lock");
        let number = self.next_number();
        let now = self.now();
        let calls = {
            let mut inboxes = self.inboxes.lock();
            let old = inboxes.insert(number, Inbox::default());
            debug_assert!(old.is_none(), "each call has its own number");
            inboxes.len()
        };
        let blank = Outcome {
            result: Ok(Found::Nothing),
            until: NEVER,
            at_most: NEVER,
            call: number,
            is_durable: true,
        };
        let mut call = Call {
            coordinator: self,
            number,
            op,
            open: vec![],
            outcomes: vec![blank; items.len()],
            patience,
            gives_up: now.saturating_add(patience),
            load: u32::try_from(calls + items.len()).unwrap_or(u32::MAX),
            timer: self.timer(),
        };
        call.pack(items, None, now, 0);
        call
    }

    /// Takes a reply. One for another node, or for no call, is dropped.
    pub(crate) fn receive(&self, reply: Reply) {
        if reply.id.origin != self.origin {
            return;
        }
        let mut inboxes = self.inboxes.lock();
        let Some(inbox) = inboxes.get_mut(&reply.id.call) else {
            return;
        };
        inbox.replies.push(reply);
        let waker = inbox.waker.take();
        drop(inboxes);
        if let Some(waker) = waker {
            wake_one(waker);
        }
    }

    /// The leader for the next copy of a request. This node's replica may lag, and the leader that
    /// a reply has named may be down or deposed. Then any node is to say who leads now.
    fn leader(&self, span: &Span, open: &Open) -> Option<u64> {
        let own = self.host.leader_of(span);
        let heard = self.leaders.lock().node_at(span.start());
        // It has no period, which could match that of a courier that takes its nodes in turn.
        let coin = open.failures.count_ones().is_multiple_of(2);
        match (open.doubts, coin) {
            (0, true) => own.or(heard),
            (0 | 1, false) => heard.or(own),
            _ => None,
        }
    }

    fn destination(&self, item: &Item) -> Destination {
        let position = item.target.span.start();
        if self.host.has_shard_at(position) {
            return Destination::Here;
        }
        let node = self.routes.lock().node_at(position);
        node.map_or(Destination::Unknown, Destination::Node)
    }
}

impl Call<'_> {
    /// Puts items into requests, in the order of their positions.
    ///
    /// `indexes` has the index in the call of each item, unless these are all items of the call.
    fn pack(&mut self, items: &[Item], indexes: Option<&[usize]>, due: Timestamp, failures: u32) {
        debug_assert_eq!(
            items.len(),
            indexes.map_or(self.outcomes.len(), <[usize]>::len),
            "each item has an outcome"
        );
        let mut order: Indexes = (0..items.len()).collect();
        order.sort_by_key(|&at| items[at].target.span.start());
        let mut batches = SmallVec::<[Batch; 1]>::new();
        for &at in &order {
            let item = &items[at];
            let destination = self.coordinator.destination(item);
            let size = item.size();
            match batches
                .iter_mut()
                .rfind(|batch| batch.destination == destination)
            {
                Some(batch)
                    if batch.size + size <= MOST_BYTES && batch.members.len() < MOST_ITEMS =>
                {
                    batch.size += size;
                    batch.members.push(at);
                }
                _ => batches.push(Batch {
                    destination,
                    size,
                    members: Indexes::from_slice(&[at]),
                }),
            }
        }
        // Other nodes work on their requests while this one does.
        batches.sort_by_key(|batch| batch.destination == Destination::Here);
        for batch in &mut batches {
            debug_assert!(
                (1..=MOST_ITEMS).contains(&batch.members.len()),
                "a receiver accepts that many items"
            );
            let mut packed = Vec::with_capacity(batch.members.len());
            for at in &mut batch.members {
                packed.push(items[*at].clone());
                if let Some(indexes) = indexes {
                    *at = indexes[*at];
                }
            }
            let id = RequestId {
                origin: self.coordinator.origin,
                call: self.number,
                number: self.coordinator.next_number(),
            };
            let expected = match batch.destination {
                Destination::Here => Some(id.origin),
                Destination::Node(node) => Some(node),
                Destination::Unknown => None,
            };
            let request = Arc::new(Request {
                id,
                expected,
                op: self.op.clone(),
                items: packed,
            });
            let open = Open {
                request,
                indexes: mem::take(&mut batch.members),
                sent: None,
                due,
                copies: 0,
                failures,
                is_answered: true,
                is_redirected: false,
                doubts: failures,
            };
            debug_assert!(
                self.open.last().is_none_or(|last| last.request.id < id),
                "the numbers of requests rise"
            );
            self.open.push(open);
        }
    }

    fn poll(&mut self, context: &Context<'_>) -> Poll<Vec<Outcome>> {
        loop {
            for reply in self.swap_inbox(None) {
                self.take_reply(reply);
            }
            let now = self.coordinator.now();
            let mut requests = mem::take(&mut self.open);
            requests.retain_mut(|open| open.due > now || self.send(open, now));
            self.open = requests;
            let replies = self.swap_inbox(Some(context.waker().clone()));
            if !replies.is_empty() {
                for reply in replies {
                    self.take_reply(reply);
                }
            } else if self.coordinator.is_closed() {
                self.fail_all(&AcquireError::Closed);
            } else if self.gives_up <= now {
                self.fail_all(&AcquireError::Unanswered);
            }
            let Some(due) = self.open.iter().map(|open| open.due).min() else {
                return Poll::Ready(mem::take(&mut self.outcomes));
            };
            std::task::ready!(self.timer.poll(due.min(self.gives_up), context));
        }
    }

    /// Takes the replies, and leaves a waker for further ones.
    fn swap_inbox(&self, waker: Option<Waker>) -> Vec<Reply> {
        let inbox = Inbox {
            replies: vec![],
            waker,
        };
        let old = self.coordinator.inboxes.lock().insert(self.number, inbox);
        debug_assert!(old.is_some(), "a call has its inbox until it is dropped");
        old.unwrap_or_default().replies
    }

    /// A pause that has doubled so often. Several copies have to get through before the caller
    /// gives up.
    fn pause(&self, first: Duration, doublings: u32) -> Duration {
        let pause = first * (1 << doublings.min(10));
        pause
            .min(LONGEST_PAUSE)
            .min(self.patience / 8)
            .max(FIRST_PAUSE)
    }

    /// Sends a copy of the request. If that is not possible, it fails the items and returns false.
    fn send(&mut self, open: &mut Open, now: Timestamp) -> bool {
        let host = &self.coordinator.host;
        let age = now.saturating_duration_since(*open.sent.get_or_insert(now));
        if !mem::take(&mut open.is_answered) || age > FIRST_SILENCE && !self.op.waits() {
            open.failures = open.failures.saturating_add(1);
            open.doubts = if mem::take(&mut open.is_redirected) {
                0
            } else {
                open.doubts.saturating_add(1)
            };
        }
        if self.op.waits() {
            // The time in which its task was not polled is no silence of the other node.
            self.gives_up = self
                .gives_up
                .saturating_add(now.saturating_duration_since(open.due));
        }
        let items = &open.request.items;
        // Multiples of the golden ratio spread evenly over the items.
        let fraction = u64::from(open.failures.wrapping_mul(0x9e37_79b9));
        let item = &items[((fraction * items.len() as u64) >> 32) as usize];
        let position = item.target.span.start();
        let is_here = host.has_shard_at(position);
        let has_courier = host.patience().is_some();
        if !is_here && !has_courier {
            self.fail(open, &AcquireError::NotForwarding);
            return false;
        }
        // This node may be a leader that was deposed, and the courier may know better.
        if is_here && (open.failures.is_multiple_of(2) || !has_courier) {
            host.serve(&open.request);
        } else {
            host.send(
                position,
                self.coordinator.leader(&item.target.span, open),
                &open.request,
            );
        }
        let silence = self.pause(FIRST_SILENCE.min(item.ttl / 8), open.copies);
        open.due = now.saturating_add(silence + (SILENCE_PER_CALL * self.load).min(LONGEST_PAUSE));
        open.copies = open.copies.saturating_add(1);
        true
    }

    fn take_reply(&mut self, reply: Reply) {
        let number = reply.id.number;
        let now = self.coordinator.now();
        let Ok(at) = self
            .open
            .binary_search_by_key(&number, |open| open.request.id.number)
        else {
            return;
        };
        let open = &self.open[at];
        debug_assert_eq!(
            open.indexes.len(),
            open.request.items.len(),
            "each item has its index"
        );
        self.learn(&open.request, &reply);
        let is_under_way = reply.verdicts.len() != open.indexes.len();
        let has_progress = reply
            .verdicts
            .iter()
            .any(|verdict| matches!(verdict, Verdict::Done(_)));
        let is_misrouted = reply
            .verdicts
            .iter()
            .all(|verdict| matches!(verdict, Verdict::Elsewhere));
        if is_under_way || is_misrouted || self.op.waits() && !has_progress {
            if is_under_way && self.op.waits() {
                self.gives_up = now.saturating_add(self.patience);
            }
            let age = now.saturating_duration_since(open.sent.unwrap_or(now));
            let due = now.saturating_add(self.pause(age / 2, 0));
            let open = &mut self.open[at];
            open.due = open.due.min(due);
            open.is_answered = is_under_way;
            open.is_redirected |= is_misrouted && !is_under_way;
            return;
        }
        let open = self.open.remove(at);
        let mut rest = vec![];
        let mut indexes = vec![];
        let items = open.indexes.iter().zip(&open.request.items);
        for ((&index, item), verdict) in items.zip(reply.verdicts) {
            let Verdict::Done(done) = verdict else {
                rest.push(item.clone());
                indexes.push(index);
                continue;
            };
            if let Some(next) = &done.next
                && let Some((_, span)) = item.target.span.split_at_key(next)
            {
                let mut item = item.clone();
                item.target.span = span;
                self.gives_up = now.saturating_add(self.patience);
                rest.push(item);
                indexes.push(index);
            }
            self.outcomes[index].add(done, open.sent.unwrap_or(now), now);
        }
        if rest.is_empty() {
            return;
        }
        if has_progress {
            self.pack(&rest, Some(&indexes), now, 0);
        } else {
            let due = now.saturating_add(self.pause(FIRST_PAUSE, open.failures));
            self.pack(&rest, Some(&indexes), due, open.failures.saturating_add(1));
        }
    }

    fn learn(&self, request: &Request, reply: &Reply) {
        // A deposed leader names itself.
        let is_sure = !reply
            .verdicts
            .iter()
            .any(|verdict| matches!(verdict, Verdict::Later));
        if is_sure {
            for (span, leader) in &reply.leaders {
                self.coordinator.leaders.lock().learn(span, *leader);
            }
        }
        let mut routes = self.coordinator.routes.lock();
        for (item, verdict) in request.items.iter().zip(&reply.verdicts) {
            if let Verdict::Elsewhere = verdict {
                routes.forget(item.target.span.start(), reply.node);
            }
        }
        for span in &reply.serves {
            routes.learn(span, reply.node);
        }
    }

    fn fail(&mut self, open: &Open, error: &AcquireError) {
        for &index in &open.indexes {
            if self.outcomes[index].result.is_ok() {
                self.outcomes[index].result = Err(error.clone());
            }
        }
    }

    fn fail_all(&mut self, error: &AcquireError) {
        for open in &mem::take(&mut self.open) {
            self.fail(open, error);
        }
    }
}

impl Outcome {
    /// Adds the verdict of one shard on a request that was first `sent` then.
    fn add(&mut self, done: Done, sent: Timestamp, now: Timestamp) {
        self.at_most = self.at_most.min(now.saturating_add(done.lasts));
        self.until = self.until.min(sent.saturating_add(done.lasts));
        self.is_durable &= done.is_durable;
        if let Ok(Found::Nothing) = self.result {
            self.result = done.result;
        }
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        let inbox = self.coordinator.inboxes.lock().remove(&self.number);
        drop(inbox);
    }
}
