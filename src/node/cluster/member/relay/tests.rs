//! Sessions that take turns on one map. A request begins with `?`, and its answer with `!`.

use std::cell::RefCell;
use std::thread;

use super::header::Header;
use super::*;
use crate::node::cluster::map::Membership;
use crate::node::cluster::map::record::Record;
use crate::node::cluster::member::blobs::{self, Items};
use crate::node::cluster::{MAX_VALUE, Memory};
use crate::types::Epoch;

const HOUR: Duration = Duration::from_secs(3600);
const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

struct Side {
    relay: Relay,
    blobs: Blobs,
    received: Vec<Vec<u8>>,
}

struct World {
    store: Memory,
    map: Map,
    version: u64,
    /// The number of entries, and when the last one came.
    last: u64,
    last_seen: Instant,
    sessions: Vec<SessionId>,
    sides: [Side; 3],
}

fn id(side: usize) -> SessionId {
    SessionId::new(side as u64 + 1).unwrap()
}

impl World {
    /// B serves the one shard.
    fn new() -> Self {
        let (store, mut map) = (Memory::new(), Map::default());
        let sides = [A, B, C].map(|side| {
            store.open_session(id(side), HOUR).unwrap();
            let member = Membership {
                address: String::new(),
                joined: 0,
                is_leaving: false,
                only_routes: false,
            };
            map.members.insert(id(side), member);
            Side {
                relay: Relay::new(id(side), HOUR, Arc::default()),
                blobs: Blobs::new(id(side)),
                received: Vec::new(),
            }
        });
        let mut world = Self {
            store,
            map,
            version: 0,
            last: 0,
            // The log never counts as quiet.
            last_seen: Instant::now() + HOUR,
            sessions: vec![id(A), id(B), id(C)],
            sides,
        };
        world.set_shard(B, Phase::Served);
        world
    }

    fn set_shard(&mut self, owner: usize, phase: Phase) {
        self.version += 1;
        self.map.shards.put(Record {
            span: Span::slots(0..8),
            owner: id(owner),
            epoch: Epoch(self.version),
            phase,
            pin: None,
        });
    }

    fn request(&self, request: &str) {
        let outbox = &self.sides[A].relay.outbox;
        outbox.push(3.into(), format!("?{request}").into());
    }

    fn view(&self) -> View<'_> {
        View {
            map: &self.map,
            version: self.version,
            last: self.last,
            last_seen: self.last_seen,
            sessions: &self.sessions,
        }
    }

    /// Appends the draft if it is needed. Returns whether it was.
    fn append(&mut self, side: usize) -> bool {
        let relay = &self.sides[side].relay;
        let is_needed = relay.needs_entry(self.view());
        if is_needed {
            let mut draft = self.map.clone();
            relay.draft(&mut draft, self.view());
            self.map = draft;
            self.last += 1;
        }
        is_needed
    }

    /// Exchanges once, when the next poll is due.
    fn exchange(&mut self, side: usize) {
        let due = self.sides[side].relay.next_exchange(self.view());
        thread::sleep(due.map_or(Duration::ZERO, |due| due - Instant::now()));
        let Side {
            relay,
            blobs,
            received,
        } = &mut self.sides[side];
        let received = RefCell::new(received);
        let outbox = Arc::clone(&relay.outbox);
        let receive = |from, bytes: &[u8]| {
            received.borrow_mut().push(bytes.to_vec());
            if let Some(question) = bytes.strip_prefix(b"?") {
                outbox.push_answer(from, [b"!", question].concat());
            }
        };
        let view = View {
            map: &self.map,
            version: self.version,
            last: self.last,
            last_seen: self.last_seen,
            sessions: &self.sessions,
        };
        relay.exchange(&self.store, blobs, view, &receive).unwrap();
    }

    fn rounds(&mut self, sides: &[usize]) {
        for &side in sides {
            self.exchange(side);
            if self.append(side) {
                self.sides[side].relay.conclude(self.last);
            }
        }
    }

    /// Lets both take turns until A has so many messages, and returns those.
    fn await_answers(&mut self, count: usize) -> Vec<String> {
        let started = Instant::now();
        while self.sides[A].received.len() < count {
            assert!(started.elapsed() < Duration::from_secs(60));
            self.rounds(&[A, B]);
        }
        self.take(A)
    }

    fn ask(&mut self, request: &str) {
        self.request(request);
        assert_eq!(self.await_answers(1), [format!("!{request}")]);
    }

    fn lose_blobs(&self, side: usize) {
        self.store.remove_blobs(id(side), u64::MAX >> 1).unwrap();
    }

    /// B does what a member of release 0.3.0 does in a round. Returns what it has read.
    fn round_of_earlier_b(&mut self, messages: &[&[u8]]) -> Vec<Vec<u8>> {
        let (a, b) = (id(A), id(B));
        let mut read = Vec::new();
        if let Some(listed) = self.map.batches.remove(&Link { to: b, from: a }) {
            let bytes = blobs::fetch(&self.store, listed).unwrap();
            let known = blobs::items(&bytes).filter(|item| Header::parse(item).is_none());
            read.extend(known.map(<[u8]>::to_vec));
        }
        if !messages.is_empty() {
            let mut items = Items::default();
            for message in messages {
                items.push(message);
            }
            let sent = self.sides[B].blobs.send(&self.store, &items).unwrap();
            let unread = self.map.batches.insert(Link { to: a, from: b }, sent);
            assert_eq!(unread, None, "it would wait for the removal");
        }
        self.last += 1;
        read
    }

    fn take(&mut self, side: usize) -> Vec<String> {
        let received = self.sides[side].received.drain(..);
        received
            .map(|bytes| String::from_utf8(bytes).unwrap())
            .collect()
    }

    /// Whether nothing is left to deliver.
    fn is_at_rest(&self) -> bool {
        self.sides.iter().all(|side| !side.relay.is_busy())
    }
}

#[test]
fn requests_go_in_one_batch_without_their_retries_and_the_answers_come_back() {
    let mut world = World::new();
    for request in ["x", "y", "x"] {
        world.request(request);
    }
    world.rounds(&[A]);
    world.request("y");
    assert!(world.sides[A].relay.is_busy());
    world.rounds(&[B, A, B]);
    assert_eq!([world.take(B), world.take(A)], [["?x", "?y"], ["!x", "!y"]]);
    assert!(world.is_at_rest());

    world.request("x");
    world.rounds(&[A, B]);
    assert_eq!(world.take(B), ["?x"]);
}

#[test]
fn many_requests_and_one_longer_than_a_blob_arrive_in_their_order() {
    let mut world = World::new();
    let mut requests: Vec<_> = (0..3_000).map(|number| format!("{number:1000}")).collect();
    requests.insert(7, "x".repeat(MAX_VALUE + 1));
    for request in &requests {
        world.request(request);
    }
    let answers = world.await_answers(requests.len());
    assert!(answers.iter().map(|answer| &answer[1..]).eq(&requests));
    assert!(world.is_at_rest());
}

#[test]
fn a_batch_is_read_once_even_if_its_sender_publishes_it_again() {
    let mut world = World::new();
    world.request("x");
    // The answer to this append is lost.
    world.exchange(A);
    assert!(world.append(A));
    world.rounds(&[B, A, B, A]);
    assert_eq!([world.take(B), world.take(A)], [["?x"], ["!x"]]);
    assert!(world.is_at_rest());
}

#[test]
fn a_request_waits_while_its_shard_moves_and_is_then_delivered_without_a_retry() {
    let mut world = World::new();
    world.set_shard(B, Phase::Departing(id(A)));
    world.request("x");
    world.rounds(&[A, B, A, B]);
    // The frozen shard has seen it, in case it is a heartbeat.
    assert_eq!([world.take(B), world.take(A)], [["?x"], ["!x"]]);
    world.set_shard(
        A,
        Phase::Arriving(BlobRange {
            sender: id(B),
            first: 0,
            end: 1,
        }),
    );
    world.rounds(&[A, B]);
    assert!(world.take(A).is_empty());
    world.set_shard(A, Phase::Served);
    world.rounds(&[A]);
    assert_eq!(world.take(A), ["?x", "!x"]);
    assert!(world.is_at_rest());
}

#[test]
fn a_session_that_reads_no_batches_gets_one_request_at_a_time_until_it_does() {
    let mut world = World::new();
    let ask_all = |world: &mut World| {
        world.request("x");
        world.request("y");
        world.rounds(&[A]);
    };
    ask_all(&mut world);
    world.sides[A].relay.term = Duration::ZERO;
    while !world.is_at_rest() {
        world.rounds(&[A]);
    }
    // Its worker removes the batch that it has withdrawn.
    world.lose_blobs(A);
    world.sides[A].relay.term = HOUR;
    ask_all(&mut world);
    assert!(!world.sides[A].relay.is_busy());
    world.rounds(&[B, A]);
    assert_eq!(world.take(B), ["?x"]);
    ask_all(&mut world);
    world.rounds(&[B]);
    assert_eq!(world.take(B), ["?x", "?y"]);
}

#[test]
fn a_retry_is_delivered_after_a_batch_was_lost() {
    for recipient_ends in [false, true] {
        let mut world = World::new();
        world.request("x");
        world.rounds(&[A]);
        if recipient_ends {
            world.sessions.remove(B);
        } else {
            // A member of an earlier version writes a snapshot.
            world.map.batches.clear();
        }
        world.rounds(&[A]);
        assert!(world.is_at_rest());
        world.set_shard(A, Phase::Served);
        world.request("x");
        world.rounds(&[A]);
        assert_eq!(world.take(A), ["?x", "!x"]);
    }
}

#[test]
fn only_the_first_batch_between_two_sessions_takes_an_entry() {
    let mut world = World::new();
    for number in 0..20 {
        world.ask(&number.to_string());
    }
    assert_eq!(world.last, 1);
}

#[test]
fn one_announcement_serves_all_clients_that_begin_at_once() {
    let mut world = World::new();
    world.request("x");
    world.sides[C].relay.outbox.push(3.into(), "?y".into());
    // It loses the race for the entry.
    world.exchange(C);
    world.rounds(&[A]);
    for _ in 0..3 {
        world.rounds(&[B]);
    }
    world.rounds(&[C]);
    assert_eq!(world.take(C), ["!y"]);
    assert_eq!(world.last, 1);
}

#[test]
fn a_quiet_log_is_tidied_up_and_all_blobs_are_given_up_in_the_end() {
    let mut world = World::new();
    world.ask("x");
    assert_eq!(world.map.batches.len(), 1);
    world.last_seen = Instant::now().checked_sub(2 * TIDY_DELAY).unwrap();
    for side in &mut world.sides {
        side.relay.term = Duration::from_millis(1);
    }
    thread::sleep(Duration::from_millis(2));
    world.rounds(&[A, B]);
    assert!(world.map.batches.is_empty());
    for side in &world.sides {
        assert_eq!(side.relay.blob_ranges().count(), 0);
        assert_eq!(side.relay.next_exchange(world.view()), None);
    }
}

#[test]
fn a_batch_after_a_pause_is_announced_only_if_the_log_is_quiet() {
    let mut world = World::new();
    world.ask("x");
    // The hint holds for a quarter of this time.
    thread::sleep(Duration::from_secs(4));
    world.request("y");
    world.exchange(A);
    assert!(!world.append(A));
    world.last_seen = Instant::now().checked_sub(TIDY_DELAY / 10).unwrap();
    assert!(world.append(A));
}

#[test]
fn a_batch_is_announced_when_its_recipient_has_stopped_polling() {
    let mut world = World::new();
    world.ask("x");
    for side in &mut world.sides {
        side.relay.term = Duration::from_secs(1);
    }
    while (world.sides[B].relay.next_exchange(world.view())).is_some() {
        world.rounds(&[B]);
    }
    world.request("y");
    world.rounds(&[A, B]);
    assert_eq!(world.take(B), ["?x", "?y"]);
}

#[test]
fn a_chain_goes_on_long_before_a_term_has_passed_if_the_store_loses_a_blob() {
    for (side, rounds) in [(A, &[A][..]), (B, &[A, B])] {
        let mut world = World::new();
        world.ask("x");
        world.request("y");
        world.rounds(rounds);
        world.lose_blobs(side);
        assert_eq!(world.await_answers(1), ["!y"]);
    }
}

#[test]
fn a_member_of_release_0_3_gets_each_batch_in_the_map_and_sees_its_own_removed_at_once() {
    let mut world = World::new();
    for _ in 0..3 {
        world.request("x");
        world.rounds(&[A]);
        world.request("y");
        world.rounds(&[A]);
        assert_eq!(world.round_of_earlier_b(&[b"!x"]), [b"?x"]);
        world.rounds(&[A]);
        assert_eq!(world.round_of_earlier_b(&[b"!y", b"?z"]), [b"?y"]);
        world.rounds(&[A]);
        assert_eq!(world.round_of_earlier_b(&[]), [b"!z"]);
        world.rounds(&[A]);
        assert_eq!(world.take(A), ["!x", "!y", "?z"]);
    }
    assert!(world.is_at_rest() && world.map.batches.is_empty());
    assert_eq!(world.sides[A].relay.next_exchange(world.view()), None);
}
