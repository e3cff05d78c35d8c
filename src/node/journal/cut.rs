//! A cut: reads the noted state, and makes a delta of its differences from the images.
//!
//! A *round* takes all notes of one moment. It is one cut, or several if its keys would make too
//! long a delta. The waits that began before a round end when its last delta is applied, or at once
//! if nothing differs. A flush that has to prove the lead gets an empty delta then.
//!
//! Each key is read under the lock of its queue. Each space is read under its lock, and only then
//! are its notes taken. So a delta never has a lock without the end of one that blocked it, or the
//! end of a lock without the upgrade that has replaced it.
//!
//! The records of a shard come last (`records.rs`). They read each key again that a coordinator has
//! changed, while no such call runs. So a delta has a recorded lock together with its record.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::delta::operation::DeltaOperation;
use super::delta::{Delta, DeltaSource, Section, SectionChanges, Start, Version};
use super::image::{Image, of_key, range_within};
use super::reading::{Reading, SIZE};
use super::records::{DeltaDraft, ShardCut};
use super::row::{FullRow, KeyRow, Patch};
use super::{InFlight, JournalCore, JournalHandler, JournalState, Led, NamePins};
use crate::checkpoint::SavedRange;
use crate::engine::checkpoint::Saver;
use crate::engine::observe::Scanned;
use crate::engine::seam::NotedHolder;
use crate::queue::SessionCore;
use crate::routing::{Span, SpanMap};
use crate::sync::Ordering;
use crate::sync::shrink::shrink;
use crate::sync::wake::postpone;
use crate::types::{Key, Timestamp, Token};

/// About the bytes of a lock in a space without its bounds, and of a holder.
const RANGE_SIZE: usize = 120;
const HOLDER_SIZE: usize = 150;
/// A guess at the bytes of the names in one shard's grants.
const NAMES_SIZE: usize = 128;

/// About the bytes of an empty section for that span, or of a base.
fn size_of_head(span: &Span) -> usize {
    70 + span.start().len() + span.end().len()
}

/// The bytes of the bounds of a lock in a space, and of those of its parts.
fn size_of_bounds(range: &SavedRange) -> usize {
    let all = range.parts.iter().chain([&range.bounds]);
    all.map(|bounds| bounds.start.len() + bounds.end.as_ref().map_or(0, Vec::len))
        .sum()
}

/// The shards whose records a round reads.
struct Selected<'l> {
    led: &'l SpanMap<Led>,
    /// A bit for the rank of each.
    ranks: Vec<u64>,
    /// The spans that are no shard of the journal, or are none any more.
    others: Vec<Span>,
}

impl Selected<'_> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn add(&mut self, span: &Span) {
        let Some(rank) = self.led.rank_of(span) else {
            return self.others.push(span.clone());
        };
        if self.ranks.len() <= rank / 64 {
            self.ranks.resize(rank / 64 + 1, 0);
        }
        self.ranks[rank / 64] |= 1 << (rank % 64);
    }

    /// Appends them, the lowest last. Neighbors in a delta share the bytes of their bounds.
    fn list_in(mut self, spans: &mut Vec<Span>) {
        spans.append(&mut self.others);
        for (at, mut word) in self.ranks.into_iter().enumerate().rev() {
            while let Some(bit) = word.checked_ilog2() {
                word ^= 1 << bit;
                spans.push(self.led.span(64 * at + bit as usize).clone());
            }
        }
    }
}

/// The notes that a round has yet to read.
#[derive(Debug)]
pub(super) struct CutRound {
    number: u64,
    /// The lowest last. They are taken from the end.
    keys: Vec<(Key, Vec<NotedHolder>)>,
    spaces: Vec<Key>,
    sessions: Vec<Arc<SessionCore>>,
    /// The shards whose records have notes.
    records: Vec<Span>,
    /// It does not end before one of its deltas has been applied.
    pub(super) needs_commit: bool,
}

/// The readings of a cut, by shard.
#[derive(Default)]
struct Readings {
    /// By the rank of the shard among those that are led.
    by_rank: BTreeMap<usize, Box<(Span, Reading)>>,
    size: usize,
}

impl CutRound {
    fn is_read(&self) -> bool {
        self.keys.is_empty()
            && self.spaces.is_empty()
            && self.sessions.is_empty()
            && self.records.is_empty()
    }
}

impl Readings {
    /// The reading of the shard with that rank, and the size of all.
    fn of(&mut self, rank: usize, span: &Span) -> (&mut Reading, &mut usize) {
        let entry = self.by_rank.entry(rank).or_insert_with(|| {
            self.size += size_of_head(span);
            Box::new((span.clone(), Reading::default()))
        });
        (&mut entry.1, &mut self.size)
    }
}

impl JournalHandler<'_> {
    /// The next delta, unless it would be empty or one is in flight.
    pub(crate) fn cut(self, log: &Arc<JournalCore>) -> Option<Delta> {
        let _postponed = postpone();
        let state = &mut *log.state.lock();
        // The images lack a delta that is in flight, so a comparison would repeat its changes.
        // During a takeover, keys look free that are yet to be imported.
        if state.in_flight.is_some() || state.takeovers > 0 {
            return None;
        }
        // A call that finds this unset has made its change before any reading.
        log.is_cutting.store(true, Ordering::SeqCst);
        let _done = scopeguard::guard((), |()| log.is_cutting.store(false, Ordering::SeqCst));
        let mut output = DeltaDraft {
            sections: self.begin_epochs(state),
            ..DeltaDraft::default()
        };
        // One new round at most. Otherwise a stream of notes without differences could keep this
        // thread here, with the journal's lock.
        let mut may_begin = true;
        while output.sections.is_empty() {
            self.end_round_if_done(log, state);
            if state.round.is_none() {
                if std::mem::take(&mut may_begin) {
                    state.round = self.begin_round(log, &state.led);
                }
                if state.round.is_none() {
                    break;
                }
            }
            self.read_next(log, state, &mut output);
            if (state.round.as_ref()).is_some_and(|round| round.needs_commit && round.is_read()) {
                break;
            }
        }
        let DeltaDraft {
            mut sections,
            operations,
            ..
        } = output;
        self.add_time_update(log, state, &mut sections);
        // A round that is left needs its commit, even of an empty delta.
        if sections.is_empty() && state.round.is_none() {
            return None;
        }
        state.cuts += 1;
        let mut keys = Vec::with_capacity(operations.list.len());
        for changes in sections
            .iter()
            .filter_map(|section| section.changes.as_ref())
        {
            keys.extend(changes.rows.iter().map(|(key, _)| *key));
        }
        for operation in &operations.list {
            if let DeltaOperation::Grant { grant, .. } = operation {
                keys.push(grant.key);
            }
        }
        state.in_flight = Some(InFlight {
            spans: sections
                .iter()
                .map(|section| section.span.clone())
                .collect(),
            interrupted: SpanMap::default(),
            keys,
            cut_at: self.engine.time.precise_now(),
        });
        Some(Delta {
            source: DeltaSource {
                origin: log.origin,
                cut: state.cuts,
            },
            index: state.sequence.next(),
            sections,
            operations,
            has_positions: state.is_chained,
        })
    }

    /// The first sections of the shards with a new epoch. They have no content, so that later cuts
    /// find an image to compare with.
    fn begin_epochs(self, state: &mut JournalState) -> Vec<Section> {
        let now = self.engine.time.now();
        let mut sections = vec![];
        let mut size = 0;
        while size < SIZE
            && let Some(span) = state.new.pop_first()
        {
            let led = state.led.get(&span);
            debug_assert!(led.is_some(), "each new shard is led");
            let Some(&Led { epoch, .. }) = led else {
                continue;
            };
            let bases = state.bases(&span);
            let version = Version { epoch, number: 1 };
            size += size_of_head(&span);
            for base in &bases {
                size += size_of_head(&base.span);
            }
            sections.push(Section::new(span, version, now, Start::Bases(bases)));
        }
        if state.new.is_empty() {
            // A set that has become empty may keep some memory.
            state.new = BTreeSet::new();
        }
        sections
    }

    /// `None` while the round is put off.
    fn begin_round(self, log: &JournalCore, led: &SpanMap<Led>) -> Option<CutRound> {
        let time = &self.engine.time;
        // First: a wait that counts on this round has left its notes before.
        let (number, needs_commit) = {
            let mut inbox = log.inbox.lock();
            if !inbox.pace.may_begin(|| time.tick_of(time.now())) {
                return None;
            }
            inbox.pace.begin_round();
            inbox.rounds += 1;
            // The clock is read after each answer that the round confirms.
            let is_proven = |until| until > Timestamp::ZERO && time.precise_now() < until;
            let needs_commit = std::mem::take(&mut inbox.needs_commit)
                && !inbox.lead_proven_until.is_some_and(is_proven);
            (inbox.rounds, needs_commit)
        };
        self.collect();
        let mut inbox = log.inbox.lock();
        let mut round = CutRound {
            number,
            needs_commit,
            keys: inbox.take_keys(),
            spaces: inbox.spaces.keys().copied().collect(),
            records: std::mem::take(&mut inbox.records),
            sessions: std::mem::take(&mut inbox.sessions).into_values().collect(),
        };
        let mut selected = Selected {
            led,
            ranks: vec![],
            others: vec![],
        };
        if !inbox.deferred.is_empty() {
            for wait in &inbox.waits {
                wait.spans().for_each(|span| selected.add(span));
            }
        }
        drop(inbox);
        round.keys.sort_unstable_by_key(|(key, _)| Reverse(*key));
        for span in round.records.drain(..) {
            selected.add(&span);
        }
        selected.list_in(&mut round.records);
        Some(round)
    }

    /// Ends the waits of a round that has nothing left to read. No delta is in flight.
    pub(super) fn end_round_if_done(self, log: &JournalCore, state: &mut JournalState) {
        debug_assert!(
            state.in_flight.is_none(),
            "no wait ends before its delta is applied"
        );
        if let Some(round) = state
            .round
            .take_if(|round| round.is_read() && !round.needs_commit)
        {
            self.end_waits(log, state, round.number);
        }
    }

    /// Reads the next notes of the round, and adds the differences.
    fn read_next(self, log: &JournalCore, state: &mut JournalState, output: &mut DeltaDraft) {
        let Some(mut round) = state.round.take() else {
            return;
        };
        let has_spaces = !round.spaces.is_empty();
        let mut read = || self.read_round(log, state, &mut round, output);
        if has_spaces {
            self.engine.node_state().holders.hold_ranges(&mut read);
        } else {
            read();
        }
        state.round = Some(round);
    }

    fn read_round(
        self,
        log: &JournalCore,
        state: &mut JournalState,
        round: &mut CutRound,
        output: &mut DeltaDraft,
    ) {
        debug_assert!(
            state.in_flight.is_none(),
            "the images have all earlier deltas"
        );
        debug_assert!(state.new.is_empty(), "an epoch is named before its changes");
        debug_assert_eq!(state.takeovers, 0, "keys look free during an import");
        let mut readings = Readings::default();
        while readings.size < SIZE {
            if let Some(core) = round.sessions.pop() {
                self.read_session(state, &mut readings, &core);
            } else if let Some((key, cores)) = round.keys.pop() {
                self.read_key(state, &mut readings, key, cores);
            } else if let Some(space) = round.spaces.pop() {
                self.read_space(log, state, &mut readings, space);
            } else {
                break;
            }
        }
        self.add_new_holders(log, state, &mut readings);
        let Readings { by_rank, size } = readings;
        output.size = size;
        let shards = round.records.len().min(SIZE / 70);
        output.sections.reserve(shards);
        output.operations.list.reserve(4 * shards);
        output.operations.heads.reserve(shards);
        if self.node.routes.has_ranges() {
            output.operations.names.reserve(NAMES_SIZE * shards);
        }
        state.readings += 1;
        for entry in by_rank.into_values() {
            let (span, mut reading) = *entry;
            self.finish(state, span, &mut reading, output);
        }
        // Each call leaves it empty.
        let mut reading = Reading::default();
        while output.size < SIZE
            && let Some(span) = round.records.pop()
        {
            if state.led.get(&span).is_some() {
                debug_assert!(
                    reading.has_only_operations(),
                    "nothing is left of the shard before"
                );
                output.size += size_of_head(&span);
                self.finish(state, span, &mut reading, output);
            } else {
                // It was split or merged since, or is closed.
                round.records.extend(state.led.spans_in(&span));
            }
        }
        round.records.append(&mut output.left);
        let now = self.engine.time.now();
        for section in &mut output.sections {
            section.time = now;
        }
    }

    /// Adds the records of a shard to its reading, and takes the differences out of that.
    fn finish(
        self,
        state: &mut JournalState,
        span: Span,
        reading: &mut Reading,
        output: &mut DeltaDraft,
    ) {
        let first_operation = output.operations.list.len();
        let (Some(image), Some(led)) = (state.images.get_mut(&span), state.led.get_mut(&span))
        else {
            return;
        };
        // No shard may have two sections. Its first one has taken all notes that fit.
        if std::mem::replace(&mut led.reading, state.readings) == state.readings {
            return;
        }
        debug_assert!(
            reading.rows.is_sorted_by(|one, next| one.0 < next.0),
            "a round reads each key once, in order"
        );
        reading.sorted = reading.rows.len();
        let mut cut = ShardCut {
            journals: self,
            span: &span,
            image,
            pins: &mut led.pins,
            reading,
            output,
            first_operation,
            is_new: false,
            is_unfinished: false,
        };
        self.engine.node_state().holders.cut(self.engine, &mut cut);
        if cut.is_unfinished {
            output.left.push(span.clone());
        }
        let version = Version {
            number: image.version.number + 1,
            ..image.version
        };
        let mut changes = None;
        if !reading.has_only_operations() {
            reading
                .rows
                .iter()
                .for_each(|(key, _)| image.file_key(*key));
            reading
                .holders
                .keys()
                .for_each(|&own| image.file_holder(own));
            changes = self.compare(&span, image, std::mem::take(reading)).boxed();
        }
        let operations = first_operation..output.operations.list.len();
        if changes.is_some() || !operations.is_empty() {
            output.sections.push(Section {
                span,
                version,
                time: Timestamp::ZERO,
                start: Start::Previous,
                changes,
                operations,
            });
        }
    }

    /// Adds the holders that were noted since the round began, for the locks that the cut has read.
    /// Their notes stay for the next round.
    fn add_new_holders(self, log: &JournalCore, state: &JournalState, readings: &mut Readings) {
        for (span, reading) in readings.by_rank.values_mut().map(|entry| &mut **entry) {
            let inbox = log.inbox.lock();
            if inbox.keys.is_empty() && inbox.spaces.is_empty() {
                return;
            }
            let mut noted = vec![];
            for (key, _) in &reading.rows {
                if let Some(cores) = inbox.keys.get(key)
                    && !cores.is_empty()
                {
                    noted.push((*key, cores.clone()));
                }
            }
            for (lock, range) in &reading.ranges {
                if let Some(range) = range
                    && let Some(notes) = inbox.spaces.get(&range.space)
                    && let Some(note) = notes.get(lock)
                    && !note.cores.is_empty()
                {
                    noted.push((lock.0, note.cores.clone()));
                }
            }
            drop(inbox);
            let Some(image) = state.images.get(span) else {
                continue;
            };
            for (key, cores) in noted {
                reading.touch(key, image, self.identify_all(&cores));
            }
        }
    }

    fn read_session(self, state: &JournalState, readings: &mut Readings, core: &Arc<SessionCore>) {
        let (holder, core) = self.identify(NotedHolder::Session(Arc::clone(core)));
        let NotedHolder::Session(session) = &core else {
            return;
        };
        let spans = session.book.lock().spans.clone();
        for rank in spans.iter().flat_map(|span| state.led.ranks_in(span)) {
            let (reading, size) = readings.of(rank, state.led.span(rank));
            reading.holders.entry(holder).or_default().core = Some(core.clone());
            *size += HOLDER_SIZE;
        }
    }

    fn read_key(
        self,
        state: &mut JournalState,
        readings: &mut Readings,
        key: Key,
        cores: Vec<NotedHolder>,
    ) {
        // Before the leases: a name is dropped only after them.
        let pin = self.engine.shards().pin(key, &key);
        // A key without a name is in no image. A grant that brings the name back leaves a note of
        // its own.
        if pin.is_none() && self.node.routes.needs_name(key) {
            return;
        }
        let found = (self.node.routes).at(key, None, |at| state.led.rank_at(at));
        let Some(rank) = found.flatten() else {
            return;
        };
        let (span, led) = state.led.at_mut(rank);
        let Some(image) = state.images.get(span) else {
            return;
        };
        let (reading, size) = readings.of(rank, span);
        *size += self.read_key_into(reading, image, &mut led.pins, key, cores);
    }

    /// Adds the row of a key to the reading of its shard. Returns about the number of its bytes.
    pub(super) fn read_key_into(
        self,
        reading: &mut Reading,
        image: &Image,
        pins: &mut NamePins,
        key: Key,
        mut cores: Vec<NotedHolder>,
    ) -> usize {
        let name = self.node.routes.name_of(key);
        // Its lease may begin at any moment, with a note of its own.
        let is_unknown = name.is_none() && self.node.routes.needs_name(key);
        let (row, sessions) = if is_unknown {
            (KeyRow::Free, vec![])
        } else {
            self.read_row(key, name)
        };
        self.pin_row(pins, key, &row);
        for (token, session) in sessions {
            let (holder, core) = self.identify(NotedHolder::Session(session));
            let touched = reading.holders.entry(holder).or_default();
            touched.leases.insert((key, token));
            cores.push(core);
        }
        // The lease has come and gone between two cuts, so its holders have nothing to ship for it.
        if row.is_free() && !image.has_row(key) {
            cores.clear();
        }
        let cores = cores.into_iter().map(|core| self.identify(core)).collect();
        let size = row.size() + HOLDER_SIZE * reading.touch(key, image, cores);
        reading.rows.push((key, row));
        size
    }

    /// Keeps the name of a key for as long as its row has a lease.
    pub(super) fn pin_row(self, pins: &mut NamePins, key: Key, row: &KeyRow) {
        let table = &self.engine.table;
        if !table.needs_name(key) {
            return;
        }
        if let Some(name) = row.shared_name() {
            if let Some(held) = table.hold_name(key, name) {
                pins.insert(key, held);
            }
        } else if pins.remove(&key).is_some() {
            shrink(pins);
        }
    }

    /// Whether a row of that key has no name.
    pub(super) fn needs_no_name(self, key: Key) -> bool {
        !self.engine.table.needs_name(key) && !self.engine.table.labels_all()
    }

    /// All that a key has at one moment, and the sessions of its leases by token.
    fn read_row(
        self,
        key: Key,
        name: Option<Arc<[u8]>>,
    ) -> (KeyRow, Vec<(Token, Arc<SessionCore>)>) {
        let engine = self.engine;
        let mut saver = Saver::new(engine, true);
        let mut sessions = vec![];
        engine.queues().read_for_journal(key, &mut |part, seen| {
            if let Scanned::Queue(_, queue) = &part {
                for holder in queue.holders.iter() {
                    if let Some(session) = &holder.session {
                        sessions.push((holder.token, Arc::clone(session)));
                    }
                }
            }
            saver.add(&part, seen);
        });
        if saver.len() == 0 {
            return (KeyRow::Free, sessions);
        }
        let now = saver.now;
        let transferred = std::mem::take(&mut saver.transferred);
        let numberings = std::mem::take(&mut saver.numberings).into_iter();
        let content = saver.finish();
        let mut row = FullRow {
            leases: content.leases,
            kept: content
                .kept
                .first()
                .map(|kept| kept.remaining.after_origin()),
            limit: content.limits.first().map(|own| own.1),
            name: name.or_else(|| Some(engine.table.shown_name(key)?.as_bytes().into())),
            transferred: transferred.into_iter().map(|(_, token)| token).collect(),
            numberings: numberings
                .map(|((_, token), holds)| (token, holds))
                .collect(),
        };
        let may_block = row.kept.is_some() || row.leases.iter().any(|own| own.options.is_some());
        if (may_block || !row.numberings.is_empty()) && row.name.is_none() {
            row.name = engine.node_state().names.lock().outlasting(key);
        }
        row.transferred.sort_unstable();
        row.numberings.sort_by_key(|(token, _)| *token);
        let mut row = KeyRow::from(row);
        // So far, its times count from `now`.
        row.convert_times(|time| now.saturating_plus(time.since_origin()));
        (row, sessions)
    }

    #[inline(never)]
    fn read_space(
        self,
        log: &JournalCore,
        state: &JournalState,
        readings: &mut Readings,
        space: Key,
    ) {
        let noted = self.engine.spaces().read_for_journal(space, || {
            log.inbox.lock().spaces.remove(&space).unwrap_or_default()
        });
        for (lock, note, range) in noted {
            for rank in state.led.ranks_in(&note.span) {
                let span = state.led.span(rank);
                let Some(image) = state.images.get(span) else {
                    continue;
                };
                let part = range
                    .as_ref()
                    .and_then(|range| range_within(range, span, self.node.routes));
                let bytes = part.as_ref().map_or(0, size_of_bounds);
                let (reading, size) = readings.of(rank, span);
                let cores = self.identify_all(&note.cores);
                *size += RANGE_SIZE + bytes + HOLDER_SIZE * reading.touch(lock.0, image, cores);
                reading.ranges.insert(lock, part);
            }
        }
    }

    /// The changes that make the image agree with the reading.
    #[inline(never)]
    fn compare(self, span: &Span, image: &Image, mut reading: Reading) -> SectionChanges {
        let mut changes = SectionChanges::default();
        reading.sort();
        // The locks that were read, and that a heartbeat in this section prolongs.
        let mut prolonged = BTreeMap::new();
        for (holder, touched) in std::mem::take(&mut reading.holders) {
            let compared = self.compare_holder(span, holder, touched, image, &reading);
            if let Some((change, locks)) = compared {
                if let Some(until) = change.prolonged {
                    for lock in locks {
                        prolonged.insert(lock, until);
                    }
                }
                changes.holders.push(change);
            }
        }
        reading.rows.retain_mut(|(key, row)| {
            let mut old = image.prolonged_row(*key);
            for (&(_, token), &until) in of_key(&prolonged, *key) {
                // The heartbeat gives the lease this deadline on each replica. A row that differs
                // only by that need not be shipped.
                old.to_mut().prolong(token, until);
                row.prolong(token, until);
            }
            if *row == *old {
                return false;
            }
            if let Some(patch) = Patch::between(*key, &old, row) {
                changes.patches.push(patch);
                return false;
            }
            true
        });
        changes.rows = reading.rows;
        if changes.holders.is_empty() {
            changes.holders = reading.changes;
        } else {
            changes.holders.append(&mut reading.changes);
        }

        for (lock, range) in reading.ranges {
            let mut old = image.ranges.get(&lock).cloned();
            if let Some(old) = &mut old
                && let Some(until) = prolonged.get(&lock)
            {
                old.remaining = old.remaining.max(until.since_origin());
            }
            if range != old && !reading.freed_ranges.contains(&lock) {
                changes.ranges.push((lock, range));
            }
        }
        changes
    }
}
