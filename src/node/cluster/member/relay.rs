//! Carries the requests that a node forwards to the member that serves their keys, and the answers
//! back.
//!
//! Messages travel in *batches*, each stored in a blob of its sender. Appends to the log compete
//! with each other and wake all members, so batches avoid it: two sessions that are in touch poll
//! for each other's next blob. The map only lists a batch that its recipient would not find, or not
//! soon.
//!
//! Many clients may begin at once, as after a failover, and only one can announce its batch in each
//! entry. So a session that hears from a new peer holds a *roll call*: it polls all others once.
//! Those that it finds are acknowledged, and no longer try to append.
//!
//! | file | job |
//! |---|---|
//! | this file | routes the messages, and gives each peer its turn at the store |
//! | `peer.rs` | the batches to and from one session, and their states |
//! | `header.rs` | the bytes that link and acknowledge batches |
//!
//! A request waits with its sender while its shard is changing. No step has to succeed, since the
//! node retries a request until it is answered.
//!
//! # Members of earlier versions
//!
//! Those of releases 0.2.0 and 0.3.0 don't poll. They read the batches that the map lists, and
//! acknowledge each by removing it from there. They expect the same at once. A member that polls
//! acknowledges in its next header, so the removal of its batches waits until the log is quiet.
//!
//! Still earlier ones read no batches, and their snapshots drop the list. A session that has read
//! nothing for a term gets one request in each batch, until it reads one.

mod header;
mod peer;

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use self::peer::Peer;
use super::blobs::Blobs;
use super::outbox::{Message, Outbox};
use crate::node::Span;
use crate::node::cluster::map::record::{BlobRange, Phase};
use crate::node::cluster::map::{Link, Map};
use crate::node::cluster::{SessionId, Store, StoreError};
use crate::node::wire::format_1::is_of_coordinator;

/// More requests for one shard that is changing are dropped.
const MOST_HELD: usize = 1 << 19;
/// One exchange polls, follows announcements and stores batches so often at most. Between two
/// exchanges the worker sees to its shards.
const MOST_POLLS: usize = 4;
const MOST_FOLLOWED: usize = 8;
const MOST_STORED: usize = 8;
/// Each member reads each entry. So the log counts as *quiet* after this time for each session
/// without an entry, at the earliest. That holds the reads for hints to 100 a second in all.
const QUIET_PER_SESSION: Duration = Duration::from_millis(10);
/// An entry that only tidies up the list of batches waits for so much longer.
const TIDY_DELAY: Duration = Duration::from_secs(1);

/// Takes a message with its sender. An answer goes into the outbox, at once or later.
type Receive<'r> = &'r dyn Fn(SessionId, &[u8]);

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

struct Held {
    requests: Vec<Message>,
    since: Instant,
}

/// The result of a read of the store.
#[derive(Clone, Copy)]
pub(super) struct View<'v> {
    pub(super) map: &'v Map,
    pub(super) version: u64,
    /// The index of the log's last entry, and when that was first read.
    pub(super) last: u64,
    pub(super) last_seen: Instant,
    /// In rising order.
    pub(super) sessions: &'v [SessionId],
}

impl<'v> View<'v> {
    fn has_session(self, session: SessionId) -> bool {
        self.sessions.binary_search(&session).is_ok()
    }

    fn has_link(self, link: Link) -> bool {
        self.has_session(link.to) && self.has_session(link.from)
    }

    /// The batches that the map lists for that session, from those that live.
    fn batches_to(self, to: SessionId) -> impl Iterator<Item = BlobRange> + use<'v> {
        let lowest = self.sessions.first().map(|&from| Link { to, from });
        let listed = lowest
            .into_iter()
            .flat_map(|link| self.map.batches.range(link..));
        listed
            .take_while(move |(link, _)| link.to == to)
            .map(|(_, blob_range)| *blob_range)
            .filter(move |blob_range| self.has_session(blob_range.sender))
    }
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

    /// Reads batches to this session, and stores its next ones, in a bounded number of calls.
    /// [`next_exchange`](Self::next_exchange) says when there is more to do.
    pub(super) fn exchange(
        &mut self,
        store: &dyn Store,
        blobs: &mut Blobs,
        view: View<'_>,
        receive: Receive<'_>,
    ) -> Result<(), StoreError> {
        let followed = self.follow_announcements(store, view, receive);
        let read = followed.and_then(|()| self.poll(store, receive));
        self.end_batches(view);
        self.route_requests(view, receive);
        self.route_answers(receive);
        read.and(self.store_batches(store, blobs))
    }

    /// When the next exchange is due, unless the outbox or the log gets something before.
    pub(super) fn next_exchange(&self, view: View<'_>) -> Option<Instant> {
        if self.unread(view).next().is_some() {
            return Some(Instant::now());
        }
        let times = |peer: &Peer| [peer.poll_due(self.term), peer.store_due()];
        self.peers.values().flat_map(times).flatten().min()
    }

    fn peer(&mut self, session: SessionId) -> &mut Peer {
        let peer = self.peers.entry(session);
        peer.or_insert_with(|| Peer::new(self.session, session))
    }

    /// The announcements to this session that it has yet to follow.
    fn unread(&self, view: View<'_>) -> impl Iterator<Item = BlobRange> {
        view.batches_to(self.session).filter(|&announced| {
            let peer = self.peers.get(&announced.sender);
            !peer.is_some_and(|peer| peer.has_followed(announced))
        })
    }

    fn follow_announcements(
        &mut self,
        store: &dyn Store,
        view: View<'_>,
        receive: Receive<'_>,
    ) -> Result<(), StoreError> {
        let outbox = Arc::clone(&self.outbox);
        let unread: Vec<_> = self.unread(view).take(MOST_FOLLOWED).collect();
        let term = self.term;
        let mut has_new_peer = false;
        for announced in unread {
            let from = announced.sender;
            let peer = self.peer(from);
            let was_in_touch = peer.is_in_touch(term);
            peer.follow(store, announced, &outbox, &|bytes| receive(from, bytes))?;
            has_new_peer |= !was_in_touch && peer.is_polling();
        }
        if has_new_peer {
            for &session in view.sessions {
                if session != self.session {
                    self.peer(session).add_to_roll_call();
                }
            }
        }
        Ok(())
    }

    /// Polls the peers that are due, the most overdue first. The others come along, if the store
    /// reads several blobs in one call.
    fn poll(&mut self, store: &dyn Store, receive: Receive<'_>) -> Result<(), StoreError> {
        let mut turns = Vec::new();
        for (&from, peer) in &self.peers {
            if let Some(due) = peer.poll_due(self.term) {
                turns.push((due, (from, peer.expected())));
            }
        }
        turns.sort_unstable();
        let now = Instant::now();
        let due = turns.partition_point(|(due, _)| *due <= now);
        let wanted: Vec<_> = turns.into_iter().map(|(_, blob)| blob).collect();
        let mut polled = 0;
        for _ in 0..MOST_POLLS {
            if polled >= due {
                break;
            }
            let found = store.blobs(&wanted[polled..])?;
            for (&(from, _), blob) in wanted[polled..].iter().zip(&found) {
                if let Some(peer) = self.peers.get_mut(&from) {
                    peer.note_poll(blob.as_deref(), &self.outbox, &|bytes| receive(from, bytes));
                }
            }
            polled += found.len();
            // A message that is ready does not wait behind polls that may find nothing.
            if self.outbox.has_messages() {
                break;
            }
        }
        Ok(())
    }

    /// Ends the batches that were read or have waited for too long, and drops all messages to
    /// sessions that have ended.
    fn end_batches(&mut self, view: View<'_>) {
        let from = self.session;
        self.peers.retain(|&to, peer| {
            let lives = view.has_session(to);
            if lives {
                let listed = view.map.batches.get(&Link { to, from }).copied();
                peer.end_batches(listed, view.last, self.term, &self.outbox);
            } else {
                peer.drop_messages(&self.outbox);
            }
            lives
        });
    }

    /// Stores the batches that are due, the most overdue first.
    fn store_batches(&mut self, store: &dyn Store, blobs: &mut Blobs) -> Result<(), StoreError> {
        let now = Instant::now();
        let mut turns = Vec::new();
        for peer in self.peers.values_mut() {
            if let Some(due) = peer.store_due().filter(|due| *due <= now) {
                turns.push((due, peer));
            }
        }
        turns.sort_by_key(|(due, _)| *due);
        let mut chosen = turns.into_iter().take(MOST_STORED);
        chosen.try_for_each(|(_, peer)| peer.store_batch(store, blobs, self.term))
    }

    /// Queues each new request for the owner of its shard, or holds it. Does the same with the held
    /// ones after a change.
    fn route_requests(&mut self, view: View<'_>, receive: Receive<'_>) {
        let has_changed = mem::replace(&mut self.version, view.version) != view.version;
        let mut released = Vec::new();
        self.held.retain(|span, held| {
            debug_assert!(!held.requests.is_empty(), "a shard is held for no request");
            if has_changed && !is_changing(view.map, span) {
                released.append(&mut held.requests);
            } else if held.since.elapsed() > 2 * self.term {
                // Their callers may have given up. The node retries the others.
                self.outbox.forget_all(mem::take(&mut held.requests));
            }
            !held.requests.is_empty()
        });
        let outbox = Arc::clone(&self.outbox);
        for request in released.into_iter().chain(outbox.take()) {
            let Some(record) = view.map.shards.find(&request.span) else {
                self.outbox.forget(request);
                continue;
            };
            if matches!(record.phase, Phase::Departing(_)) {
                // The shard is open until its turn. If it is frozen, the copy spares a retry. A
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
            } else if view.has_session(record.owner) {
                self.peer(record.owner).queue_request(request, &outbox);
            } else {
                self.outbox.forget(request);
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

    fn route_answers(&mut self, receive: Receive<'_>) {
        for (to, answer) in self.outbox.take_answers() {
            if to == self.session {
                receive(to, &answer);
            } else if let Some(peer) = self.peers.get_mut(&to) {
                peer.queue_answer(answer);
            }
        }
    }

    /// Whether the [draft](Self::draft) is worth an entry of its own.
    pub(super) fn needs_entry(&self, view: View<'_>) -> bool {
        let least = QUIET_PER_SESSION.saturating_mul(view.sessions.len() as u32);
        // Up to twice that, by random bits of the session. Otherwise all would append at once.
        let quiet_after = least + least / 256 * u32::from((self.session.get() >> 32) as u8);
        let silence = view.last_seen.elapsed();
        let mut peers = self.peers.values();
        if peers.any(|peer| peer.unannounced(silence >= quiet_after).is_some()) {
            return true;
        }
        let tidies = silence >= quiet_after + TIDY_DELAY;
        let is_polling = |session| self.peers.get(&session).is_some_and(Peer::is_polling);
        view.map.batches.iter().any(|(&link, &blob_range)| {
            if link.to == self.session {
                self.is_over(view, link, blob_range) && (tidies || !is_polling(link.from))
            } else if link.from == self.session {
                // A recipient that polls removes it, with those of other senders.
                self.is_over(view, link, blob_range) && !is_polling(link.to)
            } else {
                tidies && !view.has_link(link)
            }
        })
    }

    /// Whether this session knows that no member will read a listed batch.
    fn is_over(&self, view: View<'_>, link: Link, blob_range: BlobRange) -> bool {
        let peer = |session| self.peers.get(&session);
        if !view.has_link(link) {
            true
        } else if link.to == self.session {
            peer(link.from).is_some_and(|peer| peer.has_followed(blob_range))
        } else if link.from == self.session {
            !peer(link.to).is_some_and(|peer| peer.blob_ranges().any(|own| own == blob_range))
        } else {
            false
        }
    }

    /// Announces the batches of this session, and removes those that are over.
    pub(super) fn draft(&self, draft: &mut Map, view: View<'_>) {
        (draft.batches).retain(|&link, &mut blob_range| !self.is_over(view, link, blob_range));
        let from = self.session;
        for (&to, peer) in &self.peers {
            if let Some(blob_range) = peer.unannounced(true)
                && view.has_session(to)
            {
                draft.batches.insert(Link { to, from }, blob_range);
            }
        }
    }

    /// Records that the draft is in the log, at that index. No exchange may come between the two.
    pub(super) fn conclude(&mut self, index: u64) {
        for peer in self.peers.values_mut() {
            peer.note_announcement(index);
        }
    }

    /// The blob ranges that a member may still read.
    pub(super) fn blob_ranges(&self) -> impl Iterator<Item = BlobRange> {
        self.peers.values().flat_map(Peer::blob_ranges)
    }

    /// Whether a message is waiting, or a request is in flight to a session that reads its batches.
    pub(super) fn is_busy(&self) -> bool {
        !self.held.is_empty() || self.peers.values().any(Peer::is_busy)
    }

    /// Whether a message waits for an entry of another member.
    pub(super) fn waits_for_log(&self) -> bool {
        let mut peers = self.peers.values();
        !self.held.is_empty() || peers.any(|peer| peer.is_busy() && !peer.is_polling())
    }

    /// Whether a batch has come or gone within that time.
    pub(super) fn was_active_within(&self, time: Duration) -> bool {
        self.peers.values().any(|peer| peer.idle_time() < time)
    }
}

/// Whether the shard still exists, and requests for it have to wait.
fn is_changing(map: &Map, span: &Span) -> bool {
    map.shards
        .get(span)
        .is_some_and(|record| !map.is_open(record))
}

impl Drop for Relay {
    fn drop(&mut self) {
        for peer in self.peers.values_mut() {
            peer.drop_messages(&self.outbox);
        }
        for held in self.held.values_mut() {
            self.outbox.forget_all(mem::take(&mut held.requests));
        }
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
