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

use super::packing::{Form, summarize};
use super::tasks::Timer;
use super::{Coordinator, NEVER};
use crate::engine::seam::coordination::Place;
use crate::error::AcquireError;
use crate::node::wire::{
    Done, Earlier, Format, Found, Indexes, Item, Op, Reply, Request, RequestId, Verdict,
};
use crate::sync::Arc;
use crate::sync::shrink::shrink;
use crate::sync::wake::wake_one;
use crate::types::Timestamp;

/// A summary that reaches only wrong nodes is sent so often. Items find their nodes one by one.
const MOST_SUMMARIES: u32 = 4;
const FIRST_PAUSE: Duration = Duration::from_millis(2);
const FIRST_SILENCE: Duration = Duration::from_millis(250);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// Each call and item under way lengthens the wait for a reply by this, up to another
/// [`LONGEST_PAUSE`], so that a busy courier is not flooded with repeats.
const SILENCE_PER_CALL: Duration = Duration::from_micros(50);

/// By the numbers of their calls.
pub(super) type Inboxes = foldhash::HashMap<u64, Inbox>;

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
    /// The node that has answered for all of the item, if it reads summaries.
    pub(super) node: Option<u64>,
}

/// A request without its verdicts.
struct Open {
    request: Request,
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
    patience: Duration,
    gives_up: Timestamp,
    /// The number of calls and items under way, when it began.
    load: u32,
    timer: Timer<'c>,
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
            patience,
            gives_up: now.saturating_add(patience),
            load: u32::try_from(calls + items.len()).unwrap_or(u32::MAX),
            timer: self.timer(),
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
        inbox.replies.push(reply);
        let waker = inbox.waker.take();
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
        let call = self.get_mut();
        loop {
            let now = call.coordinator.now();
            let is_due = |open: &Open| open.due <= now;
            // No copy is sent whose reply is here.
            if call.open.iter().any(|open| is_due(open) && open.copies > 0) {
                call.take_replies(None);
            }
            if call.open.iter().any(is_due) {
                let mut requests = mem::take(&mut call.open);
                requests.retain_mut(|open| !is_due(open) || call.send(open, now));
                call.open = requests;
            }
            if !call.take_replies(Some(context.waker())) {
                if call.coordinator.is_closed() {
                    call.fail_all(&AcquireError::Closed);
                } else if call.gives_up <= now {
                    call.fail_all(&AcquireError::Unanswered);
                }
            }
            let Some(due) = call.open.iter().map(|open| open.due).min() else {
                return Poll::Ready(mem::take(&mut call.outcomes));
            };
            std::task::ready!(call.timer.poll(due.min(call.gives_up), context));
        }
    }
}

impl Call<'_> {
    /// Puts these items into requests.
    fn ask(
        &mut self,
        chosen: impl Iterator<Item = usize>,
        least: Form,
        due: Timestamp,
        failures: u32,
    ) {
        let items = &*self.items;
        let mut batches = SmallVec::new();
        self.coordinator.pack(items, chosen, least, &mut batches);
        self.open.reserve_exact(batches.len());
        for batch in &mut batches {
            let members = &mut batch.members;
            let mut summaries = SmallVec::new();
            let mut named = vec![];
            if batch.form == Form::OldItems {
                members.sort_by_key(|&index| items[index].target.place.start());
            }
            if batch.form == Form::Summaries {
                for own in members.chunk_by(|&one, &next| items[one].id == items[next].id) {
                    summaries.push(summarize(items, own));
                }
            } else {
                named = members.iter().map(|&index| items[index].clone()).collect();
            }
            self.requests += 1;
            self.open.push(Open {
                request: Request {
                    id: RequestId {
                        origin: self.coordinator.origin,
                        call: self.number,
                        number: self.requests,
                    },
                    format: if batch.form == Form::OldItems {
                        Format::First
                    } else {
                        Format::Second
                    },
                    expected: batch.node,
                    asks_leader: false,
                    op: self.op.clone(),
                    earlier: self.earlier.clone(),
                    items: named,
                    summaries,
                },
                indexes: mem::take(members),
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
        };
        if let Some(inbox) = self.coordinator.inboxes.lock().get_mut(&self.number) {
            mem::swap(inbox, &mut old);
        }
        if old.replies.is_empty() {
            return false;
        }
        let now = self.coordinator.now();
        for reply in &mut old.replies {
            self.take_reply(reply, now);
        }
        true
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
        let is_old = open.sent.get_or_insert(now).saturating_add(FIRST_SILENCE) < now;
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
        let item =
            &self.items[open.indexes[((fraction * open.indexes.len() as u64) >> 32) as usize]];
        let position = item.target.place.start();
        let is_here = host.has_shard_at(position);
        // This node may be a leader that was deposed, and the courier may know better.
        let is_sent = (!is_here || !open.failures.is_multiple_of(2)) && {
            let leader = self.coordinator.leader(position, open);
            open.request.asks_leader = leader.is_none() || open.failures > 0;
            host.send(item.target.place.first(), leader, &open.request)
        };
        if !is_sent && is_here {
            host.serve(&open.request);
        } else if !is_sent {
            self.fail(open, &AcquireError::NotForwarding);
            return false;
        }
        let silence = self.pause(FIRST_SILENCE.min(item.ttl / 8), open.copies);
        open.due = now.saturating_add(silence + (SILENCE_PER_CALL * self.load).min(LONGEST_PAUSE));
        open.copies = open.copies.saturating_add(1);
        true
    }

    fn take_reply(&mut self, reply: &mut Reply, now: Timestamp) {
        let Ok(at) = self
            .open
            .binary_search_by_key(&reply.id.number, |open| open.request.id.number)
        else {
            return;
        };
        let open = &self.open[at];
        let request = &open.request;
        reply.node = reply.node.or(request.expected);
        self.learn(request, reply);
        if reply.format != request.format {
            let open = self.open.remove(at);
            return self.ask(
                open.indexes.iter().copied(),
                Form::OldItems,
                now,
                open.failures,
            );
        }
        let is_under_way = reply.verdicts.len() != request.items.len() + request.summaries.len();
        let has_progress = reply
            .verdicts
            .iter()
            .any(|verdict| matches!(verdict, Verdict::Done(_)));
        let is_misrouted = !has_progress && self.is_misrouted(open, reply);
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
        let rest = self.take_verdicts(&open, reply, now);
        if rest.is_empty() {
            return;
        }
        if has_progress || open.request.items.is_empty() {
            self.ask(rest.iter().copied(), Form::Items, now, 0);
        } else {
            let due = now.saturating_add(self.pause(FIRST_PAUSE, open.failures));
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
        if open.request.summaries.is_empty() {
            return true;
        }
        let routes = self.coordinator.routes.lock();
        let is_there =
            |&index: &usize| routes.nodes.at(self.items[index].target.place.start()) == reply.node;
        reply.node != open.request.expected
            && open.copies < MOST_SUMMARIES
            && !open.indexes.iter().any(is_there)
    }

    /// Adds the verdicts to the outcomes. Returns the items that have to be asked for again.
    fn take_verdicts(&mut self, open: &Open, reply: &Reply, now: Timestamp) -> Vec<usize> {
        let node = reply.node.filter(|_| reply.format == Format::Second);
        let mut rest = vec![];
        let mut indexes = &open.indexes[..];
        for (at, verdict) in reply.verdicts.iter().enumerate() {
            let count = open.request.summaries.get(at).map_or(1, |summary| {
                indexes
                    .iter()
                    .take_while(|&&index| self.items[index].id == summary.id)
                    .count()
            });
            let own;
            (own, indexes) = indexes.split_at(count);
            let Verdict::Done(done) = verdict else {
                rest.extend_from_slice(own);
                continue;
            };
            let until = open.sent.unwrap_or(now).saturating_add(done.lasts);
            let at_most = now.saturating_add(done.lasts);
            for &index in own {
                let of_outcome = self.outcome_of(index);
                let outcome = &mut self.outcomes[of_outcome];
                outcome.until = outcome.until.min(until);
                outcome.at_most = outcome.at_most.min(at_most);
                outcome.node = node.filter(|_| index == of_outcome && done.borders.is_empty());
                outcome.add(done);
                if !done.borders.is_empty() {
                    self.gives_up = now.saturating_add(self.patience);
                    self.add_pieces(index, &done.borders, &mut rest);
                }
            }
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

    fn learn(&self, request: &Request, reply: &Reply) {
        let Some(node) = reply.node else {
            return;
        };
        let mut routes = self.coordinator.routes.lock();
        // A deposed leader names itself.
        if !reply
            .verdicts
            .iter()
            .any(|verdict| matches!(verdict, Verdict::Later))
        {
            for (span, leader) in &reply.leaders {
                routes.leaders.learn(span, *leader);
            }
        }
        if reply.format == request.format {
            for (item, verdict) in request.items.iter().zip(&reply.verdicts) {
                if let Verdict::Elsewhere = verdict {
                    routes.nodes.forget(item.target.place.start(), node);
                }
            }
        } else {
            routes.note_old(node);
        }
        for span in &reply.serves {
            routes.nodes.learn(span, node);
        }
    }

    fn fail(&mut self, open: &Open, error: &AcquireError) {
        for &index in &open.indexes {
            let index = self.outcome_of(index);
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
    /// Adds the result of one shard. An error of any piece counts.
    #[inline]
    fn add(&mut self, done: &Done) {
        self.is_durable &= done.is_durable;
        match (&self.result, &done.result) {
            (_, Ok(Found::Nothing)) => {}
            (Ok(Found::Nothing), _) | (Ok(_) | Err(AcquireError::Unanswered), Err(_)) => {
                self.result = done.result.clone()
            }
            _ => {}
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
