//! A client that takes and frees durable locks, and checks each answer against what it was
//! promised.

use std::thread;
use std::time::Duration;

use tenure::node::Node;
use tenure::{AcquireError, FencingToken, ReleaseError};

use super::eventually;

const TTL: Duration = Duration::from_secs(3_600);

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
    /// Returns whether the node serves the key.
    fn change(&mut self, node: &Node) -> bool {
        let key = self.key;
        let token = match node.try_acquire(key, key, TTL) {
            Ok(lease) => {
                let token = lease.detach();
                assert!(
                    !matches!(self.promise, Promise::Held(_)),
                    "I1: key {key} was granted twice"
                );
                assert!(self.last.replace(token) < Some(token), "I2: key {key}");
                let is_durable = node.durable(key, token).wait().is_ok();
                self.promise = if is_durable {
                    Promise::Held(token)
                } else {
                    Promise::None
                };
                return true;
            }
            Err(held @ AcquireError::Held { .. }) => match (self.promise, node.local_holder(key)) {
                (Promise::Free, now) => panic!("key {key} was revived: {held:?}, now {now:?}"),
                (Promise::Held(token), _) => token,
                (Promise::None, Ok(Some(holder))) => holder.token,
                (Promise::None, _) => return false,
            },
            Err(_) => return false,
        };
        let was_promised = self.promise != Promise::None;
        self.promise = match node.release(key, token) {
            Ok(()) if node.flush(node.span_of(key).unwrap()).wait().is_ok() => Promise::Free,
            Err(ReleaseError::Expired { .. }) if was_promised => {
                panic!("key {key} has lost its token")
            }
            _ => Promise::None,
        };
        true
    }
}
