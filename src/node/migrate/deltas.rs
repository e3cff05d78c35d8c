//! Deltas and snapshots of formats 1 to 3. Their head and most of their parts are those of today
//! (`journal/format.rs`). Each record in them but a session poses as a transaction (`records.rs`).
//! Apart from that, format 3 is a subset of today's.
//!
//! In formats 1 and 2, a list of sections follows the head. A section has: span, version, time of
//! the cut, start, list of rows, list of locks in spaces, list of holders.
//!
//! # Format 1
//!
//! Its frame is not compact, and it shares no parts. The end of a transaction is a holder in its
//! last phase.
//!
//! - a holder: its head up to the header, list of locks that it has no more, list of its new locks,
//!   list of released locks, option of the time of a heartbeat
//!   - a new lock: the lock, its steps, list of its earlier tokens
//!
//! # Format 2
//!
//! - A new lock of a holder has all its earlier tokens, without the number of those that stay.
//! - A section ends with a list of exclusive grants, and a list of ends.
//!   - a grant: key; token and deadline in eight bytes each; step `u64`; option of its name, which
//!     shares no bytes; its transaction, which is a shared part
//!   - that transaction: id, TTL, time until which it is remembered, option of age `u64`, 1 if it
//!     is prepared or else 0
//!   - an end follows the time until which it is remembered
//! - In a snapshot, the number of sections may end with a needless byte of 0.

use super::records;
use crate::node::bytes::ByteReader;
use crate::node::journal::format::sections;
use crate::node::journal::{
    Delta, DeltaOperation, Frees, HolderChange, HolderHeader, Home, JournalCore, KeyRow, LockSteps,
    OperationHead, Operations, PlainGrant, ReadParts, RecordName, Section, SectionChanges,
};
use crate::node::stored_record::HolderKind;
use crate::types::{FencingToken, Key, Mode, Timestamp, Token};

/// Fills in the content of a delta. Like the functions below, it returns `None` if the bytes end,
/// or are not of that form.
pub(in crate::node) fn read(
    reader: &mut ByteReader<'_>,
    format: u32,
    delta: &mut Delta,
    log: &JournalCore,
) -> Option<()> {
    if format == 3 {
        sections::read(reader, delta, log)?;
    } else {
        read_sections(reader, format, delta)?;
    }
    for section in &mut delta.sections {
        decode_records(section, &mut delta.operations);
    }
    for head in &mut delta.operations.heads {
        let mut undone = vec![head.undone.clone()];
        records::decode(&mut undone, std::iter::empty());
        head.undone = undone.pop().unwrap_or_default();
    }
    Some(())
}

/// Gives the records of a section their roles. It leaves the rollbacks of the heads, which other
/// sections may share.
fn decode_records(section: &mut Section, operations: &mut Operations) {
    let mut changes = section.changes.take().map_or_default(|own| *own);
    for change in &mut changes.holders {
        if let HolderHeader::Caller { role, undone, .. } = &mut change.header {
            let steps = change.listed.iter().flat_map(|(_, own)| &own.steps);
            *role = records::decode(undone, steps.map(|step| step.0));
        }
    }
    for operation in &operations.list[section.operations.clone()] {
        let (head, step) = match operation {
            DeltaOperation::Grant { head, grant } => (*head, Some(grant.step)),
            DeltaOperation::Renew { head, .. } => (*head, None),
            _ => continue,
        };
        let head = &mut operations.heads[head];
        let mut header = head.header();
        if let HolderHeader::Caller { role, undone, .. } = &mut header {
            *role = records::decode(undone, step.into_iter());
            head.kind = head.kind.max(role.kind());
            // A head has no room for these.
            if role.has_decisions() {
                let holder = RecordName::of_caller(head.id);
                let ttl = head.ttl.to_duration();
                let change = HolderChange::new(holder, ttl, head.kept_until, header);
                changes.holders.push(change);
            }
        }
    }
    section.changes = changes.boxed();
}

fn read_sections(reader: &mut ByteReader<'_>, format: u32, delta: &mut Delta) -> Option<()> {
    let mut known = ReadParts::default();
    delta.sections = reader.list(|reader| {
        let mut section = Section::new(
            reader.span()?,
            reader.version()?,
            reader.timestamp()?,
            reader.start()?,
        );
        section.changes = changes(reader, format, &mut known)?.boxed();
        if format == 2 {
            let first = delta.operations.list.len();
            operations(reader, &mut delta.operations, &mut known)?;
            section.operations = first..delta.operations.list.len();
        }
        Some(section)
    })?;
    Some(())
}

fn changes(
    reader: &mut ByteReader<'_>,
    format: u32,
    known: &mut ReadParts,
) -> Option<SectionChanges> {
    let rows = reader.list(ByteReader::row)?;
    Some(SectionChanges {
        ranges: reader.list(ByteReader::range_change)?,
        holders: reader.list(|reader| match format {
            1 => holder_of_format_1(reader),
            _ => holder_of_format_2(reader, &rows, known),
        })?,
        rows,
        patches: vec![],
    })
}

fn holder_of_format_1(reader: &mut ByteReader<'_>) -> Option<HolderChange> {
    let mut change = reader.head_to_header()?;
    change.unlisted = reader.list(ByteReader::lock)?;
    for _ in 0..reader.number()? {
        let lock = reader.lock()?;
        let listing = LockSteps {
            steps: reader.steps()?,
            earlier: earlier_tokens(reader)?,
            ..LockSteps::default()
        };
        change.listed.push((lock, listing));
    }
    change.released = reader.released()?;
    change.prolonged = reader.option(ByteReader::timestamp)?;
    Some(change)
}

fn holder_of_format_2(
    reader: &mut ByteReader<'_>,
    rows: &[(Key, KeyRow)],
    known: &mut ReadParts,
) -> Option<HolderChange> {
    let mut change = reader.head(known)?;
    change.unlisted = reader.list(ByteReader::lock)?;
    for _ in 0..reader.number()? {
        let lock = reader.listed(rows)?;
        let listing = LockSteps {
            kept_steps: reader.number()?.try_into().ok()?,
            steps: reader.steps()?,
            kept_tokens: 0,
            earlier: earlier_tokens(reader)?,
            home: reader.option(ByteReader::span)?.map(Home::span),
            details: None,
        };
        change.listed.push((lock, listing));
    }
    change.released = reader.released()?;
    Some(change)
}

fn earlier_tokens(reader: &mut ByteReader<'_>) -> Option<Vec<Token>> {
    reader.list(|reader| reader.number().map(Token))
}

/// Adds the grants and the ends of one section.
fn operations(
    reader: &mut ByteReader<'_>,
    all: &mut Operations,
    known: &mut ReadParts,
) -> Option<()> {
    for _ in 0..reader.number()? {
        let grant = PlainGrant {
            key: reader.key()?,
            token: FencingToken::new(reader.hash()?).ok()?.to_token(),
            deadline: Timestamp::from_nanos(reader.hash()?),
            step: reader.number()?,
            name: all.names.add(reader.option(ByteReader::whole_string)?),
            is_name_told: false,
            mode: Mode::Exclusive,
        };
        let head = grantee(reader, &mut all.heads)?;
        all.list.push(DeltaOperation::Grant { head, grant });
    }
    for _ in 0..reader.number()? {
        all.list.push(DeltaOperation::End {
            frees: Frees::Named,
            until: reader.timestamp()?,
            end: reader.end(known)?,
        });
    }
    Some(())
}

/// The index of a grant's transaction among the heads.
fn grantee(reader: &mut ByteReader<'_>, heads: &mut Vec<OperationHead>) -> Option<usize> {
    if let Some(at) = reader.reference()? {
        return (at < heads.len()).then_some(at);
    }
    heads.push(OperationHead {
        id: reader.id()?,
        kind: HolderKind::Transaction,
        ttl: reader.nanos()?,
        kept_until: reader.timestamp()?,
        age: reader.option(ByteReader::number)?,
        is_prepared: reader.option(|_| Some(()))?.is_some(),
        renewed_until: Timestamp::ZERO,
        undone: 0..0,
    });
    Some(heads.len() - 1)
}
