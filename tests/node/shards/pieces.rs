//! The commit of a range whose pieces may have crashed, and move and merge between its calls.

use fastrand::Rng;
use tenure::{FencingToken, HolderId, Key, Transaction, TransactionError, TransactionPart};

use super::*;

const PIECES: usize = 4;
const BOUNDS: [&str; PIECES + 1] = ["", "g", "m", "s", ""];

fn part(node: &Node) -> TransactionPart<'_> {
    node.transaction_by_id(HolderId::new(1, 1), TTL)
}

fn shard(piece: usize) -> Span {
    Span::keys(BOUNDS[piece], BOUNDS[piece + 1])
}

/// A range with a piece in each shard.
struct Divided {
    net: Net,
    lock: (Key, FencingToken),
    epoch: u64,
    nodes: [usize; PIECES],
    /// The piece that has crashed before the commit.
    lost: Option<usize>,
    has_reported_loss: bool,
    /// For the message of a failure.
    steps: Vec<String>,
}

impl Divided {
    fn new() -> Self {
        let net = Net::closed(Routing::Ranges, |locks| locks);
        for piece in 0..PIECES {
            net[0].open(shard(piece), 1).unwrap();
        }
        let space = net[0].space("names");
        let part = part(&net[0]);
        let token = part.try_lock_byte_range(&space, "c".."w", Mode::Exclusive);
        Self {
            lock: (space.byte_key("c".."w"), token.unwrap()),
            net,
            epoch: 1,
            nodes: [0; PIECES],
            lost: None,
            has_reported_loss: false,
            steps: vec![],
        }
    }

    fn move_to(&mut self, piece: usize, to: usize) {
        let from = std::mem::replace(&mut self.nodes[piece], to);
        if from != to {
            self.steps.push(format!("move {piece} to {to}"));
            self.epoch += 1;
            move_shard(&self.net[from], &self.net[to], shard(piece), self.epoch);
        }
    }

    /// The shard opens again without its locks.
    fn crash(&mut self, piece: usize) {
        self.steps.push(format!("crash {piece}"));
        let node = &self.net[self.nodes[piece]];
        self.epoch += 1;
        node.close(shard(piece)).unwrap();
        node.open(shard(piece), self.epoch).unwrap();
        self.lost = Some(piece);
    }

    /// Merges a shard with the next one, runs `then`, and splits them again.
    fn merged(&mut self, piece: usize, then: impl FnOnce(&mut Self)) {
        let (at, left, right) = (self.nodes[piece], shard(piece), shard(piece + 1));
        self.move_to(piece + 1, at);
        self.steps.push(format!("merge {piece}"));
        self.epoch += 2;
        self.net[at].merge(&left, &right, self.epoch - 1).unwrap();
        then(self);
        self.steps.push("split".into());
        self.net[at].split(&left, &right, self.epoch).unwrap();
    }

    fn commit(&mut self, piece: usize) {
        let (at, span) = (self.nodes[piece], shard(piece));
        let part = part(&self.net[at]).within(&span);
        let answer = part.commit([self.lock]).now();
        self.steps.push(format!("commit {piece}: {answer:?}"));
        let is_right = match answer {
            Some(Ok(())) => self.lost != Some(piece) || self.has_reported_loss,
            Some(Err(TransactionError::Lost { .. })) => {
                self.has_reported_loss = true;
                self.lost.is_some()
            }
            _ => false,
        };
        assert!(is_right, "{:#?}", self.steps);
    }
}

/// I1.
#[test]
fn some_commit_says_lost_if_and_only_if_a_piece_was_lost() {
    for seed in 0..300 {
        let mut rng = Rng::with_seed(seed);
        let mut range = Divided::new();
        for piece in 0..PIECES {
            range.move_to(piece, rng.usize(..3));
        }
        if rng.bool() {
            range.crash(rng.usize(..PIECES));
        }
        for _ in 0..8 {
            let piece = rng.usize(..PIECES);
            let left = piece.min(PIECES - 2);
            match rng.u8(..4) {
                0 => range.move_to(piece, rng.usize(..3)),
                1 => range.merged(left, |_| ()),
                2 => range.merged(left, |range| range.commit(left + rng.usize(..2))),
                _ => range.commit(piece),
            }
        }
        for piece in 0..PIECES {
            range.commit(piece);
        }
        assert_eq!(range.net.lens(), [0; 3], "{:#?}", range.steps);
    }
}

#[test]
fn a_commit_without_a_span_finds_a_lost_piece_beside_released_ones() {
    let mut range = Divided::new();
    range.move_to(3, 1);
    range.crash(3);
    range.commit(0);
    range.move_to(3, 0);
    let (key, token) = range.lock;
    let commit = part(&range.net[0]).commit([range.lock]);
    assert_eq!(
        commit.now(),
        Some(Err(TransactionError::Lost { key, token }))
    );
}

#[test]
fn a_forwarded_commit_finds_a_lost_piece_that_its_coordinator_has_not_named() {
    let mut range = Divided::new();
    for piece in 0..3 {
        range.move_to(piece, 1);
    }
    range.move_to(3, 2);
    range.crash(3);
    for piece in 0..3 {
        range.commit(piece);
    }
    range.move_to(3, 1);
    let (key, token) = range.lock;
    let commit = part(&range.net[0]).commit([range.lock; 0]);
    assert_eq!(
        commit.now(),
        Some(Err(TransactionError::Lost { key, token }))
    );
}

#[test]
fn each_retry_of_a_commit_finds_a_piece_that_has_closed_without_an_export() {
    for at in [0, 2] {
        let mut range = Divided::new();
        range.net[0].close(shard(3)).unwrap();
        range.net[1].open(shard(3), 2).unwrap();
        range.move_to(0, at);
        let (key, token) = range.lock;
        for _ in 0..2 {
            let commit = part(&range.net[at]).commit([range.lock]);
            assert_eq!(
                commit.now(),
                Some(Err(TransactionError::Lost { key, token }))
            );
        }
    }
}

/// A guard on the first node with a range in its first two shards.
fn guard(net: &Net) -> Transaction<'_> {
    for piece in 0..2 {
        net[0].open(shard(piece), 1).unwrap();
    }
    let mut guard = net[0].transaction(1, TTL);
    let space = net[0].space("names");
    guard
        .try_lock_byte_range(&space, "c".."k", Mode::Exclusive)
        .unwrap();
    guard
}

/// I1.
#[test]
fn a_guard_is_not_prepared_after_a_piece_has_closed_without_an_export() {
    for piece in 0..2 {
        let net = Net::closed(Routing::Ranges, |locks| locks);
        let mut guard = guard(&net);
        net[0].close(shard(piece)).unwrap();
        net[1].open(shard(piece), 2).unwrap();
        assert!(matches!(
            guard.prepare(),
            Err(TransactionError::Lost { .. })
        ));
    }
}

#[test]
fn the_commit_of_a_guard_finds_no_loss_in_a_piece_that_returns_meanwhile() {
    let net = Net::closed(Routing::Ranges, |locks| locks);
    let mut guard = guard(&net);
    net.hand_over(shard(0), 0, 1);
    guard.prepare().unwrap();
    // From now on, the node waits for its calls, and all are lost.
    net[0].stop_forwarding();
    net[0].forward_with(TTL, drop);
    let mut commit = Task::pending(guard.commit_async());
    net.hand_over(shard(0), 1, 0);
    net.pass(2, || ());
    assert_eq!((commit.poll(), net.lens()), (Some(Ok(())), [0; 3]));
}

/// I1.
#[test]
fn a_guard_is_not_prepared_before_the_verdict_on_a_piece_that_it_has_unlocked() {
    let net = Net::closed(Routing::Ranges, |locks| locks);
    let mut guard = guard(&net);
    net[0].close(shard(1)).unwrap();
    net[1].open(shard(1), 2).unwrap();
    net[0].stop_forwarding();
    net[0].forward_with(TTL, drop);
    let key = net[0].space("names").byte_key("c".."k");
    drop(Task::pending(guard.unlock_async(key)));
    assert_eq!(Task::new(guard.prepare_async()).poll(), None);
}
