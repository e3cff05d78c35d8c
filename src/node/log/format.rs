//! The bytes of the entries and snapshots of a log: format 101.
//!
//! They are compact frames (`node/bytes.rs`) with the magic of a journal's deltas, whose formats
//! count from 1. A log may begin with such deltas (`LogBuilder::above_epoch`).
//!
//! A frame has the fingerprint of the cluster `u128`, the id of the log `u64`, a kind `u8`, and:
//!
//! | kind | content |
//! |---|---|
//! | 0, claim | tip, leads, flag of urgency, nonce, name, list of spans, epoch |
//! | 1, probe | tip |
//! | 2, command | tip, time, action |
//! | 3, message | the peer that sends it, and the message |
//! | 4, snapshot | the fields of [`ReplicatedState`] in their order, and the journal's snapshot |
//!
//! An action or a message is the index of its variant `u8`, and its fields in their order. Numbers
//! are `u64`, a flag is a byte, a map is a sorted list of pairs, and bytes are a string that shares
//! nothing.

use super::entry::{
    Action, Body, LeadClaim, LeaderCommand, Message, PeerLog, Piece, Receipt, ReplicaEntry,
    ShipmentAttempt, Tip,
};
use super::error::LogError;
use super::state::{DepartedSpan, ReplicatedState};
use super::transit::{Departure, IncomingShard};
use crate::node::Node;
use crate::node::bytes::{ByteReader, ByteWriter, FrameKind};
use crate::routing::{Routing, ShardError, Span, SpanMap};
use crate::types::{Epoch, SlabMap, Timestamp};

const FORMAT: u32 = 101;
const FRAME: FrameKind = FrameKind {
    magic: *b"tenureJD",
    known: FORMAT,
    compact_from: FORMAT,
};
const SNAPSHOT: u8 = 4;
/// Enough for the fields of a command, and the frame.
const OVERHEAD: usize = 112;

pub(super) struct Snapshot<'b> {
    pub(super) log: u64,
    pub(super) state: ReplicatedState,
    pub(super) locks: &'b [u8],
}

/// Whether the bytes are a bare delta or snapshot of a journal.
pub(super) fn is_of_journal(bytes: &[u8]) -> bool {
    let format = bytes
        .strip_prefix(&FRAME.magic)
        .and_then(<[u8]>::first_chunk);
    format.is_some_and(|format| u32::from_le_bytes(*format) < FORMAT)
}

/// The checksum at the end of a frame. It is zero for an entry without bytes.
pub(super) fn checksum_of(bytes: &[u8]) -> u64 {
    bytes.last_chunk().copied().map_or(0, u64::from_le_bytes)
}

fn begin(node: &Node, log: u64, length: usize) -> ByteWriter {
    let mut out = ByteWriter::new(FRAME, FRAME.known, OVERHEAD + length);
    out.put(node.fingerprint.to_le_bytes());
    out.number(log);
    out
}

pub(super) fn write_entry(node: &Node, entry: &ReplicaEntry<'_>) -> Vec<u8> {
    let length = match &entry.body {
        Body::Command(LeaderCommand {
            action: Action::Delta(bytes),
            ..
        }) => bytes.len(),
        _ => 0,
    };
    let mut out = begin(node, entry.log, length);
    match &entry.body {
        Body::Claim(claim) => {
            out.put([0]);
            write_tip(&mut out, claim.tip);
            out.number(claim.leads);
            out.put([claim.is_urgent.into()]);
            out.number(claim.nonce);
            out.number(claim.name);
            out.list(&claim.spans, ByteWriter::span);
            out.epoch(claim.above);
        }
        Body::Probe(tip) => {
            out.put([1]);
            write_tip(&mut out, *tip);
        }
        Body::Command(command) => {
            out.put([2]);
            write_tip(&mut out, command.tip);
            out.timestamp(command.time);
            write_action(&mut out, &command.action);
        }
        Body::Message(from, message) => {
            out.put([3]);
            write_peer(&mut out, *from);
            write_message(&mut out, message);
        }
    }
    let bytes = out.finish();
    debug_assert_eq!(read_entry(node, &bytes).as_ref(), Ok(entry));
    bytes
}

fn write_tip(out: &mut ByteWriter, tip: Tip) {
    out.number(tip.count);
    out.number(tip.digest);
}

#[inline(never)]
fn write_peer(out: &mut ByteWriter, peer: PeerLog) {
    out.number(peer.id);
    out.number(peer.identity);
}

#[inline(never)]
fn write_attempt(out: &mut ByteWriter, attempt: ShipmentAttempt) {
    out.number(attempt.departure);
    out.number(attempt.lead);
}

fn write_action(out: &mut ByteWriter, action: &Action<'_>) {
    match action {
        Action::Stay => out.put([0]),
        Action::Delta(bytes) => {
            out.put([1]);
            out.whole_string(bytes);
        }
        Action::Split(left, right) => {
            out.put([2]);
            out.span(left);
            out.span(right);
        }
        Action::Merge(left, right) => {
            out.put([3]);
            out.span(left);
            out.span(right);
        }
        Action::Raise { span, above } => {
            out.put([4]);
            out.span(span);
            out.epoch(*above);
        }
        Action::Yield => out.put([5]),
        Action::Leave { span, to } => {
            out.put([6]);
            out.span(span);
            write_peer(out, *to);
        }
    }
}

fn write_message(out: &mut ByteWriter, message: &Message<'_>) {
    match message {
        Message::Offer { nonce } => {
            out.put([0]);
            out.number(*nonce);
        }
        Message::Accept { nonce } => {
            out.put([1]);
            out.number(*nonce);
        }
        Message::Piece(piece) => {
            out.put([2]);
            out.number(piece.recipient);
            write_attempt(out, piece.attempt);
            out.number(piece.offset);
            out.whole_string(piece.bytes);
            out.option(piece.shard.as_ref(), |out, (span, epoch)| {
                out.span(span);
                out.epoch(*epoch);
            });
        }
        Message::Receipt(receipt) => {
            out.put([3]);
            out.number(receipt.recipient);
            write_attempt(out, receipt.attempt);
            out.option(receipt.missing_from, ByteWriter::number);
        }
    }
}

pub(super) fn write_snapshot(
    node: &Node,
    log: u64,
    state: &ReplicatedState,
    locks: &[u8],
) -> Vec<u8> {
    let mut out = begin(node, log, locks.len());
    out.put([SNAPSHOT]);
    out.number(state.applied);
    write_tip(&mut out, state.tip);
    out.number(state.leads);
    out.number(state.identity);
    out.option(state.leader, ByteWriter::number);
    out.number(state.silent_leads);
    out.put([state.has_yielded.into()]);
    out.number(state.shards.iter().count() as u64);
    for (span, epoch) in state.shards.iter() {
        out.span(span);
        out.epoch(*epoch);
    }
    out.number(state.left.iter().count() as u64);
    for (span, left) in state.left.iter() {
        out.span(span);
        out.option(left.to, ByteWriter::number);
        out.epoch(left.epoch);
    }
    out.number(state.departures.len() as u64);
    for (to, departure) in &state.departures {
        write_peer(&mut out, *to);
        out.number(departure.number);
        out.span(&departure.span);
        out.epoch(departure.epoch);
        out.whole_string(&departure.locks);
    }
    out.number(state.arrivals.len() as u64);
    for (from, arrival) in &state.arrivals {
        out.number(*from);
        write_attempt(&mut out, arrival.attempt);
        out.option(arrival.pieces.as_deref(), ByteWriter::whole_string);
    }
    out.whole_string(locks);
    out.finish()
}

/// Time and memory are linear in the number of bytes.
pub(super) fn read_entry<'b>(node: &Node, bytes: &'b [u8]) -> Result<ReplicaEntry<'b>, LogError> {
    let parser = Parser::new(node, bytes)?.filter(|parser| parser.kind != SNAPSHOT);
    let mut parser = parser.ok_or(LogError::NotAnEntry)?;
    let body = parser.body();
    Ok(ReplicaEntry {
        log: parser.log,
        body: parser.finish(body)?,
    })
}

pub(super) fn read_snapshot<'b>(node: &Node, bytes: &'b [u8]) -> Result<Snapshot<'b>, LogError> {
    let parser = Parser::new(node, bytes)?.filter(|parser| parser.kind == SNAPSHOT);
    let mut parser = parser.ok_or(LogError::NotASnapshot)?;
    let snapshot = parser.snapshot();
    Ok(parser.finish(snapshot)?)
}

/// Each method returns `None` if the bytes end, or are not of that form.
struct Parser<'b> {
    reader: ByteReader<'b>,
    routing: Routing,
    log: u64,
    kind: u8,
}

impl<'b> Parser<'b> {
    /// `None` if the bytes are no such frame.
    fn new(node: &Node, bytes: &'b [u8]) -> Result<Option<Self>, ShardError> {
        let mut reader = match ByteReader::new(bytes, FRAME) {
            Ok((_, reader)) => reader,
            Err(ShardError::NotAnExport) => return Ok(None),
            Err(error) => return Err(error),
        };
        if reader.take() != Some(node.fingerprint.to_le_bytes()) {
            return Err(ShardError::ForeignExport);
        }
        let (Some(log), Some([kind])) = (reader.number(), reader.take()) else {
            return Ok(None);
        };
        Ok(Some(Self {
            reader,
            routing: node.routing,
            log,
            kind,
        }))
    }

    fn finish<T>(&self, read: Option<T>) -> Result<T, ShardError> {
        match read {
            Some(content) if self.reader.len() == 0 => Ok(content),
            _ => Err(ShardError::malformed("no replica writes such fields")),
        }
    }

    fn epoch(&mut self) -> Option<Epoch> {
        self.number().map(Epoch)
    }

    fn number(&mut self) -> Option<u64> {
        self.reader.number()
    }

    fn flag(&mut self) -> Option<bool> {
        Some(self.reader.option(|_| Some(()))?.is_some())
    }

    fn span(&mut self) -> Option<Span> {
        self.reader
            .span()
            .filter(|span| self.routing.check(span).is_ok())
    }

    fn map<K: Ord, V>(
        &mut self,
        key: impl Fn(&mut Self) -> Option<K>,
        value: impl Fn(&mut Self) -> Option<V>,
    ) -> Option<SlabMap<K, V>> {
        let mut map = SlabMap::new();
        for _ in 0..self.number()? {
            map.insert(key(self)?, value(self)?);
        }
        Some(map)
    }

    fn by_span<T>(&mut self, read: impl Fn(&mut Self) -> Option<T>) -> Option<SpanMap<T>> {
        let mut pairs = vec![];
        for _ in 0..self.number()? {
            pairs.push((self.span()?, read(self)?));
        }
        SpanMap::of_sorted(pairs)
    }

    fn tip(&mut self) -> Option<Tip> {
        Some(Tip {
            count: self.number()?,
            digest: self.number()?,
        })
    }

    fn peer(&mut self) -> Option<PeerLog> {
        Some(PeerLog {
            id: self.number()?,
            identity: self.number()?,
        })
    }

    fn attempt(&mut self) -> Option<ShipmentAttempt> {
        Some(ShipmentAttempt {
            departure: self.number()?,
            lead: self.number()?,
        })
    }

    fn body(&mut self) -> Option<Body<'b>> {
        Some(match self.kind {
            0 => Body::Claim(LeadClaim {
                tip: self.tip()?,
                leads: self.number()?,
                is_urgent: self.flag()?,
                nonce: self.number()?,
                name: self.number()?,
                spans: self.by_span(|_| Some(()))?.spans_in(&self.routing.whole()),
                above: self.epoch()?,
            }),
            1 => Body::Probe(self.tip()?),
            2 => Body::Command(LeaderCommand {
                tip: self.tip()?,
                time: Timestamp::from_nanos(self.number()?),
                action: self.action()?,
            }),
            3 => Body::Message(self.peer()?, self.message()?),
            _ => return None,
        })
    }

    fn action(&mut self) -> Option<Action<'b>> {
        Some(match self.reader.take()? {
            [0] => Action::Stay,
            [1] => Action::Delta(self.reader.whole_string()?),
            [2] => Action::Split(self.span()?, self.span()?),
            [3] => Action::Merge(self.span()?, self.span()?),
            [4] => Action::Raise {
                span: self.span()?,
                above: self.epoch()?,
            },
            [5] => Action::Yield,
            [6] => Action::Leave {
                span: self.span()?,
                to: self.peer()?,
            },
            _ => return None,
        })
    }

    fn message(&mut self) -> Option<Message<'b>> {
        Some(match self.reader.take()? {
            [0] => Message::Offer {
                nonce: self.number()?,
            },
            [1] => Message::Accept {
                nonce: self.number()?,
            },
            [2] => Message::Piece(Piece {
                recipient: self.number()?,
                attempt: self.attempt()?,
                offset: self.number()?,
                bytes: self.reader.whole_string()?,
                shard: if self.flag()? {
                    Some((self.span()?, self.epoch()?))
                } else {
                    None
                },
            }),
            [3] => Message::Receipt(Receipt {
                recipient: self.number()?,
                attempt: self.attempt()?,
                missing_from: self.reader.option(ByteReader::number)?,
            }),
            _ => return None,
        })
    }

    fn left(&mut self) -> Option<DepartedSpan> {
        Some(DepartedSpan {
            to: self.reader.option(ByteReader::number)?,
            epoch: self.epoch()?,
        })
    }

    fn departure(&mut self) -> Option<Departure> {
        Some(Departure {
            number: self.number()?,
            span: self.span()?,
            epoch: self.epoch()?,
            locks: self.reader.whole_string()?.to_vec(),
        })
    }

    fn arrival(&mut self) -> Option<IncomingShard> {
        Some(IncomingShard {
            attempt: self.attempt()?,
            pieces: self
                .reader
                .option(ByteReader::whole_string)?
                .map(<[u8]>::to_vec),
        })
    }

    fn snapshot(&mut self) -> Option<Snapshot<'b>> {
        let state = ReplicatedState {
            applied: self.number()?,
            tip: self.tip()?,
            leads: self.number()?,
            identity: self.number()?,
            leader: self.reader.option(ByteReader::number)?,
            silent_leads: self.number()?,
            has_yielded: self.flag()?,
            shards: self.by_span(Self::epoch)?,
            left: self.by_span(Self::left)?,
            departures: self.map(Self::peer, Self::departure)?,
            arrivals: self.map(Self::number, Self::arrival)?,
        };
        let has_spans = state.shards.iter().next().is_some() || state.left.iter().next().is_some();
        let is_in_both = state
            .left
            .iter()
            .any(|(span, _)| state.shards.overlaps(span));
        if state.leads == 0 && has_spans || is_in_both {
            return None;
        }
        Some(Snapshot {
            log: self.log,
            state,
            locks: self.reader.whole_string()?,
        })
    }
}
