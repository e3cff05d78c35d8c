//! Two sessions that take turns on one map. A request begins with `?`, and its answer with `!`.

use std::cell::RefCell;

use super::*;
use crate::node::cluster::Memory;
use crate::node::cluster::map::Membership;
use crate::node::cluster::map::record::Record;
use crate::types::Epoch;

const HOUR: Duration = Duration::from_secs(3600);
const A: usize = 0;
const B: usize = 1;

struct Side {
    relay: Relay,
    blobs: Blobs,
    received: Vec<Vec<u8>>,
}

struct World {
    store: Memory,
    map: Map,
    version: u64,
    sessions: Vec<SessionId>,
    sides: [Side; 2],
}

fn id(side: usize) -> SessionId {
    SessionId::new(side as u64 + 1).unwrap()
}

impl World {
    /// B serves the one shard.
    fn new() -> Self {
        let (store, mut map) = (Memory::new(), Map::default());
        let sides = [A, B].map(|side| {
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
            sessions: vec![id(A), id(B)],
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

    /// Returns the draft, which is not in the log yet.
    fn exchange(&mut self, side: usize) -> Map {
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
            sessions: &self.sessions,
        };
        relay.exchange(&self.store, blobs, view, &receive).unwrap();
        let mut draft = self.map.clone();
        relay.draft(&mut draft, &self.sessions);
        draft
    }

    fn rounds(&mut self, sides: &[usize]) {
        for &side in sides {
            self.map = self.exchange(side);
            self.sides[side].relay.conclude();
        }
    }

    fn take(&mut self, side: usize) -> Vec<String> {
        let received = self.sides[side].received.drain(..);
        received
            .map(|bytes| String::from_utf8(bytes).unwrap())
            .collect()
    }

    fn is_at_rest(&self) -> bool {
        let is_idle =
            |side: &Side| !side.relay.is_busy() && side.relay.blob_ranges().next().is_none();
        self.map.batches.is_empty() && self.sides.iter().all(is_idle)
    }
}

#[test]
fn requests_go_in_one_batch_without_their_repeats_and_the_answers_come_back() {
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
    world.rounds(&[A, B].repeat(6));
    let answers = world.take(A);
    assert!(answers.iter().map(|answer| &answer[1..]).eq(&requests));
    assert!(world.is_at_rest());
}

#[test]
fn a_batch_is_read_once_even_if_its_sender_publishes_it_again() {
    let mut world = World::new();
    world.request("x");
    // The answer to this append is lost.
    world.map = world.exchange(A);
    world.rounds(&[B, A, B, A]);
    assert_eq!([world.take(B), world.take(A)], [["?x"], ["!x"]]);
    assert!(world.is_at_rest());
}

#[test]
fn a_request_waits_while_its_shard_moves_and_is_then_delivered_without_a_repeat() {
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
fn a_repeat_is_delivered_after_a_batch_was_lost() {
    for recipient_ends in [false, true] {
        let mut world = World::new();
        world.request("x");
        world.rounds(&[A]);
        if recipient_ends {
            world.sessions.pop();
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
