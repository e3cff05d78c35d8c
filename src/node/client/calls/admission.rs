//! New work on one link: when it may go, and when it is refused. The node gives the credits
//! (`server/credits.rs`).
//!
//! A request is *new work* if it asks for a holder's first locks on that node. It needs a credit
//! until it has its verdict, or has joined a queue. Without one, it waits on the coordinator.
//!
//! | the link is | because | new work without a credit |
//! |---|---|---|
//! | calm | | waits, so that a burst is served |
//! | overloaded | callers give up, or one would wait for half the call timeout | fails |
//! | silent | the node does not answer | waits: a successor may take it |
//!
//! Only a request that was never sent is refused, so it needs no rollback.

use super::Calls;
use super::link::NodeLink;
use super::requests::{DeliveryStage, Open};
use crate::node::wire::link::{Allowance, LONGEST_PAUSE, LinkNumber};
use crate::types::{Nanos, Timestamp};

/// A refusal takes so long, so that a caller that retries can't spin.
const REFUSAL_TIME: Nanos = Nanos(50_000_000);
/// A node may keep up only because waits for its hot keys are refused. So each refusal lets it
/// count as slow for so much longer. One caller that retries does not sustain that.
const SPARED_TIME: Nanos = Nanos(30_000_000);
/// A caller that gives up sooner shows no overload.
const PATIENCE: Nanos = Nanos(200_000_000);
const LONGEST_RELEASE_DELAY: Nanos = Nanos(2_000_000_000);
/// A link is overloaded for so long after the last sign of it.
const MEMORY: Nanos = Nanos(5_000_000_000);

impl NodeLink {
    /// The pause for which the node has asked, unless it has been silent for long.
    #[inline]
    pub(super) fn pause(&self, now: Timestamp) -> Nanos {
        if self.pace.silence(now) > LONGEST_PAUSE * 2 {
            return Nanos::ZERO;
        }
        self.admission.allowance.pause
    }

    /// The end of the pause after the last new work.
    #[inline]
    pub(super) fn resumes_at(&self, now: Timestamp) -> Timestamp {
        self.admission.admitted.saturating_plus(self.pause(now))
    }

    /// Releases that no caller awaits may wait until then for the next new work.
    #[inline]
    pub(super) fn releases_by(&self, now: Timestamp) -> Timestamp {
        let delay = (self.pause(now) * 2).min(LONGEST_RELEASE_DELAY);
        self.admission.admitted.saturating_plus(delay)
    }

    #[inline]
    pub(super) fn has_credit(&self, now: Timestamp) -> bool {
        self.admission.used_credits < self.admission.allowance.credits
            && self.resumes_at(now) <= now
    }

    /// Whether further new work would get a credit about at once.
    #[inline]
    fn has_spare_credit(&self, now: Timestamp) -> bool {
        self.admission.used_credits + self.new_work.len() < self.admission.allowance.credits
            && self.resumes_at(now).nanos_since(now) <= REFUSAL_TIME
    }

    /// A node that has asked for pauses is slow to answer, and not gone.
    fn may_be_gone(&self, now: Timestamp) -> bool {
        self.is_silent() && self.pause(now) == Nanos::ZERO
    }
}

impl Calls {
    /// Lets new work go to that link, or wait, or refuses it.
    #[inline]
    pub(super) fn admit(&mut self, request: u32, lane: LinkNumber, now: Timestamp) {
        let is_refused = if self.join_line(request, lane, now) {
            if now >= self.links[lane].admission.overloaded_until {
                return;
            }
            self.leave_line(request);
            let slow_until = self.hot_keys.slow_until.saturating_plus(SPARED_TIME);
            self.hot_keys.slow_until = slow_until.min(now.saturating_plus(MEMORY));
            true
        } else {
            !self.links[lane].has_spare_credit(now) && self.is_overloaded(lane, now)
        };
        if is_refused {
            self.requests[request as usize].stage = DeliveryStage::Refused;
            self.pause_until(request, now.saturating_plus(REFUSAL_TIME));
        } else {
            self.enqueue(request, lane);
        }
    }

    /// Takes the allowance of an answer, before the link notes its time.
    #[inline]
    pub(super) fn note_allowance(
        &mut self,
        lane: LinkNumber,
        allowance: Allowance,
        now: Timestamp,
    ) {
        let link = &mut self.links[lane];
        link.admission.allowance = allowance;
        if link.is_silent() {
            link.admission.answers_since = now;
        }
        if allowance.is_slow {
            self.hot_keys.slow_until = now.saturating_plus(MEMORY);
        }
    }

    #[cold]
    fn is_overloaded(&mut self, lane: LinkNumber, now: Timestamp) -> bool {
        let link = &self.links[lane];
        if link.may_be_gone(now) {
            return false;
        }
        let first = link.new_work.iter().find_map(|&name| self.find(name));
        let since = first.map_or(now, |open| open.sent.max(link.admission.answers_since));
        let backlog = link.pause(now) * link.new_work.len() as u64;
        let wait = (link.resumes_at(now).max(now).nanos_since(since)).max(backlog);
        let is_overloaded = wait > self.call_timeout / 2 || now < link.admission.overloaded_until;
        if is_overloaded {
            self.links[lane].admission.overloaded_until = now.saturating_plus(MEMORY);
        }
        is_overloaded
    }

    /// Notes that the caller of a request gives up. A wait in the queue of a lock is no overload.
    pub(super) fn note_given_up(&mut self, request: u32, now: Timestamp) {
        let open = &self.requests[request as usize];
        let is_held_back = open.is_in_line && open.copies == 0 && now < self.hot_keys.slow_until;
        if !(open.has_credit || is_held_back || self.awaits_credit(open)) {
            return;
        }
        let Some(link) = self.links.get_mut(open.lane) else {
            return;
        };
        let waited = now.nanos_since(open.sent.max(link.admission.answers_since));
        if waited >= PATIENCE && !link.may_be_gone(now) {
            link.admission.overloaded_until = now.saturating_plus(MEMORY);
        }
    }

    fn awaits_credit(&self, open: &Open) -> bool {
        self.all[open.call].is_new_work && open.stage == DeliveryStage::Unsent
    }

    /// Whether a request has never been sent, although its node answers.
    pub(super) fn lacks_credit(&self, request: u32, now: Timestamp) -> bool {
        let open = &self.requests[request as usize];
        self.awaits_credit(open) && open.copies == 0 && !self.links[open.lane].may_be_gone(now)
    }
}
