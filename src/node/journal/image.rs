//! The image of a shard: its locks and their holders, as far as deltas have committed. Plain maps,
//! without a clock.

mod grants;
mod heartbeats;
mod in_order;
mod operations;

use std::collections::{BTreeMap, HashMap, btree_map, hash_map};
use std::sync::Arc;
use std::time::Duration;

use foldhash::fast::RandomState;

use self::grants::{GrantLookup, ImageGrants};
use self::heartbeats::Heartbeats;
use super::delta::operation::{DeltaOperation, Frees, OperationHead, Operations};
use super::delta::{
    Delta, HolderChange, HolderHeader, Home, LAST_TIME, LockSteps, RecordName, Section,
    SectionChanges, SessionState, Start, Version, shifted,
};
use super::listed::{ListedPairs, Listings};
use super::row::KeyRow;
use crate::checkpoint::{Bounds, SavedRange};
use crate::engine::ticks::nanos;
use crate::node::ended_transactions::ShardEnds;
use crate::node::released_locks::{Released, Rest};
use crate::queue::LockName;
use crate::routing::{KeyRouter, Routing, Span};
use crate::sync::shrink::shrink;
use crate::types::{HolderId, Key, Nanos, Timestamp, Token};

/// The least time between two checks of the records, in nanoseconds for each of them.
const PURGE_PAUSE: Nanos = Nanos(20_000);

/// An image with more locks and holders is not searched for its next deadline.
const MOST_SEARCHED: usize = 4096;

type ImageRows = HashMap<Key, KeyRow, RandomState>;
/// Boxed, since a third of a map is empty.
type ImageRecords = HashMap<RecordName, Box<ImageRecord>, RandomState>;

/// See the head of this file.
#[derive(Clone, Debug, Default)]
pub(super) struct Image {
    pub(super) version: Version,
    /// The time of its last section.
    pub(super) cut_at: Timestamp,
    /// The offset from its times to readings of this node's clock.
    pub(super) offset: i128,
    /// Its time stands still at this one until the next epoch: the shard is on its way, and no
    /// heartbeat reaches it.
    pub(super) paused_at: Option<Timestamp>,
    /// None of them is free.
    rows: ImageRows,
    pub(super) ranges: BTreeMap<LockName, SavedRange>,
    records: ImageRecords,
    /// The leases that are in neither `rows` nor `records` (`grants.rs`).
    grants: ImageGrants,
    ends: ShardEnds,
    /// The ends that have come in their short form, until they are filed.
    commits: ShardEnds<(HolderId, u64)>,
    /// The locks that the records list.
    listed: ListedPairs,
    heartbeats: Heartbeats,
    /// When the records are next checked for those to forget, if there are any.
    purge_at: Option<Timestamp>,
}

/// A holder; see [`HolderChange`].
#[derive(Clone, Debug)]
pub(super) struct ImageRecord {
    pub(super) ttl: Duration,
    pub(super) kept_until: Timestamp,
    pub(super) header: HolderHeader,
    pub(super) locks: Listings,
    released: Option<Box<Released>>,
}

impl ImageRecord {
    #[inline]
    fn empty() -> Self {
        Self {
            ttl: Duration::ZERO,
            kept_until: Timestamp::ZERO,
            header: HolderHeader::Session {
                has_id: false,
                state: SessionState::Expired,
            },
            locks: Listings::default(),
            released: None,
        }
    }

    #[inline]
    fn take_head(&mut self, head: &OperationHead) {
        self.ttl = head.ttl.to_duration();
        self.kept_until = head.kept_until;
        self.header.update(head.header());
    }

    /// Until when it is kept without a live lock. No change of the record comes with the expiry of
    /// a recorded lock, and a late call has to find that loss for a TTL.
    pub(super) fn remembered_until(&self) -> Timestamp {
        if self
            .locks
            .iter()
            .all(|(_, listing)| listing.steps.is_empty())
        {
            return self.kept_until;
        }
        self.kept_until.saturating_plus(nanos(self.ttl))
    }

    pub(super) fn released(&self) -> Vec<(u64, Rest)> {
        self.released.as_deref().map_or(vec![], Released::to_vec)
    }

    /// When a purge has to look at it again.
    fn next_check(&self, now: Timestamp) -> Timestamp {
        if self.kept_until <= now {
            self.remembered_until()
        } else if self.locks.is_empty() {
            self.kept_until
        } else {
            // Most are renewed for good. So one purge serves all that are due within this time.
            self.kept_until.saturating_plus(nanos(self.ttl) / 2)
        }
    }

    /// Makes all its locks last until then, or longer.
    fn prolong(
        &self,
        rows: &mut ImageRows,
        ranges: &mut BTreeMap<LockName, SavedRange>,
        until: Timestamp,
    ) {
        if until == Timestamp::ZERO {
            return;
        }
        for lock @ &(key, token) in self.locks.keys() {
            if let Some(row) = rows.get_mut(&key) {
                row.prolong(token, until);
            }
            if let Some(range) = ranges.get_mut(lock) {
                range.remaining = range.remaining.max(until.since_origin());
            }
        }
    }

    fn add_released(&mut self, locks: impl IntoIterator<Item = (u64, Rest)>) {
        for (lock, rest) in locks {
            self.released.get_or_insert_default().add(lock, &rest);
        }
    }
}

/// The record of a holder. It is made if there is none, and needs a head then.
#[inline]
fn record_of(records: &mut ImageRecords, id: HolderId) -> &mut ImageRecord {
    let record = records.entry(RecordName::of_caller(id));
    record.or_insert_with(|| Box::new(ImageRecord::empty()))
}

/// The holds of one key.
pub(super) fn of_key<T>(
    locks: &BTreeMap<LockName, T>,
    key: Key,
) -> impl Iterator<Item = (&LockName, &T)> {
    let later = locks.range((key, Token::NONE)..);
    later.take_while(move |((own, _), _)| *own == key)
}

/// Whether the key has a position, and that is in the span.
#[inline(never)]
pub(super) fn has_key(span: &Span, key: Key, name: Option<&[u8]>, routes: KeyRouter<'_>) -> bool {
    routes.at(key, name, |position| span.has(position)) == Some(true)
}

/// The part of a lock that is in the span, if there is one.
pub(super) fn range_within(
    range: &SavedRange,
    span: &Span,
    routes: KeyRouter<'_>,
) -> Option<SavedRange> {
    if let Some(slots) = span.as_slots() {
        let is_inside = slots.contains(&routes.routing.slot(range.space));
        return is_inside.then(|| range.clone());
    }
    let positions = span.positions();
    let whole = range.bounds.interval();
    let mut is_inside = false;
    let mut parts = vec![];
    for interval in range.intervals() {
        if let Some(part) = interval.within(&positions) {
            is_inside = true;
            if part != whole {
                parts.push(Bounds::of(&part));
            }
        }
    }
    if !is_inside {
        return None;
    }
    Some(SavedRange {
        parts,
        ..range.clone()
    })
}

/// The span of the shards that may have a piece of a lock in a space.
fn extent_of(range: &SavedRange, routing: Routing) -> Span {
    match routing {
        Routing::Ranges => Span::of_positions(&range.bounds.interval()),
        slots => slots.slot(range.space).into(),
    }
}

/// Adds the part of the same lock that a neighboring shard has. Its holder was promised the
/// deadline and the mode of each.
fn join_range(range: &mut SavedRange, other: &SavedRange) {
    let mut parts = range.intervals();
    parts.append(&mut other.intervals());
    parts.sort_unstable();
    parts.dedup_by(|next, before| {
        let meets = next.start <= before.end;
        if meets {
            before.end = before.end.clone().max(next.end.clone());
        }
        meets
    });
    parts.retain(|part| *part != range.bounds.interval());
    range.parts = parts.iter().map(Bounds::of).collect();
    range.mode = range.mode.join(other.mode);
    range.remaining = range.remaining.max(other.remaining);
    range.was_transferred |= other.was_transferred;
}

impl Image {
    /// Its time at that reading of this node's clock.
    pub(super) fn time_at(&self, now: Timestamp) -> Timestamp {
        self.paused_at
            .unwrap_or(shifted(now.max(Timestamp::from_nanos(1)), -self.offset))
    }

    /// Its deadlines may lack a heartbeat (`heartbeats.rs`).
    pub(super) fn row(&self, key: Key) -> &KeyRow {
        debug_assert!(!self.grants.has(GrantLookup::Key(key)), "the key is filed");
        self.rows.get(&key).unwrap_or(&KeyRow::Free)
    }

    pub(super) fn record(&self, holder: RecordName) -> Option<&ImageRecord> {
        debug_assert!(
            holder.is_session || !self.grants.has(GrantLookup::Holder(holder.id)),
            "the holder is filed"
        );
        Some(self.records.get(&holder)?)
    }

    pub(super) fn has_row(&self, key: Key) -> bool {
        self.rows.contains_key(&key) || self.grants.has(GrantLookup::Key(key))
    }

    /// The deadline of a lease, or of a lock in a space.
    pub(super) fn deadline(&self, lock @ (key, token): LockName) -> Option<Timestamp> {
        let of_lease = match self
            .grants
            .find(GrantLookup::Key(key), |own| own.token == token)
        {
            Some(grant) => Some(grant.deadline),
            None => {
                (self.rows.get(&key)).and_then(|row| self.with_heartbeats(key, row).deadline(token))
            }
        };
        of_lease.or_else(|| Some(self.ranges.get(&lock)?.remaining.after_origin()))
    }

    /// The first end of a lock, a lock-delay or a session after that time. In a large image, one
    /// counts as imminent.
    pub(super) fn next_deadline(&self, after: Timestamp) -> Option<Timestamp> {
        let leases = self.rows.len() + self.grants.all().len();
        if leases + self.ranges.len() + self.records.len() > MOST_SEARCHED {
            return Some(after);
        }
        let mut next = None;
        let mut note = |time: Timestamp| {
            if time > after && next.is_none_or(|next| time < next) {
                next = Some(time);
            }
        };
        for (&key, row) in &self.rows {
            self.with_heartbeats(key, row).each_deadline(&mut note);
        }
        for grant in self.grants.all() {
            note(grant.deadline);
        }
        for range in self.ranges.values() {
            note(range.remaining.after_origin());
        }
        for record in self.records.values() {
            if let HolderHeader::Session {
                state: SessionState::Live(deadline),
                ..
            } = record.header
            {
                note(deadline);
            }
        }
        next
    }

    /// The deadline of the upgrade that has replaced a lock of a recorded transaction.
    #[cold]
    pub(super) fn deadline_of_upgrade(&self, (key, token): LockName) -> Option<Timestamp> {
        for holder in self.holders_of(key) {
            let Some(record) = self.records.get(&holder) else {
                continue;
            };
            for (&upgrade, listing) in record.locks.of_key(key) {
                if listing.earlier.binary_search(&token).is_ok() {
                    return self.deadline(upgrade);
                }
            }
        }
        None
    }

    /// The latest deadline among the locks of a record, if the image has any of them.
    #[inline(never)]
    pub(super) fn last_deadline_of(&self, record: &ImageRecord) -> Option<Timestamp> {
        let mut last = None;
        for &lock in record.locks.keys() {
            last = last.max(self.deadline(lock));
        }
        last
    }

    /// The holders that list a lock of that key.
    pub(super) fn holders_of(&self, key: Key) -> impl Iterator<Item = RecordName> {
        self.listed.holders_of(key)
    }

    #[inline]
    pub(super) fn has_holders_of(&self, key: Key) -> bool {
        !self.listed.is_empty() && self.holders_of(key).next().is_some()
    }

    /// Applies a section, and takes its changes. It may have keys of other shards. Returns the keys
    /// whose rows its operations have freed.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn apply(
        &mut self,
        section: &mut Section,
        operations: &Operations,
        routing: Routing,
    ) -> Vec<Key> {
        if let Some(changes) = section.changes.take() {
            self.apply_changes(*changes, routing);
        }
        let mut freed = vec![];
        for operation in operations.of(section) {
            self.operate(operation, operations, &mut freed);
        }
        self.version = section.version;
        self.cut_at = section.time;
        if self.next_purge().is_some_and(|due| due <= section.time) || self.rows.capacity() > 0 {
            self.purge(section.time);
        }
        freed
    }

    fn set_row(&mut self, key: Key, row: KeyRow) {
        self.settle_before_row(key, &row);
        if row.is_free() {
            self.rows.remove(&key);
        } else {
            self.rows.insert(key, row);
        }
    }

    #[inline(never)]
    fn apply_changes(&mut self, changes: SectionChanges, routing: Routing) {
        for (key, row) in changes.rows {
            self.file_key(key);
            self.set_row(key, row);
        }
        for patch in changes.patches {
            self.file_key(patch.key);
            self.set_row(patch.key, patch.apply(&self.prolonged_row(patch.key)));
        }
        for (lock, range) in changes.ranges {
            match range {
                Some(range) => self.ranges.insert(lock, range),
                None => self.ranges.remove(&lock),
            };
        }
        // A map that has become empty may keep some memory.
        if self.ranges.is_empty() {
            self.ranges = BTreeMap::new();
        }
        for change in changes.holders {
            self.change_holder(change, routing);
        }
    }

    /// The smallest span that has or had a listed lock, if that is known.
    pub(super) fn home_of(
        (key, _): LockName,
        listing: &LockSteps,
        routes: KeyRouter<'_>,
    ) -> Option<Span> {
        if let Some(home) = &listing.home {
            return Some(home.to_span());
        }
        if routes.needs_name(key) || key.space_of_lock().is_some() {
            return None;
        }
        routes.at(key, None, |at| routes.routing.span_at(at))
    }

    fn change_holder(&mut self, mut change: HolderChange, routing: Routing) {
        let holder = change.holder;
        self.file_holder(holder);
        for ((key, _), _) in &change.listed {
            self.file_key(*key);
        }
        self.settle_before_change(&change);
        self.purge_by(change.kept_until);
        let record = self
            .records
            .entry(holder)
            .or_insert_with(|| Box::new(ImageRecord::empty()));
        record.ttl = change.ttl;
        record.kept_until = change.kept_until;
        record.header.update(change.header);
        // An upgrade unlists the lock that has these.
        for ((key, _), listing) in &mut change.listed {
            let kept = std::mem::take(&mut listing.kept_tokens);
            if kept > 0
                && let Some((_, old)) = record.locks.of_key(*key).next()
            {
                listing
                    .earlier
                    .splice(..0, old.earlier.iter().copied().take(kept));
            }
        }
        for lock @ (key, _) in change.unlisted {
            record.locks.remove(lock);
            if record.locks.of_key(key).next().is_none() {
                self.listed.remove(key, holder);
            }
        }
        for (lock, mut listing) in change.listed {
            if let Some(range) = self.ranges.get(&lock) {
                listing.home = Some(Home::span(extent_of(range, routing)));
            } else if routing == Routing::Ranges && listing.home.is_none() && !holder.is_session {
                let name = self.rows.get(&lock.0).and_then(KeyRow::shared_name);
                listing.home = name.cloned().map(Home::Name);
            }
            let kept = std::mem::take(&mut listing.kept_steps);
            if let Some(old) = record.locks.get(lock) {
                let kept = &old.steps[..kept.min(old.steps.len())];
                listing.steps.insert_from_slice_copy(0, kept);
            }
            self.listed.list(lock.0, holder, &listing);
            record.locks.insert(lock, listing);
        }
        record.add_released(change.released);
        if let Some(until) = change.prolonged {
            self.take_heartbeat(holder, until);
        }
    }

    fn purge_by(&mut self, time: Timestamp) {
        self.purge_at = Some(self.purge_at.map_or(time, |due| due.min(time)));
    }

    /// When [`purge`](Self::purge) has work.
    #[inline]
    pub(super) fn next_purge(&self) -> Option<Timestamp> {
        let earlier = |one: Option<Timestamp>, other| match (one, other) {
            (Some(one), Some(other)) => Some(one.min(other)),
            _ => one.or(other),
        };
        earlier(
            self.purge_at,
            earlier(self.ends.first_due(), self.commits.first_due()),
        )
    }

    /// Forgets the holders that have no lock, and need not be remembered at that time.
    ///
    /// Each replica does this by its own clock. A holder with a lock always stays, also if that
    /// lock looks expired here: a heartbeat may be on its way.
    pub(super) fn purge(&mut self, now: Timestamp) {
        if self.next_purge().is_some_and(|due| due <= now) {
            self.ends.take_due(now);
            self.commits.take_due(now);
            self.grants.shrink();
        }
        if self.purge_at.is_some_and(|due| due <= now.min(LAST_TIME)) {
            self.purge_records(now);
        }
        shrink(&mut self.rows);
        // A collection that has become empty keeps some memory.
        if self.ends.is_empty()
            && self.commits.is_empty()
            && self.rows.is_empty()
            && self.rows.capacity() > 0
        {
            self.rows = HashMap::default();
        }
    }

    #[inline(never)]
    fn purge_records(&mut self, now: Timestamp) {
        // A session that has had no heartbeat for a TTL is judged by the deadlines in its rows.
        let is_due = |holder| (self.records.get(holder)).is_none_or(|own| own.kept_until <= now);
        if self.heartbeats.keys().any(is_due) {
            self.settle_heartbeats();
        }
        let mut records = std::mem::take(&mut self.records);
        records.retain(|&holder, record| {
            if self.pack(holder.id, record) {
                return false;
            }
            if record.kept_until > now {
                return true;
            }
            if let Some(last) = self.last_deadline_of(record) {
                record.kept_until = last
                    .max(now)
                    .saturating_plus(nanos(record.ttl).max(Nanos(1)));
                return true;
            }
            if record.remembered_until() > now {
                return true;
            }
            for &(key, _) in record.locks.keys() {
                self.listed.remove(key, holder);
            }
            false
        });
        let earliest = now.saturating_plus(PURGE_PAUSE * records.len() as u64);
        let first = records.values().map(|record| record.next_check(now)).min();
        self.purge_at = first.map(|first| first.max(earliest));
        if records.is_empty() {
            self.listed = ListedPairs::default();
        } else {
            shrink(&mut records);
            self.records = records;
        }
    }

    /// A copy of the part within the span.
    pub(super) fn within(&self, span: &Span, routes: KeyRouter<'_>) -> Self {
        debug_assert!(self.is_filed());
        let mut part = Self {
            version: self.version,
            cut_at: self.cut_at,
            offset: self.offset,
            paused_at: self.paused_at,
            ends: self.ends.clone(),
            ..Self::default()
        };
        for (&key, row) in &self.rows {
            if has_key(span, key, row.name(), routes) {
                part.rows
                    .insert(key, self.with_heartbeats(key, row).into_owned());
            }
        }
        for (&lock, range) in &self.ranges {
            if let Some(range) = range_within(range, span, routes) {
                part.ranges.insert(lock, range);
            }
        }
        for (&holder, record) in &self.records {
            let mut record = record.clone();
            let had_locks = !record.locks.is_empty();
            record
                .locks
                .retain(|lock, listing| match self.deadline(lock) {
                    Some(_) => part.deadline(lock).is_some(),
                    // Each part has to know of a loss that may be its own.
                    None => Self::home_of(lock, listing, routes)
                        .is_none_or(|home| span.has(home.start()) || home.overlaps(span)),
                });
            let has_past = record.released.is_some() || record.header.has_past();
            // A session may have asked in each part, and sends its heartbeats there.
            let is_named_session =
                matches!(record.header, HolderHeader::Session { has_id: true, .. });
            if !had_locks || !record.locks.is_empty() || has_past || is_named_session {
                part.add_record(holder, record);
            }
        }
        part
    }

    fn add_record(&mut self, holder: RecordName, other: Box<ImageRecord>) {
        self.purge_by(other.kept_until);
        for (lock, listing) in other.locks.iter() {
            self.listed.list(lock.0, holder, listing);
        }
        match self.records.entry(holder) {
            hash_map::Entry::Vacant(vacant) => _ = vacant.insert(other),
            hash_map::Entry::Occupied(known) => {
                let record = known.into_mut();
                record.kept_until = record.kept_until.max(other.kept_until);
                record.add_released(other.released());
                record.header.join(other.header);

                for (&lock, listing) in other.locks.iter() {
                    record.locks.insert(lock, listing.clone());
                }
            }
        }
    }

    /// Changes all its times by `shift`, to those of another leader's clock.
    pub(super) fn shift(&mut self, shift: i128) {
        let convert = |time| shifted(time, shift);
        self.settle_heartbeats();
        self.grants.shift(shift);
        for row in self.rows.values_mut() {
            row.convert_times(convert);
        }
        for range in self.ranges.values_mut() {
            range.remaining = convert(range.remaining.after_origin()).since_origin();
        }
        for record in self.records.values_mut() {
            record.kept_until = convert(record.kept_until);
            record.header.shift(shift);
        }
        self.ends.convert_times(convert);
        self.commits.convert_times(convert);
        self.purge_at = self.purge_at.map(convert);
    }

    /// Adds the image of a neighboring span, whose times change by `shift`.
    pub(super) fn absorb(&mut self, mut other: Self, shift: i128) {
        other.shift(shift);
        self.settle_heartbeats();
        self.file_all();
        other.file_all();
        if self.rows.len() < other.rows.len() {
            std::mem::swap(&mut self.rows, &mut other.rows);
        }
        self.rows.extend(other.rows);
        self.ends.absorb(&other.ends, |until| until);
        for (lock, range) in other.ranges {
            match self.ranges.entry(lock) {
                btree_map::Entry::Vacant(vacant) => _ = vacant.insert(range),
                btree_map::Entry::Occupied(known) => join_range(known.into_mut(), &range),
            }
        }
        for (holder, record) in other.records {
            self.add_record(holder, record);
        }
    }

    /// Adds the whole image to a snapshot, at that reading of this node's clock.
    pub(super) fn add_to(&self, snapshot: &mut Delta, span: Span, now: Timestamp) {
        let mut changes = SectionChanges {
            rows: self
                .rows()
                .map(|(key, row)| (key, row.into_owned()))
                .collect(),
            ..SectionChanges::default()
        };
        for (&lock, range) in &self.ranges {
            changes.ranges.push((lock, Some(range.clone())));
        }
        for (holder, record) in self.sorted_records() {
            changes
                .holders
                .push(self.snapshot_of_holder(holder, &record));
        }
        let operations = &mut snapshot.operations.list;
        let first = operations.len();
        for (until, end) in self.all_ends().iter() {
            let end = Arc::clone(end);
            operations.push(DeltaOperation::End {
                frees: Frees::Named,
                until,
                end,
            });
        }
        snapshot.sections.push(Section {
            changes: changes.boxed(),
            operations: first..operations.len(),
            ..Section::new(span, self.version, self.time_at(now), Start::Empty)
        });
    }

    /// The change that makes this record in an image without it.
    fn snapshot_of_holder(&self, holder: RecordName, record: &ImageRecord) -> HolderChange {
        let mut change =
            HolderChange::new(holder, record.ttl, record.kept_until, record.header.clone());
        for (&lock, listing) in record.locks.iter() {
            let mut listing = listing.clone();
            if self.deadline(lock).is_some() {
                listing.home = None;
            }
            change.listed.push((lock, listing));
        }
        change.released = record.released();
        change
    }
}
