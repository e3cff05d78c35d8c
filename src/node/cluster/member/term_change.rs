//! Members with different terms, as in a rolling restart that changes the term.
//!
//! Each member's session and authority lease have its own term. But without a journal, a shard that
//! moves brings deadlines within the term of its sender ("imported deadlines" in `worker.rs`). The
//! session of a target with a shorter term does not cover them. So the map has the *longest* term
//! that a holder may rely on, and says whether the terms are *mixed*. While they are, a takeover
//! without a journal waits for that longest term too.
//!
//! 1. A member's first entry makes the terms mixed, unless it has the map's term.
//! 2. They stop being mixed when all members have had one term for the longest term and a margin.

use std::time::Duration;

use crate::Timestamp;
use crate::node::cluster::map::Map;

#[derive(Default)]
pub(super) struct TermChange {
    /// The term of all members, the index at which the last one has joined, and since when this
    /// member has seen both.
    agreed: Option<(Duration, u64, Timestamp)>,
}

impl TermChange {
    pub(super) fn draft(&mut self, draft: &mut Map, now: Timestamp, margin: Duration) {
        let terms = || draft.servers().map(|(_, member)| member.term);
        let (Some(shortest), Some(longest)) = (terms().min(), terms().max()) else {
            return;
        };
        let last_joined = draft.servers().map(|(_, member)| member.joined).max();
        let last_joined = last_joined.unwrap_or(0);
        draft.has_mixed_terms |= shortest != draft.settings.term || longest != draft.settings.term;
        draft.settings.term = draft.settings.term.max(longest);
        let since = match self.agreed.take() {
            Some((term, joined, since)) if (term, joined) == (longest, last_joined) => since,
            _ => now,
        };
        if !draft.has_mixed_terms || shortest != longest {
            return;
        }
        if now >= since.saturating_add(draft.settings.term + margin) {
            draft.settings.term = longest;
            draft.has_mixed_terms = false;
        } else {
            self.agreed = Some((longest, last_joined, since));
        }
    }
}
