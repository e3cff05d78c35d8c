//! The batches between this session and one other, its *peer*.
//!
//! The batches of one direction form a *chain*: each header names the blob of the next batch, and
//! the first one has a number that both sides know. Their numbers rise. The recipient *polls* for
//! the next blob, more and more seldom, and stops two [spans of trust](trust) after the last batch
//! of either direction.
//!
//! A sender may also *announce* a batch in the map. Its recipient then follows the chain as far as
//! it goes, and jumps to that batch if the chain does not lead there.
//!
//! | a batch is stored, and | it is |
//! |---|---|
//! | no header has come from the peer within the span of trust | announced |
//! | the chain may be broken: a put has failed, or an acknowledgement is overdue | announced |
//! | it takes several blobs | announced |
//! | the peer's next poll may be far off | hinted at: announced only while the log is quiet |
//! | otherwise | left for the peer's poll |
//!
//! | a batch in flight | event | then |
//! |---|---|---|
//! | any | a header acknowledges it | it ends |
//! | to a peer that is not known to poll | its announcement has left the map | it ends |
//! | with requests | its acknowledgement is overdue | they go into the next batch |
//! | with answers only | the span of trust has passed | it ends |
//! | any that is awaited | nothing is acknowledged for a term | the peer is *unresponsive* |
//!
//! One batch with requests is in flight at a time, so a slow peer gets fewer and larger ones.
//! Answers need no such limit, since there is at most one for each request. A peer that is not
//! known to poll can only find the one batch that the map lists, so it gets one of any kind.

use std::collections::VecDeque;
use std::mem;
use std::time::{Duration, Instant};

use super::header::{HEADER_BYTES, Header};
use crate::node::cluster::map::record::BlobRange;
use crate::node::cluster::member::blobs::{self, Blobs, Items};
use crate::node::cluster::member::outbox::{Message, Outbox};
use crate::node::cluster::{MAX_VALUE, SessionId, Store, StoreError};

/// More answers to one session are dropped. One batch has fewer requests.
const MOST_ANSWERS: usize = 1 << 17;
/// The most bytes that an item's length takes in a batch.
const LENGTH_BYTES: usize = 4;

const LONGEST_TRUST: Duration = Duration::from_secs(10);
/// The pause between two polls is the time since the last batch, divided by this.
const POLL_FRACTION: u32 = 4;
const SHORTEST_POLL: Duration = Duration::from_millis(1);
const LONGEST_POLL: Duration = Duration::from_secs(1);
/// A hint takes an append and two reads. It would gain nothing on a poll that is sooner than this.
const WORTH_A_HINT: Duration = Duration::from_millis(50);
/// An acknowledgement waits so long for answers that it can travel with.
const ACKNOWLEDGEMENT_DELAY: Duration = Duration::from_millis(50);
/// An acknowledgement is overdue after this, and after four times the wait for the last one.
const SHORTEST_TIMEOUT: Duration = Duration::from_secs(1);

/// For how long after a peer's batch a sender counts on its polls.
fn trust(term: Duration) -> Duration {
    term.min(LONGEST_TRUST)
}

/// How a peer finds its batches.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// It has sent no batch yet.
    Unknown,
    Polling,
    /// It is of release 0.3.0 or earlier, and reads only what the map lists.
    Earlier,
}

/// What the map says about a batch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Announcement {
    None,
    /// It would speed the batch up until then.
    Hint(Instant),
    Needed,
    /// The log has it from this index on.
    Made(u64),
}

struct Batch {
    blob_range: BlobRange,
    requests: Vec<Message>,
    stored: Instant,
    announcement: Announcement,
    /// Later requests wait for its end.
    is_awaited: bool,
}

#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct Peer {
    kind: Kind,
    /// When a batch last went in either direction, or else when the peer was added.
    active: Instant,

    requests: VecDeque<Message>,
    answers: VecDeque<Vec<u8>>,
    /// The batches in flight, the oldest first.
    sent: VecDeque<Batch>,
    /// The blob of the next batch to the peer.
    next: u64,
    last_stored: Option<Instant>,
    /// When the peer last had nothing to acknowledge.
    awaited_since: Option<Instant>,
    /// How long the last acknowledgement has taken.
    last_wait: Duration,
    must_announce: bool,
    is_overdue: bool,
    is_unresponsive: bool,

    /// The blob of the next batch from the peer.
    expected: u64,
    read_below: u64,
    /// The last announcement of the peer that was followed.
    followed: Option<BlobRange>,
    /// When its last header was read.
    heard: Option<Instant>,
    polled: Instant,
    /// It gets one poll, even if it is not in touch.
    is_in_roll_call: bool,
    acknowledge_by: Option<Instant>,
}

impl Peer {
    pub(super) fn new(own: SessionId, peer: SessionId) -> Self {
        let now = Instant::now();
        Self {
            kind: Kind::Unknown,
            active: now,
            requests: VecDeque::new(),
            answers: VecDeque::new(),
            sent: VecDeque::new(),
            next: blobs::first_number_for(peer),
            last_stored: None,
            awaited_since: None,
            last_wait: Duration::ZERO,
            must_announce: false,
            is_overdue: false,
            is_unresponsive: false,
            expected: blobs::first_number_for(own),
            read_below: 0,
            followed: None,
            heard: None,
            polled: now,
            is_in_roll_call: false,
            acknowledge_by: None,
        }
    }

    pub(super) fn is_polling(&self) -> bool {
        self.kind == Kind::Polling
    }

    /// Whether the peer reads its batches, and has messages to come.
    pub(super) fn is_busy(&self) -> bool {
        let has_messages =
            self.is_awaited() || !self.requests.is_empty() || !self.answers.is_empty();
        has_messages && !self.is_unresponsive
    }

    fn is_awaited(&self) -> bool {
        self.sent.iter().any(|batch| batch.is_awaited)
    }

    /// The blob ranges that the peer may still read.
    pub(super) fn blob_ranges(&self) -> impl Iterator<Item = BlobRange> {
        self.sent.iter().map(|batch| batch.blob_range)
    }

    pub(super) fn idle_time(&self) -> Duration {
        self.active.elapsed()
    }
}

/// Receiving.
impl Peer {
    pub(super) fn expected(&self) -> u64 {
        self.expected
    }

    /// The pause after a poll at that time. The peer's own is about the same.
    fn poll_pause(&self, time: Instant, term: Duration) -> Duration {
        let pause = time.saturating_duration_since(self.active) / POLL_FRACTION;
        pause.min(LONGEST_POLL).min(term / 8).max(SHORTEST_POLL)
    }

    /// Whether its last batch of either direction is so recent that it is polled.
    pub(super) fn is_in_touch(&self, term: Duration) -> bool {
        let has_batches = self.heard.is_some() || self.last_stored.is_some();
        has_batches && self.polled < self.active + 2 * trust(term) || self.is_awaited()
    }

    pub(super) fn add_to_roll_call(&mut self) {
        self.is_in_roll_call = true;
    }

    /// When to poll next. `None` if the peer would announce its next batch.
    pub(super) fn poll_due(&self, term: Duration) -> Option<Instant> {
        let is_listening = self.is_in_touch(term) || self.is_in_roll_call;
        (is_listening && self.kind != Kind::Earlier)
            .then(|| self.polled + self.poll_pause(self.polled, term))
    }

    /// Takes the result of a poll.
    pub(super) fn note_poll(
        &mut self,
        blob: Option<&[u8]>,
        outbox: &Outbox,
        receive: &dyn Fn(&[u8]),
    ) {
        self.polled = Instant::now();
        self.is_in_roll_call = false;
        if let Some(bytes) = blob {
            self.read(self.expected, bytes, outbox, receive);
        }
    }

    pub(super) fn has_followed(&self, announced: BlobRange) -> bool {
        self.followed == Some(announced)
    }

    /// Reads all batches up to the announced one.
    pub(super) fn follow(
        &mut self,
        store: &dyn Store,
        announced: BlobRange,
        outbox: &Outbox,
        receive: &dyn Fn(&[u8]),
    ) -> Result<(), StoreError> {
        while self.kind != Kind::Earlier && self.expected < announced.first {
            let expected = self.expected;
            let blob = store.blob(announced.sender, expected)?;
            self.note_poll(blob.as_deref(), outbox, receive);
            if self.expected <= expected {
                break;
            }
        }
        if announced.first >= self.read_below {
            let bytes = blobs::fetch(store, announced)?;
            self.read(announced.first, &bytes, outbox, receive);
        }
        self.followed = Some(announced);
        Ok(())
    }

    /// Passes on the messages of the batch with that number, and acts on its header.
    fn read(&mut self, number: u64, bytes: &[u8], outbox: &Outbox, receive: &dyn Fn(&[u8])) {
        let mut items = blobs::items(bytes).peekable();
        let header = items.peek().and_then(|first| Header::parse(first));
        if header.is_none() && items.peek().is_some() && self.kind == Kind::Unknown {
            self.kind = Kind::Earlier;
        }
        // The answers come first, so that the node does not retry the requests that the outbox
        // forgets next.
        items.skip(header.iter().len()).for_each(receive);
        self.is_unresponsive = false;
        let Some(header) = header else {
            return;
        };
        let now = Instant::now();
        self.kind = Kind::Polling;
        self.active = now;
        self.heard = Some(now);
        self.expected = header.next;
        self.read_below = number + 1;
        self.must_announce |= header.wants_announcement;
        if header.wants_acknowledgement {
            (self.acknowledge_by).get_or_insert(now + ACKNOWLEDGEMENT_DELAY);
        }
        while (self.sent.front()).is_some_and(|batch| batch.blob_range.first < header.read_below) {
            self.end_oldest_batch(outbox);
        }
    }
}

/// Sending.
impl Peer {
    pub(super) fn queue_request(&mut self, request: Message, outbox: &Outbox) {
        if self.is_unresponsive && !self.requests.is_empty() {
            outbox.forget(request);
        } else {
            self.requests.push_back(request);
        }
    }

    pub(super) fn queue_answer(&mut self, answer: Vec<u8>) {
        if !self.is_unresponsive && self.answers.len() < MOST_ANSWERS {
            self.answers.push_back(answer);
        }
    }

    /// The peer has read that batch.
    fn end_oldest_batch(&mut self, outbox: &Outbox) {
        if let Some(batch) = self.sent.pop_front()
            && batch.is_awaited
        {
            self.awaited_since = None;
            self.last_wait = batch.stored.elapsed();
            self.is_unresponsive = false;
            outbox.forget_all(batch.requests);
        }
    }

    /// Ends the batches that were read or have waited for too long. As of the log's index `last`,
    /// the map has `listed` for the peer.
    pub(super) fn end_batches(
        &mut self,
        listed: Option<BlobRange>,
        last: u64,
        term: Duration,
        outbox: &Outbox,
    ) {
        if let Some(batch) = self.sent.back() {
            if listed == Some(batch.blob_range) {
                // The answer to its append may have been lost.
                self.note_announcement(last);
            } else if matches!(batch.announcement, Announcement::Made(index) if index <= last)
                && !self.is_polling()
            {
                self.end_oldest_batch(outbox);
            }
        }
        (self.sent).retain(|batch| batch.is_awaited || batch.stored.elapsed() <= trust(term));
        if (self.awaited_since).is_some_and(|since| since.elapsed() > term) {
            self.is_unresponsive = true;
            self.note_overdue();
            self.drop_messages(outbox);
        } else if self.is_polling() {
            self.take_back_overdue_requests();
        }
    }

    /// A store may lose a blob. Without this, its chain would be silent for a term.
    fn take_back_overdue_requests(&mut self) {
        let timeout = SHORTEST_TIMEOUT.max(4 * self.last_wait);
        let is_overdue = |batch: &&mut Batch| batch.is_awaited && batch.stored.elapsed() > timeout;
        let Some(batch) = self.sent.iter_mut().find(is_overdue) else {
            return;
        };
        batch.is_awaited = false;
        for request in mem::take(&mut batch.requests).into_iter().rev() {
            self.requests.push_front(request);
        }
        if self.requests.is_empty() {
            self.awaited_since = None;
        }
        self.last_wait = timeout;
        self.note_overdue();
    }

    fn note_overdue(&mut self) {
        self.is_overdue = true;
        self.must_announce = true;
    }

    /// Drops the batches in flight, and the messages that wait.
    pub(super) fn drop_messages(&mut self, outbox: &Outbox) {
        for batch in mem::take(&mut self.sent) {
            outbox.forget_all(batch.requests);
        }
        outbox.forget_all(mem::take(&mut self.requests).into());
        self.answers = VecDeque::new();
        self.awaited_since = None;
    }

    /// When to store the next batch. Among peers, the one that has waited longest comes first.
    pub(super) fn store_due(&self) -> Option<Instant> {
        let is_only_announced =
            |batch: &Batch| !self.is_polling() || batch.blob_range.end > batch.blob_range.first + 1;
        // A further announcement would replace it.
        if (self.sent.back()).is_some_and(|batch| batch.is_awaited && is_only_announced(batch)) {
            return None;
        }
        if !self.answers.is_empty() || !self.requests.is_empty() && !self.is_awaited() {
            return Some(self.last_stored.unwrap_or(self.active));
        }
        self.acknowledge_by
    }

    /// Stores as many messages as fit into one blob.
    pub(super) fn store_batch(
        &mut self,
        store: &dyn Store,
        blobs: &mut Blobs,
        term: Duration,
    ) -> Result<(), StoreError> {
        let sendable = if self.is_awaited() { 0 } else { usize::MAX };
        let requests = self.requests.iter().take(sendable);
        let messages = (self.answers.iter()).chain(requests.map(|request| &request.bytes));
        let mut size = HEADER_BYTES + LENGTH_BYTES;
        let mut count = 0;
        for message in messages.clone() {
            // The first message goes out even if it needs several blobs.
            if count > 0 && size + message.len() + LENGTH_BYTES > MAX_VALUE {
                break;
            }
            size += message.len() + LENGTH_BYTES;
            count += 1;
        }
        let answers = count.min(self.answers.len());
        let is_long = size > MAX_VALUE;
        let is_awaited = count > answers || is_long || !self.is_polling();

        // A number is used up even if its put fails.
        let first = if is_long {
            blobs.reserve(size.div_ceil(MAX_VALUE) as u64)
        } else {
            self.next
        };
        self.next = blobs.reserve(1);
        let is_unheard = !self.is_polling() && self.last_stored.is_some();
        let header = Header {
            wants_acknowledgement: is_awaited,
            wants_announcement: self.is_overdue || is_unheard,
            next: self.next,
            read_below: self.read_below,
        };
        let mut items = Items::default();
        items.push(&header.to_bytes());
        messages.take(count).for_each(|message| items.push(message));
        let must_announce = mem::replace(&mut self.must_announce, true);
        let blob_range = blobs.put(store, first, &items)?;

        let now = Instant::now();
        self.answers.drain(..answers);
        self.sent.push_back(Batch {
            blob_range,
            requests: self.requests.drain(..count - answers).collect(),
            stored: now,
            announcement: self.announcement(must_announce || is_long, now, term),
            is_awaited,
        });
        self.note_stored(is_awaited, now);
        Ok(())
    }

    /// That of a batch which was stored just now.
    fn announcement(&self, is_needed: bool, now: Instant, term: Duration) -> Announcement {
        let pause = self.poll_pause(now, term);
        if is_needed || self.heard.is_none_or(|heard| now >= heard + trust(term)) {
            Announcement::Needed
        } else if pause > WORTH_A_HINT {
            Announcement::Hint(now + pause)
        } else {
            Announcement::None
        }
    }

    fn note_stored(&mut self, is_awaited: bool, now: Instant) {
        self.active = now;
        self.last_stored = Some(now);
        self.acknowledge_by = None;
        self.must_announce = false;
        if is_awaited {
            self.is_overdue = false;
            self.awaited_since.get_or_insert(now);
        }
        if self.requests.is_empty() && self.answers.is_empty() {
            // Frees the memory of a burst.
            self.requests = VecDeque::new();
            self.answers = VecDeque::new();
        }
    }

    /// The last batch, if it or an earlier one has yet to be announced. Hints count if `hints`.
    pub(super) fn unannounced(&self, hints: bool) -> Option<BlobRange> {
        let is_wanted = |batch: &Batch| match batch.announcement {
            Announcement::Needed => true,
            Announcement::Hint(until) => hints && Instant::now() < until,
            Announcement::None | Announcement::Made(_) => false,
        };
        let last = self.sent.back()?;
        self.sent.iter().any(is_wanted).then_some(last.blob_range)
    }

    /// Records that the entry with that index has announced all batches so far.
    pub(super) fn note_announcement(&mut self, index: u64) {
        for batch in &mut self.sent {
            if !matches!(batch.announcement, Announcement::Made(_)) {
                batch.announcement = Announcement::Made(index);
            }
        }
    }
}
