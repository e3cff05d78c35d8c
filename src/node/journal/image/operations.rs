//! The effects of operations on an image, and the conditions under which a cut may use them.

use std::collections::BTreeMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use super::grants::{GrantLookup, ImageGrant};
use super::{Image, ImageRows, record_of};
use crate::node::ended_transactions::{TransactionEnd, fingerprint};
use crate::node::journal::delta::operation::{DeltaOperation, Frees, OperationHead, Operations};
use crate::node::journal::{LockSteps, RecordName};
use crate::queue::LockName;
use crate::types::{HolderId, Key, Mode, Timestamp};

/// Takes a lease out of its row if it is plain, and returns whether it was. A key that this leaves
/// without a row is added to `freed`.
#[inline]
fn free(rows: &mut ImageRows, (key, token): LockName, freed: &mut Vec<Key>) -> bool {
    let Entry::Occupied(mut row) = rows.entry(key) else {
        return false;
    };
    let was_plain = row.get_mut().remove_plain(token);
    if row.get().is_free() {
        row.remove();
        freed.push(key);
    }
    was_plain
}

impl Image {
    /// Whether a grant can stand for a new lease in that mode. The image may still have leases that
    /// are over or weaker by now, and must never have two that exclude each other.
    #[inline]
    pub(in crate::node::journal) fn takes_grant(&self, id: HolderId, key: Key, mode: Mode) -> bool {
        let is_exclusive = mode == Mode::Exclusive;
        let fits_row = if is_exclusive {
            // The lock of a guard would look lost.
            !self.has_holders_of(key)
        } else {
            self.rows.get(&key).is_none_or(|row| row.admits(mode))
        };
        let record = self.records.get(&RecordName::of_caller(id));
        let is_rival =
            |own: &ImageGrant| own.id == id || !is_exclusive && !mode.is_compatible(own.mode);
        fits_row
            && record.is_none_or(|record| record.locks.of_key(key).next().is_none())
            && self.grants.find(GrantLookup::Key(key), is_rival).is_none()
    }

    /// Whether a release can stand for the end of that lease.
    pub(in crate::node::journal) fn takes_release(&self, id: HolderId, lock: LockName) -> bool {
        self.can_free(id, lock) && self.names_of(id, lock).nth(1).is_none()
    }

    /// Whether an end that frees all locks of the holder frees that lease.
    pub(in crate::node::journal) fn can_free(&self, id: HolderId, lock: LockName) -> bool {
        let (key, token) = lock;
        let Some(record) = self.records.get(&RecordName::of_caller(id)) else {
            let is_own = |own: &ImageGrant| own.id == id && own.token == token;
            return self.grants.find(GrantLookup::Key(key), is_own).is_some();
        };
        record.locks.get(lock).is_some_and(LockSteps::has_steps)
            && self.rows.get(&key).is_some_and(|row| row.has_plain(token))
    }

    /// The ranges that such an end frees.
    pub(in crate::node::journal) fn ranges_of(
        &self,
        id: HolderId,
    ) -> impl Iterator<Item = LockName> {
        let record = self.records.get(&RecordName::of_caller(id));
        let listed = record.into_iter().flat_map(|record| record.locks.iter());
        listed
            .filter(|(lock, listing)| listing.has_steps() && self.ranges.contains_key(lock))
            .map(|(&lock, _)| lock)
    }

    /// A lock of the holder under each token that it has had.
    pub(in crate::node::journal) fn names_of(
        &self,
        id: HolderId,
        lock @ (key, _): LockName,
    ) -> impl Iterator<Item = LockName> {
        let record = self.records.get(&RecordName::of_caller(id));
        let listing = record.and_then(|record| record.locks.get(lock));
        let earlier = listing.into_iter().flat_map(|listing| &listing.earlier);
        earlier.map(move |&token| (key, token)).chain([lock])
    }

    /// The number of locks that it lists for a transaction.
    pub(in crate::node::journal) fn count_of(&self, id: HolderId) -> usize {
        match self.records.get(&RecordName::of_caller(id)) {
            Some(record) => record.locks.len(),
            None => self.grants.count(GrantLookup::Holder(id)),
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn operate(
        &mut self,
        operation: &DeltaOperation,
        all: &Operations,
        freed: &mut Vec<Key>,
    ) {
        match *operation {
            DeltaOperation::Grant { head, ref grant } => {
                let head = &all.heads[head];
                let holder = RecordName::of_caller(head.id);
                let is_known =
                    self.rows.contains_key(&grant.key) || self.records.contains_key(&holder);
                if is_known || !self.grants.add(head, grant, all) {
                    self.file_key(grant.key);
                    self.file_holder(holder);
                    let name = all.names.get(grant.name).map(Arc::from);
                    self.file(&ImageGrant::new(head, grant, all), name);
                }
            }
            DeltaOperation::Renew { head, until } => {
                let head = &all.heads[head];
                if matches!(self.grants.renew(head, until), None | Some(0)) {
                    self.renew(head, until);
                }
            }
            DeltaOperation::Release {
                id,
                lock,
                is_remembered,
            } => self.release(id, lock, is_remembered, freed),
            DeltaOperation::End {
                frees,
                until,
                ref end,
            } => {
                let mut end = Arc::clone(end);
                if frees == Frees::AllAsReleased {
                    end = self.with_listed_locks(&end);
                }
                let frees_all = frees != Frees::Named;
                let is_freed = |lock| frees_all || end.stands_for_release(lock);
                if !self.grants.end(end.id, is_freed, freed) {
                    self.end(&end, frees_all, freed);
                }
                self.ends.push(until, end);
            }
            DeltaOperation::Commit { id, lock, until } => {
                if !self.grants.end(id, |own| fingerprint(own) == lock, freed) {
                    self.end(&TransactionEnd::of_one(id, lock), false, freed);
                }
                self.commits.push(until, (id, lock));
            }
        }
    }

    #[inline(never)]
    fn renew(&mut self, head: &OperationHead, until: Timestamp) {
        self.file_holder(RecordName::of_caller(head.id));
        self.purge_by(head.kept_until);
        let record = record_of(&mut self.records, head.id);
        record.take_head(head);
        record.prolong(&mut self.rows, &mut self.ranges, until);
    }

    #[inline(never)]
    fn release(&mut self, id: HolderId, lock: LockName, is_remembered: bool, freed: &mut Vec<Key>) {
        self.file_holder(RecordName::of_caller(id));
        if let Some(record) = self.records.get_mut(&RecordName::of_caller(id)) {
            free(&mut self.rows, lock, freed);
            record.locks.remove(lock);
            if is_remembered {
                record.add_released([(fingerprint(lock), vec![])]);
            }
        }
    }

    /// The end with the leases that it is about to free among its released locks.
    #[cold]
    fn with_listed_locks(&mut self, end: &TransactionEnd) -> Arc<TransactionEnd> {
        self.file_holder(RecordName::of_caller(end.id));
        let mut released = end.released.to_vec();
        if let Some(record) = self.record(RecordName::of_caller(end.id)) {
            for (&lock, listing) in record.locks.iter() {
                let row = self.rows.get(&lock.0);
                let is_freed =
                    row.is_some_and(|row| row.has_plain(lock.1)) || self.ranges.contains_key(&lock);
                if listing.has_steps() && (is_freed || self.deadline(lock).is_none()) {
                    released.extend(self.names_of(end.id, lock).map(fingerprint));
                }
            }
        }
        Arc::new(TransactionEnd::new(
            end.id,
            end.ending.clone(),
            released.into(),
        ))
    }

    /// The record stays if it has a live lock: shards that have merged may differ in that.
    #[inline(never)]
    fn end(&mut self, end: &TransactionEnd, frees_all: bool, freed: &mut Vec<Key>) {
        let holder = RecordName::of_caller(end.id);
        self.file_holder(holder);
        if self.records.is_empty() {
            return;
        }
        let Entry::Occupied(mut record) = self.records.entry(holder) else {
            return;
        };
        record
            .get_mut()
            .locks
            .retain(|lock @ (key, token), listing| {
                let is_released = if frees_all {
                    listing.has_steps()
                } else {
                    end.stands_for_release(lock)
                };
                let is_freed = is_released
                    && (free(&mut self.rows, lock, freed)
                        || frees_all && self.ranges.remove(&lock).is_some());
                let has_lease = || {
                    self.rows
                        .get(&key)
                        .and_then(|row| row.deadline(token))
                        .is_some()
                };
                let is_live = !is_freed && (has_lease() || self.ranges.contains_key(&lock));
                if !is_live {
                    self.listed.remove(key, holder);
                }
                is_live
            });
        // A map that has become empty may keep some memory.
        if self.ranges.is_empty() {
            self.ranges = BTreeMap::new();
        }
        if record.get().locks.is_empty() {
            record.remove();
            return;
        }
        // One key may have had a live and a lost lock.
        for (lock, listing) in record.get().locks.iter() {
            self.listed.list(lock.0, holder, listing);
        }
    }
}
