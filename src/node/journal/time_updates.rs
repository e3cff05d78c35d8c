//! Time updates: sections without changes, which put the leader's time into an idle log.
//!
//! A replica that replays a log can't know how old its last entry is, and counts from there.
//! Without updates, an idle lock would get all of its TTL again at each such takeover. An update is
//! a reading of the clock that has made the deadlines, so it shortens no lock.
//!
//! A replay takes the time of any entry for all shards, so one update is enough. A log with locks
//! gets one when it has been silent for an eighth of the time to its next deadline, and for the
//! *least pause*. So a lock grows by no more than that, and takes updates in the logarithm of its
//! TTL. A young lead waits only for an eighth of its age, so that locks also end under leaders that
//! keep crashing.

use std::sync::Arc;
use std::time::Duration;

use super::delta::{Section, Start, Version};
use super::{JournalCore, JournalHandler, JournalState};
use crate::routing::{ShardState, Span};
use crate::sync::wake::postpone;
use crate::types::Timestamp;

/// The least pause, unless the log has a base timeout.
const LEAST_PAUSE: Duration = Duration::from_secs(1);
const FRACTION: u32 = 8;
/// An alarm can't be cancelled. None is set for more least pauses than this, so few pile up.
const LONGEST_ALARM: u32 = 64;

#[derive(Debug)]
pub(super) struct TimeUpdates {
    least_pause: Duration,
    /// When the journal last took a shard over.
    pub(super) led_since: Timestamp,
    /// When the shards are next searched for one that needs an update. `MAX` stands for never.
    search_at: Timestamp,
    /// The time of the last alarm that was set.
    alarm_at: Timestamp,
}

impl Default for TimeUpdates {
    fn default() -> Self {
        Self {
            least_pause: LEAST_PAUSE,
            led_since: Timestamp::ZERO,
            search_at: Timestamp::MAX,
            alarm_at: Timestamp::ZERO,
        }
    }
}

impl TimeUpdates {
    /// The pause counts from the commit, so that updates don't keep a slow log busy.
    #[inline]
    pub(super) fn note_commit(&mut self, now: Timestamp) {
        self.search_at = now.saturating_add(self.least_pause);
    }

    /// When a shard needs an update, if the log has its time as of `last`.
    fn due_at(&self, last: Timestamp, deadline: Timestamp) -> Timestamp {
        let age = last.saturating_duration_since(self.led_since);
        let left = deadline.saturating_duration_since(last);
        last.saturating_add(self.least_pause.max(age.min(left) / FRACTION))
    }
}

impl JournalCore {
    pub(crate) fn set_least_pause(&self, least_pause: Duration) {
        self.state.lock().time_updates.least_pause = least_pause;
    }
}

impl JournalHandler<'_> {
    /// Adds an update to an empty cut, if one is due. If the cut stays empty, the cutters are woken
    /// for the next search. Otherwise the commit wakes them.
    #[inline]
    pub(super) fn add_time_update(
        self,
        log: &Arc<JournalCore>,
        state: &mut JournalState,
        sections: &mut Vec<Section>,
    ) {
        let now = self.engine.time.now();
        if now >= state.time_updates.search_at && sections.is_empty() {
            sections.extend(self.find_due_update(state, now));
        }
        let updates = &mut state.time_updates;
        let has_alarm = now < updates.alarm_at && updates.alarm_at <= updates.search_at;
        if !has_alarm && sections.is_empty() && updates.search_at < Timestamp::MAX {
            updates.alarm_at = updates.search_at;
            self.wake_cutters_at(log, updates.search_at);
        }
    }

    /// `None` unless the shard is open, and a delta has named its epoch. A frozen one may have had
    /// its last delta.
    fn version_of_update(self, state: &JournalState, span: &Span) -> Option<Version> {
        let Version { epoch, number } = state.images.get(span)?.version;
        let is_open = self
            .node
            .routes
            .map()
            .get(span, &[ShardState::Open])
            .is_ok();
        let number = number + 1;
        (is_open && state.led.get(span)?.epoch == epoch).then_some(Version { epoch, number })
    }

    /// The update of a shard that needs one. Plans the next search.
    #[cold]
    fn find_due_update(self, state: &mut JournalState, now: Timestamp) -> Option<Section> {
        let mut images = vec![];
        let mut last = Timestamp::ZERO;
        for (span, _) in state.led.iter() {
            if let Some(version) = self.version_of_update(state, span)
                && let Some(image) = state.images.get(span)
            {
                last = last.max(image.cut_at);
                images.push((span, version, image));
            }
        }
        let updates = &mut state.time_updates;
        let soonest = now.saturating_add(updates.least_pause);
        let furthest = now.saturating_add(updates.least_pause * LONGEST_ALARM);
        updates.search_at = Timestamp::MAX;
        for (span, version, image) in images {
            let Some(deadline) = image.next_deadline(last) else {
                continue;
            };
            let due = updates.due_at(last, deadline);
            updates.search_at = updates.search_at.min(due.clamp(soonest, furthest));
            // Searches are a least pause apart, and the next one would be too late.
            if due < soonest && last < now {
                return Some(Section::new(span.clone(), version, now, Start::Previous));
            }
        }
        None
    }

    #[cold]
    fn wake_cutters_at(self, log: &Arc<JournalCore>, time: Timestamp) {
        let log = Arc::downgrade(log);
        let tick = self.engine.time.tick_of(time).saturating_add(1);
        self.engine.expiry().alarm(tick, move |engine| {
            let _postponed = postpone();
            // So that a coarse clock is not behind the wheel.
            engine.time.precise_now();
            if let Some(log) = log.upgrade() {
                log.wake_cutters();
            }
        });
    }
}
