//! Carries the requests that a node forwards to the member that serves their keys, and the answers back.
//!
//! A *letter* is a batch of requests and answers in a parcel. The map lists the letters that have yet to be read, so an
//! append wakes the recipient, and a snapshot loses none. There is one letter at most from one session to another. The
//! messages that come meanwhile make up the next one.
//!
//! | a letter is | until |
//! |---|---|
//! | stored | its sender's entry has put it into the map |
//! | posted | the recipient has passed its messages to the node, and has removed it from the map. The same entry posts the answers |
//! | gone | its sender has removed its blobs |
//!
//! A request waits with its sender while its shard is changing. No step has to succeed, since the node repeats a request
//! until it is answered:
//!
//! - A letter is lost if either session ends, or if a member of an earlier version writes a snapshot.
//! - A letter that is not read within a term is taken back. Members of earlier versions read none. So the next letters to
//!   that session have one request each, until it reads one.

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::map::{Envelope, Map};
use super::outbox::{Message, Outbox};
use super::parcel::{self, Blobs};
use super::record::{Parcel, Phase};
use super::{MAX_VALUE, SessionId, Store, StoreError};
use crate::node::Span;

/// More answers to one session are dropped. One letter has fewer requests.
const MOST_ANSWERS: usize = 1 << 17;
/// The most bytes that a message's length takes in a parcel.
const LENGTH_BYTES: usize = 4;

/// The mail of one session.
pub(super) struct Mail {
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
    sent: Option<Letter>,
    /// The last letter from it that was read.
    read: Option<Parcel>,
    /// It has not read the last letter.
    is_silent: bool,
}

struct Letter {
    parcel: Parcel,
    requests: Vec<Message>,
    stored: Instant,
    is_posted: bool,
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

impl Mail {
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

    /// Reads the letters to this session, and stores its next ones. `receive` takes a message, and may return an answer.
    pub(super) fn exchange(
        &mut self,
        store: &dyn Store,
        blobs: &mut Blobs,
        view: View<'_>,
        receive: &impl Fn(&[u8]) -> Option<Vec<u8>>,
    ) -> Result<(), StoreError> {
        // The answers come first, so that the node does not repeat the requests that the outbox forgets next.
        let read = self.read_letters(store, view.map, receive);
        self.end_letters(view);
        self.sort(view, receive);
        let mut peers = self.peers.values_mut();
        read.and(peers.try_for_each(|peer| peer.store_letter(store, blobs)))
    }

    fn read_letters(
        &mut self,
        store: &dyn Store,
        map: &Map,
        receive: &impl Fn(&[u8]) -> Option<Vec<u8>>,
    ) -> Result<(), StoreError> {
        for (envelope, parcel) in map
            .letters
            .iter()
            .filter(|(envelope, _)| envelope.to == self.session)
        {
            let peer = self.peers.entry(envelope.from).or_default();
            if peer.read != Some(*parcel) {
                let bytes = parcel::fetch(store, *parcel)?;
                peer.answers
                    .extend(parcel::items(&bytes).filter_map(receive));
                peer.answers.truncate(MOST_ANSWERS);
                (peer.read, peer.is_silent) = (Some(*parcel), false);
            }
        }
        Ok(())
    }

    /// Ends the letters that were read or have waited for too long, and all mail to sessions that have ended.
    fn end_letters(&mut self, view: View<'_>) {
        self.peers.retain(|&to, peer| {
            let lives = view.sessions.contains(&to);
            if let Some(letter) = &mut peer.sent {
                let envelope = Envelope {
                    to,
                    from: self.session,
                };
                let is_listed = view.map.letters.get(&envelope) == Some(&letter.parcel);
                let is_read = letter.is_posted && !is_listed;
                letter.is_posted |= is_listed;
                if is_read || !lives || letter.stored.elapsed() > self.term {
                    peer.is_silent = !is_read;
                    self.outbox.forget(mem::take(&mut letter.requests));
                    peer.sent = None;
                }
            }
            if !lives || peer.is_silent {
                self.outbox.forget(mem::take(&mut peer.requests));
                peer.answers = VecDeque::new();
            }
            lives
        });
    }

    /// Queues each new request for the owner of its shard, or holds it. Does the same with the held ones after a change.
    fn sort(&mut self, view: View<'_>, receive: &impl Fn(&[u8]) -> Option<Vec<u8>>) {
        let has_changed = mem::replace(&mut self.version, view.version) != view.version;
        let mut released = Vec::new();
        self.held.retain(|span, held| {
            let is_changing = || {
                view.map
                    .shards
                    .get(span)
                    .is_some_and(|record| !view.map.is_open(record))
            };
            if has_changed && !is_changing() {
                released.append(&mut held.requests);
            } else if held.since.elapsed() > 2 * self.term {
                // Their callers may have given up. The node repeats the others.
                self.outbox.forget(held.requests.drain(..));
            }
            !held.requests.is_empty()
        });
        for request in released.into_iter().chain(self.outbox.take()) {
            match view.map.shards.find(&request.span) {
                Some(record) if !view.map.is_open(record) => {
                    // A frozen shard confirms nothing, but a heartbeat still prolongs its lock.
                    if matches!(record.phase, Phase::Departing(_)) && record.owner != self.session {
                        self.queue(record.owner, request.copy());
                    }
                    let new = || Held {
                        requests: Vec::new(),
                        since: Instant::now(),
                    };
                    self.held
                        .entry(record.span.clone())
                        .or_insert_with(new)
                        .requests
                        .push(request);
                }
                Some(record) if record.owner != self.session => self.queue(record.owner, request),
                Some(_) => {
                    if let Some(answer) = receive(&request.bytes) {
                        receive(&answer);
                    }
                    self.outbox.forget([request]);
                }
                None => self.outbox.forget([request]),
            }
        }
    }

    fn queue(&mut self, to: SessionId, request: Message) {
        let peer = self.peers.entry(to).or_default();
        if peer.is_silent && !peer.requests.is_empty() {
            self.outbox.forget([request]);
        } else {
            peer.requests.push_back(request);
        }
    }

    /// Posts the letters of this session, and removes those that it has read or taken back.
    pub(super) fn draft(&self, map: &mut Map, sessions: &[SessionId]) {
        let read = |from| self.peers.get(&from).and_then(|peer| peer.read);
        map.letters.retain(|&Envelope { to, from }, parcel| {
            let is_read = to == self.session && read(from) == Some(*parcel);
            !is_read && from != self.session && sessions.contains(&to) && sessions.contains(&from)
        });
        for (&to, peer) in self.peers.iter().filter(|(to, _)| sessions.contains(to)) {
            if let Some(letter) = &peer.sent {
                map.letters.insert(
                    Envelope {
                        to,
                        from: self.session,
                    },
                    letter.parcel,
                );
            }
        }
    }

    /// Takes note that the draft is in the log. The next read may show a letter as read already.
    pub(super) fn conclude(&mut self) {
        for letter in self
            .peers
            .values_mut()
            .filter_map(|peer| peer.sent.as_mut())
        {
            letter.is_posted = true;
        }
    }

    /// The parcels that a member may still read.
    pub(super) fn parcels(&self) -> impl Iterator<Item = Parcel> {
        self.peers
            .values()
            .filter_map(|peer| Some(peer.sent.as_ref()?.parcel))
    }

    /// Whether a message is waiting, or on its way to a session that reads its letters.
    pub(super) fn is_busy(&self) -> bool {
        let is_busy = |peer: &Peer| {
            peer.sent.is_some() || !peer.requests.is_empty() || !peer.answers.is_empty()
        };
        !self.held.is_empty()
            || self
                .peers
                .values()
                .any(|peer| !peer.is_silent && is_busy(peer))
    }

    /// Whether a request with a lower number has yet to be delivered, and can be.
    pub(super) fn has_requests_below(&self, number: u64) -> bool {
        let peers = self.peers.values().filter(|peer| !peer.is_silent);
        let queued = peers.flat_map(|peer| {
            peer.sent
                .iter()
                .flat_map(|letter| &letter.requests)
                .chain(&peer.requests)
        });
        let held = self.held.values().flat_map(|held| &held.requests);
        queued.chain(held).any(|request| request.number < number)
    }
}

impl Peer {
    /// Stores as many messages as fit into one blob, unless a letter is on its way.
    fn store_letter(&mut self, store: &dyn Store, blobs: &mut Blobs) -> Result<(), StoreError> {
        if self.sent.is_some() {
            return Ok(());
        }
        let messages = self
            .answers
            .iter()
            .chain(self.requests.iter().map(|request| &request.bytes));
        let mut size = 0;
        let fits = |message: &&Vec<u8>| {
            let is_first = size == 0;
            size += message.len() + LENGTH_BYTES;
            is_first || size <= MAX_VALUE
        };
        let count = messages.clone().take_while(fits).count();
        if count == 0 {
            // Frees the memory of a burst.
            (self.requests, self.answers) = Default::default();
            return Ok(());
        }
        let parcel = blobs.send(store, messages.take(count))?;
        let answers = self.answers.drain(..count.min(self.answers.len())).len();
        self.sent = Some(Letter {
            parcel,
            requests: self.requests.drain(..count - answers).collect(),
            stored: Instant::now(),
            is_posted: false,
        });
        Ok(())
    }
}

impl Drop for Mail {
    fn drop(&mut self) {
        for peer in mem::take(&mut self.peers).into_values() {
            let sent = peer.sent.into_iter().flat_map(|letter| letter.requests);
            self.outbox.forget(sent.chain(peer.requests));
        }
        self.outbox.forget(
            mem::take(&mut self.held)
                .into_values()
                .flat_map(|held| held.requests),
        );
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
