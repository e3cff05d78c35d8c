//! The parts of a holder's state that only leases need, and holders whose term is short.

use std::collections::BTreeMap;

use super::delivery::Outcome;
use crate::clock::limits::Drift;
use crate::types::{Mode, Nanos, Timestamp};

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

/// The guards of a lease on a node of release 0.3.0 (`adapters/holds.rs`).
#[derive(Default)]
pub(super) struct Holds {
    /// The mode that each guard counts on, by its number.
    pub(super) modes: BTreeMap<u64, Mode>,
    /// The end of the automatic renewal of each guard that has one.
    pub(super) renewals: BTreeMap<u64, Timestamp>,
    pub(super) is_upgrading: bool,
    /// Set once a second hold was asked for, or an upgrade was given up.
    pub(super) tally: Option<Tally>,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Tally {
    /// Its shard counts the releases by token, and that is durable.
    pub(super) is_known: bool,
    /// The number of the holds that were detached, and the mode that they need.
    pub(super) detached: u64,
    pub(super) mode: Option<Mode>,
    /// The end of their automatic renewal.
    pub(super) renewed_until: Option<Timestamp>,
}
