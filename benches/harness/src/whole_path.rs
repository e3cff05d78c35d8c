//! The whole path of a client's transaction: its calls, their messages, and the replicated logs.
//!
//! There are three servers, and three logs with a replica on each server and one leader on each.
//! 256 shards are dealt to the logs in turn. A client runs [`TASKS`] transactions at a time, on
//! random keys of 40 bytes.
//!
//! A *round* polls the tasks, delivers all requests, commits all proposals, and moves the clock by
//! 1 ms. So an entry of the log falls between any two calls of a transaction.
//!
//! A figure is for one transaction, and includes the work of all four nodes. They run in one
//! process, without a network or a disk. The figures leave out the clean-up of ended holders after
//! their TTL. Each further [`Shape`] changes one thing: for example, it adds a heartbeat.
//!
//! The [baseline](crate::baseline::replicated) is a hand-written service with the same requests and
//! logs. It also runs on the lock table of `tenure`, which separates the cost of the table from
//! that of the protocol.
//!
//! With two threads, each runs its own client and serves that client's requests on the same three
//! servers. Times are per thread, so an unchanged time means twice the throughput.

mod service;
mod shape;

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Waker};
use std::thread;
use std::time::Duration;

pub use service::{Client, Service};
pub use shape::Shape;

/// The transactions of a batch, which run at the same time.
pub const TASKS: usize = 64;

/// The batches after which a client knows the leaders of all shards.
pub(crate) const WARM_UP: usize = 3;

/// The number of servers, and of logs.
pub(crate) const SERVERS: usize = 3;
const SHARDS: u32 = 256;
/// The keys of a transaction.
pub(crate) const KEYS: usize = 10;
pub(crate) const TTL: Duration = Duration::from_secs(30);
const ROUND: Duration = Duration::from_millis(1);
/// More rounds than any shape needs on one thread.
const USUAL_ROUNDS: u128 = 200;

type Key = [u8; 40];

/// A client that runs transactions in batches.
pub trait Batches {
    /// Runs [`TASKS`] transactions to their end, and panics if a call fails.
    fn run_batch(&mut self);

    /// Its messages, and the entries that it has committed, since the warm-up.
    fn traffic(&self) -> &Traffic;
}

/// The bytes that a service has sent so far.
#[derive(Default)]
pub struct Traffic {
    messages: AtomicU64,
    log: AtomicU64,
}

impl Traffic {
    /// Returns the bytes of requests and answers, and those of the logs, and counts from zero
    /// again. An entry counts once, not for each replica.
    pub fn take(&self) -> [u64; 2] {
        [self.messages.swap(0, Relaxed), self.log.swap(0, Relaxed)]
    }

    pub(crate) fn count_message(&self, bytes: &[u8]) {
        self.messages.fetch_add(bytes.len() as u64, Relaxed);
    }

    pub(crate) fn count_entry(&self, bytes: &[u8]) {
        self.log.fetch_add(bytes.len() as u64, Relaxed);
    }
}

/// Random keys that never repeat, by `SplitMix64`.
pub(crate) struct Keys(u64);

impl Keys {
    pub(crate) fn of_client(client: u64) -> Self {
        Self(client << 48)
    }

    fn draw(&mut self) -> Key {
        self.0 += 1;
        let mut word = self.0.wrapping_mul(0x9E37_79B9_7F4A_7C15);
        word = (word ^ word >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        word = (word ^ word >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
        key(word)
    }

    /// Splits off the keys of one task.
    pub(crate) fn of_task(&mut self) -> Self {
        self.0 += 2 * KEYS as u64;
        Self(self.0)
    }

    pub(crate) fn of_transaction(&mut self) -> [Key; KEYS] {
        std::array::from_fn(|_| self.draw())
    }
}

/// A table's prefix, a row's number and a column's name.
fn key(number: u64) -> Key {
    let mut key = *b"account/......../balance-in-euro-cents/1";
    key[8..16].copy_from_slice(&number.to_be_bytes());
    key
}

/// The first key of a shard under `Ranges`. It is empty at both ends of the key space.
fn border(shard: u32) -> Vec<u8> {
    match shard {
        0 | SHARDS => vec![],
        _ => key(u64::MAX / u64::from(SHARDS) * u64::from(shard)).into(),
    }
}

/// Polls the tasks and calls `finish_round` in turns, until all tasks have ended.
pub(crate) fn run_tasks(
    tasks: impl Iterator<Item: Future<Output = ()>>,
    mut finish_round: impl FnMut(),
) {
    let mut tasks: Vec<_> = tasks.map(Box::pin).collect();
    let mut context = Context::from_waker(Waker::noop());
    for round in 0..TTL.as_millis() / ROUND.as_millis() {
        tasks.retain_mut(|task| task.as_mut().poll(&mut context).is_pending());
        if tasks.is_empty() {
            return;
        }
        if round > USUAL_ROUNDS {
            // An answer may depend on a thread that was preempted. Idle rounds at full speed would
            // soon move the clock past the call's timeout.
            thread::sleep(ROUND);
        }
        finish_round();
    }
    panic!("{} tasks have not ended within their TTL", tasks.len());
}
