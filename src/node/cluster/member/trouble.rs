//! How late the store's answers are. A member tells its peers by its heartbeats, since one that is
//! cut off from the store can't say so there.

use std::sync::Arc;
use std::time::Duration;

use super::shared::SharedMember;
use crate::Timestamp;
use crate::node::network::Monitored;

/// A fenced member asks for its eviction when a keep-alive or a record is so late.
const OVERDUE: Duration = Duration::from_millis(1500);
/// A member whose own call has taken so long can't blame another one for the store,
const SLOW: Duration = Duration::from_millis(600);
/// for this long. Other members may need the timeout of a call to find that the store is back.
const CALM: Duration = Duration::from_secs(5);

impl SharedMember {
    pub(crate) fn start_heartbeats(self: &Arc<Self>) {
        if let Some(direct) = &self.direct {
            direct.monitor.report_to(Arc::<Self>::downgrade(self));
        }
    }

    /// For how long a keep-alive or a record has waited for the store.
    fn store_delay(&self, now: Timestamp) -> Duration {
        let state = self.state.lock();
        let Some(term) = state.term else {
            return Duration::MAX;
        };
        let due = term.renewed.saturating_add(self.pace());
        let since = state.record.map_or(due, |record| record.began.min(due));
        now.saturating_duration_since(since)
    }

    /// Notes that a call of the store has taken that long so far.
    pub(super) fn note_store_delay(&self, delay: Duration) {
        if delay > SLOW {
            let now = self.node.precise_now();
            self.state.lock().slow_at = Some(now);
        }
    }

    pub(super) fn is_store_overdue(&self) -> bool {
        let delay = self.store_delay(self.node.precise_now());
        self.note_store_delay(delay);
        delay > OVERDUE
    }

    pub(super) fn has_had_a_quick_store(&self) -> bool {
        let now = self.node.precise_now();
        self.note_store_delay(self.store_delay(now));
        let slow_at = self.state.lock().slow_at;
        slow_at.is_none_or(|time| now >= time.saturating_add(CALM))
    }
}

impl Monitored for SharedMember {
    fn is_troubled(&self) -> bool {
        // Before its first session, a member has no keep-alive that could be late.
        let has_had_session = self.state.lock().first_session.is_some();
        has_had_session && self.is_store_overdue() && self.is_fenced()
    }

    fn wake(&self) {
        self.wake_worker();
    }
}
