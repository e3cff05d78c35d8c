//! The changes of a shard's records, for a cut of its journal.
//!
//! A call notes each key whose lock it changes, in the book. The cut reads such a key under the
//! lock of the book, and writes the lock from its record. So a delta has a recorded lease together
//! with its record, and its release together with its end. The record has the name and the cell of
//! the lease, so this needs no routing, and mostly no lock of a queue.
//!
//! Most notes become operations (`cut/operations.rs`). For the others, the cut reads all leases of
//! the key.
//!
//! A delta that is full takes no further key. The ends follow when no key is left.
//!
//! A range is read with its space, before the book. Its note waits until the delta has the range as
//! the record has it.

mod operations;

use std::collections::HashMap;
use std::sync::PoisonError;

use smallvec::SmallVec;

use super::HolderRecords;
use super::book::ShardBook;
use super::record::{HolderRecord, RecordLock};
use crate::engine::Engine;
use crate::node::ended_transactions::fingerprint;
use crate::node::journal::{
    HolderChange, HolderHeader, Home, Likely, LockSteps, RecordName, ShardCut,
};
use crate::node::released_locks::Released;
use crate::queue::{LockName, TransactionPhase};
use crate::sync::shrink::shrink;
use crate::types::{HolderId, Key, Tick};

/// A transaction whose record has changed, with a key if that is the change.
type ChangedRecord = Vec<(HolderId, Option<Key>)>;

impl ShardBook {
    pub(super) fn cut(&mut self, engine: &Engine, cut: &mut ShardCut<'_>) {
        cut.is_new = self.notes.as_ref().is_some_and(|notes| notes.has_foreign);
        let mut changed = ChangedRecord::new();
        self.ship_leases(engine, cut, &mut changed);
        let has_keys = self
            .notes
            .as_ref()
            .is_some_and(|notes| !notes.keys.is_empty());
        let needs_rows = has_keys || !cut.has_read_nothing();
        if needs_rows {
            cut.is_unfinished = !self.read_notes(engine, cut, &mut changed);
        }
        if !cut.is_unfinished {
            self.ship_renewals(engine, cut, &mut changed);
        }
        if needs_rows || !changed.is_empty() {
            self.write_changes(engine, cut, changed);
        }
        let Some(notes) = &mut self.notes else {
            return;
        };
        if !cut.is_unfinished {
            notes.has_foreign = false;
            if !notes.ends.is_empty() {
                cut.add_ends(&mut notes.ends);
            }
        }
        if !notes.ends.is_empty() {
            cut.is_unfinished = true;
            cut.remember_releases(&notes.ends);
        }
        notes.is_queued = cut.is_unfinished;
        notes.is_deferred = false;
    }

    /// Makes the image's records of these transactions agree with the book.
    #[inline(never)]
    fn write_changes(
        &mut self,
        engine: &Engine,
        cut: &mut ShardCut<'_>,
        mut changed: ChangedRecord,
    ) {
        cut.file_guards();
        let mut ends = vec![];
        if let Some(notes) = self.notes.as_ref().filter(|_| !cut.is_unfinished) {
            ends.extend(notes.ends.iter().map(|own| own.end.id));
            ends.sort_unstable();
        }
        // A guard may have given up a lock just before its `detach`.
        for (id, key) in cut.ends_of_guards() {
            if self
                .records
                .get(&id)
                .is_some_and(|record| record.get(key).is_none())
            {
                changed.push((id, Some(key)));
            }
        }
        changed.sort_unstable();
        changed.dedup();
        for own in changed.chunk_by(|one, next| one.0 == next.0) {
            let id = own[0].0;
            let has_end = ends.binary_search(&id).is_ok();
            // An end takes the locks that are over out of the image's record.
            if !has_end || self.records.contains_key(&id) {
                let keys = own.iter().filter_map(|(_, key)| *key);
                cut.file(id);
                self.write_change(engine, cut, id, keys, has_end);
            }
        }
        cut.claim(|RecordName { id, is_session }| {
            if is_session {
                self.sessions.contains_key(&id)
            } else {
                self.records.contains_key(&id)
                    || changed.binary_search_by_key(&id, |own| own.0).is_ok()
                    || ends.binary_search(&id).is_ok()
            }
        });
    }

    /// Takes the notes of one key.
    fn take_notes(&mut self, key: Key) -> SmallVec<HolderId, 1> {
        let Some(notes) = &mut self.notes else {
            return SmallVec::new();
        };
        notes.file_recent();
        notes.keys.remove(&key).unwrap_or_default()
    }

    /// Reads the noted keys until the delta is full, and at least one. True if none is left.
    #[inline(never)]
    fn read_notes(
        &mut self,
        engine: &Engine,
        cut: &mut ShardCut<'_>,
        changed: &mut ChangedRecord,
    ) -> bool {
        // The cut has read these without the book. A call may have changed them since.
        for key in cut.keys() {
            self.enter_hand_overs(cut, key);
            let ids = self.take_notes(key);
            if !ids.is_empty() {
                self.read_key(engine, cut, key, &ids, changed);
            }
        }
        let Some(notes) = &mut self.notes else {
            return true;
        };
        notes.file_recent();
        // The notes that this adds are read in the next round.
        let empty = HashMap::with_hasher(notes.keys.hasher().clone());
        let mut keys = std::mem::replace(&mut notes.keys, empty);
        changed.reserve(keys.len());
        for (key, ids) in keys.extract_if(|_, _| true) {
            if self.read_key(engine, cut, key, &ids, changed) && cut.is_full() {
                break;
            }
        }
        let is_done = keys.is_empty();
        shrink(&mut keys);
        if let Some(notes) = &mut self.notes {
            for (key, ids) in std::mem::replace(&mut notes.keys, keys) {
                notes.keys.entry(key).or_default().extend(ids);
            }
        }
        is_done
    }

    /// Lets the records take the grants that the cut has read on that key.
    #[inline]
    fn enter_hand_overs(&mut self, cut: &ShardCut<'_>, key: Key) {
        let of_key = (key, HolderId::new(0, 0))..=(key, HolderId::new(u64::MAX, u64::MAX));
        if self.waiting.is_empty() || self.waiting.range(of_key).next().is_none() {
            return;
        }
        for (owner, token) in cut.locks_on(key) {
            let own = (key, HolderId::new(owner, 0))..=(key, HolderId::new(owner, u64::MAX));
            // Several of them may have entered one lease.
            let found = self.waiting.range(own).filter(|&&(_, id)| {
                let waiting = self.record(id).and_then(HolderRecord::waiting);
                let granted = waiting.and_then(|waiting| waiting.waiter.untaken());
                granted.is_some_and(|granted| granted.token == token)
            });
            for id in found.map(|&(_, id)| id).collect::<SmallVec<_, 1>>() {
                self.catch_up(id);
            }
        }
    }

    /// Reads a key on which these transactions have changed their locks. False if it has read no
    /// row.
    #[inline]
    fn read_key(
        &mut self,
        engine: &Engine,
        cut: &mut ShardCut<'_>,
        key: Key,
        ids: &[HolderId],
        changed: &mut ChangedRecord,
    ) -> bool {
        if key.space_of_lock().is_some() {
            for &id in ids {
                cut.file(id);
            }
        }
        let is_in_space = key.space_of_lock().is_some()
            && (engine.spaces().of(key).is_some()
                || ids.iter().any(|&id| cut.lists_range(id, key)));
        if is_in_space {
            let mut later = vec![];
            for &id in ids {
                let lock = self.record(id).and_then(|record| record.get(key));
                if has_range_as(engine, cut, id, key, lock) {
                    changed.push((id, Some(key)));
                } else {
                    later.push(id);
                }
            }
            if let Some(notes) = &mut self.notes
                && !later.is_empty()
            {
                notes
                    .keys
                    .entry(key)
                    .or_default()
                    .extend_from_slice_copy(&later);
            }
            return false;
        }
        let record = ids.last().and_then(|id| self.records.get_mut(id));
        match record.and_then(|record| record.get_mut(key)) {
            Some(lock) => {
                let is_alone = cut.read(key, Some(lock.likely()));
                lock.set_shipped_alone(engine, is_alone);
            }
            None => _ = cut.read(key, None),
        }
        changed.extend(ids.iter().map(|&id| (id, Some(key))));
        if !self.waiting.is_empty() {
            self.enter_hand_overs(cut, key);
            changed.extend(self.take_notes(key).into_iter().map(|id| (id, Some(key))));
        }
        true
    }

    /// Makes the image's record agree with this one, for these keys.
    #[inline]
    fn write_change(
        &mut self,
        engine: &Engine,
        cut: &mut ShardCut<'_>,
        id: HolderId,
        keys: impl Iterator<Item = Key>,
        has_end: bool,
    ) {
        let Some(record) = self.records.get_mut(&id) else {
            return self.write_ended(cut, id, keys, has_end);
        };
        let time = &engine.time;
        let mut change = record.core.read(|state| {
            let header = HolderHeader::Caller {
                role: record.role.clone(),
                age: state.age,
                // Its end follows, if a wound has taken it.
                phase: match state.phase {
                    TransactionPhase::Prepared => TransactionPhase::Prepared,
                    _ => TransactionPhase::Active,
                },
                renewed_until: time.start_of(state.renew_until),
                undone: cut.new_rollbacks(id, state.undone.to_vec()),
            };
            let kept_until = time.start_of(state.kept_until);
            HolderChange::new(
                RecordName::of_caller(id),
                record.core.ttl(),
                kept_until,
                header,
            )
        });
        if !cut.is_unfinished {
            record.is_changed = false;
            let prolonged = std::mem::take(&mut record.prolonged);
            change.prolonged = (prolonged > Tick::ZERO).then(|| time.start_of(prolonged));
        }
        for key in keys {
            let token = record.get(key).map(|lock| lock.token);
            for (old, earlier) in cut.listed(id, key).filter(|(old, _)| Some(old.1) != token) {
                change.unlisted.push(old);
                for &token in earlier.iter().chain([&old.1]) {
                    if let Some(rest) = record.rest_of((key, token)) {
                        change
                            .released
                            .push((fingerprint((key, token)), rest.to_vec()));
                    }
                }
            }
            if let Some(lock) = record.get_mut(key) {
                if !std::mem::replace(&mut lock.is_shipped, true) {
                    lock.date_by(engine, || Some(time.now()));
                }
                let kept_steps = cut.known_steps(id, lock.id(), &lock.steps);
                let kept_tokens = cut.known_tokens(id, key, lock.earlier());
                let listing = LockSteps {
                    kept_steps,
                    steps: lock.steps[kept_steps..].into(),
                    kept_tokens,
                    details: lock.details(engine, id, change.ttl),
                    earlier: lock.earlier()[kept_tokens..].to_vec(),
                    home: if is_lost(engine, lock) {
                        lock.span(engine).map(Home::span)
                    } else {
                        None
                    },
                };
                change.listed.push((lock.id(), listing));
            }
        }
        cut.add_change(change);
    }

    /// Takes the locks of a transaction without a record out of the image, if its end does not do
    /// that. They count as released if the end is still to come, and says so.
    #[cold]
    fn write_ended(
        &self,
        cut: &mut ShardCut<'_>,
        id: HolderId,
        keys: impl Iterator<Item = Key>,
        has_end: bool,
    ) {
        debug_assert!(
            self.record(id).is_none(),
            "the transaction has ended or is forgotten"
        );
        let Some(mut change) = cut.no_change(id) else {
            return;
        };
        let mut released = Released::default();
        if !has_end && let Some(notes) = &self.notes {
            for noted in notes.ends.iter().filter(|own| own.end.id == id) {
                noted.end.add_to(&mut released);
            }
        }
        for key in keys {
            for (old, earlier) in cut.listed(id, key) {
                change.unlisted.push(old);
                for &token in earlier.iter().chain([&old.1]) {
                    let lock = fingerprint((key, token));
                    if let Some(rest) = released.rest_of(lock) {
                        change.released.push((lock, rest.to_vec()));
                    }
                }
            }
        }
        if !change.unlisted.is_empty() {
            cut.add_change(change);
        }
    }
}

impl RecordLock {
    #[inline]
    fn likely(&self) -> Likely<'_> {
        Likely {
            token: self.token,
            handle: self.handle,
            name: self.routing_name(),
            told: self.told_name(),
        }
    }

    #[inline]
    fn set_shipped_alone(&mut self, engine: &Engine, is_alone: bool) {
        self.is_shipped_alone = is_alone;
        if let Some(name) = self.routing_name()
            && is_alone
            && self.pin.is_none()
        {
            self.pin = engine.hold_name(self.key, name);
        }
    }
}

#[inline]
fn is_lost(engine: &Engine, lock: &RecordLock) -> bool {
    let is_in_table = lock.handle.queued_code().is_none()
        && engine.is_unchanged(lock.handle, lock.key, lock.token, Tick::ZERO);
    !is_in_table
        && engine
            .transactions()
            .deadline(lock.key, lock.token)
            .is_none()
}

/// Whether the delta has the transaction's lock of a space as its record has it.
fn has_range_as(
    engine: &Engine,
    cut: &ShardCut<'_>,
    id: HolderId,
    key: Key,
    lock: Option<&RecordLock>,
) -> bool {
    let mut listed = cut.listed(id, key).map(|(own, _)| own);
    match lock.map(RecordLock::id) {
        Some(lock) => cut.has_range(lock) || listed.any(|own| own == lock),
        // One that a guard has resumed stays in its space, also during a hand-over.
        None => !listed.any(|own: LockName| cut.has_range(own) && !engine.spaces().is_present(own)),
    }
}

impl HolderRecords {
    /// Adds the changes of a shard's records to a cut.
    pub(in crate::node) fn cut(&self, engine: &Engine, cut: &mut ShardCut<'_>) {
        if let Some(shard) = self.directory().get(cut.span) {
            shard.lock().cut(engine, cut);
        }
    }

    /// Runs a step of a move, or a cut that reads spaces, while no call changes a recorded range.
    pub(in crate::node) fn hold_ranges(&self, step: &mut dyn FnMut()) {
        let _ranges = self.ranges.write().unwrap_or_else(PoisonError::into_inner);
        step();
    }
}
