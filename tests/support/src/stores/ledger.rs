//! A client that takes and frees durable locks, and checks each answer against what it was
//! promised.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::thread;
use std::time::{Duration, Instant};

use tenure::node::Node;
use tenure::{AcquireError, FencingToken, Lease, ReleaseError};

use super::eventually;

const TTL: Duration = Duration::from_secs(3_600);
/// The number of answers for each key that a failure shows.
const HISTORY: usize = 48;
/// The usual number of nodes that are asked in turn.
const NODES: usize = 3;

/// Only this ledger uses its keys.
pub struct Ledger {
    keys: Vec<Entry>,
    /// The number of locks and releases that were acknowledged as durable.
    pub promises: usize,
}

struct Entry {
    key: u64,
    promise: Promise,
    last: Option<FencingToken>,
    /// The latest answers, without refusals that repeat.
    history: VecDeque<(Instant, String)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Promise {
    Free,
    Held(FencingToken),
    /// The last change was not acknowledged, so it may be lost.
    None,
}

impl Ledger {
    pub fn new(keys: impl Iterator<Item = u64>) -> Self {
        let entry = |key| Entry {
            key,
            promise: Promise::Free,
            last: None,
            history: VecDeque::new(),
        };
        Self {
            keys: keys.map(entry).collect(),
            promises: 0,
        }
    }

    /// Asks each node for a random key. It frees the key if the ledger holds it.
    pub fn step(&mut self, nodes: &[Node], random: &mut fastrand::Rng) {
        let position = random.usize(..self.keys.len());
        let entry = &mut self.keys[position];
        if nodes.iter().any(|node| entry.change(node)) {
            self.promises += usize::from(entry.promise != Promise::None);
        } else {
            thread::sleep(Duration::from_millis(1));
        }
    }

    /// Waits until each key is served, and checks it.
    pub fn audit(&mut self, nodes: &[Node]) {
        for entry in &mut self.keys {
            eventually(|| nodes.iter().any(|node| entry.change(node)).then_some(()));
        }
    }
}

impl Entry {
    /// Adds the answer to the history, with the state of the key's shard on that node.
    fn record<T: Debug>(&mut self, node: &Node, call: &str, answer: T) -> T {
        let span = node.span_of(self.key).unwrap();
        let shards = node.shards();
        let shard = shards.iter().find(|shard| shard.span.overlaps(&span));
        let shard = shard.map(|shard| (&shard.span, shard.state, shard.epoch));
        let line = format!("{} {call}: {answer:?} in {shard:?}", node.label());
        let mut last_round = self.history.iter().rev().take(NODES);
        if !last_round.any(|(_, own)| *own == line) {
            if self.history.len() == HISTORY {
                self.history.pop_front();
            }
            self.history.push_back((Instant::now(), line));
        }
        answer
    }

    #[track_caller]
    fn fail(&self, fault: &str) -> ! {
        for (time, line) in &self.history {
            eprintln!("{:?} ago: {line}", time.elapsed());
        }
        panic!("key {}: {fault}", self.key)
    }

    /// Returns whether the node serves the key.
    fn change(&mut self, node: &Node) -> bool {
        let key = self.key;
        let answer = node.try_acquire(key, key, TTL).map(Lease::detach);
        let token = match self.record(node, "try_acquire", answer) {
            Ok(token) => {
                if matches!(self.promise, Promise::Held(_)) {
                    self.fail("I1: it was granted twice");
                }
                if self.last.replace(token) >= Some(token) {
                    self.fail("I2: its token did not rise");
                }
                let durable = self.record(node, "durable", node.durable(key, token).wait());
                self.promise = if durable.is_ok() {
                    Promise::Held(token)
                } else {
                    Promise::None
                };
                return true;
            }
            Err(AcquireError::Held { .. }) => match (self.promise, node.local_holder(key)) {
                (Promise::Free, _) => self.fail("it was revived"),
                (Promise::Held(token), _) => token,
                (Promise::None, Ok(Some(holder))) => holder.token,
                (Promise::None, _) => return false,
            },
            Err(_) => return false,
        };
        let was_promised = self.promise != Promise::None;
        self.promise = match self.record(node, "release", node.release(key, token)) {
            Ok(()) => {
                let flushed = node.flush(node.span_of(key).unwrap()).wait();
                match self.record(node, "flush", flushed) {
                    Ok(()) => Promise::Free,
                    Err(_) => Promise::None,
                }
            }
            Err(ReleaseError::Expired { .. }) if was_promised => self.fail("it has lost its token"),
            Err(_) => Promise::None,
        };
        true
    }
}
