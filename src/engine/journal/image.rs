//! The image of a shard: its locks and their holders, as far as deltas have committed. Plain maps,
//! without a clock.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use foldhash::fast::RandomState;

use super::delta::{Header, Holder, HolderChange, Listing, Section, Start, Version, shifted};
use super::listed::Listed;
use super::row::Row;
use crate::checkpoint::{Bounds, SavedRange};
use crate::engine::ticks::nanos;
use crate::queue::{LockName, Phase};
use crate::routing::{Router, Span};
use crate::sync::shrink::shrink;
use crate::types::{HolderId, Key};

/// See the head of this file.
#[derive(Clone, Debug, Default)]
pub(super) struct Image {
    pub(super) version: Version,
    /// The offset from its times to readings of this node's clock.
    pub(super) offset: i128,
    /// Its time stands still at this one until the next epoch: the shard is on its way, and no
    /// heartbeat reaches it.
    pub(super) paused_at: Option<u64>,
    /// None of them is free.
    rows: HashMap<Key, Row, RandomState>,
    pub(super) ranges: BTreeMap<LockName, SavedRange>,
    pub(super) records: BTreeMap<Holder, Record>,
    /// The locks that the records list.
    listed: Listed,
    /// The records by their `kept_until`.
    by_time: BTreeSet<(u64, Holder)>,
}

/// A holder; see [`HolderChange`].
#[derive(Clone, Debug)]
pub(super) struct Record {
    pub(super) ttl: Duration,
    pub(super) kept_until: u64,
    pub(super) header: Header,
    pub(super) locks: BTreeMap<LockName, Listing>,
    pub(super) released: BTreeMap<u64, Vec<Bounds>>,
}

/// The entries of one key.
pub(super) fn of_key<T>(
    locks: &BTreeMap<LockName, T>,
    key: Key,
) -> impl Iterator<Item = (&LockName, &T)> {
    let later = locks.range((key, 0)..);
    later.take_while(move |((own, _), _)| *own == key)
}

/// The part of a lock that is in the span, if there is one.
pub(super) fn range_within(
    range: &SavedRange,
    span: &Span,
    routes: Router<'_>,
) -> Option<SavedRange> {
    if let Some(slots) = span.as_slots() {
        let is_inside = slots.contains(&routes.routing.slot(range.space));
        return is_inside.then(|| range.clone());
    }
    let (positions, whole) = (span.positions(), range.bounds.interval());
    let intervals = range.intervals().into_iter();
    let mut parts: Vec<_> = intervals.filter_map(|own| own.within(&positions)).collect();
    parts.first()?;
    parts.retain(|part| *part != whole);
    Some(SavedRange {
        parts: parts.iter().map(Bounds::of).collect(),
        ..range.clone()
    })
}

/// Adds the part of the same lock that a neighboring shard has. Its holder was promised the
/// deadline and the mode of each.
fn join_range(range: &mut SavedRange, other: &SavedRange) {
    let mut parts = [range.intervals(), other.intervals()].concat();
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
    pub(super) fn time_at(&self, now: u64) -> u64 {
        self.paused_at.unwrap_or(shifted(now.max(1), -self.offset))
    }

    pub(super) fn row(&self, key: Key) -> &Row {
        self.rows.get(&key).unwrap_or(&Row::Free)
    }

    pub(super) fn has_row(&self, key: Key) -> bool {
        self.rows.contains_key(&key)
    }

    /// In the order of their keys.
    pub(super) fn rows(&self) -> impl Iterator<Item = (Key, &Row)> {
        let mut rows: Vec<_> = self.rows.iter().map(|(&key, row)| (key, row)).collect();
        rows.sort_unstable_by_key(|(key, _)| *key);
        rows.into_iter()
    }

    /// The number of its leases and of its locks in spaces.
    pub(super) fn count(&self) -> usize {
        self.rows.values().map(Row::count).sum::<usize>() + self.ranges.len()
    }

    /// The deadline of a lease, or of a lock in a space.
    pub(super) fn deadline(&self, lock @ (key, token): LockName) -> Option<u64> {
        let of_lease = self.row(key).deadline(token);
        of_lease.or_else(|| Some(self.ranges.get(&lock)?.remaining))
    }

    /// The deadline of the upgrade that has replaced a lock of a transaction by id.
    #[cold]
    pub(super) fn deadline_of_upgrade(&self, (key, token): LockName) -> Option<u64> {
        let records = self
            .holders_of(key)
            .filter_map(|holder| self.records.get(&holder));
        let (&upgrade, _) = records
            .flat_map(|record| of_key(&record.locks, key))
            .find(|(_, listing)| listing.earlier.binary_search(&token).is_ok())?;
        self.deadline(upgrade)
    }

    /// The holders that list a lock of that key.
    pub(super) fn holders_of(&self, key: Key) -> impl Iterator<Item = Holder> {
        self.listed.holders_of(key)
    }

    /// Whether it has the abort of that transaction.
    pub(super) fn has_aborted(&self, id: HolderId) -> bool {
        let record = self.records.get(&Holder {
            id,
            is_session: false,
        });
        let header = record.map(|record| &record.header);
        matches!(
            header,
            Some(Header::Transaction {
                phase: Phase::Aborted(_),
                ..
            })
        )
    }

    /// Applies the content of a section, which may have keys of other shards.
    pub(super) fn apply(&mut self, section: Section) {
        for (key, row) in section.rows {
            if row.is_free() {
                self.rows.remove(&key);
            } else {
                self.rows.insert(key, row);
            }
        }
        for (lock, range) in section.ranges {
            match range {
                Some(range) => self.ranges.insert(lock, range),
                None => self.ranges.remove(&lock),
            };
        }
        for change in section.holders {
            self.change_holder(change);
        }
        self.version = section.version;
        self.purge(section.time);
    }

    fn change_holder(&mut self, change: HolderChange) {
        let holder = change.holder;
        let (mut locks, mut released) = match self.records.remove(&holder) {
            Some(old) => {
                self.by_time.remove(&(old.kept_until, holder));
                (old.locks, old.released)
            }
            None => Default::default(),
        };
        for lock @ (key, _) in change.unlisted {
            locks.remove(&lock);
            if of_key(&locks, key).next().is_none() {
                self.listed.remove(key, holder);
            }
        }
        for (lock, listing) in change.listed {
            self.listed.insert(lock.0, holder);
            locks.insert(lock, listing);
        }
        released.extend(change.released);
        if let Some(until) = change.prolonged {
            for &lock in locks.keys() {
                self.prolong(lock, until);
            }
        }
        self.by_time.insert((change.kept_until, holder));
        let record = Record {
            ttl: change.ttl,
            kept_until: change.kept_until,
            header: change.header,
            locks,
            released,
        };
        self.records.insert(holder, record);
    }

    fn prolong(&mut self, lock @ (key, token): LockName, until: u64) {
        if let Some(row) = self.rows.get_mut(&key) {
            row.prolong(token, until);
        }
        if let Some(range) = self.ranges.get_mut(&lock) {
            range.remaining = range.remaining.max(until);
        }
    }

    /// When [`purge`](Self::purge) has work.
    pub(super) fn next_purge(&self) -> Option<u64> {
        Some(self.by_time.first()?.0)
    }

    /// Forgets the holders that have no lock, and need not be remembered at that time.
    ///
    /// Each replica does this by its own clock. A holder with a lock always stays, also if that
    /// lock looks expired here: a heartbeat may be on its way.
    pub(super) fn purge(&mut self, now: u64) {
        while let Some(&(time, holder)) = self.by_time.first()
            && time <= now.min(u64::MAX - 1)
        {
            self.by_time.pop_first();
            let Some(mut record) = self.records.remove(&holder) else {
                continue;
            };
            let deadlines = record.locks.keys().filter_map(|&lock| self.deadline(lock));
            if let Some(last) = deadlines.max() {
                record.kept_until = last.max(now).saturating_add(nanos(record.ttl).max(1));
                self.by_time.insert((record.kept_until, holder));
                self.records.insert(holder, record);
            } else {
                for (key, _) in record.locks.into_keys() {
                    self.listed.remove(key, holder);
                }
            }
        }
        shrink(&mut self.rows);
        // A collection that has become empty keeps some memory.
        if self.rows.is_empty() {
            self.rows = HashMap::default();
        }
        if self.ranges.is_empty() {
            self.ranges = BTreeMap::new();
        }
        if self.records.is_empty() {
            (self.records, self.listed, self.by_time) = Default::default();
        }
    }

    /// A copy of the part within the span.
    pub(super) fn within(&self, span: &Span, routes: Router<'_>) -> Self {
        let is_inside = |key, name| routes.at(key, name, |position| span.has(position));
        let mut part = Self {
            version: self.version,
            offset: self.offset,
            paused_at: self.paused_at,
            ..Self::default()
        };
        let rows = self.rows.iter();
        let rows = rows.filter(|(key, row)| is_inside(**key, row.name()) == Some(true));
        part.rows = rows.map(|(key, row)| (*key, row.clone())).collect();
        let ranges = self.ranges.iter();
        part.ranges = ranges
            .filter_map(|(lock, range)| Some((*lock, range_within(range, span, routes)?)))
            .collect();
        for (&holder, record) in &self.records {
            let mut record = record.clone();
            let had_locks = !record.locks.is_empty();
            // Each part has to know of a lock that is lost.
            record
                .locks
                .retain(|&lock, _| part.deadline(lock).is_some() || self.deadline(lock).is_none());
            if !(had_locks && record.locks.is_empty() && record.released.is_empty()) {
                for &(key, _) in record.locks.keys() {
                    part.listed.insert(key, holder);
                }
                part.add_record(holder, record);
            }
        }
        part
    }

    /// The caller adds its locks to `listed`.
    fn add_record(&mut self, holder: Holder, other: Record) {
        let record = match self.records.entry(holder) {
            Entry::Vacant(vacant) => vacant.insert(other),
            Entry::Occupied(known) => {
                let record = known.into_mut();
                self.by_time.remove(&(record.kept_until, holder));
                record.kept_until = record.kept_until.max(other.kept_until);
                record.header.join(other.header);
                record.locks.extend(other.locks);
                for (lock, rest) in other.released {
                    // A piece may still be held only if both records say so.
                    let known = record.released.entry(lock).or_insert_with(|| rest.clone());
                    let pairs = known
                        .iter()
                        .flat_map(|one| rest.iter().map(move |other| (one, other)));
                    let common =
                        pairs.filter_map(|(one, other)| one.interval().within(&other.interval()));
                    *known = common.map(|piece| Bounds::of(&piece)).collect();
                }
                record
            }
        };
        self.by_time.insert((record.kept_until, holder));
    }

    /// Adds the image of a neighboring span, whose times change by `shift`.
    pub(super) fn absorb(&mut self, mut other: Self, shift: i128) {
        let convert = |time| shifted(time, shift);
        for row in other.rows.values_mut().filter(|_| shift != 0) {
            row.convert_times(convert);
        }
        if self.rows.len() < other.rows.len() {
            std::mem::swap(&mut self.rows, &mut other.rows);
        }
        self.rows.extend(other.rows);
        self.listed.absorb(other.listed);
        for (lock, mut range) in other.ranges {
            range.remaining = convert(range.remaining);
            match self.ranges.entry(lock) {
                Entry::Vacant(vacant) => _ = vacant.insert(range),
                Entry::Occupied(known) => join_range(known.into_mut(), &range),
            }
        }
        for (holder, mut record) in other.records {
            record.kept_until = convert(record.kept_until);
            record.header.shift(shift);
            self.add_record(holder, record);
        }
    }

    /// The whole image, at that reading of this node's clock.
    pub(super) fn snapshot(&self, span: Span, now: u64) -> Section {
        let time = self.time_at(now);
        let change = |(&holder, record): (&Holder, &Record)| HolderChange {
            holder,
            ttl: record.ttl,
            kept_until: record.kept_until,
            header: record.header.clone(),
            unlisted: vec![],
            listed: record.locks.clone().into_iter().collect(),
            released: record.released.clone().into_iter().collect(),
            prolonged: None,
        };
        let ranges = self.ranges.iter();
        Section {
            rows: self.rows().map(|(key, row)| (key, row.clone())).collect(),
            ranges: ranges
                .map(|(lock, range)| (*lock, Some(range.clone())))
                .collect(),
            holders: self.records.iter().map(change).collect(),
            ..Section::new(span, self.version, time, Start::Empty)
        }
    }
}
