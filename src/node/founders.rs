//! The number that tells a cluster from another one with its name: its *founder*.

/// Each recovery adds 1 to the founder and takes an epoch, and no node has so many epochs.
const MOST_RECOVERIES: u64 = 1 << 24;

/// Whether the cluster of `founder` is that of `earlier`, or was recovered from it.
pub(super) fn descends_from(founder: u64, earlier: u64) -> bool {
    founder.wrapping_sub(earlier) < MOST_RECOVERIES
}
