//! A coordinator's messages as release 0.3.0 has them: format 1.
//!
//! It has no summaries and no earlier calls. `bytes.rs` has the frame, which is compact and whose
//! magic is `tenureCO`, and `wire/parts.rs` the parts.
//!
//! - fingerprint of the cluster: `u128`
//! - the coordinator's node, the call, and the number of the request: three `u64`
//! - a request: 0, option of the expected node `u64`, operation, list of items
//!   - item: id, TTL, key, span, detail, step, mode, token or 0, flag "needs its step"
//! - or a reply: 1, its node `u64`, routes, list of verdicts
//!   - verdict: 0 elsewhere; 1 later; 2, result, time that it lasts, flag "durable", option of the
//!     first border
//!
//! # The envelope
//!
//! The courier chooses the receiver, so any request may reach a node of that release. Such a node
//! fails at an unknown format, and sends no reply. So a request of format 2 travels in an
//! *envelope*: a probe without waits, which no coordinator sends otherwise. The request is the name
//! of its one item, and the format is its step. An old node changes no lock, and replies at once in
//! format 1. The coordinator then uses that format for this node.

use smallvec::SmallVec;

use crate::engine::seam::coordination::{Place, Target};
use crate::node::bytes::{Frame, Reader, Writer};
use crate::node::message;
use crate::node::wire::{
    Done, Format, Found, Item, MOST_ITEMS, Message, Op, Reply, Request, RequestId, Verdict,
};
use crate::routing::{Routing, ShardError};

const FRAME: Frame = Frame {
    magic: *b"tenureCO",
    known: 1,
    compact_from: 1,
};

/// About the size of an item or a verdict.
const ITEM_BYTES: usize = 96;

/// An envelope up to its key: a request that expects no node, a probe without waits, and one item
/// whose id and TTL are 0.
const ENVELOPE_START: [u8; 8] = [0, 0, 6, 0, 1, 0, 0, 0];

/// An envelope behind its name: step 2, exclusive, token 1, and no need of the step.
const ENVELOPE_END: [u8; 4] = [2, 0, 1, 0];

/// See the head of this file.
pub(in crate::node) struct Envelope<'b> {
    pub(in crate::node) id: RequestId,
    /// Two numbers of the request, in the place of the item's key.
    pub(in crate::node) head: [u64; 2],
    pub(in crate::node) content: &'b [u8],
}

pub(in crate::node) fn is_of_coordinator(bytes: &[u8]) -> bool {
    bytes.starts_with(&FRAME.magic)
}

fn begin(fingerprint: u128, id: RequestId, body_bytes: usize) -> Writer {
    let mut out = Writer::new(FRAME, FRAME.known, 112 + body_bytes);
    out.put(fingerprint.to_le_bytes());
    out.numbers([id.origin, id.call, id.number]);
    out
}

pub(in crate::node) fn write_envelope(
    fingerprint: u128,
    routing: Routing,
    envelope: &Envelope<'_>,
) -> Vec<u8> {
    let mut out = begin(fingerprint, envelope.id, envelope.content.len());
    out.put(ENVELOPE_START);
    for number in envelope.head {
        out.put(number.to_le_bytes());
    }
    // The span of the first position, and the kind of the detail.
    match routing {
        Routing::Ranges => out.put([1, 0, 1]),
        _ => out.put([0, 0, 1, 1]),
    }
    out.whole_string(envelope.content);
    out.put(ENVELOPE_END);
    out.finish()
}

fn read_envelope<'b>(
    reader: &mut Reader<'b>,
    id: RequestId,
    routing: Routing,
) -> Option<Envelope<'b>> {
    reader.take().filter(|start| *start == ENVELOPE_START)?;
    let head = [reader.hash()?, reader.hash()?];
    let has_name = match routing {
        Routing::Ranges => reader.take()? == [1, 0, 1],
        _ => reader.take()? == [0, 0, 1, 1],
    };
    let content = reader.whole_string()?;
    (has_name && reader.take()? == ENVELOPE_END).then_some(Envelope { id, head, content })
}

pub(in crate::node) fn write_request(fingerprint: u128, request: &Request) -> Vec<u8> {
    debug_assert!(request.summaries.is_empty(), "the format has only items");
    let mut out = begin(fingerprint, request.id, ITEM_BYTES * request.items.len());
    out.put([0]);
    out.option(request.expected, Writer::number);
    out.operation(&request.op);
    out.list(&request.items, |out, item| {
        out.id(item.id);
        out.time(item.ttl);
        out.key(item.target.key);
        out.any_span(&item.target.place.to_span());
        out.detail(&item.target.detail);
        out.number(item.step);
        out.mode(item.mode, 0);
        out.token(item.token);
        out.put([item.needs_step.into()]);
    });
    out.finish()
}

/// Makes a result one that this format has.
pub(in crate::node) fn adapt(found: &mut Found, op: &Op, item: &Item) {
    match (&mut *found, op) {
        (Found::Lock(key, _), Op::Lock(_)) => _ = key.get_or_insert(item.target.key),
        (Found::Lock(..), _) => *found = Found::Nothing,
        (Found::Borders(borders), _) => borders.truncate(1),
        _ => {}
    }
}

pub(in crate::node) fn write_reply(fingerprint: u128, reply: &Reply) -> Vec<u8> {
    let mut out = begin(fingerprint, reply.id, ITEM_BYTES * reply.verdicts.len());
    out.numbers([1, reply.node.unwrap_or(0)]);
    out.routes(reply);
    out.list(&reply.verdicts, |out, verdict| match verdict {
        Verdict::Elsewhere => out.put([0]),
        Verdict::Later => out.put([1]),
        Verdict::Done(done) => {
            out.put([2]);
            out.result(&done.result);
            out.time(done.lasts);
            out.put([done.is_durable.into()]);
            out.option(done.borders.first(), |out, border| out.whole_string(border));
        }
    });
    out.finish()
}

/// Reads a message. If it is an envelope, `open` reads the request in it.
#[inline]
pub(in crate::node) fn read(
    fingerprint: u128,
    routing: Routing,
    bytes: &[u8],
    open: impl FnOnce(&Envelope<'_>) -> Option<Request>,
) -> Result<Message, ShardError> {
    message::read_frame(FRAME, fingerprint, bytes, |reader| {
        let id = RequestId {
            origin: reader.number()?,
            call: reader.number()?,
            number: reader.number()?,
        };
        let body = reader.rest();
        if let Some(envelope) = read_envelope(reader, id, routing) {
            return open(&envelope).map(Message::Request);
        }
        *reader = Reader::unframed(body);
        read_body(reader, id, routing)
    })
}

fn read_body(reader: &mut Reader<'_>, id: RequestId, routing: Routing) -> Option<Message> {
    if reader.is_set()? {
        let mut reply = Reply::pending(id, Format::First);
        reply.node = Some(reader.number()?);
        reader.routes(routing, &mut reply)?;
        reply.verdicts = reader.at_most(MOST_ITEMS, read_verdict)?;
        return Some(Message::Reply(reply));
    }
    let expected = reader.option(Reader::number)?;
    let op = reader.operation()?;
    let items = reader.at_most(op.most_items(), |reader| read_item(reader, routing))?;
    Some(Message::Request(Request {
        id,
        format: Format::First,
        expected,
        asks_leader: true,
        op,
        earlier: None,
        items,
        summaries: SmallVec::new(),
    }))
}

fn read_item(reader: &mut Reader<'_>, routing: Routing) -> Option<Item> {
    Some(Item {
        id: reader.id()?,
        ttl: reader.time()?,
        target: Target {
            key: reader.key()?,
            place: Place::of(reader.any_span(routing)?),
            detail: reader.detail()?,
        },
        step: reader.number()?,
        mode: reader.mode()?,
        token: reader.token_or_none()?,
        needs_step: reader.is_set()?,
        seen: None,
    })
}

fn read_verdict(reader: &mut Reader<'_>) -> Option<Verdict> {
    Some(match reader.take()? {
        [0] => Verdict::Elsewhere,
        [1] => Verdict::Later,
        [2] => Verdict::Done(Done {
            result: reader.result()?,
            lasts: reader.time()?,
            is_durable: reader.is_set()?,
            borders: Vec::from_iter(reader.option(Reader::whole_string)?.map(Into::into)),
        }),
        _ => return None,
    })
}
