//! Decides when a copy of a request may go to one node.
//!
//! | the node is | because | new work | renewals and clean-ups | other calls |
//! |---|---|---|---|---|
//! | calm | | goes | go | go |
//! | slow | its window is limited | waits for a slot | go in bundles | go |
//! | overloaded | callers also give up | gets a slot soon, or is refused | go in bundles | go |
//! | silent | no reply for a timeout | is never refused | clean-ups join a bundle that waits | go |
//!
//! A wait for a hot key first needs a place (`keys.rs`). While the node is slow or a key has a
//! line, the copies that keep waiters in their queues are further apart.
//!
//! A copy that has had no reply is retried by the first of these rules that applies:
//!
//! 1. While the node answers copies that were sent before it, it is in the queue, and not retried.
//!    After a late reply, that is assumed for four such delays, unless it is urgent or a renewal.
//!    That ends after [`LONGEST_TIMEOUT`], but a clean-up waits for two of them in any case.
//! 2. A renewal or clean-up goes alone if the node is not slow and the budget pays, or in a bundle.
//! 3. If the node has answered a later copy, this one is lost, and is retried.
//! 4. It is retried if the budget pays, as one probe for all requests, or if it is urgent.

use super::bundles::{Part, Pool, Shared};
use super::keys::KeyLines;
use super::line::Line;
use super::window::{MEMORY, Sample, TARGET, Window};
use super::{Due, RequestName};
use crate::engine::ticks::nanos;
use crate::node::pacing::{RetryBudget, RoundTrip};
use crate::types::{Key, Nanos, Timestamp};

/// The bounds of a node's timeout. It drops a request of which it hears nothing for 5 s.
pub(crate) const SHORTEST_TIMEOUT: Nanos = Nanos(250_000_000);
pub(crate) const LONGEST_TIMEOUT: Nanos = Nanos(3_000_000_000);
/// A higher delay is taken for that of a stall.
const LONGEST_QUEUE: Nanos = Nanos(6_000_000_000);
/// Round trips are not tracked while they are below this.
const NEGLIGIBLE: Nanos = Nanos(10_000_000);
/// New work waits so long for a slot of an overloaded node. A caller that retries can't spin.
const GRACE: Nanos = Nanos(50_000_000);
/// The bounds of the time between two bundles of retries.
const SHORTEST_BUNDLE_INTERVAL: Nanos = Nanos(20_000_000);
const LONGEST_BUNDLE_INTERVAL: Nanos = Nanos(1_000_000_000);

/// A copy that is due.
pub(crate) struct Outgoing {
    pub(crate) name: RequestName,
    pub(crate) class: Class,
    /// When the copy before it was sent, if that has had no reply.
    pub(crate) unanswered: Option<Timestamp>,
    /// It has been held back for as long as its caller can afford.
    pub(crate) is_urgent: bool,
    /// The least time that its call waits for a reply.
    pub(crate) pause: Nanos,
}

#[derive(Clone, Copy)]
pub(crate) enum Class {
    /// The first locks of a holder on this node. With a key, it needs a place among its waits.
    NewWork(Option<Key>),
    /// It keeps a waiter in its queue. A slow node needs none before that time.
    Waiter(Timestamp),
    /// It may wait for so long to share a message.
    Shared(Shared, Nanos),
    Other,
}

pub(crate) enum Clearance {
    Go,
    GoInSlot,
    /// In the bundle that leaves then.
    Share(Shared, Timestamp),
    /// It waits for a slot or a place, within its call timeout.
    Wait,
    /// It waits for a place, for as long as it would in the key's queue. Its call timeout counts
    /// from that time, which is the start of the node's silence.
    WaitForKey(Timestamp),
    /// It has to ask again after its pause.
    Hold,
}

/// See the head of this file.
#[derive(Default)]
pub(crate) struct Peer {
    round_trip: RoundTrip,
    /// That of the round trip, which each request reads.
    measured_timeout: Nanos,
    budget: RetryBudget<10, 10>,
    window: Window,
    line: Line,
    keys: KeyLines,
    renewals: Pool,
    clean_ups: Pool,
    /// When its last reply has come.
    heard: Option<Timestamp>,
    /// When the newest copy was sent that it has answered.
    newest_answered: Timestamp,
    /// When the first copy since that reply was due.
    asked: Option<Timestamp>,
    /// The end of its last silence.
    answers_since: Timestamp,
    probed: Timestamp,
    overloaded_until: Timestamp,
    /// Until then, it counts as part of a chain of waits through a slow node.
    chained_until: Timestamp,
}

impl Peer {
    /// The time after which a reply is overdue, as measured.
    #[inline]
    pub(crate) fn measured_timeout(&self) -> Nanos {
        self.measured_timeout
    }

    pub(crate) fn timeout(&self) -> Nanos {
        self.measured_timeout().max(SHORTEST_TIMEOUT)
    }

    #[inline]
    fn silence(&self, now: Timestamp) -> Nanos {
        now.nanos_since(self.asked.unwrap_or(now))
    }

    #[inline]
    pub(crate) fn is_silent(&self, now: Timestamp) -> bool {
        self.silence(now) >= SHORTEST_TIMEOUT && self.silence(now) >= self.timeout()
    }

    /// Whether its hot keys get only one wait at a time.
    #[inline]
    fn is_crowded(&self, now: Timestamp) -> bool {
        self.window.is_limited() || now < self.chained_until
    }

    pub(super) fn is_slow(&mut self, now: Timestamp) -> bool {
        self.window.open_if_idle(now);
        self.window.is_limited()
    }

    pub(super) fn note_chain(&mut self, now: Timestamp) {
        self.chained_until = now.saturating_plus(MEMORY);
    }

    /// Whether copies wait here.
    #[inline]
    pub(super) fn has_backlog(&self) -> bool {
        !self.line.is_empty()
            || !self.keys.is_empty()
            || self.renewals.due.is_some()
            || self.clean_ups.due.is_some()
    }

    /// Lets the first copy of a request go, and returns its timeout, if the node is calm.
    #[inline]
    pub(crate) fn clear_fast(&mut self, now: Timestamp) -> Option<Nanos> {
        if self.is_crowded(now) || self.has_backlog() {
            return None;
        }
        self.asked.get_or_insert(now);
        Some(self.measured_timeout())
    }

    pub(crate) fn clear_slow(&mut self, copy: &Outgoing, now: Timestamp) -> Clearance {
        self.window.open_if_idle(now);
        if let Some(sent) = copy.unanswered {
            self.asked.get_or_insert(now);
            if self.holds_retry(copy, sent, now) {
                return Clearance::Hold;
            }
        }
        let is_slow = self.window.is_limited();
        let is_crowded = self.is_crowded(now);
        if let Class::NewWork(Some(key)) = copy.class
            && (self.keys.admit(key, is_crowded, now) || is_crowded)
            && !self.keys.enter(key, copy.name, now)
        {
            if is_slow && now < self.overloaded_until {
                return Clearance::Wait;
            }
            return Clearance::WaitForKey(self.asked.unwrap_or(now));
        }
        let clearance = match copy.class {
            Class::NewWork(_) if is_slow => {
                if !self.line.enter(copy.name, &self.window, now) {
                    self.window.note_need(now);
                    return Clearance::Wait;
                }
                Clearance::GoInSlot
            }
            Class::Shared(op, longest) => self.share(op, longest, copy.unanswered.is_some(), now),
            Class::Waiter(due) if now < due && (is_slow || !self.keys.is_empty()) => {
                return Clearance::Hold;
            }
            // It may wait for its lock, which is no silence.
            Class::Waiter(_) | Class::Other => return Clearance::Go,
            Class::NewWork(_) => Clearance::Go,
        };
        self.asked.get_or_insert(now);
        clearance
    }

    fn holds_retry(&mut self, copy: &Outgoing, sent: Timestamp, now: Timestamp) -> bool {
        if sent < self.newest_answered {
            return false;
        }
        let recently = self.measured_timeout().max(copy.pause);
        if self
            .heard
            .is_some_and(|heard| heard > sent && now.nanos_since(heard) < recently)
        {
            return true;
        }
        if matches!(copy.class, Class::Shared(Shared::Confirm(_), _)) {
            return false;
        }
        // Clean-ups outlive their callers. Those of many clients could keep a long queue full.
        if matches!(copy.class, Class::Shared(..))
            && now.nanos_since(sent) / 2 < self.window.lateness().min(LONGEST_QUEUE)
        {
            return true;
        }
        if copy.is_urgent {
            return false;
        }
        // A queue that builds up outruns the smoothed round trip.
        if now.nanos_since(sent) / 4 < self.window.lateness().min(LONGEST_TIMEOUT / 4) {
            return true;
        }
        if matches!(copy.class, Class::Shared(..)) || self.budget.try_spend() {
            return false;
        }
        let is_probe = now.nanos_since(self.probed) >= recently / 2;
        if is_probe {
            self.probed = now;
        }
        !is_probe
    }

    fn share(&mut self, op: Shared, longest: Nanos, is_retry: bool, now: Timestamp) -> Clearance {
        let mut interval = self.window.delay() / 2;
        let has_company = self.pool(op).due.is_some();
        let is_calm = !self.window.is_limited();
        if is_retry && is_calm && !has_company && self.budget.try_spend() {
            return Clearance::Go;
        }
        // No caller waits for these. Others go at once: their shards may have a new node.
        let is_background = matches!(op, Shared::Abort | Shared::Rollback(..));
        if is_retry || is_background && has_company && self.is_silent(now) {
            interval = interval
                .max(self.silence(now) / 4)
                .max(SHORTEST_BUNDLE_INTERVAL);
        } else if is_calm {
            return Clearance::Go;
        }
        let interval = interval.min(longest).min(LONGEST_BUNDLE_INTERVAL);
        let pool = self.pool(op);
        if pool.gathers(interval, now) {
            Clearance::Share(op, pool.left.saturating_plus(interval).max(now))
        } else {
            Clearance::Go
        }
    }

    fn pool(&mut self, op: Shared) -> &mut Pool {
        match op {
            Shared::Confirm(_) => &mut self.renewals,
            _ => &mut self.clean_ups,
        }
    }

    pub(crate) fn add_part(&mut self, name: RequestName, part: Part, due: Timestamp) {
        self.pool(part.op).add(name, part, due);
    }

    /// The time at which new work is refused that begins to wait now, if the node is overloaded.
    pub(crate) fn refusal_time(
        &mut self,
        call_timeout: Nanos,
        now: Timestamp,
    ) -> Option<Timestamp> {
        if let Some(came) = self.line.first_came()
            && self.waited_since(came, now) > call_timeout / 2
        {
            self.note_overload(now);
        }
        (now < self.overloaded_until).then(|| now.saturating_plus(GRACE))
    }

    /// The part of a wait for a slot that no silence explains.
    fn waited_since(&self, came: Timestamp, now: Timestamp) -> Nanos {
        if self.is_silent(now) {
            Nanos::ZERO
        } else {
            now.nanos_since(came.max(self.answers_since))
        }
    }

    pub(crate) fn note_overload(&mut self, now: Timestamp) {
        self.overloaded_until = now.saturating_plus(MEMORY);
    }

    /// Frees the slot of a request, or its place in the line.
    pub(crate) fn leave(&mut self, name: RequestName) {
        self.line.leave(name);
    }

    /// The same, because its caller gives up.
    pub(crate) fn give_up(&mut self, name: RequestName, now: Timestamp) {
        let came = self.line.leave(name);
        self.note_wasted_wait(came, now);
    }

    /// Frees the place of a request among the waits for its key.
    pub(crate) fn leave_key(&mut self, key: Key, name: RequestName, now: Timestamp) {
        self.window.open_if_idle(now);
        let is_slow = self.window.is_limited();
        let came = self.keys.leave(key, name);
        self.keys.admit(key, self.is_crowded(now), now);
        self.note_wasted_wait(came.filter(|_| is_slow), now);
    }

    fn note_wasted_wait(&mut self, came: Option<Timestamp>, now: Timestamp) {
        if came.is_some_and(|came| self.waited_since(came, now) >= TARGET) {
            self.note_overload(now);
        }
    }

    /// Takes any reply to a copy that was sent then.
    #[inline]
    pub(crate) fn note_reply(&mut self, sent: Timestamp, arrived: Timestamp) {
        if self.is_silent(arrived) {
            self.answers_since = arrived;
            for due in [&mut self.renewals.due, &mut self.clean_ups.due]
                .into_iter()
                .flatten()
            {
                *due = arrived;
            }
        }
        self.heard = Some(arrived);
        self.newest_answered = self.newest_answered.max(sent);
        self.note_success();
    }

    #[inline]
    pub(crate) fn note_success(&mut self) {
        self.asked = None;
        self.budget.note_success();
    }

    /// Takes the time that a request has needed, with its commit.
    #[inline]
    pub(crate) fn note_round_trip(&mut self, time: Nanos) {
        if time.max(self.measured_timeout) < NEGLIGIBLE {
            return;
        }
        self.round_trip
            .note(time.min(LONGEST_TIMEOUT).to_duration());
        self.measured_timeout = nanos(self.round_trip.timeout()).min(LONGEST_TIMEOUT);
    }

    #[inline]
    pub(crate) fn note_delay(&mut self, sample: Sample) {
        self.window
            .note(sample, sample.arrived < self.overloaded_until);
    }

    pub(super) fn note_unawaited(&mut self, sample: Sample, is_wasted: bool) {
        self.note_round_trip(sample.arrived.nanos_since(sample.sent));
        self.note_delay(sample);
        if is_wasted && self.window.is_late() {
            self.note_overload(sample.arrived);
        }
    }

    /// Collects what may leave now, renewals first.
    pub(super) fn take_due(&mut self, node: Option<u64>, now: Timestamp, due: &mut Due) {
        for pool in [&mut self.renewals, &mut self.clean_ups] {
            let gathered = now.nanos_since(pool.left);
            if let Some(parts) = pool.take_due(now) {
                if parts.len() > 1 && self.window.would_fill(parts.len(), gathered) {
                    self.window.note_need(now);
                }
                due.parts.push((node, parts));
            }
            due.again_at(pool.due);
        }
        due.admitted.append(&mut self.keys.admitted);
        if !self.line.is_empty() {
            self.window.note_need(now);
            let next = self
                .line
                .admit(&self.window, self.timeout(), now, &mut due.admitted);
            due.again_at(next);
        }
    }
}
