//! The records of all shards, in chunks that copies share.
//!
//! A member keeps several maps at once: the last one that it has read, a draft, and those in its
//! callers' `Routes`. A copy shares all chunks, and a change copies only its own chunk and the list
//! of chunks. A comparison skips shared chunks. So a change of one shard reads a few hundred
//! records, and one pointer for each few hundred others.

use std::collections::BTreeMap;
use std::ops::Range;
use std::slice;
use std::sync::Arc;

use super::record::{MapRecord, ShardPhase, SpanBound, bounds};
use crate::node::Span;
use crate::node::cluster::SessionId;

/// A chunk with more records is cut in half.
const LONGEST_CHUNK: usize = 512;

/// Sorted, and without overlaps.
#[derive(Clone, Debug, Default)]
pub(crate) struct MapRecords {
    chunks: Arc<Vec<RecordChunk>>,
    /// The number of shards of each owner that has any.
    owners: BTreeMap<SessionId, usize>,
}

#[derive(Clone, Debug, Default)]
struct RecordChunk {
    /// Never empty.
    records: Arc<Vec<MapRecord>>,
    /// The number of records that are not `Served`.
    unsettled: usize,
    /// The number of records with a pin.
    pinned: usize,
}

fn is_unsettled(record: &MapRecord) -> bool {
    record.phase != ShardPhase::Served
}

impl RecordChunk {
    fn new(records: &[MapRecord]) -> Self {
        Self {
            records: Arc::new(records.to_vec()),
            unsettled: records.iter().filter(|record| is_unsettled(record)).count(),
            pinned: records.iter().filter(|record| record.pin.is_some()).count(),
        }
    }

    fn start(&self) -> SpanBound<'_> {
        bounds(&self.records[0].span).0
    }

    /// The positions of the records that overlap the span.
    fn overlapping(&self, span: &Span) -> Range<usize> {
        let (start, end) = bounds(span);
        let first = self
            .records
            .partition_point(|record| bounds(&record.span).1 <= start);
        let rest = self.records[first..].iter();
        let count = rest
            .take_while(|record| bounds(&record.span).0 < end)
            .count();
        first..first + count
    }

    /// Replaces the records that overlap the span, and takes them off the counts of their owners.
    fn replace(
        &mut self,
        span: &Span,
        by: Option<MapRecord>,
        owners: &mut BTreeMap<SessionId, usize>,
    ) {
        let positions = self.overlapping(span);
        self.unsettled += usize::from(by.as_ref().is_some_and(is_unsettled));
        self.pinned += usize::from(by.as_ref().is_some_and(|record| record.pin.is_some()));
        for old in Arc::make_mut(&mut self.records).splice(positions, by) {
            self.unsettled -= usize::from(is_unsettled(&old));
            self.pinned -= usize::from(old.pin.is_some());
            debug_assert!(owners.contains_key(&old.owner), "an owner is not counted");
            match owners.get_mut(&old.owner) {
                Some(count) if *count > 1 => *count -= 1,
                _ => drop(owners.remove(&old.owner)),
            }
        }
    }
}

impl MapRecords {
    pub(crate) fn len(&self) -> usize {
        self.owners.values().sum()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// Each owner, with the number of its shards.
    pub(crate) fn owners(&self) -> impl Iterator<Item = (SessionId, usize)> {
        self.owners.iter().map(|(owner, count)| (*owner, *count))
    }

    /// The number of shards that the session owns.
    pub(crate) fn count_of(&self, owner: SessionId) -> usize {
        self.owners.get(&owner).copied().unwrap_or(0)
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &MapRecord> {
        self.chunks.iter().flat_map(|chunk| chunk.records.iter())
    }

    /// The records that are not `Served`, in their order.
    pub(crate) fn unsettled(&self) -> impl Iterator<Item = &MapRecord> {
        Unsettled {
            chunks: self.chunks.iter(),
            records: [].iter(),
            left_in_chunk: 0,
        }
    }

    /// The records with a pin, in their order.
    pub(crate) fn pinned(&self) -> impl Iterator<Item = &MapRecord> {
        let chunks = self.chunks.iter().filter(|chunk| chunk.pinned > 0);
        chunks.flat_map(|chunk| chunk.records.iter().filter(|record| record.pin.is_some()))
    }

    /// The position of the last chunk that starts at or before this point, or of the first chunk.
    fn chunk_at(&self, point: SpanBound<'_>) -> usize {
        let after = self.chunks.partition_point(|chunk| chunk.start() <= point);
        after.saturating_sub(1)
    }

    /// The shard that has this point.
    pub(crate) fn at(&self, point: SpanBound<'_>) -> Option<&MapRecord> {
        let records = &self.chunks.get(self.chunk_at(point))?.records;
        let position = records.partition_point(|record| bounds(&record.span).1 <= point);
        records
            .get(position)
            .filter(|record| bounds(&record.span).0 <= point)
    }

    /// The shard that has the first slot or key of the span.
    pub(crate) fn find(&self, span: &Span) -> Option<&MapRecord> {
        self.at(bounds(span).0)
    }

    /// The shard with exactly this span.
    pub(crate) fn get(&self, span: &Span) -> Option<&MapRecord> {
        self.find(span).filter(|record| record.span == *span)
    }

    /// Adds a record in place of all that it overlaps. Its span must not be empty.
    pub(crate) fn put(&mut self, record: MapRecord) {
        let span = record.span.clone();
        let (start, end) = bounds(&span);
        let position = self.chunk_at(start);
        *self.owners.entry(record.owner).or_default() += 1;
        let chunks = Arc::make_mut(&mut self.chunks);
        if chunks.is_empty() {
            chunks.push(RecordChunk::default());
        }
        while let Some(next) = chunks.get_mut(position + 1)
            && next.start() < end
        {
            next.replace(&span, None, &mut self.owners);
            if next.records.is_empty() {
                chunks.remove(position + 1);
            }
        }
        let chunk = &mut chunks[position];
        chunk.replace(&span, Some(record), &mut self.owners);
        if chunk.records.len() > LONGEST_CHUNK {
            let (left, right) = chunk.records.split_at(LONGEST_CHUNK / 2);
            let right = RecordChunk::new(right);
            *chunk = RecordChunk::new(left);
            chunks.insert(position + 1, right);
        }
    }

    /// The records that `other` lacks or has in another state, in their order.
    pub(crate) fn missing_in<'r>(&'r self, other: &'r Self) -> impl Iterator<Item = &'r MapRecord> {
        let is_same = Arc::ptr_eq(&self.chunks, &other.chunks);
        let chunks = if is_same { &[][..] } else { &self.chunks };
        // Shared chunks mostly follow each other in both lists, so only a change takes a search.
        let mut next = 0;
        let changed = chunks.iter().filter_map(move |chunk| {
            let is_at = |position: usize| {
                let theirs = other.chunks.get(position);
                theirs.is_some_and(|theirs| Arc::ptr_eq(&theirs.records, &chunk.records))
            };
            let position = if is_at(next) {
                next
            } else {
                other.chunk_at(chunk.start())
            };
            next = position + 1;
            (!is_at(position)).then(|| (chunk.records.iter(), &other.chunks[position..]))
        });
        changed.flat_map(|(ours, theirs)| difference(ours, theirs))
    }
}

/// Finds the unsettled records by the counts of their chunks, so it skips the settled chunks.
struct Unsettled<'r> {
    chunks: slice::Iter<'r, RecordChunk>,
    /// The rest of the current chunk.
    records: slice::Iter<'r, MapRecord>,
    left_in_chunk: usize,
}

impl<'r> Iterator for Unsettled<'r> {
    type Item = &'r MapRecord;

    // Some twenty loops share this code.
    #[inline(never)]
    fn next(&mut self) -> Option<&'r MapRecord> {
        if self.left_in_chunk == 0 {
            let chunk = self.chunks.find(|chunk| chunk.unsettled > 0)?;
            self.records = chunk.records.iter();
            self.left_in_chunk = chunk.unsettled;
        }
        self.left_in_chunk -= 1;
        let record = self.records.find(|record| is_unsettled(record));
        debug_assert!(record.is_some(), "the count of a chunk is too high");
        record
    }
}

/// The records of `ours` that are not in `theirs`. Both are sorted, so one pass finds them.
fn difference<'r>(
    ours: slice::Iter<'r, MapRecord>,
    theirs: &'r [RecordChunk],
) -> impl Iterator<Item = &'r MapRecord> {
    let mut theirs = theirs
        .iter()
        .flat_map(|chunk| chunk.records.iter())
        .peekable();
    ours.filter(move |record| {
        loop {
            if theirs.next_if_eq(record).is_some() {
                return false;
            }
            let start = bounds(&record.span).0;
            if theirs
                .next_if(|other| bounds(&other.span).0 <= start)
                .is_none()
            {
                return true;
            }
        }
    })
}

impl PartialEq for MapRecords {
    fn eq(&self, other: &Self) -> bool {
        self.owners == other.owners && self.missing_in(other).next().is_none()
    }
}

impl Eq for MapRecords {}

impl Extend<MapRecord> for MapRecords {
    fn extend<I: IntoIterator<Item = MapRecord>>(&mut self, records: I) {
        for record in records {
            self.put(record);
        }
    }
}

impl FromIterator<MapRecord> for MapRecords {
    fn from_iter<I: IntoIterator<Item = MapRecord>>(records: I) -> Self {
        let mut all = Self::default();
        all.extend(records);
        all
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
