//! The renewals and checks that are due for one holder.

use super::calls::Outcome;
use crate::clock::limits::Drift;
use crate::types::{Nanos, Timestamp};

/// When a holder is due, and a number that orders those of one time.
pub(super) type Slot = (Timestamp, u64);

/// What the coordinator has to do for a holder.
#[derive(Default)]
pub(super) struct Chores {
    /// The end of its automatic renewal, or 0.
    pub(super) renewed_until: Timestamp,
    /// Its locks last until then if their terms do, or 0.
    pub(super) expected_until: Timestamp,
    pub(super) slot: Option<Slot>,
}

impl Chores {
    #[inline]
    pub(super) fn is_scheduled(&self) -> bool {
        self.slot.is_some()
    }

    /// Notes an answer to a request for that TTL. True if a term has cut it short.
    #[inline]
    pub(super) fn note(&mut self, outcome: &Outcome, ttl: Nanos, drift: Drift) -> bool {
        let ttl = ttl.saturating_sub(drift.of(ttl));
        let is_short = !outcome.is_durable && outcome.until.nanos_since(outcome.sent) < ttl / 8 * 7;
        if is_short {
            self.expected_until = self.expected_until.max(outcome.sent.saturating_plus(ttl));
        }
        is_short
    }
}
