//! The records of one shard, by the ids of their transactions.

use std::ops::Index;

use super::record::HolderRecord;
use crate::sync::shrink::shrink;
use crate::types::HolderId;

/// One for each byte of the tags.
const FEW: usize = 8;
const LOW_BITS: u64 = 0x0101_0101_0101_0101;
const HIGH_BITS: u64 = LOW_BITS << 7;

/// Seven bits of a hash, and the high bit. Ids with equal tags only take a little longer.
#[cfg_attr(not(debug_assertions), inline(always))]
fn tag_of(id: &HolderId) -> u64 {
    (id.owner().0.rotate_left(32) ^ id.number()).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 57 | 0x80
}

/// Each record is in one of the two collections. A node with many shards has few records in most.
#[derive(Debug, Default)]
pub(super) struct RecordMap {
    /// A record that goes leaves a hole, so that no other one has to move.
    few: Vec<Option<(HolderId, HolderRecord)>>,
    /// A byte for each of these: the tag of its id, or 0 for a hole.
    tags: u64,
    /// Boxed, since a third of a map is empty.
    others: foldhash::HashMap<HolderId, Box<HolderRecord>>,
}

impl RecordMap {
    pub(super) fn iter(&self) -> impl Iterator<Item = (HolderId, &HolderRecord)> {
        let few = self.few.iter().flatten().map(|(id, record)| (*id, record));
        few.chain(self.others.iter().map(|(id, record)| (*id, &**record)))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (HolderId, &mut HolderRecord)> {
        let few = self
            .few
            .iter_mut()
            .flatten()
            .map(|(id, record)| (*id, record));
        few.chain(
            self.others
                .iter_mut()
                .map(|(id, record)| (*id, &mut **record)),
        )
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn get(&self, id: &HolderId) -> Option<&HolderRecord> {
        match self.position(id) {
            Some(at) => Some(&self.few[at].as_ref()?.1),
            None => Some(self.others.get(id)?),
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn get_mut(&mut self, id: &HolderId) -> Option<&mut HolderRecord> {
        match self.position(id) {
            Some(at) => Some(&mut self.few[at].as_mut()?.1),
            None if self.others.is_empty() => None,
            None => Some(self.others.get_mut(id)?),
        }
    }

    #[inline]
    pub(super) fn contains_key(&self, id: &HolderId) -> bool {
        self.get(id).is_some()
    }

    /// Adds the record of a transaction that has none. `new` lets it be built in its place.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn insert_with(
        &mut self,
        id: HolderId,
        new: impl FnOnce() -> HolderRecord,
    ) -> &mut HolderRecord {
        debug_assert!(!self.contains_key(&id), "one record for each holder");
        let at = (!self.tags & HIGH_BITS).trailing_zeros() as usize / 8;
        if at == self.few.len() && !self.add_holes() {
            return self.others.entry(id).or_insert(Box::new(new()));
        }
        debug_assert!(self.few[at].is_none(), "a place without a tag is a hole");
        self.tags |= tag_of(&id) << (8 * at);
        match &mut self.few[at] {
            Some((_, record)) => record,
            hole => &mut hole.insert((id, new())).1,
        }
    }

    #[cold]
    fn add_holes(&mut self) -> bool {
        debug_assert!(
            self.few.iter().all(Option::is_some),
            "holes are filled first"
        );
        let more = self.few.len().max(1).min(FEW - self.few.len());
        self.few.reserve_exact(more);
        self.few.extend((0..more).map(|_| None));
        more > 0
    }

    pub(super) fn get_or_insert_with(
        &mut self,
        id: HolderId,
        new: impl FnOnce() -> HolderRecord,
    ) -> &mut HolderRecord {
        match self.position(&id) {
            Some(at) => &mut self.few[at].get_or_insert_with(|| (id, new())).1,
            None if self.others.contains_key(&id) => {
                self.others.entry(id).or_insert_with(|| Box::new(new()))
            }
            None => self.insert_with(id, new),
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn position(&self, id: &HolderId) -> Option<usize> {
        // Sets the high bit of each byte that has the tag, and of a few others.
        let differences = self.tags ^ (tag_of(id) * LOW_BITS);
        let mut candidates = differences.wrapping_sub(LOW_BITS) & !differences & HIGH_BITS;
        while candidates != 0 {
            let at = candidates.trailing_zeros() as usize / 8;
            if matches!(&self.few[at], Some((own, _)) if own == id) {
                return Some(at);
            }
            candidates &= candidates - 1;
        }
        None
    }

    /// The place of a record, which the caller empties.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn untag(&mut self, at: usize) -> &mut Option<(HolderId, HolderRecord)> {
        debug_assert!(self.few[at].is_some(), "a place with a tag has a record");
        self.tags &= !(0xff << (8 * at));
        &mut self.few[at]
    }

    pub(super) fn remove(&mut self, id: &HolderId) -> Option<HolderRecord> {
        match self.position(id) {
            Some(at) => Some(self.untag(at).take()?.1),
            None => Some(*self.others.remove(id)?),
        }
    }

    /// Runs `f` on a record, and drops it in its place.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn remove_after(&mut self, id: &HolderId, f: impl FnOnce(&HolderRecord)) {
        let at = self.position(id);
        let own = at.and_then(|at| Some(&self.few[at].as_ref()?.1));
        if let Some(record) = own.or_else(|| Some(self.others.get(id)?)) {
            f(record);
        }
        match at {
            Some(at) => *self.untag(at) = None,
            None => _ = self.others.remove(id),
        }
    }

    /// Gives back the memory of records that have gone.
    pub(super) fn shrink(&mut self) {
        shrink(&mut self.others);
        if self.tags == 0 && self.others.is_empty() {
            debug_assert!(
                self.few.iter().all(Option::is_none),
                "each record has a tag"
            );
            *self = Self::default();
        }
    }
}

impl Index<&HolderId> for RecordMap {
    type Output = HolderRecord;

    #[inline(never)]
    fn index(&self, id: &HolderId) -> &HolderRecord {
        self.get(id).unwrap_or_else(|| &self.others[id])
    }
}
