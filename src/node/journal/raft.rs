//! Epochs for shards that a Raft group leads.

/// The epochs of a Raft group's shards: its Raft term, plus a count of splits and merges.
///
/// Only a [`Journal`](super::Journal) needs these. A [`LogReplica`](crate::node::LogReplica) makes
/// its own: see [the manual](crate::manual::own_log).
///
/// The Raft term alone is not enough, since a split needs a higher epoch within a Raft term. Keep
/// this value in the group's replicated state, and change it only when an entry is applied. A
/// leader takes over after it has applied an entry of its own Raft term. So it knows each split
/// that any earlier leader has made, and its epoch is above all of theirs.
///
/// ```
/// use tenure::node::RaftEpochs;
///
/// let epochs = RaftEpochs::default();
/// let split = epochs.reshaped(); // when the entry of a split is applied, in Raft term 5
/// assert!(epochs.at(5) < split.at(5) && split.at(5) < split.at(6));
///
/// // The right half goes to a new group, whose Raft terms begin at 1.
/// let right = RaftEpochs::default().above(split.at(5));
/// assert!(right.at(1) > split.at(5));
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct RaftEpochs {
    count: u64,
}

impl RaftEpochs {
    /// Returns the epochs with that [count](Self::count).
    #[must_use]
    pub const fn new(count: u64) -> Self {
        Self { count }
    }

    /// Returns the number to store in a snapshot.
    #[must_use]
    pub const fn count(self) -> u64 {
        self.count
    }

    /// Returns the epoch for the leader of that Raft term. It has to be at most
    /// [`max_epoch`](crate::Node::max_epoch).
    #[must_use]
    pub const fn at(self, term: u64) -> u64 {
        self.count.saturating_add(term)
    }

    /// Returns the epochs after a split, a merge, or an entry that only
    /// [raises the epoch](crate::Node::raise_epoch).
    #[must_use]
    pub const fn reshaped(self) -> Self {
        Self::new(self.count.saturating_add(1))
    }

    /// Returns the epochs after the group has taken in keys that had `epoch` in another group. All
    /// are above that one, and above the earlier ones of their Raft terms.
    #[must_use]
    pub const fn above(self, epoch: u64) -> Self {
        Self::new(if self.count < epoch {
            epoch
        } else {
            self.count
        })
        .reshaped()
    }
}
