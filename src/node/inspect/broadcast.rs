//! A *broadcast* puts one question to all nodes that serve some spans.
//!
//! Each of its positions is in one of three states:
//!
//! | state | event | next state |
//! |---|---|---|
//! | in a gap | a node says that it serves the position | in the *subquery* for that node |
//! | in a subquery | the node has answered the last slice, or confirmed the end | done |
//! | in a subquery | the node has lost a part of it, or another node claims one | in a gap |
//!
//! All subqueries and the search of the gaps (`probes.rs`) run at once, under one deadline. So
//! silent nodes cost one timeout together. Any request may be retried: a list changes nothing, and
//! a second end finds nothing to end.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use super::merged::Merged;
use super::messages::{
    EndProgress, InspectionBody, InspectionId, InspectionQuestion, InspectionReply,
    InspectionRequest, InspectionTask, NodeHint, NodeLocation, SPAN_BYTES, Slice,
};
use super::probes::Probes;
use super::spans::SpanSet;
use super::{format, serve};
use crate::engine::seam::coordination::TargetPlace;
use crate::node::Node;
use crate::node::pacing::backoff;
use crate::routing::Span;
use crate::sync::Arc;
use crate::sync::wake::catch_panic;
use crate::types::Timestamp;

/// The first pause before a request is retried.
const SILENCE: Duration = Duration::from_millis(50);
/// The first pause before a node is asked again that was not ready.
const BACKOFF: Duration = Duration::from_millis(2);
/// Pauses double until so many fit into the timeout.
const LEAST_ROUNDS: u32 = 16;
/// So many copies of a request follow a misrouted one at once, for a transport that takes its nodes
/// in turn.
const QUICK_COPIES: u32 = 16;
/// The number of all requests without a task.
const PROBE: u64 = 0;

/// Where and for how long to ask.
#[derive(Clone)]
pub(super) struct Scope {
    pub(super) node: Node,
    pub(super) spans: SpanSet,
    pub(super) timeout: Duration,
    /// The shards that the caller knows.
    pub(super) shards: Vec<Span>,
    /// Ends the broadcast that is under way, whatever the node's clock says.
    pub(super) is_overdue: Arc<AtomicBool>,
}

/// The work for one node.
struct Subquery {
    node: u64,
    leader: Option<u64>,
    spans: SpanSet,
    slice: Slice,
    /// That of the request for this slice.
    number: u64,
    /// How often it was sent.
    copies: u32,
    /// How often the pause has doubled.
    doublings: u32,
    due: Timestamp,
}

struct Broadcast<'s> {
    scope: &'s Scope,
    question: InspectionQuestion,
    number: u64,
    requests: u64,
    gaps: SpanSet,
    subqueries: Vec<Subquery>,
    probes: Probes,
    rounds: u32,
    next_round: Timestamp,
    /// The nodes whose subqueries have failed, each time. They get a pause before the next one.
    setbacks: Vec<u64>,
    merged: Merged,
}

impl Scope {
    /// Returns the findings, and the spans that have not answered.
    pub(super) async fn broadcast(&self, question: InspectionQuestion) -> (Merged, SpanSet) {
        let engine = self.node.engine();
        let Some(coordinator) = engine.any_coordinator() else {
            return (Merged::default(), self.spans.clone());
        };
        let inspections = &engine.node_state().inspections;
        let start = coordinator.now();
        let deadline = start.saturating_add(self.timeout);
        let mut broadcast = Broadcast::new(self, question, coordinator.next_number(), start);
        let number = broadcast.number;
        inspections.open_inbox(number);
        let _inbox = scopeguard::guard((), |()| inspections.close_inbox(number));
        broadcast.begin(start);
        while let Some(due) = broadcast.send(coordinator.now()) {
            let mut sleep = pin!(coordinator.sleep_until(due.min(deadline)));
            let mut has_yielded = false;
            poll_fn(|context| {
                // Replies may come at once, for as long as a scan takes. Other tasks have to run.
                if !std::mem::replace(&mut has_yielded, true) {
                    context.waker().wake_by_ref();
                    return Poll::Pending;
                }
                if self.is_overdue.load(Ordering::Relaxed)
                    || inspections.poll_replies(number, context).is_ready()
                {
                    return Poll::Ready(());
                }
                sleep.as_mut().poll(context).map(drop)
            })
            .await;
            let now = coordinator.now();
            for reply in inspections.take_replies(number) {
                broadcast.take(reply, now);
            }
            let is_overdue = self.is_overdue.swap(false, Ordering::Relaxed);
            if is_overdue || now >= deadline || coordinator.is_closed() {
                break;
            }
        }
        let unfinished = broadcast
            .subqueries
            .into_iter()
            .flat_map(|own| own.spans.into_vec());
        (
            broadcast.merged,
            broadcast.gaps.with(&SpanSet::of(unfinished)),
        )
    }

    /// A pause that has doubled so often.
    fn pause(&self, first: Duration, doublings: u32) -> Duration {
        backoff(first, doublings.min(5), self.timeout / LEAST_ROUNDS).max(BACKOFF)
    }

    /// Hands a request to the transport. False if there is none.
    fn send(&self, request: &InspectionRequest, leader: Option<u64>) -> bool {
        let Some(transport) = self.node.engine().transport() else {
            return false;
        };
        let place = TargetPlace::of(self.node.routing.span_at(&request.position));
        let bytes = format::write_request(self.node.fingerprint, request);
        catch_panic(|| transport.send(place, leader, Arc::new(bytes.into())));
        true
    }

    fn serve_here(&self, request: &InspectionRequest) {
        let inspections = &self.node.engine().node_state().inspections;
        inspections.deliver(serve::reply(&self.node, request));
    }
}

impl<'s> Broadcast<'s> {
    fn new(scope: &'s Scope, question: InspectionQuestion, number: u64, now: Timestamp) -> Self {
        Self {
            scope,
            question,
            number,
            requests: PROBE,
            gaps: scope.spans.clone(),
            subqueries: vec![],
            probes: Probes::default(),
            rounds: 0,
            next_round: now.saturating_add(scope.pause(SILENCE, 0)),
            setbacks: vec![],
            merged: Merged::default(),
        }
    }

    fn request(
        &self,
        number: u64,
        position: Vec<u8>,
        task: Option<InspectionTask>,
    ) -> InspectionRequest {
        let id = InspectionId {
            origin: self.scope.node.engine().origin,
            broadcast: self.number,
            number,
        };
        InspectionRequest { id, position, task }
    }

    /// Starts from what this node knows.
    fn begin(&mut self, now: Timestamp) {
        self.probes
            .add_hints(self.scope.shards.iter().map(|shard| NodeHint {
                position: shard.start().to_vec(),
                leader: None,
            }));
        self.ask_own_node(now);
    }

    fn ask_own_node(&mut self, now: Timestamp) {
        if let Some(first) = self.gaps.as_slice().first() {
            let node = &self.scope.node;
            let located = serve::locate(node, first.start());
            self.take_location(node.engine().origin, &located, now);
        }
    }

    /// Sends the requests that are due. Returns when the next one is, unless the broadcast is over.
    fn send(&mut self, now: Timestamp) -> Option<Timestamp> {
        let has_transport = self.scope.node.engine().transport().is_some();
        if !self.gaps.is_empty() {
            let mut probes = self.probes.news(&self.gaps);
            if now >= self.next_round {
                self.ask_own_node(now);
                probes.extend(self.probes.round(&self.gaps));
                self.rounds += 1;
                self.next_round = now.saturating_add(self.scope.pause(SILENCE, self.rounds));
            }
            for NodeHint { position, leader } in probes {
                self.scope
                    .send(&self.request(PROBE, position, None), leader);
            }
        }
        for at in 0..self.subqueries.len() {
            if self.subqueries[at].due <= now {
                self.send_subquery(at, now);
            }
        }
        let next_round = (has_transport && !self.gaps.is_empty()).then_some(self.next_round);
        self.subqueries
            .iter()
            .map(|own| own.due)
            .chain(next_round)
            .min()
    }

    fn send_subquery(&mut self, at: usize, now: Timestamp) {
        let subquery = &self.subqueries[at];
        let mut question = self.question.clone();
        if let InspectionQuestion::List(listing) = &mut question {
            listing.last = self.merged.last;
        }
        let task = InspectionTask {
            node: subquery.node,
            spans: subquery.spans.clone(),
            slice: subquery.slice,
            question,
        };
        // The node may have lost any of its spans, or its lead. So copies take other ways too. The
        // choice has no period, which could match that of a transport that takes its nodes in turn.
        let is_direct = subquery.copies.count_ones().is_multiple_of(2);
        let spans = subquery.spans.as_slice();
        let position = spans[subquery.copies as usize % spans.len()]
            .start()
            .to_vec();
        let request = self.request(subquery.number, position, Some(task));
        let is_here = subquery.node == self.scope.node.engine().origin;
        if is_here && is_direct
            || !self
                .scope
                .send(&request, subquery.leader.filter(|_| is_direct))
        {
            self.scope.serve_here(&request);
        }
        let subquery = &mut self.subqueries[at];
        subquery.due = now.saturating_add(self.scope.pause(2 * SILENCE, subquery.doublings));
        subquery.copies += 1;
        subquery.doublings += 1;
    }

    fn take(&mut self, reply: InspectionReply, now: Timestamp) {
        let mut subqueries = self.subqueries.iter();
        let at = subqueries.position(|subquery| subquery.number == reply.id.number);
        let own = at.filter(|&at| self.subqueries[at].node == reply.node);
        match (reply.body, own) {
            (InspectionBody::Located(located), _) => {
                if let Some(at) = own {
                    self.give_up(at);
                } else if let Some(at) = at.filter(|&at| self.subqueries[at].copies <= QUICK_COPIES)
                {
                    self.subqueries[at].due = now;
                    self.subqueries[at].doublings = 0;
                }
                self.take_claims(reply.id.number, reply.node, &located.serves);
                self.take_location(reply.node, &located, now);
            }
            (InspectionBody::Found(findings, next), Some(at)) => {
                self.merged.add(&self.question, findings);
                let subquery = self.subqueries.swap_remove(at);
                if let Some(slice) = next {
                    self.add_subquery(subquery.node, subquery.leader, subquery.spans, now)
                        .slice = slice;
                }
            }
            (InspectionBody::Ending(ending), Some(at)) => self.take_ending(at, &ending, now),
            // A retry, or the answer for a subquery that was given up.
            (_, None) => {}
        }
    }

    fn take_ending(&mut self, at: usize, ending: &EndProgress, now: Timestamp) {
        let subquery = &mut self.subqueries[at];
        self.merged
            .counts
            .entry(subquery.number)
            .or_insert(ending.counts);
        subquery.spans = subquery.spans.without(&ending.confirmed);
        if subquery.spans.is_empty() {
            self.subqueries.swap_remove(at);
        } else if ending.is_pending {
            subquery.due = now.saturating_add(self.scope.pause(BACKOFF, subquery.copies - 1));
            subquery.doublings = 0;
        } else {
            self.give_up(at);
        }
    }

    /// Gives up the subqueries of other nodes for spans that this one serves, if they are in doubt.
    fn take_claims(&mut self, request: u64, node: u64, serves: &SpanSet) {
        for at in (0..self.subqueries.len()).rev() {
            let subquery = &self.subqueries[at];
            let is_in_doubt = subquery.number == request || subquery.copies > 1;
            if subquery.node != node && is_in_doubt && !subquery.spans.within(serves).is_empty() {
                self.give_up(at);
            }
        }
    }

    fn give_up(&mut self, at: usize) {
        let subquery = self.subqueries.swap_remove(at);
        self.gaps = self.gaps.with(&subquery.spans);
        self.setbacks.push(subquery.node);
    }

    /// Gives the node the gaps that it serves.
    fn take_location(&mut self, node: u64, located: &NodeLocation, now: Timestamp) {
        self.probes.learn(located);
        if let Some(roster) = &located.roster {
            self.merged.rosters.add(node, roster);
        }
        let spans = self.gaps.within(&located.serves).fitting(&[], SPAN_BYTES);
        if spans.is_empty() {
            return;
        }
        self.gaps = self.gaps.without(&spans);
        let due = match self.setbacks.iter().filter(|&&own| own == node).count() {
            0 | 1 => now,
            count => now.saturating_add(self.scope.pause(BACKOFF, count as u32)),
        };
        self.add_subquery(node, located.leader, spans, due);
    }

    fn add_subquery(
        &mut self,
        node: u64,
        leader: Option<u64>,
        spans: SpanSet,
        due: Timestamp,
    ) -> &mut Subquery {
        self.requests += 1;
        let at = self.subqueries.len();
        self.subqueries.push(Subquery {
            node,
            leader,
            spans,
            slice: Slice::default(),
            number: self.requests,
            copies: 0,
            doublings: 0,
            due,
        });
        &mut self.subqueries[at]
    }
}
