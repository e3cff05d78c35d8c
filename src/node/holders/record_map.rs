//! The records of one shard, by the ids of their transactions.

use std::ops::Index;

use super::record::Record;
use crate::sync::shrink::shrink;
use crate::types::HolderId;

/// A search among so many records is quicker than a hash.
const FEW: usize = 8;

/// Each record is in one of the two collections. A node with many shards has few records in most.
#[derive(Debug, Default)]
pub(super) struct RecordMap {
    /// A record that goes leaves a hole, so that no other one has to move.
    few: Vec<Option<(HolderId, Record)>>,
    others: foldhash::HashMap<HolderId, Record>,
}

impl RecordMap {
    pub(super) fn len(&self) -> usize {
        self.few.iter().flatten().count() + self.others.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (HolderId, &Record)> {
        let few = self.few.iter().flatten().map(|(id, record)| (*id, record));
        few.chain(self.others.iter().map(|(id, record)| (*id, record)))
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut Record> {
        let few = self.few.iter_mut().flatten().map(|(_, record)| record);
        few.chain(self.others.values_mut())
    }

    #[inline(always)]
    pub(super) fn get(&self, id: &HolderId) -> Option<&Record> {
        match self.few.iter().flatten().find(|(own, _)| own == id) {
            Some((_, record)) => Some(record),
            None => self.others.get(id),
        }
    }

    #[inline(always)]
    pub(super) fn get_mut(&mut self, id: &HolderId) -> Option<&mut Record> {
        match self.few.iter_mut().flatten().find(|(own, _)| own == id) {
            Some((_, record)) => Some(record),
            None if self.others.is_empty() => None,
            None => self.others.get_mut(id),
        }
    }

    pub(super) fn contains_key(&self, id: &HolderId) -> bool {
        self.get(id).is_some()
    }

    /// Adds the record of a transaction that has none. `new` lets it be built in its place.
    #[inline(always)]
    pub(super) fn insert_with(
        &mut self,
        id: HolderId,
        new: impl FnOnce() -> Record,
    ) -> &mut Record {
        debug_assert!(!self.contains_key(&id), "one record for each holder");
        let hole = self.few.iter().position(Option::is_none);
        match hole.or_else(|| self.add_hole()) {
            Some(at) => &mut self.few[at].get_or_insert_with(|| (id, new())).1,
            None => self.others.entry(id).or_insert_with(new),
        }
    }

    #[inline(never)]
    fn add_hole(&mut self) -> Option<usize> {
        let at = Some(self.few.len()).filter(|&len| len < FEW)?;
        self.few.reserve_exact(1);
        self.few.push(None);
        Some(at)
    }

    pub(super) fn get_or_insert_with(
        &mut self,
        id: HolderId,
        new: impl FnOnce() -> Record,
    ) -> &mut Record {
        match self.position(&id) {
            Some(at) => &mut self.few[at].get_or_insert_with(|| (id, new())).1,
            None if self.others.contains_key(&id) => self.others.entry(id).or_insert_with(new),
            None => self.insert_with(id, new),
        }
    }

    #[inline(always)]
    fn position(&self, id: &HolderId) -> Option<usize> {
        (self.few.iter()).position(|entry| matches!(entry, Some((own, _)) if own == id))
    }

    pub(super) fn remove(&mut self, id: &HolderId) -> Option<Record> {
        match self.position(id) {
            Some(at) => Some(self.few[at].take()?.1),
            None => self.others.remove(id),
        }
    }

    /// Runs `f` on a record, and drops it in its place.
    #[inline(always)]
    pub(super) fn remove_after(&mut self, id: &HolderId, f: impl FnOnce(&Record)) {
        let at = self.position(id);
        let own = at.and_then(|at| Some(&self.few[at].as_ref()?.1));
        if let Some(record) = own.or_else(|| self.others.get(id)) {
            f(record);
        }
        match at {
            Some(at) => self.few[at] = None,
            None => _ = self.others.remove(id),
        }
    }

    /// Gives back the memory of records that have gone.
    pub(super) fn shrink(&mut self) {
        shrink(&mut self.others);
        if self.len() == 0 {
            *self = Self::default();
        }
    }
}

impl Index<&HolderId> for RecordMap {
    type Output = Record;

    fn index(&self, id: &HolderId) -> &Record {
        self.get(id).unwrap_or_else(|| &self.others[id])
    }
}
