//! The calls of a coordinator and its links, as plain data. Calls, answers and the time go in.
//! Frames, ended calls and the next timeout come out, as [`CallEffects`]. `delivery.rs` has the
//! lock.
//!
//! A *call* is one operation for some items. It has one *request* for each node, until each item
//! has its result. A *link* carries the requests for one node (`wire/link.rs`). Those whose node is
//! unknown share a lane of their own: the node that gets them says what it serves.
//!
//! | file | job |
//! |---|---|
//! | this file | a call from its beginning to its end |
//! | `packing.rs`, `routes.rs` | which items travel together, and to which node |
//! | `requests.rs` | a request on its way between the links |
//! | `link.rs` | the state of one link |
//! | `admission.rs`, `hot_keys.rs` | credits for new work, and its refusal; waits on a slow node |
//! | `frames.rs` | the next frames of a link |
//! | `answers.rs`, `outcomes.rs` | what an answer means for its requests, and for their items |
//! | `silence.rs` | lost frames, keep-alives, and the search for a node's successor |
//!
//! # The stages of a request
//!
//! | stage | event | next stage |
//! |---|---|---|
//! | new | it is new work, and its link is overloaded | refused |
//! | unsent | its link has an open frame or room for one, and a credit if it needs one | sent |
//! | sent | a node has taken its frame | taken, on the link of that node |
//! | sent | its frame is lost | unsent |
//! | taken | the node has forgotten the link | unsent |
//! | sent, taken | it is turned away: `Elsewhere` or `Later` | paused, and then unsent |
//! | any | its node is overdue, and another one says that it serves the shard | unsent |
//! | any | verdicts | it is over; items without a result go into new requests |
//!
//! # Invariants
//!
//! - **Quiet waits.** A request is sent again only if it may be lost. So one that waits causes no
//!   traffic.
//! - **Same name.** A copy has the name of the first one. So a reply to any copy counts, with the
//!   times of the first. Requests are idempotent: no lock's safety depends on a link.
//! - **Taken by frame.** Only the acknowledgement of its last frame makes a request "taken". A
//!   reply may be that of an earlier copy, which its node has dropped since.
//!   `tests/spin/clusters/link.pml` checks it.
//! - **Untimed waits.** A wait for a lock has no timeout. It ends with its verdict, or with its
//!   caller.
//! - **Independent links.** Links share no window and no credits. So a dead node slows no call to
//!   another one.

mod admission;
mod answers;
mod frames;
mod hot_keys;
mod link;
mod outcomes;
mod packing;
mod requests;
mod routes;
mod silence;

use std::mem;
use std::task::Waker;
use std::time::Duration;

use slab::Slab;
use smallvec::SmallVec;

use self::hot_keys::HotKeys;
use self::link::NodeLinks;
pub(crate) use self::outcomes::ItemOutcome;
use self::packing::Form;
use self::requests::Open;
use self::routes::LearnedRoutes;
use super::deadlines::{DeadlineTicket, Deadlines, shrink_slab};
use super::{Coordinator, NEVER};
use crate::clock::limits::Drift;
use crate::engine::seam::coordination::TargetPlace;
use crate::engine::ticks::nanos;
use crate::error::AcquireError;
use crate::node::wire::link::OpenFrame;
use crate::node::wire::waits::WaitAcknowledgement;
use crate::node::wire::{Earlier, RequestItem, RequestOp};
use crate::routing::Span;
use crate::sync::Arc;
use crate::types::{Nanos, Timestamp};

/// So many clean-ups go on beyond the call timeout. The locks of further ones are left to expire.
const MOST_OVERDUE: usize = 1 << 16;

/// The arguments of a call.
pub(super) struct CallArguments {
    pub(super) op: RequestOp,
    pub(super) earlier: Option<Arc<Earlier>>,
    pub(super) items: Vec<RequestItem>,
    /// An outcome is `Unanswered` after this, unless it waits for a lock. For a range, it counts
    /// from the last piece, and for a watch from the last answer of its node.
    pub(super) timeout: Duration,
    /// Set if it frees or weakens locks. A shutdown waits for those that began before it.
    pub(super) cleans_up_since: Option<Timestamp>,
}

/// Names a call. Dropping it has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CallId(DeadlineTicket);

pub(super) type CallSequel =
    Box<dyn FnOnce(&Arc<Coordinator>, Vec<RequestItem>, Vec<ItemOutcome>) + Send>;

/// What follows a call.
pub(super) enum Awaiter {
    /// The call stays until the future takes it.
    Future(Option<Waker>),
    Sequel(CallSequel),
}

pub(super) struct PendingCall {
    number: u64,
    pub(super) op: RequestOp,
    earlier: Option<Arc<Earlier>>,
    /// Those of the caller, and then the further pieces of their ranges.
    pub(super) items: Vec<RequestItem>,
    /// For each further piece, the index of its outcome.
    further: Vec<usize>,
    pub(super) outcomes: Vec<ItemOutcome>,
    /// The slots of its requests.
    open: SmallVec<u32, 4>,
    timeout: Nanos,
    gives_up: Timestamp,
    cleans_up_since: Option<Timestamp>,
    is_overdue: bool,
    /// Its requests need credits.
    is_new_work: bool,
    pub(super) has_sent: bool,
    /// The last acknowledgement of its wait, until the caller takes it.
    pub(super) queued: Option<Box<WaitAcknowledgement>>,
    pub(super) awaiter: Awaiter,
}

impl PendingCall {
    pub(super) fn is_over(&self) -> bool {
        self.open.is_empty()
    }

    fn wake(&mut self, effects: &mut CallEffects) {
        if let Awaiter::Future(waker) = &mut self.awaiter {
            effects.wakers.extend(waker.take());
        }
    }
}

/// What the calls have to know of their own node. These run under the lock of the calls.
pub(crate) trait Whereabouts {
    /// Whether the shard at that position is on this node.
    fn has_shard_at(&self, position: &[u8]) -> bool;
    /// The leader of the log with that position, if this node has a replica of it.
    fn leader_at(&self, position: &[u8]) -> Option<u64>;
}

/// The surroundings of one change.
#[derive(Clone, Copy)]
pub(super) struct Moment<'m> {
    pub(super) now: Timestamp,
    pub(super) node: &'m dyn Whereabouts,
}

/// Where a frame goes.
pub(super) enum FrameAddress {
    ThisNode,
    /// To the node that serves the place, or leads its log under that name.
    Transport(TargetPlace, Option<u64>),
}

/// The work that a change leaves to its caller, outside of the lock.
#[derive(Default)]
pub(super) struct CallEffects {
    pub(super) frames: SmallVec<(FrameAddress, Arc<OpenFrame>), 1>,
    pub(super) wakers: Vec<Waker>,
    pub(super) sequels: Vec<(CallSequel, Vec<RequestItem>, Vec<ItemOutcome>)>,
    /// The error of each request that has had no verdict.
    pub(super) undelivered: Vec<AcquireError>,
    /// The numbers of copies after a loss, and after a refusal.
    pub(super) after_losses: usize,
    pub(super) after_refusals: usize,
}

impl CallEffects {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.frames.is_empty()
            && self.wakers.is_empty()
            && self.sequels.is_empty()
            && self.undelivered.is_empty()
    }
}

/// What a coordinator says about itself in each frame.
pub(crate) struct CoordinatorIdentity {
    pub(crate) origin: u64,
    pub(crate) fingerprint: u128,
    /// Unless it is the default.
    pub(crate) label: Option<String>,
}

/// How far the client or member of a node has shut down.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ShutdownStage {
    Running,
    /// It refuses waits, and still delivers its clean-ups.
    Stopping,
    /// It has given up its transport since.
    Stopped,
}

/// See the head of this file.
pub(super) struct Calls {
    identity: CoordinatorIdentity,
    drift: Drift,
    /// How long a caller waits for an answer.
    call_timeout: Nanos,
    has_transport: bool,
    service: ShutdownStage,
    is_closed: bool,
    all: Slab<Box<PendingCall>>,
    requests: Slab<Open>,
    links: NodeLinks,
    hot_keys: HotKeys,
    routes: LearnedRoutes,
    timeouts: Deadlines,
    pauses: Deadlines,
    /// The serial number of the last request, and the number of the last frame.
    last_request: u64,
    last_frame: u64,
    /// The number of clean-ups that have outlasted the call timeout.
    overdue: usize,
    pub(super) effects: CallEffects,
}

impl Calls {
    pub(super) fn new(identity: CoordinatorIdentity, drift: Drift, call_timeout: Duration) -> Self {
        Self {
            links: NodeLinks::new(identity.origin),
            identity,
            drift,
            call_timeout: nanos(call_timeout),
            has_transport: false,
            service: ShutdownStage::Running,
            is_closed: false,
            all: Slab::new(),
            requests: Slab::new(),
            hot_keys: HotKeys::default(),
            routes: LearnedRoutes::default(),
            timeouts: Deadlines::default(),
            pauses: Deadlines::default(),
            last_request: 0,
            last_frame: 0,
            overdue: 0,
            effects: CallEffects::default(),
        }
    }

    /// Begins a call. Its `number` is above those of all earlier ones.
    pub(super) fn begin(
        &mut self,
        number: u64,
        order: CallArguments,
        awaiter: Awaiter,
        is_new_work: bool,
        moment: Moment<'_>,
    ) -> CallId {
        let waits = order.op.waits();
        debug_assert!(!waits || order.items.len() == 1, "a wait is for one lock");
        let now = moment.now;
        let count = order.items.len();
        let form = if order.op.takes_summaries() {
            Form::Summaries
        } else {
            Form::Items
        };
        let timeout = nanos(order.timeout);
        let is_wait = waits && !order.op.is_watch();
        let gives_up = if is_wait {
            NEVER
        } else {
            now.saturating_plus(timeout)
        };
        let slot = self.all.insert(Box::new(PendingCall {
            number,
            op: order.op,
            earlier: order.earlier,
            items: order.items,
            further: vec![],
            outcomes: (0..count)
                .map(|_| ItemOutcome::blank(number, now))
                .collect(),
            open: SmallVec::new(),
            timeout,
            gives_up,
            cleans_up_since: order.cleans_up_since,
            is_overdue: false,
            is_new_work,
            has_sent: false,
            queued: None,
            awaiter,
        }));
        let ticket = DeadlineTicket { number, slot };
        let first_look = match order.cleans_up_since {
            Some(_) => gives_up.min(now.saturating_plus(self.call_timeout)),
            None => gives_up,
        };
        self.timeouts.add(first_look, ticket);
        if self.is_closed || self.service == ShutdownStage::Stopping && is_wait {
            self.all[slot]
                .outcomes
                .fill(ItemOutcome::failed(AcquireError::Closed));
        } else {
            self.ask(slot, 0..count, form, 0, moment);
        }
        self.end_if_over(slot);
        CallId(ticket)
    }

    pub(super) fn get_mut(&mut self, CallId(ticket): CallId) -> Option<&mut PendingCall> {
        let call = self.all.get_mut(ticket.slot)?;
        (call.number == ticket.number).then_some(call)
    }

    /// Takes out a call, and cancels its requests. The caller drops it outside of the lock.
    pub(super) fn take(&mut self, id: CallId, now: Timestamp) -> Option<Box<PendingCall>> {
        for request in mem::take(&mut self.get_mut(id)?.open) {
            self.note_given_up(request, now);
            self.abandon(request, now);
        }
        Some(self.remove(id.0.slot))
    }

    /// Takes out a call that [is over](PendingCall::is_over).
    pub(super) fn take_ended(&mut self, id: CallId) -> Box<PendingCall> {
        self.remove(id.0.slot)
    }

    fn remove(&mut self, slot: usize) -> Box<PendingCall> {
        let call = self.all.remove(slot);
        debug_assert!(call.is_over(), "no request outlives its call");
        self.overdue -= usize::from(call.is_overdue);
        shrink_slab(&mut self.all);
        shrink_slab(&mut self.requests);
        let all = &self.all;
        self.timeouts.prune(all.len(), |ticket| {
            (all.get(ticket.slot)).is_some_and(|call| call.number == ticket.number)
        });
        call
    }

    /// Hands a call without open requests to its awaiter.
    fn end_if_over(&mut self, slot: usize) {
        let call = &mut self.all[slot];
        if !call.is_over() {
            return;
        }
        if let Awaiter::Future(_) = call.awaiter {
            return call.wake(&mut self.effects);
        }
        let mut call = self.remove(slot);
        call.items.truncate(call.outcomes.len());
        if let Awaiter::Sequel(sequel) = call.awaiter {
            (self.effects.sequels).push((sequel, call.items, call.outcomes));
        }
    }

    /// Ends a request with that error for its items.
    #[cold]
    fn fail(&mut self, request: u32, error: AcquireError, now: Timestamp) {
        let open = self.abandon(request, now);
        let call = &mut self.all[open.call];
        call.open.retain(|own| *own != request);
        for &index in &open.batch.members {
            let index = call.outcome_of(index);
            call.outcomes[index].fail(&error);
        }
        // The caller of a heartbeat has had its error before.
        if call.op.renewal().is_none() || error != AcquireError::Unanswered {
            self.effects.undelivered.push(error);
        }
        self.end_if_over(open.call);
    }

    #[cold]
    fn fail_call(&mut self, slot: usize, error: &AcquireError, now: Timestamp) {
        for request in self.all[slot].open.clone() {
            self.fail(request, error.clone(), now);
        }
    }

    /// The outcomes that a call would have if it gave up now.
    pub(super) fn outcomes_so_far(&mut self, id: CallId) -> Option<Vec<ItemOutcome>> {
        let mut outcomes = self.get_mut(id)?.outcomes.clone();
        let call = &self.all[id.0.slot];
        for &request in &call.open {
            for &index in &self.requests[request as usize].batch.members {
                outcomes[call.outcome_of(index)].fail(&AcquireError::Unanswered);
            }
        }
        Some(outcomes)
    }

    /// When [`handle_timeout`](Self::handle_timeout) has to run next.
    #[inline]
    pub(super) fn next_timeout(&self) -> Timestamp {
        (self.timeouts.first().min(self.pauses.first())).min(self.links.due)
    }

    pub(super) fn handle_timeout(&mut self, moment: Moment<'_>) {
        let now = moment.now;
        while let Some(ticket) = self.timeouts.pop_due(now) {
            self.time_out(ticket, now);
        }
        while let Some(ticket) = self.pauses.pop_due(now) {
            self.end_pause(ticket, moment);
        }
        if self.links.due <= now {
            self.tend_links(moment);
        }
    }

    fn time_out(&mut self, ticket: DeadlineTicket, now: Timestamp) {
        let has_room = self.overdue < MOST_OVERDUE;
        let first = self
            .get_mut(CallId(ticket))
            .and_then(|call| call.open.first().copied());
        let Some(first) = first else { return };
        let watched = self.watched_until(first, now);
        let call = &mut self.all[ticket.slot];
        if watched > Timestamp::ZERO {
            call.gives_up = watched.saturating_plus(call.timeout.max(Nanos(1)));
        }
        let becomes_overdue = call.cleans_up_since.is_some() && !call.is_overdue;
        if call.gives_up > now && (has_room || !becomes_overdue) {
            call.is_overdue |= becomes_overdue;
            let gives_up = call.gives_up;
            self.overdue += usize::from(becomes_overdue);
            return self.timeouts.add(gives_up, ticket);
        }
        for request in call.open.clone() {
            let error = if self.lacks_credit(request, now) {
                AcquireError::Overloaded
            } else {
                AcquireError::Unanswered
            };
            self.note_given_up(request, now);
            self.fail(request, error, now);
        }
    }

    /// Takes the call timeout of a new transport. Without one, the calls to other nodes fail.
    pub(super) fn set_transport(&mut self, has_one: bool, call_timeout: Duration, now: Timestamp) {
        self.has_transport = has_one;
        self.call_timeout = nanos(call_timeout);
        self.service = match self.service {
            ShutdownStage::Stopping | ShutdownStage::Stopped if !has_one => ShutdownStage::Stopped,
            _ => ShutdownStage::Running,
        };
        if !has_one {
            for request in self.links.remote_requests() {
                self.fail(request, AcquireError::NotForwarding, now);
            }
        }
    }

    pub(super) fn is_withdrawn(&self) -> bool {
        self.service != ShutdownStage::Running
    }

    /// Fails all waits for locks, and later ones until the transport changes. Returns the operation
    /// and the items of each that a node may have.
    pub(super) fn refuse_waits(&mut self, now: Timestamp) -> Vec<(RequestOp, Vec<RequestItem>)> {
        self.service = ShutdownStage::Stopping;
        let mut sent = vec![];
        // One that is over may have a grant that its future has not taken yet.
        for slot in self.slots_where(|call| call.op.waits() && !call.op.is_watch()) {
            let call = &mut self.all[slot];
            if call.has_sent {
                sent.push((call.op.clone(), call.items.clone()));
            }
            call.outcomes
                .fill(ItemOutcome::failed(AcquireError::Closed));
            self.fail_call(slot, &AcquireError::Closed, now);
        }
        sent
    }

    /// Fails all calls, and all later ones.
    pub(super) fn close(&mut self, now: Timestamp) {
        self.is_closed = true;
        for slot in self.slots_where(|call| !call.is_over()) {
            self.fail_call(slot, &AcquireError::Closed, now);
        }
        self.links = NodeLinks::new(self.identity.origin);
    }

    fn slots_where(&self, is_chosen: fn(&PendingCall) -> bool) -> Vec<usize> {
        let chosen = self.all.iter().filter(|(_, call)| is_chosen(call));
        chosen.map(|(slot, _)| slot).collect()
    }

    pub(super) fn has_clean_ups_begun_by(&self, time: Timestamp) -> bool {
        let mut starts = self.all.iter().filter_map(|(_, call)| call.cleans_up_since);
        starts.any(|since| since <= time)
    }

    /// The spans that answers have named, each with the origin of its node.
    pub(super) fn known_places(&self) -> Vec<(Span, u64)> {
        self.routes.nodes.to_vec()
    }

    pub(super) fn node_at(&self, position: &[u8]) -> Option<u64> {
        self.routes.nodes.at(position)
    }
}
