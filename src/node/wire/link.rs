//! The messages of a *link*, which joins a coordinator to a node, and their bytes.
//!
//! The coordinator sends *frames* of requests. The node sends *answers*, which carry numbered
//! *parcels* of replies. `client/calls.rs` and `server/link.rs` have the rules of the two ends.
//!
//! A frame is a compact frame (`bytes.rs`) whose magic is `tenureCO`. Its byte of flags says which
//! of the fields in brackets follow. `format.rs` has the requests and replies.
//!
//! - frame: fingerprint `u128`, origin in eight bytes, time in four, lane, number, patience in
//!   milliseconds, flags, \[expected node in eight bytes, incarnation, parcels received\],
//!   \[label\], \[place\], list of the names of cancelled requests, the number of requests as a
//!   `u16`, requests
//!
//! An answer is the magic `tnR`, the version as a byte, four bytes of the cluster's fingerprint,
//! its content, and XXH3 of all that.
//!
//! - content: the origins of the coordinator and the node in eight bytes each, flags, incarnation,
//!   credits, pause in nanoseconds, newest frame, first parcel that is kept, parcels sent,
//!   \[lane, routes\], number of its first parcel, list of parcels as strings
//! - parcel: events up to its end, each with a first byte: 0 taken, lane, frame; 1 in doubt, name;
//!   2 reply; 3 acknowledgement of a wait, reply

use std::ops::Range;
use std::sync::OnceLock;

use xxhash_rust::xxh3::xxh3_64;

use super::format::{FrameRequests, LastHolder, pack, unpack};
use super::frame::{DAMAGED, FOREIGN, MALFORMED, VERSION, read_frame};
use super::{AnnouncedRoutes, LinkReply, LinkRequest, MOST_ITEMS, RequestName};
use crate::engine::seam::coordination::TargetPlace;
use crate::node::bytes::{self, ByteReader, ByteWriter};
use crate::node::label::label_of;
use crate::routing::{Routing, ShardError};
use crate::sync::Mutex;
use crate::types::{Nanos, Timestamp};

const FRAME: bytes::FrameKind = bytes::FrameKind::of_protocol(*b"tenureCO");
const ANSWER_MAGIC: [u8; 3] = *b"tnR";
const MILLISECOND: u64 = 1_000_000;

/// So many frames of a link may be on their way. Later requests wait, and share the next frame.
const WINDOW: usize = 8;
/// A node asks for no longer one.
pub(crate) const LONGEST_PAUSE: Nanos = Nanos(8_000_000_000);

/// What a node lets a link send (`server/credits.rs`).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Allowance {
    /// So many requests for new work may be unanswered.
    pub(crate) credits: usize,
    /// Between two of those, or two keep-alives. Zero unless the node is overloaded.
    pub(crate) pause: Nanos,
    /// The node has had a queue lately.
    pub(crate) is_slow: bool,
}

impl Allowance {
    /// So many frames may be on their way. A slow node gets fewer and larger ones.
    pub(crate) fn frames(self) -> usize {
        (self.credits / 8).max(2)
    }

    /// So many of those may follow each other at once.
    pub(crate) fn window(self) -> usize {
        self.frames().min(WINDOW)
    }
}

/// The coordinator's number for a link. The node only repeats it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LinkNumber(pub(crate) u32);

/// The node for which a frame is meant, and how much has come from there.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Expected {
    pub(crate) node: u64,
    pub(crate) incarnation: u64,
    /// All parcels below this number have arrived.
    pub(crate) received: u64,
}

#[derive(Debug)]
pub(crate) struct FrameHead<'f> {
    pub(crate) origin: u64,
    /// The [`stamp`](Self::stamp) of its sending.
    pub(crate) sent: u32,
    /// The node may keep its acknowledgement for so long, to send it with a reply.
    pub(crate) patience: Nanos,
    pub(crate) lane: LinkNumber,
    /// The frames of a coordinator count up across its links.
    pub(crate) number: u64,
    pub(crate) expected: Option<Expected>,
    /// The node is to send its parcels again that have not arrived.
    pub(crate) wants_copies: bool,
    /// The sender is not sure who leads the log of the `place`.
    pub(crate) asks_leader: bool,
    /// That of its sender, unless that is the default.
    pub(crate) label: Option<&'f str>,
    /// Where the transport has sent it. Set if the answer is likely to need routes.
    pub(crate) place: Option<TargetPlace>,
}

impl FrameHead<'_> {
    /// A time in milliseconds. It wraps.
    pub(crate) fn stamp(time: Timestamp) -> u32 {
        (time.as_nanos() / MILLISECOND) as u32
    }
}

/// A frame that was read.
pub(crate) struct LinkFrame<'f> {
    pub(crate) head: FrameHead<'f>,
    pub(crate) cancelled: Vec<RequestName>,
    pub(crate) requests: FrameRequests,
}

/// How a node can tell its next news.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Push {
    /// By itself, or it expects none.
    Ready,
    /// It needs a further frame, which it will keep until then.
    NeedsFrame,
    /// It answers each frame at once, so the coordinator has to poll.
    Never,
}

#[derive(Debug)]
pub(crate) struct AnswerHead {
    pub(crate) coordinator: u64,
    pub(crate) node: u64,
    pub(crate) push: Push,
    /// Rises when the node has forgotten the link, and with it all requests.
    pub(crate) incarnation: u64,
    pub(crate) allowance: Allowance,
    /// The highest number of a frame that has arrived.
    pub(crate) newest_frame: u64,
    /// The parcels that were sent, and are not known to have arrived.
    pub(crate) unacknowledged: Range<u64>,
    /// With the lane of the frame that has caused them.
    pub(crate) routes: Option<(LinkNumber, Box<AnnouncedRoutes>)>,
}

/// A part of a parcel.
#[derive(Debug)]
pub(crate) enum ParcelEvent {
    /// The node has that frame. Each of its requests will get a reply.
    Taken(LinkNumber, u64),
    /// The request waits on a node that may have been deposed.
    InDoubt(RequestName),
    Reply(LinkReply),
}

/// An answer that was read.
pub(crate) struct LinkAnswer {
    pub(crate) head: AnswerHead,
    /// Each with the number of its parcel.
    pub(crate) events: Vec<(u64, ParcelEvent)>,
}

pub(in crate::node) enum LinkMessage<'m> {
    Frame(LinkFrame<'m>),
    Answer(LinkAnswer),
}

/// A frame with its requests so far.
pub(in crate::node) struct FrameWriter {
    out: ByteWriter,
    holder: LastHolder,
    count: u16,
    /// Where the count will stand.
    count_at: usize,
}

/// A frame that takes further requests until its bytes are read. So requests share a frame while
/// that waits in the queue of a transport.
pub(crate) struct OpenFrame {
    writer: Mutex<Option<FrameWriter>>,
    bytes: OnceLock<Vec<u8>>,
}

impl OpenFrame {
    pub(in crate::node) fn new(writer: FrameWriter) -> Self {
        Self {
            writer: Mutex::new(Some(writer)),
            bytes: OnceLock::new(),
        }
    }

    /// Calls `add`, unless the frame was read. No other lock is taken under this one.
    #[inline]
    pub(in crate::node) fn extend(&self, add: impl FnOnce(&mut FrameWriter)) {
        if let Some(writer) = &mut *self.writer.lock() {
            add(writer);
        }
    }

    /// Closes the frame.
    pub(in crate::node) fn bytes(&self) -> &[u8] {
        // The lock comes first, so that no thread ever waits for the cell.
        let mut writer = self.writer.lock();
        let finish = || writer.take().map_or(vec![], FrameWriter::finish);
        self.bytes.get_or_init(finish)
    }

    pub(in crate::node) fn into_bytes(self) -> Vec<u8> {
        self.bytes();
        self.bytes.into_inner().unwrap_or_default()
    }
}

impl From<Vec<u8>> for OpenFrame {
    /// A message that is complete.
    fn from(bytes: Vec<u8>) -> Self {
        Self {
            writer: Mutex::new(None),
            bytes: bytes.into(),
        }
    }
}

impl FrameWriter {
    /// Its first requests have about that `size`.
    pub(in crate::node) fn new(
        fingerprint: u128,
        head: &FrameHead<'_>,
        cancelled: &[RequestName],
        size: usize,
    ) -> Self {
        let capacity = 96 + head.label.map_or(0, str::len) + size;
        let mut out = ByteWriter::new(FRAME, FRAME.known, capacity);
        out.put(fingerprint.to_le_bytes());
        out.put(head.origin.to_le_bytes());
        out.put(head.sent.to_le_bytes());
        out.numbers([
            head.lane.0.into(),
            head.number,
            head.patience.0 / MILLISECOND,
        ]);
        out.put([pack([
            head.expected.is_some(),
            head.wants_copies,
            head.asks_leader,
            head.label.is_some(),
            head.place.is_some(),
        ])]);
        if let Some(expected) = head.expected {
            out.put(expected.node.to_le_bytes());
            out.numbers([expected.incarnation, expected.received]);
        }
        if let Some(label) = head.label {
            out.whole_string(label.as_bytes());
        }
        if let Some(place) = &head.place {
            debug_assert!(
                !matches!(place, TargetPlace::Range(_)),
                "it is one position"
            );
            out.place(place);
        }
        out.list(cancelled, |out, name| out.request_name(*name));
        let count_at = out.written();
        out.put([0; 2]);
        let holder = LastHolder::before_first(head.origin);
        Self {
            out,
            holder,
            count: 0,
            count_at,
        }
    }

    #[inline]
    pub(in crate::node) fn add(&mut self, request: &LinkRequest<'_>) {
        self.count += 1;
        self.out.request(request, &mut self.holder);
    }

    fn finish(mut self) -> Vec<u8> {
        self.out.overwrite(self.count_at, self.count.to_le_bytes());
        self.out.finish()
    }
}

impl ByteWriter {
    /// Adds to a parcel.
    pub(in crate::node) fn event(&mut self, event: &ParcelEvent) {
        match event {
            ParcelEvent::Taken(lane, frame) => self.numbers([0, lane.0.into(), *frame]),
            ParcelEvent::InDoubt(name) => {
                self.put([1]);
                self.request_name(*name);
            }
            ParcelEvent::Reply(reply) => self.reply_event(reply),
        }
    }

    /// The same for a reply that stays where it is.
    #[inline]
    pub(in crate::node) fn reply_event(&mut self, reply: &LinkReply) {
        self.put([2 + u8::from(reply.queued.is_some())]);
        if let Some(queued) = &reply.queued {
            self.queued(queued);
        }
        self.reply(reply);
    }
}

/// An answer with these parcels, whose numbers begin at `first`.
pub(in crate::node) fn write_answer(
    fingerprint: u128,
    head: &AnswerHead,
    first: u64,
    parcels: &[&[u8]],
) -> Vec<u8> {
    let size: usize = parcels.iter().map(|parcel| parcel.len() + 8).sum();
    let mut out = ByteWriter::unframed(72 + size);
    out.put(ANSWER_MAGIC);
    out.put([VERSION]);
    out.put((fingerprint as u32).to_le_bytes());
    out.put(head.coordinator.to_le_bytes());
    out.put(head.node.to_le_bytes());
    out.put([pack([
        head.push == Push::NeedsFrame,
        head.push == Push::Never,
        head.routes.is_some(),
        (head.routes.as_ref()).is_some_and(|(_, routes)| routes.wants_names),
        head.allowance.is_slow,
    ])]);
    let Allowance { credits, pause, .. } = head.allowance;
    out.numbers([head.incarnation, credits as u64, pause.0, head.newest_frame]);
    out.numbers([head.unacknowledged.start, head.unacknowledged.end]);
    if let Some((lane, routes)) = &head.routes {
        out.number(lane.0.into());
        out.routes(routes);
    }
    out.number(first);
    out.list(parcels, |out, parcel| out.whole_string(parcel));
    out.finish()
}

impl<'b> ByteReader<'b> {
    fn lane(&mut self) -> Option<LinkNumber> {
        self.number()?.try_into().ok().map(LinkNumber)
    }

    fn link_frame(&mut self, routing: Routing) -> Option<LinkFrame<'b>> {
        let origin = self.hash()?;
        let sent = self.small()?;
        let lane = self.lane()?;
        let number = self.number()?;
        let patience = Nanos(self.number()?.saturating_mul(MILLISECOND));
        let [expects, wants_copies, asks_leader, has_label, has_place] = unpack(self.take()?)?;
        let mut head = FrameHead {
            origin,
            sent,
            patience,
            lane,
            number,
            expected: None,
            wants_copies,
            asks_leader,
            label: None,
            place: None,
        };
        if expects {
            head.expected = Some(Expected {
                node: self.hash()?,
                incarnation: self.number()?,
                received: self.number()?,
            });
        }
        if has_label {
            head.label = Some(label_of(self.whole_string()?)?);
        }
        if has_place {
            head.place = Some(self.place(routing, false)?);
        }
        let cancelled = self.at_most(MOST_ITEMS, Self::request_name)?;
        let requests = self.requests(routing, origin)?;
        Some(LinkFrame {
            head,
            cancelled,
            requests,
        })
    }

    fn answer(&mut self, routing: Routing) -> Option<LinkAnswer> {
        let coordinator = self.hash()?;
        let node = self.hash()?;
        let [needs_frame, never_pushes, has_routes, wants_names, is_slow] = unpack(self.take()?)?;
        let mut head = AnswerHead {
            coordinator,
            node,
            push: match (needs_frame, never_pushes) {
                (false, false) => Push::Ready,
                (true, false) => Push::NeedsFrame,
                (false, true) => Push::Never,
                (true, true) => return None,
            },
            incarnation: self.number()?,
            allowance: Allowance {
                credits: self.count(usize::MAX)?.max(1),
                pause: Nanos(self.number()?).min(LONGEST_PAUSE),
                is_slow,
            },
            newest_frame: self.number()?,
            unacknowledged: self.number()?..self.number()?,
            routes: None,
        };
        if has_routes {
            let (_, routes) = head.routes.insert((self.lane()?, self.routes(routing)?));
            routes.wants_names = wants_names;
        }
        let first = self.number()?;
        let count = self.count(self.len())?;
        // Most events are replies of about so many bytes.
        let mut events = Vec::with_capacity((2 + self.len() / 12).min(MOST_ITEMS));
        for number in first..first.checked_add(count as u64)? {
            let parcel = &mut ByteReader::unframed(self.whole_string()?);
            // A parcel has one event at least.
            loop {
                events.push((number, parcel.event(routing)?));
                if parcel.len() == 0 {
                    break;
                }
            }
        }
        (self.len() == 0).then_some(LinkAnswer { head, events })
    }

    #[inline]
    fn event(&mut self, routing: Routing) -> Option<ParcelEvent> {
        Some(match self.take()? {
            [0] => ParcelEvent::Taken(self.lane()?, self.number()?),
            [1] => ParcelEvent::InDoubt(self.request_name()?),
            [2] => ParcelEvent::Reply(self.reply(routing, None)?),
            [3] => {
                let queued = Box::new(self.queued()?);
                ParcelEvent::Reply(self.reply(routing, Some(queued))?)
            }
            _ => return None,
        })
    }
}

/// Reads a whole message. `None` for bytes of another kind.
pub(in crate::node) fn read(
    fingerprint: u128,
    routing: Routing,
    bytes: &[u8],
) -> Result<Option<LinkMessage<'_>>, ShardError> {
    if bytes.starts_with(&FRAME.magic) {
        let frame = read_frame(FRAME, fingerprint, bytes, |own| own.link_frame(routing))?;
        return Ok(Some(LinkMessage::Frame(frame)));
    }
    let Some(rest) = bytes.strip_prefix(&ANSWER_MAGIC) else {
        return Ok(None);
    };
    if rest.first().is_some_and(|&version| version != VERSION) {
        return Err(ShardError::OtherProtocol);
    }
    let content = match bytes.split_last_chunk() {
        Some((content, sum)) if xxh3_64(content).to_le_bytes() == *sum => content,
        _ => return Err(DAMAGED),
    };
    let reader = &mut ByteReader::unframed(content);
    if reader.take::<4>().and_then(|_| reader.small()) != Some(fingerprint as u32) {
        return Err(FOREIGN);
    }
    let answer = reader.answer(routing).ok_or(MALFORMED)?;
    Ok(Some(LinkMessage::Answer(answer)))
}
