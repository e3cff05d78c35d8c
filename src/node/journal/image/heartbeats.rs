//! The heartbeats of large sessions. One prolongs all leases that its record lists, but the image
//! only notes it. Each reader of a deadline adds the noted heartbeats to the row.
//!
//! So a noted heartbeat must count for just the leases that it would have prolonged. A lease that
//! leaves the record takes it along. Before a change brings a shorter lease under it, all rows do.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::Image;
use crate::node::journal::delta::{HolderChange, RecordName};
use crate::node::journal::row::KeyRow;
use crate::queue::LockName;
use crate::types::{Key, Timestamp};

/// The heartbeat of a session with no more leases in the shard goes to their rows at once.
const FEW_LEASES: usize = 16;

/// The deadlines that the rows of these holders may lack.
pub(super) type Heartbeats = BTreeMap<RecordName, Timestamp>;

impl Image {
    /// The row of a key, with all heartbeats.
    pub(in crate::node::journal) fn prolonged_row(&self, key: Key) -> Cow<'_, KeyRow> {
        self.with_heartbeats(key, self.row(key))
    }

    /// It is borrowed if they change nothing.
    #[inline]
    pub(super) fn with_heartbeats<'r>(&self, key: Key, row: &'r KeyRow) -> Cow<'r, KeyRow> {
        if self.heartbeats.is_empty() || row.is_free() {
            return Cow::Borrowed(row);
        }
        self.with_heartbeats_slow(key, row)
    }

    #[inline(never)]
    fn with_heartbeats_slow<'r>(&self, key: Key, row: &'r KeyRow) -> Cow<'r, KeyRow> {
        let mut prolonged = Cow::Borrowed(row);
        for holder in self.holders_of(key) {
            if let Some(&until) = self.heartbeats.get(&holder)
                && let Some(record) = self.records.get(&holder)
            {
                for (&(_, token), _) in record.locks.of_key(key) {
                    if row.is_prolonged_by(token, until) {
                        prolonged.to_mut().prolong(token, until);
                    }
                }
            }
        }
        prolonged
    }

    /// Adds all heartbeats to the rows.
    #[cold]
    pub(super) fn settle_heartbeats(&mut self) {
        for (holder, until) in std::mem::take(&mut self.heartbeats) {
            if let Some(record) = self.records.get(&holder) {
                record.prolong(&mut self.rows, &mut self.ranges, until);
            }
        }
    }

    /// Runs before a key gets that row.
    #[inline]
    pub(super) fn settle_before_row(&mut self, key: Key, row: &KeyRow) {
        if matches!(self.with_heartbeats(key, row), Cow::Owned(_)) {
            self.settle_heartbeats();
        }
    }

    /// Runs before a record takes that change.
    #[inline]
    pub(super) fn settle_before_change(&mut self, change: &HolderChange) {
        let Some(&until) = self.heartbeats.get(&change.holder) else {
            return;
        };
        let record = self.records.get(&change.holder);
        for &lock @ (key, token) in &change.unlisted {
            if record.is_some_and(|record| record.locks.contains(lock))
                && let Some(row) = self.rows.get_mut(&key)
            {
                row.prolong(token, until);
            }
        }
        let is_shorter = |(key, token): LockName| {
            (self.rows.get(&key)).is_some_and(|row| row.is_prolonged_by(token, until))
        };
        // Its own heartbeat may prolong them at least as much.
        let is_covered = change.prolonged.is_some_and(|own| own >= until);
        if !is_covered && change.listed.iter().any(|&(lock, _)| is_shorter(lock)) {
            self.settle_heartbeats();
        }
    }

    /// Makes all locks of a record last until then, or longer.
    pub(super) fn take_heartbeat(&mut self, holder: RecordName, until: Timestamp) {
        let Some(record) = self.records.get(&holder) else {
            return;
        };
        if holder.is_session && record.locks.len() > FEW_LEASES {
            let noted = self.heartbeats.entry(holder).or_default();
            *noted = until.max(*noted);
        } else {
            record.prolong(&mut self.rows, &mut self.ranges, until);
        }
    }
}
