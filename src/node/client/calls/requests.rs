//! A request on its way between the links. The head of `calls.rs` has its stages.

use smallvec::SmallVec;

use super::link::{OWN, RequestStay, SHORTEST_TIMEOUT, UNKNOWN};
use super::packing::{Form, PackedRequest};
use super::{Calls, Moment};
use crate::engine::ticks::nanos;
use crate::error::AcquireError;
use crate::node::client::deadlines::DeadlineTicket;
use crate::node::wire::link::LinkNumber;
use crate::node::wire::{RequestItem, RequestName, RequestOp};
use crate::types::{Nanos, Timestamp};

pub(super) const FIRST_PAUSE: Nanos = Nanos(2_000_000);
const LONGEST_PAUSE: Nanos = Nanos(1_000_000_000);
/// That of a clean-up whose caller has gone.
const LONGEST_IDLE_PAUSE: Nanos = Nanos(1 << 32);
/// A request that is turned away so often is not just in a move or an election.
const QUICK_BOUNCES: u32 = 24;
/// A cancellation waits so long for a frame, unless its request is in the way of others.
const CANCEL_DELAY: Nanos = Nanos(500_000_000);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DeliveryStage {
    /// It is on no link.
    Paused,
    /// It is on no link, and is about to fail with `Overloaded`.
    Refused,
    Unsent,
    /// In the frame with that number.
    Sent(u64),
    Taken,
}

/// Why a copy was sent in vain.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Setback {
    Lost,
    /// Its node can't answer for the shard now.
    Deferred,
    /// It has reached a node without its shards.
    Misrouted,
    /// And there is a better address.
    Redirected,
}

/// A request without its verdicts.
pub(super) struct Open {
    pub(super) serial: u64,
    /// The slot of its call.
    pub(super) call: usize,
    pub(super) batch: PackedRequest,
    pub(super) kind: RequestStay,
    pub(super) stage: DeliveryStage,
    /// Its link, and its index among the members of that.
    pub(super) lane: LinkNumber,
    at: u32,
    pub(super) has_credit: bool,
    /// In that of its key (`hot_keys.rs`).
    pub(super) is_in_line: bool,
    /// When its first copy and its last one were sent.
    pub(super) sent: Timestamp,
    pub(super) last_sent: Timestamp,
    pub(super) copies: u32,
    /// When it was last known to be in its queue.
    last_queued: Timestamp,
    /// How often its items were sent in vain. This chooses the one that it is addressed to.
    pub(super) failures: u32,
    /// The failures since it has last reached a wrong node, which has named the leader.
    pub(super) doubts: u32,
    /// The losses since a node has last turned it away. Each doubles its timeout.
    pub(super) losses: u32,
    /// How often it was turned away since it has last joined a queue.
    pub(super) bounces: u32,
    pub(super) setback: Option<Setback>,
    /// The leader that the transport was told for its last copy.
    pub(super) leader: Option<u64>,
    /// The frame of that copy had the address of another request.
    pub(super) was_passenger: bool,
}

/// An index below `count`. Multiples of the golden ratio spread evenly, and have no short period.
#[inline]
pub(super) fn spread(turn: u32, count: usize) -> usize {
    ((u64::from(turn.wrapping_mul(0x9e37_79b9)) * count as u64) >> 32) as usize
}

impl Calls {
    /// Puts these items of a call into requests. They have been sent in vain so often.
    pub(super) fn ask(
        &mut self,
        slot: usize,
        chosen: impl Iterator<Item = usize>,
        least: Form,
        failures: u32,
        moment: Moment<'_>,
    ) {
        let mut batches = SmallVec::new();
        self.pack(&self.all[slot].items, chosen, least, moment, &mut batches);
        for batch in batches.drain(..) {
            let call = &mut self.all[slot];
            let node = batch.node;
            self.last_request += 1;
            let request = self.requests.insert(Open {
                serial: self.last_request,
                call: slot,
                batch,
                kind: match &call.op {
                    op if !op.waits() => RequestStay::Prompt,
                    op if op.is_watch() => RequestStay::Watch,
                    _ => RequestStay::Wait,
                },
                stage: DeliveryStage::Paused,
                lane: UNKNOWN,
                at: 0,
                has_credit: false,
                is_in_line: false,
                sent: moment.now,
                last_sent: moment.now,
                copies: 0,
                last_queued: Timestamp::ZERO,
                failures,
                doubts: failures,
                losses: 0,
                bounces: 0,
                setback: (failures > 0).then_some(Setback::Deferred),
                leader: None,
                was_passenger: false,
            }) as u32;
            call.open.push(request);
            if let Some(bounces) = failures.checked_sub(1) {
                self.pause(request, bounces, moment.now);
            } else {
                let lane = node.map_or(UNKNOWN, |node| self.links.lane_of(node));
                if self.all[slot].is_new_work && !self.all[slot].has_sent {
                    self.admit(request, lane, moment.now);
                } else {
                    self.enqueue(request, lane);
                }
            }
        }
    }

    /// The request of that name, unless it is over.
    #[inline]
    pub(super) fn find(&self, name: RequestName) -> Option<&Open> {
        (self.requests.get(name.slot as usize)).filter(|open| open.serial == name.serial)
    }

    #[inline]
    pub(super) fn name_of(&self, request: u32) -> RequestName {
        RequestName {
            slot: request,
            serial: self.requests[request as usize].serial,
        }
    }

    /// The item to whose node a copy goes at that turn.
    #[inline]
    pub(super) fn addressee(&self, open: &Open, turn: u32) -> &RequestItem {
        let members = &open.batch.members;
        &self.all[open.call].items[members[spread(turn, members.len())]]
    }

    /// Takes a request off its link.
    #[inline]
    pub(super) fn detach(&mut self, request: u32) {
        let open = &mut self.requests[request as usize];
        match std::mem::replace(&mut open.stage, DeliveryStage::Paused) {
            DeliveryStage::Paused | DeliveryStage::Refused => return,
            DeliveryStage::Taken if open.bounces == 0 => {
                open.last_queued = self.links[open.lane].pace.heard;
            }
            _ => {}
        }
        let (lane, kind, at) = (open.lane, open.kind, open.at);
        self.return_credit(request);
        let members = &mut self.links[lane].members[kind as usize];
        members.swap_remove(at as usize);
        match members.get(at as usize) {
            Some(&moved) => self.requests[moved as usize].at = at,
            None if members.is_empty() => members.shrink_to(1 << 10),
            None => {}
        }
    }

    #[inline]
    pub(super) fn return_credit(&mut self, request: u32) {
        let open = &mut self.requests[request as usize];
        if std::mem::take(&mut open.has_credit) {
            let link = &mut self.links[open.lane];
            link.admission.used_credits -= 1;
            if !link.new_work.is_empty() {
                self.links.mark_ready(open.lane);
            }
        }
    }

    /// Puts a request on that link.
    #[inline]
    pub(super) fn attach(&mut self, request: u32, lane: LinkNumber, stage: DeliveryStage) {
        self.detach(request);
        let open = &mut self.requests[request as usize];
        let members = &mut self.links[lane].members[open.kind as usize];
        open.lane = lane;
        open.stage = stage;
        open.at = members.len() as u32;
        members.push(request);
    }

    /// Lets a copy of the request go with a next frame of that link.
    #[inline]
    pub(super) fn enqueue(&mut self, request: u32, lane: LinkNumber) {
        self.attach(request, lane, DeliveryStage::Unsent);
        let name = self.name_of(request);
        let open = &self.requests[request as usize];
        let link = &mut self.links[lane];
        if !self.all[open.call].is_new_work {
            link.urgent.push_back(name);
        } else if open.copies == 0 {
            link.new_work.push_back(name);
        } else {
            // A retry keeps its place ahead of the work that was never sent.
            link.new_work.push_front(name);
        }
        self.links.mark_ready(lane);
    }

    /// The same, for the link that is most likely by now.
    pub(super) fn route(&mut self, request: u32, moment: Moment<'_>) {
        let open = &self.requests[request as usize];
        let position = self.addressee(open, open.failures).target.place.start();
        // This node may be a leader that was deposed, and the transport may know better.
        let tries_here = open.failures.is_multiple_of(2) || !self.has_transport;
        let lane = match self.routes.nodes.at(position) {
            _ if tries_here && moment.node.has_shard_at(position) => OWN,
            Some(node) if node != self.identity.origin => self.links.lane_of(node),
            _ => UNKNOWN,
        };
        self.enqueue(request, lane);
    }

    /// Sends a request again whose last copy was in vain: at once, or after a pause.
    #[cold]
    pub(super) fn retry(&mut self, request: u32, setback: Setback, moment: Moment<'_>) {
        let open = &mut self.requests[request as usize];
        open.setback = Some(setback);
        open.failures = open.failures.saturating_add(1);
        open.doubts = match setback {
            Setback::Misrouted | Setback::Redirected => 0,
            Setback::Lost | Setback::Deferred => open.doubts.saturating_add(1),
        };
        open.losses = match setback {
            Setback::Lost => open.losses.saturating_add(1),
            _ => 0,
        };
        if let Setback::Lost | Setback::Redirected = setback {
            return self.route(request, moment);
        }
        let bounces = open.bounces;
        open.bounces = bounces.saturating_add(1);
        self.pause(request, bounces, moment.now);
    }

    /// The pause of a request that was turned away so often before.
    fn pause(&mut self, request: u32, bounces: u32, now: Timestamp) {
        self.detach(request);
        let open = &self.requests[request as usize];
        let is_overdue = self.all[open.call].is_overdue;
        let first = if is_overdue {
            LONGEST_PAUSE * 4
        } else {
            FIRST_PAUSE
        };
        let mut pause = self.doubled(open, first, bounces, now);
        if bounces < QUICK_BOUNCES && !is_overdue {
            pause = pause.min(SHORTEST_TIMEOUT);
        }
        if let RequestOp::Lock(ask) = &mut self.all[open.call].op
            && let Some(turn) = &mut ask.turn
        {
            turn.pause = u8::try_from(pause.to_duration().as_millis()).unwrap_or(u8::MAX);
        }
        // Pauses end at multiples of a power of two, so that their requests share a frame.
        let step = 1 << pause.0.ilog2();
        let end = (now.as_nanos().saturating_add(step / 2) / step + 1).saturating_mul(step);
        self.pause_until(request, Timestamp::from_nanos(end));
    }

    pub(super) fn pause_until(&mut self, request: u32, end: Timestamp) {
        let ticket = DeadlineTicket {
            number: self.requests[request as usize].serial,
            slot: request as usize,
        };
        self.pauses.add(end, ticket);
    }

    pub(super) fn end_pause(&mut self, ticket: DeadlineTicket, moment: Moment<'_>) {
        let open = self.requests.get(ticket.slot);
        let request = ticket.slot as u32;
        match open
            .filter(|open| open.serial == ticket.number)
            .map(|open| open.stage)
        {
            Some(DeliveryStage::Paused) => self.route(request, moment),
            Some(DeliveryStage::Refused) => {
                self.fail(request, AcquireError::Overloaded, moment.now);
            }
            _ => {}
        }
    }

    /// A pause that has doubled so often. Several copies have to get through before a caller gives
    /// up. Afterwards, the pauses of a clean-up grow with its age.
    #[inline]
    pub(super) fn doubled(
        &self,
        open: &Open,
        first: Nanos,
        doublings: u32,
        now: Timestamp,
    ) -> Nanos {
        let call = &self.all[open.call];
        let longest = if call.is_overdue {
            (now.nanos_since(call.cleans_up_since.unwrap_or(open.sent)) / 2)
                .clamp(LONGEST_PAUSE, LONGEST_IDLE_PAUSE)
        } else {
            LONGEST_PAUSE.min(self.call_timeout / 8)
        };
        let pause = first * (1 << doublings.min(12));
        pause.min(longest).min(call.timeout / 8).max(FIRST_PAUSE)
    }

    /// The time after which the answer to a copy is overdue, if so many have had none.
    #[inline]
    pub(super) fn timeout_of(&self, open: &Open, losses: u32, now: Timestamp) -> Nanos {
        let call = &self.all[open.call];
        let ttl = nanos(call.items[0].ttl);
        let link = &self.links[open.lane];
        let measured = link.pace.measured_timeout;
        // One further copy has to be in time, however slow the node was.
        let measured = measured.min(call.timeout / 2).min(ttl / 3);
        let timeout =
            (self.doubled(open, SHORTEST_TIMEOUT.min(ttl / 8), losses, now)).max(measured);
        // Earlier copies would keep the queue of an overloaded node full.
        timeout.max(link.pause(now))
    }

    /// Takes out a request. Its call has to drop its slot.
    #[inline]
    pub(super) fn remove_request(&mut self, request: u32) -> Open {
        self.detach(request);
        if self.requests[request as usize].is_in_line {
            self.leave_line(request);
        }
        self.requests.remove(request as usize)
    }

    /// The same for one without verdicts. Its node stops waiting for those.
    #[cold]
    pub(super) fn abandon(&mut self, request: u32, now: Timestamp) -> Open {
        let name = self.name_of(request);
        let open = &self.requests[request as usize];
        if open.kind != RequestStay::Prompt && open.copies > 0 && open.lane != UNKNOWN {
            // The request for a lock or an upgrade is given up by a call, whose frame takes this.
            let op = &self.all[open.call].op;
            let is_urgent = open.kind == RequestStay::Wait
                && !matches!(op, RequestOp::Lock(_) | RequestOp::Lease(_));
            self.cancel(open.lane, name, is_urgent, now);
        }
        self.remove_request(request)
    }

    pub(super) fn cancel(
        &mut self,
        lane: LinkNumber,
        name: RequestName,
        is_urgent: bool,
        now: Timestamp,
    ) {
        // A request that is paused may have lost its link.
        let Some(link) = self.links.get_mut(lane) else {
            return;
        };
        link.cancelled.push(name);
        if is_urgent {
            link.pace.needs_frame = true;
            self.links.mark_ready(lane);
        } else {
            self.links.send_by(lane, now.saturating_plus(CANCEL_DELAY));
        }
    }

    /// Until when a watch is known to be on a node that answers.
    pub(super) fn watched_until(&self, request: u32, now: Timestamp) -> Timestamp {
        let open = &self.requests[request as usize];
        match (open.kind, open.stage, open.bounces) {
            (RequestStay::Watch, DeliveryStage::Taken, 0) if open.lane == OWN => now,
            (RequestStay::Watch, DeliveryStage::Taken, 0) => {
                (self.links[open.lane].pace.heard).saturating_plus(LONGEST_PAUSE * 2)
            }
            (RequestStay::Watch, ..) => open.last_queued,
            _ => Timestamp::ZERO,
        }
    }
}
