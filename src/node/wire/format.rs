//! A coordinator's request or its reply, as bytes.
//!
//! `parts.rs` has the parts. Each message, item and verdict begins with a byte of flags, which say
//! which of its fields in brackets follow. A reader refuses a flag that it does not know.
//!
//! A request is a compact frame (`bytes.rs`) whose magic is `tenureCO`.
//!
//! - head: fingerprint `u128`, the coordinator's origin in eight bytes, call, number
//! - request: head, flags, \[expected node in eight bytes\], \[label\], operation, \[further
//!   options of a lease\], \[turn\], \[list of rollbacks as two steps, list of aborted numbers\],
//!   list of items or of summaries
//! - item: flags, \[holder\], key, place, \[detail\], kind, step, \[mode\], \[token\]
//! - summary: holder, last step, digest in eight bytes
//! - holder: owner, its number XOR that of the holder before or half the origin, TTL
//! - place: a slot as a `u64`, a key, or the span of a range
//!
//! A reply is the magic `tnR`, the version as a byte, four bytes of the cluster's fingerprint, the
//! origin of its coordinator in eight bytes, its content, and XXH3 of all that.
//!
//! - content: call, number, flags, \[node\], \[routes\], \[acknowledgement\], \[milliseconds for
//!   which the request was held\], list of verdicts
//! - verdict: 0 elsewhere; 1 later; or flags, result, \[time that it lasts\], \[list of borders\]

use std::time::Duration;

use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    Borders, Digest, Done, Earlier, Item, MOST_ITEMS, Op, Reply, Request, RequestId, Serve,
    Summary, Verdict,
};
use crate::engine::seam::coordination::{Detail, Place, Target};
use crate::node::bytes::{Frame, Reader, Writer};
use crate::node::label::label_of;
use crate::node::wire::frame::{DAMAGED, FOREIGN, MALFORMED, VERSION, read_frame};
use crate::routing::{Routing, ShardError};
use crate::sync::Arc;
use crate::types::{HolderId, Mode, Nanos, Token};

const REQUEST: Frame = Frame::of_protocol(*b"tenureCO");
const REPLY_MAGIC: [u8; 3] = *b"tnR";

/// Packs flags into a byte, the first one lowest.
#[inline]
fn pack<const N: usize>(flags: [bool; N]) -> u8 {
    flags
        .iter()
        .rfold(0, |byte, &flag| byte << 1 | u8::from(flag))
}

#[inline]
fn unpack<const N: usize>([byte]: [u8; 1]) -> Option<[bool; N]> {
    (u16::from(byte) >> N == 0).then(|| std::array::from_fn(|at| byte >> at & 1 == 1))
}

/// The last holder in a request. Items that follow leave it out.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Holder {
    id: HolderId,
    ttl: Duration,
}

impl Holder {
    /// The ids of a coordinator count up from half its origin.
    fn before_first(request: RequestId) -> Self {
        Self {
            id: HolderId::new(0, request.origin >> 1),
            ttl: Duration::ZERO,
        }
    }

    fn write_next(&mut self, out: &mut Writer, id: HolderId, ttl: Duration) {
        out.numbers([id.owner().0, id.number() ^ self.id.number()]);
        out.time(ttl);
        *self = Self { id, ttl };
    }

    fn read_next(&mut self, reader: &mut Reader<'_>) -> Option<()> {
        self.id = HolderId::new(reader.number()?, reader.number()? ^ self.id.number());
        self.ttl = reader.time()?;
        Some(())
    }
}

pub(in crate::node) fn write_request(
    fingerprint: u128,
    request: &Request<'_>,
    label: Option<&str>,
) -> Vec<u8> {
    let names = request
        .items
        .iter()
        .map(|item| 22 + item.target.place.start().len());
    let turn = if request.op.waits() { 32 } else { 0 };
    let bytes = label.map_or(0, str::len)
        + turn
        + names.sum::<usize>()
        + 16 * (1 + request.summaries.len());
    let mut out = Writer::new(REQUEST, REQUEST.known, 72 + bytes);
    out.put(fingerprint.to_le_bytes());
    write_id(&mut out, request.id);
    write_content(&mut out, request, label);
    out.finish()
}

#[inline]
fn write_content(out: &mut Writer, request: &Request<'_>, label: Option<&str>) {
    let mut holder = Holder::before_first(request.id);
    let has_summaries = !request.summaries.is_empty();
    let (turn, options) = match request.op {
        Op::Lock(ask) => (ask.turn.as_ref(), ask.options.as_ref()),
        _ => (None, None),
    };
    out.put([pack([
        request.expected.is_some(),
        request.asks_leader,
        request.earlier.is_some(),
        has_summaries,
        turn.is_some(),
        request.is_retry,
        options.is_some(),
        label.is_some(),
    ])]);
    if let Some(expected) = request.expected {
        out.put(expected.to_le_bytes());
    }
    if let Some(label) = label {
        out.whole_string(label.as_bytes());
    }
    out.operation(request.op);
    if let Some(options) = options {
        out.further_options(options);
    }
    if let Some(turn) = turn {
        out.turn(turn);
    }
    if let Some(earlier) = &request.earlier {
        out.list(&earlier.rollbacks, |out, steps| {
            out.numbers([steps.start, steps.end]);
        });
        out.list(&earlier.aborts, |out, number| out.number(*number));
    }

    if has_summaries {
        out.list(request.summaries, |out, summary| {
            holder.write_next(out, summary.id, summary.ttl);
            out.number(summary.last_step);
            out.put(summary.digest.0.to_le_bytes());
        });
    } else {
        out.list(request.items, |out, item| {
            write_item(out, request.op, item, &mut holder);
        });
    }
}

#[inline]
fn write_id(out: &mut Writer, id: RequestId) {
    out.put(id.origin.to_le_bytes());
    out.numbers([id.call, id.number]);
}

#[inline]
fn read_id(reader: &mut Reader<'_>) -> Option<RequestId> {
    Some(RequestId {
        origin: reader.hash()?,
        call: reader.number()?,
        number: reader.number()?,
    })
}

fn read_request(reader: &mut Reader<'_>, routing: Routing, serve: Serve<'_>) -> Option<()> {
    let id = read_id(reader)?;
    let [
        expects,
        asks_leader,
        has_earlier,
        has_summaries,
        has_turn,
        is_retry,
        has_options,
        has_label,
    ] = unpack(reader.take()?)?;
    let expected = if expects { Some(reader.hash()?) } else { None };
    let mut label = None;
    if has_label {
        label = Some(label_of(reader.whole_string()?)?);
    }
    let mut op = reader.operation(routing)?;
    match &mut op {
        _ if !has_options => {}
        Op::Lock(ask) if ask.is_lease => {
            reader.further_options(Arc::make_mut(ask.options.get_or_insert_default()))?;
        }
        _ => return None,
    }
    match &mut op {
        _ if !has_turn => {}
        Op::Lock(ask) => ask.turn = Some(reader.turn()?),
        _ => return None,
    }
    let mut earlier = None;
    if has_earlier {
        earlier = Some(Earlier {
            rollbacks: reader.at_most(MOST_ITEMS, |reader| {
                Some(reader.number()?..reader.number()?)
            })?,
            aborts: reader.at_most(MOST_ITEMS, Reader::number)?,
        });
    }
    let mut holder = Holder::before_first(id);
    let count = reader.count(op.most_items())?;
    let mut finish = |reader: &Reader<'_>, items: &[&Item], summaries: &[Summary]| {
        (reader.len() == 0).then(|| {
            serve(&Request {
                id,
                expected,
                asks_leader,
                is_retry,
                label,
                op: &op,
                earlier: earlier.as_ref(),
                items,
                summaries,
            });
        })
    };
    if !has_summaries {
        let mut items = SmallVec::<[_; 8]>::new();
        for _ in 0..count {
            items.push(read_item(reader, routing, &mut holder)?);
        }
        return finish(reader, &items.iter().collect::<SmallVec<[_; 8]>>(), &[]);
    }
    if !op.takes_summaries() {
        return None;
    }
    let mut summaries = SmallVec::<[_; 1]>::new();
    for _ in 0..count {
        holder.read_next(reader)?;
        summaries.push(Summary {
            id: holder.id,
            ttl: holder.ttl,
            last_step: reader.number()?,
            digest: Digest(reader.hash()?),
        });
    }
    finish(reader, &[], &summaries)
}

fn write_item(out: &mut Writer, op: &Op, item: &Item, holder: &mut Holder) {
    let Target { key, place, .. } = &item.target;
    let detail = op.detail_of(&item.target);
    let has_holder = (item.id, item.ttl) != (holder.id, holder.ttl);
    let is_range = matches!(place, Place::Range(_));
    let is_named_by_place =
        matches!((place, detail), (Place::Key(key), Detail::Name(name)) if Arc::ptr_eq(key, name));
    let has_detail = !is_named_by_place && !matches!(detail, Detail::None);
    let has_mode = item.mode != Mode::Exclusive;
    let has_token = item.token != Token::NONE;
    out.put([pack([
        has_holder,
        is_range,
        is_named_by_place,
        has_detail,
        has_mode,
        has_token,
        item.needs_step,
        item.names_hold,
    ])]);
    if has_holder {
        holder.write_next(out, item.id, item.ttl);
    }
    out.key(*key);
    match place {
        Place::Slot(slot) => out.number(u32::from_be_bytes(*slot).into()),
        Place::Key(key) => out.whole_string(key),
        Place::Range(span) => out.any_span(span),
    }
    if has_detail {
        out.detail(detail);
    }
    out.kind(item.kind);
    out.number(item.step);
    if has_mode {
        out.mode(item.mode, 0);
    }
    if has_token {
        out.token(item.token);
    }
}

#[inline]
fn read_item(reader: &mut Reader<'_>, routing: Routing, holder: &mut Holder) -> Option<Item> {
    let [
        has_holder,
        is_range,
        is_named_by_place,
        has_detail,
        has_mode,
        has_token,
        needs_step,
        names_hold,
    ] = unpack(reader.take()?)?;
    if has_holder {
        holder.read_next(reader)?;
    }
    let key = reader.key()?;
    let place = if is_range {
        Place::of(reader.any_span(routing)?)
    } else if routing == Routing::Ranges {
        Place::Key(reader.whole_string()?.into())
    } else {
        let slot = u32::try_from(reader.number()?).ok()?;
        routing.check(&slot.into()).ok()?;
        Place::Slot(slot.to_be_bytes())
    };
    let detail = match (&place, is_named_by_place, has_detail) {
        (Place::Key(name), true, false) => Detail::Name(Arc::clone(name)),
        (_, true, _) => return None,
        (_, false, true) => reader.detail()?,
        (_, false, false) => Detail::None,
    };
    Some(Item {
        id: holder.id,
        ttl: holder.ttl,
        kind: reader.kind()?,
        step: reader.number()?,
        mode: if has_mode {
            reader.mode()?
        } else {
            Mode::Exclusive
        },
        token: if has_token {
            reader.token()?
        } else {
            Token::NONE
        },
        target: Target { key, place, detail },
        needs_step,
        names_hold,
        is_by_token: false,
        seen: None,
    })
}

pub(in crate::node) fn write_reply(fingerprint: u128, reply: &Reply) -> Vec<u8> {
    let mut out = Writer::unframed(56 + 16 * reply.verdicts.len());
    out.put(REPLY_MAGIC);
    out.put([VERSION]);
    out.put((fingerprint as u32).to_le_bytes());
    write_id(&mut out, reply.id);
    out.put([pack([
        reply.node.is_some(),
        reply.routes.is_some(),
        reply.queued.is_some(),
        reply.is_for_retry,
        reply.held_millis > 0,
        reply
            .routes
            .as_ref()
            .is_some_and(|routes| routes.wants_names),
    ])]);
    if let Some(node) = reply.node {
        out.number(node);
    }
    if let Some(routes) = &reply.routes {
        out.routes(routes);
    }
    if let Some(queued) = &reply.queued {
        out.queued(queued);
    }
    if reply.held_millis > 0 {
        out.number(reply.held_millis.into());
    }
    let mut lasts = Nanos::ZERO;
    out.list(&reply.verdicts, |out, verdict| {
        write_verdict(out, verdict, &mut lasts);
    });
    out.finish()
}

/// `lasts` is the time of the verdict before, which is not written again.
fn write_verdict(out: &mut Writer, verdict: &Verdict, lasts: &mut Nanos) {
    let Verdict::Done(done) = verdict else {
        return out.put([matches!(verdict, Verdict::Later).into()]);
    };
    let has_time = std::mem::replace(lasts, done.lasts) != done.lasts;
    let has_borders = !done.borders.is_empty();
    out.put([pack([
        done.is_durable,
        true,
        has_time,
        has_borders,
        done.is_provisional,
    ])]);
    out.result(&done.result);
    if has_time {
        out.nanos(done.lasts);
    }
    if has_borders {
        out.borders(&done.borders);
    }
}

#[inline]
fn read_verdict(reader: &mut Reader<'_>, routing: Routing, lasts: &mut Nanos) -> Option<Verdict> {
    let [is_durable, is_done, has_time, has_borders, is_provisional] = match reader.take()? {
        [0] => return Some(Verdict::Elsewhere),
        [1] => return Some(Verdict::Later),
        flags => unpack(flags)?,
    };
    if !is_done {
        return None;
    }
    let result = reader.result(routing)?;
    if has_time {
        *lasts = reader.nanos()?;
    }
    let borders = if has_borders {
        reader.borders(routing)?
    } else {
        Borders::default()
    };
    Some(Verdict::Done(Done {
        result,
        lasts: *lasts,
        is_durable,
        is_provisional,
        borders,
    }))
}

#[inline]
fn read_reply(reader: &mut Reader<'_>, routing: Routing) -> Option<Reply> {
    let mut reply = Reply::pending(read_id(reader)?);
    let [
        has_node,
        has_routes,
        is_queued,
        is_for_retry,
        was_held,
        wants_names,
    ] = unpack(reader.take()?)?;
    reply.is_for_retry = is_for_retry;
    if has_node {
        reply.node = Some(reader.number()?);
    }
    if has_routes {
        let routes = reply.routes.insert(reader.routes(routing)?);
        routes.wants_names = wants_names;
    } else if wants_names {
        return None;
    }
    if is_queued {
        reply.queued = Some(Box::new(reader.queued()?));
    }
    if was_held {
        reply.held_millis = reader.number()?.try_into().ok()?;
    }
    let mut lasts = Nanos::ZERO;
    let count = reader.count(MOST_ITEMS.min(reader.len()))?;
    reply.verdicts.reserve_exact(count);
    for _ in 0..count {
        reply
            .verdicts
            .push(read_verdict(reader, routing, &mut lasts)?);
    }
    (reader.len() == 0).then_some(reply)
}

/// Reads a message. A request goes to `serve` once all of it was read, and a reply to `take`.
/// False for bytes of another kind.
pub(in crate::node) fn read(
    fingerprint: u128,
    routing: Routing,
    bytes: &[u8],
    serve: Serve<'_>,
    take: &dyn Fn(Reply),
) -> Result<bool, ShardError> {
    if bytes.starts_with(&REQUEST.magic) {
        let request = |reader: &mut Reader<'_>| read_request(reader, routing, serve);
        return read_frame(REQUEST, fingerprint, bytes, request).map(|()| true);
    }
    let Some(rest) = bytes.strip_prefix(&REPLY_MAGIC) else {
        return Ok(false);
    };
    if rest.first().is_some_and(|&version| version != VERSION) {
        return Err(ShardError::OtherProtocol);
    }
    let content = match bytes.split_last_chunk() {
        Some((content, sum)) if xxh3_64(content).to_le_bytes() == *sum => content,
        _ => return Err(DAMAGED),
    };
    let reader = &mut Reader::unframed(content);
    if reader.take::<4>().and_then(|_| reader.small()) != Some(fingerprint as u32) {
        return Err(FOREIGN);
    }
    let Some(reply) = read_reply(reader, routing) else {
        return Err(MALFORMED);
    };
    take(reply);
    Ok(true)
}
