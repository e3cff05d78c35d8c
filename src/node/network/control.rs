//! The frames of a connection that are no messages of a node.
//!
//! The dialer says `Hello`. The listener answers with a `Refusal`, or with `Welcome` and `News`. It
//! sends further `News` at any time.
//!
//! `node/bytes.rs` has the compact frame, whose magic is `tenureNW`, and the forms. Its format is
//! the version of the protocol (`wire/frame.rs`). Each side takes a frame of another version for
//! one of another protocol, so no message passes between different versions.
//!
//! - 0, hello: the label of the dialer's node as a string
//! - 1, refusal: 0 for another protocol, or 1 if the listener is full
//! - 2, welcome: origin, call timeout, name as a string, routing (0 hashed, 1 by the caller, 2
//!   ranges), slots, epoch bits, key hash (0 `SipHash`, 1 XXH3), seed `u128`, fingerprint `u128`,
//!   option of cluster id, the listener's own address as a string
//! - 3, news: 1 if the listener is closing, list of addresses, list of span and epoch, list of
//!   span, id of the log that begins with it, and option of its identity
//! - 4, monitoring (`monitor.rs`): the origin of the dialer's node
//! - 5, heartbeat: 1 if the listener's store does not answer
//!
//! A later release may add bytes at the end, and further kinds after the handshake, without a new
//! version. Both are skipped.

use std::sync::Arc;
use std::time::Duration;

use super::address::{self, MOST_ADDRESSES};
use super::lineage::Lineage;
use super::queue::LONGEST_FRAME;
use crate::node::bytes::{ByteReader, ByteWriter, FrameKind};
use crate::node::log::{Founder, Founders};
use crate::node::wire::frame::open;
use crate::node::{Node, NodeBuilder, Routing, Span};
use crate::routing::SpanMap;
use crate::{HashSeed, KeyHash, LockManager};

const FRAME: FrameKind = FrameKind::of_protocol(*b"tenureNW");

/// The longest frame before a peer is let in.
pub(super) const LONGEST_HELLO: usize = 4 << 10;
/// The most bytes of spans in one piece of news. Calls for the others find their node by trial.
const MOST_CLAIMED: usize = LONGEST_FRAME / 2;
/// The same for the spans that logs begin with.
const MOST_FOUNDED: usize = LONGEST_FRAME / 8;

#[derive(Debug)]
pub(super) enum ControlFrame {
    Hello { label: String },
    Refusal(HelloRefusal),
    Welcome(Welcome),
    News(ListenerNews),
    Monitoring { origin: u64 },
    Heartbeat { is_troubled: bool },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HelloRefusal {
    Protocol,
    Full,
}

/// What never changes about a listener's node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Welcome {
    pub(super) origin: u64,
    pub(super) call_timeout: Duration,
    pub(super) name: String,
    routing: Routing,
    epoch_bits: u32,
    seed: HashSeed,
    pub(super) fingerprint: u128,
    pub(super) lineage: Lineage,
    /// The one that the listener was given. A member publishes it.
    pub(super) address: Arc<str>,
}

/// What a listener knows now.
#[derive(Debug, Default)]
pub(super) struct ListenerNews {
    /// It takes no more calls, and answers those that it has.
    pub(super) is_closing: bool,
    pub(super) addresses: Vec<Arc<str>>,
    /// The node's shards, with their epochs.
    pub(super) claims: SpanMap<u64>,
    /// The spans that the node's logs begin with.
    pub(super) founders: Founders,
}

impl Welcome {
    pub(super) fn of(node: &Node, address: &str, call_timeout: Duration, lineage: Lineage) -> Self {
        let engine = node.locks.engine();
        Self {
            origin: engine.origin,
            call_timeout,
            name: node.name().to_owned(),
            routing: node.routing(),
            epoch_bits: i64::BITS - 1 - node.handler().routes.counter_bits,
            seed: engine.seed,
            fingerprint: node.fingerprint(),
            lineage,
            address: address.into(),
        }
    }

    /// The options of a node of this cluster.
    pub(super) fn builder(&self) -> NodeBuilder {
        Node::builder(&self.name, self.routing)
            .epoch_bits(self.epoch_bits)
            .locks(LockManager::builder().hash_seed(self.seed))
    }

    pub(super) fn write(&self) -> Vec<u8> {
        let mut out = begin(2);
        out.number(self.origin);
        out.time(self.call_timeout);
        out.whole_string(self.name.as_bytes());
        out.put([match self.routing {
            Routing::Hashed { .. } => 0,
            Routing::Caller { .. } => 1,
            Routing::Ranges => 2,
        }]);
        out.number(self.routing.slots().into());
        out.number(self.epoch_bits.into());
        out.put([match self.seed.key_hash() {
            KeyHash::SipHash => 0,
            KeyHash::Xxh3 => 1,
        }]);
        out.put(self.seed.get().to_le_bytes());
        out.put(self.fingerprint.to_le_bytes());
        out.option(self.lineage.0, ByteWriter::number);
        out.whole_string(self.address.as_bytes());
        out.finish()
    }

    fn read(reader: &mut ByteReader<'_>) -> Option<Self> {
        let origin = reader.number()?;
        let call_timeout = reader.time()?;
        let name = text(reader)?.to_owned();
        let routing = match (reader.take()?, number(reader)?) {
            ([0], slots) => Routing::Hashed { slots },
            ([1], slots) => Routing::Caller { slots },
            ([2], _) => Routing::Ranges,
            _ => return None,
        };
        let epoch_bits = number(reader)?;
        let hash = match reader.take()? {
            [0] => KeyHash::SipHash,
            [1] => KeyHash::Xxh3,
            _ => return None,
        };
        Some(Self {
            origin,
            call_timeout,
            name,
            routing,
            epoch_bits,
            seed: HashSeed::new(u128::from_le_bytes(reader.take()?)).with_key_hash(hash),
            fingerprint: u128::from_le_bytes(reader.take()?),
            lineage: Lineage(reader.option(ByteReader::number)?),
            address: text(reader)?.into(),
        })
    }
}

/// The shards that are open or frozen on the node. A frozen one has no better node yet.
pub(super) fn claims_of(node: &Node) -> SpanMap<u64> {
    let map = node.handler().routes.map();
    let served = map
        .iter()
        .filter(|record| record.gate.state() != crate::ShardState::Closed);
    let claims = served.map(|record| (&record.span, record.gate.epoch().0));
    condense(claims, MOST_CLAIMED)
}

pub(super) fn founders_of(node: &Node) -> Founders {
    let founders = node.logs.founders();
    let founders = founders.iter().map(|(span, founder)| (span, *founder));
    condense(founders, MOST_FOUNDED)
}

/// Joins the neighbors with one value, and leaves out the spans beyond that many bytes.
fn condense<'s, T: PartialEq>(
    sorted: impl Iterator<Item = (&'s Span, T)>,
    most_bytes: usize,
) -> SpanMap<T> {
    let mut entries: Vec<(Span, T)> = vec![];
    let mut bytes = 0;
    for (span, value) in sorted {
        if let Some(last) = entries.last_mut().filter(|last| last.1 == value)
            && let Some(joined) = last.0.join(span)
        {
            bytes = bytes - last.0.end().len() + span.end().len();
            last.0 = joined;
        } else {
            // With the lengths and the value.
            bytes += span.start().len() + span.end().len() + 12 + size_of::<T>();
            entries.push((span.clone(), value));
        }
        if bytes > most_bytes {
            entries.pop();
            break;
        }
    }
    SpanMap::of_sorted(entries).unwrap_or_default()
}

impl ListenerNews {
    pub(super) fn write(&self) -> Vec<u8> {
        let mut out = begin(3);
        out.put([self.is_closing.into()]);
        let addresses = &self.addresses[..self.addresses.len().min(MOST_ADDRESSES)];
        out.list(addresses, |out, one| out.whole_string(one.as_bytes()));
        out.number(self.claims.len() as u64);
        for (span, epoch) in self.claims.iter() {
            out.span(span);
            out.number(*epoch);
        }
        out.number(self.founders.len() as u64);
        for (span, founder) in self.founders.iter() {
            out.span(span);
            out.number(founder.log);
            out.option(founder.identity, ByteWriter::number);
        }
        out.finish()
    }

    fn read(reader: &mut ByteReader<'_>) -> Option<Self> {
        let is_closing = reader.take()? != [0];
        let mut addresses = reader.list(text)?;
        addresses.retain(|one| address::split(one).is_some());
        addresses.truncate(MOST_ADDRESSES);
        let claim = |reader: &mut ByteReader<'_>| {
            let span = reader.span().filter(|span| !span.is_empty())?;
            Some((span, reader.number()?))
        };
        let founder = |reader: &mut ByteReader<'_>| {
            let (span, log) = claim(reader)?;
            let identity = reader.option(ByteReader::number)?;
            Some((span, Founder { log, identity }))
        };
        Some(Self {
            is_closing,
            addresses: addresses.into_iter().map(Into::into).collect(),
            claims: SpanMap::of_sorted(reader.list(claim)?)?,
            founders: SpanMap::of_sorted(reader.list(founder)?)?,
        })
    }
}

fn begin(kind: u8) -> ByteWriter {
    let mut out = ByteWriter::new(FRAME, FRAME.known, 128);
    out.put([kind]);
    out
}

fn text<'b>(reader: &mut ByteReader<'b>) -> Option<&'b str> {
    str::from_utf8(reader.whole_string()?).ok()
}

fn number(reader: &mut ByteReader<'_>) -> Option<u32> {
    reader.number()?.try_into().ok()
}

pub(super) fn hello(label: &str) -> Vec<u8> {
    let mut out = begin(0);
    out.whole_string(label.as_bytes());
    out.finish()
}

pub(super) fn refusal(refusal: HelloRefusal) -> Vec<u8> {
    let mut out = begin(1);
    out.put([u8::from(refusal == HelloRefusal::Full)]);
    out.finish()
}

pub(super) fn monitoring(origin: u64) -> Vec<u8> {
    let mut out = begin(4);
    out.number(origin);
    out.finish()
}

pub(super) fn heartbeat(is_troubled: bool) -> Vec<u8> {
    let mut out = begin(5);
    out.put([is_troubled.into()]);
    out.finish()
}

pub(super) fn is_control(frame: &[u8]) -> bool {
    frame.starts_with(&FRAME.magic)
}

/// `None` if the frame is damaged, or is none that this version knows.
pub(super) fn read(frame: &[u8]) -> Option<ControlFrame> {
    let mut reader = open(FRAME, frame).ok()?;
    Some(match reader.take()? {
        [0] => ControlFrame::Hello {
            label: text(&mut reader)?.to_owned(),
        },
        [1] => ControlFrame::Refusal(match reader.take()? {
            [1] => HelloRefusal::Full,
            _ => HelloRefusal::Protocol,
        }),
        [2] => ControlFrame::Welcome(Welcome::read(&mut reader)?),
        [3] => ControlFrame::News(ListenerNews::read(&mut reader)?),
        [4] => ControlFrame::Monitoring {
            origin: reader.number()?,
        },
        [5] => ControlFrame::Heartbeat {
            is_troubled: reader.take()? != [0],
        },
        _ => return None,
    })
}

/// Reads these bytes as a frame, and as the content of one. What was read has to survive a round
/// trip.
#[cfg(any(fuzzing, all(test, not(any(tenure_loom, tenure_shuttle)))))]
#[doc(hidden)]
#[cfg_attr(not(fuzzing), expect(unreachable_pub))]
pub fn fuzz_control(bytes: &[u8]) {
    _ = read(bytes);
    let mut out = ByteWriter::new(FRAME, FRAME.known, bytes.len());
    for &byte in bytes {
        out.put([byte]);
    }
    let write = |control| match control {
        ControlFrame::Hello { label } => hello(&label),
        ControlFrame::Refusal(reason) => refusal(reason),
        ControlFrame::Welcome(welcome) => welcome.write(),
        ControlFrame::Monitoring { origin } => monitoring(origin),
        ControlFrame::Heartbeat { is_troubled } => heartbeat(is_troubled),
        ControlFrame::News(news) => {
            _ = news.claims.find(bytes);
            news.write()
        }
    };
    if let Some(written) = read(&out.finish()).map(write) {
        assert_eq!(read(&written).map(write).as_ref(), Some(&written));
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
