//! A coordinator's requests and their replies, as bytes. `link.rs` has the messages around them.
//!
//! `parts.rs` has the parts. Each request, item and verdict has a byte of flags, which say which of
//! its fields in brackets follow. A reader refuses a flag that it does not know.
//!
//! - name: slot, serial number
//! - request: name, flags, operation, \[further options of a lease\], \[turn\], \[list of
//!   rollbacks as two steps, list of aborted numbers\], list of items or of summaries
//! - item: flags, \[holder\], key, place, \[detail\], kind, step, \[mode\], \[token\]
//! - summary: holder, last step, digest in eight bytes
//! - holder: owner, its number XOR that of the holder before in the frame or half the origin, TTL
//! - place: a slot as a `u64`, a key, or the span of a range
//! - reply: name, list of verdicts
//! - verdict: 0 elsewhere; 1 later; or flags, result, \[time that it lasts\], \[list of borders\]

use std::ops::Range;
use std::time::Duration;

use smallvec::SmallVec;

use super::waits::WaitAcknowledgement;
use super::{
    Borders, Digest, DoneVerdict, Earlier, LinkReply, LinkRequest, LinkRequestId, LockSummary,
    MOST_ITEMS, RequestItem, RequestName, RequestOp, ShardVerdict,
};
use crate::engine::seam::coordination::{CoordinatedTarget, Detail, TargetPlace};
use crate::node::bytes::{ByteReader, ByteWriter};
use crate::routing::Routing;
use crate::sync::Arc;
use crate::types::{HolderId, Mode, Nanos, Token};

/// Packs flags into a byte, the first one lowest.
#[inline]
pub(super) fn pack<const N: usize>(flags: [bool; N]) -> u8 {
    flags
        .iter()
        .rfold(0, |byte, &flag| byte << 1 | u8::from(flag))
}

#[inline]
pub(super) fn unpack<const N: usize>([byte]: [u8; 1]) -> Option<[bool; N]> {
    (u16::from(byte) >> N == 0).then(|| std::array::from_fn(|at| byte >> at & 1 == 1))
}

/// The last holder in a frame. Items that follow leave it out.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct LastHolder {
    id: HolderId,
    ttl: Duration,
}

impl LastHolder {
    /// The ids of a coordinator count up from half its origin.
    pub(super) fn before_first(origin: u64) -> Self {
        Self {
            id: HolderId::new(0, origin >> 1),
            ttl: Duration::ZERO,
        }
    }

    fn write_next(&mut self, out: &mut ByteWriter, id: HolderId, ttl: Duration) {
        out.numbers([id.owner().0, id.number() ^ self.id.number()]);
        out.time(ttl);
        *self = Self { id, ttl };
    }

    fn read_next(&mut self, reader: &mut ByteReader<'_>) -> Option<()> {
        self.id = HolderId::new(reader.number()?, reader.number()? ^ self.id.number());
        self.ttl = reader.time()?;
        Some(())
    }
}

/// The requests of a frame that was read.
#[derive(Default)]
pub(crate) struct FrameRequests {
    heads: Vec<RequestHead>,
    items: Vec<RequestItem>,
    summaries: Vec<LockSummary>,
}

struct RequestHead {
    name: RequestName,
    is_for_expected: bool,
    op: RequestOp,
    earlier: Option<Box<Earlier>>,
    /// Its parts of the two lists.
    items: Range<usize>,
    summaries: Range<usize>,
}

impl FrameRequests {
    pub(crate) fn len(&self) -> usize {
        self.heads.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.heads.is_empty()
    }

    /// Visits them in their order. They have come from that origin, for the `expected` node.
    #[inline]
    pub(crate) fn each(
        &self,
        origin: u64,
        expected: Option<u64>,
        mut visit: impl FnMut(&LinkRequest<'_>),
    ) {
        let items: SmallVec<_, 8> = self.items.iter().collect();
        for head in &self.heads {
            visit(&LinkRequest {
                id: LinkRequestId {
                    origin,
                    name: head.name,
                },
                expected: expected.filter(|_| head.is_for_expected),
                op: &head.op,
                earlier: head.earlier.as_deref(),
                items: &items[head.items.clone()],
                summaries: &self.summaries[head.summaries.clone()],
            });
        }
    }
}

impl ByteWriter {
    #[inline]
    pub(super) fn request_name(&mut self, name: RequestName) {
        self.numbers([name.slot.into(), name.serial]);
    }

    #[inline]
    pub(super) fn place(&mut self, place: &TargetPlace) {
        match place {
            TargetPlace::Slot(slot) => self.number(u32::from_be_bytes(*slot).into()),
            TargetPlace::Key(key) => self.whole_string(key),
            TargetPlace::Range(span) => self.any_span(span),
        }
    }

    #[inline]
    pub(super) fn request(&mut self, request: &LinkRequest<'_>, holder: &mut LastHolder) {
        let has_summaries = !request.summaries.is_empty();
        let (turn, options) = match request.op {
            RequestOp::Lock(ask) => (ask.turn.as_ref(), ask.options.as_ref()),
            _ => (None, None),
        };
        self.request_name(request.id.name);
        self.put([pack([
            request.expected.is_some(),
            request.earlier.is_some(),
            has_summaries,
            turn.is_some(),
            options.is_some(),
        ])]);
        self.operation(request.op);
        if let Some(options) = options {
            self.further_options(options);
        }
        if let Some(turn) = turn {
            self.turn(turn);
        }
        if let Some(earlier) = &request.earlier {
            self.list(&earlier.rollbacks, |out, steps| {
                out.numbers([steps.start, steps.end]);
            });
            self.list(&earlier.aborts, |out, number| out.number(*number));
        }
        if has_summaries {
            self.list(request.summaries, |out, summary| {
                holder.write_next(out, summary.id, summary.ttl);
                out.number(summary.last_step);
                out.put(summary.digest.0.to_le_bytes());
            });
        } else {
            self.list(request.items, |out, item| {
                write_item(out, request.op, item, holder);
            });
        }
    }

    #[inline]
    pub(super) fn reply(&mut self, reply: &LinkReply) {
        self.request_name(reply.name);
        let mut lasts = Nanos::ZERO;
        self.list(&reply.verdicts, |out, verdict| {
            write_verdict(out, verdict, &mut lasts);
        });
    }
}

impl ByteReader<'_> {
    #[inline]
    pub(super) fn request_name(&mut self) -> Option<RequestName> {
        Some(RequestName {
            slot: self.number()?.try_into().ok()?,
            serial: self.number()?,
        })
    }

    #[inline]
    pub(super) fn place(&mut self, routing: Routing, is_range: bool) -> Option<TargetPlace> {
        Some(if is_range {
            TargetPlace::of(self.any_span(routing)?)
        } else if routing == Routing::Ranges {
            TargetPlace::Key(self.whole_string()?.into())
        } else {
            let slot = u32::try_from(self.number()?).ok()?;
            routing.check(&slot.into()).ok()?;
            TargetPlace::Slot(slot.to_be_bytes())
        })
    }

    /// Those of the coordinator with that origin. They have `MOST_ITEMS` entries in all at most.
    pub(super) fn requests(&mut self, routing: Routing, origin: u64) -> Option<FrameRequests> {
        let count = usize::from(u16::from_le_bytes(self.take()?));
        if count > MOST_ITEMS.min(self.len()) {
            return None;
        }
        let mut all = FrameRequests::default();
        all.heads.reserve_exact(count);
        let mut holder = LastHolder::before_first(origin);
        for left in (0..count).rev() {
            self.request(routing, &mut holder, &mut all, left)?;
        }
        Some(all)
    }

    /// Adds a request, behind which so many are `left`.
    #[inline]
    fn request(
        &mut self,
        routing: Routing,
        holder: &mut LastHolder,
        all: &mut FrameRequests,
        left: usize,
    ) -> Option<()> {
        let name = self.request_name()?;
        let [
            is_for_expected,
            has_earlier,
            has_summaries,
            has_turn,
            has_options,
        ] = unpack(self.take()?)?;
        let mut op = self.operation(routing)?;
        match &mut op {
            _ if !has_options => {}
            RequestOp::Lock(ask) => {
                self.further_options(Arc::make_mut(ask.options.get_or_insert_default()))?;
            }
            _ => return None,
        }
        match &mut op {
            _ if !has_turn => {}
            RequestOp::Lock(ask) => ask.turn = Some(self.turn()?),
            _ => return None,
        }
        let mut earlier = None;
        if has_earlier {
            earlier = Some(Box::new(Earlier {
                rollbacks: self.at_most(MOST_ITEMS, |own| Some(own.number()?..own.number()?))?,
                aborts: self.at_most(MOST_ITEMS, ByteReader::number)?,
            }));
        }
        let (items, summaries) = (all.items.len(), all.summaries.len());
        let count = self.count(op.most_items().min(MOST_ITEMS - items - summaries))?;
        if count == 0 || has_summaries && !op.takes_summaries() {
            return None;
        }
        if has_summaries {
            all.summaries.reserve(count + left);
            for _ in 0..count {
                holder.read_next(self)?;
                all.summaries.push(LockSummary {
                    id: holder.id,
                    ttl: holder.ttl,
                    last_step: self.number()?,
                    digest: Digest(self.hash()?),
                });
            }
        } else {
            all.items.reserve(count + left);
            for _ in 0..count {
                all.items.push(read_item(self, routing, holder)?);
            }
        }
        all.heads.push(RequestHead {
            name,
            is_for_expected,
            op,
            earlier,
            items: items..all.items.len(),
            summaries: summaries..all.summaries.len(),
        });
        Some(())
    }

    #[inline]
    pub(super) fn reply(
        &mut self,
        routing: Routing,
        queued: Option<Box<WaitAcknowledgement>>,
    ) -> Option<LinkReply> {
        let mut reply = LinkReply::pending(self.request_name()?);
        reply.queued = queued;
        let mut lasts = Nanos::ZERO;
        let count = self.count(MOST_ITEMS.min(self.len()))?;
        reply.verdicts.reserve_exact(count);
        for _ in 0..count {
            let verdict = read_verdict(self, routing, &mut lasts)?;
            reply.verdicts.push(verdict);
        }
        Some(reply)
    }
}

fn write_item(out: &mut ByteWriter, op: &RequestOp, item: &RequestItem, holder: &mut LastHolder) {
    let CoordinatedTarget { key, place, .. } = &item.target;
    let detail = op.detail_of(&item.target);
    let has_holder = (item.id, item.ttl) != (holder.id, holder.ttl);
    let is_range = matches!(place, TargetPlace::Range(_));
    let is_named_by_place = matches!((place, detail), (TargetPlace::Key(key), Detail::Name(name)) if Arc::ptr_eq(key, name));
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
    out.place(place);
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
fn read_item(
    reader: &mut ByteReader<'_>,
    routing: Routing,
    holder: &mut LastHolder,
) -> Option<RequestItem> {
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
    let place = reader.place(routing, is_range)?;
    let detail = match (&place, is_named_by_place, has_detail) {
        (TargetPlace::Key(name), true, false) => Detail::Name(Arc::clone(name)),
        (_, true, _) => return None,
        (_, false, true) => reader.detail()?,
        (_, false, false) => Detail::None,
    };
    Some(RequestItem {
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
        target: CoordinatedTarget { key, place, detail },
        needs_step,
        names_hold,
        is_by_token: false,
        seen: None,
    })
}

/// `lasts` is the time of the verdict before, which is not written again.
fn write_verdict(out: &mut ByteWriter, verdict: &ShardVerdict, lasts: &mut Nanos) {
    let ShardVerdict::Done(done) = verdict else {
        return out.put([matches!(verdict, ShardVerdict::Later).into()]);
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
fn read_verdict(
    reader: &mut ByteReader<'_>,
    routing: Routing,
    lasts: &mut Nanos,
) -> Option<ShardVerdict> {
    let [is_durable, is_done, has_time, has_borders, is_provisional] = match reader.take()? {
        [0] => return Some(ShardVerdict::Elsewhere),
        [1] => return Some(ShardVerdict::Later),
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
    Some(ShardVerdict::Done(DoneVerdict {
        result,
        lasts: *lasts,
        is_durable,
        is_provisional,
        borders,
    }))
}
