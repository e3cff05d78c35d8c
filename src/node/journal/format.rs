//! The bytes of deltas and snapshots: format 4. `node/migrate/deltas.rs` reads the earlier ones.
//!
//! `node/bytes.rs` has the compact frame, whose magic is `tenureJD`, and the forms.
//! `node/export.rs` has those of a span, a hold, a lock of a space, a phase and the numbers of
//! holds. Times are readings of the leader's clock.
//!
//! - fingerprint of the cluster: `u128`
//! - the journal that has cut it, and the count of its cuts; zeros in a snapshot: twice eight bytes
//! - its index in the log; zero in the snapshot of a span: eight bytes
//! - the sections and their operations (`format/sections.rs`)
//!
//! # The parts of a section
//!
//! - version: epoch `u64`, number `u64`
//! - start: 0: the previous version; 1 and a list of bases; 2: nothing; 3: the span has left the
//!   log
//!   - a base: span, version, what is added to its times `i128`
//! - a row: 0 and a key that is free; 1, a hold and an option of its key's name; or 2, key, list of
//!   holds, flags `u8`, with flag 1 the end of its lock-delay or minimum hold, with flag 2 the
//!   limit that a call has set `u64`, option of its name, list of token `u64` and numbers of holds
//! - a lock in a space: 0 and a lock that is over; or 1 and the lock
//! - a holder: head, list of locks that it has no more, list of its new locks, list of released
//!   locks as in an export
//!   - head: id, TTL, time until which it is remembered, header, option of the time of a heartbeat
//!   - header: its tag (`node/stored_record.rs`). A session goes on with 0 if it has expired, 1 and
//!     its deadline, or 2 if it was closed. Any other record has an option of age `u64`, phase, end
//!     of automatic renewal, list of steps that were newly rolled back (two `u64` each)
//!   - a new lock: the number of its row in the section from 1, if that has nothing but this lease,
//!     or else 0 and the lock; the number of its first steps that stay, and the other steps; the
//!     number of its earlier tokens that stay, and a list of the others; flags `u8`; with flag 1
//!     the span of a lock that is lost; with flag 2 its details
//! - an end: id; its kind; list of the fingerprints of its locks, in eight bytes each
//!   - that kind: 0 committed; 1 and the lock that its commit has found lost; 2 aborted and an
//!     option of the owner that did it; or 3 committed, and a list of the released ranges that have
//!     pieces left, as in a holder
//!
//! An end is *shared*, and so is the head of a holder. A shared part is 0 and its bytes, or the
//! number of an earlier one of its kind, from 1. A head with steps that were rolled back gets no
//! number.

pub(in crate::node) mod sections;

use std::collections::HashMap;
use std::sync::Arc;

use foldhash::fast::RandomState;

use super::{
    Delta, DeltaSource, EpochBase, FullRow, HolderChange, HolderHeader, Home, KeyRow, LockSteps,
    RecordName, SectionChanges, SessionState, Start, Version,
};
use crate::checkpoint::SavedRange;
use crate::node::ShardError;
use crate::node::bytes::{ByteReader, ByteWriter, FrameKind, flag};
use crate::node::ended_transactions::{TransactionEnd, TransactionEnding};
use crate::node::label::ClientRun;
use crate::node::released_locks::{Released, Rest};
use crate::node::stored_record::{LOCAL_SESSION, SESSION};
use crate::queue::LockName;
use crate::types::{Key, Token};

/// The flags of a row.
const IS_KEPT: u64 = 1;
const HAS_LIMIT: u64 = 2;

pub(in crate::node) const FORMAT: u32 = 4;
const FRAME: FrameKind = FrameKind {
    magic: *b"tenureJD",
    known: FORMAT,
    compact_from: 2,
};
/// The bytes before the sections. No two deltas have the same.
pub(in crate::node) const HEAD: usize = 52;

// The flags of a new lock.
const HAS_HOME: u64 = 1;
const HAS_DETAILS: u64 = 2;

/// The shared parts that were written, each with its number.
#[derive(Default)]
struct WrittenParts<'d> {
    /// The last head of each holder.
    heads: HashMap<RecordName, (u64, &'d HolderChange), RandomState>,
    head_count: u64,
    ends: HashMap<*const TransactionEnd, u64, RandomState>,
}

/// The shared parts that were read. The heads have no locks.
#[derive(Default)]
pub(in crate::node) struct ReadParts {
    heads: Vec<HolderChange>,
    ends: Vec<Arc<TransactionEnd>>,
    last_client: Option<Arc<ClientRun>>,
}

fn has_same_head(one: &HolderChange, other: &HolderChange) -> bool {
    one.ttl == other.ttl
        && one.kept_until == other.kept_until
        && one.header == other.header
        && one.prolonged == other.prolonged
}

pub(in crate::node) fn write(fingerprint: u128, delta: &Delta) -> Vec<u8> {
    let changes = delta
        .sections
        .iter()
        .filter_map(|section| section.changes.as_ref());
    let rows: usize = changes.map(|changes| changes.rows.len()).sum();
    let items = rows + delta.sections.len() + delta.operations.list.len();
    let mut out = ByteWriter::new(FRAME, FORMAT, 256 + 80 * items);
    out.put(fingerprint.to_le_bytes());
    for number in [delta.source.origin, delta.source.cut, delta.index] {
        out.put(number.to_le_bytes());
    }
    debug_assert_eq!(out.written(), HEAD, "the head identifies a delta");
    sections::write(&mut out, delta);
    out.finish()
}

/// Whether the checksum of a delta has to be checked.
#[derive(Clone, Copy)]
pub(in crate::node) enum Framing {
    Bare,
    /// It is part of an entry whose checksum was right.
    Enclosed,
}

/// Checks the frame of a delta, and returns its format and a reader for [`read`].
pub(in crate::node) fn open(
    fingerprint: u128,
    bytes: &[u8],
    framing: Framing,
) -> Result<(u32, ByteReader<'_>), ShardError> {
    let opened = match framing {
        Framing::Bare => ByteReader::new(bytes, FRAME),
        Framing::Enclosed => ByteReader::enclosed(bytes, FRAME),
    };
    let (format, mut reader) = opened.map_err(|error| match error {
        ShardError::NotAnExport if has_damaged_magic(fingerprint, bytes) => ShardError::Damaged,
        ShardError::NotAnExport => ShardError::NotADelta,
        other => other,
    })?;
    if reader
        .take()
        .is_some_and(|found| u128::from_le_bytes(found) != fingerprint)
    {
        return Err(ShardError::ForeignExport);
    }
    Ok((format, reader))
}

/// `read_sections` reads all that follows the head. Time and memory are linear in the number of
/// bytes.
pub(in crate::node) fn read(
    mut reader: ByteReader<'_>,
    read_sections: impl FnOnce(&mut ByteReader<'_>, &mut Delta) -> Option<()>,
) -> Result<Delta, ShardError> {
    match reader.delta(read_sections) {
        Some(delta) if reader.len() == 0 => Ok(delta),
        _ => Err(ShardError::malformed("its fields do not fill its bytes")),
    }
}

/// Whether these bytes are a delta but for their magic. Unlike an entry of another kind, the
/// journal must not continue without it.
fn has_damaged_magic(fingerprint: u128, bytes: &[u8]) -> bool {
    let rest = bytes.get(FRAME.magic.len()..).unwrap_or_default();
    let content = rest.get(size_of_val(&FORMAT)..).unwrap_or_default();
    content.starts_with(&fingerprint.to_le_bytes())
        && ByteReader::new(&[&FRAME.magic, rest].concat(), FRAME).is_ok()
}

impl ByteWriter {
    fn version(&mut self, version: Version) {
        self.epoch(version.epoch);
        self.number(version.number);
    }

    fn start(&mut self, start: &Start) {
        match start {
            Start::Previous => self.put([0]),
            Start::Bases(bases) => {
                self.put([1]);
                self.list(bases, |out, base| {
                    out.span(&base.span);
                    out.version(base.version);
                    out.put(base.shift.to_le_bytes());
                });
            }
            Start::Empty => self.put([2]),
            Start::Forgotten => self.put([3]),
        }
    }

    /// The lists of a section's rows, locks in spaces, and holders.
    #[inline(never)]
    fn changes<'d>(&mut self, changes: &'d SectionChanges, written: &mut WrittenParts<'d>) {
        self.list(&changes.rows, Self::row);
        self.list(&changes.ranges, |out, (lock, range)| {
            out.option(range.as_ref(), Self::range);
            if range.is_none() {
                out.lock(*lock);
            }
        });
        self.number(changes.holders.len() as u64);
        for change in &changes.holders {
            self.holder(change, &changes.rows, written);
        }
    }

    #[inline]
    fn end(&mut self, end: &Arc<TransactionEnd>, written: &mut WrittenParts<'_>) {
        let next = written.ends.len() as u64 + 1;
        let number = *written.ends.entry(Arc::as_ptr(end)).or_insert(next);
        if number < next {
            return self.number(number);
        }
        self.put([0]);
        self.whole_end(end);
    }

    fn whole_end(&mut self, end: &TransactionEnd) {
        self.id(end.id);
        match &end.ending {
            TransactionEnding::Committed => self.put([0]),
            TransactionEnding::Lost(lock) => {
                self.put([1]);
                self.lock(**lock);
            }
            TransactionEnding::Aborted(by) => {
                self.put([2]);
                self.owner(*by);
            }
            TransactionEnding::CommittedInPart(ranges) => {
                self.put([3]);
                self.released(&ranges.to_vec());
            }
        }
        self.list(&end.released, |out, lock| out.put(lock.to_le_bytes()));
    }

    fn released(&mut self, notes: &[(u64, Rest)]) {
        self.list(notes, |out, (lock, rest)| {
            out.put(lock.to_le_bytes());
            out.list(rest, Self::bounds);
        });
    }

    fn row(&mut self, (key, row): &(Key, KeyRow)) {
        let row = match row {
            KeyRow::Free => {
                self.put([0]);
                return self.key(*key);
            }
            KeyRow::Plain(only) => {
                self.put([1]);
                self.saved_hold(&only.saved_hold(*key), false);
                return self.option(row.name(), Self::string);
            }
            KeyRow::Shared(_) => &row.to_full(*key),
            KeyRow::Full(row) => &**row,
        };
        self.put([2]);
        self.full_row(*key, row);
    }

    fn full_row(&mut self, key: Key, row: &FullRow) {
        self.key(key);
        self.list(&row.leases, |out, hold| {
            out.saved_hold(hold, row.transferred.binary_search(&hold.token).is_ok());
        });
        let flags = flag(IS_KEPT, row.kept.is_some()) | flag(HAS_LIMIT, row.limit.is_some());
        self.put([flags as u8]);
        if let Some(kept) = row.kept {
            self.timestamp(kept);
        }
        if let Some(limit) = row.limit {
            self.number(limit.into());
        }
        self.option(row.name.as_deref(), Self::string);
        self.list(&row.numberings, |out, (token, numbering)| {
            out.token(*token);
            out.numbering(numbering);
        });
    }

    fn head<'d>(&mut self, change: &'d HolderChange, written: &mut WrittenParts<'d>) {
        let known = written.heads.get(&change.holder);
        if let Some((number, _)) = known.filter(|(_, own)| has_same_head(own, change)) {
            return self.number(*number);
        }
        self.put([0]);
        // Otherwise a few bytes could stand for any amount of memory.
        if !change.header.has_undone() {
            written.head_count += 1;
            (written.heads).insert(change.holder, (written.head_count, change));
        }
        self.id(change.holder.id);
        self.time(change.ttl);
        self.timestamp(change.kept_until);
        self.header(&change.header);
        self.option(change.prolonged, Self::timestamp);
    }

    fn holder<'d>(
        &mut self,
        change: &'d HolderChange,
        rows: &[(Key, KeyRow)],
        written: &mut WrittenParts<'d>,
    ) {
        self.head(change, written);
        self.list(&change.unlisted, |out, lock| out.lock(*lock));
        self.list(&change.listed, |out, (lock, listing)| {
            out.listed(*lock, rows);
            out.number(listing.kept_steps as u64);
            out.steps(&listing.steps);
            out.number(listing.kept_tokens as u64);
            out.list(&listing.earlier, |out, token| out.token(*token));
            let flags = flag(HAS_HOME, listing.home.is_some())
                | flag(HAS_DETAILS, listing.details.is_some());
            out.put([flags as u8]);
            if let Some(home) = &listing.home {
                out.span(&home.to_span());
            }
            if let Some(details) = &listing.details {
                out.details(details);
            }
        });
        self.released(&change.released);
    }

    fn listed(&mut self, lock @ (key, token): LockName, rows: &[(Key, KeyRow)]) {
        let at = rows.binary_search_by_key(&key, |(own, _)| *own).ok();
        if let Some(at) = at.filter(|&at| rows[at].1.only_token() == Some(token)) {
            return self.number(at as u64 + 1);
        }
        self.put([0]);
        self.lock(lock);
    }

    fn header(&mut self, header: &HolderHeader) {
        match *header {
            HolderHeader::Caller {
                ref role,
                age,
                phase,
                renewed_until,
                ref undone,
            } => {
                self.role(role, 0);
                self.option(age, Self::number);
                self.phase(phase);
                self.timestamp(renewed_until);
                self.list(undone, |out, steps| {
                    out.number(steps.start);
                    out.number(steps.end);
                });
            }
            HolderHeader::Session { has_id, state } => {
                self.put([if has_id { SESSION } else { LOCAL_SESSION }]);
                match state {
                    SessionState::Expired => self.put([0]),
                    SessionState::Live(deadline) => {
                        self.put([1]);
                        self.timestamp(deadline);
                    }
                    SessionState::Closed => self.put([2]),
                }
            }
        }
    }
}

impl ByteReader<'_> {
    fn delta(
        &mut self,
        read_sections: impl FnOnce(&mut Self, &mut Delta) -> Option<()>,
    ) -> Option<Delta> {
        let mut delta = Delta {
            source: DeltaSource {
                origin: self.hash()?,
                cut: self.hash()?,
            },
            index: self.hash()?,
            ..Delta::default()
        };
        read_sections(self, &mut delta)?;
        Some(delta)
    }

    pub(in crate::node) fn version(&mut self) -> Option<Version> {
        Version::checked(self.epoch()?, self.number()?)
    }

    fn base(&mut self) -> Option<EpochBase> {
        Some(EpochBase {
            span: self.span()?,
            version: self.version()?,
            shift: i128::from_le_bytes(self.take()?),
        })
    }

    /// A lock in a space, with `None` if it is over.
    pub(in crate::node) fn range_change(&mut self) -> Option<(LockName, Option<SavedRange>)> {
        match self.option(Self::range)? {
            Some(range) => Some((range.name(), Some(range))),
            None => Some((self.lock()?, None)),
        }
    }

    pub(in crate::node) fn start(&mut self) -> Option<Start> {
        Some(match self.take()? {
            [0] => Start::Previous,
            [1] => Start::Bases(self.list(Self::base)?),
            [2] => Start::Empty,
            [3] => Start::Forgotten,
            _ => return None,
        })
    }

    #[inline(never)]
    fn changes(&mut self, known: &mut ReadParts) -> Option<SectionChanges> {
        let rows = self.list(Self::row)?;
        Some(SectionChanges {
            ranges: self.list(Self::range_change)?,
            holders: self.list(|reader| reader.holder(&rows, known))?,
            rows,
            patches: vec![],
        })
    }

    /// The index of an earlier part or of a row. The inner `None` says that the bytes follow.
    #[expect(clippy::option_option, reason = "the outer one is the error")]
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::node) fn reference(&mut self) -> Option<Option<usize>> {
        Some(usize::try_from(self.number()?).ok()?.checked_sub(1))
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::node) fn end(&mut self, known: &mut ReadParts) -> Option<Arc<TransactionEnd>> {
        if let Some(at) = self.reference()? {
            return known.ends.get(at).cloned();
        }
        let end = self.whole_end()?;
        known.ends.push(Arc::clone(&end));
        Some(end)
    }

    fn whole_end(&mut self) -> Option<Arc<TransactionEnd>> {
        let id = self.id()?;
        let ending = match self.take()? {
            [0] => TransactionEnding::Committed,
            [1] => TransactionEnding::Lost(Box::new(self.lock()?)),
            [2] => TransactionEnding::Aborted(self.owner()?),
            [3] => TransactionEnding::of_commit(&Released::from_slice(&self.released()?)),
            _ => return None,
        };
        Some(Arc::new(TransactionEnd::new(id, ending, self.hashes()?)))
    }

    pub(in crate::node) fn released(&mut self) -> Option<Vec<(u64, Rest)>> {
        self.list(|reader| Some((reader.hash()?, reader.pieces()?)))
    }

    pub(in crate::node) fn row(&mut self) -> Option<(Key, KeyRow)> {
        match self.take()? {
            [0] => Some((self.key()?, KeyRow::Free)),
            [1] => {
                let (only, was_transferred) = self.saved_hold()?;
                let name = self.option(Self::string)?.map(Into::into);
                (!was_transferred).then(|| (only.key, KeyRow::of_hold(&only, name)))
            }
            [2] => self.full_row().map(|(key, row)| (key, row.into())),
            _ => None,
        }
    }

    fn full_row(&mut self) -> Option<(Key, FullRow)> {
        let key = self.key()?;
        let holds = self.list(Self::saved_hold)?;
        let mut leases = Vec::with_capacity(holds.len());
        let mut transferred = vec![];
        for (hold, was_transferred) in holds {
            if was_transferred {
                transferred.push(hold.token);
            }
            leases.push(hold);
        }
        let flags = self.flags_up_to(HAS_LIMIT)?;
        let mut row = FullRow {
            transferred,
            leases,
            kept: self.if_flagged(flags & IS_KEPT, Self::timestamp)?,
            limit: self.if_flagged(flags & HAS_LIMIT, Self::permits)?,
            name: self.option(Self::string)?.map(Into::into),
            numberings: self.list(|reader| Some((Token(reader.number()?), reader.numbering()?)))?,
        };
        row.transferred.dedup();
        let is_valid = row.leases.is_sorted_by_key(|hold| hold.token)
            && row.leases.iter().all(|hold| hold.key == key)
            && row.numberings.is_sorted_by(|one, next| one.0 < next.0);
        is_valid.then_some((key, row))
    }

    pub(in crate::node) fn head(&mut self, known: &mut ReadParts) -> Option<HolderChange> {
        if let Some(at) = self.reference()? {
            return known.heads.get(at).cloned();
        }
        let mut head = self.head_to_header()?;
        head.prolonged = self.option(Self::timestamp)?;
        if !head.header.has_undone() {
            known.heads.push(head.clone());
        }
        Some(head)
    }

    /// A head without its heartbeat.
    pub(in crate::node) fn head_to_header(&mut self) -> Option<HolderChange> {
        let id = self.id()?;
        let ttl = self.time()?;
        let kept_until = self.timestamp()?;
        let header = self.header()?;
        let is_session = matches!(header, HolderHeader::Session { .. });
        let holder = RecordName { id, is_session };
        Some(HolderChange::new(holder, ttl, kept_until, header))
    }

    fn holder(&mut self, rows: &[(Key, KeyRow)], known: &mut ReadParts) -> Option<HolderChange> {
        let mut change = self.head(known)?;
        change.unlisted = self.list(Self::lock)?;
        for _ in 0..self.number()? {
            change
                .listed
                .push((self.listed(rows)?, self.listing(known)?));
        }
        change.released = self.released()?;
        Some(change)
    }

    pub(in crate::node) fn listed(&mut self, rows: &[(Key, KeyRow)]) -> Option<LockName> {
        let Some(at) = self.reference()? else {
            return self.lock();
        };
        let (key, row) = rows.get(at)?;
        Some((*key, row.only_token()?))
    }

    fn listing(&mut self, known: &mut ReadParts) -> Option<LockSteps> {
        let mut listing = LockSteps {
            kept_steps: self.number()?.try_into().ok()?,
            steps: self.steps()?,
            kept_tokens: self.number()?.try_into().ok()?,
            earlier: self.list(|reader| reader.number().map(Token))?,
            ..LockSteps::default()
        };
        let flags = self.flags_up_to(HAS_DETAILS)?;
        listing.home = self
            .if_flagged(flags & HAS_HOME, Self::span)?
            .map(Home::span);
        listing.details = self.if_flagged(flags & HAS_DETAILS, |reader| {
            reader.details(&mut known.last_client)
        })?;
        Some(listing)
    }

    fn header(&mut self) -> Option<HolderHeader> {
        match self.take()? {
            [tag @ (LOCAL_SESSION | SESSION)] => Some(HolderHeader::Session {
                has_id: tag == SESSION,
                state: match self.take()? {
                    [0] => SessionState::Expired,
                    [1] => SessionState::Live(self.timestamp()?),
                    [2] => SessionState::Closed,
                    _ => return None,
                },
            }),
            [tag] => Some(HolderHeader::Caller {
                role: self.role(tag)?,
                age: self.option(Self::number)?,
                phase: self.phase()?,
                renewed_until: self.timestamp()?,
                undone: self.list(|reader| Some(reader.number()?..reader.number()?))?,
            }),
        }
    }
}
