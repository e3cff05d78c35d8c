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
//! The transport chooses the receiver, so any request may reach a node of that release. Such a node
//! fails at an unknown format, and sends no reply. So a request of format 2 travels in an
//! *envelope*: a probe without waits, which no coordinator sends otherwise. The request is the name
//! of its one item, and the format is its step. An old node changes no lock, and replies at once in
//! format 1. The coordinator then uses that format for this node.

use crate::engine::seam::coordination::{Place, Target};
use crate::node::bytes::{Frame, Reader, Writer};
use crate::node::wire::frame;
use crate::node::wire::{
    Done, Format, Found, Item, MOST_ITEMS, Op, Reply, Request, RequestId, Routes, Serve, Verdict,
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

#[inline]
fn begin(fingerprint: u128, id: RequestId, body_bytes: usize) -> Writer {
    let mut out = Writer::new(FRAME, FRAME.known, 88 + body_bytes);
    out.put(fingerprint.to_le_bytes());
    out.numbers([id.origin, id.call, id.number]);
    out
}

/// Writes an envelope whose `content` takes about so many bytes.
#[inline]
pub(in crate::node) fn write_envelope(
    fingerprint: u128,
    routing: Routing,
    id: RequestId,
    head: [u64; 2],
    bytes: usize,
    content: impl FnOnce(&mut Writer),
) -> Vec<u8> {
    let mut out = begin(fingerprint, id, bytes);
    out.put(ENVELOPE_START);
    for number in head {
        out.put(number.to_le_bytes());
    }
    // The span of the first position, and the kind of the detail.
    match routing {
        Routing::Ranges => out.put([1, 0, 1]),
        _ => out.put([0, 0, 1, 1]),
    }
    out.nested(content);
    out.put(ENVELOPE_END);
    out.finish()
}

#[inline]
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

pub(in crate::node) fn write_request(fingerprint: u128, request: &Request<'_>) -> Vec<u8> {
    debug_assert!(request.summaries.is_empty(), "the format has only items");
    let mut out = begin(fingerprint, request.id, ITEM_BYTES * request.items.len());
    out.put([0]);
    out.option(request.expected, Writer::number);
    out.operation(request.op);
    out.list(request.items, |out, item| {
        out.id(item.id);
        out.time(item.ttl);
        out.key(item.target.key);
        out.any_span(&item.target.place.to_span());
        out.detail(request.op.detail_of(&item.target));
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
        (Found::Lock(key, _), Op::Lock(_)) => {
            _ = key.get_or_insert_with(|| Box::new(item.target.key));
        }
        (Found::Lock(..), _) => *found = Found::Nothing,
        (Found::Borders(borders), _) => *borders = borders[..1].into(),
        _ => {}
    }
}

pub(in crate::node) fn write_reply(fingerprint: u128, reply: &Reply) -> Vec<u8> {
    let mut out = begin(fingerprint, reply.id, ITEM_BYTES * reply.verdicts.len());
    out.numbers([1, reply.node.unwrap_or(0)]);
    out.routes(reply.routes.as_deref().unwrap_or(&Routes::default()));
    out.list(&reply.verdicts, |out, verdict| match verdict {
        Verdict::Elsewhere => out.put([0]),
        Verdict::Later => out.put([1]),
        Verdict::Done(done) => {
            out.put([2]);
            out.result(&done.result);
            out.nanos(done.lasts);
            out.put([done.is_durable.into()]);
            out.option(done.borders.first(), |out, border| out.whole_string(border));
        }
    });
    out.finish()
}

/// Reads a message. A request goes to `serve` once all of it was read, by way of `open` if it is in
/// an envelope. A reply goes to `take`.
#[inline]
pub(in crate::node) fn read(
    fingerprint: u128,
    routing: Routing,
    bytes: &[u8],
    open: fn(&Envelope<'_>, Routing, Serve<'_>) -> Option<()>,
    serve: Serve<'_>,
    take: &dyn Fn(Reply),
) -> Result<(), ShardError> {
    frame::read_frame(FRAME, fingerprint, bytes, |reader| {
        let id = RequestId {
            origin: reader.number()?,
            call: reader.number()?,
            number: reader.number()?,
        };
        let body = reader.rest();
        if let Some(envelope) = read_envelope(reader, id, routing)
            && reader.len() == 0
        {
            return open(&envelope, routing, serve);
        }
        *reader = Reader::unframed(body);
        if reader.is_set()? {
            read_reply(reader, id, routing).map(take)
        } else {
            read_request(reader, id, routing, serve)
        }
    })
}

fn read_reply(reader: &mut Reader<'_>, id: RequestId, routing: Routing) -> Option<Reply> {
    let reply = Reply {
        is_for_retry: false,
        held_millis: 0,
        id,
        format: Format::First,
        node: Some(reader.number()?),
        routes: Some(reader.routes(routing)?),
        queued: None,
        verdicts: reader
            .at_most(MOST_ITEMS, |reader| read_verdict(reader, routing))?
            .into(),
    };
    (reader.len() == 0).then_some(reply)
}

fn read_request(
    reader: &mut Reader<'_>,
    id: RequestId,
    routing: Routing,
    serve: Serve<'_>,
) -> Option<()> {
    let expected = reader.option(Reader::number)?;
    let op = &reader.operation(routing).filter(Op::is_in_format_1)?;
    let items = reader.at_most(op.most_items(), |reader| read_item(reader, routing))?;
    let items = &items.iter().collect::<Vec<_>>();
    let request = Request {
        id,
        format: Format::First,
        expected,
        is_retry: false,
        label: None,
        asks_leader: true,
        op,
        earlier: None,
        items,
        summaries: &[],
    };
    (reader.len() == 0).then(|| serve(&request))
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
        names_hold: false,
        is_by_token: false,
        seen: None,
    })
}

fn read_verdict(reader: &mut Reader<'_>, routing: Routing) -> Option<Verdict> {
    Some(match reader.take()? {
        [0] => Verdict::Elsewhere,
        [1] => Verdict::Later,
        [2] => Verdict::Done(Done {
            result: reader.result(routing)?,
            lasts: reader.nanos()?,
            is_durable: reader.is_set()?,
            is_provisional: false,
            borders: reader
                .option(|reader| reader.border(routing))?
                .into_iter()
                .collect(),
        }),
        _ => return None,
    })
}
