//! The part of a cut that the records of a shard see (`node/holder_records/cut.rs`).

mod operations;

use std::ops::Range;
use std::sync::Arc;

use super::delta::operation::{DeltaOperation, Operations};
use super::delta::{HolderChange, HolderHeader, RecordName, Section};
use super::image::{Image, ImageRecord, of_key};
use super::reading::{Reading, SIZE};
use super::row::KeyRow;
use super::{JournalHandler, NamePins};
use crate::checkpoint::Bounds;
use crate::node::ended_transactions::TransactionEnd;
use crate::node::label::ClientRun;
use crate::node::stored_record::LockDetails;
use crate::queue::LockName;
use crate::routing::Span;
use crate::table::Handle;
use crate::types::{HolderId, Key, Mode, OwnerId, Timestamp, Token};

/// About the bytes of a change or an end, without its locks.
const CHANGE_SIZE: usize = 150;

/// The delta that a cut is making.
#[derive(Default)]
pub(super) struct DeltaDraft {
    pub(super) sections: Vec<Section>,
    pub(super) operations: Operations,
    /// The index of each holder's last head.
    pub(super) last_heads: foldhash::HashMap<HolderId, usize>,
    /// About its bytes.
    pub(super) size: usize,
    /// The shards whose records have more for the next one.
    pub(super) left: Vec<Span>,
}

/// The cut of one shard, after it has read the keys and spaces that were noted in the inbox.
pub(crate) struct ShardCut<'c> {
    pub(super) journals: JournalHandler<'c>,
    pub(crate) span: &'c Span,
    pub(super) image: &'c mut Image,
    pub(super) pins: &'c mut NamePins,
    pub(super) reading: &'c mut Reading,
    pub(super) output: &'c mut DeltaDraft,
    /// The operations before this one are those of other shards.
    pub(super) first_operation: usize,
    /// Set by the records if they may have notes of other shards.
    pub(crate) is_new: bool,
    /// Set by the records if they have changes for a further delta.
    pub(crate) is_unfinished: bool,
}

/// A lease as its record has last seen it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Likely<'l> {
    pub(crate) token: Token,
    pub(crate) handle: Handle,
    pub(crate) name: Option<&'l Arc<[u8]>>,
    /// The name that only operators need.
    pub(crate) told: Option<&'l Arc<[u8]>>,
}

/// An end that no delta has yet.
#[derive(Clone, Debug)]
pub(crate) struct NotedEnd {
    /// It is remembered until then.
    pub(crate) until: Timestamp,
    pub(crate) end: Arc<TransactionEnd>,
    /// It is the only note of some releases. So the image needs it even after that time.
    pub(crate) has_releases: bool,
}

impl ShardCut<'_> {
    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.output.size >= SIZE
    }

    /// Whether not even ends fit any more. They are small beside the keys that they follow.
    fn is_overfull(&self) -> bool {
        self.output.size >= SIZE + SIZE / 8
    }

    #[inline]
    pub(crate) fn has_read_nothing(&self) -> bool {
        self.reading.has_only_operations()
    }

    /// Called before the image's record of that holder is read.
    pub(crate) fn file(&mut self, id: HolderId) {
        self.image.file_holder(RecordName::of_caller(id));
    }

    /// The same for the guards that the cut has met.
    pub(crate) fn file_guards(&mut self) {
        for &holder in self.reading.holders.keys() {
            self.image.file_holder(holder);
        }
    }

    /// The keys that were read before, of leases and of ranges.
    pub(crate) fn keys(&self) -> Vec<Key> {
        let rows = self.reading.rows.iter().map(|(key, _)| *key);
        let ranges = self.reading.ranges.keys().map(|(key, _)| *key);
        rows.chain(ranges).collect()
    }

    /// The owners and tokens of the locks that were read last on that key.
    pub(crate) fn locks_on(&self, key: Key) -> Vec<(OwnerId, Token)> {
        let last = self.reading.rows.last().filter(|(own, _)| *own == key);
        let row = last.map(|(_, row)| row).or_else(|| self.reading.row(key));
        let mut locks = vec![];
        if let Some(row) = row {
            for lease in row.to_full(key).leases {
                locks.push((lease.owner, lease.token));
            }
        }
        for (_, range) in of_key(&self.reading.ranges, key) {
            if let Some(range) = range {
                locks.push((range.owner, range.token));
            }
        }
        locks
    }

    /// The owner and the deadline of the lease, if it is all that the row of its key has.
    #[inline]
    fn alone(&self, key: Key, likely: Likely<'_>) -> Option<(OwnerId, Timestamp)> {
        let engine = self.journals.engine;
        if likely.handle.queued_code().is_some() {
            return None;
        }
        let lease = (engine.table).unchanged_lease(likely.handle, key, likely.token)?;
        let is_named = likely.name.is_some() || self.journals.needs_no_name(key);
        let deadline = engine.time.start_of(lease.deadline);
        (is_named && lease.mode.get() == Mode::Exclusive).then_some((lease.owner, deadline))
    }

    /// Reads the leases of a key as they are now, in place of an earlier reading. True if it has
    /// only the likely one: then the caller keeps its name.
    #[inline]
    pub(crate) fn read(&mut self, key: Key, likely: Option<Likely<'_>>) -> bool {
        let engine = self.journals.engine;
        // After a split, both halves have all notes.
        let name = likely.and_then(|likely| likely.name).map(|name| &**name);
        if self.is_new && self.is_foreign(key, name) {
            return false;
        }
        let row = if let Some(likely) = likely
            && let Some((owner, deadline)) = self.alone(key, likely)
        {
            KeyRow::exclusive(owner, likely.token, deadline, likely.name.cloned())
        } else if engine.with_fast(|thread| Some(engine.table.may_have(thread, key))) == Some(false)
        {
            KeyRow::Free
        } else {
            // A record may have a lost lock whose position is forgotten.
            if !self.is_foreign(key, name) {
                self.output.size +=
                    self.journals
                        .read_key_into(self.reading, self.image, self.pins, key, vec![]);
            }
            return false;
        };
        let is_alone = !row.is_free();
        if !is_alone {
            self.journals.pin_row(self.pins, key, &row);
        }
        self.output.size += row.size();
        if self.image.has_holders_of(key) {
            self.reading.unwatched.push(key);
        }
        self.reading.rows.push((key, row));
        is_alone
    }

    /// Whether the key is known to be in another shard.
    fn is_foreign(&self, key: Key, name: Option<&[u8]>) -> bool {
        let routes = self.journals.node.routes;
        routes.at(key, name, |at| self.span.has(at)) == Some(false)
    }

    /// Whether the image has the lock of a space once this cut is in it.
    pub(crate) fn has_range(&self, lock: LockName) -> bool {
        match self.reading.ranges.get(&lock) {
            Some(range) => range.is_some(),
            None => self.image.ranges.contains_key(&lock),
        }
    }

    /// Whether the image lists a lock of a space with that key for the transaction.
    pub(crate) fn lists_range(&self, id: HolderId, key: Key) -> bool {
        let mut listed = self.listed(id, key);
        listed.any(|(lock, _)| self.image.ranges.contains_key(&lock))
    }

    fn record(&self, id: HolderId) -> Option<&ImageRecord> {
        self.image.record(RecordName::of_caller(id))
    }

    /// The locks on that key that the image lists for the transaction, each with its tokens from
    /// before upgrades.
    pub(crate) fn listed(
        &self,
        id: HolderId,
        key: Key,
    ) -> impl Iterator<Item = (LockName, &[Token])> {
        let record = self.record(id).into_iter();
        let locks = record.flat_map(move |record| record.locks.of_key(key));
        locks.map(|(&lock, listing)| (lock, &listing.earlier[..]))
    }

    /// The number of a lock's first steps that the change can leave out.
    pub(crate) fn known_steps(&self, id: HolderId, lock: LockName, steps: &[(u64, Mode)]) -> usize {
        let Some(listing) = self.record(id).and_then(|record| record.locks.get(lock)) else {
            return 0;
        };
        let pairs = listing.steps.iter().zip(steps);
        pairs.take_while(|(known, own)| known == own).count()
    }

    /// The same for its tokens from before upgrades.
    pub(crate) fn known_tokens(&self, id: HolderId, key: Key, earlier: &[Token]) -> usize {
        match self.listed(id, key).next() {
            Some((_, known)) if earlier.starts_with(known) => known.len(),
            _ => 0,
        }
    }

    /// Takes out the rollbacks that the change can leave out.
    pub(crate) fn new_rollbacks(&self, id: HolderId, mut all: Vec<Range<u64>>) -> Vec<Range<u64>> {
        if let Some(record) = self.record(id)
            && let HolderHeader::Caller { undone, .. } = &record.header
        {
            all.retain(|steps| {
                let found = undone.binary_search_by_key(&steps.start, |known| known.start);
                !found.is_ok_and(|at| undone[at] == *steps)
            });
        }
        all
    }

    /// A change that leaves the image's record as it is. `None` if there is none.
    pub(crate) fn no_change(&self, id: HolderId) -> Option<HolderChange> {
        let record = self.record(id)?;
        let header = record.header.clone();
        Some(HolderChange::new(
            RecordName::of_caller(id),
            record.ttl,
            record.kept_until,
            header,
        ))
    }

    /// The keys that were read and on which the image lists a guard's lock that is over, each with
    /// its transaction.
    pub(crate) fn ends_of_guards(&self) -> impl Iterator<Item = (HolderId, Key)> {
        let holders = self
            .reading
            .holders
            .iter()
            .filter(|(holder, _)| !holder.is_session);
        let keys =
            holders.flat_map(|(holder, touched)| touched.keys.iter().map(|&key| (holder.id, key)));
        keys.filter(|&(id, key)| {
            self.listed(id, key)
                .any(|(lock, _)| !self.reading.is_live(lock, self.image))
        })
    }

    /// Leaves these transactions to the records. The cut treats all others as those of guards.
    pub(crate) fn claim(&mut self, is_recorded: impl Fn(RecordName) -> bool) {
        if self.reading.unwatched.is_empty() && self.reading.holders.is_empty() {
            return;
        }
        // The records know nothing more of a holder whose end they have added.
        let operations = self.output.operations.list[self.first_operation..].iter();
        let ended: foldhash::HashSet<_> = operations
            .filter_map(|operation| match operation {
                DeltaOperation::End { end, .. } => Some(RecordName::of_caller(end.id)),
                DeltaOperation::Commit { id, .. } => Some(RecordName::of_caller(*id)),
                _ => None,
            })
            .collect();
        let is_recorded = |holder| is_recorded(holder) || ended.contains(&holder);
        for key in std::mem::take(&mut self.reading.unwatched) {
            for holder in self.image.holders_of(key) {
                if holder.is_session || !is_recorded(holder) {
                    let touched = self.reading.holders.entry(holder).or_default();
                    touched.keys.push(key);
                }
            }
        }
        self.reading.holders.retain(|&holder, touched| {
            touched.is_recorded = is_recorded(holder);
            holder.is_session || !touched.is_recorded
        });
    }

    pub(crate) fn add_change(&mut self, change: HolderChange) {
        self.output.size += CHANGE_SIZE + 60 * (change.listed.len() + change.unlisted.len());
        for (_, listing) in &change.listed {
            self.output.size += listing.details.as_deref().map_or(0, size_of_details);
        }
        for (_, rest) in &change.released {
            self.output.size += size_of_rest(rest);
        }
        self.reading.changes.push(change);
    }
}

/// About the bytes of a client in a delta.
fn size_of_client(client: &ClientRun) -> usize {
    11 + client.given_label.as_deref().map_or(0, str::len)
}

fn size_of_details(details: &LockDetails) -> usize {
    let name = details.name.as_deref().map_or(0, <[u8]>::len);
    12 + name + details.client.as_deref().map_or(0, size_of_client)
}

/// About the bytes that the rest of a released range takes in a delta.
#[inline(never)]
fn size_of_rest(rest: &[Bounds]) -> usize {
    let size = |piece: &Bounds| 24 + piece.start.len() + piece.end.as_ref().map_or(0, Vec::len);
    rest.iter().map(size).sum()
}
