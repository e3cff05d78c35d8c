//! The records of one name: the holders of a lock, or the elements of a collection.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::RangeInclusive;

use smallvec::SmallVec;

use super::record::{EXPIRY_TOKEN, NEVER, NameRecord, RecordKind};

/// Up to this many records are searched one by one. Most collections of lock libraries have one
/// element.
const FEW: usize = 8;

/// The memory of the first node of [`ManyRecords::by_token`].
const NODE_MEMORY: usize = 320;
/// The memory of an empty [`RecordIndex`], and of a record in it beside the copies of its member.
const INDEX_MEMORY: (usize, usize) = (1024, 128);

/// Has at least one record.
#[derive(Debug)]
pub(crate) enum NameEntry {
    One(NameRecord),
    Many(Box<ManyRecords>),
}

// `ManyRecords` does not make an entry larger than a record.
const _: () = assert!(size_of::<NameEntry>() == size_of::<NameRecord>());

/// Each operation takes logarithmic time: thousands of readers may share a name.
#[derive(Debug, Default)]
pub(crate) struct ManyRecords {
    by_token: BTreeMap<u64, NameRecord>,
    index: Option<Box<RecordIndex>>,
    size: usize,
}

/// Each field maps to the tokens of records.
#[derive(Debug, Default)]
struct RecordIndex {
    /// Without the items of a list, which may repeat.
    members: HashMap<Box<[u8]>, u64>,
    /// Only the records that have a deadline.
    deadlines: BTreeSet<(u64, u64)>,
    ranks: BTreeSet<(u64, Box<[u8]>, u64)>,
}

/// Equal scores are ordered by their members. The ranks of a list differ.
fn rank_key(record: &NameRecord) -> Option<(u64, Box<[u8]>, u64)> {
    let member = match record.kind() {
        RecordKind::Scored => record.member(),
        RecordKind::Item => &[],
        _ => return None,
    };
    Some((record.rank(), member.into(), record.token()))
}

fn has_member(record: &NameRecord) -> bool {
    !matches!(record.kind(), RecordKind::Item | RecordKind::Expiry)
}

impl RecordIndex {
    fn add(&mut self, record: &NameRecord) {
        if has_member(record) {
            self.members.insert(record.member().into(), record.token());
        }
        if record.deadline() != NEVER {
            self.deadlines.insert((record.deadline(), record.token()));
        }
        self.ranks.extend(rank_key(record));
    }

    fn remove(&mut self, record: &NameRecord) {
        if self.members.get(record.member()) == Some(&record.token()) {
            self.members.remove(record.member());
            if self.members.capacity() > 4 * self.members.len() + 32 {
                self.members.shrink_to(2 * self.members.len());
            }
        }
        self.deadlines.remove(&(record.deadline(), record.token()));
        if let Some(key) = rank_key(record) {
            self.ranks.remove(&key);
        }
    }
}

impl ManyRecords {
    fn put(&mut self, record: NameRecord) -> Option<NameRecord> {
        let old = self.remove(record.token());
        if self.index.is_none() && self.by_token.len() >= FEW {
            let index = self.index.insert(Box::default());
            self.by_token.values().for_each(|record| index.add(record));
        }
        if let Some(index) = &mut self.index {
            index.add(&record);
        }
        self.size += record.bytes().len();
        self.by_token.insert(record.token(), record);
        old
    }

    pub(super) fn remove(&mut self, token: u64) -> Option<NameRecord> {
        let old = self.by_token.remove(&token)?;
        if let Some(index) = &mut self.index {
            index.remove(&old);
        }
        self.size -= old.bytes().len();
        Some(old)
    }
}

impl NameEntry {
    /// Any record. All have the name.
    pub(super) fn any(&self) -> &NameRecord {
        match self {
            Self::One(record) => record,
            Self::Many(many) => many.by_token.last_key_value().expect("it has a record").1,
        }
    }

    pub(crate) fn name(&self) -> &[u8] {
        self.any().name()
    }

    pub(crate) fn kind(&self) -> RecordKind {
        self.any().kind()
    }

    /// The holder that has had the name longest.
    pub(crate) fn first(&self) -> &NameRecord {
        self.holders().next().unwrap_or_else(|| self.any())
    }

    /// All records, in the order of their tokens.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &NameRecord> {
        let (one, many) = match self {
            Self::One(record) => (Some(record), None),
            Self::Many(many) => (None, Some(many.by_token.values())),
        };
        one.into_iter().chain(many.into_iter().flatten())
    }

    /// All records but that of a collection's TTL.
    pub(crate) fn holders(&self) -> impl Iterator<Item = &NameRecord> {
        self.iter()
            .filter(|record| record.kind() != RecordKind::Expiry)
    }

    pub(super) fn records(&self) -> usize {
        match self {
            Self::One(_) => 1,
            Self::Many(many) => many.by_token.len(),
        }
    }

    /// The number of holders or elements.
    pub(crate) fn count(&self) -> usize {
        self.records() - usize::from(self.expiry().is_some())
    }

    /// The bytes of its records.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::One(record) => record.bytes().len(),
            Self::Many(many) => many.size,
        }
    }

    /// An estimate of the memory that it takes beside its records.
    pub(super) fn overhead(&self) -> usize {
        let Self::Many(many) = self else { return 0 };
        let copies = 1 + usize::from(self.kind() == RecordKind::Scored);
        let index = INDEX_MEMORY.0 + copies * (self.records() * INDEX_MEMORY.1 + many.size);
        NODE_MEMORY + many.index.as_ref().map_or(0, |_| index)
    }

    fn indexed(&self) -> Option<(&RecordIndex, &BTreeMap<u64, NameRecord>)> {
        match self {
            Self::One(_) => None,
            Self::Many(many) => Some((many.index.as_ref()?, &many.by_token)),
        }
    }

    fn expiry(&self) -> Option<&NameRecord> {
        let record = match self {
            Self::One(record) => record,
            Self::Many(many) => many.by_token.get(&EXPIRY_TOKEN)?,
        };
        (record.kind() == RecordKind::Expiry).then_some(record)
    }

    /// The holder with that value, or the element with that field or member.
    pub(crate) fn with_member(&self, member: &[u8]) -> Option<&NameRecord> {
        match self.indexed() {
            Some((index, records)) => records.get(index.members.get(member)?),
            None => self
                .iter()
                .find(|record| has_member(record) && record.member() == member),
        }
    }

    /// The record whose deadline comes first.
    pub(crate) fn earliest(&self) -> &NameRecord {
        let found = match (self, self.indexed()) {
            (Self::One(record), _) => return record,
            (_, Some((index, records))) => {
                index.deadlines.first().map(|(_, token)| &records[token])
            }
            (_, None) => self.iter().min_by_key(|record| record.deadline()),
        };
        found.unwrap_or_else(|| self.any())
    }

    /// When the name ends.
    pub(crate) fn deadline(&self) -> u64 {
        let last = match (self.expiry(), self.indexed()) {
            (Some(expiry), _) => Some(expiry.deadline()),
            (None, Some((index, records))) if index.deadlines.len() < records.len() => None,
            (None, Some((index, _))) => index.deadlines.last().map(|&(deadline, _)| deadline),
            (None, None) => self.iter().map(NameRecord::deadline).max(),
        };
        last.unwrap_or(NEVER)
    }

    /// The elements of a list or a sorted set that have these ranks, in order.
    pub(crate) fn ranked(
        &self,
        ranks: RangeInclusive<u64>,
    ) -> Box<dyn DoubleEndedIterator<Item = &NameRecord> + '_> {
        if let Some((index, records)) = self.indexed().filter(|_| !ranks.is_empty()) {
            let (first, last) = ranks.into_inner();
            // No element has the highest rank: it is not a number.
            let keys = (first, Box::default(), 0)..(last.saturating_add(1), Box::default(), 0);
            return Box::new(index.ranks.range(keys).map(|(_, _, token)| &records[token]));
        }
        let few = self.holders().take(FEW);
        let mut few: SmallVec<_, FEW> = few
            .filter(|record| ranks.contains(&record.rank()))
            .collect();
        few.sort_unstable_by_key(|record| (record.rank(), record.member()));
        Box::new(few.into_iter())
    }

    /// All elements of a list or a sorted set, in order.
    pub(crate) fn ordered(&self) -> Box<dyn DoubleEndedIterator<Item = &NameRecord> + '_> {
        self.ranked(0..=u64::MAX)
    }

    /// Adds a record, or replaces the one with the same token and returns that.
    pub(super) fn put(&mut self, record: NameRecord) -> Option<NameRecord> {
        match self {
            Self::One(old) if old.token() == record.token() => Some(std::mem::replace(old, record)),
            Self::One(_) => {
                let one = std::mem::replace(self, Self::Many(Box::default()));
                if let Self::One(first) = one {
                    self.put(first);
                }
                self.put(record)
            }
            Self::Many(many) => many.put(record),
        }
    }
}
