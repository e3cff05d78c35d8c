//! Which of several clusters with one name and one secret a listener belongs to.
//!
//! A cluster with the same name may be founded in another store. Its grants would give a key a
//! second holder, and a lower token. So a node keeps the first lineage that it has met, for good. A
//! member takes no connection until it knows its own.
//!
//! The same holds for two logs that began with the same keys (`log/founders.rs`).

use crate::node::cluster_id::descends_from;
use crate::node::log::{Founder, Founders};
use crate::routing::Span;

/// The id of a `Cluster`, or `None` for a listener without a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Lineage(pub(super) Option<u64>);

impl Lineage {
    /// Whether `found` is this cluster, or was recovered from it. It then replaces this one.
    pub(super) fn follow(&mut self, found: Self) -> bool {
        let is_kin = match (self.0, found.0) {
            (Some(known), Some(found)) => descends_from(found, known),
            (known, found) => known == found,
        };
        if is_kin {
            *self = found;
        }
        is_kin
    }
}

/// For each key, the first log that a node has met which has begun with it.
#[derive(Debug, Default)]
pub(super) struct KnownLogs(Founders);

impl KnownLogs {
    /// Adds the logs of a peer, unless one is the rival of a known log. The error is its id.
    pub(super) fn follow(&mut self, found: &Founders) -> Result<(), u64> {
        for (span, founder) in begun(found) {
            if founder.rival_in(span, &self.0).is_some() {
                return Err(founder.log);
            }
        }
        for (span, founder) in begun(found) {
            self.add(span, *founder);
        }
        Ok(())
    }

    /// Adds the node's own logs, in place of their rivals.
    pub(super) fn follow_own(&mut self, own: &Founders) {
        for (span, founder) in begun(own) {
            if founder.rival_in(span, &self.0).is_some() {
                self.0.take(span, |known, _| *known);
            }
            self.add(span, *founder);
        }
    }

    fn add(&mut self, span: &Span, founder: Founder) {
        for part in self.0.missing(span) {
            self.0.insert(part, founder);
        }
    }
}

fn begun(founders: &Founders) -> impl Iterator<Item = &(Span, Founder)> {
    founders.iter().filter(|(_, log)| log.identity.is_some())
}
