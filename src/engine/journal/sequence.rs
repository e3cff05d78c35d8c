//! Detects the entries that a replica has missed.
//!
//! A shard's versions show a gap only at the next delta of that shard, and an idle shard has none. So each delta also has an *index*:
//! one more than the highest that its journal had applied at the cut. A snapshot of the whole journal has that highest index.
//!
//! A delta commits after all that its journal had applied. So in a whole log, no index is more than one above all earlier ones.
//! Deltas that were in flight together have the same index. If one of those is missing, only the versions show it.

use crate::routing::ShardError;

/// How far a journal has followed its log.
#[derive(Debug, Default)]
pub(super) struct Sequence {
    /// The highest index that was applied.
    applied: u64,
    /// The highest index that came too early, with its error. The missing entry may be of any shard.
    refused: Option<(u64, ShardError)>,
    /// Why the last entry could not be read. The index of the next one shows whether it is missing.
    unread: Option<ShardError>,
}

impl Sequence {
    pub(super) fn applied(&self) -> u64 {
        self.applied
    }

    pub(super) fn next(&self) -> u64 {
        self.applied.saturating_add(1)
    }

    /// Counts a delta or a snapshot that is applied.
    pub(super) fn advance(&mut self, index: u64) {
        self.applied = self.applied.max(index);
        self.refused.take_if(|(last, _)| *last <= self.applied);
        self.unread = None;
    }

    pub(super) fn refuse(&mut self, index: u64, gap: ShardError) {
        if self.refused.as_ref().is_none_or(|(last, _)| *last < index) {
            self.refused = Some((index, gap));
        }
    }

    pub(super) fn fail_to_read(&mut self, error: ShardError) {
        self.unread = Some(error);
    }

    /// Fails until each delta that was refused has been applied.
    pub(super) fn check_gap(&self) -> Result<(), ShardError> {
        self.refused.clone().map_or(Ok(()), |(_, gap)| Err(gap))
    }

    pub(super) fn check_last_entry(&self) -> Result<(), ShardError> {
        self.unread.clone().map_or(Ok(()), Err)
    }
}
