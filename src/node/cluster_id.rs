//! The number that tells a cluster from another one with its name: its *cluster id*.

/// Each recovery adds 1 to the id and takes an epoch, and no node has so many epochs.
const MOST_RECOVERIES: u64 = 1 << 24;

/// Whether the cluster of `cluster_id` is that of `earlier`, or was recovered from it.
pub(super) fn descends_from(cluster_id: u64, earlier: u64) -> bool {
    cluster_id.wrapping_sub(earlier) < MOST_RECOVERIES
}
