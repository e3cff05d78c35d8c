//! The records of a session's stream, and the journal that they lead to.
//!
//! | bytes | part of a record |
//! |---|---|
//! | 1 | the format, which is 1 |
//! | 1 | flags: 1 the change begins here, 2 it ends here, 4 it is a base |
//! | 8 | the writer's clock after the change was made, in nanoseconds, little-endian |
//! | any | a change, or a piece of it |
//! | 8 | the checksum of the record's number and of all before, as in `map/log.rs` |
//!
//! A change that is too long for one record takes several in a row, and counts when its last piece
//! is there. A *base* begins with a snapshot of the whole journal. Its last piece removes all
//! records before its first piece. A stream begins with a base.
//!
//! From these times a replay knows how long before the last record each change was made. Without
//! them, a lock in an idle shard would get all of its TTL again at each crash.
//!
//! A change is a list of operations. Each is a byte for its kind, and bytes as in `map/format.rs`:
//!
//! | kind | bytes | the journal |
//! |---|---|---|
//! | 0 | a delta or a snapshot | applies it |
//! | 1 | a span | forgets it |
//! | 2 | a span | stops its time until its next epoch |

use crate::node::bytes::{ByteReader, append_string};
use crate::node::cluster::map::format::{decode_span, encode_span, flag};
use crate::node::cluster::map::log::checksum;
use crate::node::cluster::{MAX_VALUE, SessionId, Store, StoreError};
use crate::node::{JournalHandle, Node, ShardError, Span};
use crate::types::{Nanos, Timestamp};

const FORMAT: u8 = 1;
const BEGINS: u8 = 1;
const ENDS: u8 = 2;
const BASE: u8 = 4;
const PIECE: usize = MAX_VALUE - 18;

const APPLY: u8 = 0;
const FORGET: u8 = 1;
const PAUSE: u8 = 2;

/// A base is due when the records after the last one are so many times as long, and longer than
/// `MIN_TAIL`.
const TAIL_PER_BASE: usize = 2;
const MIN_TAIL: usize = 1 << 20;
/// While shards move, they may be so many times longer still. A frozen shard would wait for a base,
/// which has the locks of all shards.
const TAILS_DURING_MOVES: usize = 3;
/// Each record counts as this much longer, so that a stream of short ones has 1,024 at most.
const RECORD_COST: usize = 1 << 10;

#[derive(Default)]
pub(crate) struct StreamChange {
    bytes: Vec<u8>,
    is_base: bool,
    adopted_bytes: usize,
    has_departure: bool,
}

impl StreamChange {
    pub(in crate::node) fn base(journal: &JournalHandle) -> Result<Self, ShardError> {
        let mut base = Self {
            is_base: true,
            ..Self::default()
        };
        base.apply(&journal.snapshot()?);
        for span in journal.paused() {
            base.pause(&span);
        }
        Ok(base)
    }

    pub(crate) fn apply(&mut self, bytes: &[u8]) {
        self.bytes.push(APPLY);
        append_string(&mut self.bytes, bytes);
    }

    /// Replaces all in the span by the snapshot, and pauses it.
    pub(crate) fn adopt(&mut self, span: &Span, snapshot: &[u8]) {
        self.forget(span);
        self.apply(snapshot);
        self.pause(span);
        self.adopted_bytes += snapshot.len();
    }

    /// Pauses a shard that has left.
    pub(crate) fn depart(&mut self, span: &Span) {
        self.pause(span);
        self.has_departure = true;
    }

    pub(crate) fn pause(&mut self, span: &Span) {
        self.bytes.push(PAUSE);
        append_string(&mut self.bytes, &encode_span(span));
    }

    pub(crate) fn forget(&mut self, span: &Span) {
        self.bytes.push(FORGET);
        append_string(&mut self.bytes, &encode_span(span));
    }
}

/// The end of the stream that a member writes.
pub(crate) struct StreamTail {
    pub(crate) session: SessionId,
    last: u64,
    keep_from: u64,
    base_bytes: usize,
    tail_bytes: usize,
    /// Of the shards that have arrived since the last base or departure. A base would have them
    /// too.
    adopted_bytes: usize,
}

impl StreamTail {
    pub(crate) fn new(session: SessionId) -> Self {
        Self {
            session,
            last: 0,
            keep_from: 0,
            base_bytes: 0,
            tail_bytes: 0,
            adopted_bytes: 0,
        }
    }

    /// Shards that have just arrived call for no base: it would only store them again, while their
    /// callers wait for it.
    fn longest_tail(&self) -> usize {
        MIN_TAIL.max(TAIL_PER_BASE * (self.base_bytes + self.adopted_bytes))
    }

    pub(crate) fn needs_base(&self) -> bool {
        self.tail_bytes > self.longest_tail()
    }

    /// Whether the base can't wait until the shards have moved.
    pub(crate) fn is_base_overdue(&self) -> bool {
        self.tail_bytes > TAILS_DURING_MOVES * self.longest_tail()
    }

    /// Passes each record to `append`, with its number and `keep_from`. After an error the stream
    /// must not be used again.
    pub(crate) fn write<E>(
        &mut self,
        change: &StreamChange,
        node: &Node,
        mut append: impl FnMut(u64, &[u8], u64) -> Result<(), E>,
    ) -> Result<(), E> {
        let first = self.last + 1;
        let time = node.locks.engine().time.precise_now();
        self.adopted_bytes += change.adopted_bytes;
        if change.is_base || change.has_departure {
            self.adopted_bytes = 0;
        }
        let mut pieces = change.bytes.chunks(PIECE).peekable();
        while let Some(piece) = pieces.next() {
            self.last += 1;
            self.tail_bytes += piece.len() + RECORD_COST;
            let ends = pieces.peek().is_none();
            if ends && change.is_base {
                self.keep_from = first;
                self.base_bytes = change.bytes.len();
                self.tail_bytes = 0;
            }
            let flags =
                flag(BEGINS, self.last == first) | flag(ENDS, ends) | flag(BASE, change.is_base);
            let mut record = [&[FORMAT, flags][..], &time.as_nanos().to_le_bytes(), piece].concat();
            record.extend_from_slice(&checksum(self.last, &record).to_le_bytes());
            debug_assert!(record.len() <= MAX_VALUE, "the record is too long");
            debug_assert!(self.keep_from <= first, "a change removes its own pieces");
            append(self.last, &record, self.keep_from)?;
        }
        Ok(())
    }
}

/// One try to append a record. It succeeds only if the stream has the record before it too.
pub(crate) fn append(
    store: &dyn Store,
    session: SessionId,
    number: u64,
    record: &[u8],
    keep_from: u64,
) -> Result<(), StoreError> {
    debug_assert!(number > 0, "records are numbered from 1");
    if store.checks_records() {
        return store.append_record(session, number, record, keep_from);
    }
    // A base of one record removes the one before it. So that is looked for first.
    let replaces_all = keep_from >= number;
    if replaces_all && number > 1 && store.records(session, number - 2)?.is_empty() {
        return Err(lost(store, session));
    }
    store.append_record(session, number, record, keep_from)?;
    let first = if replaces_all { number } else { number - 1 };
    let mut stored = Vec::new();
    for expected in first.max(1)..=number {
        if stored.iter().all(|(found, _)| *found < expected) {
            stored = store.records(session, expected - 1)?;
        }
        let found = stored.iter().find(|(found, _)| *found == expected);
        if found.is_none_or(|(_, bytes)| expected == number && bytes != record) {
            return Err(lost(store, session));
        }
    }
    Ok(())
}

/// Why records of the own stream are missing. Another member may remove it after its session.
fn lost(store: &dyn Store, session: SessionId) -> StoreError {
    match store.read(u64::MAX >> 1) {
        Ok(changes) if changes.sessions.contains(&session) => StoreError::RolledBack,
        Ok(_) => StoreError::SessionEnded,
        Err(error) => error,
    }
}

/// Reads a stream into a new journal. The stream may grow meanwhile, and lose the records before a
/// new base.
pub(in crate::node) fn replay(
    store: &dyn Store,
    node: &Node,
    session: SessionId,
) -> Result<JournalHandle, StoreError> {
    let changes = read_from_last_base(store, session)?;
    let Some(end) = changes.last().map(|change| change.time) else {
        return Err(damaged(session, &"records are missing"));
    };
    let journal = JournalHandle::new(node);
    for change in changes {
        let age = end.nanos_since(change.time);
        execute(&journal, &change.operations, age).map_err(|error| damaged(session, &error))?;
    }
    Ok(journal)
}

fn damaged(session: SessionId, cause: &dyn std::fmt::Display) -> StoreError {
    StoreError::refused(format!(
        "the journal of session {session} can't be read, so its shards are not served: {cause}; to continue without its locks, call `ClusterBuilder::recover`"
    ))
}

/// A change whose pieces were all read.
struct StoredChange {
    /// The writer's clock after the change was made.
    time: Timestamp,
    operations: Vec<u8>,
}

/// The stream's last base, and all changes after it. Empty if the stream is gone.
fn read_from_last_base(
    store: &dyn Store,
    session: SessionId,
) -> Result<Vec<StoredChange>, StoreError> {
    let mut changes = Vec::new();
    let mut unfinished = None::<Vec<u8>>;
    let mut last = 0;
    loop {
        let records = store.records(session, last)?;
        if records.is_empty() {
            break;
        }
        for (number, record) in records {
            let piece = match parse(number, &record) {
                Some(piece) if number > last => piece,
                _ => return Err(damaged(session, &format!("record {number} is damaged"))),
            };
            // After a gap, nothing counts until the next base.
            if number != last + 1 {
                changes.clear();
                unfinished = None;
            }
            last = number;
            if piece.flags & BEGINS != 0 {
                unfinished = Some(Vec::new());
            }
            if let Some(operations) = &mut unfinished {
                operations.extend_from_slice(piece.bytes);
            }
            if piece.flags & ENDS != 0
                && let Some(operations) = unfinished.take()
            {
                let change = StoredChange {
                    time: piece.time,
                    operations,
                };
                if piece.flags & BASE != 0 {
                    changes = vec![change];
                } else if !changes.is_empty() {
                    changes.push(change);
                }
            }
        }
    }
    // A stream that is still there was not removed during the replay. So it has a hole.
    if changes.is_empty() && last > 0 && !store.records(session, last - 1)?.is_empty() {
        return Err(StoreError::RolledBack);
    }
    Ok(changes)
}

/// Applies the operations of a change that was made `age` nanoseconds before the end of its stream.
fn execute(journal: &JournalHandle, change: &[u8], age: Nanos) -> Result<(), ShardError> {
    let mut rest = ByteReader::unframed(change);
    while let Some([kind]) = rest.take() {
        match (kind, rest.whole_string()) {
            (APPLY, Some(bytes)) => journal.apply_aged(bytes, age)?,
            (FORGET, Some(bytes)) => journal.forget(parse_span(bytes)?)?,
            (PAUSE, Some(bytes)) => journal.pause(&parse_span(bytes)?, age),
            _ => return Err(ShardError::Damaged),
        }
    }
    Ok(())
}

fn parse_span(bytes: &[u8]) -> Result<Span, ShardError> {
    decode_span(bytes).ok_or(ShardError::Damaged)
}

/// The content of one record: a change, or a part of one.
struct ChangePiece<'r> {
    flags: u8,
    time: Timestamp,
    bytes: &'r [u8],
}

/// `None` if the record is damaged, or of an unknown format.
fn parse(number: u64, record: &[u8]) -> Option<ChangePiece<'_>> {
    let (summed, sum) = record.split_last_chunk()?;
    let (&[format, flags], rest) = summed.split_first_chunk()?;
    let (time, piece) = rest.split_first_chunk()?;
    let is_known = format == FORMAT && flags <= BEGINS | ENDS | BASE;
    let is_whole = u64::from_le_bytes(*sum) == checksum(number, summed);
    (is_known && is_whole).then_some(ChangePiece {
        flags,
        time: Timestamp::from_nanos(u64::from_le_bytes(*time)),
        bytes: piece,
    })
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
