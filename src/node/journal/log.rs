//! One journal: its images, the shards that it leads, and the effect of a committed delta on both.
//!
//! | a section that starts from | the journal has | result |
//! |---|---|---|
//! | the previous version | that version | applied |
//! | | that section, or something later | ignored: it is a duplicate, or its leader was deposed |
//! | | something earlier, or nothing | a gap |
//! | bases | exactly those | they become the image of the new epoch |
//! | | something later | ignored: its leader has taken over too early |
//! | | something earlier | a gap |
//! | nothing | | it replaces all that is earlier |

use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, atomic};
use std::time::Duration;

use super::delta::operation::{DeltaOperation, Operations};
use super::delta::{Delta, EpochBase, Section, Start, Version};
use super::image::{Image, has_key, range_within};
use super::notes::JournalInbox;
use super::sequence::{EntryEdges, Sequence};
use super::{JournalCore, JournalHandler, JournalState, Led, NamePins};
use crate::node::telemetry::BacklogProbe;
use crate::routing::{KeyRouter, RoutedShard, ShardError, Span, SpanMap};
use crate::sync::wake::postpone;
use crate::sync::{AtomicBool, Mutex, Ordering};
use crate::types::{Epoch, Key, Nanos, Timestamp};

/// The holders without locks are forgotten no more often than this, unless deltas come.
const PURGE_INTERVAL: Duration = Duration::from_secs(1);

/// A span that a journal has, or has forgotten.
#[derive(Debug)]
pub(crate) struct KnownSpan {
    pub(crate) epoch: Epoch,
    pub(crate) has_left: bool,
}

/// All that the apply of a section needs besides the section.
#[derive(Clone, Copy)]
struct Context<'d> {
    operations: &'d Operations,
    /// Turns the times of the section into those of this node.
    offset: i128,
    routes: KeyRouter<'d>,
}

/// Of a section with several parts, the greatest counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SectionOutcome {
    Ignored,
    Applied,
    Gap,
}

impl JournalCore {
    pub(crate) fn new(timeout: Duration) -> Arc<Self> {
        static COUNT: atomic::AtomicU64 = atomic::AtomicU64::new(0);
        Arc::new(Self {
            // Not 0, which is the origin of snapshots.
            origin: RandomState::new().hash_one(0_u8).max(1),
            serial: COUNT.fetch_add(1, atomic::Ordering::Relaxed),
            state: Mutex::new(JournalState::default()),
            inbox: Mutex::new(JournalInbox::new(timeout)),
            is_cutting: AtomicBool::new(false),
            probe: BacklogProbe::default(),
        })
    }

    /// The journal of a shard that is open or frozen.
    pub(crate) fn of(record: &RoutedShard) -> Option<Arc<Self>> {
        record.journal.clone()?.downcast().ok()
    }

    pub(crate) fn known_spans(&self) -> SpanMap<KnownSpan> {
        let state = self.state.lock();
        let mut spans = SpanMap::default();
        for (span, image) in state.images.iter() {
            spans.insert(
                span.clone(),
                KnownSpan {
                    epoch: image.version.epoch,
                    has_left: false,
                },
            );
        }
        for &(ref span, epoch) in state.forgotten.iter() {
            spans.insert(
                span.clone(),
                KnownSpan {
                    epoch,
                    has_left: true,
                },
            );
        }
        spans
    }

    /// Notes that this node's clock is ahead of the leader's of these shards and epochs by `offset`
    /// at most. An image of an earlier epoch may have the times of another clock.
    pub(crate) fn limit_offsets<'s>(
        &self,
        shards: impl Iterator<Item = &'s (Span, Epoch)>,
        offset: i128,
    ) {
        let mut state = self.state.lock();
        for (span, epoch) in shards {
            state.images.change_in(span, |image| {
                if image.version.epoch == *epoch {
                    image.offset = image.offset.min(offset);
                }
            });
        }
    }

    /// Keeps the journal from leading until it has applied that entry, or a new one.
    pub(crate) fn fail_to_read(&self, edges: EntryEdges, error: ShardError) {
        self.state.lock().sequence.fail_to_read(edges, error);
    }

    pub(crate) fn has_read(&self, bytes: &[u8]) {
        self.state.lock().sequence.has_read(bytes);
    }

    /// Whether a cut may have read a lease, and not yet the records of its shard. Partner: the
    /// store in [`JournalHandler::cut`], before the first reading.
    pub(crate) fn is_cutting(&self) -> bool {
        self.is_cutting.load(Ordering::SeqCst)
    }

    /// For the journal of a `LogReplica`, whose commands form a chain.
    pub(crate) fn set_chained(&self) {
        self.state.lock().is_chained = true;
    }

    /// Called when the gate of a shard has closed, before its leases go.
    pub(crate) fn end_lead(&self, span: &Span) {
        let mut state = self.state.lock();
        state.stop_leading(span);
        let leads_others = state.led.iter().next().is_some();
        self.inbox.lock().forget(leads_others);
        if !leads_others {
            debug_assert!(state.new.is_empty(), "each new shard is led");
            state.round = None;
        }
        drop(state);
        self.wake_cutters();
    }

    /// Whether it leads a part of the span.
    pub(crate) fn leads(&self, span: &Span) -> bool {
        self.state.lock().led.overlaps(span)
    }
}

impl JournalState {
    /// The parts of the images in the span. `shift` turns their times into those of this node.
    pub(super) fn bases(&self, span: &Span) -> Vec<EpochBase> {
        let mut bases = vec![];
        for (own, image) in self.images.overlapping(span) {
            if let Some(span) = own.within(span) {
                bases.push(EpochBase {
                    span,
                    version: image.version,
                    shift: image.offset,
                });
            }
        }
        bases
    }

    /// The parts of the span that have no image of that version or a later one.
    fn older_than(&self, span: &Span, version: Version) -> Vec<Span> {
        let images = self.images.overlapping(span);
        let current = images.filter(|(_, image)| image.version >= version);
        span.without_all(current.map(|(own, _)| own))
    }

    /// Notes that the delta with that version could not be applied.
    #[cold]
    fn note_gap(&mut self, span: &Span, version: Version) {
        let mut newest = version;
        for (_, known) in self.take_gaps(span) {
            newest = newest.max(known);
        }
        self.gaps.insert(span.clone(), newest);
    }

    #[inline(never)]
    fn take_gaps(&mut self, span: &Span) -> Vec<(Span, Version)> {
        self.gaps.take(span, |version, _| *version)
    }

    #[inline(never)]
    fn take_forgotten(&mut self, span: &Span) -> Vec<(Span, Epoch)> {
        self.forgotten.take(span, |epoch, _| *epoch)
    }

    /// Fails if a delta for the span was missed, and nothing has made up for it.
    pub(super) fn check_gaps(&self, span: &Span) -> Result<(), ShardError> {
        self.sequence.check_gap()?;
        for (gap, version) in self.gaps.overlapping(span) {
            let wanted = gap.within(span).unwrap_or_else(|| gap.clone());
            if !self.older_than(&wanted, *version).is_empty() {
                return Err(gap_at(gap, *version));
            }
        }
        Ok(())
    }

    /// Files the images of which only a part is in the span, so that they can be divided.
    fn file_divided(&mut self, span: &Span) {
        let is_whole = |(own, _): &(Span, Image)| span.contains(own);
        if !self.images.overlapping(span).all(is_whole) {
            self.images.change_in(span, Image::file_all);
        }
    }

    fn take(&mut self, span: &Span, routes: KeyRouter<'_>) -> Vec<(Span, Image)> {
        self.file_divided(span);
        self.images
            .take(span, |image, part| image.within(part, routes))
    }

    fn put(&mut self, span: Span, image: Image) {
        self.take_forgotten(&span);
        self.images.insert(span, image);
    }

    /// The span has no image. Its parts that are forgotten already keep their epochs, if those are
    /// higher.
    fn forget(&mut self, span: &Span, epoch: Epoch) {
        let known = self.take_forgotten(span);
        for rest in span.without_all(known.iter().map(|(own, _)| own)) {
            self.forgotten.insert(rest, epoch);
        }
        for (own, last) in known {
            self.forgotten.insert(own, last.max(epoch));
        }
    }

    /// Whether all of the span has left this log, with that epoch.
    fn has_left(&self, span: &Span, epoch: Epoch) -> bool {
        let forgotten = self.forgotten.overlapping(span);
        let left = forgotten.filter(|(_, last)| *last >= epoch);
        span.without_all(left.map(|(own, _)| own)).is_empty()
    }

    /// The highest epoch that a part of the span had when it left this log.
    pub(super) fn forgotten_epoch(&self, span: &Span) -> Epoch {
        let forgotten = self.forgotten.overlapping(span);
        forgotten
            .map(|(_, last)| *last)
            .max()
            .unwrap_or(Epoch::NONE)
    }

    /// See the table in the head of this file.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn apply(&mut self, section: &mut Section, context: &Context<'_>) -> SectionOutcome {
        if matches!(section.start, Start::Previous) && self.apply_to_whole(section, context) {
            return SectionOutcome::Applied;
        }
        self.apply_slow(section, context)
    }

    #[inline(never)]
    fn apply_slow(&mut self, section: &mut Section, context: &Context<'_>) -> SectionOutcome {
        match std::mem::replace(&mut section.start, Start::Previous) {
            Start::Previous => self.apply_to_parts(section, context),
            Start::Bases(bases) => self.apply_first(section, &bases, context),
            Start::Empty => self.apply_snapshot(section, context),
            Start::Forgotten => {
                let known = self.images.spans_in(&section.span);
                for span in section.span.without_all(&known) {
                    self.forget(&span, section.version.epoch);
                }
                SectionOutcome::Ignored
            }
        }
    }

    /// False unless one image has the section's span, and the version before it.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn apply_to_whole(&mut self, section: &mut Section, context: &Context<'_>) -> bool {
        let Context {
            operations,
            offset,
            routes,
        } = *context;
        let span = &section.span;
        let version = section.version;
        let previous = version.previous();
        if let Some(image) = self.images.get_mut(span)
            && image.version == previous
        {
            image.offset = offset;
            let freed = image.apply(section, operations, routes.routing);
            // A cut that has read the key by itself has pinned its name.
            if !freed.is_empty()
                && let Some(led) = self.led.get_mut(&section.span)
                && !led.pins.is_empty()
            {
                for key in &freed {
                    led.pins.remove(key);
                }
            }
            return true;
        }
        false
    }

    fn apply_to_parts(&mut self, section: &Section, context: &Context<'_>) -> SectionOutcome {
        let Context {
            operations,
            offset,
            routes,
        } = *context;
        let span = &section.span;
        let version = section.version;
        let previous = version.previous();
        let parts = self.bases(span);
        if parts.iter().any(|part| part.version < previous)
            || parts.is_empty() && !self.has_left(span, version.epoch)
        {
            return SectionOutcome::Gap;
        }
        // The rest of the shard has left this log since the cut, or has been taken over.
        let mut outcome = SectionOutcome::Ignored;
        for part in parts.iter().filter(|part| part.version == previous) {
            for (own, mut image) in self.take(&part.span, routes) {
                image.offset = offset;
                image.apply(&mut section.clone(), operations, routes.routing);
                image.file_all();
                self.put(own.clone(), image.within(&own, routes));
                outcome = SectionOutcome::Applied;
            }
        }
        outcome
    }

    fn apply_first(
        &mut self,
        section: &Section,
        bases: &[EpochBase],
        context: &Context<'_>,
    ) -> SectionOutcome {
        // A part may have left this log since the cut.
        let left = self
            .forgotten
            .overlapping(&section.span)
            .filter(|(span, last)| {
                *last >= section.version.epoch
                    || bases
                        .iter()
                        .any(|base| base.span.overlaps(span) && base.version.epoch <= *last)
            });
        let mut outcome = SectionOutcome::Ignored;
        for span in section.span.without_all(left.map(|(span, _)| span)) {
            let mut own_bases = vec![];
            for base in bases {
                if let Some(span) = base.span.within(&span) {
                    own_bases.push(EpochBase { span, ..*base });
                }
            }
            let part = Section {
                span,
                ..section.clone()
            };
            outcome = outcome.max(self.begin_epoch(part, &own_bases, context));
        }
        outcome
    }

    fn begin_epoch(
        &mut self,
        mut section: Section,
        bases: &[EpochBase],
        context: &Context<'_>,
    ) -> SectionOutcome {
        let Context {
            operations,
            offset,
            routes,
        } = *context;
        let parts = self.bases(&section.span);
        if parts
            .iter()
            .any(|part| part.version.epoch >= section.version.epoch)
        {
            return SectionOutcome::Ignored;
        }
        // An image that is ahead of its base has deltas that the new leader has not seen. The two
        // lists are compared by what they cover, since their spans may differ: a replica may have
        // got a part by a snapshot of its own.
        if !are_covered(&parts, bases, Version::le) {
            return SectionOutcome::Ignored;
        }
        // No image is ahead of the bases. So one that differs is behind, or is missing.
        if !are_covered(bases, &parts, Version::eq) {
            return SectionOutcome::Gap;
        }
        let mut joined: Option<Image> = None;
        for base in bases {
            for (_, mut part) in self.take(&base.span, routes) {
                debug_assert!(
                    part.version.epoch < section.version.epoch,
                    "an epoch continues earlier ones only"
                );
                if let Some(joined) = &mut joined {
                    joined.absorb(part, base.shift);
                } else {
                    // After a failover it is the only one, and no grant waits for a copy of it.
                    part.shift(base.shift);
                    joined = Some(part);
                }
            }
        }
        let mut image = joined.unwrap_or_default();
        image.paused_at = None;
        image.offset = offset;
        image.apply(&mut section, operations, routes.routing);
        self.put(section.span, image);
        SectionOutcome::Applied
    }

    fn apply_snapshot(&mut self, section: &mut Section, context: &Context<'_>) -> SectionOutcome {
        let Context {
            operations,
            offset,
            routes,
        } = *context;
        let span = section.span.clone();
        let outdated = self.older_than(&span, section.version);
        if outdated.is_empty() {
            return SectionOutcome::Ignored;
        }
        let mut image = Image::default();
        image.offset = offset;
        image.apply(section, operations, routes.routing);
        image.file_all();
        for part in outdated {
            self.take(&part, routes);
            if part == span {
                self.put(part, image);
                break;
            }
            let within = image.within(&part, routes);
            self.put(part, within);
        }
        SectionOutcome::Applied
    }

    fn stop_leading_all(&mut self) -> Vec<Span> {
        let spans = self.led.iter().map(|(span, _)| span.clone()).collect();
        self.led = SpanMap::default();
        self.new.clear();
        self.in_flight = None;
        spans
    }

    /// Stops leading the shards that overlap the span, and returns them.
    pub(super) fn stop_leading(&mut self, span: &Span) -> Vec<Span> {
        let mut spans = vec![];
        for (own, _) in self.led.remove(span) {
            self.new.remove(&own);
            spans.push(own);
        }
        if let Some(delta) = &mut self.in_flight {
            for span in spans.iter().chain([span]) {
                delta.interrupted.take(span, |(), _| ());
                delta.interrupted.insert(span.clone(), ());
            }
            while (delta.spans.last()).is_some_and(|last| delta.interrupted.covers(last)) {
                delta.spans.pop();
            }
        }
        // A delta that matters to no shard any more may never commit.
        self.in_flight.take_if(|delta| delta.spans.is_empty());
        spans
    }

    /// The shards that the journal leads in a span, and that have not got the outcome of a section
    /// that they expect. Only the section that is `awaited` may change them.
    fn deposed_by(&self, span: &Span, outcome: SectionOutcome, is_awaited: bool) -> Vec<Span> {
        debug_assert!(
            !is_awaited || self.in_flight.is_some(),
            "the awaited delta is in flight"
        );
        let mut deposed = vec![];
        for (own, _) in self.led.overlapping(span) {
            let expected = if is_awaited
                && let Some(delta) = &self.in_flight
                && let Some(part) = own.within(span)
                && !delta.interrupted.overlaps(&part)
            {
                SectionOutcome::Applied
            } else {
                SectionOutcome::Ignored
            };
            if outcome != expected {
                deposed.push(own.clone());
            }
        }
        deposed
    }
}

/// Whether each of `ours` is covered by those of `theirs` whose versions fit its own.
fn are_covered(
    ours: &[EpochBase],
    theirs: &[EpochBase],
    fits: fn(&Version, &Version) -> bool,
) -> bool {
    ours.iter().all(|own| {
        let fitting = theirs
            .iter()
            .filter(|other| fits(&own.version, &other.version));
        own.span
            .without_all(fitting.map(|other| &other.span))
            .is_empty()
    })
}

fn gap_at(span: &Span, Version { epoch, number }: Version) -> ShardError {
    let span = span.clone();
    ShardError::Gap {
        span,
        epoch: epoch.0,
        number,
    }
}

impl JournalHandler<'_> {
    /// Applies a delta that has committed, or a snapshot. It was made `age` nanoseconds ago, or
    /// earlier.
    pub(crate) fn apply(
        self,
        log: &Arc<JournalCore>,
        mut delta: Delta,
        age: Nanos,
    ) -> Result<(), ShardError> {
        let _postponed = postpone();
        let mut state = log.state.lock();
        if !delta.is_snapshot() && delta.index > state.sequence.next() {
            let first = delta.sections.first();
            let first = first.ok_or_else(|| ShardError::malformed("it has no shard"))?;
            let gap = gap_at(&first.span, first.version);
            state.sequence.refuse(delta.index, gap.clone());
            // The missing entry may have taken any of its shards over.
            let led = state.stop_leading_all();
            drop(state);
            return self.node.close_led(log, &led).and(Err(gap));
        }
        state.sequence.advance(delta.index);
        // A reading that lags would take time off the locks.
        let now = self.engine.time.precise_now();
        let made = now.signed() - i128::from(age.0);
        let is_own = delta.source.origin == log.origin;
        let is_awaited = is_own && delta.source.cut == state.cuts && state.in_flight.is_some();
        let is_undisturbed = is_awaited
            && (state.in_flight.iter()).all(|delta| delta.interrupted.iter().next().is_none());
        let is_follower = state.led.iter().next().is_none();
        let mut result = Ok(());
        let mut deposed = vec![];
        for section in &mut delta.sections {
            let since_cut = made - section.time.signed();
            let context = Context {
                operations: &delta.operations,
                // The leader's own times are on this clock already. Another replica places the cut
                // at the latest time at which it can have been, so no lock ends early.
                offset: if is_own { 0 } else { since_cut },
                routes: self.node.routes,
            };
            let outcome = state.apply(section, &context);
            let span = &section.span;
            let version = section.version;
            if outcome == SectionOutcome::Gap {
                state.note_gap(span, version);
                result = result.and(Err(gap_at(span, version)));
            }
            // The usual cases need no search: a follower has no shard to lose, and a leader expects
            // that its own delta is applied.
            if !is_follower && (!is_undisturbed || outcome != SectionOutcome::Applied) {
                deposed.extend(state.deposed_by(span, outcome, is_awaited));
            }
            if !state.is_purging {
                self.purge_later(log, &mut state, Some(span));
            }
        }
        let mut closing = vec![];
        for span in &deposed {
            closing.append(&mut state.stop_leading(span));
        }
        if is_awaited {
            if let Some(delta) = &state.in_flight {
                let took = now.saturating_duration_since(delta.cut_at);
                self.engine.telemetry().committed(took);
                self.note_commit(log, took);
            }
            state.in_flight = None;
            if let Some(round) = &mut state.round {
                round.needs_commit = false;
            }
            state.time_updates.note_commit(now);
            self.end_round_if_done(log, &mut state);
        }
        drop(state);
        if is_awaited || !closing.is_empty() {
            log.wake_cutters();
        }
        result.and(self.node.close_led(log, &closing))
    }

    /// Checks a section that was read from bytes, before it is applied or installed.
    #[inline]
    pub(crate) fn check(self, section: &Section, delta: &Delta) -> Result<(), ShardError> {
        let routes = self.node.routes;
        let span = &section.span;
        // The span of a position is that of an image.
        if !delta.has_positions || !matches!(section.start, Start::Previous) {
            routes.routing.check(span).map_err(ShardError::malformed)?;
        }
        if !self.has_only_own_locks(section, &delta.operations) {
            return Err(ShardError::malformed("a lock is outside of its shard"));
        }
        let Start::Bases(bases) = &section.start else {
            return Ok(());
        };
        let are_apart =
            bases.is_sorted_by(|one, next| one.span < next.span && !one.span.overlaps(&next.span));
        if !are_apart || !bases.iter().all(|base| span.contains(&base.span)) {
            return Err(ShardError::malformed(
                "it continues shards that are not its parts",
            ));
        }
        Ok(())
    }

    /// Whether each lock of a section is in its span.
    #[inline]
    fn has_only_own_locks(self, section: &Section, operations: &Operations) -> bool {
        let span = &section.span;
        for operation in operations.of(section) {
            if let DeltaOperation::Grant { grant, .. } = operation
                && !self.is_routed_to(span, grant.key, operations.routing_name(grant))
            {
                return false;
            }
        }
        let Some(changes) = &section.changes else {
            return true;
        };
        let mut rows = changes.rows.iter().filter(|(_, row)| !row.is_free());
        let mut patches = changes.patches.iter();
        let mut ranges = changes.ranges.iter().filter_map(|change| change.1.as_ref());
        rows.all(|(key, row)| self.is_routed_to(span, *key, row.name()))
            && patches
                .all(|patch| self.is_routed_to(span, patch.key, patch.changed.name.as_deref()))
            && ranges.all(|range| range_within(range, span, self.node.routes).is_some())
    }

    #[inline]
    fn is_routed_to(self, span: &Span, key: Key, name: Option<&[u8]>) -> bool {
        let routes = self.node.routes;
        // Without a name, the key would be routed by whatever name this replica has.
        if routes.needs_name(key) {
            return name.is_some_and(|name| span.has(name));
        }
        has_key(span, key, name, routes)
    }

    /// Sets the alarm that forgets holders, if an image in that span or in any has some.
    fn purge_later(self, log: &Arc<JournalCore>, state: &mut JournalState, span: Option<&Span>) {
        if state.is_purging {
            return;
        }
        let due = match span {
            Some(span) => state
                .images
                .overlapping(span)
                .find_map(|(_, image)| image.next_purge()),
            None => state
                .images
                .iter()
                .find_map(|(_, image)| image.next_purge()),
        };
        if due.is_some() {
            state.is_purging = true;
            self.set_purge_alarm(log);
        }
    }

    fn set_purge_alarm(self, log: &Arc<JournalCore>) {
        let time = &self.engine.time;
        let log = Arc::downgrade(log);
        let tick = time.after(time.tick_of(time.now()) + 1, PURGE_INTERVAL);
        self.engine.expiry().alarm(tick, move |engine| {
            let node = engine.node();
            let Some(log) = log.upgrade() else {
                return;
            };
            let _postponed = postpone();
            // The thread that turns the wheel waits for no long cut or snapshot.
            let Some(mut state) = log.state.try_lock() else {
                return node.journals().set_purge_alarm(&log);
            };
            debug_assert!(state.is_purging, "one alarm at a time purges");
            state.is_purging = false;
            let state = &mut *state;
            for image in state.images.values_mut() {
                image.purge(image.time_at(engine.time.now()));
            }
            node.journals().purge_later(&log, state, None);
        });
    }

    /// All images. Fails after a gap or a damaged entry, which a replica that installs them would
    /// not know of.
    pub(crate) fn snapshot(self, log: &JournalCore) -> Result<Delta, ShardError> {
        let state = log.state.lock();
        let now = self.engine.time.now();
        state.sequence.check_gap()?;
        state.sequence.check_last_entry()?;
        for (span, _) in state.gaps.iter() {
            state.check_gaps(span)?;
        }
        let mut snapshot = Delta {
            index: state.sequence.applied(),
            ..Delta::default()
        };
        for (own, image) in state.images.iter() {
            image.add_to(&mut snapshot, own.clone(), now);
        }
        for &(ref own, epoch) in state.forgotten.iter() {
            let version = Version { epoch, number: 0 };
            snapshot.sections.push(Section::new(
                own.clone(),
                version,
                Timestamp::ZERO,
                Start::Forgotten,
            ));
        }
        Ok(snapshot)
    }

    /// The images within a span. Another log will lead them, so it fails where a takeover would.
    pub(crate) fn snapshot_of(self, log: &JournalCore, span: &Span) -> Result<Delta, ShardError> {
        self.node.routes.routing.check(span)?;
        let mut state = log.state.lock();
        let now = self.engine.time.now();
        state.check_gaps(span)?;
        state.sequence.check_last_entry()?;
        let mut snapshot = Delta::default();
        state.file_divided(span);
        for (own, image) in state.images.overlapping(span) {
            let Some(part) = own.within(span) else {
                continue;
            };
            if part == *own {
                image.add_to(&mut snapshot, part, now);
            } else {
                image
                    .within(&part, self.node.routes)
                    .add_to(&mut snapshot, part, now);
            }
        }
        Ok(snapshot)
    }

    /// Drops the images within a span, and closes the shards that the journal leads there.
    pub(crate) fn forget(self, log: &Arc<JournalCore>, span: &Span) -> Result<(), ShardError> {
        self.node.routes.routing.check(span)?;
        let _postponed = postpone();
        let mut state = log.state.lock();
        let led = state.stop_leading(span);
        for (own, image) in state.take(span, self.node.routes) {
            state.forget(&own, image.version.epoch);
        }
        state.take_gaps(span);
        drop(state);
        log.wake_cutters();
        self.node.close_led(log, &led)
    }

    /// Replaces the journal's content by a snapshot, and closes the shards that it leads.
    pub(crate) fn install(self, log: &Arc<JournalCore>, snapshot: Delta) -> Result<(), ShardError> {
        let is_whole = snapshot
            .sections
            .iter()
            .all(|section| matches!(section.start, Start::Empty | Start::Forgotten));
        if !snapshot.is_snapshot() || !is_whole {
            return Err(ShardError::NotADelta);
        }
        let _postponed = postpone();
        let mut state = log.state.lock();
        let led = state.stop_leading_all();
        state.images = SpanMap::default();
        state.forgotten = SpanMap::default();
        state.gaps = SpanMap::default();
        state.sequence = Sequence::default();
        state.sequence.advance(snapshot.index);
        let now = self.engine.time.precise_now().signed();
        for mut section in snapshot.sections {
            let context = Context {
                operations: &snapshot.operations,
                offset: now - section.time.signed(),
                routes: self.node.routes,
            };
            state.apply(&mut section, &context);
        }
        self.purge_later(log, &mut state, None);
        drop(state);
        self.node.close_led(log, &led)
    }

    /// Closes all shards that the journal leads.
    pub(crate) fn resign(self, log: &Arc<JournalCore>) -> Result<(), ShardError> {
        let _postponed = postpone();
        let led = log.state.lock().stop_leading_all();
        self.node.close_led(log, &led)
    }

    /// Called when these shards have replaced those in `whole`.
    pub(crate) fn reshaped(self, log: &JournalCore, whole: &Span, spans: &[&Span], epoch: Epoch) {
        let mut state = log.state.lock();
        // Under the lock, so that a cut finds the records by the spans that it leads.
        self.node.reshape_records(whole, spans);
        let old = state.led.remove(whole);
        for (span, _) in &old {
            state.new.remove(span);
        }
        // If a part is missing, the journal has been deposed just now, and the shard is about to
        // close.
        if !whole
            .without_all(old.iter().map(|(span, _)| span))
            .is_empty()
        {
            return;
        }

        let mut pins = vec![];
        for (_, led) in old {
            pins.extend(led.pins);
        }
        for &span in spans {
            let mut own = NamePins::default();
            for (key, name) in
                pins.extract_if(.., |(key, _)| has_key(span, *key, None, self.node.routes))
            {
                own.insert(key, name);
            }
            let led = Led {
                epoch,
                pins: own,
                reading: 0,
            };
            state.led.insert(span.clone(), led);
            state.new.insert(span.clone());
        }
        drop(state);
        log.wake_cutters();
    }
}
