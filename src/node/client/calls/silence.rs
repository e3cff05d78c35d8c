//! What a link does while no reply comes. Its traffic does not grow with its requests.
//!
//! | if | then |
//! |---|---|
//! | a frame is overdue, and the node has got a later one | it is lost; its requests go again |
//! | frames are overdue, and the node is silent | those of the oldest one go again |
//! | the node has been silent for seconds | each frame has one request (`frames.rs`) |
//! | requests wait on the node | a keep-alive goes now and then |
//! | a reply is overdue, or waits are on a node that is silent or in doubt | a *probe* goes |
//! | the transport has learned that shards have moved | both happen at once |
//!
//! A probe is a frame without requests. It has the address of a request, and goes by turns to the
//! known leader and to any node. If another node serves that place by now, its routes take the
//! requests off this link (`answers.rs`).

use std::mem;

use super::frames::FrameDestination;
use super::link::{OWN, RequestStay, SHORTEST_TIMEOUT, SentFrame, UNKNOWN};
use super::requests::{DeliveryStage, Setback, spread};
use super::{Calls, Moment};
use crate::node::client::NEVER;
use crate::node::wire::link::LinkNumber;
use crate::types::{Nanos, Timestamp};

/// Between two keep-alives with waits for locks. A node withdraws those after three of these.
const WAIT_KEEP_ALIVE: Nanos = Nanos(500_000_000);
const WATCH_KEEP_ALIVE: Nanos = Nanos(1_000_000_000);
/// A frame is overdue so much later for each further request. A copy of a burst would double the
/// work of a slow node.
const SLOWEST_REQUEST: Nanos = Nanos(1_000_000);
/// A node that was not heard for so long has forgotten the link, so it needs no cancellations.
const NODE_MEMORY: Nanos = Nanos(30_000_000_000);

impl Calls {
    pub(super) fn tend_links(&mut self, moment: Moment<'_>) {
        self.links.due = NEVER;
        for lane in self.links.lanes() {
            match self.links[lane].pace.due.take() {
                Some(due) if due <= moment.now => {
                    self.retry_lost_frames(lane, moment);
                    if self.links[lane].has_unsent() {
                        self.links.mark_ready(lane);
                    }
                    if lane == OWN || lane != UNKNOWN && self.has_transport {
                        self.probe(lane, moment);
                        self.keep_alive(lane, moment);
                    }
                }
                Some(due) => self.links.look_at(lane, due),
                None => {}
            }
        }
        self.links.forget_idle();
    }

    fn retry_lost_frames(&mut self, lane: LinkNumber, moment: Moment<'_>) {
        let now = moment.now;
        for frame in mem::take(&mut self.links[lane].frames) {
            let link = &mut self.links[lane];
            let is_passed = lane == UNKNOWN || frame.number < link.pace.newest_frame;
            // While the node answers earlier frames, this one is only in a queue.
            let since = if is_passed {
                frame.sent
            } else {
                frame.sent.max(link.pace.heard).max(link.search.resent)
            };
            let others = frame.requests.len().saturating_sub(1) as u64;
            let work = SLOWEST_REQUEST * if is_passed { 0 } else { others };
            let overdue =
                since.saturating_plus(frame.timeout.saturating_add(work.min(frame.timeout * 8)));
            if overdue > now {
                link.frames.push_back(frame);
                self.links.look_at(lane, overdue);
                continue;
            }
            (link.pace.overdue_frame).get_or_insert((frame.number, frame.sent));
            if self.retry_frame(lane, frame, moment) && !is_passed {
                self.links[lane].search.resent = now;
            }
        }
    }

    /// Lets the requests of a frame go again. False if it has none left.
    fn retry_frame(&mut self, lane: LinkNumber, mut frame: SentFrame, moment: Moment<'_>) -> bool {
        let link = &mut self.links[lane];
        if !frame.cancelled.is_empty()
            && (link.has_requests() || moment.now.nanos_since(link.pace.heard) < NODE_MEMORY)
        {
            link.cancelled.append(&mut frame.cancelled);
            let pause = WATCH_KEEP_ALIVE.max(moment.now.nanos_since(link.pace.heard));
            self.links.send_by(lane, moment.now.saturating_plus(pause));
        }
        self.links.mark_ready(lane);
        let mut has_any = false;
        for name in frame.requests {
            if (self.find(name)).is_some_and(|open| open.stage == DeliveryStage::Sent(frame.number))
            {
                self.retry(name.slot, Setback::Lost, moment);
                has_any = true;
            }
        }
        has_any
    }

    /// Sends at once what that node has not acknowledged. Its connection is a new one.
    #[cfg(feature = "network")]
    pub(in crate::node::client) fn reconnect(&mut self, node: u64, moment: Moment<'_>) {
        let lane = self.links.lane_of(node);
        for lane in [lane, UNKNOWN] {
            for frame in mem::take(&mut self.links[lane].frames) {
                self.retry_frame(lane, frame, moment);
            }
        }
        let link = &mut self.links[lane];
        link.pace.heard = moment.now;
        link.pace.needs_frame = true;
        link.inbox.wants_copies = true;
        self.links.mark_ready(lane);
    }

    /// Ends the backoff of the links that are silent. The transport knows a new owner of some
    /// shards, which their next frames and probes may reach.
    #[cfg(feature = "network")]
    pub(in crate::node::client) fn follow_shards(&mut self, moment: Moment<'_>) {
        /// A frame that is younger may just be on its way.
        const SHORTEST_SILENCE: Nanos = Nanos(50_000_000);
        for lane in self.links.lanes() {
            if !self.links[lane].has_requests() {
                continue;
            }
            if lane == UNKNOWN || self.links[lane].pace.silence(moment.now) >= SHORTEST_SILENCE {
                for frame in mem::take(&mut self.links[lane].frames) {
                    self.retry_frame(lane, frame, moment);
                }
            }
            let search = &mut self.links[lane].search;
            search.probes = 0;
            search.probed = Timestamp::ZERO;
            self.links.look_at(lane, moment.now);
        }
    }

    /// The time between two keep-alives, if the link needs any.
    fn keep_alive_pause(&self, lane: LinkNumber, now: Timestamp) -> Option<Nanos> {
        let link = &self.links[lane];
        // A request that the node does not have yet is sent again anyway.
        let has_taken = |kind| {
            let mut requests = link.of_kind(kind).iter();
            requests.any(|&request| self.requests[request as usize].stage == DeliveryStage::Taken)
        };
        let pause = if has_taken(RequestStay::Wait) {
            Some(WAIT_KEEP_ALIVE)
        } else {
            (lane != OWN && has_taken(RequestStay::Watch)).then_some(WATCH_KEEP_ALIVE)
        };
        pause.map(|pause| pause.max(link.pause(now)))
    }

    fn keep_alive(&mut self, lane: LinkNumber, moment: Moment<'_>) {
        let pause = self.keep_alive_pause(lane, moment.now);
        let next = |calls: &Self| {
            let pace = &calls.links[lane].pace;
            let regular = pause.map(|pause| pace.last_sent.saturating_plus(pause));
            [regular, pace.frame_at, pace.outlet_at]
                .into_iter()
                .flatten()
                .min()
        };
        if next(self).is_some_and(|next| next <= moment.now) {
            self.links[lane].inbox.wants_copies = true;
            self.send_keep_alive(lane, moment);
            let link = &self.links[lane];
            if !link.cancelled.is_empty() && link.place.is_some() && !self.is_down(lane, moment.now)
            {
                self.links
                    .send_by(lane, moment.now.saturating_plus(Nanos(1)));
            }
        }
        if let Some(next) = next(self) {
            self.links.look_at(lane, next);
        }
    }

    /// The requests whose node may have lost their shards, and the pause between their probes.
    fn suspects(&mut self, lane: LinkNumber, now: Timestamp) -> (Vec<u32>, Nanos) {
        let link = &self.links[lane];
        let mut suspects = vec![];
        let mut pause = Nanos::MAX;
        let mut next = NEVER;
        for &request in link.of_kind(RequestStay::Prompt) {
            let open = &self.requests[request as usize];
            let overdue = open
                .last_sent
                .saturating_plus(self.timeout_of(open, 0, now));
            if open.stage == DeliveryStage::Taken && overdue <= now {
                suspects.push(request);
                pause = pause.min(self.timeout_of(open, link.search.probes, now));
            } else if overdue > now && open.stage != DeliveryStage::Unsent {
                next = next.min(overdue);
            }
        }
        for &name in &link.search.doubtful {
            if self.find(name).is_some_and(|open| open.lane == lane) {
                suspects.push(name.slot);
                pause = pause.min(SHORTEST_TIMEOUT);
            }
        }
        if let Some(interval) = self.keep_alive_pause(lane, now)
            && now.nanos_since(link.pace.heard) > interval.saturating_add(link.pace.timeout())
        {
            for members in [RequestStay::Wait, RequestStay::Watch].map(|kind| link.of_kind(kind)) {
                suspects.extend(members.get(spread(link.search.turn, members.len())));
            }
            pause = pause.min(interval);
        }
        if next < NEVER {
            self.links.look_at(lane, next);
        }
        (suspects, pause)
    }

    fn probe(&mut self, lane: LinkNumber, moment: Moment<'_>) {
        let now = moment.now;
        let (suspects, pause) = self.suspects(lane, now);
        let search = &mut self.links[lane].search;
        if suspects.is_empty() || !self.has_transport {
            search.probes = 0;
            search.doubtful.clear();
            return;
        }
        if search.follows || search.probed.saturating_plus(pause) <= now {
            let request = suspects[spread(search.turn.reverse_bits(), suspects.len())];
            // The reply may only be lost.
            let is_first = search.probes == 0 && search.doubtful.is_empty();
            search.doubtful.clear();
            search.probes = search.probes.saturating_add(1);
            search.probed = now;
            let destination = self.probe_destination(lane, request, is_first, moment);
            self.send_empty(lane, destination, now);
        }
        let next = self.links[lane].search.probed.saturating_plus(pause);
        self.links.look_at(lane, next);
    }

    /// The next address in the search for the node of a request.
    pub(super) fn probe_destination(
        &mut self,
        lane: LinkNumber,
        request: u32,
        is_first: bool,
        moment: Moment<'_>,
    ) -> FrameDestination {
        let search = &mut self.links[lane].search;
        search.turn = search.turn.wrapping_add(1);
        search.awaits_routes = true;
        let (turn, follows) = (search.turn, mem::take(&mut search.follows));
        let open = &self.requests[request as usize];
        let place = self.addressee(open, turn).target.place.first();
        let own = moment.node.leader_at(place.start());
        let heard = self.routes.leaders.at(place.start());
        let leader = match spread(turn, 4) {
            _ if follows => heard,
            _ if is_first || open.losses == 1 => own.or(heard),
            1 => own.or(heard),
            3 => heard.or(own),
            _ => None,
        };
        FrameDestination {
            place,
            leader,
            is_in_doubt: true,
        }
    }
}
