//! The leases that have left a part (`engine/session/parts.rs`), although their guards have not
//! asked for that. The reply to a heartbeat names them, so that their coordinator checks only
//! those.

use std::collections::VecDeque;

use crate::types::Key;

/// A part remembers so many. A coordinator that has missed more checks all its leases there.
pub(crate) const MOST_DEPARTURES: usize = 1024;

/// See the head of this file.
#[derive(Debug, Default)]
pub(crate) struct Departures {
    count: u64,
    /// The keys of the last ones, the oldest first.
    recent: VecDeque<Key>,
}

impl Departures {
    pub(super) fn add(&mut self, key: Key) {
        if self.recent.len() == MOST_DEPARTURES {
            self.recent.pop_front();
        }
        self.recent.push_back(key);
        self.count += 1;
    }

    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// The keys of all but the first `seen` ones. `None` if some of them are forgotten.
    pub(crate) fn since(&self, seen: u64) -> Option<Vec<Key>> {
        let new = usize::try_from(self.count.checked_sub(seen)?).ok()?;
        let first = self.recent.len().checked_sub(new)?;
        Some(self.recent.range(first..).copied().collect())
    }
}
