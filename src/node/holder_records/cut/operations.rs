//! The notes that a cut ships as operations (`journal/delta/operation.rs`), without reading
//! their keys.
//!
//! A key with a row has no grant in the same delta. The row may be read later than the grant, and
//! is applied before it.

use super::ChangedRecord;
use crate::engine::Engine;
use crate::engine::ticks::nanos;
use crate::node::holder_records::book::{BookNotes, ShardBook};
use crate::node::holder_records::record::{HolderRecord, RecordCore, RecordLock};
use crate::node::holder_records::record_map::RecordMap;
use crate::node::journal::{NotedEnd, OperationHead, ShardCut};
use crate::queue::TransactionPhase;
use crate::sync::shrink::shrink;
use crate::types::{HolderId, Key, Nanos, Tick, Timestamp};

/// More noted keys than a few deltas take are read as rows. The search for operations visits them
/// all for each delta.
const MANY_KEYS: usize = 16_384;

/// The cut of one book.
struct Shipper<'s, 'c> {
    engine: &'s Engine,
    cut: &'s mut ShardCut<'c>,
    /// The holders that need a whole change besides their operations.
    changed: &'s mut ChangedRecord,
}

impl ShardBook {
    /// Takes the notes that grants and releases can stand for. It leaves the others in the map.
    #[inline]
    pub(super) fn ship_leases(
        &mut self,
        engine: &Engine,
        cut: &mut ShardCut<'_>,
        changed: &mut ChangedRecord,
    ) {
        let Some(notes) = &mut self.notes else {
            return;
        };
        if notes.recent.is_empty() && notes.released.is_empty() && notes.keys.is_empty() {
            return;
        }
        if cut.is_new || notes.keys.len() > MANY_KEYS {
            notes.file_released();
            return notes.file_recent();
        }
        let records = &mut self.records;
        let mut shipper = Shipper {
            engine,
            cut,
            changed,
        };
        if !notes.released.is_empty() || shipper.cut.has_read_ranges() {
            shipper.add_ends_of_all(notes, records);
            shipper.add_releases(notes, records);
        }
        if !notes.keys.is_empty() {
            shipper.add_filed_grants(notes, records);
        }
        notes
            .recent
            .retain(|&(key, id)| !shipper.add_grant(records, id, key));
        if !notes.recent.is_empty() || !notes.released.is_empty() || !notes.keys.is_empty() {
            notes.file_released();
            notes.file_recent();
            cut.take_back(|key, id| notes.keys.get_mut(&key).map(|ids| ids.push(id)).is_some());
        }
    }

    /// Takes the notes of heartbeats and of changed cores. No note of a key is left: a heartbeat
    /// must not prolong a lock that its record has given up.
    #[inline]
    pub(super) fn ship_renewals(
        &mut self,
        engine: &Engine,
        cut: &mut ShardCut<'_>,
        changed: &mut ChangedRecord,
    ) {
        let Some(notes) = &mut self.notes else {
            return;
        };
        let mut shipper = Shipper {
            engine,
            cut,
            changed,
        };
        for &id in &notes.changed {
            let Some(record) = self.records.get_mut(&id).filter(|own| own.is_changed) else {
                continue;
            };
            record.is_changed = false;
            let until = engine.time.start_of(std::mem::take(&mut record.prolonged));
            let head = shipper.head(id, record);
            shipper.cut.add_renewal(&head, until);
        }
        notes.changed.clear();
    }
}

impl Shipper<'_, '_> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn head(&mut self, id: HolderId, record: &HolderRecord) -> OperationHead {
        let time = &self.engine.time;
        let kind = record.role.kind();
        if record.role.has_decisions() {
            self.changed.push((id, None));
        }
        let core = match record.core {
            RecordCore::Active(ref core) => core,
            RecordCore::AtRest { ttl, kept_until } => {
                return OperationHead::plain(id, kind, Nanos(ttl.get()), time.start_of(kept_until));
            }
        };
        let state = core.state.lock();
        let undone = state.undone.as_slice();
        if undone.len() > 1 {
            self.changed.push((id, None));
        }
        OperationHead {
            id,
            kind,
            ttl: nanos(core.ttl),
            kept_until: time.start_of(state.kept_until),
            age: state.age,
            renewed_until: time.start_of(state.renew_until),
            undone: undone.last().cloned().unwrap_or_default(),
            // Its end follows, if a wound has taken it.
            is_prepared: state.phase == TransactionPhase::Prepared,
        }
    }

    /// Takes the ends that can stand for all releases of their holders, and those releases.
    #[inline(never)]
    fn add_ends_of_all(&mut self, notes: &mut BookNotes, records: &RecordMap) {
        let BookNotes {
            released,
            ends,
            keys,
            recent,
            ..
        } = notes;
        // Both lists are in the order of their calls.
        let mut left = vec![];
        let mut freed_ranges = foldhash::HashSet::default();
        let is_noted = |key, id| {
            recent.contains(&(key, id)) || keys.get(&key).is_some_and(|ids| ids.contains(&id))
        };
        let mut groups = released.chunk_by(|one, next| one.id == next.id).peekable();
        ends.retain(|NotedEnd { until, end, .. }| {
            while let Some(other) = groups.next_if(|own| !own[own.len() - 1].precedes_end) {
                left.extend_from_slice(other);
            }
            let own = groups
                .next_if(|own| own[0].id == end.id)
                .unwrap_or_default();
            let leases = own.iter().map(|note| note.lock);
            let is_settled = !records.contains_key(&end.id)
                && !leases.clone().any(|(key, _)| is_noted(key, end.id));
            if is_settled && let Some(ranges) = self.cut.add_end_of_all(*until, end, leases) {
                freed_ranges.extend(ranges.into_iter().map(|(key, _)| (key, end.id)));
                return false;
            }
            left.extend_from_slice(own);
            true
        });
        if !freed_ranges.is_empty() {
            recent.retain(|note| !freed_ranges.contains(note));
            keys.retain(|&key, ids| {
                ids.retain(|id| !freed_ranges.contains(&(key, *id)));
                !ids.is_empty()
            });
        }
        left.extend(groups.flatten());
        released.clear();
        released.append(&mut left);
    }

    #[inline(never)]
    fn add_releases(&mut self, notes: &mut BookNotes, records: &RecordMap) {
        notes.released.retain(|note| {
            let record = records.get(&note.id);
            let is_remembered = record.is_some_and(|record| record.has_released(note.lock));
            if !self.cut.add_release(note.id, note.lock, is_remembered) {
                return true;
            }
            // The rollback that has released it belongs in the same delta.
            if let Some(record) = record {
                let head = self.head(note.id, record);
                self.cut.add_renewal(&head, Timestamp::ZERO);
            }
            false
        });
    }

    /// A busy shard has its notes in a map.
    #[inline(never)]
    fn add_filed_grants(&mut self, notes: &mut BookNotes, records: &mut RecordMap) {
        notes.keys.retain(|&key, ids| {
            if !self.cut.is_full() {
                ids.retain(|id| !self.add_grant(records, *id, key));
            }
            !ids.is_empty()
        });
        shrink(&mut notes.keys);
    }

    /// Adds the holder's lock on that key as a grant, if it is new and that simple.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn add_grant(&mut self, records: &mut RecordMap, id: HolderId, key: Key) -> bool {
        let Some(record) = records.get_mut(&id) else {
            return false;
        };
        let head = self.head(id, record);
        // Each of its locks is read in this round, with the deadline that it has then. A range may
        // have been read with its space before.
        let is_unread = |lock: &RecordLock| !lock.is_shipped && lock.rare.is_none();
        let is_new =
            record.is_changed && record.is_simple() && record.locks().iter().all(is_unread);
        let lock = record.get_mut(key);
        let Some(lock) = lock.filter(|lock| is_unread(lock)) else {
            return false;
        };
        if !matches!(lock.steps[..], [step] if self.cut.add_grant(&head, key, lock.likely(), step))
        {
            return false;
        }
        lock.is_shipped = true;
        lock.set_shipped_alone(self.engine, true);
        if is_new {
            record.is_changed = false;
            record.prolonged = Tick::ZERO;
        }
        true
    }
}
