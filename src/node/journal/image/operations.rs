//! The effects of operations on an image, and the conditions under which a cut may use them.

use std::collections::hash_map::Entry;
use std::sync::Arc;

use smallvec::SmallVec;

use super::{Image, Record, Records, Rows};
use crate::node::ends::{End, fingerprint};
use crate::node::journal::operation::{Grant, Head, Operation};
use crate::node::journal::row::{PlainLease, PlainRow};
use crate::node::journal::{Holder, Home, Listing};
use crate::queue::LockName;
use crate::types::{HolderId, Key, Mode};

/// Gives the record of a holder that head. It is made if there is none.
#[inline]
pub(super) fn update<'r>(records: &'r mut Records, head: &Head) -> &'r mut Record {
    let holder = Holder::of_transaction(head.id);
    let record = records.entry(holder).or_insert_with(Record::empty);
    record.ttl = head.ttl.to_duration();
    record.kept_until = head.kept_until;
    record.header.update(head.header());
    record
}

/// Takes a lease out of its row if it is plain, and returns whether it was. A key that this leaves
/// without a row is added to `freed`.
#[inline]
fn free(rows: &mut Rows, (key, token): LockName, freed: &mut Vec<Key>) -> bool {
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

impl Record {
    pub(super) fn unlist(&mut self, lock: LockName, is_remembered: bool) {
        self.locks.remove(lock);
        if is_remembered {
            self.add_released([(fingerprint(lock), vec![])]);
        }
    }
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
        let record = self.records.get(&Holder::of_transaction(id));
        let mut recent = self.recent_on(key);
        fits_row
            && record.is_none_or(|record| record.locks.of_key(key).next().is_none())
            && recent
                .all(|(own, grant)| own != id && (is_exclusive || mode.is_compatible(grant.mode)))
    }

    /// Whether a release can stand for the end of that lease.
    pub(in crate::node::journal) fn takes_release(&self, id: HolderId, lock: LockName) -> bool {
        let (key, token) = lock;
        let Some(record) = self.records.get(&Holder::of_transaction(id)) else {
            let mut recent = self.recent_on(key);
            return recent.any(|(own, grant)| own == id && grant.token == token);
        };
        let listing = record.locks.get(lock);
        listing.is_some_and(|listing| !listing.steps.is_empty() && listing.earlier.is_empty())
            && self.rows.get(&key).is_some_and(|row| row.has_plain(token))
    }

    #[inline]
    pub(super) fn operate(&mut self, operation: &Operation, heads: &[Head], freed: &mut Vec<Key>) {
        match *operation {
            Operation::Grant { head, ref grant } => {
                if !self.grant_recent(&heads[head], grant) {
                    self.file_recent();
                    self.file(&heads[head], grant.clone());
                }
            }
            Operation::Renew { head, until } => {
                let head = &heads[head];
                if !self.renew_recent(head, until) {
                    self.purge_by(head.kept_until);
                    update(&mut self.records, head).prolong(
                        &mut self.rows,
                        &mut self.ranges,
                        until,
                    );
                }
            }
            Operation::Release {
                id,
                lock,
                is_remembered,
            } => {
                if !self.release_recent(lock, is_remembered)
                    && let Some(record) = self.records.get_mut(&Holder::of_transaction(id))
                {
                    free(&mut self.rows, lock, freed);
                    record.unlist(lock, is_remembered);
                }
            }
            Operation::End { until, ref end } => {
                self.end_recent(end);
                if !self.records.is_empty() {
                    self.end(end, freed);
                }
                self.ends.push(until, Arc::clone(end));
            }
        }
    }

    /// Adds a grant to the row of its key and to the record of its holder.
    #[inline(never)]
    pub(super) fn file(&mut self, head: &Head, grant: Grant) {
        let listing = Listing {
            kept_steps: 0,
            steps: SmallVec::from_buf([(grant.step, grant.mode)]),
            earlier: vec![],
            home: grant.name.clone().map(Home::Name),
        };
        self.purge_by(head.kept_until);
        let record = update(&mut self.records, head);
        record.locks.insert(grant.lock(), listing);
        let new = PlainRow {
            token: grant.token,
            lease: PlainLease {
                owner: head.id.owner(),
                deadline: grant.deadline,
                mode: grant.mode,
            },
            name: grant.name,
        };
        self.rows
            .entry(grant.key)
            .or_default()
            .insert(grant.key, new);
    }

    /// The record stays if it has a live lock: shards that have merged may differ in that.
    #[inline(never)]
    fn end(&mut self, end: &End, freed: &mut Vec<Key>) {
        let holder = Holder::of_transaction(end.id);
        let Entry::Occupied(mut record) = self.records.entry(holder) else {
            return;
        };
        record.get_mut().locks.retain(|lock @ (key, token), _| {
            let is_freed = end.stands_for_release(lock) && free(&mut self.rows, lock, freed);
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
