//! The bytes of a change of the map. `log.rs` puts them into entries.
//!
//! Numbers are the compact ones of `node/bytes.rs`: unsigned LEB128. Bytes are a number, and so
//! many bytes.
//!
//! A change has these parts:
//!
//! - settings: numbers for the cluster id, the fingerprint's low and high half, and the term in
//!   nanoseconds
//! - flags, one byte: 1 the spread is uneven, 2 the members follow, 4 the cluster has a journal, 8
//!   the terms are mixed
//! - members: their count; for each its session, the index at which it joined, flags, its address,
//!   and what its flags announce. These are 1 it is leaving, 2 it only routes, 4 it is fenced, 8 it
//!   is unfit, 16 it is evicted, 32 its term follows (otherwise it has that of the settings), and
//!   64 the lists of the sessions that it accuses and answers follow
//! - shards: records in rising order, to the end. Each replaces all shards that it overlaps
//!
//! A record begins with a byte of flags, and leaves out what the record before it implies:
//!
//! | flag | follows if it is set | otherwise |
//! |---|---|---|
//! | 1 | nothing; the bounds are keys, as bytes | the bounds are slots, as numbers |
//! | 2 | the start | the end of the record before |
//! | (always) | the end; no bytes for keys without an end | |
//! | 4 | the owner | as before |
//! | 8 | the epoch | as before |
//! | 16 | the phase | as before |
//! | 32 | the pin: an address, or no bytes | as before; none for the first record |
//!
//! The phases are 0 served, 1 opening, 2 changing, 3 departing and the target, 4 arriving and the
//! blob range, 5 offered and the target, 6 recovering and the stream, and 7 vacant.
//!
//! If a session is listed twice, its last listing counts. Stored entries may have such a first
//! listing, whose address is a list of messages that no member reads.

use std::time::Duration;

use super::record::{BlobRange, MapRecord, ShardPhase, SpanBound, are_in_order, bounds};
use super::{ClusterSettings, Map, MemberFitness, Membership};
use crate::node::Span;
use crate::node::bytes::{ByteReader, ByteWriter};
use crate::node::cluster::SessionId;
use crate::types::{Epoch, SlabMap};

const UNEVEN: u8 = 1;
const MEMBERS: u8 = 2;
const JOURNAL: u8 = 4;
const MIXED_TERMS: u8 = 8;

const LEAVING: u8 = 1;
const ONLY_ROUTES: u8 = 2;
const FENCED: u8 = 4;
const UNFIT: u8 = 8;
const EVICTED: u8 = 16;
const OWN_TERM: u8 = 32;
const ACCUSATIONS: u8 = 64;
const MEMBER_FLAGS: u8 = 127;

const KEYS: u8 = 1;
const START: u8 = 2;
const OWNER: u8 = 4;
const EPOCH: u8 = 8;
const PHASE: u8 = 16;
const PIN: u8 = 32;

/// The change from one map to the next. From an empty map, it is a snapshot.
pub(crate) fn encode(base: &Map, next: &Map) -> Vec<u8> {
    let mut out = ByteWriter::unframed(0);
    let settings = next.settings;
    out.number(settings.cluster_id);
    out.number(settings.fingerprint as u64);
    out.number((settings.fingerprint >> 64) as u64);
    out.number(settings.term.as_nanos() as u64);
    let has_members = next.members != base.members;
    out.put([flag(UNEVEN, next.is_uneven)
        | flag(MEMBERS, has_members)
        | flag(JOURNAL, settings.has_journal)
        | flag(MIXED_TERMS, next.has_mixed_terms)]);
    if has_members {
        out.number(next.members.len() as u64);
        for (session, member) in &next.members {
            out.number(session.get());
            put_member(&mut out, member, settings.term);
        }
    }
    let mut before = None;
    for record in next.shards.missing_in(&base.shards) {
        put_record(&mut out, record, before);
        before = Some(record);
    }
    out.into_bytes()
}

/// The map after that change, or `None` if the bytes are no change.
pub(crate) fn decode(base: &Map, bytes: &[u8]) -> Option<Map> {
    let mut input = ByteReader::unframed(bytes);
    let cluster_id = input.number()?;
    let fingerprint = u128::from(input.number()?) | u128::from(input.number()?) << 64;
    let term = Duration::from_nanos(input.number()?);
    let flags = read_flags(&mut input, UNEVEN | MEMBERS | JOURNAL | MIXED_TERMS)?;
    let settings = ClusterSettings {
        cluster_id,
        fingerprint,
        term,
        has_journal: flags & JOURNAL != 0,
    };
    let members = if flags & MEMBERS == 0 {
        base.members.clone()
    } else {
        read_members(&mut input, term)?
    };
    let mut changed: Vec<MapRecord> = Vec::new();
    while !input.rest().is_empty() {
        changed.push(read_record(&mut input, changed.last())?);
    }
    if !are_in_order(changed.iter().map(|record| &record.span)) {
        return None;
    }
    let mut shards = base.shards.clone();
    shards.extend(changed);
    Some(Map {
        settings,
        is_uneven: flags & UNEVEN != 0,
        has_mixed_terms: flags & MIXED_TERMS != 0,
        members,
        shards,
    })
}

pub(crate) fn flag(bit: u8, is_set: bool) -> u8 {
    if is_set { bit } else { 0 }
}

fn put_member(out: &mut ByteWriter, member: &Membership, usual_term: Duration) {
    let has_accusations = !member.accused.is_empty() || !member.answered.is_empty();
    let flags = flag(LEAVING, member.is_leaving)
        | flag(ONLY_ROUTES, member.only_routes)
        | flag(FENCED, member.is_fenced)
        | flag(UNFIT, member.standing == MemberFitness::Unfit)
        | flag(EVICTED, member.standing == MemberFitness::Evicted)
        | flag(OWN_TERM, member.term != usual_term)
        | flag(ACCUSATIONS, has_accusations);
    out.number(member.joined);
    out.put([flags]);
    out.whole_string(member.address.as_bytes());
    if flags & OWN_TERM != 0 {
        out.number(member.term.as_nanos() as u64);
    }
    if has_accusations {
        for sessions in [&member.accused, &member.answered] {
            out.list(sessions, |out, session| out.number(session.get()));
        }
    }
}

fn put_bound(out: &mut ByteWriter, bound: SpanBound<'_>) {
    match bound {
        SpanBound::Slot(slot) => out.number(slot.into()),
        SpanBound::Key(key) => out.whole_string(key),
        SpanBound::Unbounded => out.whole_string(&[]),
    }
}

/// A span alone: flag 1 as for a record, the start, and the end.
pub(crate) fn encode_span(span: &Span) -> Vec<u8> {
    let (start, end) = bounds(span);
    let mut out = ByteWriter::unframed(0);
    out.put([flag(KEYS, matches!(start, SpanBound::Key(_)))]);
    put_bound(&mut out, start);
    put_bound(&mut out, end);
    out.into_bytes()
}

pub(crate) fn decode_span(bytes: &[u8]) -> Option<Span> {
    let mut input = ByteReader::unframed(bytes);
    let flags = read_flags(&mut input, KEYS)?;
    span_of(
        read_bound(&mut input, flags)?,
        read_bound(&mut input, flags)?,
    )
}

fn span_of(start: SpanBound<'_>, end: SpanBound<'_>) -> Option<Span> {
    match (start, end) {
        (SpanBound::Slot(start), SpanBound::Slot(end)) => Some(Span::slots(start..end)),
        (SpanBound::Key(start), SpanBound::Key(end)) => Some(Span::keys(start, end)),
        _ => None,
    }
}

fn put_record(out: &mut ByteWriter, record: &MapRecord, before: Option<&MapRecord>) {
    let (start, end) = bounds(&record.span);
    let flags = flag(KEYS, matches!(start, SpanBound::Key(_)))
        | flag(
            START,
            before.is_none_or(|last| bounds(&last.span).1 != start),
        )
        | flag(OWNER, before.is_none_or(|last| last.owner != record.owner))
        | flag(EPOCH, before.is_none_or(|last| last.epoch != record.epoch))
        | flag(PHASE, before.is_none_or(|last| last.phase != record.phase))
        | flag(
            PIN,
            before.and_then(|last| last.pin.as_ref()) != record.pin.as_ref(),
        );
    out.put([flags]);
    if flags & START != 0 {
        put_bound(out, start);
    }
    put_bound(out, end);
    if flags & OWNER != 0 {
        out.number(record.owner.get());
    }
    if flags & EPOCH != 0 {
        out.number(record.epoch.0);
    }
    if flags & PHASE != 0 {
        let numbers: &[u64] = match record.phase {
            ShardPhase::Served => &[0],
            ShardPhase::Opening => &[1],
            ShardPhase::Changing => &[2],
            ShardPhase::Departing(target) => &[3, target.get()],
            ShardPhase::Arriving(blob_range) => {
                &[4, blob_range.sender.get(), blob_range.first, blob_range.end]
            }
            ShardPhase::Offered(target) => &[5, target.get()],
            ShardPhase::Recovering(source) => &[6, source.get()],
            ShardPhase::Vacant => &[7],
        };
        for number in numbers {
            out.number(*number);
        }
    }
    if flags & PIN != 0 {
        out.whole_string(record.pin.as_deref().unwrap_or_default().as_bytes());
    }
}

fn read_flags(input: &mut ByteReader<'_>, known: u8) -> Option<u8> {
    let [byte] = input.take()?;
    (byte & !known == 0).then_some(byte)
}

fn read_text<'a>(input: &mut ByteReader<'a>) -> Option<&'a str> {
    str::from_utf8(input.whole_string()?).ok()
}

fn read_session(input: &mut ByteReader<'_>) -> Option<SessionId> {
    SessionId::new(input.number()?)
}

fn read_members(
    input: &mut ByteReader<'_>,
    usual_term: Duration,
) -> Option<SlabMap<SessionId, Membership>> {
    let mut members = SlabMap::new();
    for _ in 0..input.number()? {
        let session = read_session(input)?;
        let joined = input.number()?;
        let flags = read_flags(input, MEMBER_FLAGS)?;
        let mut member = Membership {
            joined,
            is_leaving: flags & LEAVING != 0,
            only_routes: flags & ONLY_ROUTES != 0,
            is_fenced: flags & FENCED != 0,
            standing: match flags & (UNFIT | EVICTED) {
                0 => MemberFitness::Fit,
                UNFIT => MemberFitness::Unfit,
                // Only a fenced member may lose its session early.
                EVICTED if flags & FENCED != 0 => MemberFitness::Evicted,
                _ => return None,
            },
            address: read_text(input)?.to_owned(),
            term: usual_term,
            ..Membership::default()
        };
        if flags & OWN_TERM != 0 {
            member.term = Duration::from_nanos(input.number()?);
        }
        if flags & ACCUSATIONS != 0 {
            member.accused = input.list(read_session)?;
            member.answered = input.list(read_session)?;
        }
        members.insert(session, member);
    }
    Some(members)
}

fn read_bound<'a>(input: &mut ByteReader<'a>, flags: u8) -> Option<SpanBound<'a>> {
    Some(match flags & KEYS {
        0 => SpanBound::Slot(input.number()?.try_into().ok()?),
        _ => SpanBound::Key(input.whole_string()?),
    })
}

fn read_phase(input: &mut ByteReader<'_>) -> Option<ShardPhase> {
    Some(match input.number()? {
        0 => ShardPhase::Served,
        1 => ShardPhase::Opening,
        2 => ShardPhase::Changing,
        3 => ShardPhase::Departing(read_session(input)?),
        4 => ShardPhase::Arriving(BlobRange {
            sender: read_session(input)?,
            first: input.number()?,
            end: input.number()?,
        }),
        5 => ShardPhase::Offered(read_session(input)?),
        6 => ShardPhase::Recovering(read_session(input)?),
        7 => ShardPhase::Vacant,
        _ => return None,
    })
}

fn read_record(input: &mut ByteReader<'_>, before: Option<&MapRecord>) -> Option<MapRecord> {
    let flags = read_flags(input, KEYS | START | OWNER | EPOCH | PHASE | PIN)?;
    let start = match flags & START {
        0 => bounds(&before?.span).1,
        _ => read_bound(input, flags)?,
    };
    Some(MapRecord {
        span: span_of(start, read_bound(input, flags)?)?,
        owner: match flags & OWNER {
            0 => before?.owner,
            _ => read_session(input)?,
        },
        // No node has an epoch this high, so sums of epochs can't overflow.
        epoch: match flags & EPOCH {
            0 => before?.epoch,
            _ => input.number().filter(|epoch| epoch >> 63 == 0).map(Epoch)?,
        },
        phase: match flags & PHASE {
            0 => before?.phase,
            _ => read_phase(input)?,
        },
        pin: match flags & PIN {
            0 => before.and_then(|last| last.pin.clone()),
            _ => Some(read_text(input)?)
                .filter(|pin| !pin.is_empty())
                .map(Into::into),
        },
    })
}
