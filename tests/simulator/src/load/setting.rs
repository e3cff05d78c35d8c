//! The sizes and speeds of a cluster, and the layout of its keys.

use tenure::node::{Node, NodeBuilder, Routing, Span};
use tenure::{HashSeed, LockManager, ManualClock, Prevention, Victim};

use super::{Millis, SECOND};

#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct Setting {
    pub servers: usize,
    /// They are dealt to the servers in turn.
    pub shards: usize,
    /// Each shard begins in a log with its number, which has a replica on each server.
    pub has_logs: bool,
    /// The servers grant their own keys lock-free.
    pub grants_before_durable: bool,
    /// The number of coordinating nodes. They have no shards.
    pub clients: usize,
    /// The time of a message on the network.
    pub latency: Millis,
    /// A server is busy for so long with a message of one request.
    pub message_time: Millis,
    /// Beyond these, each 96 bytes of a message take that time again, as a further request would.
    pub free_bytes: usize,
    /// The disk, which all logs share, is busy for so long with each entry.
    pub entry_time: Millis,
    /// From the write of an entry to its commit.
    pub commit_time: Millis,
    /// So many messages can wait for a busy server, and so many entries for the disk.
    pub queue: usize,
    /// The timeout of `forward_with`.
    pub timeout: Millis,
    /// The servers use `receive` in place of `receive_with`.
    pub polls: bool,
    /// A call that names no leader goes to the right server. Otherwise it goes to each in turn.
    pub has_directory: bool,
    /// For all nodes.
    pub victim: Option<Victim>,
    pub prevention: Option<Prevention>,
    /// Chooses the messages that are lost or late.
    pub seed: u64,
}

impl Setting {
    /// So many servers with a shard each. A message takes 1 ms, and a commit 2 ms.
    pub const fn new(servers: usize, clients: usize) -> Self {
        Self {
            servers,
            shards: servers,
            has_logs: true,
            grants_before_durable: false,
            clients,
            latency: 1,
            message_time: 0,
            free_bytes: 128,
            entry_time: 0,
            commit_time: 2,
            queue: 1024,
            timeout: 5 * SECOND,
            polls: false,
            has_directory: true,
            victim: None,
            prevention: None,
            seed: 0,
        }
    }

    /// The name of a key. The keys are dealt to the shards in turn.
    pub fn key(&self, number: usize) -> String {
        format!("{:02}/{number:06}", number % self.shards)
    }

    /// The bytes of a position. Each shard has ten in a row.
    pub(super) fn position(number: usize) -> String {
        format!("{:02}/{}", number / 10, number % 10)
    }

    pub(super) fn span(&self, shard: usize) -> Span {
        let border = |shard| match shard % self.shards {
            0 => String::new(),
            inner => format!("{inner:02}"),
        };
        Span::keys(border(shard).as_str(), border(shard + 1).as_str())
    }

    /// The time for which a server is busy with a message of that size. One request and its frame
    /// have under 128 bytes, and each further one has about 50.
    pub(super) fn time_for(&self, bytes: usize) -> Millis {
        let further = bytes.saturating_sub(self.free_bytes) as u64;
        self.message_time + self.message_time * further / 96
    }

    pub(super) fn logs(&self) -> usize {
        if self.has_logs { self.shards } else { 0 }
    }

    pub(super) fn node(&self, clock: &ManualClock) -> NodeBuilder {
        let mut locks = LockManager::builder()
            .clock(clock.clone())
            .driver(false)
            .hash_seed(HashSeed::new(7));
        if let Some(victim) = self.victim {
            locks = locks.deadlock_victim(victim);
        }
        if let Some(rule) = self.prevention {
            locks = locks.deadlock_prevention(rule);
        }
        Node::builder("bank", Routing::Ranges).locks(locks)
    }
}
