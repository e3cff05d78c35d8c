//! A node's end of its link to one coordinator: the requests that wait, and the way of their
//! replies. This is plain data. `service.rs` has its lock and its alarm.
//!
//! | event | then |
//! |---|---|
//! | a request has its verdicts | the reply goes at once |
//! | a frame has come, or a wait has joined its queue | the next answer says so, or one soon |
//! | the connection closes, or no frame comes for [`SILENCE`] | the waits for locks get `Later` |
//! | no frame comes for [`MEMORY`], or for [`IDLE`] while nothing waits | the link is forgotten |
//!
//! # Invariants
//!
//! - **All answered.** Each request of a frame that was taken gets its verdicts in this
//!   incarnation, or the link is forgotten. That includes a wait that is cancelled: its coordinator
//!   may have sent it again.
//! - **One answer.** Each `reply` function is called once. One is kept while a request waits, so
//!   that its reply can be pushed. The next frame replaces it.
//! - **Grants stay.** Only a wait is withdrawn, and never a grant. A silent coordinator may have
//!   got that.
//!
//! `tests/spin/clusters/link.pml` checks "all answered" and "one answer".

use std::collections::{BTreeMap, VecDeque};
use std::mem;

use smallvec::SmallVec;

use super::outbox::Outbox;
use super::task::InlineTask;
use crate::node::holder_records::RecordShard;
use crate::node::wire::link::{
    Allowance, AnswerHead, FrameHead, LinkNumber, ParcelEvent, Push, write_answer,
};
use crate::node::wire::{AnnouncedRoutes, LinkReply, RequestName, ShardVerdict};
use crate::sync::Arc;
use crate::sync::shrink::shrink;
use crate::types::{HolderId, Nanos, SharedSort, Timestamp};

/// Three keep-alives of a coordinator that waits for locks, unless the node has asked for pauses.
const SILENCE: Nanos = Nanos(1_500_000_000);
const IDLE: Nanos = Nanos(5_000_000_000);
const MEMORY: Nanos = Nanos(30_000_000_000);
/// Between two checks that this node still leads the logs of the waits.
const CHECK_PAUSE: Nanos = Nanos(500_000_000);
/// A frame is acknowledged after this, well before its sender takes it for lost.
const FRAME_DELAY: Nanos = Nanos(100_000_000);
/// On a long path, its sender allows up to this.
const LONGEST_FRAME_DELAY: Nanos = Nanos(1_000_000_000);
/// A wait is acknowledged after this. A shorter one costs no message of its own.
const WAIT_DELAY: Nanos = Nanos(20_000_000);

const NEVER: Timestamp = Timestamp::from_nanos(u64::MAX);

/// Takes one answer.
pub(in crate::node) type Respond = Box<dyn FnOnce(Vec<u8>) + Send>;
/// Takes any number of answers.
pub(in crate::node) type AnswerStream = Arc<dyn Fn(Vec<u8>) + Send + Sync>;

/// The way back for the answers to a frame.
pub(in crate::node) enum ReturnPath {
    Once(Respond),
    Stream(AnswerStream),
}

impl ReturnPath {
    pub(in crate::node) fn send(self, answer: Vec<u8>) {
        match self {
            Self::Once(respond) => respond(answer),
            Self::Stream(stream) => stream(answer),
        }
    }
}

pub(super) type OutgoingAnswers = SmallVec<(ReturnPath, Vec<u8>), 1>;

/// A request that waits.
pub(super) struct KeptRequest {
    pub(super) slot: u32,
    pub(super) holder: HolderId,
    /// Set if it is in the way of others, and its shard has a journal.
    pub(super) logged: Option<Arc<RecordShard>>,
    pub(super) _task: InlineTask,
}

/// The two ends of a link.
#[derive(Clone, Copy)]
pub(super) struct LinkEnds {
    pub(super) fingerprint: u128,
    pub(super) coordinator: u64,
    pub(super) node: u64,
    pub(super) incarnation: u64,
}

/// See the head of this file.
pub(super) struct CoordinatorLink {
    ends: LinkEnds,
    stream: Option<AnswerStream>,
    /// The other end of the stream sends no more. It still gets the replies that wait for journals.
    is_closing: bool,
    replies: VecDeque<Respond>,
    outbox: Outbox,
    routes: Option<(LinkNumber, Box<AnnouncedRoutes>)>,
    /// The next answer has to go by then.
    answer_by: Timestamp,
    untold_frames: usize,
    untold_waits: usize,
    allowance: Allowance,
    newest_frame: u64,
    heard: Timestamp,
    checked: Timestamp,
    /// So many frames are being carried out. Their replies share the answer at their end.
    serving: usize,
    /// The replies that wait for their journals.
    pub(super) drafts: usize,
    /// Those that are in the way of others, by their serial numbers.
    waits: BTreeMap<u64, KeptRequest>,
    /// Those that only wait for an event.
    watches: foldhash::HashMap<u64, KeptRequest>,
    pub(super) is_forgotten: bool,
}

impl CoordinatorLink {
    pub(super) fn new(ends: LinkEnds, now: Timestamp) -> Self {
        Self {
            ends,
            stream: None,
            is_closing: false,
            replies: VecDeque::new(),
            outbox: Outbox::default(),
            routes: None,
            answer_by: NEVER,
            untold_frames: 0,
            untold_waits: 0,
            allowance: Allowance::default(),
            newest_frame: 0,
            heard: now,
            checked: now,
            serving: 0,
            drafts: 0,
            waits: BTreeMap::new(),
            watches: foldhash::HashMap::default(),
            is_forgotten: false,
        }
    }

    /// Takes the head of a frame. Returns a stream that the outlet has replaced.
    pub(super) fn begin_frame(
        &mut self,
        head: &FrameHead<'_>,
        outlet: Option<ReturnPath>,
        allowance: Allowance,
        now: Timestamp,
    ) -> Option<AnswerStream> {
        self.serving += 1;
        self.heard = now;
        self.allowance = allowance;
        self.newest_frame = self.newest_frame.max(head.number);
        if let Some(expected) = head.expected
            && expected.node == self.ends.node
        {
            if expected.incarnation == self.ends.incarnation {
                self.outbox.acknowledge(expected.received);
            }
            if head.wants_copies {
                self.outbox.rewind();
            }
        }
        match outlet? {
            ReturnPath::Once(respond) => {
                self.replies.push_back(respond);
                None
            }
            ReturnPath::Stream(stream) => {
                // The parcels that went by the old connection may be lost with it.
                if !self.has_stream(&stream) {
                    self.outbox.rewind();
                }
                self.is_closing = false;
                self.stream.replace(stream)
            }
        }
    }

    fn has_stream(&self, stream: &AnswerStream) -> bool {
        (self.stream.as_ref()).is_some_and(|own| Arc::ptr_eq(own, stream))
    }

    /// Withdraws the waits, if that is its stream.
    #[cfg(feature = "network")]
    pub(super) fn close_stream(
        &mut self,
        stream: &AnswerStream,
        now: Timestamp,
    ) -> Vec<KeptRequest> {
        if !self.has_stream(stream) {
            return vec![];
        }
        self.is_closing = true;
        self.withdraw_all(now)
    }

    pub(super) fn take_stream(&mut self) -> Option<AnswerStream> {
        self.stream.take()
    }

    /// Says that a frame with requests or cancellations has come.
    pub(super) fn note_taken(&mut self, head: &FrameHead<'_>, now: Timestamp) {
        let taken = ParcelEvent::Taken(head.lane, head.number);
        self.outbox.writer(now).event(&taken);
        self.untold_frames += 1;
        // The coordinator holds frames back while its window is full. An answer at half the window
        // lets it go on sending.
        let is_full = self.untold_frames >= self.allowance.window() / 2;
        // An early answer may use up the way of the reply, which then takes a further round trip.
        let delay = head.patience.clamp(FRAME_DELAY, LONGEST_FRAME_DELAY);
        self.answer_within(if is_full { Nanos::ZERO } else { delay }, now);
    }

    /// Ends what `begin_frame` has begun. An empty frame asks for a sign of life, or for routes.
    pub(super) fn end_frame(
        &mut self,
        is_empty: bool,
        routes: Option<(LinkNumber, Box<AnnouncedRoutes>)>,
    ) {
        self.serving -= 1;
        if is_empty && (routes.is_some() || self.stream.is_some()) {
            self.answer_by = Timestamp::ZERO;
        }
        if routes.is_some() {
            self.routes = routes;
        }
    }

    fn answer_within(&mut self, delay: Nanos, now: Timestamp) {
        let time = match delay {
            Nanos::ZERO => Timestamp::ZERO,
            delay => now.saturating_plus(delay),
        };
        self.answer_by = self.answer_by.min(time);
    }

    /// Adds verdicts, or the acknowledgement of a wait.
    #[inline]
    pub(super) fn add_reply(&mut self, reply: &LinkReply, now: Timestamp) {
        self.outbox.writer(now).reply_event(reply);
        let mut delay = Nanos::ZERO;
        if reply.verdicts.is_empty() {
            self.untold_waits += 1;
            let needs_search = reply.queued.as_ref().is_some_and(|own| own.needs_search);
            // The acknowledgement returns a credit, and lets a search for a deadlock begin. It can
            // wait only while neither is urgent.
            if !needs_search && self.untold_waits < self.allowance.credits / 2 {
                delay = WAIT_DELAY;
            }
        }
        self.answer_within(delay, now);
    }

    pub(super) fn add_doubt(&mut self, name: RequestName, now: Timestamp) {
        self.outbox.writer(now).event(&ParcelEvent::InDoubt(name));
        self.answer_by = Timestamp::ZERO;
    }

    pub(super) fn has_wait(&self, name: RequestName) -> bool {
        self.waits.contains_key(&name.serial) || self.watches.contains_key(&name.serial)
    }

    pub(super) fn count_waits(&self) -> usize {
        self.waits.len()
    }

    pub(super) fn add_wait(&mut self, serial: u64, wait: KeptRequest, is_watch: bool) {
        let old = if is_watch {
            self.watches.insert(serial, wait)
        } else {
            self.waits.insert(serial, wait)
        };
        debug_assert!(old.is_none(), "a request waits once");
    }

    /// The caller drops the result outside of the link's lock, as with all waits.
    pub(super) fn take_wait(&mut self, serial: u64) -> Option<KeptRequest> {
        self.waits.remove(&serial).or_else(|| {
            let watch = self.watches.remove(&serial);
            shrink(&mut self.watches);
            watch
        })
    }

    /// Takes out a wait, and turns its request away, so that it has a verdict ("all answered").
    pub(super) fn withdraw(&mut self, serial: u64, now: Timestamp) -> Option<KeptRequest> {
        let wait = self.take_wait(serial)?;
        let mut reply = LinkReply::pending(RequestName {
            slot: wait.slot,
            serial,
        });
        reply.verdicts.push(ShardVerdict::Later);
        self.outbox.writer(now).reply_event(&reply);
        self.answer_within(FRAME_DELAY, now);
        Some(wait)
    }

    /// Does so for all that are in the way of others. The last one comes first, so that none of
    /// them is granted because another one has left.
    pub(super) fn withdraw_all(&mut self, now: Timestamp) -> Vec<KeptRequest> {
        let serials: Vec<_> = self.waits.keys().rev().copied().collect();
        let waits = serials.into_iter();
        waits.filter_map(|own| self.withdraw(own, now)).collect()
    }

    /// Ends the link for good, and returns all that wait.
    pub(super) fn forget(&mut self) -> Vec<KeptRequest> {
        self.is_forgotten = true;
        let mut all = Vec::from_iter(mem::take(&mut self.waits));
        all.extend(mem::take(&mut self.watches));
        all.order_by_key(|&(serial, _)| std::cmp::Reverse(serial));
        all.into_iter().map(|(_, wait)| wait).collect()
    }

    fn has_pending(&self) -> bool {
        !self.is_forgotten
            && (self.drafts > 0 || !self.waits.is_empty() || !self.watches.is_empty())
    }

    /// The node's own coordinator can't be gone, however long the process was paused.
    fn is_local(&self) -> bool {
        self.ends.coordinator == self.ends.node
    }

    fn silent_from(&self) -> Timestamp {
        if self.is_local() || self.waits.is_empty() && self.replies.is_empty() {
            return NEVER;
        }
        (self.heard).saturating_plus(SILENCE.max(self.allowance.pause * 3))
    }

    pub(super) fn heard(&self) -> Timestamp {
        self.heard
    }

    pub(super) fn is_silent(&self, now: Timestamp) -> bool {
        self.silent_from() <= now
    }

    /// When the link is to be forgotten. One whose answers don't arrive would grow without end.
    pub(super) fn end(&self) -> Timestamp {
        if !self.has_pending() && self.serving == 0 {
            let oldest = self.outbox.oldest().unwrap_or(NEVER);
            (self.heard.saturating_plus(IDLE)).min(oldest.saturating_plus(MEMORY))
        } else if self.is_local() {
            NEVER
        } else {
            let oldest = self.outbox.oldest().unwrap_or(NEVER);
            self.heard.min(oldest).saturating_plus(MEMORY)
        }
    }

    fn next_check(&self) -> Timestamp {
        if self.waits.is_empty() {
            return NEVER;
        }
        self.checked.saturating_plus(CHECK_PAUSE)
    }

    /// One wait in each log, if a check is due.
    pub(super) fn waits_to_check(
        &mut self,
        now: Timestamp,
    ) -> Vec<(RequestName, Arc<RecordShard>)> {
        if self.next_check() > now {
            return vec![];
        }
        self.checked = now;
        let mut logs = foldhash::HashSet::default();
        let mut chosen = vec![];
        for (&serial, wait) in &self.waits {
            if let Some(shard) = &wait.logged
                && logs.insert(shard.logged().map(|(log, _)| log.serial))
            {
                let slot = wait.slot;
                chosen.push((RequestName { slot, serial }, Arc::clone(shard)));
            }
        }
        chosen
    }

    /// The time of its next duty.
    pub(super) fn due(&self) -> Timestamp {
        if self.is_forgotten {
            return NEVER;
        }
        let can_answer = self.serving == 0 && (self.stream.is_some() || !self.replies.is_empty());
        let answer_by = if can_answer { self.answer_by } else { NEVER };
        (answer_by.min(self.silent_from())).min(self.next_check().min(self.end()))
    }

    /// Makes the answers that are due, as far as it has outlets for them.
    pub(super) fn take_answers(&mut self, now: Timestamp) -> OutgoingAnswers {
        let mut answers = OutgoingAnswers::new();
        while self.serving == 0 {
            // A clock at its very end reads `NEVER`.
            let is_late = self.answer_by <= now && self.answer_by != NEVER;
            let is_due = is_late || self.outbox.has_unsent();
            // Without a stream, an unused `reply` function is the only way to push the verdict of a
            // request that waits.
            let keeps_one =
                !is_due && self.stream.is_none() && self.has_pending() && !self.is_silent(now);
            let outlet = if self.replies.len() > usize::from(keeps_one)
                && let Some(respond) = self.replies.pop_front()
            {
                ReturnPath::Once(respond)
            } else if self.is_closing
                && self.drafts == 0
                && let Some(stream) = self.stream.take()
            {
                ReturnPath::Stream(stream)
            } else if let Some(stream) = self.stream.as_ref().filter(|_| is_due) {
                ReturnPath::Stream(Arc::clone(stream))
            } else {
                break;
            };
            answers.push((outlet, self.answer(true, now)));
        }
        answers
    }

    /// Makes an answer with all news that fit.
    pub(super) fn answer(&mut self, may_push: bool, now: Timestamp) -> Vec<u8> {
        let numbers = self.outbox.take(now);
        self.answer_by = NEVER;
        self.untold_frames = 0;
        self.untold_waits = 0;
        let has_outlet = self.stream.is_some() || !self.replies.is_empty();
        let push = if has_outlet || !(self.has_pending() || self.outbox.has_unsent()) {
            Push::Ready
        } else if may_push || self.outbox.has_unsent() {
            Push::NeedsFrame
        } else {
            Push::Never
        };
        let head = AnswerHead {
            coordinator: self.ends.coordinator,
            node: self.ends.node,
            push,
            incarnation: self.ends.incarnation,
            allowance: self.allowance,
            newest_frame: self.newest_frame,
            unacknowledged: self.outbox.unacknowledged(),
            routes: self.routes.take(),
        };
        let parcels = self.outbox.parcels(&numbers);
        write_answer(self.ends.fingerprint, &head, numbers.start, &parcels)
    }
}
