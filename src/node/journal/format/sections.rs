//! The bytes of a delta after its index. `../format.rs` has the parts that are not described here.
//!
//! A *difference* is a signed number, which is added to the last value of its kind in the delta, or
//! to 0. A field with a flag is left out unless that flag is set. A reader refuses the flags that
//! it does not know, so a later release can give them fields.
//!
//! - flags `u8`: whether shards are named by positions, and whether it has a date
//! - list of heads: flags `u64`, with the kind of the holder; differences of the owner, of the id's
//!   number, of the TTL and of the time until which it is remembered; age `u64`; end of automatic
//!   renewal; steps that were rolled back (two `u64`)
//! - with a date: the time of day of its grants `u64`; list of their clients, by their origins
//! - the number of all operations, and that of the bytes of their names at most
//! - list of sections: flags `u8`; position, or span and start; epoch; number; difference of the
//!   time of the cut; the lists of rows, locks in spaces, holders and patches; list of operations
//!   - a position: the number of first bytes that it shares with the one before `u8`, and a string
//!     of the others. The section continues the image that has this position.
//!   - a patch: a row of kind 2 without that byte, and a list of the tokens that have ended
//!
//! An operation begins with a `u64`, whose two lowest bits are its kind, and whose others are
//! flags. All but a release go on with the difference of their time, if it is not 0.
//!
//! | kind | further fields |
//! |---|---|
//! | 0, grant | index of its head; key; difference of the token; step; name. Its mode is a flag |
//! | 1, renewal | index of its head |
//! | 2, release | differences of the owner and of the id's number; key; difference of the token |
//! | 3, end | the end, shared unless the image adds to it. The flags say what it frees |
//! | 3, short end | differences of the owner and of the id's number; a fingerprint in eight bytes |

use super::{ReadParts, WrittenParts};
use crate::node::bytes::{ByteReader, ByteWriter, MODES, flag, index_of, shared_start};
use crate::node::journal::delta::operation::{
    DeltaOperation, Frees, GrantNames, OperationHead, Operations, PlainGrant,
};
use crate::node::journal::row::Patch;
use crate::node::journal::{
    Delta, JournalCore, JournalState, Section, SectionChanges, Start, Version,
};
use crate::node::stored_record::HolderKind;
use crate::routing::Span;
use crate::types::{Epoch, FencingToken, HolderId, Mode, Nanos, Timestamp, Token};

// The flags of a delta.
const HAS_POSITIONS: u64 = 1;
const HAS_DATE: u64 = 2;

// The flags of a head.
const IS_PREPARED: u64 = 1;
const HAS_AGE: u64 = 2;
const IS_RENEWED: u64 = 4;
const HAS_UNDONE: u64 = 8;
const HOLDER_KIND_SHIFT: u32 = 4;

// The flags of a section.
const HAS_SPAN: u64 = 1;
const HAS_EPOCH: u64 = 2;
const HAS_CUT_TIME: u64 = 4;
const HAS_CHANGES: u64 = 8;

// The kinds and flags of an operation.
const KIND: u64 = 3;
const GRANT: u64 = 0;
const RENEW: u64 = 1;
const RELEASE: u64 = 2;
const END: u64 = 3;
const HAS_TIME: u64 = 4;
const IS_REMEMBERED: u64 = 4;
const HAS_NAME: u64 = 8;
const MODE_SHIFT: u32 = 4;
/// Above the three bits of the mode.
const IS_NAME_TOLD: u64 = 128;
const FREES_ALL: u64 = 8;
const FREES_ALL_AS_RELEASED: u64 = 16;
const IS_SHORT: u64 = 32;

/// The last value of each kind.
#[derive(Default)]
struct Last {
    owner: u64,
    number: u64,
    ttl: u64,
    kept_until: u64,
    position: Vec<u8>,
    epoch: Epoch,
    cut_at: u64,
    token: u64,
    deadline: u64,
    remembered_until: u64,
}

/// A short position in the span: these bytes, and perhaps one more.
fn position_in(span: &Span) -> (&[u8], Option<u8>) {
    let start = span.start();
    let end = span.end();
    if start.len() <= size_of::<u32>() {
        return (start, None);
    }
    // Any position that begins with the start's first bytes, up to the one that differs from the
    // end, lies before the end.
    let mut common = shared_start(start, end);
    while common < start.len() && start.get(common) == end.get(common) {
        common += 1;
    }
    match (common + 1..start.len()).find(|&at| start[at] < u8::MAX) {
        Some(at) => (&start[..at], Some(start[at] + 1)),
        None => (start, None),
    }
}

pub(super) fn write(out: &mut ByteWriter, delta: &Delta) {
    let mut encoder = SectionEncoder {
        out,
        last: Last::default(),
        written: WrittenParts::default(),
    };
    let date = delta.operations.date;
    let flags = flag(HAS_POSITIONS, delta.has_positions) | flag(HAS_DATE, date.is_some());
    encoder.out.put([flags as u8]);
    encoder.out.number(delta.operations.heads.len() as u64);
    for head in &delta.operations.heads {
        encoder.head(head);
    }
    if let Some(date) = date {
        encoder.out.nanos(date);
        (encoder.out).list(&delta.operations.clients, |out, client| out.client(client));
    }
    encoder.out.number(delta.operations.list.len() as u64);
    encoder.out.number(delta.operations.names.len() as u64);
    encoder.out.number(delta.sections.len() as u64);
    for section in &delta.sections {
        encoder.section(section, delta.has_positions);
        encoder.out.number(section.operations.len() as u64);
        for operation in delta.operations.of(section) {
            encoder.operation(operation, &delta.operations.names);
        }
    }
}

struct SectionEncoder<'w, 'd> {
    out: &'w mut ByteWriter,
    last: Last,
    written: WrittenParts<'d>,
}

/// Writes the kind and flags of an operation, and its time.
#[cfg_attr(not(debug_assertions), inline(always))]
fn write_tag(out: &mut ByteWriter, tag: u64, last: &mut u64, time: Timestamp) {
    if time.as_nanos() == *last {
        out.number(tag);
    } else {
        out.number(tag | HAS_TIME);
        out.difference(last, time.as_nanos());
    }
}

impl<'d> SectionEncoder<'_, 'd> {
    fn id(&mut self, id: HolderId) {
        self.out.difference(&mut self.last.owner, id.owner().0);
        self.out.difference(&mut self.last.number, id.number());
    }

    fn head(&mut self, head: &OperationHead) {
        let flags = flag(IS_PREPARED, head.is_prepared)
            | flag(HAS_AGE, head.age.is_some())
            | flag(IS_RENEWED, head.renewed_until != Timestamp::ZERO)
            | flag(HAS_UNDONE, !head.undone.is_empty())
            | (head.kind as u64) << HOLDER_KIND_SHIFT;
        self.out.number(flags);
        self.id(head.id);
        let Self { out, last, .. } = self;
        out.difference(&mut last.ttl, head.ttl.0);
        out.difference(&mut last.kept_until, head.kept_until.as_nanos());
        if let Some(age) = head.age {
            out.number(age);
        }
        if flags & IS_RENEWED != 0 {
            out.timestamp(head.renewed_until);
        }
        if flags & HAS_UNDONE != 0 {
            out.number(head.undone.start);
            out.number(head.undone.end);
        }
    }

    fn position(&mut self, span: &Span) {
        let (first, more) = position_in(span);
        let position = &mut self.last.position;
        let shared = shared_start(first, position);
        position.truncate(shared);
        position.extend_from_slice(&first[shared..]);
        position.extend(more);
        debug_assert!(span.has(position), "the position names this shard");
        self.out.put([shared as u8]);
        self.out.whole_string(&position[shared..]);
    }

    fn section(&mut self, section: &'d Section, has_positions: bool) {
        let flags = flag(
            HAS_SPAN,
            !has_positions || !matches!(section.start, Start::Previous),
        ) | flag(HAS_EPOCH, section.version.epoch != self.last.epoch)
            | flag(HAS_CUT_TIME, section.time.as_nanos() != self.last.cut_at)
            | flag(HAS_CHANGES, !section.has_only_operations());
        self.out.put([flags as u8]);
        if flags & HAS_SPAN == 0 {
            self.position(&section.span);
        } else {
            self.out.span(&section.span);
            self.out.start(&section.start);
        }
        let Self { out, last, written } = self;
        if flags & HAS_EPOCH != 0 {
            last.epoch = section.version.epoch;
            out.epoch(last.epoch);
        }
        out.number(section.version.number);
        if flags & HAS_CUT_TIME != 0 {
            out.difference(&mut last.cut_at, section.time.as_nanos());
        }
        if let Some(changes) = &section.changes {
            out.changes(changes, written);
            out.list(&changes.patches, |out, patch| {
                out.full_row(patch.key, &patch.changed);
                out.list(&patch.ended, |out, token| out.token(*token));
            });
        }
    }

    fn operation(&mut self, operation: &DeltaOperation, names: &GrantNames) {
        let Self { out, last, written } = self;
        match *operation {
            DeltaOperation::Grant { head, ref grant } => {
                let name = names.get(grant.name);
                let mode = u64::from(index_of(grant.mode)) << MODE_SHIFT;
                let flags = flag(HAS_NAME, name.is_some()) | flag(IS_NAME_TOLD, grant.is_name_told);
                let tag = GRANT | flags | mode;
                write_tag(out, tag, &mut last.deadline, grant.deadline);
                out.number(head as u64);
                out.key(grant.key);
                out.difference(&mut last.token, grant.token.0);
                out.number(grant.step);
                if let Some(name) = name {
                    out.whole_string(name);
                }
            }
            DeltaOperation::Renew { head, until } => {
                write_tag(out, RENEW, &mut last.deadline, until);
                out.number(head as u64);
            }
            DeltaOperation::Release {
                id,
                lock: (key, token),
                is_remembered,
            } => {
                out.number(RELEASE | flag(IS_REMEMBERED, is_remembered));
                self.id(id);
                self.out.key(key);
                self.out.difference(&mut self.last.token, token.0);
            }
            DeltaOperation::Commit { id, lock, until } => {
                write_tag(out, END | IS_SHORT, &mut last.remembered_until, until);
                self.id(id);
                self.out.put(lock.to_le_bytes());
            }
            DeltaOperation::End {
                frees,
                until,
                ref end,
            } => {
                let flags = flag(FREES_ALL, frees == Frees::All)
                    | flag(FREES_ALL_AS_RELEASED, frees == Frees::AllAsReleased);
                write_tag(out, END | flags, &mut last.remembered_until, until);
                // The image copies such an end, so a few bytes could stand for any memory.
                if frees == Frees::AllAsReleased {
                    out.whole_end(end);
                } else {
                    out.end(end, written);
                }
            }
        }
    }
}

/// Fills in the content of a delta. The images of `log` tell the shards of its positions.
pub(in crate::node) fn read(
    reader: &mut ByteReader<'_>,
    delta: &mut Delta,
    log: &JournalCore,
) -> Option<()> {
    let flags = reader.flags_up_to(HAS_DATE)?;
    delta.has_positions = flags & HAS_POSITIONS != 0;
    let state = delta.has_positions.then(|| log.state.lock());
    let mut decoder = SectionDecoder {
        reader,
        last: Last::default(),
        known: ReadParts::default(),
    };
    let operations = &mut delta.operations;
    for _ in 0..decoder.reader.length_for(&mut operations.heads)? {
        operations.heads.push(decoder.head()?);
    }
    if flags & HAS_DATE != 0 {
        operations.date = Some(decoder.reader.nanos()?);
        operations.clients = decoder.reader.list(|reader| reader.client(&mut None))?;
    }
    let total = decoder.reader.length_for(&mut operations.list)?;
    let names = usize::try_from(decoder.reader.number()?).ok()?;
    operations.names.reserve(names.min(decoder.reader.len()));
    for _ in 0..decoder.reader.length_for(&mut delta.sections)? {
        decoder.section(state.as_deref(), &mut delta.sections, operations)?;
    }
    (operations.list.len() == total).then_some(())
}

/// Each method returns `None` if the bytes end, or are not of that form.
struct SectionDecoder<'r, 'b> {
    reader: &'r mut ByteReader<'b>,
    last: Last,
    known: ReadParts,
}

#[cfg_attr(not(debug_assertions), inline(always))]
fn read_time(reader: &mut ByteReader<'_>, is_new: bool, last: &mut u64) -> Option<Timestamp> {
    if is_new {
        reader.difference(last)?;
    }
    Some(Timestamp::from_nanos(*last))
}

#[inline(never)]
fn read_changes(reader: &mut ByteReader<'_>, known: &mut ReadParts) -> Option<SectionChanges> {
    let mut changes = reader.changes(known)?;
    changes.patches = reader.list(read_patch)?;
    let are_apart = changes.patches.is_sorted_by(|one, next| one.key < next.key);
    are_apart.then_some(changes)
}

fn read_patch(reader: &mut ByteReader<'_>) -> Option<Patch> {
    let (key, changed) = reader.full_row()?;
    let ended = reader.list(ByteReader::token)?;
    ended.is_sorted().then_some(Patch {
        key,
        ended,
        changed,
    })
}

impl SectionDecoder<'_, '_> {
    #[inline]
    fn id(&mut self) -> Option<HolderId> {
        let owner = self.reader.difference(&mut self.last.owner)?;
        let number = self.reader.difference(&mut self.last.number)?;
        Some(HolderId::new(owner, number))
    }

    #[inline]
    fn token(&mut self) -> Option<Token> {
        let token = self.reader.difference(&mut self.last.token)?;
        Some(FencingToken::new(token).ok()?.to_token())
    }

    #[inline]
    fn index_below(&mut self, count: usize) -> Option<usize> {
        let index = usize::try_from(self.reader.number()?).ok()?;
        (index < count).then_some(index)
    }

    fn head(&mut self) -> Option<OperationHead> {
        let flags = self.reader.number()?;
        let mut head = OperationHead {
            kind: HolderKind::from_code(flags >> HOLDER_KIND_SHIFT)?,
            id: self.id()?,
            ttl: Nanos(self.reader.difference(&mut self.last.ttl)?),
            kept_until: read_time(self.reader, true, &mut self.last.kept_until)?,
            age: None,
            renewed_until: Timestamp::ZERO,
            undone: 0..0,
            is_prepared: flags & IS_PREPARED != 0,
        };
        if flags & HAS_AGE != 0 {
            head.age = Some(self.reader.number()?);
        }
        if flags & IS_RENEWED != 0 {
            head.renewed_until = self.reader.timestamp()?;
        }
        if flags & HAS_UNDONE != 0 {
            head.undone = self.reader.number()?..self.reader.number()?;
        }
        Some(head)
    }

    fn span_at_position(&mut self, state: &JournalState) -> Option<Span> {
        let position = &mut self.last.position;
        let [shared] = self.reader.take()?;
        position.truncate(position.get(..shared.into())?.len());
        position.extend_from_slice(self.reader.whole_string()?);
        Some(state.images.find(position)?.0.clone())
    }

    fn section(
        &mut self,
        state: Option<&JournalState>,
        sections: &mut Vec<Section>,
        operations: &mut Operations,
    ) -> Option<()> {
        let flags = self
            .reader
            .number()
            .filter(|&flags| flags < 2 * HAS_CHANGES)?;
        let (span, start) = if flags & HAS_SPAN == 0 {
            (self.span_at_position(state?)?, Start::Previous)
        } else {
            let span = self.reader.span()?;
            let start = self.reader.start()?;
            if state.is_some() && start == Start::Previous {
                return None;
            }
            (span, start)
        };
        let Self {
            reader,
            last,
            known,
        } = self;
        if flags & HAS_EPOCH != 0 {
            last.epoch = reader.epoch()?;
        }
        let version = Version::checked(last.epoch, reader.number()?)?;
        let time = read_time(reader, flags & HAS_CUT_TIME != 0, &mut last.cut_at)?;
        let changes = if flags & HAS_CHANGES == 0 {
            None
        } else {
            read_changes(reader, known)?.boxed()
        };
        let first = operations.list.len();
        for _ in 0..reader.number()? {
            self.operation(operations)?;
        }
        sections.push(Section {
            span,
            version,
            time,
            start,
            changes,
            operations: first..operations.list.len(),
        });
        Some(())
    }

    fn operation(&mut self, operations: &mut Operations) -> Option<()> {
        let Operations {
            heads, list, names, ..
        } = operations;
        let tag = self.reader.number()?;
        let has_time = tag & HAS_TIME != 0;
        list.push(match (tag & KIND, tag & !(KIND | HAS_TIME)) {
            (GRANT, _) => {
                let deadline = read_time(self.reader, has_time, &mut self.last.deadline)?;
                DeltaOperation::Grant {
                    head: self.index_below(heads.len())?,
                    grant: self.grant(tag, deadline, names)?,
                }
            }
            (RENEW, 0) => DeltaOperation::Renew {
                until: read_time(self.reader, has_time, &mut self.last.deadline)?,
                head: self.index_below(heads.len())?,
            },
            (RELEASE, 0) => DeltaOperation::Release {
                id: self.id()?,
                lock: (self.reader.key()?, self.token()?),
                is_remembered: tag & IS_REMEMBERED != 0,
            },
            (END, IS_SHORT) => DeltaOperation::Commit {
                until: read_time(self.reader, has_time, &mut self.last.remembered_until)?,
                id: self.id()?,
                lock: self.reader.hash()?,
            },
            (END, flags) => {
                let until = read_time(self.reader, has_time, &mut self.last.remembered_until)?;
                let (frees, end) = match flags {
                    0 => (Frees::Named, self.reader.end(&mut self.known)?),
                    FREES_ALL => (Frees::All, self.reader.end(&mut self.known)?),
                    FREES_ALL_AS_RELEASED => (Frees::AllAsReleased, self.reader.whole_end()?),
                    _ => return None,
                };
                DeltaOperation::End { frees, until, end }
            }
            _ => return None,
        });
        Some(())
    }

    fn grant(
        &mut self,
        tag: u64,
        deadline: Timestamp,
        names: &mut GrantNames,
    ) -> Option<PlainGrant> {
        let mode = MODES.get(usize::try_from((tag & !IS_NAME_TOLD) >> MODE_SHIFT).ok()?);
        Some(PlainGrant {
            mode: *mode.filter(|mode| !matches!(mode, Mode::Permit { .. }))?,
            key: self.reader.key()?,
            token: self.token()?,
            deadline,
            step: self.reader.number()?,
            is_name_told: tag & IS_NAME_TOLD != 0,
            name: names.add(if tag & HAS_NAME == 0 {
                None
            } else {
                Some(self.reader.whole_string()?)
            }),
        })
    }
}
