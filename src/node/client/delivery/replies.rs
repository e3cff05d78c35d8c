//! What a reply means for its request. The head of `delivery.rs` has the table.

use std::mem;

use super::sending::FIRST_PAUSE;
use super::{Admission, Call, Open, Stage};
use crate::node::client::packing::{Batch, Form};
use crate::node::client::peers::{SHORTEST_TIMEOUT, Sample};
use crate::node::wire::waits::Queued;
use crate::node::wire::{Op, Reply, Verdict};
use crate::types::{Nanos, Timestamp};

/// A summary that reaches only wrong nodes is sent so often. Items find their nodes one by one.
const MOST_SUMMARIES: u32 = 4;
/// A request that is turned away so often is not just in a move or an election.
const QUICK_BOUNCES: u32 = 24;

impl Call<'_> {
    /// A request that is over loses its items.
    pub(super) fn take_reply(
        &mut self,
        open: &mut Open,
        reply: &mut Reply,
        arrived: Option<Timestamp>,
        now: Timestamp,
    ) {
        if open.batch.members.is_empty() {
            return;
        }
        reply.node = reply.node.or(open.batch.node);
        if reply.routes.is_some() {
            self.learn(&open.batch, reply);
        }
        if let Some(arrived) = arrived
            && reply.node != Some(self.coordinator.origin)
        {
            self.measure(open, reply, arrived, now);
        }
        self.leave_window(open, now);
        if let Some(queued) = &reply.queued {
            self.note_queued(**queued);
        }
        if reply.verdicts.len() != open.batch.count {
            return self.note_under_way(open, reply, now);
        }
        let has_progress = reply
            .verdicts
            .iter()
            .any(|verdict| matches!(verdict, Verdict::Done(_)));
        let is_misrouted = !has_progress && self.is_misrouted(open, reply);
        if is_misrouted || self.op.waits() && !has_progress {
            return self.note_bounce(open, is_misrouted, now);
        }
        let rest = self.take_verdicts(open, reply, now);
        open.batch.members.clear();
        if rest.is_empty() {
            return;
        }
        if has_progress || open.batch.form == Form::Summaries {
            self.ask(rest.iter().copied(), Form::Items, now, 0);
        } else {
            let due = now.saturating_plus(self.pause_after_bounces(open.failures));
            self.ask(
                rest.iter().copied(),
                Form::Items,
                due,
                open.failures.saturating_add(1),
            );
        }
    }

    /// Tells the peer of the reply's node how long that has taken.
    #[inline]
    fn measure(&self, open: &mut Open, reply: &Reply, arrived: Timestamp, now: Timestamp) {
        let is_for_first = !reply.is_for_retry;
        let is_final = !reply.verdicts.is_empty();
        if is_for_first {
            open.is_timed = is_final || !self.op.waits();
        }
        self.coordinator.with_peer(reply.node, now, |peer| {
            peer.note_reply(
                if is_for_first {
                    open.sent
                } else {
                    open.last_sent
                },
                arrived,
            );
            if open.is_timed && is_final {
                peer.note_round_trip(arrived.nanos_since(open.sent));
            }
            if is_for_first {
                peer.note_delay(Sample {
                    sent: open.sent,
                    arrived,
                    held: reply.held(),
                });
            }
        });
        if open.peer.is_none() {
            self.coordinator.peers.lock().get(None).note_success();
        }
    }

    #[inline]
    pub(super) fn leave_window(&self, open: &mut Open, now: Timestamp) {
        if mem::replace(&mut open.admission, Admission::Outside) != Admission::Outside {
            let name = self.name(open);
            self.coordinator
                .with_peer(open.peer, now, |peer| peer.leave(name));
        }
    }

    fn note_under_way(&mut self, open: &mut Open, reply: &Reply, now: Timestamp) {
        if self.op.waits() {
            self.gives_up = now.saturating_plus(self.overall_timeout);
        }
        let pause = self.pause(now.nanos_since(open.sent) / 2, 0);
        open.due = open.due.min(now.saturating_plus(pause));
        if open.stage != Stage::Queued {
            open.stage = Stage::UnderWay;
        }
        open.is_acknowledged = true;
        open.bounces = 0;
        if reply
            .queued
            .as_ref()
            .is_some_and(|queued| queued.needs_copy)
        {
            open.due = open.due.min(now);
            open.stage = Stage::Queued;
            open.is_told = true;
        }
    }

    /// Gives the later copies of a wait its turn.
    #[cold]
    fn note_queued(&mut self, queued: Queued) {
        if let Op::Lock(ask) = &mut self.op
            && let Some(turn) = &mut ask.turn
        {
            turn.joined.get_or_insert(queued.joined);
        }
        self.queued = Some(Box::new(queued));
    }

    /// The request was turned away. Its pauses begin anew, however long it has waited for its lock.
    #[cold]
    fn note_bounce(&mut self, open: &mut Open, is_misrouted: bool, now: Timestamp) {
        let position = self.addressee(open, open.failures).target.place.start();
        let named = self.coordinator.routes.lock().leaders.at(position);
        // Not twice in a row: two nodes may name each other.
        if is_misrouted && named.is_some() && named != open.leader && !open.has_followed {
            open.stage = Stage::Redirected;
            open.due = open.due.min(now);
        } else {
            open.stage = if is_misrouted {
                Stage::Misrouted
            } else {
                Stage::Deferred
            };
            let pause = self.pause_after_bounces(open.bounces);
            if let Op::Lock(ask) = &mut self.op
                && let Some(turn) = &mut ask.turn
            {
                turn.pause = u8::try_from(pause.to_duration().as_millis()).unwrap_or(u8::MAX);
            }
            open.due = open.due.min(now.saturating_plus(pause));
            open.bounces = open.bounces.saturating_add(1);
        }
        open.doublings = 0;
        open.is_acknowledged = false;
        open.is_told = false;
        open.is_timed = false;
    }

    fn pause_after_bounces(&self, bounces: u32) -> Nanos {
        let mut pause = self.pause(FIRST_PAUSE, bounces);
        if bounces < QUICK_BOUNCES {
            pause = pause.min(SHORTEST_TIMEOUT);
        }
        self.with_jitter(pause, bounces)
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

    fn learn(&self, batch: &Batch, reply: &Reply) {
        let Some(node) = reply.node else { return };
        let mut routes = self.coordinator.routes.lock();
        if batch.form != Form::Summaries {
            for (&index, verdict) in batch.members.iter().zip(&reply.verdicts) {
                if let Verdict::Elsewhere = verdict {
                    routes
                        .nodes
                        .forget(self.items[index].target.place.start(), node);
                }
            }
        }
        routes.learn(reply);
    }
}
