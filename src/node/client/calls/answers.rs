//! What an answer means for its link and its requests.

use super::link::{ParcelInbox, RequestStay, UNKNOWN};
use super::packing::Form;
use super::requests::{DeliveryStage, FIRST_PAUSE, Setback};
use super::{Calls, Moment};
use crate::engine::seam::coordination::TargetPlace;
use crate::node::wire::link::{AnswerHead, LinkAnswer, LinkNumber, ParcelEvent, Push};
use crate::node::wire::{AnnouncedRoutes, LinkReply, RequestName, RequestOp, ShardVerdict};
use crate::types::{Nanos, Timestamp};

/// A summary that reaches only wrong nodes is sent so often. Items find their nodes one by one.
const MOST_SUMMARIES: u32 = 4;
/// A parcel that a later one has overtaken may still come within this.
const REORDERING: Nanos = Nanos(20_000_000);
/// Between two polls of a node that can't push.
const LONGEST_POLL: Nanos = Nanos(1_000_000_000);

impl Calls {
    /// Takes an answer. One for another coordinator, or of a link that is forgotten, is dropped.
    pub(in crate::node::client) fn handle_answer(
        &mut self,
        answer: &LinkAnswer,
        moment: Moment<'_>,
    ) {
        let head = &answer.head;
        if head.coordinator != self.identity.origin || self.is_closed {
            return;
        }
        let lane = self.links.lane_of(head.node);
        if head.incarnation != self.links[lane].inbox.incarnation
            && !self.begin_incarnation(lane, head.incarnation)
        {
            return;
        }
        self.note_allowance(lane, head.allowance, moment.now);
        let link = &mut self.links[lane];
        link.inbox.note_kept(&head.unacknowledged);
        link.pace.heard = moment.now;
        link.pace.asked = None;
        link.pace.newest_frame = link.pace.newest_frame.max(head.newest_frame);
        let mut has_new_leader = false;
        if let Some((_, routes)) = &head.routes {
            has_new_leader = self.learn(head.node, routes, answer);
        }
        let mut has_news = false;
        for parcel in answer.events.chunk_by(|one, next| one.0 == next.0) {
            if self.links[lane].inbox.note(parcel[0].0) {
                has_news = true;
                let is_overtaken = self.links[lane].inbox.is_overtaken(parcel[0].0);
                for (_, event) in parcel {
                    let wait = is_overtaken.then(|| self.wait_of(event)).flatten();
                    self.take_event(lane, head.node, event, moment);
                    // A later parcel may have said that a copy of it has joined the queue again.
                    if let Some(name) = wait.filter(|&name| self.find(name).is_none()) {
                        self.cancel(lane, name, false, moment.now);
                    }
                }
            }
        }
        if let Some((asker, routes)) = &head.routes {
            self.follow_routes(*asker, lane, routes, has_new_leader, moment);
        }
        // The search for a deadlock brings a frame anyway.
        let begins_search = answer.events.iter().any(|(_, event)| {
            matches!(event, ParcelEvent::Reply(LinkReply { queued: Some(own), .. }) if own.needs_search)
        });
        self.plan_next_frame(lane, head, has_news && !begins_search, moment.now);
    }

    /// The open request of a reply, if that waits.
    #[cold]
    fn wait_of(&self, event: &ParcelEvent) -> Option<RequestName> {
        let ParcelEvent::Reply(reply) = event else {
            return None;
        };
        (self.find(reply.name)?.kind != RequestStay::Prompt).then_some(reply.name)
    }

    /// The node has forgotten all requests, unless the answer is an old one. Returns false then.
    #[cold]
    fn begin_incarnation(&mut self, lane: LinkNumber, incarnation: u64) -> bool {
        let link = &mut self.links[lane];
        if incarnation < link.inbox.incarnation {
            return false;
        }
        link.inbox = ParcelInbox::default();
        link.inbox.incarnation = incarnation;
        let mut taken = link.requests();
        taken.retain(|&request| self.requests[request as usize].stage == DeliveryStage::Taken);
        self.move_requests(taken, lane);
        true
    }

    /// Sends these requests on that link, in the order in which they began.
    fn move_requests(&mut self, requests: Vec<u32>, lane: LinkNumber) {
        let serial = |request: u32| (self.requests[request as usize].serial, request);
        let mut requests: Vec<_> = requests.into_iter().map(serial).collect();
        requests.sort_unstable();
        for (_, request) in requests {
            let open = &mut self.requests[request as usize];
            open.setback = (open.copies > 0).then_some(Setback::Lost);
            open.failures = 0;
            open.doubts = 0;
            open.losses = 0;
            self.enqueue(request, lane);
        }
    }

    /// Returns whether the routes have named a new leader.
    #[cold]
    fn learn(&mut self, node: u64, routes: &AnnouncedRoutes, answer: &LinkAnswer) -> bool {
        // A deposed leader names itself.
        let is_in_doubt = answer.events.iter().any(|(_, event)| match event {
            ParcelEvent::Reply(reply) => {
                (reply.verdicts.iter()).any(|own| matches!(own, ShardVerdict::Later))
            }
            ParcelEvent::InDoubt(_) => true,
            ParcelEvent::Taken(..) => false,
        });
        self.routes.learn(node, routes, !is_in_doubt)
    }

    /// Takes the routes that the node of that `lane` has sent for a frame of the `asker`.
    #[cold]
    fn follow_routes(
        &mut self,
        asker: LinkNumber,
        lane: LinkNumber,
        routes: &AnnouncedRoutes,
        has_new_leader: bool,
        moment: Moment<'_>,
    ) {
        if !routes.serves.is_empty() && self.links[UNKNOWN].has_requests() {
            let served = self.served_by(UNKNOWN, lane, |stage| stage == DeliveryStage::Unsent);
            self.move_requests(served, lane);
        }
        let Some(link) = self.links.get_mut(asker) else {
            return;
        };
        if asker == UNKNOWN || !link.search.awaits_routes {
            return;
        }
        let mut has_progress = has_new_leader;
        link.search.follows = has_new_leader;
        if asker != lane && !routes.serves.is_empty() {
            link.search.awaits_routes = false;
            let served = self.served_by(asker, lane, |_| true);
            has_progress |= !served.is_empty();
            self.move_requests(served, lane);
        }
        if has_progress {
            // The other shards of that node may have new nodes too.
            let search = &mut self.links[asker].search;
            search.probed = Timestamp::ZERO;
            // A frame's timeout counts from the last copy of any frame. Without that time, the
            // frames that are overdue go at once.
            search.resent = search.resent.min(Timestamp::from_nanos(1));
            self.links.look_at(asker, moment.now);
        }
    }

    /// The requests on one link that have an item on the node of another.
    fn served_by(
        &self,
        from: LinkNumber,
        to: LinkNumber,
        is_chosen: fn(DeliveryStage) -> bool,
    ) -> Vec<u32> {
        let node = self.links[to].node;
        let mut requests = self.links[from].requests();
        requests.retain(|&request| {
            let open = &self.requests[request as usize];
            let items = &self.all[open.call].items;
            let is_there =
                |&at: &usize| self.routes.nodes.at(items[at].target.place.start()) == node;
            is_chosen(open.stage) && open.batch.members.iter().any(is_there)
        });
        requests
    }

    /// Makes sure that the node can go on answering.
    fn plan_next_frame(
        &mut self,
        lane: LinkNumber,
        head: &AnswerHead,
        is_urgent: bool,
        now: Timestamp,
    ) {
        let link = &mut self.links[lane];
        let passed = (link.frames.front()).filter(|frame| frame.number < head.newest_frame);
        let overdue = passed.map(|frame| frame.sent.saturating_plus(frame.timeout));
        let is_frame_on_its_way = link.pace.last_frame > head.newest_frame;
        let age = now.nanos_since(link.pace.last_request);
        // Only clean-ups outlive the call timeout. Their probes fetch their replies.
        let is_abandoned = age > self.call_timeout && !link.has_waits();
        let pause = match head.push {
            _ if is_abandoned && !is_urgent => None,
            Push::NeedsFrame if is_frame_on_its_way => None,
            Push::NeedsFrame if is_urgent => {
                link.pace.needs_frame = true;
                None
            }
            Push::NeedsFrame => {
                link.pace.outlet_at = Some(now.saturating_plus(REORDERING));
                None
            }
            Push::Never => Some((age / 2).clamp(FIRST_PAUSE, LONGEST_POLL)),
            Push::Ready => None,
        };
        let gap = link.inbox.has_gap().then_some(REORDERING);
        if link.pace.needs_frame || link.has_unsent() {
            self.links.mark_ready(lane);
        }
        if let Some(pause) = pause.into_iter().chain(gap).min() {
            self.links.send_by(lane, now.saturating_plus(pause));
        }
        for time in [overdue, self.links[lane].pace.outlet_at]
            .into_iter()
            .flatten()
        {
            self.links.look_at(lane, time);
        }
    }

    #[inline]
    fn take_event(&mut self, lane: LinkNumber, node: u64, event: &ParcelEvent, moment: Moment<'_>) {
        match event {
            ParcelEvent::Taken(sender, frame) => self.note_taken(*sender, *frame, lane, moment.now),
            ParcelEvent::InDoubt(name) => {
                self.links[lane].search.doubtful.push(*name);
                self.links.look_at(lane, moment.now);
            }
            ParcelEvent::Reply(reply) => self.take_reply(lane, node, reply, moment),
        }
    }

    /// Notes that the node of the `taker` has a frame of the `sender`.
    fn note_taken(&mut self, sender: LinkNumber, number: u64, taker: LinkNumber, now: Timestamp) {
        let Some(link) = self.links.get_mut(sender) else {
            return;
        };
        let late = link.pace.overdue_frame.take_if(|own| own.0 <= number);
        let at = link.frames.iter().position(|frame| frame.number == number);
        let Some(mut frame) = at.and_then(|at| link.frames.remove(at)) else {
            if let Some((_, sent)) = late.filter(|own| own.0 == number) {
                link.pace.note_round_trip(now.nanos_since(sent));
            }
            return;
        };
        link.pace.note_round_trip(now.nanos_since(frame.sent));
        if sender != taker {
            // They ride on a later frame.
            link.cancelled.append(&mut frame.cancelled);
            // The link's own node may have counted on this frame for its next answer.
            let has_waits = !link.of_kind(RequestStay::Wait).is_empty();
            link.pace.needs_frame |= has_waits && !frame.requests.is_empty();
            self.links.mark_ready(sender);
            self.links
                .look_at(taker, frame.sent.saturating_plus(frame.timeout));
        } else if now.nanos_since(frame.sent) >= frame.timeout {
            self.links.look_at(taker, now);
        }
        for name in frame.requests {
            if !(self.find(name)).is_some_and(|open| open.stage == DeliveryStage::Sent(number)) {
                continue;
            }
            if sender == taker {
                self.requests[name.slot as usize].stage = DeliveryStage::Taken;
            } else {
                self.attach(name.slot, taker, DeliveryStage::Taken);
                let link = &mut self.links[taker];
                link.pace.last_request = link.pace.last_request.max(frame.sent);
                link.pace.last_sent = link.pace.last_sent.max(frame.sent);
                let open = &self.requests[name.slot as usize];
                let place = self.addressee(open, 0).target.place.first();
                self.links[taker].place.get_or_insert(place);
            }
        }
    }

    #[inline]
    fn take_reply(&mut self, lane: LinkNumber, node: u64, reply: &LinkReply, moment: Moment<'_>) {
        let request = reply.name.slot;
        let is_queued = reply.verdicts.is_empty();
        let open = self.find(reply.name);
        let is_elsewhere =
            open.is_none_or(|open| open.stage == DeliveryStage::Taken && open.lane != lane);
        // A copy waits on this node, but its request is over or waits on another one. Without a
        // cancellation, that copy would keep its place in the queue.
        if is_queued && is_elsewhere {
            return self.cancel(lane, reply.name, false, moment.now);
        }
        let Some(open) = open else { return };
        let is_current =
            matches!(open.stage, DeliveryStage::Sent(_) | DeliveryStage::Taken) && !is_elsewhere;
        let (slot, count) = (open.call, open.batch.count);
        if reply.queued.is_some() && !is_elsewhere {
            self.note_queued(request, reply);
        }
        if reply.verdicts.len() != count {
            return;
        }
        let is_done = |verdict: &ShardVerdict| matches!(verdict, ShardVerdict::Done(_));
        let has_progress = reply.verdicts.iter().any(is_done);
        if !reply.verdicts.iter().all(is_done) {
            self.forget_routes(request, node, reply);
        }
        // A node that turns an earlier copy away says nothing about the present one.
        if !has_progress && (!is_current || self.bounce(request, node, reply, moment)) {
            return;
        }
        let open = self.remove_request(request);
        let call = &mut self.all[slot];
        call.open.retain(|own| *own != request);
        let rest = call.take_verdicts(&open, node, reply, self.drift, moment.now);
        if !rest.is_empty() {
            // A failure causes a pause. But a summary that has not matched is only sent again by
            // name, and the rest of a request that has made progress goes on at once.
            let failures = if has_progress || open.batch.form == Form::Summaries {
                0
            } else {
                open.failures.saturating_add(1)
            };
            self.ask(slot, rest.into_iter(), Form::Items, failures, moment);
        }
        self.end_if_over(slot);
    }

    /// Tells the caller that its request is in a queue, and gives later copies its turn.
    #[cold]
    fn note_queued(&mut self, request: u32, reply: &LinkReply) {
        let open = &mut self.requests[request as usize];
        let call = &mut self.all[open.call];
        let mut has_work = true;
        if let (RequestOp::Lock(ask), Some(queued)) = (&mut call.op, &reply.queued)
            && let Some(turn) = &mut ask.turn
        {
            turn.joined.get_or_insert(queued.joined);
            // Without a lock or the placeholders of a range, it begins no search for a deadlock.
            let is_range = matches!(call.items[0].target.place, TargetPlace::Range(_));
            has_work = turn.standing.locks > 0 || is_range;
        }
        if !call.op.is_watch() {
            call.queued.clone_from(&reply.queued);
            if has_work {
                call.wake(&mut self.effects);
            }
        }
        if reply.verdicts.is_empty() {
            open.bounces = 0;
            self.return_credit(request);
        }
    }

    /// Notes that the node does not serve the items that it has called `Elsewhere`.
    #[cold]
    fn forget_routes(&mut self, request: u32, node: u64, reply: &LinkReply) {
        let open = &self.requests[request as usize];
        if open.batch.form == Form::Items {
            for (&index, verdict) in open.batch.members.iter().zip(&reply.verdicts) {
                if let ShardVerdict::Elsewhere = verdict {
                    let position = self.all[open.call].items[index].target.place.start();
                    self.routes.nodes.forget(position, node);
                }
            }
        }
    }

    /// Retries a request without any result under its own name: one that waits keeps its place so,
    /// and an earlier copy may be under way on the right node. False if it needs new requests.
    #[cold]
    fn bounce(&mut self, request: u32, node: u64, reply: &LinkReply, moment: Moment<'_>) -> bool {
        let open = &self.requests[request as usize];
        let call = &self.all[open.call];
        let position = |index: usize| call.items[index].target.place.start();
        let is_there = |&index: &usize| self.routes.nodes.at(position(index)) == Some(node);
        let is_misrouted = (reply.verdicts.iter())
            .all(|own| matches!(own, ShardVerdict::Elsewhere))
            && (open.batch.form == Form::Items
                || Some(node) != open.batch.node
                    && open.copies < MOST_SUMMARIES
                    && !open.batch.members.iter().any(is_there));
        if !is_misrouted && !call.op.waits() {
            return false;
        }
        let addressee = self.addressee(open, open.failures).target.place.start();
        let named = self.routes.leaders.at(addressee);
        let has_better_address =
            open.was_passenger && !call.is_overdue || named.is_some() && named != open.leader;
        // Not twice in a row: two nodes may name each other.
        let setback = match (is_misrouted, has_better_address) {
            (true, true) if open.setback != Some(Setback::Redirected) => Setback::Redirected,
            (true, _) => Setback::Misrouted,
            (false, _) => Setback::Deferred,
        };
        self.retry(request, setback, moment);
        true
    }
}
