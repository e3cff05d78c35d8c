//! Time updates: sections without changes, which put the leader's time into an idle log.
//!
//! A replica that replays a log can't know how old its last entry is, and counts from there.
//! Without updates, an idle lock would get all of its TTL again at each such takeover. An update is
//! a reading of the clock that has made the deadlines, so it shortens no lock.
//!
//! A shard with locks gets an update when it has been silent for an eighth of the time to its next
//! deadline, and for the *least pause*. So a lock grows by no more than that, and takes updates in
//! the logarithm of its TTL. A young lead waits only for an eighth of its age, so that locks also
//! end under leaders that keep crashing.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::cut::size_of_head;
use super::delta::{Section, Start, Version};
use super::reading::SIZE;
use super::{JournalHandler, Log, State};
use crate::routing::{ShardState, Span};
use crate::sync::wake::postpone;
use crate::types::Timestamp;

/// The least pause, unless the log has a base timeout.
pub(crate) const LEAST_PAUSE: Duration = Duration::from_secs(1);
const FRACTION: u32 = 8;
/// An alarm can't be cancelled. None is set for more least pauses than this, so few pile up.
const LONGEST_ALARM: u32 = 64;

#[derive(Debug)]
pub(super) struct TimeUpdates {
    least_pause: Duration,
    /// A replay takes the time of any entry for all shards, so one update is enough.
    are_shared: bool,
    /// When the journal last took a shard over.
    pub(super) led_since: Timestamp,
    /// When the shards are next searched for those that need an update. `MAX` stands for never.
    search_at: Timestamp,
    /// The time of the last alarm that was set.
    alarm_at: Timestamp,
    /// The shards that the last search has found, and that no delta has had since.
    due: Vec<Span>,
    are_in_flight: bool,
}

impl Default for TimeUpdates {
    fn default() -> Self {
        Self {
            least_pause: LEAST_PAUSE,
            are_shared: false,
            led_since: Timestamp::ZERO,
            search_at: Timestamp::MAX,
            alarm_at: Timestamp::ZERO,
            due: vec![],
            are_in_flight: false,
        }
    }
}

impl TimeUpdates {
    /// The pause counts from the commit, so that updates don't keep a slow log busy.
    #[inline]
    pub(super) fn note_commit(&mut self, now: Timestamp) {
        let next = now.saturating_add(self.least_pause);
        if std::mem::take(&mut self.are_in_flight) || self.are_shared || next < self.search_at {
            self.search_at = next;
        }
    }

    /// When a shard needs an update, if the log has its time as of `last`.
    fn due_at(&self, last: Timestamp, deadline: Timestamp) -> Timestamp {
        let age = last.saturating_duration_since(self.led_since);
        let left = deadline.saturating_duration_since(last);
        last.saturating_add(self.least_pause.max(age.min(left) / FRACTION))
    }
}

impl Log {
    /// For a log whose replay takes the time of each entry for all shards.
    pub(crate) fn share_time_updates(&self, least_pause: Duration) {
        let updates = &mut self.state.lock().time_updates;
        updates.are_shared = true;
        updates.least_pause = least_pause;
    }
}

impl JournalHandler<'_> {
    /// Adds the updates that are due to the sections of a cut. If that leaves it empty, the cutters
    /// are woken for the next search. Otherwise the commit wakes them.
    #[inline]
    pub(super) fn add_time_updates(
        self,
        log: &Arc<Log>,
        state: &mut State,
        sections: &mut Vec<Section>,
    ) {
        let now = self.engine.time.now();
        if now >= state.time_updates.search_at || !state.time_updates.due.is_empty() {
            self.add_updates(state, sections, now);
        }
        let updates = &mut state.time_updates;
        let has_alarm = now < updates.alarm_at && updates.alarm_at <= updates.search_at;
        if !has_alarm && sections.is_empty() && updates.search_at < Timestamp::MAX {
            updates.alarm_at = updates.search_at;
            self.wake_cutters_at(log, updates.search_at);
        }
    }

    #[cold]
    fn add_updates(self, state: &mut State, sections: &mut Vec<Section>, now: Timestamp) {
        if state.time_updates.are_shared && !sections.is_empty() {
            return;
        }
        if state.time_updates.due.is_empty() {
            self.find_due_updates(state, now);
        }
        let mut changed = BTreeSet::new();
        for section in &*sections {
            changed.insert(section.span.clone());
        }
        let mut size = 0;
        while size <= SIZE / 16
            && let Some(span) = state.time_updates.due.pop()
        {
            if !changed.contains(&span)
                && let Some(version) = self.version_of_update(state, &span)
            {
                size += size_of_head(&span);
                sections.push(Section::new(span, version, now, Start::Previous));
                state.time_updates.are_in_flight = true;
            }
        }
    }

    /// `None` unless the shard is open, and a delta has named its epoch. A frozen one may have had
    /// its last delta.
    fn version_of_update(self, state: &State, span: &Span) -> Option<Version> {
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

    /// Lists the shards that need an update, and plans the next search.
    fn find_due_updates(self, state: &mut State, now: Timestamp) {
        let mut images = vec![];
        let mut latest = Timestamp::ZERO;
        for (span, _) in state.led.iter() {
            if self.version_of_update(state, span).is_some()
                && let Some(image) = state.images.get(span)
            {
                latest = latest.max(image.cut_at);
                images.push((span, image));
            }
        }
        let updates = &mut state.time_updates;
        let soonest = now.saturating_add(updates.least_pause);
        let furthest = now.saturating_add(updates.least_pause * LONGEST_ALARM);
        updates.search_at = Timestamp::MAX;
        for (span, image) in images {
            let last = if updates.are_shared {
                latest
            } else {
                image.cut_at
            };
            let Some(deadline) = image.next_deadline(last) else {
                continue;
            };
            let due = updates.due_at(last, deadline);
            // Searches are a least pause apart, and the next one would be too late.
            if due < soonest && last < now {
                updates.due.push(span.clone());
            }
            updates.search_at = updates.search_at.min(due.clamp(soonest, furthest));
            if updates.are_shared && !updates.due.is_empty() {
                return;
            }
        }
    }

    #[cold]
    fn wake_cutters_at(self, log: &Arc<Log>, time: Timestamp) {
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
