//! The parcels of one link. Each is kept until the coordinator says that it has arrived.

use std::collections::VecDeque;
use std::ops::Range;

use smallvec::SmallVec;

use crate::node::bytes::ByteWriter;
use crate::node::wire::MOST_BYTES;
use crate::types::Timestamp;

/// A parcel takes no further event from this size on.
const FULL: usize = 32 << 10;

/// See the head of this file.
#[derive(Default)]
pub(super) struct Outbox {
    /// The events of the next parcel.
    open: Option<ByteWriter>,
    /// Each with the time at which it was closed.
    kept: VecDeque<(Vec<u8>, Timestamp)>,
    /// The number of the first of those.
    first: u64,
    /// The parcel that goes next. A request for copies sets it back.
    next: u64,
    /// No parcel from this one on was ever sent.
    sent: u64,
}

impl Outbox {
    /// The place for one event.
    #[inline]
    pub(super) fn writer(&mut self, now: Timestamp) -> &mut ByteWriter {
        if self.open.as_ref().is_some_and(|own| own.written() >= FULL) {
            self.close(now);
        }
        self.open.get_or_insert_with(|| ByteWriter::unframed(128))
    }

    fn close(&mut self, now: Timestamp) {
        if let Some(open) = self.open.take() {
            self.kept.push_back((open.into_bytes(), now));
        }
    }

    /// Whether a closed parcel has to be sent.
    pub(super) fn has_unsent(&self) -> bool {
        self.next < self.first + self.kept.len() as u64
    }

    /// Drops the parcels below that number.
    pub(super) fn acknowledge(&mut self, received: u64) {
        while self.first < received.min(self.sent) {
            self.kept.pop_front();
            self.first += 1;
        }
        self.next = self.next.max(self.first);
    }

    /// Lets all that are kept go again.
    pub(super) fn rewind(&mut self) {
        self.next = self.first;
    }

    pub(super) fn oldest(&self) -> Option<Timestamp> {
        self.kept.front().map(|&(_, closed)| closed)
    }

    /// Counts the parcels for one answer as sent, and returns their numbers.
    pub(super) fn take(&mut self, now: Timestamp) -> Range<u64> {
        self.close(now);
        let start = self.next;
        let mut size = 0;
        for (parcel, _) in self.kept.range((start - self.first) as usize..) {
            size += parcel.len();
            if size > MOST_BYTES && self.next > start {
                break;
            }
            self.next += 1;
        }
        self.sent = self.sent.max(self.next);
        start..self.next
    }

    pub(super) fn unacknowledged(&self) -> Range<u64> {
        self.first..self.sent
    }

    pub(super) fn parcels(&self, numbers: &Range<u64>) -> SmallVec<&[u8], 2> {
        let indexes = (numbers.start - self.first) as usize..(numbers.end - self.first) as usize;
        self.kept.range(indexes).map(|own| &own.0[..]).collect()
    }
}
