//! Carries the requests that a node forwards to the member that serves their keys, and the answers
//! back.
//!
//! Requests and answers travel in *batches*, each stored in a blob range. The map lists the batches
//! that have yet to be read, so an append wakes the recipient, and a snapshot loses none. At most
//! one batch is in flight from one session to another. Later messages make up the next one.
//!
//! 1. The sender *stores* the batch.
//! 2. The sender's entry *publishes* it in the map.
//! 3. The recipient passes its messages to the node, and removes it from the map. The same entry
//!    publishes the answers that are ready.
//! 4. The sender removes its blobs.
//!
//! A request waits with its sender while its shard is changing. No step has to succeed, since the
//! node repeats a request until it is answered:
//!
//! - A batch is lost if either session ends, or if a member of an earlier version writes a
//!   snapshot.
//! - A batch that is not read within a term is withdrawn. Members of earlier versions read none. So
//!   the next batches to that session have one request each, until it reads one.

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::blobs::{self, Blobs, Items};
use super::outbox::{Message, Outbox};
use crate::node::Span;
use crate::node::cluster::map::record::{BlobRange, Phase};
use crate::node::cluster::map::{Link, Map};
use crate::node::cluster::{MAX_VALUE, SessionId, Store, StoreError};
use crate::node::wire::format_1::is_of_coordinator;

/// More answers to one session are dropped. One batch has fewer requests.
const MOST_ANSWERS: usize = 1 << 17;
/// More requests for one shard that is changing are dropped.
const MOST_HELD: usize = 1 << 19;
/// The most bytes that a message's length takes in a batch.
const LENGTH_BYTES: usize = 4;

/// The forwarded messages of one session.
pub(super) struct Relay {
    session: SessionId,
    term: Duration,
    outbox: Arc<Outbox>,
    peers: BTreeMap<SessionId, Peer>,
    /// The requests for each shard that is changing, as of this version of the routes.
    held: BTreeMap<Span, Held>,
    version: u64,
}

#[derive(Default)]
struct Peer {
    requests: VecDeque<Message>,
    answers: VecDeque<Vec<u8>>,
    sent: Option<Batch>,
    /// The last batch from this peer that was read.
    read: Option<BlobRange>,
    /// It has not read the last batch.
    is_unresponsive: bool,
}

struct Batch {
    blob_range: BlobRange,
    requests: Vec<Message>,
    stored: Instant,
    is_published: bool,
}

struct Held {
    requests: Vec<Message>,
    since: Instant,
}

/// The result of a read of the store.
#[derive(Clone, Copy)]
pub(super) struct View<'v> {
    pub(super) map: &'v Map,
    pub(super) version: u64,
    pub(super) sessions: &'v [SessionId],
}

impl Relay {
    pub(super) fn new(session: SessionId, term: Duration, outbox: Arc<Outbox>) -> Self {
        Self {
            session,
            term,
            outbox,
            peers: BTreeMap::new(),
            held: BTreeMap::new(),
            version: 0,
        }
    }

    /// Reads the batches to this session, and stores its next ones. `receive` takes a message with
    /// its sender. An answer goes into the outbox, at once or later.
    pub(super) fn exchange(
        &mut self,
        store: &dyn Store,
        blobs: &mut Blobs,
        view: View<'_>,
        receive: &dyn Fn(SessionId, &[u8]),
    ) -> Result<(), StoreError> {
        // The answers come first, so that the node does not repeat the requests that the outbox
        // forgets next.
        let read = self.read_batches(store, view.map, receive);
        self.end_batches(view);
        self.route_requests(view, receive);
        self.route_answers(receive);
        let mut peers = self.peers.values_mut();
        let stored = peers.try_for_each(|peer| peer.store_batch(store, blobs));
        read.and(stored)
    }

    fn read_batches(
        &mut self,
        store: &dyn Store,
        map: &Map,
        receive: &dyn Fn(SessionId, &[u8]),
    ) -> Result<(), StoreError> {
        for (link, blob_range) in &map.batches {
            if link.to != self.session {
                continue;
            }
            let peer = self.peers.entry(link.from).or_default();
            if peer.read != Some(*blob_range) {
                let bytes = blobs::fetch(store, *blob_range)?;
                for message in blobs::items(&bytes) {
                    receive(link.from, message);
                }
                peer.read = Some(*blob_range);
                peer.is_unresponsive = false;
            }
        }
        Ok(())
    }

    /// Ends the batches that were read or have waited for too long, and drops all messages to
    /// sessions that have ended.
    fn end_batches(&mut self, view: View<'_>) {
        self.peers.retain(|&to, peer| {
            let lives = view.sessions.contains(&to);
            if let Some(batch) = &mut peer.sent {
                let link = Link {
                    to,
                    from: self.session,
                };
                let is_listed = view.map.batches.get(&link) == Some(&batch.blob_range);
                let is_read = batch.is_published && !is_listed;
                batch.is_published |= is_listed;
                if is_read || !lives || batch.stored.elapsed() > self.term {
                    peer.is_unresponsive = !is_read;
                    self.outbox.forget_all(mem::take(&mut batch.requests));
                    peer.sent = None;
                }
            }
            if !lives || peer.is_unresponsive {
                self.outbox.forget_all(mem::take(&mut peer.requests).into());
                peer.answers = VecDeque::new();
            }
            lives
        });
    }

    /// Queues each new request for the owner of its shard, or holds it. Does the same with the held
    /// ones after a change.
    fn route_requests(&mut self, view: View<'_>, receive: &dyn Fn(SessionId, &[u8])) {
        let has_changed = mem::replace(&mut self.version, view.version) != view.version;
        let mut released = Vec::new();
        self.held.retain(|span, held| {
            debug_assert!(!held.requests.is_empty(), "a shard is held for no request");
            if has_changed && !is_changing(view.map, span) {
                released.append(&mut held.requests);
            } else if held.since.elapsed() > 2 * self.term {
                // Their callers may have given up. The node repeats the others.
                self.outbox.forget_all(mem::take(&mut held.requests));
            }
            !held.requests.is_empty()
        });
        for request in released.into_iter().chain(self.outbox.take()) {
            let Some(record) = view.map.shards.find(&request.span) else {
                self.outbox.forget(request);
                continue;
            };
            if matches!(record.phase, Phase::Departing(_)) {
                // The shard is open until its turn. If it is frozen, the copy spares a repeat. A
                // coordinator's copy could be a request for a lock that has ended long before.
                if !is_of_coordinator(&request.bytes) {
                    self.hold(&record.span, request.copy());
                }
            } else if !view.map.is_open(record) {
                self.hold(&record.span, request);
                continue;
            }
            if record.owner == self.session {
                receive(self.session, &request.bytes);
                self.outbox.forget(request);
            } else {
                self.queue(record.owner, request);
            }
        }
    }

    fn hold(&mut self, span: &Span, request: Message) {
        let held = self.held.entry(span.clone()).or_insert_with(|| Held {
            requests: Vec::new(),
            since: Instant::now(),
        });
        if held.requests.len() < MOST_HELD {
            held.requests.push(request);
        } else {
            self.outbox.forget(request);
        }
    }

    fn route_answers(&mut self, receive: &dyn Fn(SessionId, &[u8])) {
        for (to, answer) in self.outbox.take_answers() {
            if to == self.session {
                receive(to, &answer);
            } else if let Some(peer) = self.peers.get_mut(&to)
                && !peer.is_unresponsive
                && peer.answers.len() < MOST_ANSWERS
            {
                peer.answers.push_back(answer);
            }
        }
    }

    fn queue(&mut self, to: SessionId, request: Message) {
        debug_assert_ne!(to, self.session, "a session sends itself a batch");
        let peer = self.peers.entry(to).or_default();
        if peer.is_unresponsive && !peer.requests.is_empty() {
            self.outbox.forget(request);
        } else {
            peer.requests.push_back(request);
        }
    }

    /// Publishes the batches of this session, and removes those that it has read or withdrawn.
    pub(super) fn draft(&self, map: &mut Map, sessions: &[SessionId]) {
        map.batches.retain(|&Link { to, from }, blob_range| {
            let last_read = self.peers.get(&from).and_then(|peer| peer.read);
            let is_read = to == self.session && last_read == Some(*blob_range);
            !is_read && from != self.session && sessions.contains(&to) && sessions.contains(&from)
        });
        for (&to, peer) in self.peers.iter().filter(|(to, _)| sessions.contains(to)) {
            if let Some(batch) = &peer.sent {
                map.batches.insert(
                    Link {
                        to,
                        from: self.session,
                    },
                    batch.blob_range,
                );
            }
        }
    }

    /// Records that the draft is in the log. The next read may show a batch as read already.
    pub(super) fn conclude(&mut self) {
        for peer in self.peers.values_mut() {
            if let Some(batch) = &mut peer.sent {
                batch.is_published = true;
            }
        }
    }

    /// The blob ranges that a member may still read.
    pub(super) fn blob_ranges(&self) -> impl Iterator<Item = BlobRange> {
        self.peers
            .values()
            .filter_map(|peer| Some(peer.sent.as_ref()?.blob_range))
    }

    /// Whether a message is waiting, or in flight to a session that reads its batches.
    pub(super) fn is_busy(&self) -> bool {
        !self.held.is_empty() || self.peers.values().any(Peer::is_busy)
    }
}

/// Whether the shard still exists, and requests for it have to wait.
fn is_changing(map: &Map, span: &Span) -> bool {
    map.shards
        .get(span)
        .is_some_and(|record| !map.is_open(record))
}

impl Peer {
    /// Whether the peer reads its batches, and has messages to come.
    fn is_busy(&self) -> bool {
        let has_messages =
            self.sent.is_some() || !self.requests.is_empty() || !self.answers.is_empty();
        has_messages && !self.is_unresponsive
    }

    /// Stores as many messages as fit into one blob, unless a batch is in flight.
    fn store_batch(&mut self, store: &dyn Store, blobs: &mut Blobs) -> Result<(), StoreError> {
        if self.sent.is_some() {
            return Ok(());
        }
        let messages = self
            .answers
            .iter()
            .chain(self.requests.iter().map(|request| &request.bytes));
        let mut size = 0;
        let mut count = 0;
        let mut items = Items::default();
        for message in messages {
            size += message.len() + LENGTH_BYTES;
            // The first message goes out even if it needs several blobs.
            if count > 0 && size > MAX_VALUE {
                break;
            }
            items.push(message);
            count += 1;
        }
        if count == 0 {
            // Frees the memory of a burst.
            self.requests = VecDeque::new();
            self.answers = VecDeque::new();
            return Ok(());
        }
        let blob_range = blobs.send(store, &items)?;
        debug_assert!(
            blob_range.first < blob_range.end,
            "the log would take an empty batch for a removal"
        );
        let answers = count.min(self.answers.len());
        self.answers.drain(..answers);
        self.sent = Some(Batch {
            blob_range,
            requests: self.requests.drain(..count - answers).collect(),
            stored: Instant::now(),
            is_published: false,
        });
        Ok(())
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        for peer in self.peers.values_mut() {
            if let Some(batch) = peer.sent.take() {
                self.outbox.forget_all(batch.requests);
            }
            self.outbox.forget_all(mem::take(&mut peer.requests).into());
        }
        for held in self.held.values_mut() {
            self.outbox.forget_all(mem::take(&mut held.requests));
        }
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
