//! Time marks: sections without changes, which put the leader's time into an idle log.
//!
//! A replica that replays a log can't know how old its last entry is, and counts from there.
//! Without marks, an idle lock would get all of its TTL again at each such takeover. A mark is a
//! reading of the clock that has made the deadlines, so it shortens no lock.
//!
//! A shard with locks gets a mark when it has been silent for an eighth of the time to its next
//! deadline, and for the *least pause*. So a lock grows by no more than that, and takes marks in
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

/// The least pause, unless the log has a patience.
pub(crate) const LEAST_PAUSE: Duration = Duration::from_secs(1);
const FRACTION: u32 = 8;
/// An alarm can't be cancelled. None is set for more least pauses than this, so few pile up.
const LONGEST_ALARM: u32 = 64;

#[derive(Debug)]
pub(super) struct TimeMarks {
    least_pause: Duration,
    /// A replay takes the time of any entry for all shards, so one mark is enough.
    are_shared: bool,
    /// When the journal last took a shard over.
    pub(super) led_since: Timestamp,
    /// When the shards are next searched for those that need a mark. `MAX` stands for never.
    search_at: Timestamp,
    /// The time of the last alarm that was set.
    alarm_at: Timestamp,
    /// The shards that the last search has found, and that no delta has had since.
    due: Vec<Span>,
    are_in_flight: bool,
}

impl Default for TimeMarks {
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

impl TimeMarks {
    /// The pause counts from the commit, so that marks don't keep a slow log busy.
    #[inline]
    pub(super) fn note_commit(&mut self, now: Timestamp) {
        let next = now.saturating_add(self.least_pause);
        if std::mem::take(&mut self.are_in_flight) || self.are_shared || next < self.search_at {
            self.search_at = next;
        }
    }

    /// When a shard needs a mark, if the log has its time as of `last`.
    fn due_at(&self, last: Timestamp, deadline: Timestamp) -> Timestamp {
        let age = last.saturating_duration_since(self.led_since);
        let left = deadline.saturating_duration_since(last);
        last.saturating_add(self.least_pause.max(age.min(left) / FRACTION))
    }
}

impl Log {
    /// For a log whose replay takes the time of each entry for all shards.
    pub(crate) fn share_time_marks(&self, least_pause: Duration) {
        let marks = &mut self.state.lock().time_marks;
        marks.are_shared = true;
        marks.least_pause = least_pause;
    }
}

impl JournalHandler<'_> {
    /// Adds the marks that are due to the sections of a cut. If that leaves it empty, the cutters
    /// are woken for the next search. Otherwise the commit wakes them.
    #[inline]
    pub(super) fn mark_time(self, log: &Arc<Log>, state: &mut State, sections: &mut Vec<Section>) {
        let now = self.engine.time.now();
        if now >= state.time_marks.search_at || !state.time_marks.due.is_empty() {
            self.add_marks(state, sections, now);
        }
        let marks = &mut state.time_marks;
        let has_alarm = now < marks.alarm_at && marks.alarm_at <= marks.search_at;
        if !has_alarm && sections.is_empty() && marks.search_at < Timestamp::MAX {
            marks.alarm_at = marks.search_at;
            self.wake_cutters_at(log, marks.search_at);
        }
    }

    #[cold]
    fn add_marks(self, state: &mut State, sections: &mut Vec<Section>, now: Timestamp) {
        if state.time_marks.are_shared && !sections.is_empty() {
            return;
        }
        if state.time_marks.due.is_empty() {
            self.find_due_marks(state, now);
        }
        let mut changed = BTreeSet::new();
        for section in &*sections {
            changed.insert(section.span.clone());
        }
        let mut size = 0;
        while size <= SIZE / 16
            && let Some(span) = state.time_marks.due.pop()
        {
            if !changed.contains(&span)
                && let Some(version) = self.version_of_mark(state, &span)
            {
                size += size_of_head(&span);
                sections.push(Section::new(span, version, now, Start::Previous));
                state.time_marks.are_in_flight = true;
            }
        }
    }

    /// `None` unless the shard is open, and a delta has named its epoch. A frozen one may have had
    /// its last delta.
    fn version_of_mark(self, state: &State, span: &Span) -> Option<Version> {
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

    /// Lists the shards that need a mark, and plans the next search.
    fn find_due_marks(self, state: &mut State, now: Timestamp) {
        let mut images = vec![];
        let mut latest = Timestamp::ZERO;
        for (span, _) in state.led.iter() {
            if self.version_of_mark(state, span).is_some()
                && let Some(image) = state.images.get(span)
            {
                latest = latest.max(image.cut_at);
                images.push((span, image));
            }
        }
        let marks = &mut state.time_marks;
        let soonest = now.saturating_add(marks.least_pause);
        let furthest = now.saturating_add(marks.least_pause * LONGEST_ALARM);
        marks.search_at = Timestamp::MAX;
        for (span, image) in images {
            let last = if marks.are_shared {
                latest
            } else {
                image.cut_at
            };
            let Some(deadline) = image.next_deadline(last) else {
                continue;
            };
            let due = marks.due_at(last, deadline);
            // Searches are a least pause apart, and the next one would be too late.
            if due < soonest && last < now {
                marks.due.push(span.clone());
            }
            marks.search_at = marks.search_at.min(due.clamp(soonest, furthest));
            if marks.are_shared && !marks.due.is_empty() {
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
