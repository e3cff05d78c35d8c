//! A *call*: one operation for some items, in one request for each node, until each has its result.
//!
//! Items whose node is unknown travel together, to the node of one of them. Its reply says what it
//! serves, and the others go on.
//!
//! | a request gets | then |
//! |---|---|
//! | no reply | it is repeated after a pause that doubles, to the node of another of its items |
//! | an acknowledgement | it waits in a queue; the next copy goes at once, to get the grant |
//! | a reply without verdicts | it is under way there; the repeat fetches its verdicts |
//! | `Done` | the item has its result, or the rest of its range goes on |
//! | `Elsewhere`, `Later` | the item goes into a new request; after a pause, if none was done |
//! | these for a summary | its items go into new requests, each by its name |
//! | a reply in format 1 to an envelope | its items go into new requests in that format |
//!
//! A request that waits for a lock is never replaced, so that it keeps its place in the queue.
//! Neither is one that has reached a wrong node: an earlier copy may be under way on the right one.

use std::borrow::Cow;
use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use smallvec::SmallVec;

use super::packing::{Batch, Form, summarize};
use super::timers::Timer;
use super::{Coordinator, NEVER};
use crate::engine::seam::coordination::Place;
use crate::engine::ticks::nanos;
use crate::error::AcquireError;
use crate::node::wire::waits::Queued;
use crate::node::wire::{Earlier, Format, Found, Item, Op, Reply, Request, RequestId, Verdict};
use crate::sync::Arc;
use crate::sync::shrink::shrink;
use crate::sync::wake::wake_one;
use crate::types::{Nanos, Timestamp};

/// A summary that reaches only wrong nodes is sent so often. Items find their nodes one by one.
const MOST_SUMMARIES: u32 = 4;
const FIRST_PAUSE: Nanos = Nanos(2_000_000);
const FIRST_SILENCE: Nanos = Nanos(250_000_000);
const LONGEST_PAUSE: Nanos = Nanos(1_000_000_000);
/// Each call and item under way lengthens the wait for a reply by this, up to another
/// [`LONGEST_PAUSE`], so that a busy courier is not flooded with repeats.
const SILENCE_PER_CALL: Nanos = Nanos(50_000);

/// By the numbers of their calls.
pub(super) type Inboxes = foldhash::HashMap<u64, Inbox>;

#[derive(Default)]
pub(super) struct Inbox {
    replies: Vec<Reply>,
    waker: Option<Waker>,
    /// Replies that settle their requests wake the call only when so many are here.
    awaited: usize,
}

/// The result of a call for one item.
#[derive(Clone, Debug)]
pub(crate) struct Outcome {
    pub(crate) result: Result<Found, Box<AcquireError>>,
    /// The lock is safe until then.
    pub(crate) until: Timestamp,
    pub(crate) is_durable: bool,
    /// Its shard has promised no more than this, however long the messages took.
    pub(super) at_most: Timestamp,
    /// The number of the call.
    pub(super) call: u64,
    /// The node that has answered for all of the item, if it reads summaries.
    pub(super) node: Option<u64>,
}

/// A request without its verdicts.
struct Open {
    number: u64,
    batch: Batch,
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

/// Resolves to the outcome of each item. Dropping it ends the repeats.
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
    /// The number of its last request.
    requests: u64,
    outcomes: Vec<Outcome>,
    patience: Nanos,
    gives_up: Timestamp,
    /// The number of calls and items under way, when it began.
    load: u64,
    timer: Timer<'c>,
    /// The last acknowledgement of its wait, until the caller takes it.
    queued: Option<Box<Queued>>,
}

impl Coordinator {
    /// Begins a call. An outcome is `Unanswered` after `patience`, which for a wait counts from the
    /// last reply, and for a range from its last piece.
    pub(super) fn call<'c>(
        &'c self,
        op: Op,
        earlier: Option<Arc<Earlier>>,
        items: &'c [Item],
        patience: Duration,
    ) -> Call<'c> {
        debug_assert!(!op.waits() || items.len() == 1, "a wait is for one lock");
        let number = self.next_number();
        let now = self.now();
        let calls = {
            let mut inboxes = self.inboxes.lock();
            let old = inboxes.insert(number, Inbox::default());
            debug_assert!(old.is_none(), "each call has its own number");
            inboxes.len()
        };
        let blank = |_| Outcome {
            result: Ok(Found::Nothing),
            until: NEVER,
            at_most: NEVER,
            call: number,
            is_durable: true,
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
            open: vec![],
            requests: 0,
            outcomes: items.iter().map(blank).collect(),
            patience: nanos(patience),
            gives_up: now.saturating_add(patience),
            load: (calls + items.len()) as u64,
            timer: self.timer(),
            queued: None,
        };
        call.ask(0..items.len(), form, now, 0);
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
        let is_done =
            |verdict: &Verdict| matches!(verdict, Verdict::Done(done) if done.borders.is_empty());
        let is_settled = reply.routes.is_none()
            && !reply.verdicts.is_empty()
            && reply.verdicts.iter().all(is_done);
        if inbox.replies.is_empty() {
            inbox.replies.reserve_exact(inbox.awaited);
        }
        inbox.replies.push(reply);
        let is_due = !is_settled || inbox.replies.len() >= inbox.awaited;
        let waker = inbox.waker.take_if(|_| is_due);
        drop(inboxes);
        if let Some(waker) = waker {
            wake_one(waker);
        }
    }

    /// The leader for the next copy of a request. This node's replica may lag, and the leader that
    /// a reply has named may be down or deposed. Then any node is to say who leads now.
    fn leader(&self, position: &[u8], open: &Open) -> Option<u64> {
        let own = || self.host.leader_at(position);
        let heard = || self.routes.lock().leaders.at(position);
        // It has no period, which could match that of a courier that takes its nodes in turn.
        let coin = open.failures.count_ones().is_multiple_of(2);
        match (open.doubts, coin) {
            (0, true) => own().or_else(heard),
            (0 | 1, false) => heard().or_else(own),
            _ => None,
        }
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

impl Call<'_> {
    /// Polls the call. `None` once the `limit` has passed; it may be polled again then.
    pub(super) fn poll_until(
        &mut self,
        limit: Timestamp,
        context: &Context<'_>,
    ) -> Poll<Option<Vec<Outcome>>> {
        loop {
            let now = self.coordinator.now();
            // No copy is sent whose reply is here.
            if self.open.iter().any(|open| open.copies > 0) {
                self.take_replies(None);
            }
            if self.open.iter().any(|open| open.due <= now) {
                let mut requests = mem::take(&mut self.open);
                requests.retain_mut(|open| open.due > now || self.send(open, now));
                self.open = requests;
            }
            let Some(due) = self.open.iter().map(|open| open.due).min() else {
                return Poll::Ready(Some(mem::take(&mut self.outcomes)));
            };
            if self.take_replies(Some(context.waker())) {
                continue;
            }
            if self.coordinator.is_closed() {
                self.fail_all(&AcquireError::Closed);
            } else if self.gives_up <= now {
                self.fail_all(&AcquireError::Unanswered);
            } else if limit <= now {
                return Poll::Ready(None);
            } else {
                std::task::ready!(self.timer.poll(due.min(self.gives_up).min(limit), context));
            }
        }
    }

    pub(super) fn take_queued(&mut self) -> Option<Queued> {
        self.queued.take().map(|queued| *queued)
    }

    /// Whether it is known to wait in a queue, or its node would not say so.
    pub(super) fn may_be_queued(&self) -> bool {
        self.queued.is_some() || self.is_in_format_1()
    }

    pub(super) fn is_in_format_1(&self) -> bool {
        self.open
            .iter()
            .any(|open| open.batch.form == Form::OldItems)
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
            if batch.form == Form::OldItems && !self.op.is_in_format_1() {
                continue;
            }
            self.requests += 1;
            self.open.push(Open {
                number: self.requests,
                batch,
                sent: None,
                due,
                copies: 0,
                failures,
                is_answered: true,
                is_redirected: false,
                doubts: failures,
            });
        }
    }

    /// Takes the replies, and leaves a waker for further ones. False if there were none.
    fn take_replies(&mut self, waker: Option<&Waker>) -> bool {
        let mut old = Inbox {
            replies: vec![],
            waker: waker.cloned(),
            awaited: self.open.len(),
        };
        if let Some(inbox) = self.coordinator.inboxes.lock().get_mut(&self.number) {
            mem::swap(inbox, &mut old);
        }
        if old.replies.is_empty() {
            return false;
        }
        let now = self.coordinator.now();
        let mut requests = mem::take(&mut self.open);
        for reply in &mut old.replies {
            if let Ok(at) = requests.binary_search_by_key(&reply.id.number, |open| open.number) {
                self.take_reply(&mut requests[at], reply, now);
            }
        }
        requests.retain(|open| !open.batch.members.is_empty());
        requests.append(&mut self.open);
        self.open = requests;
        true
    }

    /// A pause that has doubled so often. Several copies have to get through before the caller
    /// gives up.
    fn pause(&self, first: Nanos, doublings: u32) -> Nanos {
        let pause = first * (1 << doublings.min(10));
        pause
            .min(LONGEST_PAUSE)
            .min(self.patience / 8)
            .max(FIRST_PAUSE)
    }

    /// Sends a copy of the request. If that is not possible, it fails the items and returns false.
    fn send(&mut self, open: &mut Open, now: Timestamp) -> bool {
        let host = &self.coordinator.host;
        let is_old = open.sent.get_or_insert(now).saturating_plus(FIRST_SILENCE) < now;
        if !mem::take(&mut open.is_answered) || is_old && !self.op.waits() {
            open.failures = open.failures.saturating_add(1);
            open.doubts = if mem::take(&mut open.is_redirected) {
                0
            } else {
                open.doubts.saturating_add(1)
            };
        }
        if self.op.waits() {
            // The time in which its task was not polled is no silence of the other node.
            self.gives_up = self.gives_up.saturating_plus(now.nanos_since(open.due));
        }
        // Multiples of the golden ratio spread evenly over the items.
        let fraction = u64::from(open.failures.wrapping_mul(0x9e37_79b9));
        let item = &self.items
            [open.batch.members[((fraction * open.batch.members.len() as u64) >> 32) as usize]];
        let position = item.target.place.start();
        let is_here = host.has_shard_at(position);
        let mut items = SmallVec::<[_; 16]>::new();
        let mut summaries = SmallVec::<[_; 1]>::new();
        for own in open.batch.parts(&self.items) {
            match open.batch.form {
                Form::Summaries => summaries.push(summarize(&self.items, own)),
                Form::Items | Form::OldItems => items.push(&self.items[own[0]]),
            }
        }
        let mut request = Request {
            id: RequestId {
                origin: self.coordinator.origin,
                call: self.number,
                number: open.number,
            },
            format: open.batch.format(),
            expected: open.batch.node,
            asks_leader: false,
            op: &self.op,
            earlier: self.earlier.as_deref(),
            items: &items,
            summaries: &summaries,
        };
        // This node may be a leader that was deposed, and the courier may know better.
        let is_sent = (!is_here || !open.failures.is_multiple_of(2)) && {
            let leader = self.coordinator.leader(position, open);
            request.asks_leader = leader.is_none() || open.failures > 0;
            host.send(item.target.place.first(), leader, &request)
        };
        if !is_sent && is_here {
            host.serve(&request);
        } else if !is_sent {
            drop(items);
            self.fail(open, &AcquireError::NotForwarding);
            return false;
        }
        let silence = self.pause(FIRST_SILENCE.min(nanos(item.ttl) / 8), open.copies);
        open.due = now
            .saturating_plus(silence)
            .saturating_plus((SILENCE_PER_CALL * self.load).min(LONGEST_PAUSE));
        open.copies = open.copies.saturating_add(1);
        true
    }

    /// A request that is over loses its items.
    fn take_reply(&mut self, open: &mut Open, reply: &mut Reply, now: Timestamp) {
        if open.batch.members.is_empty() {
            return;
        }
        reply.node = reply.node.or(open.batch.node);
        self.learn(&open.batch, reply);
        if reply.format != open.batch.format() {
            return self.ask(
                open.batch.members.drain(..),
                Form::OldItems,
                now,
                open.failures,
            );
        }
        let is_under_way = reply.verdicts.len() != open.batch.count;
        let has_progress = reply
            .verdicts
            .iter()
            .any(|verdict| matches!(verdict, Verdict::Done(_)));
        let is_misrouted = !has_progress && self.is_misrouted(open, reply);
        if is_under_way || is_misrouted || self.op.waits() && !has_progress {
            if is_under_way && self.op.waits() {
                self.gives_up = now.saturating_plus(self.patience);
            }
            let age = now.nanos_since(open.sent.unwrap_or(now));
            let due = now.saturating_plus(self.pause(age / 2, 0));

            open.due = open.due.min(due);
            if let Some(queued) = reply.queued.take() {
                if queued.needs_copy {
                    open.due = now;
                }
                if let Op::Lock(ask) = &mut self.op
                    && let Some(turn) = &mut ask.turn
                {
                    turn.ticket.get_or_insert(queued.ticket);
                }
                self.queued = Some(queued);
            }
            open.is_answered = is_under_way;
            open.is_redirected |= is_misrouted && !is_under_way;
            return;
        }
        let rest = self.take_verdicts(open, reply, now);
        open.batch.members.clear();
        if rest.is_empty() {
            return;
        }
        if has_progress || open.batch.form == Form::Summaries {
            self.ask(rest.iter().copied(), Form::Items, now, 0);
        } else {
            let due = now.saturating_plus(self.pause(FIRST_PAUSE, open.failures));
            self.ask(
                rest.iter().copied(),
                Form::Items,
                due,
                open.failures.saturating_add(1),
            );
        }
    }

    /// Whether the reply is that of a node with none of the request's shards.
    fn is_misrouted(&self, open: &Open, reply: &Reply) -> bool {
        if !reply
            .verdicts
            .iter()
            .all(|verdict| matches!(verdict, Verdict::Elsewhere))
        {
            return false;
        }
        if open.batch.form != Form::Summaries {
            return true;
        }
        let routes = self.coordinator.routes.lock();
        let is_there =
            |&index: &usize| routes.nodes.at(self.items[index].target.place.start()) == reply.node;
        reply.node != open.batch.node
            && open.copies < MOST_SUMMARIES
            && !open.batch.members.iter().any(is_there)
    }

    /// Adds the verdicts to the outcomes. Returns the items that have to be asked for again.
    fn take_verdicts(&mut self, open: &Open, reply: &Reply, now: Timestamp) -> Vec<usize> {
        let node = reply.node.filter(|_| reply.format == Format::Second);
        let mut rest = vec![];
        let mut divided = vec![];
        for (own, verdict) in open.batch.parts(&self.items).zip(&reply.verdicts) {
            let Verdict::Done(done) = verdict else {
                rest.extend_from_slice(own);
                continue;
            };
            let until = open.sent.unwrap_or(now).saturating_plus(done.lasts);
            let at_most = now.saturating_plus(done.lasts);
            let has_result = !matches!(done.result, Ok(Found::Nothing));
            for &index in own {
                let of_outcome = self.outcome_of(index);
                let outcome = &mut self.outcomes[of_outcome];
                outcome.until = outcome.until.min(until);
                outcome.at_most = outcome.at_most.min(at_most);
                outcome.is_durable &= done.is_durable;
                outcome.node = node.filter(|_| index == of_outcome && done.borders.is_empty());
                if has_result {
                    outcome.add(&done.result);
                }
            }
            if !done.borders.is_empty() {
                self.gives_up = now.saturating_plus(self.patience);
                divided.extend(own.iter().map(|&index| (index, &done.borders)));
            }
        }
        for (index, borders) in divided {
            self.add_pieces(index, borders, &mut rest);
        }
        rest
    }

    fn outcome_of(&self, index: usize) -> usize {
        index
            .checked_sub(self.outcomes.len())
            .map_or(index, |at| self.further[at])
    }

    /// Makes an item of each piece of a range behind the first border.
    #[cold]
    fn add_pieces(&mut self, index: usize, borders: &[Box<[u8]>], rest: &mut Vec<usize>) {
        for span in self.items[index]
            .target
            .place
            .divide(borders)
            .into_iter()
            .skip(1)
        {
            let mut piece = self.items[index].clone();
            piece.target.place = Place::Range(span);
            rest.push(self.items.len());
            self.further.push(self.outcome_of(index));
            self.items.to_mut().push(piece);
        }
    }

    fn learn(&self, batch: &Batch, reply: &Reply) {
        let (Some(node), Some(said)) = (reply.node, &reply.routes) else {
            return;
        };
        let mut routes = self.coordinator.routes.lock();
        // A deposed leader names itself.
        if !reply
            .verdicts
            .iter()
            .any(|verdict| matches!(verdict, Verdict::Later))
        {
            for (span, leader) in &said.leaders {
                routes.leaders.learn(span, *leader);
            }
        }
        if reply.format != batch.format() {
            routes.note_old(node);
        } else if batch.form != Form::Summaries {
            for (&index, verdict) in batch.members.iter().zip(&reply.verdicts) {
                if let Verdict::Elsewhere = verdict {
                    routes
                        .nodes
                        .forget(self.items[index].target.place.start(), node);
                }
            }
        }
        for span in &said.serves {
            routes.nodes.learn(span, node);
        }
    }

    fn fail(&mut self, open: &Open, error: &AcquireError) {
        for &index in &open.batch.members {
            let index = self.outcome_of(index);
            if self.outcomes[index].result.is_ok() {
                self.outcomes[index].result = Err(Box::new(error.clone()));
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
    /// Adds the result of one shard. An error of any piece counts.
    #[inline]
    fn add(&mut self, result: &Result<Found, Box<AcquireError>>) {
        let counts = match (&self.result, result) {
            (Ok(Found::Nothing), _) | (Ok(_), Err(_)) => true,
            (_, Ok(_)) => false,
            (Err(known), Err(_)) => **known == AcquireError::Unanswered,
        };
        if counts {
            self.result.clone_from(result);
        }
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        let mut inboxes = self.coordinator.inboxes.lock();
        let inbox = inboxes.remove(&self.number);
        shrink(&mut inboxes);
        drop(inboxes);
        drop(inbox);
    }
}
