//! Finds two logs that begin with the same keys. Both would grant them, with the same tokens.
//!
//! Each key has one *founder*, the log that began with it, whichever log has it now. So neither a
//! move nor a replica that lags can look like a second founder. Each listener announces the
//! founders that have a replica on its node.
//!
//! 1. Two founders of a key are *rivals* if they have different ids, or different first claims.
//! 2. A log without a claim has granted nothing. It makes no claim while it has a rival, and is no
//!    obstacle to a log that has begun.
//! 3. A log that has begun closes its shards while a rival has begun too. No node can tell which of
//!    them is meant.
//! 4. A peer's announcement counts until the peer replaces it, or is no peer any more. So a
//!    partition does not let both logs grant again.

use crate::routing::{Span, SpanMap};

/// The spans that logs begin with.
pub(in crate::node) type Founders = SpanMap<Founder>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) struct Founder {
    pub(in crate::node) log: u64,
    /// The nonce of its first claim, once the replica has applied that.
    pub(in crate::node) identity: Option<u64>,
}

impl Founder {
    /// Whether this log must not grant keys that the other one begins with too.
    pub(in crate::node) fn yields_to(self, other: Self) -> bool {
        match (self.identity, other.identity) {
            (None, _) => self.log != other.log,
            (Some(_), None) => false,
            (Some(_), Some(_)) => self != other,
        }
    }

    /// The first of the others to which this founder of the span yields, with its span.
    pub(in crate::node) fn rival_in(self, span: &Span, others: &Founders) -> Option<(Span, u64)> {
        let mut overlapping = others.overlapping(span);
        let (span, rival) = overlapping.find(|(_, other)| self.yields_to(*other))?;
        Some((span.clone(), rival.log))
    }
}
