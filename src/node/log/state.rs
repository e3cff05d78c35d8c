//! The replicated state of a log besides its locks. It follows from the entries alone.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::entry::{Action, LeadClaim, PeerLog, Tip};
use super::transit::{Departure, IncomingShard};
use crate::routing::{Span, SpanMap};
use crate::types::{Epoch, SlabMap};

#[derive(Debug, Default)]
pub(super) struct ReplicatedState {
    /// The index of the last entry.
    pub(super) applied: u64,
    pub(super) tip: Tip,
    /// The number of claims that have had an effect.
    pub(super) leads: u64,
    /// The nonce of the first of them.
    pub(super) identity: u64,
    /// The name in the last one.
    pub(super) leader: Option<u64>,
    /// The number of claims since the last command.
    pub(super) silent_leads: u64,
    pub(super) has_yielded: bool,
    /// With their epochs.
    pub(super) shards: SpanMap<Epoch>,
    /// The spans that have left, and have not come back.
    pub(super) left: SpanMap<DepartedSpan>,
    /// By the target.
    pub(super) departures: SlabMap<PeerLog, Departure>,
    /// By the identity of the source.
    pub(super) arrivals: SlabMap<u64, IncomingShard>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct DepartedSpan {
    /// The id of the target, unless a bare journal has forgotten the span.
    pub(super) to: Option<u64>,
    /// Its last one here.
    pub(super) epoch: Epoch,
}

impl ReplicatedState {
    /// Whether a replica that has applied the same entries can have had that tip.
    pub(super) fn agrees_with(&self, tip: Tip) -> bool {
        tip.count < self.tip.count || tip == self.tip
    }

    pub(super) fn extend_chain(&mut self, checksum: u64) {
        debug_assert!(self.leads > 0, "the chain begins with a claim");
        self.tip = Tip {
            count: self.tip.count.saturating_add(1),
            digest: xxh3_64_with_seed(&checksum.to_le_bytes(), self.tip.digest),
        };
    }

    /// Of the claims that replace one lead, only the first has an effect.
    pub(super) fn admits(&self, claim: &LeadClaim) -> bool {
        claim.leads == self.leads && (claim.is_urgent || claim.tip == self.tip)
    }

    pub(super) fn begin_lead(&mut self, claim: &LeadClaim) {
        debug_assert!(self.admits(claim), "one claim replaces each lead");
        if self.leads == 0 {
            self.identity = claim.nonce;
        }
        self.leads = self.leads.saturating_add(1);
        // A log without shards has no commands, and no takeover that could be slow.
        let has_shards = self.shards.iter().next().is_some();
        let earlier = if has_shards { self.silent_leads } else { 0 };
        self.silent_leads = earlier.saturating_add(1);
        self.leader = Some(claim.name);
        self.has_yielded = false;
        for span in &claim.spans {
            for part in self.never_had(span) {
                self.shards.insert(part, claim.above);
            }
        }
        for epoch in self.shards.values_mut() {
            *epoch = epoch.saturating_add(1);
        }
    }

    /// The parts of the span that neither are in the log nor have left it.
    pub(super) fn never_had(&self, span: &Span) -> Vec<Span> {
        let mut parts = vec![];
        for absent in self.shards.missing(span) {
            parts.append(&mut self.left.missing(&absent));
        }
        parts
    }

    /// Whether a message for the log with that identity is meant for this one.
    pub(super) fn has_identity(&self, identity: u64) -> bool {
        self.leads > 0 && identity == self.identity
    }

    #[inline(never)]
    fn has_shard(&self, span: &Span) -> bool {
        self.shards.get(span).is_some()
    }

    /// Whether the log has the shards that the action changes.
    pub(super) fn allows(&self, action: &Action<'_>) -> bool {
        match action {
            Action::Split(left, right) => {
                left.join(right).is_some_and(|whole| self.has_shard(&whole))
            }
            Action::Merge(left, right) => {
                left.join(right).is_some() && self.has_shard(left) && self.has_shard(right)
            }
            Action::Leave { span, to } => self.has_shard(span) && !self.departures.contains_key(to),
            Action::Stay | Action::Delta(_) | Action::Raise { .. } | Action::Yield => true,
        }
    }

    /// The highest epoch in the span.
    #[inline(never)]
    pub(super) fn epoch_of(&self, span: &Span) -> Epoch {
        let epochs = self.shards.overlapping(span).map(|(_, epoch)| *epoch);
        epochs.max().unwrap_or(Epoch::NONE)
    }

    /// Replaces the shards in `whole` by these, at the next epoch.
    pub(super) fn reshape(&mut self, whole: &Span, spans: &[&Span]) {
        let epoch = self.epoch_of(whole).saturating_add(1);
        let old = self.shards.remove(whole);
        debug_assert!(!old.is_empty(), "the log has the shards");
        for &span in spans {
            self.shards.insert(span.clone(), epoch);
        }
    }

    /// It skips an epoch: a frozen shard counts as exported for the next one.
    pub(super) fn raise(&mut self, span: &Span, above: Epoch) {
        self.has_yielded = false;
        self.shards.change_in(span, |epoch| {
            *epoch = epoch.saturating_add(1).max(above).saturating_add(1);
        });
    }

    pub(super) fn leave(&mut self, span: &Span, to: PeerLog, locks: Vec<u8>) {
        let epoch = self.epoch_of(span);
        let old = self.shards.remove(span);
        debug_assert!(
            matches!(&old[..], [(own, _)] if own == span),
            "one whole shard leaves"
        );
        debug_assert!(
            !self.departures.contains_key(&to),
            "a target has one departure at most"
        );
        self.left.insert(
            span.clone(),
            DepartedSpan {
                to: Some(to.id),
                epoch,
            },
        );
        let departure = Departure {
            number: self.tip.count,
            span: span.clone(),
            epoch,
            locks,
        };
        self.departures.insert(to, departure);
    }

    /// Adds a shard that had that epoch in its former log.
    pub(super) fn arrive(&mut self, span: &Span, epoch: Epoch) {
        debug_assert!(self.leads > 0, "a log has no spans before its first claim");
        self.left.take(span, |left, _| *left);
        self.shards.insert(span.clone(), epoch.saturating_add(1));
    }
}
