//! The commit of a range whose pieces may have crashed, and move and merge between its calls.

use std::sync::mpsc::{self, Receiver};

use fastrand::Rng;
use tenure::TransactionError;
use tenure::node::Forwarded;
use tenure_test_support::effort::sample;
use tenure_test_support::setup::on;

use super::*;

const PIECES: usize = 4;
const BOUNDS: [&str; PIECES + 1] = ["", "g", "m", "s", ""];

fn shard(piece: usize) -> Span {
    Span::keys(BOUNDS[piece], BOUNDS[piece + 1])
}

/// Three nodes with a shard for each piece, and the calls of their client.
struct Divided {
    clock: ManualClock,
    nodes: [Node; 3],
    client: Node,
    calls: Receiver<Forwarded>,
    epoch: u64,
    /// The node of each piece.
    homes: [usize; PIECES],
    /// For the message of a failure.
    steps: Vec<String>,
}

impl Divided {
    fn new() -> Self {
        let clock = ManualClock::new();
        let builder = || Node::builder("test", Routing::Ranges).locks(on(&clock));
        let nodes = [(); 3].map(|()| builder().build().unwrap());
        for piece in 0..PIECES {
            nodes[0].open(shard(piece), 1).unwrap();
        }
        let client = builder().coordinating().build().unwrap();
        let (transport, calls) = mpsc::channel();
        client.forward_with(TTL, move |call| _ = transport.send(call));
        Self {
            clock,
            nodes,
            client,
            calls,
            epoch: 1,
            homes: [0; PIECES],
            steps: vec![],
        }
    }

    fn move_to(&mut self, piece: usize, to: usize) {
        let from = std::mem::replace(&mut self.homes[piece], to);
        if from != to {
            self.steps.push(format!("move {piece} to {to}"));
            self.epoch += 1;
            move_shard(&self.nodes[from], &self.nodes[to], shard(piece), self.epoch);
        }
    }

    /// The shard opens on that node, without its locks.
    fn crash(&mut self, piece: usize, to: usize) {
        self.steps.push(format!("crash {piece}, open on {to}"));
        let from = std::mem::replace(&mut self.homes[piece], to);
        self.epoch += 1;
        self.nodes[from].close(shard(piece)).unwrap();
        self.nodes[to].open(shard(piece), self.epoch).unwrap();
    }

    /// Merges a shard with the next one, runs `then`, and splits them again.
    fn merged(&mut self, piece: usize, then: impl FnOnce(&mut Self)) {
        let (at, left, right) = (self.homes[piece], shard(piece), shard(piece + 1));
        self.move_to(piece + 1, at);
        self.steps.push(format!("merge {piece}"));
        self.epoch += 2;
        self.nodes[at].merge(&left, &right, self.epoch - 1).unwrap();
        then(self);
        self.steps.push("split".into());
        self.nodes[at].split(&left, &right, self.epoch).unwrap();
    }

    /// Takes the next call to the node of its first key. Without a call, time passes for a retry.
    fn deliver(&mut self, is_answered: bool) {
        let Ok(call) = self.calls.try_recv() else {
            self.clock.advance(SECOND / 10);
            self.client.advance();
            return;
        };
        let (start, _) = call.span().as_keys().unwrap();
        let piece = BOUNDS[1..PIECES].partition_point(|bound| bound.as_bytes() <= start);
        self.steps.push(format!("call {piece}: {is_answered}"));
        let answer = self.nodes[self.homes[piece]].receive(call.bytes());
        if is_answered {
            call.answer(&answer.unwrap().unwrap()).unwrap();
        }
    }

    fn run<F: Future>(&mut self, mut task: Task<F>) -> F::Output {
        loop {
            if let Some(output) = task.poll() {
                return output;
            }
            self.deliver(true);
        }
    }
}

/// I1.
#[test]
fn a_commit_says_lost_if_and_only_if_a_piece_was_lost() {
    for seed in 0..sample(1_000) {
        let mut rng = Rng::with_seed(seed);
        let mut range = Divided::new();
        let client = range.client.clone();
        let (mut scan, space) = (client.transaction(1, TTL), client.space("names"));
        let lock = scan.lock_byte_range(&space, "c".."w", Mode::Exclusive);
        range.run(Task::new(lock)).unwrap();
        for piece in 0..PIECES {
            range.move_to(piece, rng.usize(..3));
        }
        let is_lost = rng.bool();
        if is_lost {
            range.crash(rng.usize(..PIECES), rng.usize(..3));
        }

        let commit = Task::pending(scan.commit_async());
        for _ in 0..16 {
            let piece = rng.usize(..PIECES);
            let left = piece.min(PIECES - 2);
            match rng.u8(..5) {
                0 => range.move_to(piece, rng.usize(..3)),
                1 => range.merged(left, |_| ()),
                2 => range.merged(left, |range| range.deliver(rng.bool())),
                _ => range.deliver(rng.bool()),
            }
        }
        let answer = range.run(commit);
        let is_right = match answer {
            Ok(()) => !is_lost,
            Err(TransactionError::Lost { .. }) => is_lost,
            Err(_) => false,
        };
        assert!(is_right, "seed {seed}: {answer:?} {:#?}", range.steps);
        for _ in 0..50 {
            range.deliver(true);
        }
        let is_free = range.nodes.iter().all(|node| node.is_empty());
        assert!(is_free, "seed {seed}: {:#?}", range.steps);
    }
}

/// I1. The node can't know whether another one has that piece.
#[test]
fn a_local_guard_is_not_prepared_after_a_piece_has_closed_without_an_export() {
    for piece in 0..2 {
        let node = node(Routing::Ranges, &ManualClock::new());
        node.open(shard(0), 1).unwrap();
        node.open(shard(1), 1).unwrap();
        let mut guard = node.transaction(1, TTL);
        guard
            .try_lock_byte_range(&node.space("names"), "c".."k", Mode::Exclusive)
            .unwrap();
        node.close(shard(piece)).unwrap();
        let prepared = guard.prepare();
        assert!(
            matches!(prepared, Err(TransactionError::Moved { .. })),
            "{prepared:?}"
        );
    }
}
