//! Releases by token whose callers have had no answer, or have stopped waiting for it.
//!
//! A release ends one hold of a reentrant lease, so a second call would end another hold (I1).
//! The next release of that token therefore goes under the id of the unanswered one. Its shard has
//! a receipt for that id if the first call has taken effect.

use super::Coordinator;
use crate::engine::seam::coordination::{KeyFailure, KeyResult};
use crate::node::wire::RequestItem;
use crate::node::wire::leases::RELEASE_MEMORY;
use crate::queue::LockName;
use crate::sync::Arc;
use crate::types::{HolderId, Timestamp};

/// The ids of such releases, each with the time at which its receipt may be gone.
#[derive(Default)]
pub(super) struct Doubts {
    by_lease: foldhash::HashMap<LockName, Vec<(HolderId, Timestamp)>>,
    /// The latest of those times.
    until: Timestamp,
}

impl Doubts {
    fn add(&mut self, lease: LockName, id: HolderId, now: Timestamp) {
        // Only before the map grows, so that each call pays a constant share.
        if self.by_lease.len() == self.by_lease.capacity() {
            self.by_lease
                .retain(|_, ids| ids.iter().any(|&(_, until)| until > now));
        }
        self.until = now.saturating_add(RELEASE_MEMORY);
        self.by_lease
            .entry(lease)
            .or_default()
            .push((id, self.until));
    }

    /// Takes out the id of an unanswered release of that lease.
    fn take(&mut self, lease: LockName, now: Timestamp) -> Option<HolderId> {
        if self.until <= now && self.by_lease.capacity() > 0 {
            *self = Self::default();
        }
        let mut ids = self.by_lease.remove(&lease)?;
        let (id, _) = ids.pop()?;
        if !ids.is_empty() {
            self.by_lease.insert(lease, ids);
        }
        Some(id)
    }
}

/// The releases of one call. Its drop leaves those in doubt that have no answer.
pub(super) struct Releases {
    coordinator: Arc<Coordinator>,
    unanswered: Vec<(LockName, HolderId)>,
}

impl Releases {
    /// Gives each item that is a retry the id of its first call.
    pub(super) fn begin(coordinator: &Arc<Coordinator>, items: &mut [RequestItem]) -> Self {
        let now = coordinator.now();
        let mut doubts = coordinator.doubts.lock();
        let mut unanswered = vec![];
        for item in items {
            let lease = (item.target.key, item.token);
            item.id = doubts.take(lease, now).unwrap_or(item.id);
            unanswered.push((lease, item.id));
        }
        Self {
            coordinator: Arc::clone(coordinator),
            unanswered,
        }
    }

    /// Passes the results on to the caller.
    pub(super) fn end(mut self, results: Vec<KeyResult>) -> Vec<KeyResult> {
        let mut each = results.iter();
        (self.unanswered).retain(|_| matches!(each.next(), Some(Err(KeyFailure::Unanswered))));
        results
    }
}

impl Drop for Releases {
    fn drop(&mut self) {
        for &(lease, id) in &self.unanswered {
            let now = self.coordinator.now();
            self.coordinator.doubts.lock().add(lease, id, now);
        }
    }
}
