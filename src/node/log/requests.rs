//! The splits, merges, hand-overs and moves that a leader was asked for. It makes one at a time.
//!
//! None of this is replicated. Each request takes effect by one command, so the next leader finds
//! it either made or not begun, and opens the shards that this one had frozen. (A move first splits
//! its span off, and such a split stays.)

use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};

use super::change::ChangeReply;
use super::entry::{Action, Message, PeerLog};
use super::error::LogError;
use super::proposal::{PendingProposal, Proposal, ProposalTimer};
use super::setup::Setup;
use super::shipments::Shipments;
use super::state::ReplicatedState;
use crate::manager::Flush;
use crate::routing::{ShardError, Span};
use crate::types::{Epoch, Timestamp};

/// A hand-over is taken back after so many times the base timeout without a claim.
const HAND_OVER: u32 = 3;

pub(super) enum Request {
    /// Changes nothing.
    Ready,
    Split(Span, Span),
    Merge(Span, Span),
    HandOver,
    Move {
        span: Span,
        to: u64,
    },
}

#[derive(Default)]
pub(super) struct Requests {
    queue: VecDeque<(Request, ChangeReply)>,
    /// The stage of the first request.
    stage: ChangeStage,
    pub(super) shipments: Shipments,
}

#[derive(Default)]
enum ChangeStage {
    #[default]
    New,
    Offered {
        nonce: u64,
        offer: PendingProposal,
    },
    Accepted(PeerLog),
    /// The shards in the span are frozen. The command follows when their changes have committed.
    Flushing {
        span: Span,
        flushes: Vec<Flush>,
        then: Action<'static>,
    },
    Yielded(Timestamp),
    /// Its last command is under way.
    Ending,
}

/// The result of a look at the first request.
enum NextChangeStep {
    Command(Action<'static>),
    /// It has reached another stage, or has left the queue.
    Again,
    Wait,
}

impl Requests {
    pub(super) fn push(&mut self, request: Request, reply: ChangeReply) {
        debug_assert!(
            !self.queue.is_empty() || matches!(self.stage, ChangeStage::New),
            "no request inherits a stage"
        );
        self.queue.push_back((request, reply));
    }

    pub(super) fn has_frozen_shards(&self) -> bool {
        matches!(
            self.stage,
            ChangeStage::Flushing { .. } | ChangeStage::Yielded(_) | ChangeStage::Ending
        )
    }

    /// Fails all callers. A request that has frozen shards is still brought to its end.
    pub(super) fn fail(&mut self, error: &LogError) {
        for (_, reply) in &self.queue {
            reply.send(Err(error.clone()));
        }
        self.shipments.fail(error);
        if self.has_frozen_shards() {
            debug_assert!(
                !self.queue.is_empty(),
                "frozen shards have a request that thaws them"
            );
            self.queue.truncate(1);
        } else {
            self.queue.clear();
            self.stage = ChangeStage::New;
        }
    }

    /// The next proposal for another log.
    pub(super) fn message(
        &mut self,
        setup: &Setup,
        state: &ReplicatedState,
        timer: &mut ProposalTimer,
    ) -> Option<Proposal> {
        if let ChangeStage::Offered { offer, .. } = &mut self.stage
            && let Some(offer) = offer.take(&setup.node.retry_throttle, timer)
        {
            return Some(offer);
        }
        self.shipments.proposal(setup, state, timer)
    }

    pub(super) fn note_accept(&mut self, from: PeerLog, answered: u64) {
        if let Some((Request::Move { to, .. }, _)) = self.queue.front()
            && *to == from.id
            && matches!(self.stage, ChangeStage::Offered { nonce, .. } if nonce == answered)
        {
            self.stage = ChangeStage::Accepted(from);
        }
    }

    /// Called when the leader's command has had its effect.
    pub(super) fn note_command(&mut self, action: &Action<'_>, now: Timestamp) {
        let (ChangeStage::Ending, Some((_, reply))) = (&self.stage, self.queue.front()) else {
            return;
        };
        match action {
            Action::Yield => {
                reply.send(Ok(()));
                self.stage = ChangeStage::Yielded(now);
            }
            Action::Leave { to, .. } => self.await_arrival(*to),
            _ => self.finish(Ok(())),
        }
    }

    #[inline(never)]
    fn finish(&mut self, result: Result<(), LogError>) {
        debug_assert!(!self.queue.is_empty(), "a request is under way");
        self.stage = ChangeStage::New;
        if let Some((_, reply)) = self.queue.pop_front() {
            reply.send(result);
        }
    }

    /// Fails the first move, and the others to that silent log whose spans are still here. So later
    /// requests wait for only one timeout.
    fn fail_moves_to(&mut self, log: u64, state: &ReplicatedState) {
        self.finish(Err(unanswered(log)));
        self.queue.retain(|(request, reply)| {
            let is_affected = match request {
                Request::Move { span, to } => *to == log && state.shards.covers(span),
                _ => false,
            };
            if is_affected {
                reply.send(Err(unanswered(log)));
            }
            !is_affected
        });
    }

    fn await_arrival(&mut self, to: PeerLog) {
        debug_assert!(!self.queue.is_empty(), "a request is under way");
        self.stage = ChangeStage::New;
        if let Some((_, reply)) = self.queue.pop_front() {
            self.shipments.watch(to, reply);
        }
    }

    /// The next command, which the caller proposes. No other one is under way.
    pub(super) fn command(
        &mut self,
        setup: &Setup,
        state: &ReplicatedState,
        timer: &mut ProposalTimer,
    ) -> Option<Action<'static>> {
        while !self.queue.is_empty() {
            match self.advance(setup, state, timer) {
                Ok(NextChangeStep::Command(action)) => return Some(action),
                Ok(NextChangeStep::Again) => {}
                Ok(NextChangeStep::Wait) => break,
                Err(error) => {
                    debug_assert!(
                        !self.has_frozen_shards(),
                        "a failure leaves no shard frozen"
                    );
                    self.finish(Err(error));
                }
            }
        }
        None
    }

    fn advance(
        &mut self,
        setup: &Setup,
        state: &ReplicatedState,
        timer: &mut ProposalTimer,
    ) -> Result<NextChangeStep, LogError> {
        match (&self.stage, &self.queue[0].0) {
            (ChangeStage::New, _) => self.begin(setup, state, timer),
            (ChangeStage::Offered { offer, .. }, &Request::Move { to, .. })
                if offer.has_timed_out() =>
            {
                self.fail_moves_to(to, state);
                Ok(NextChangeStep::Again)
            }
            (&ChangeStage::Accepted(to), Request::Move { span, .. }) => {
                self.send_off(setup, state, span.clone(), to)
            }
            (ChangeStage::Flushing { .. }, _) => Ok(self.after_flushes()),
            (&ChangeStage::Yielded(since), _)
                if timer.has_passed(since, timer.commit_time() * HAND_OVER) =>
            {
                Ok(self.thaw(setup.whole(), Ok(())))
            }
            _ => Ok(NextChangeStep::Wait),
        }
    }

    /// A request that the state fulfils already succeeds. So a caller can retry it on the next
    /// leader.
    fn begin(
        &mut self,
        setup: &Setup,
        state: &ReplicatedState,
        timer: &ProposalTimer,
    ) -> Result<NextChangeStep, LogError> {
        let (action, reverse, whole) = match &self.queue[0].0 {
            Request::Ready => {
                self.finish(Ok(()));
                return Ok(NextChangeStep::Again);
            }
            Request::HandOver => return self.freeze(setup, state, setup.whole(), Action::Yield),
            &Request::Move { ref span, to } => {
                return self.offer(setup, state, &span.clone(), to, timer);
            }
            request @ (Request::Split(left, right) | Request::Merge(left, right)) => {
                let whole = left.join_or_fail(right)?;
                let split = Action::Split(left.clone(), right.clone());
                let merge = Action::Merge(left.clone(), right.clone());
                match request {
                    Request::Split(..) => (split, merge, whole),
                    _ => (merge, split, whole),
                }
            }
        };
        setup.node.routing.check(&whole)?;
        if state.allows(&reverse) {
            self.finish(Ok(()));
            return Ok(NextChangeStep::Again);
        }
        if !state.allows(&action) {
            return Err(absent(state, &whole));
        }
        check_epochs(setup, state, &whole)?;
        self.stage = ChangeStage::Ending;
        Ok(NextChangeStep::Command(action))
    }

    fn offer(
        &mut self,
        setup: &Setup,
        state: &ReplicatedState,
        span: &Span,
        to: u64,
        timer: &ProposalTimer,
    ) -> Result<NextChangeStep, LogError> {
        setup.node.routing.check(span)?;
        let has_left = state.left.covers(span)
            && state
                .left
                .overlapping(span)
                .all(|(_, left)| left.to == Some(to));
        if has_left || to == setup.id && state.shards.covers(span) {
            let mut departures = state.departures.iter();
            match departures.find(|(peer, own)| peer.id == to && own.span.overlaps(span)) {
                Some((&peer, _)) => self.await_arrival(peer),
                None => self.finish(Ok(())),
            }
            return Ok(NextChangeStep::Again);
        }
        shard_around(state, span)?;
        // The answer to an earlier offer may be that of a log that was deleted since.
        let nonce = RandomState::new().hash_one(to);
        let offer = PendingProposal::new(setup.message(state, to, Message::Offer { nonce }), timer);
        self.stage = ChangeStage::Offered { nonce, offer };
        Ok(NextChangeStep::Wait)
    }

    /// Splits the span off, and then freezes it.
    fn send_off(
        &mut self,
        setup: &Setup,
        state: &ReplicatedState,
        span: Span,
        to: PeerLog,
    ) -> Result<NextChangeStep, LogError> {
        debug_assert!(
            matches!(self.stage, ChangeStage::Accepted(peer) if peer == to),
            "a span is served until its target has answered"
        );
        if self.shipments.has_timed_out(to) {
            return Err(unanswered(to.id));
        }
        if state.departures.contains_key(&to) {
            return Ok(NextChangeStep::Wait);
        }
        let shard = shard_around(state, &span)?;
        if let Some((left, right)) = shard
            .split_at(span.start())
            .or_else(|| shard.split_at(span.end()))
        {
            check_epochs(setup, state, shard)?;
            return Ok(NextChangeStep::Command(Action::Split(left, right)));
        }
        self.freeze(setup, state, span.clone(), Action::Leave { span, to })
    }

    /// Freezes the shards in a span, so that also the locks commit for which no caller has waited.
    fn freeze(
        &mut self,
        setup: &Setup,
        state: &ReplicatedState,
        span: Span,
        then: Action<'static>,
    ) -> Result<NextChangeStep, LogError> {
        debug_assert!(
            !self.has_frozen_shards(),
            "one request at a time freezes shards"
        );
        check_epochs(setup, state, &span)?;
        let shards = state.shards.spans_in(&span);
        match hand_over(setup, &shards) {
            Ok(flushes) => {
                self.stage = ChangeStage::Flushing {
                    span,
                    flushes,
                    then,
                };
                Ok(NextChangeStep::Again)
            }
            Err(error) => Ok(self.thaw(span, Err(error.into()))),
        }
    }

    fn after_flushes(&mut self) -> NextChangeStep {
        match std::mem::replace(&mut self.stage, ChangeStage::Ending) {
            ChangeStage::Flushing {
                span,
                flushes,
                then,
            } if flushes.iter().all(|flush| flush.now().is_some()) => {
                if flushes.iter().all(|flush| flush.now() == Some(Ok(()))) {
                    NextChangeStep::Command(then)
                } else {
                    self.thaw(span, Err(LogError::NotCommitted))
                }
            }
            waiting => {
                self.stage = waiting;
                NextChangeStep::Wait
            }
        }
    }

    /// Takes the first request back, with that result for its caller.
    fn thaw(&mut self, span: Span, result: Result<(), LogError>) -> NextChangeStep {
        self.queue[0].1.send(result);
        self.stage = ChangeStage::Ending;
        NextChangeStep::Command(Action::Raise {
            span,
            above: Epoch::NONE,
        })
    }
}

/// Freezes these shards, and begins a flush of each.
fn hand_over(setup: &Setup, shards: &[Span]) -> Result<Vec<Flush>, ShardError> {
    setup.node.handler().freeze(shards)?;
    let mut flushes = vec![];
    for shard in shards {
        flushes.push(setup.journal.hand_over(shard)?);
    }
    Ok(flushes)
}

fn unanswered(log: u64) -> LogError {
    LogError::Unanswered {
        log,
        has_left: false,
    }
}

/// Fails unless the shards in the span could still thaw, and then be claimed.
#[inline(never)]
fn check_epochs(setup: &Setup, state: &ReplicatedState, span: &Span) -> Result<(), LogError> {
    let needed = state.epoch_of(span).saturating_add(3);
    Ok(setup.node.handler().check_epoch(needed, Epoch::NONE)?)
}

fn shard_around<'s>(state: &'s ReplicatedState, span: &Span) -> Result<&'s Span, LogError> {
    let shard = state.shards.find(span.start()).map(|(shard, _)| shard);
    shard
        .filter(|shard| shard.contains(span))
        .ok_or_else(|| absent(state, span))
}

fn absent(state: &ReplicatedState, span: &Span) -> LogError {
    let mut left = state.left.overlapping(span);
    match left.find_map(|(span, left)| Some((span.clone(), left.to?))) {
        Some((span, log)) => LogError::OtherLog { span, log },
        None => LogError::NoSuchShard { span: span.clone() },
    }
}
