//! When and where the next copy of a request goes.

use std::ops::ControlFlow;

use smallvec::SmallVec;

use super::{Admission, Call, Open, Stage};
use crate::engine::ticks::nanos;
use crate::error::AcquireError;
use crate::node::client::packing::{Form, summarize};
use crate::node::client::peers::{
    Class, Clearance, Outgoing, Part, SHORTEST_TIMEOUT, Shared, spread,
};
use crate::node::client::{Coordinator, NEVER};
use crate::node::pacing::jitter;
use crate::node::wire::{Item, Op, Request, RequestId};
use crate::sync::Arc;
use crate::types::{Key, Mode, Nanos, Timestamp};

pub(super) const FIRST_PAUSE: Nanos = Nanos(2_000_000);
const LONGEST_PAUSE: Nanos = Nanos(1_000_000_000);
/// Between two copies of a waiter on a slow node. That keeps it for 5 s, so one may be lost.
const SLOW_WAITER_PAUSE: Nanos = Nanos(2_000_000_000);

impl Coordinator {
    /// The leader for the next copy of a request. This node's replica may lag, and the leader that
    /// a reply has named may be down or deposed. Then any node is to say who leads now.
    fn leader(&self, position: &[u8], open: &Open) -> Option<u64> {
        let own = || self.host.leader_at(position);
        let heard = || self.routes.lock().leaders.at(position);
        // It has no period, which could match that of a transport that takes its nodes in turn.
        let coin = open.failures.count_ones().is_multiple_of(2);
        match (open.doubts, coin) {
            _ if open.leader.is_some() => open.leader,
            _ if open.has_followed => heard(),
            (0, true) => own().or_else(heard),
            (0 | 1, false) => heard().or_else(own),
            _ => None,
        }
    }
}

impl Open {
    /// Whether its last copy was sent in vain. A node that `is_overdue` with it may be deposed.
    fn has_failed(&self, is_overdue: bool) -> bool {
        match self.stage {
            Stage::Unsent | Stage::Queued => false,
            Stage::UnderWay => is_overdue,
            _ => true,
        }
    }

    fn note_copy(&mut self, has_failed: bool, now: Timestamp) {
        if self.copies == 0 {
            self.sent = now;
        }
        if has_failed {
            self.leader = None;
            self.failures = self.failures.saturating_add(1);
            self.doubts = match self.stage {
                Stage::Misrouted | Stage::Redirected => 0,
                _ => self.doubts.saturating_add(1),
            };
        }
        self.has_followed = self.stage == Stage::Redirected;
        self.stage = match self.stage {
            Stage::Queued => Stage::UnderWay,
            _ => Stage::Unanswered,
        };
        self.last_sent = now;
        self.copies = self.copies.saturating_add(1);
        self.doublings = self.doublings.saturating_add(1);
    }
}

impl Call<'_> {
    /// A pause that has doubled so often. Several copies have to get through before the caller
    /// gives up.
    pub(super) fn pause(&self, first: Nanos, doublings: u32) -> Nanos {
        let pause = first * (1 << doublings.min(10));
        pause
            .min(LONGEST_PAUSE)
            .min(self.overall_timeout / 8)
            .max(FIRST_PAUSE)
    }

    pub(super) fn with_jitter(&self, pause: Nanos, attempt: u32) -> Nanos {
        // Origins and ids are random, but owners are the same in each run.
        let seed = self.number ^ self.items[0].id.owner().0.rotate_left(32);
        nanos(jitter(pause.to_duration(), seed, attempt))
    }

    /// The item to whose node a copy goes after so many failures.
    #[inline]
    pub(super) fn addressee(&self, open: &Open, failures: u32) -> &Item {
        let members = &open.batch.members;
        &self.items[members[spread(failures, members.len())]]
    }

    /// Sends a copy of the request, or sets the time to try again. If neither is possible, it fails
    /// the items and returns false.
    pub(super) fn send(&mut self, open: &mut Open, now: Timestamp) -> bool {
        if self.op.waits() {
            // The time in which its task was not polled is no silence of the other node.
            self.gives_up = self.gives_up.saturating_plus(now.nanos_since(open.due));
        }
        if self.is_listening && open.stage != Stage::UnderWay {
            open.due = NEVER;
            return true;
        }
        let has_failed = open.has_failed(open.copies > 0 && self.is_overdue(open, now));
        let item = self.addressee(open, open.failures.saturating_add(has_failed.into()));
        let ttl = nanos(item.ttl);
        let is_here = self
            .coordinator
            .host
            .has_shard_at(item.target.place.start());
        let mut timeout = None;
        if is_here {
            self.leave_window(open, now);
            timeout = Some(Nanos::ZERO);
        } else if open.copies == 0 && open.admission == Admission::Outside {
            timeout = self.coordinator.peers.lock().get(open.peer).clear_fast(now);
        }
        let (timeout, bundle) = match timeout {
            Some(timeout) => (timeout, None),
            None => match self.clear_slow(open, has_failed, now) {
                ControlFlow::Continue(cleared) => cleared,
                ControlFlow::Break(is_open) => return is_open,
            },
        };
        let mut silence = self.pause(SHORTEST_TIMEOUT.min(ttl / 8), open.doublings);
        // One retry has to be in time, however slow the node was.
        silence = silence.max(timeout.min(self.overall_timeout / 2).min(ttl / 3));
        if open.stage == Stage::Unanswered {
            silence = self.with_jitter(silence, open.copies);
        }
        let was_unanswered = matches!(open.stage, Stage::Unanswered | Stage::UnderWay);
        (self.coordinator.telemetry).sent(|| self.is_retry(open, has_failed), was_unanswered);
        open.note_copy(has_failed, now);
        if let Op::Lock(ask) = &mut self.op
            && let Some(options) = ask.options.as_mut().filter(|own| own.session.is_some())
            && let Some(session) = &mut Arc::make_mut(options).session
        {
            session.lasts = session.until.nanos_since(now);
        }
        if let Some((op, leaves)) = bundle {
            self.share(open, op, leaves, now);
        } else if !self.transmit(open, is_here) {
            open.stage = Stage::Unsent;
            self.fail(open, &AcquireError::NotForwarding);
            return false;
        }
        self.has_sent = true;
        open.due = open.last_sent.saturating_plus(silence);
        true
    }

    /// Whether the next copy makes up for one that was sent in vain. Those of a waiter only keep
    /// its place.
    fn is_retry(&self, open: &Open, has_failed: bool) -> bool {
        match open.stage {
            Stage::Unsent => open.failures > 0,
            Stage::Unanswered => !(open.is_acknowledged && self.op.waits()),
            _ => has_failed,
        }
    }

    /// Whether a request that waits for no lock should have its verdicts by now.
    fn is_overdue(&self, open: &Open, now: Timestamp) -> bool {
        let timeout = || self.coordinator.peers.lock().get(open.peer).timeout();
        !self.op.waits() && now.nanos_since(open.sent) > timeout().min(self.overall_timeout / 2)
    }

    fn class(&self, open: &Open, ttl: Nanos) -> Class {
        if open.is_told && open.stage != Stage::Queued {
            let pause = SLOW_WAITER_PAUSE.min(self.overall_timeout / 3);
            return Class::Waiter(open.last_sent.saturating_plus(pause));
        }
        // Only its own name finds the job of a request.
        if open.is_acknowledged {
            return Class::Other;
        }
        if self
            .newcomer
            .is_some_and(|holder| !holder.has_lock_on(open.peer))
        {
            return Class::NewWork(self.awaited_key().filter(|_| open.copies == 0));
        }
        // A bundle can't bring earlier calls along. An abort undoes all that they would.
        let is_alone = self.earlier.is_some() && !matches!(self.op, Op::Abort);
        match Shared::of(&self.op) {
            Some(op) if !is_alone => Class::Shared(op, ttl.min(self.overall_timeout) / 8),
            _ => Class::Other,
        }
    }

    /// The key, if this is an exclusive wait of a holder without locks.
    fn awaited_key(&self) -> Option<Key> {
        let Op::Lock(ask) = &self.op else { return None };
        let item = &self.items[0];
        let is_first = ask.turn.is_some_and(|turn| turn.standing.locks == 0);
        (ask.waits && is_first && item.mode == Mode::Exclusive).then_some(item.target.key)
    }

    /// Asks the peer. Continues with the copy's timeout and its bundle, if it may go. Otherwise it
    /// breaks with whether the request is still open.
    #[cold]
    fn clear_slow(
        &mut self,
        open: &mut Open,
        has_failed: bool,
        now: Timestamp,
    ) -> ControlFlow<bool, (Nanos, Option<(Shared, Timestamp)>)> {
        let coordinator = self.coordinator;
        let item = self.addressee(open, open.failures.saturating_add(has_failed.into()));
        let ttl = nanos(item.ttl);
        let node = coordinator
            .routes
            .lock()
            .nodes
            .at(item.target.place.start());
        if node != open.peer {
            self.leave_window(open, now);
            self.leave_key();
            open.peer = node;
        }
        // The copies of a waiter keep its place, and are as many as on a calm day.
        let is_retry = open.stage == Stage::Unanswered
            && open.admission != Admission::Waiting
            && !(open.is_acknowledged && self.op.waits());
        let waited = now.nanos_since(open.last_sent);
        let copy = Outgoing {
            name: self.name(open),
            class: self.class(open, ttl),
            unanswered: is_retry.then_some(open.last_sent),
            is_urgent: waited >= self.overall_timeout / 3,
            pause: self.pause(SHORTEST_TIMEOUT.min(ttl / 8), 0),
        };
        if let Class::NewWork(Some(_)) = copy.class {
            if self.key_place.as_deref() != Some(&(node, copy.name)) {
                self.leave_key();
            }
            self.key_place = Some(Box::new((node, copy.name)));
        }
        let (clearance, timeout) = coordinator.with_peer(node, now, |peer| {
            (peer.clear_slow(&copy, now), peer.measured_timeout())
        });
        let pause = self.pause(copy.pause.max(waited / 4), 0);
        open.due = now.saturating_plus(self.with_jitter(pause, waited.0 as u32));
        match clearance {
            Clearance::Go => self.leave_window(open, now),
            Clearance::GoInSlot => open.admission = Admission::InSlot,
            Clearance::Share(op, leaves) => {
                return ControlFlow::Continue((timeout, Some((op, leaves))));
            }
            Clearance::Hold => {
                if let Class::Waiter(due) = copy.class {
                    open.due = open.due.min(due);
                }
                return ControlFlow::Break(true);
            }
            Clearance::WaitForKey(since) => {
                open.admission = Admission::Waiting;
                self.gives_up = self
                    .gives_up
                    .max(since.saturating_plus(self.overall_timeout));
                return ControlFlow::Break(true);
            }
            Clearance::Wait => return ControlFlow::Break(self.wait_for_slot(open, now)),
        }
        ControlFlow::Continue((timeout, None))
    }

    /// Lets new work wait, or refuses it and returns false.
    fn wait_for_slot(&mut self, open: &mut Open, now: Timestamp) -> bool {
        let is_new = open.admission != Admission::Waiting;
        open.admission = Admission::Waiting;
        if open.copies > 0 || open.failures > 0 {
            return true;
        }
        let mut peers = self.coordinator.peers.lock();
        let peer = peers.get(open.peer);
        if peer.is_silent(now) {
            return true;
        }
        if is_new && let Some(time) = peer.refusal_time(self.overall_timeout, now) {
            self.refusal = self.refusal.min(time);
        }
        // With less time left, its node would work in vain.
        let refusal = self
            .refusal
            .min(self.gives_up.saturating_minus(self.overall_timeout / 8));
        if now < refusal {
            open.due = open.due.min(refusal);
            return true;
        }
        peer.note_overload(now);
        drop(peers);
        self.fail(open, &AcquireError::Overloaded);
        false
    }

    /// Puts the copy into the bundle that `leaves` then.
    #[cold]
    fn share(&self, open: &mut Open, op: Shared, leaves: Timestamp, now: Timestamp) {
        let place = &self.addressee(open, open.failures).target.place;
        open.leader = self.coordinator.leader(place.start(), open);
        open.last_sent = leaves;
        let mut part = Part {
            op,
            place: place.first(),
            leader: open.leader,
            items: vec![],
            summaries: vec![],
        };
        for own in open.batch.parts(&self.items) {
            match open.batch.form {
                Form::Summaries => part.summaries.push(summarize(&self.items, own)),
                Form::Items => part.items.push(self.items[own[0]].clone()),
            }
        }
        let name = self.name(open);
        self.coordinator
            .with_peer(open.peer, now, |peer| peer.add_part(name, part, leaves));
    }

    /// Hands the copy to the transport, or to this node. False if neither can take it.
    #[inline]
    fn transmit(&self, open: &mut Open, is_here: bool) -> bool {
        let host = &self.coordinator.host;
        let place = &self.addressee(open, open.failures).target.place;
        let mut items = SmallVec::<[_; 16]>::new();
        let mut summaries = SmallVec::<[_; 1]>::new();
        for own in open.batch.parts(&self.items) {
            match open.batch.form {
                Form::Summaries => summaries.push(summarize(&self.items, own)),
                Form::Items => items.push(&self.items[own[0]]),
            }
        }
        let mut request = Request {
            id: RequestId {
                origin: self.coordinator.origin,
                call: self.number,
                number: open.number,
            },
            expected: open.batch.node,
            asks_leader: false,
            is_retry: open.copies > 1,
            label: None,
            op: &self.op,
            earlier: self.earlier.as_deref(),
            items: &items,
            summaries: &summaries,
        };
        // This node may be a leader that was deposed, and the transport may know better.
        let is_sent = (!is_here || !open.failures.is_multiple_of(2)) && {
            open.leader = self.coordinator.leader(place.start(), open);
            request.asks_leader = open.leader.is_none() || open.failures > 0;
            host.send(place.first(), open.leader, &request)
        };
        if !is_sent && is_here {
            host.serve(&request);
        }
        is_sent || is_here
    }
}
