//! The memory of labels: up to four more cache lines for each cell, at the cell's index in slabs of
//! their own.
//!
//! Line 0 has the length of the name plus 1 (0 if there is none), the time of the grant, and the
//! first 48 bytes. Lines 1 to 3 have 64 more bytes each.
//!
//! A slab is made when a name first needs it, and its pages when they are written. Like a cell's
//! own words, these are stored with release and loaded with acquire (`cell.rs`). A reader may see
//! the words of two lives, and so trusts no length.

use std::sync::OnceLock;

use crate::sync::{AtomicU64, Ordering};
use crate::table::cell::CELL_WORDS;
use crate::table::layout::Layout;
use crate::table::slab::Slab;
use crate::types::Timestamp;

const LINES: usize = 4;
const WORD: usize = size_of::<u64>();
const LINE: usize = CELL_WORDS * WORD;

const LENGTH: usize = 0;
const TIME: usize = 1;
const NAME: usize = 2;

/// The bytes of a name in the first line.
const FIRST: usize = LINE - NAME * WORD;
/// The longest name that a label holds.
const LONGEST: usize = FIRST + (LINES - 1) * LINE;

/// A buffer for the name of any label.
pub(super) type Buffer = [u8; LONGEST];
pub(super) const EMPTY: Buffer = [0; LONGEST];

/// Where the name of a label is.
#[derive(Clone, Copy, Debug)]
pub(super) enum LabelStorage {
    /// In the buffer, with this length.
    Here(usize),
    /// Only among the pins.
    TooLong,
}

type LabelLine = [AtomicU64; CELL_WORDS];

#[derive(Debug)]
pub(super) struct LabelSlabs<L: Layout>([OnceLock<Slab<L>>; LINES]);

/// Stores the bytes in as many words as they need.
#[cfg_attr(not(debug_assertions), inline(always))]
fn store(words: &[AtomicU64], bytes: &[u8]) {
    let (whole, rest) = bytes.as_chunks();
    for (word, bytes) in words.iter().zip(whole) {
        word.store(u64::from_le_bytes(*bytes), Ordering::Release);
    }
    if let Some(word) = words.get(whole.len())
        && !rest.is_empty()
    {
        let last = match bytes.last_chunk() {
            // Loads the last eight bytes at once, and shifts out those that are stored already.
            Some(&last) => u64::from_le_bytes(last) >> (8 * (WORD - rest.len())),
            None => rest
                .iter()
                .rfold(0, |word, &byte| word << 8 | u64::from(byte)),
        };
        word.store(last, Ordering::Release);
    }
}

fn load(words: &[AtomicU64], bytes: &mut [u8]) {
    for (word, bytes) in words.iter().zip(bytes.as_chunks_mut().0) {
        *bytes = word.load(Ordering::Acquire).to_le_bytes();
    }
}

/// The lines after the first that a name of that length has.
fn more_lines(length: usize) -> std::ops::Range<usize> {
    match length {
        ..=LONGEST => 1..1 + length.saturating_sub(FIRST).div_ceil(LINE),
        _ => 0..0,
    }
}

impl<L: Layout> LabelSlabs<L> {
    pub(super) fn new() -> Self {
        Self([const { OnceLock::new() }; LINES])
    }

    /// Whether a label holds that name itself.
    #[inline]
    pub(super) fn fits(name: &[u8]) -> bool {
        name.len() <= LONGEST
    }

    /// `None` if no label has needed that line's chunk so far.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn line(&self, line: usize, cell: u32) -> Option<&LabelLine> {
        Some(self.0[line].get()?.get(cell)?.0)
    }

    /// `None` if the allocation fails.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn line_or_new(&self, line: usize, cell: u32) -> Option<&LabelLine> {
        self.line(line, cell).or_else(|| self.new_line(line, cell))
    }

    #[cold]
    #[inline(never)]
    fn new_line(&self, line: usize, cell: u32) -> Option<&LabelLine> {
        if self.0[line].get().is_none() {
            // If another thread has been faster, its slab stays.
            let _ = self.0[line].set(Slab::new()?);
        }
        self.0[line].get()?.ensure(cell);
        self.line(line, cell)
    }

    /// Labels a private cell. Of a name that does not fit, it keeps the length. False if there is
    /// no memory for it.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn write(&self, cell: u32, name: Option<&[u8]>, time: Timestamp) -> bool {
        let Some(first) = self.line_or_new(0, cell) else {
            return false;
        };
        let length = name.map_or(0, |name| name.len() as u64 + 1);
        first[LENGTH].store(length, Ordering::Release);
        first[TIME].store(time.as_nanos(), Ordering::Release);
        match name {
            Some(name) if name.len() <= FIRST => store(&first[NAME..], name),
            Some(name) if Self::fits(name) => return self.write_long(cell, first, name),
            _ => {}
        }
        true
    }

    #[inline(never)]
    fn write_long(&self, cell: u32, first: &LabelLine, name: &[u8]) -> bool {
        debug_assert!(
            name.len() > FIRST && Self::fits(name),
            "the name takes two to four lines"
        );
        store(&first[NAME..], &name[..FIRST]);
        for (line, bytes) in (1..).zip(name[FIRST..].chunks(LINE)) {
            let Some(words) = self.line_or_new(line, cell) else {
                return false;
            };
            store(words, bytes);
        }
        true
    }

    /// `None` if the label has no name.
    pub(super) fn read(&self, cell: u32, buffer: &mut Buffer) -> Option<LabelStorage> {
        let first = self.line(0, cell)?;
        let length = first[LENGTH].load(Ordering::Acquire).checked_sub(1)? as usize;
        if length > LONGEST {
            return Some(LabelStorage::TooLong);
        }
        let (head, tail) = buffer.split_at_mut(FIRST);
        load(&first[NAME..], head);
        for (line, bytes) in more_lines(length).zip(tail.chunks_mut(LINE)) {
            load(self.line(line, cell)?, bytes);
        }
        Some(LabelStorage::Here(length))
    }

    /// Whether the label holds that name, or none.
    #[inline(never)]
    pub(super) fn has(&self, cell: u32, name: Option<&[u8]>) -> bool {
        let mut buffer = EMPTY;
        match self.read(cell, &mut buffer) {
            Some(LabelStorage::Here(length)) => name == Some(&buffer[..length]),
            Some(LabelStorage::TooLong) => false,
            None => name.is_none(),
        }
    }

    pub(super) fn time(&self, cell: u32) -> Timestamp {
        let first = self.line(0, cell);
        first.map_or(super::UNKNOWN_TIME, |line| {
            Timestamp::from_nanos(line[TIME].load(Ordering::Acquire))
        })
    }

    pub(super) fn set_time(&self, cell: u32, time: Timestamp) {
        if let Some(first) = self.line(0, cell) {
            first[TIME].store(time.as_nanos(), Ordering::Release);
        }
    }

    /// Copies a label to a private cell. False if there is no memory for it.
    #[inline(never)]
    pub(super) fn copy(&self, from: u32, to: u32) -> bool {
        let length = match self.line(0, from) {
            Some(first) => first[LENGTH].load(Ordering::Acquire).saturating_sub(1),
            None => 0,
        };
        self.copy_line(0, from, to)
            && more_lines(length as usize).all(|line| self.copy_line(line, from, to))
    }

    /// False if there is no memory for the copy.
    fn copy_line(&self, line: usize, from: u32, to: u32) -> bool {
        // A cell that has been recycled may have none. Its copy is never published.
        let Some(source) = self.line(line, from) else {
            return true;
        };
        let Some(target) = self.line_or_new(line, to) else {
            return false;
        };
        for (source, target) in source.iter().zip(target) {
            target.store(source.load(Ordering::Acquire), Ordering::Release);
        }
        true
    }

    /// The largest size of a label so far.
    pub(super) fn bytes_per_cell(&self) -> usize {
        LINE * self.0.iter().filter_map(OnceLock::get).count()
    }
}
