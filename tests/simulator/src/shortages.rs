//! The specification of waits that any of several holders can end: for a slot within `max_keys`,
//! and for a permit.

use super::layout::Target;
use super::script::Caller;
use super::spec::Spec;
use super::waits::{Request, Waits};

impl Spec {
    /// Whether a request waits at the limit. One that has other locks does not: it might wait for
    /// itself.
    pub(crate) fn waits_for_slot(&self, request: &Request) -> bool {
        let is_first = |group| self.groups[&group].members.is_empty();
        self.has_line
            && request.may_wait
            && request.target.is_key()
            && request.upgrades.is_none()
            && (matches!(request.caller, Caller::Lease(_))
                || self.transaction(request.group).is_some_and(is_first))
    }

    pub(crate) fn lacks_only_a_slot(&self, request: &Request) -> bool {
        self.has_line
            && request.target.is_key()
            && request.upgrades.is_none()
            && !self.is_kept_out(request)
            && self.is_full(request, Waits::Possible)
    }

    /// Whether a grant takes the slot that is due to an earlier waiter. A key's next waiter
    /// inherits its slot.
    pub(crate) fn passes_line(&self, request: &Request) -> bool {
        let is_passed =
            |other: &Request| other.is_in_line && other.id < request.id && !self.is_kept_out(other);
        self.vacated & request.target.cover() == 0 && self.requests.iter().any(is_passed)
    }

    /// The requests that can never go on, among those that `counts` accepts. One that waits for a
    /// permit is stuck only if all holders are.
    pub(crate) fn stuck(&self, waits: Waits, counts: impl Fn(&Request) -> bool) -> Vec<u64> {
        let mut stuck: Vec<_> = self
            .requests
            .iter()
            .filter(|request| counts(request))
            .collect();
        while let Some(free) = stuck.iter().position(|request| {
            let is_stuck = |lock| stuck.iter().any(|other| self.keeps(other, lock, waits));
            let (excluding, permits): (Vec<_>, Vec<_>) = self
                .holders_against(request)
                .into_iter()
                .partition(|lock| request.excludes(lock.cover, lock.mode()));
            let before = self.waiters_before(request, waits);
            !(excluding.into_iter().any(is_stuck)
                || !permits.is_empty() && permits.into_iter().all(is_stuck)
                || before
                    .iter()
                    .any(|earlier| stuck.iter().any(|other| other.id == earlier.id)))
        }) {
            stuck.remove(free);
        }
        stuck.iter().map(|request| request.id).collect()
    }

    /// Notes which requests wait for a slot after a call. Checks the waits that have to end within
    /// a third of a TTL.
    pub(crate) fn check_shortages(&mut self) {
        let delayed = (0..self.delays.len()).filter(|&key| self.delays[key].latest > self.now);
        self.vacated = delayed.map(|key| Target::Key(key).cover()).sum();
        let transactions = self
            .requests
            .iter()
            .filter(|request| self.transaction(request.group).is_some());
        let timeout = transactions
            .map(|request| request.ttl / 3 + 2)
            .max()
            .unwrap_or(0);
        for at in 0..self.requests.len() {
            let request = &self.requests[at];
            let node = |request: &Request| self.units_of(request.target)[0].node;
            let is_seen = |other: &Request| {
                self.transaction(other.group).is_some()
                    && node(other) == node(request)
                    && self.is_served(other.target)
            };
            let is_in_line = self.lacks_only_a_slot(request);
            let is_futile = is_in_line && !self.waits_for_slot(request)
                || is_seen(request) && self.stuck(Waits::Certain, is_seen).contains(&request.id);
            let due = is_futile.then(|| request.due.unwrap_or(self.now + timeout));
            assert!(
                due.is_none_or(|due| self.now <= due),
                "a request waits in vain for a slot or a permit: {request:?}"
            );
            (self.requests[at].is_in_line, self.requests[at].due) = (is_in_line, due);
        }
    }
}
