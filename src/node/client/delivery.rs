//! A *call*: one operation for some items, in one request for each node, until each has its result.
//!
//! Items whose node is unknown travel together, to the node of one of them. Its reply says what it
//! serves, and the others go on.
//!
//! | file | job |
//! |---|---|
//! | this file | a call from its beginning to its end |
//! | `sending.rs` | when and where the next copy of a request goes |
//! | `inbox.rs` | takes replies to their calls, and wakes those |
//! | `replies.rs` | what a reply means for its request |
//! | `outcomes.rs` | adds up the verdicts on each item |
//!
//! | a request gets | then |
//! |---|---|
//! | no reply | it is retried if `peers.rs` agrees, to the node of another of its items |
//! | an acknowledgement | it waits in a queue; the next copy goes at once, to get the grant |
//! | a reply without verdicts | it is under way there; the retry fetches its verdicts |
//! | `Done` | the item has its result, or the rest of its range goes on |
//! | only `Elsewhere` | it is retried: at once if the reply names another leader |
//! | `Elsewhere`, `Later` | the item goes into a new request; after a pause, if none was done |
//! | these for a summary | its items go into new requests, each by its name |
//!
//! A request that waits for a lock is never replaced, so that it keeps its place in the queue.
//! Neither is one that has reached a wrong node: an earlier copy may be under way on the right one.

mod inbox;
mod outcomes;
mod replies;
mod sending;

use std::borrow::Cow;
use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use smallvec::SmallVec;

pub(super) use self::inbox::Inboxes;
use self::inbox::Replies;
pub(crate) use self::outcomes::Outcome;
use super::packing::{Batch, Form};
use super::peers::{RequestName, Unawaited};
use super::timers::Timer;
use super::{Coordinator, NEVER};
use crate::engine::ticks::nanos;
use crate::error::AcquireError;
use crate::node::wire::waits::Queued;
use crate::node::wire::{Earlier, Found, Item, Op};
use crate::sync::Arc;
use crate::types::{Nanos, Timestamp};

/// A holder that asks for further locks. On a node where it has none, they are *new work*.
pub(super) trait Newcomer: Sync {
    fn has_lock_on(&self, node: Option<u64>) -> bool;

    /// Gives up the steps of these items, which are its newest, and which no node has seen.
    fn forget_unsent(&self, items: &[Item]);
}

/// What has become of the last copy of a request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Unsent,
    Unanswered,
    UnderWay,
    /// It has joined a queue. The node will keep the next copy, and that is no silence.
    Queued,
    /// Its node can't answer for the shard now.
    Deferred,
    /// It has reached a node without its shards.
    Misrouted,
    /// And that node has named another leader.
    Redirected,
}

/// Where a request stands in the window of its peer.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Admission {
    Outside,
    Waiting,
    InSlot,
}

/// A request without its verdicts.
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
struct Open {
    number: u64,
    batch: Batch,
    stage: Stage,
    /// When its first copy and its last one were sent.
    sent: Timestamp,
    last_sent: Timestamp,
    due: Timestamp,
    /// How often it was sent.
    copies: u32,
    /// The copies since a node has last turned it away. Each doubles the wait for a reply.
    doublings: u32,
    /// How often its items were sent in vain. This chooses the one that it is addressed to.
    failures: u32,
    /// The failures since a node has last named another leader.
    doubts: u32,
    /// How often it was turned away since it was last under way.
    bounces: u32,
    /// The node that its last copy was meant for, and the leader that the transport was told.
    peer: Option<u64>,
    leader: Option<u64>,
    admission: Admission,
    /// A node has said that it is under way, and none has turned it away since.
    is_acknowledged: bool,
    /// Its first copy has arrived, and it has waited for no lock. So its time is a round trip.
    is_timed: bool,
    /// Its last copy has followed a redirection without a pause.
    has_followed: bool,
    /// Its node keeps a copy until the grant, so the retries only keep it in the queue.
    is_told: bool,
}

/// Resolves to the outcome of each item. Dropping it ends the retries.
pub(super) struct Call<'c> {
    coordinator: &'c Coordinator,
    number: u64,
    op: Op,
    earlier: Option<Arc<Earlier>>,
    /// Those of the caller, and then the further pieces of their ranges.
    items: Cow<'c, [Item]>,
    /// For each further piece, the index of its outcome.
    further: Vec<usize>,
    /// In the order of their numbers. There is about one for each node.
    open: Vec<Open>,
    /// An empty list, which it swaps for that of its inbox.
    replies: Replies,
    /// The number of its last request.
    requests: u64,
    outcomes: Vec<Outcome>,
    overall_timeout: Nanos,
    gives_up: Timestamp,
    /// Set if it may be new work.
    newcomer: Option<&'c dyn Newcomer>,
    /// A request that still waits for its first slot is refused then.
    refusal: Timestamp,
    /// The peer and the request, if it may be among the waits for its key (`peers/keys.rs`).
    key_place: Option<Box<(Option<u64>, RequestName)>>,
    has_sent: bool,
    /// It only collects the replies to what it has sent.
    is_listening: bool,
    timer: Timer<'c>,
    /// The last acknowledgement of its wait, until the caller takes it.
    queued: Option<Box<Queued>>,
}

impl Coordinator {
    /// Begins a call. An outcome is `Unanswered` after `call_timeout`, which for a wait counts from
    /// the last reply, and for a range from its last piece.
    pub(super) fn call<'c>(
        &'c self,
        op: Op,
        earlier: Option<Arc<Earlier>>,
        items: &'c [Item],
        call_timeout: Duration,
    ) -> Call<'c> {
        debug_assert!(!op.waits() || items.len() == 1, "a wait is for one lock");
        let number = self.next_number();
        let now = self.now();
        let open = self.open_inbox(number);
        let blank = |_| Outcome {
            result: Ok(Found::Nothing),
            sent: now,
            lasts: Nanos::MAX,
            until: NEVER,
            at_most: NEVER,
            call: number,
            is_durable: true,
            is_provisional: false,
            node: None,
        };
        let form = if op.takes_summaries() {
            Form::Summaries
        } else {
            Form::Items
        };
        let mut call = Call {
            coordinator: self,
            number,
            op,
            earlier,
            items: Cow::Borrowed(items),
            further: vec![],
            open,
            replies: vec![],
            requests: 0,
            outcomes: items.iter().map(blank).collect(),
            overall_timeout: nanos(call_timeout),
            gives_up: now.saturating_add(call_timeout),
            newcomer: None,
            refusal: NEVER,
            key_place: None,
            has_sent: false,
            is_listening: false,
            timer: self.timer(),
            queued: None,
        };
        call.ask(0..items.len(), form, now, 0);
        call
    }

    /// Makes a call for one item, within the call timeout.
    pub(super) async fn ask_one(&self, op: Op, item: &Item) -> Outcome {
        let call = self.call(op, None, std::slice::from_ref(item), self.call_timeout());
        let outcome = call.await.pop();
        outcome.unwrap_or_else(|| Outcome::failed(AcquireError::Unanswered))
    }
}

impl Future for Call<'_> {
    type Output = Vec<Outcome>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Vec<Outcome>> {
        self.get_mut()
            .poll_until(NEVER, context)
            .map(Option::unwrap_or_default)
    }
}

impl<'c> Call<'c> {
    /// Marks a request that may be new work. That may be held back or refused. If it ends
    /// before anything was sent, the holder forgets its steps, which then need no rollback.
    pub(super) fn flag_as_new_work(&mut self, holder: &'c dyn Newcomer) {
        self.newcomer = Some(holder);
    }

    /// Ends the retries, and waits for late replies until that time.
    pub(super) fn listen_until(&mut self, end: Timestamp) {
        self.is_listening = true;
        self.gives_up = end;
    }

    /// Polls the call. `None` once the `limit` has passed; it may be polled again then.
    pub(super) fn poll_until(
        &mut self,
        limit: Timestamp,
        context: &Context<'_>,
    ) -> Poll<Option<Vec<Outcome>>> {
        self.advance(Some(limit), context)
    }

    /// Polls the call. `None` at the end of its call timeout, which leaves its requests open.
    pub(super) fn poll_within_timeout(
        &mut self,
        context: &Context<'_>,
    ) -> Poll<Option<Vec<Outcome>>> {
        self.advance(None, context)
    }

    fn advance(
        &mut self,
        limit: Option<Timestamp>,
        context: &Context<'_>,
    ) -> Poll<Option<Vec<Outcome>>> {
        loop {
            let now = self.coordinator.now();
            // No copy is sent whose reply is here.
            if self.has_sent {
                self.take_replies(None, now);
            }
            if self.open.iter().any(|open| open.due <= now) {
                let mut requests = mem::take(&mut self.open);
                requests.retain_mut(|open| open.due > now || self.send(open, now));
                self.open = requests;
            }
            let Some(due) = self.open.iter().map(|open| open.due).min() else {
                return Poll::Ready(Some(mem::take(&mut self.outcomes)));
            };
            if self.take_replies(Some(context.waker()), now) {
                continue;
            }
            let end = limit.unwrap_or(NEVER).min(self.gives_up);
            if self.coordinator.is_closed() {
                self.fail_all(&AcquireError::Closed);
            } else if self.gives_up <= now && limit.is_some() {
                self.fail_all(&AcquireError::Unanswered);
            } else if end <= now {
                return Poll::Ready(None);
            } else {
                std::task::ready!(self.timer.poll(due.min(end), context));
            }
        }
    }

    pub(super) fn take_queued(&mut self) -> Option<Queued> {
        self.queued.take().map(|queued| *queued)
    }

    /// Whether it is known to wait in a queue.
    pub(super) fn is_queued(&self) -> bool {
        self.queued.is_some()
    }

    /// Puts these items into requests.
    fn ask(
        &mut self,
        chosen: impl Iterator<Item = usize>,
        least: Form,
        due: Timestamp,
        failures: u32,
    ) {
        let mut batches = SmallVec::new();
        self.coordinator
            .pack(&self.items, chosen, least, &mut batches);
        self.open.reserve_exact(batches.len());
        for batch in batches.drain(..) {
            self.requests += 1;
            self.open.push(Open {
                number: self.requests,
                peer: batch.node,
                batch,
                stage: Stage::Unsent,
                sent: due,
                last_sent: due,
                due,
                copies: 0,
                doublings: 0,
                failures,
                doubts: failures,
                bounces: 0,
                leader: None,
                admission: Admission::Outside,
                is_acknowledged: false,
                is_timed: false,
                has_followed: false,
                is_told: false,
            });
        }
    }

    fn name(&self, open: &Open) -> RequestName {
        RequestName {
            call: self.number,
            number: open.number,
        }
    }

    fn fail_all(&mut self, error: &AcquireError) {
        for open in &mem::take(&mut self.open) {
            self.fail(open, error);
        }
    }

    #[cold]
    fn leave_key(&mut self) {
        if let Some((peer, name)) = self.key_place.take().map(|place| *place) {
            let key = self.items[0].target.key;
            let now = self.coordinator.now();
            self.coordinator
                .with_peer(peer, now, |peer| peer.leave_key(key, name, now));
        }
    }

    /// Ends a request that has no verdicts. One that is on its way keeps its slot.
    #[cold]
    fn abandon(&self, open: &Open) {
        let coordinator = self.coordinator;
        let name = self.name(open);
        let is_on_its_way = open.stage == Stage::Unanswered && !open.is_acknowledged;
        if is_on_its_way {
            let message = Unawaited {
                node: open.peer,
                sent: open.sent,
                last_sent: open.last_sent,
                is_wasted: self.newcomer.is_some(),
                parts: vec![],
            };
            coordinator.expect_unawaited(name, message);
        }
        if open.admission == Admission::Waiting
            || open.admission == Admission::InSlot && !is_on_its_way
        {
            let now = coordinator.now();
            coordinator.with_peer(open.peer, now, |peer| peer.give_up(name, now));
        }
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        for open in &self.open {
            self.abandon(open);
        }
        if self.key_place.is_some() {
            self.leave_key();
        }
        self.close_inbox();
        if !self.has_sent
            && let Some(holder) = self.newcomer
        {
            holder.forget_unsent(&self.items);
        }
    }
}
