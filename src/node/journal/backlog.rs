//! The changes of a journal that have not committed, for health checks and for metrics.

use std::time::Duration;

use super::{JournalCore, JournalHandler};
use crate::engine::Engine;
use crate::node::telemetry::{IfOn, SampleSource, UncommittedChanges};
use crate::types::Timestamp;

impl JournalHandler<'_> {
    /// For how long the oldest caller has waited for a commit.
    pub(crate) fn longest_wait(self, log: &JournalCore, now: Timestamp) -> Duration {
        let since = log.oldest_wait(self.engine);
        since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }
}

impl JournalCore {
    fn oldest_wait(&self, engine: &Engine) -> Option<Timestamp> {
        let since = self.inbox.lock().waits.front()?.since;
        Some(engine.time.start_of(since))
    }
}

impl SampleSource for JournalCore {
    fn sample(&self, engine: &Engine, now: Timestamp) -> Option<Duration> {
        // The thread that turns the wheel waits for no long cut or snapshot.
        let Some(state) = self.state.try_lock() else {
            return self.probe.last_age();
        };
        let cut_at = (state.in_flight.as_ref()).map(|delta| IfOn::new(|| delta.cut_at));
        let leads = state.led.iter().next().is_some();
        let is_unread = cut_at.is_none() && (!state.new.is_empty() || state.round.is_some());
        drop(state);
        let inbox = self.inbox.lock();
        let has_notes = leads && (is_unread || inbox.has_notes());
        let round = inbox.rounds;
        drop(inbox);
        let backlog = UncommittedChanges {
            cut_at,
            oldest_wait: self.oldest_wait(engine),
            round,
            has_notes,
        };
        self.probe.age(&backlog, now)
    }
}
