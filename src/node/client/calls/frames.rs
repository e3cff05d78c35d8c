//! The next frames of a link: which requests they take, and where they go.

use std::mem;

use smallvec::SmallVec;

use super::link::{Joinable, OWN, RequestStay, SHORTEST_TIMEOUT, SentFrame, Size, UNKNOWN};
use super::packing::{Form, summarize};
use super::requests::{DeliveryStage, Open, Setback, spread};
use super::{Calls, FrameAddress, Moment};
use crate::engine::seam::coordination::TargetPlace;
use crate::error::AcquireError;
use crate::node::wire::link::{FrameHead, FrameWriter, LinkNumber, OpenFrame};
use crate::node::wire::{
    LinkRequest, LinkRequestId, MOST_BYTES, MOST_ITEMS, RequestName, RequestOp,
};
use crate::sync::Arc;
use crate::types::{Nanos, Timestamp};

/// Requests whose nodes are unknown travel alone, in up to so many frames. Further ones share one.
const UNKNOWN_WINDOW: usize = 32;
/// Between two frames beyond the window. So a long path delays no request by a round trip.
const SPACING: Nanos = Nanos(50_000_000);
/// A node counts as down after a silence of this length.
const DOWN: Nanos = Nanos(2_000_000_000);
/// A frame for such a node has so many at most.
const FEW_CANCELLATIONS: usize = 8;
/// No less than the bytes of a request besides its lists.
const REQUEST_SIZE: usize = 64;
/// The same for an entry of its earlier calls, or for a cancellation.
const ENTRY_SIZE: usize = 20;

/// Where a frame goes.
pub(super) struct FrameDestination {
    pub(super) place: TargetPlace,
    pub(super) leader: Option<u64>,
    /// The place may have another node or leader by now.
    pub(super) is_in_doubt: bool,
}

/// The requests for one frame.
#[derive(Default)]
struct FrameLoad {
    requests: SmallVec<RequestName, 2>,
    /// With those that the frame has already.
    size: Size,
}

impl Calls {
    /// Whether [`make_frames`](Self::make_frames) may have work.
    #[inline]
    pub(in crate::node::client) fn is_ready(&self) -> bool {
        !self.links.ready.is_empty()
    }

    /// Adds all frames that may go to the effects, or only those for this node.
    pub(in crate::node::client) fn make_frames(&mut self, only_own: bool, moment: Moment<'_>) {
        // Other nodes work on their frames while this one does.
        while !only_own && let Some(lane) = self.links.pop_ready(|lane| lane != OWN) {
            self.make_frames_of(lane, moment);
        }
        if self.links.pop_ready(|lane| lane == OWN).is_some() {
            self.make_frames_of(OWN, moment);
        }
    }

    fn make_frames_of(&mut self, lane: LinkNumber, moment: Moment<'_>) {
        if lane != OWN && !self.has_transport {
            for request in self.links[lane].requests() {
                self.fail(request, AcquireError::NotForwarding, moment.now);
            }
            let link = &mut self.links[lane];
            link.urgent.clear();
            link.new_work.clear();
            return;
        }
        self.join_open_frame(lane, moment.now);
        while !self.saves_frame(lane, moment.now)
            && let room @ 1.. = self.room(lane, moment.now)
        {
            let is_alone = match lane {
                UNKNOWN => room > 1 && !self.begins_with_retry(lane),
                _ => self.is_down(lane, moment.now),
            };
            let most = if is_alone { 1 } else { MOST_ITEMS };
            let frame = (self.last_frame + 1, Size::default());
            let load = self.gather(lane, frame, most, moment.now);
            if load.requests.is_empty() {
                break;
            }
            self.send_load(lane, load, moment);
        }
        if self.links[lane].has_unsent() {
            self.plan_unsent(lane, moment.now);
        }
        if self.links[lane].pace.needs_frame {
            self.send_keep_alive(lane, moment);
        }
    }

    /// Whether the link has only releases of dropped guards, which can ride on the next new work.
    /// That halves the frames of a node that has asked for pauses.
    #[inline]
    fn saves_frame(&self, lane: LinkNumber, now: Timestamp) -> bool {
        let link = &self.links[lane];
        let is_unawaited =
            |&name| (self.find(name)).is_none_or(|open| !self.all[open.call].op.is_awaited());
        now < link.releases_by(now)
            && (link.new_work.is_empty() || !link.has_credit(now))
            && link.urgent.iter().all(is_unawaited)
    }

    /// A node that is down gets small frames. They may all be in its queue when it is back.
    #[inline]
    pub(super) fn is_down(&self, lane: LinkNumber, now: Timestamp) -> bool {
        let link = &self.links[lane];
        let silence = link.pace.silence(now);
        lane != OWN && silence > DOWN && silence > link.pace.timeout()
    }

    /// Whether the next request was turned away before, or is a clean-up that no caller awaits.
    fn begins_with_retry(&self, lane: LinkNumber) -> bool {
        let link = &self.links[lane];
        let first = link.urgent.front().or(link.new_work.front());
        (first.and_then(|&name| self.find(name))).is_some_and(|open| {
            let was_turned_away = open.setback.is_some_and(|own| own != Setback::Lost);
            was_turned_away || self.all[open.call].is_overdue
        })
    }

    /// The number of frames that may go now.
    #[inline]
    fn room(&self, lane: LinkNumber, now: Timestamp) -> usize {
        let link = &self.links[lane];
        let (allowance, sent) = (link.admission.allowance, link.frames.len());
        if lane == UNKNOWN {
            UNKNOWN_WINDOW.saturating_sub(sent)
        } else if sent < allowance.window() {
            allowance.window() - sent
        } else {
            let is_due = now.nanos_since(link.pace.last_request) >= SPACING;
            let answers = !link.is_silent() && !self.is_down(lane, now);
            usize::from(is_due && sent < allowance.frames() && answers)
        }
    }

    /// Looks at a link with unsent requests again when time alone may let them go.
    #[cold]
    fn plan_unsent(&mut self, lane: LinkNumber, now: Timestamp) {
        let link = &self.links[lane];
        let spaced = link.pace.last_request.saturating_plus(SPACING);
        for time in [spaced, link.resumes_at(now), link.releases_by(now)] {
            if time > now {
                self.links.look_at(lane, time);
            }
        }
    }

    /// Adds requests to the link's last frame, if the transport has not read that yet.
    #[inline]
    fn join_open_frame(&mut self, lane: LinkNumber, now: Timestamp) {
        let is_down = self.is_down(lane, now);
        let link = &mut self.links[lane];
        let Some(mut joinable) = link.joinable.take().filter(|_| !is_down) else {
            return;
        };
        // A frame that was taken for lost has given up its requests.
        let is_last = (link.frames.back()).is_some_and(|own| own.number == joinable.number);
        let Some(frame) = joinable.frame.upgrade().filter(|_| is_last) else {
            return;
        };
        frame.extend(|writer| {
            let load = self.gather(lane, (joinable.number, joinable.size), MOST_ITEMS, now);
            let timeout = self.write_load(writer, &load, joinable.leader, None, now);
            joinable.size = load.size;
            let link = &mut self.links[lane];
            if let Some(sent) = link.frames.back_mut() {
                sent.timeout = sent.timeout.min(timeout);
                sent.requests.extend_from_slice_copy(&load.requests);
            }
            link.joinable = Some(joinable);
        });
    }

    /// Takes the next requests that fit into the frame with that number and size. Renewals and
    /// clean-ups come first.
    fn gather(
        &mut self,
        lane: LinkNumber,
        (frame, size): (u64, Size),
        most: usize,
        now: Timestamp,
    ) -> FrameLoad {
        let mut load = FrameLoad {
            size,
            ..FrameLoad::default()
        };
        let link = &mut self.links[lane];
        while load.requests.len() < most {
            let needs_credit = link.urgent.is_empty();
            let lacks_credit = needs_credit && !link.has_credit(now);
            let queue = if needs_credit {
                &mut link.new_work
            } else {
                &mut link.urgent
            };
            let Some(&name) = queue.front() else {
                link.urgent.shrink_to(MOST_ITEMS);
                link.new_work.shrink_to(MOST_ITEMS);
                break;
            };
            // A request that ends or changes its link leaves its name in the queue, so that nothing
            // has to search for it. Such names are skipped here.
            if let Some(open) = self.requests.get_mut(name.slot as usize)
                && (open.serial, open.stage, open.lane)
                    == (name.serial, DeliveryStage::Unsent, lane)
            {
                let call = &self.all[open.call];
                let earlier = call.earlier.as_deref();
                let entries = earlier.map_or(0, |own| own.rollbacks.len() + own.aborts.len());
                let head = REQUEST_SIZE + ENTRY_SIZE * entries + call.op.size_of_value();
                let bytes = load.size.bytes + open.batch.bytes + head;
                let items = load.size.items + open.batch.count;
                // An empty frame takes any request. Otherwise a large one would block its link.
                let is_full = load.size.items > 0 && (bytes > MOST_BYTES || items > MOST_ITEMS);
                if is_full || lacks_credit {
                    break;
                }
                open.has_credit = needs_credit;
                if needs_credit {
                    link.admission.used_credits += 1;
                    link.admission.admitted = now;
                }
                open.stage = DeliveryStage::Sent(frame);
                load.requests.push(name);
                load.size.items = items;
                load.size.bytes = bytes;
            }
            queue.pop_front();
        }
        load
    }

    /// The leader for the next copy of a request. This node's replica may lag, and the leader that
    /// an answer has named may be down or deposed. Then any node is to say who leads now.
    fn leader_for(&self, position: &[u8], open: &Open, moment: Moment<'_>) -> Option<u64> {
        let own = || moment.node.leader_at(position);
        let heard = || self.routes.leaders.at(position);
        // It has no period, which could match that of a transport that takes its nodes in turn.
        let coin = open.failures.count_ones().is_multiple_of(2);
        match (open.doubts, coin) {
            _ if open.setback == Some(Setback::Redirected) => heard(),
            (0, true) => own().or_else(heard),
            (0 | 1, false) => heard().or_else(own),
            _ => None,
        }
    }

    /// The destination of a frame, and the request whose address that is.
    fn destination_of(
        &mut self,
        lane: LinkNumber,
        load: &FrameLoad,
        moment: Moment<'_>,
    ) -> (FrameDestination, u32) {
        let slots = || load.requests.iter().map(|name| name.slot);
        let turn = self.requests[load.requests[0].slot as usize].failures;
        let in_turn = load.requests[spread(turn, load.requests.len())].slot;
        if lane != UNKNOWN && self.links[lane].is_silent() {
            // Each shard of the node may have a successor of its own.
            let link = &self.links[lane];
            let members = link.of_kind(RequestStay::Prompt);
            let other = members.get(spread(link.search.turn.reverse_bits(), members.len()));
            let in_turn = *other
                .filter(|_| self.is_down(lane, moment.now))
                .unwrap_or(&in_turn);
            return (
                self.probe_destination(lane, in_turn, false, moment),
                in_turn,
            );
        }
        // The address of a request that has failed could take all others to a wrong node.
        let healthy = slots().find(|&slot| self.requests[slot as usize].failures == 0);
        let request = healthy.filter(|_| lane != UNKNOWN).unwrap_or(in_turn);
        let open = &self.requests[request as usize];
        let place = self.addressee(open, open.failures).target.place.first();
        let leader = match lane {
            OWN => None,
            _ => self.leader_for(place.start(), open, moment),
        };
        let destination = FrameDestination {
            place,
            leader,
            is_in_doubt: open.failures > 0,
        };
        (destination, request)
    }

    fn send_load(&mut self, lane: LinkNumber, load: FrameLoad, moment: Moment<'_>) {
        let now = moment.now;
        let (destination, addressee) = self.destination_of(lane, &load, moment);
        let (mut writer, cancelled) = self.begin_frame(lane, &destination, &load, now);
        let leader = destination.leader;
        let timeout = self.write_load(&mut writer, &load, leader, Some(addressee), now);
        let is_joinable = lane != UNKNOWN && !destination.is_in_doubt;
        let frame = SentFrame {
            number: self.last_frame,
            sent: now,
            timeout,
            requests: load.requests,
            cancelled,
        };
        self.links[lane].pace.last_request = now;
        let open = Arc::new(OpenFrame::new(writer));
        self.links[lane].joinable = is_joinable.then(|| Joinable {
            frame: Arc::downgrade(&open),
            number: frame.number,
            leader,
            size: load.size,
        });
        self.finish_frame(lane, destination, open, frame);
    }

    /// Writes a copy of each request. Returns the time after which the first one is overdue.
    #[inline]
    fn write_load(
        &mut self,
        writer: &mut FrameWriter,
        load: &FrameLoad,
        leader: Option<u64>,
        addressee: Option<u32>,
        now: Timestamp,
    ) -> Nanos {
        let mut timeout = Nanos::MAX;
        for name in &load.requests {
            self.note_copy(name.slot, now);
            let open = &mut self.requests[name.slot as usize];
            open.leader = leader;
            open.was_passenger = Some(name.slot) != addressee;
            let open = &self.requests[name.slot as usize];
            timeout = timeout.min(self.timeout_of(open, open.losses, now));
            self.write_request(writer, *name, open);
        }
        timeout
    }

    #[inline]
    fn note_copy(&mut self, request: u32, now: Timestamp) {
        let open = &mut self.requests[request as usize];
        // A reply may be that of any copy. So deadlines count from the first ("early deadlines" in
        // `client.rs`).
        if open.copies == 0 {
            open.sent = now;
        }
        open.last_sent = now;
        open.copies = open.copies.saturating_add(1);
        match open.setback {
            None => {}
            Some(Setback::Lost) => self.effects.after_losses += 1,
            Some(_) => self.effects.after_refusals += 1,
        }
        let call = &mut self.all[open.call];
        call.has_sent = true;
        if let RequestOp::Lock(ask) = &mut call.op
            && let Some(options) = ask.options.as_mut().filter(|own| own.session.is_some())
            && let Some(session) = &mut Arc::make_mut(options).session
        {
            // The shard counts from the arrival, so each copy names the time that is left by now.
            session.lasts = session.until.nanos_since(now);
        }
    }

    #[inline]
    fn write_request(&self, writer: &mut FrameWriter, name: RequestName, open: &Open) {
        let call = &self.all[open.call];
        let mut items = SmallVec::<_, 16>::new();
        let mut summaries = SmallVec::<_, 1>::new();
        for own in open.batch.parts(&call.items) {
            match open.batch.form {
                Form::Summaries => summaries.push(summarize(&call.items, own)),
                Form::Items => items.push(&call.items[own[0]]),
            }
        }
        let origin = self.identity.origin;
        let node = self.links[open.lane].node;
        writer.add(&LinkRequest {
            id: LinkRequestId { origin, name },
            expected: node.filter(|_| node == open.batch.node),
            op: &call.op,
            earlier: call.earlier.as_deref(),
            items: &items,
            summaries: &summaries,
        });
    }

    /// Sends a frame without requests to the link's node, with the cancellations that wait.
    pub(super) fn send_keep_alive(&mut self, lane: LinkNumber, moment: Moment<'_>) {
        let link = &mut self.links[lane];
        link.pace.needs_frame = false;
        link.pace.frame_at = None;
        link.pace.outlet_at = None;
        link.search.turn = link.search.turn.wrapping_add(1);
        let turn = link.search.turn;
        let member = link.members.iter().find(|members| !members.is_empty());
        let place = match member.map(|members| members[spread(turn, members.len())]) {
            Some(request) => {
                let open = &self.requests[request as usize];
                Some(self.addressee(open, 0).target.place.first())
            }
            None if link.cancelled.is_empty() => None,
            None => link.place.clone(),
        };
        let Some(place) = place.filter(|_| lane != UNKNOWN) else {
            return;
        };
        let heard = self.routes.leaders.at(place.start());
        let destination = FrameDestination {
            leader: heard.or_else(|| moment.node.leader_at(place.start())),
            place,
            is_in_doubt: false,
        };
        // The transport may know that the place has another node.
        self.links[lane].search.awaits_routes = true;
        self.send_empty(lane, destination, moment.now);
    }

    pub(super) fn send_empty(
        &mut self,
        lane: LinkNumber,
        destination: FrameDestination,
        now: Timestamp,
    ) {
        let (writer, cancelled) = self.begin_frame(lane, &destination, &FrameLoad::default(), now);
        let frame = SentFrame {
            number: self.last_frame,
            sent: now,
            timeout: self.links[lane].pace.timeout().max(SHORTEST_TIMEOUT * 4),
            requests: SmallVec::new(),
            cancelled,
        };
        self.finish_frame(lane, destination, Arc::new(OpenFrame::new(writer)), frame);
    }

    /// Returns the frame without its requests, and the cancellations that it has taken.
    fn begin_frame(
        &mut self,
        lane: LinkNumber,
        destination: &FrameDestination,
        load: &FrameLoad,
        now: Timestamp,
    ) -> (FrameWriter, Vec<RequestName>) {
        self.last_frame += 1;
        let most = if self.is_down(lane, now) {
            FEW_CANCELLATIONS
        } else {
            MOST_ITEMS
        };
        let link = &mut self.links[lane];
        let is_empty = load.requests.is_empty();
        let is_probe = is_empty && destination.is_in_doubt;
        let room = MOST_BYTES.saturating_sub(load.size.bytes) / ENTRY_SIZE;
        let count = if is_probe { 0 } else { room.min(most) };
        let cancelled = if link.cancelled.len() > count {
            link.cancelled.split_off(link.cancelled.len() - count)
        } else {
            mem::take(&mut link.cancelled)
        };
        let asks_leader = destination.is_in_doubt
            || lane != OWN && destination.leader.is_none() && !self.routes.leaders.is_empty();
        let has_place = is_empty || asks_leader || lane == UNKNOWN;
        let head = FrameHead {
            origin: self.identity.origin,
            sent: FrameHead::stamp(now),
            patience: link.pace.measured_timeout / 2,
            lane,
            number: self.last_frame,
            expected: link.expected(),
            wants_copies: is_probe || mem::take(&mut link.inbox.wants_copies),
            asks_leader,
            label: self.identity.label.as_deref(),
            place: has_place.then(|| destination.place.clone()),
        };
        let size = load.size.bytes / 2 + 8 * cancelled.len();
        let writer = FrameWriter::new(self.identity.fingerprint, &head, &cancelled, size);
        (writer, cancelled)
    }

    fn finish_frame(
        &mut self,
        lane: LinkNumber,
        destination: FrameDestination,
        bytes: Arc<OpenFrame>,
        frame: SentFrame,
    ) {
        let link = &mut self.links[lane];
        let is_probe = frame.requests.is_empty() && destination.is_in_doubt;
        if !is_probe {
            link.pace.needs_frame = false;
            link.pace.outlet_at = None;
            link.pace.last_frame = frame.number;
            link.pace.last_sent = frame.sent;
            link.pace.asked.get_or_insert(frame.sent);
            link.place = Some(destination.place.clone());
            if link.cancelled.is_empty() && !link.inbox.has_gap() && !frame.requests.is_empty() {
                link.pace.frame_at = None;
            }
        }
        let address = if lane == OWN && !is_probe {
            FrameAddress::ThisNode
        } else {
            FrameAddress::Transport(destination.place, destination.leader)
        };
        self.effects.frames.push((address, bytes));
        if !frame.requests.is_empty() || !frame.cancelled.is_empty() {
            let overdue = frame.sent.saturating_plus(frame.timeout);
            link.frames.push_back(frame);
            self.links.look_at(lane, overdue);
        }
    }
}
