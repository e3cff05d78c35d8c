//! A takeover: the images of a span become an export, which the node imports at a higher epoch.
//!
//! The new leader ships none of these locks again. Its first delta only says by how much its clock
//! differs. So all replicas agree with its deadlines, and a takeover prolongs a lock by no more
//! than the last delta took to arrive.

use std::sync::Arc;
use std::time::Duration;

use super::delta::{HolderHeader, SessionState};
use super::image::{Image, ImageRecord};
use super::row::{FullRow, convert_times};
use super::{JournalCore, JournalHandler, JournalState, Led, NamePins};
use crate::checkpoint::{Content, Saved, SavedDelay, SavedOptions, SavedRange};
use crate::clock::limits::LONGEST_TTL;
use crate::engine::seam::RangeChange;
use crate::engine::ticks::nanos;
use crate::node::export_content::{
    EXPIRED, Epochs, Exported, SavedHolders, SavedRecord, SavedSession,
};
use crate::queue::{LockName, Steps};
use crate::routing::{KeyRouter, ShardError, Span};
use crate::types::{Epoch, HolderId, Key, Nanos, Timestamp};

/// An export that is being built.
#[derive(Default)]
struct ExportDraft {
    /// In the times of the image.
    now: Timestamp,
    leases: Vec<Saved>,
    kept: Vec<SavedDelay>,
    limits: Vec<(Key, u32)>,
    ranges: Vec<SavedRange>,
    names: Vec<(Key, Arc<[u8]>)>,
    transferred: Vec<LockName>,
    holders: SavedHolders,
    /// The keys whose leases in the image are over by now. The first cut takes them out.
    over: Vec<Key>,
    over_ranges: Vec<(Key, LockName)>,
}

impl JournalCore {
    pub(crate) fn paused(&self) -> Vec<Span> {
        let state = self.state.lock();
        let paused = state
            .images
            .iter()
            .filter(|(_, image)| image.paused_at.is_some());
        paused.map(|(span, _)| span.clone()).collect()
    }
}

impl JournalState {
    /// One image of all that the journal has in a span. It has the clock that is furthest ahead, so
    /// that no time falls before its start.
    fn join_images(&mut self, span: &Span, routes: KeyRouter<'_>) -> Image {
        self.images.change_in(span, Image::file_all);
        let mut joined = Image::default();
        for (_, part) in self.images.overlapping(span) {
            joined.offset = joined.offset.min(part.offset);
        }
        for (_, part) in self.images.overlapping(span) {
            joined.absorb(part.within(span, routes), part.offset - joined.offset);
        }
        joined
    }
}

impl JournalHandler<'_> {
    /// Stops the time of the images in a span as of `age` nanoseconds ago. It goes on at their
    /// takeover.
    pub(crate) fn pause(self, log: &JournalCore, span: &Span, age: Nanos) {
        let now = self.engine.time.now();
        log.state.lock().images.change_in(span, |image| {
            let time = image.time_at(now).saturating_minus(age);
            image.paused_at.get_or_insert(time);
        });
    }

    /// Keeps the names of the keys in the images of a span, and returns for how long their leases
    /// last there. The next leader has these, even those that have ended here, so the calls of
    /// their guards have to be routed.
    pub(crate) fn keep_names(self, log: &JournalCore, span: &Span) -> Vec<(Key, Duration)> {
        let engine = self.engine;
        let routes = self.node.routes;
        let mut kept = vec![];
        if !routes.has_ranges() {
            return kept;
        }
        for (_, image) in log.state.lock().images.overlapping(span) {
            let now = image.time_at(engine.time.now());
            for (key, row) in image.rows().filter(|(key, _)| routes.needs_name(*key)) {
                let _pin = engine.table.pin(key, row.name());
                let lasting = row.last_deadline().saturating_duration_since(now);
                engine.keep_name(key, lasting);
                kept.push((key, lasting));
            }
        }
        kept
    }

    /// Opens a closed span with the locks in its images. Called during a change of shards.
    pub(crate) fn take_over(
        self,
        log: &Arc<JournalCore>,
        span: &Span,
        epoch: Epoch,
    ) -> Result<(), ShardError> {
        let engine = self.engine;
        let routes = self.node.routes;
        let mut state = log.state.lock();
        state.check_gaps(span)?;
        state.sequence.check_last_entry()?;
        self.node.check_epoch(epoch, state.forgotten_epoch(span))?;
        for (_, part) in state.images.overlapping(span) {
            self.node.check_epoch(epoch, part.version.epoch)?;
        }
        let now = engine.time.now();
        state.time_updates.led_since = now;
        state.images.change_in(span, |image| {
            image.note_pinned();
            if let Some(time) = image.paused_at {
                image.offset = now.signed() - time.signed();
            }
        });
        // The image of just that span is read in place, by its own times.
        let joined;
        let (image, now) = if let Some(image) = state.images.get(span)
            && let Some(own_now) = Timestamp::from_signed(now.signed() - image.offset)
        {
            (image, own_now)
        } else {
            joined = state.join_images(span, routes);
            let own_now = Timestamp::from_signed(now.signed() - joined.offset);
            (&joined, own_now.unwrap_or(Timestamp::MAX))
        };
        let mut pins = NamePins::default();
        let mut parts = ExportDraft {
            now,
            ..ExportDraft::default()
        };
        for (key, row) in image.rows() {
            let needs_name = routes.needs_name(key);
            self.pin_row(&mut pins, key, &row);
            parts.add_row(key, row.to_full(key), needs_name);
        }
        parts.add_ranges_and_holders(image, routes);
        let over = std::mem::take(&mut parts.over);
        let over_ranges = std::mem::take(&mut parts.over_ranges);
        let export = parts.finish(span, epoch)?;
        let led = Led {
            epoch,
            ..Led::default()
        };
        state.led.insert(span.clone(), led);
        let is_new = state.new.insert(span.clone());
        debug_assert!(is_new, "a closed span is not led");
        state.takeovers += 1;
        drop(state);

        engine.table.begin_journals();
        let opened = self.node.open_for(log, &export);
        let mut state = log.state.lock();
        state.takeovers -= 1;
        if opened.is_ok() {
            if let Some(led) = state.led.get_mut(span) {
                led.pins = pins;
            }
            let mut inbox = log.inbox.lock();
            inbox.add_keys(over);
            for (space, lock) in over_ranges {
                inbox.add_range(space, lock, span, RangeChange::Changed);
            }
        } else {
            state.stop_leading(span);
        }
        drop(state);
        // A piece of a range has joined those of other shards here, and all have the latest
        // deadline now.
        for range in &export.content.ranges {
            if !range.parts.is_empty() {
                self.note_in_all_shards(range.space, range.name());
            }
        }
        log.wake_cutters();
        opened
    }
}

impl ExportDraft {
    /// The nanoseconds until a time, if it has not come yet.
    fn left(&self, time: Timestamp) -> Option<Nanos> {
        let left = time.nanos_since(self.now).min(nanos(LONGEST_TTL));
        (left > Nanos::ZERO).then_some(left)
    }

    fn until(&self, time: Timestamp) -> Duration {
        self.left(time).unwrap_or(Nanos::ZERO).to_duration()
    }

    fn add_row(&mut self, key: Key, row: FullRow, needs_name: bool) {
        let mut kept = row.kept.unwrap_or(Timestamp::ZERO);
        let before = self.leases.len();
        let mut has_changed = row.kept.is_some();
        for holds in row.leases.chunk_by(Saved::is_of) {
            let token = holds[0].token;
            if holds
                .iter()
                .any(|hold| hold.remaining.after_origin() > self.now)
            {
                for hold in holds {
                    self.leases.push(self.resume(hold.clone()));
                }
                if row.transferred.binary_search(&token).is_ok() {
                    self.transferred.push((key, token));
                }
                if let Ok(at) = row.numberings.binary_search_by_key(&token, |(own, _)| *own) {
                    let numbering = row.numberings[at].1.clone();
                    self.holders.holds.push(((key, token), numbering));
                }
                continue;
            }
            // It has expired without a leader. Its lock-delay and its minimum hold follow.
            has_changed = true;
            for hold in holds {
                let options = hold.options.unwrap_or_default();
                let deadline = hold.remaining.after_origin();
                kept = kept.max(deadline.saturating_plus(options.lock_delay));
                kept = kept.max(options.min_hold.after_origin());
            }
        }
        let mut is_in_use = self.leases.len() > before;
        if let Some(remaining) = self.left(kept) {
            self.kept.push(SavedDelay { key, remaining });
            is_in_use = true;
        }
        if let Some(limit) = row.limit {
            self.limits.push((key, limit));
            is_in_use = true;
        }
        if has_changed {
            self.over.push(key);
        }
        if is_in_use && let Some(name) = row.name {
            let names = if needs_name {
                &mut self.names
            } else {
                &mut self.holders.labels
            };
            debug_assert!(
                names.last().is_none_or(|last| last.0 < key),
                "rows come in order"
            );
            names.push((key, name));
        }
    }

    /// A hold of a lease that lasts. One that has lapsed beside others gets the shortest time, so
    /// that they keep their numbers.
    fn resume(&self, mut hold: Saved) -> Saved {
        convert_times(&mut hold, |time| {
            self.left(time.after_origin()).unwrap_or(Nanos::ZERO)
        });
        hold.remaining = hold.remaining.max(Nanos(1));
        if let Some(options) = &mut hold.options {
            options.max_hold = options.max_hold.map(|most| most.max(hold.remaining));
        }
        hold.options = hold
            .options
            .filter(|options| *options != SavedOptions::default());
        hold
    }

    fn add_ranges_and_holders(&mut self, image: &Image, routes: KeyRouter<'_>) {
        for (&lock, range) in &image.ranges {
            match self.left(range.remaining.after_origin()) {
                Some(remaining) => self.ranges.push(SavedRange {
                    remaining,
                    ..range.clone()
                }),
                None => self.over_ranges.push((range.space, lock)),
            }
        }
        for (until, end) in image.all_ends().iter() {
            if let Some(left) = self.left(until) {
                self.holders.ends.push(left.after_origin(), Arc::clone(end));
            }
        }
        for (holder, record) in image.sorted_records() {
            let record = &*record;
            let last = match image.last_deadline_of(record) {
                // A lock that has expired is remembered as lost for a TTL.
                Some(last) => last.saturating_plus(nanos(record.ttl)),
                None => record.remembered_until(),
            };
            let kept_for = self.until(record.kept_until.max(last));
            if kept_for.is_zero() {
                continue;
            }
            self.add_holder(holder.id, record, kept_for, image);
            for (&lock, listing) in record.locks.iter() {
                if !self.is_live(lock, image)
                    && let Some(home) = Image::home_of(lock, listing, routes)
                {
                    self.holders.homes.insert(lock, home);
                }
            }
        }
    }

    #[inline(never)]
    fn is_live(&self, lock: LockName, image: &Image) -> bool {
        image
            .deadline(lock)
            .is_some_and(|deadline| deadline > self.now)
    }

    fn add_holder(
        &mut self,
        id: HolderId,
        record: &ImageRecord,
        kept_for: Duration,
        image: &Image,
    ) {
        match record.header {
            HolderHeader::Caller {
                ref role,
                age,
                phase,
                renewed_until,
                ref undone,
            } => {
                let mut locks: Vec<(LockName, Steps)> = Vec::with_capacity(record.locks.len());
                let mut earlier = vec![];
                let mut details = vec![];
                for (&lock, listing) in record.locks.iter() {
                    // Two shards that have merged may each have listed a lock of one key. The one
                    // with the higher token counts.
                    locks.pop_if(|(before, _)| before.0 == lock.0);
                    locks.push((lock, listing.steps.clone()));
                    if !listing.earlier.is_empty() {
                        earlier.push((lock, listing.earlier.clone()));
                    }
                    details.extend(listing.details.clone().map(|own| (lock, own)));
                }
                self.holders.records.push(SavedRecord {
                    id,
                    role: role.clone(),
                    details,
                    ttl: record.ttl,
                    age,
                    phase,
                    renewed_for: self.until(renewed_until),
                    kept_for,
                    locks,
                    earlier,
                    undone: undone.clone(),
                    released: record.released(),
                });
            }
            HolderHeader::Session { has_id: false, .. } => {}
            HolderHeader::Session { state, .. } => {
                let mut leases = vec![];
                for &lock in record.locks.keys() {
                    if self.is_live(lock, image) {
                        leases.push(lock);
                    }
                }
                let (ttl, remaining, leases) = match state {
                    SessionState::Live(deadline) if deadline > self.now => {
                        (record.ttl, self.until(deadline), leases)
                    }
                    SessionState::Closed => (kept_for, Duration::ZERO, leases),
                    _ => (kept_for, EXPIRED, vec![]),
                };
                self.holders.sessions.push(SavedSession {
                    id,
                    ttl,
                    remaining,
                    leases,
                });
            }
        }
    }

    fn finish(self, span: &Span, epoch: Epoch) -> Result<Exported, ShardError> {
        let content = Content::of_leases(self.leases, self.kept, self.limits, self.ranges);
        content.check().map_err(ShardError::malformed)?;
        debug_assert!(
            self.holders.records.is_sorted_by_key(|saved| saved.id),
            "an import searches them by id"
        );
        Ok(Exported {
            span: span.clone(),
            epochs: Epochs {
                source: epoch - 1,
                next: epoch,
            },
            content,
            names: self.names,
            transferred: self.transferred,
            holders: self.holders,
        })
    }
}
