//! A takeover: the images of a span become an export, which the node imports at a higher epoch.
//!
//! The new leader ships none of these locks again. Its first delta only says by how much its clock
//! differs. So all replicas agree with its deadlines, and a takeover prolongs a lock by no more
//! than the last delta took to arrive.

use std::sync::Arc;
use std::time::Duration;

use super::delta::{Header, SessionState};
use super::image::{Image, Record};
use super::row::{FullRow, convert_times};
use super::{JournalHandler, Led, Log, Pins};
use crate::checkpoint::{Content, Saved, SavedDelay, SavedOptions, SavedRange};
use crate::clock::limits::LONGEST_TTL;
use crate::engine::seam::RangeChange;
use crate::engine::ticks::nanos;
use crate::node::exported::{EXPIRED, Exported, SavedHolders, SavedSession, SavedTransaction};
use crate::queue::LockName;
use crate::routing::{Router, ShardError, Span};
use crate::types::{Epoch, HolderId, Key, Nanos, Timestamp};

/// An export that is being built.
#[derive(Default)]
struct Parts {
    /// In the times of the image.
    now: Timestamp,
    leases: Vec<Saved>,
    kept: Vec<SavedDelay>,
    ranges: Vec<SavedRange>,
    names: Vec<(Key, Arc<[u8]>)>,
    transferred: Vec<LockName>,
    holders: SavedHolders,
    /// The keys whose leases in the image are over by now. The first cut takes them out.
    over: Vec<Key>,
    over_ranges: Vec<(Key, LockName)>,
}

impl Log {
    pub(crate) fn paused(&self) -> Vec<Span> {
        let state = self.state.lock();
        let paused = state
            .images
            .iter()
            .filter(|(_, image)| image.paused_at.is_some());
        paused.map(|(span, _)| span.clone()).collect()
    }
}

impl JournalHandler<'_> {
    /// Stops the time of the images in a span as of `age` nanoseconds ago. It goes on at their
    /// takeover.
    pub(crate) fn pause(self, log: &Log, span: &Span, age: Nanos) {
        let now = self.engine.time.now();
        log.state.lock().images.change_in(span, |image| {
            let time = image.time_at(now).saturating_minus(age);
            image.paused_at.get_or_insert(time);
        });
    }

    /// Keeps the names of the keys in the images of a span, and returns for how long their leases
    /// last there. The next leader has these, even those that have ended here, so the calls of
    /// their guards have to be routed.
    pub(crate) fn keep_names(self, log: &Log, span: &Span) -> Vec<(Key, Duration)> {
        let engine = self.engine;
        let routes = self.node.routes;
        let mut kept = vec![];
        if !routes.has_ranges() {
            return kept;
        }
        for (_, image) in log.state.lock().filed_images(span) {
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
        log: &Arc<Log>,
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
        let mut joined = Image::default();
        state.images.change_in(span, |image| {
            image.file_recent();
            if let Some(time) = image.paused_at {
                image.offset = now.signed() - time.signed();
            }
        });
        // The image of just that span is read in place, by its own times.
        let own_now = |image: &Image| Timestamp::from_signed(now.signed() - image.offset);
        let whole = state
            .images
            .get(span)
            .and_then(|image| Some((image, own_now(image)?)));
        let (image, now) = whole.unwrap_or_else(|| {
            // On the clock that is furthest ahead, so that no time falls before its start.
            let parts = || state.images.overlapping(span).map(|(_, part)| part);
            let ahead = parts().map(|part| -part.offset).fold(0, i128::max);
            for part in parts() {
                joined.absorb(part.within(span, routes), part.offset + ahead);
            }
            (
                &joined,
                Timestamp::from_signed(now.signed() + ahead).unwrap_or(Timestamp::MAX),
            )
        });
        let mut pins = Pins::default();
        let mut parts = Parts {
            now,
            ..Parts::default()
        };
        for (key, row) in image.rows() {
            let needs_name = routes.needs_name(key);
            self.pin_row(&mut pins, key, row);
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
        state.new.insert(span.clone());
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
        for range in export
            .content
            .ranges
            .iter()
            .filter(|range| !range.parts.is_empty())
        {
            self.note_in_all_shards(range.space, range.name());
        }
        log.wake_cutters();
        opened
    }
}

impl Parts {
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
        for entries in row.leases.chunk_by(Saved::is_of) {
            let token = entries[0].token;
            if entries
                .iter()
                .any(|entry| entry.remaining.after_origin() > self.now)
            {
                let resumed: Vec<_> = entries.iter().map(|entry| self.resume(*entry)).collect();
                self.leases.extend(resumed);
                self.transferred.extend(
                    row.transferred
                        .binary_search(&token)
                        .ok()
                        .map(|_| (key, token)),
                );
                let numbering = row
                    .numberings
                    .binary_search_by_key(&token, |(own, _)| *own)
                    .ok();
                self.holders
                    .entries
                    .extend(numbering.map(|at| ((key, token), row.numberings[at].1.clone())));
                continue;
            }
            // It has expired without a leader. Its lock-delay and its minimum hold follow.
            has_changed = true;
            for entry in entries {
                let terms = entry.terms.unwrap_or_default();
                kept = kept
                    .max(
                        entry
                            .remaining
                            .after_origin()
                            .saturating_plus(terms.lock_delay),
                    )
                    .max(terms.min_hold.after_origin());
            }
        }
        let kept = self
            .left(kept)
            .map(|remaining| SavedDelay { key, remaining });
        self.kept.extend(kept);
        self.over.extend(has_changed.then_some(key));
        if let Some(name) = row
            .name
            .filter(|_| kept.is_some() || self.leases.len() > before)
        {
            let names = if needs_name {
                &mut self.names
            } else {
                &mut self.holders.labels
            };
            names.push((key, name));
        }
    }

    /// An entry of a lease that lasts. One that has lapsed beside others gets the shortest time, so
    /// that they keep their numbers.
    fn resume(&self, mut entry: Saved) -> Saved {
        convert_times(&mut entry, |time| {
            self.left(time.after_origin()).unwrap_or(Nanos::ZERO)
        });
        entry.remaining = entry.remaining.max(Nanos(1));
        if let Some(terms) = &mut entry.terms {
            terms.max_hold = terms.max_hold.map(|most| most.max(entry.remaining));
        }
        entry.terms = entry
            .terms
            .filter(|terms| *terms != SavedOptions::default());
        entry
    }

    fn add_ranges_and_holders(&mut self, image: &Image, routes: Router<'_>) {
        for (&lock, range) in &image.ranges {
            match self.left(range.remaining.after_origin()) {
                Some(remaining) => self.ranges.push(SavedRange {
                    remaining,
                    ..range.clone()
                }),
                None => self.over_ranges.push((range.space, lock)),
            }
        }
        for (until, end) in image.ends.iter() {
            if let Some(left) = self.left(until) {
                self.holders.ends.push(left.after_origin(), Arc::clone(end));
            }
        }
        for (holder, record) in image.sorted_records() {
            let deadlines = record.locks.keys().filter_map(|&lock| image.deadline(lock));
            // A lock that has expired is remembered as lost for a TTL.
            let last = deadlines
                .max()
                .map(|last| last.saturating_plus(nanos(record.ttl)));
            let last = last.unwrap_or_else(|| record.remembered_until());
            let kept_for = self.until(record.kept_until.max(last));
            let now = self.now;
            let is_live =
                |lock: &LockName| image.deadline(*lock).is_some_and(|deadline| deadline > now);
            if !kept_for.is_zero() {
                self.add_holder(holder.id, record, kept_for, is_live);
                let missing = record.locks.iter().filter(|(lock, _)| !is_live(lock));
                let homes = missing.filter_map(|listed| {
                    Some((*listed.0, Image::home_of(*listed.0, listed.1, routes)?))
                });
                self.holders.homes.extend(homes);
            }
        }
    }

    fn add_holder(
        &mut self,
        id: HolderId,
        record: &Record,
        kept_for: Duration,
        is_live: impl Fn(&LockName) -> bool,
    ) {
        match record.header {
            Header::Transaction {
                age,
                phase,
                renewed_until,
                ref undone,
            } => {
                let listed = || record.locks.iter();
                let upgraded = listed().filter(|(_, listing)| !listing.earlier.is_empty());
                let mut locks: Vec<_> = listed()
                    .rev()
                    .map(|(&lock, listing)| (lock, listing.steps.clone()))
                    .collect();
                // Two shards that have merged may each have listed a lock of one key.
                locks.dedup_by_key(|((key, _), _)| *key);
                locks.reverse();
                self.holders.transactions.push(SavedTransaction {
                    id,
                    ttl: record.ttl,
                    age,
                    phase,
                    renewed_for: self.until(renewed_until),
                    kept_for,
                    locks,
                    earlier: upgraded
                        .map(|(&lock, listing)| (lock, listing.earlier.clone()))
                        .collect(),
                    undone: undone.clone(),
                    released: record.released(),
                });
            }
            Header::Session { has_id: false, .. } => {}
            Header::Session { state, .. } => {
                let leases = record.locks.keys().copied().filter(is_live).collect();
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
        let content = Content::of_leases(self.leases, self.kept, self.ranges);
        content.check().map_err(ShardError::malformed)?;
        Ok(Exported {
            span: span.clone(),
            epochs: (epoch - 1, epoch),
            content,
            names: self.names,
            transferred: self.transferred,
            holders: self.holders,
        })
    }
}
