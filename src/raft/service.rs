//! The side of a group's user that serves callers.

use std::io;
use std::ops::Deref;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::log::LogCapacity;
use super::member::{KnownLeader, RaftMember};
use super::pipes::Pipe;

/// The methods that return no future may run on [Raft's thread](super::thread), and must not wait.
pub(crate) trait RaftService: Deref<Target = RaftMember> + Send + Sync {
    /// Whether a group may be founded, if all listed nodes run and are in none.
    fn may_found(&self) -> bool;

    /// Gets ready for the next lead. Cancel safe.
    fn prepare(&self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async { Ok(()) })
    }

    /// Serves as the leader of that Raft term, and sets [`RaftMember::serving`] once it does. All
    /// earlier entries are applied. It returns true if it has stopped by its own decision, and is
    /// cancelled when the lead ends.
    fn elected(&self, term: u64) -> BoxFuture<'_, io::Result<bool>>;

    /// This node leads again in the same Raft term. A batch of its earlier lead that is not applied
    /// by now never will be.
    fn on_settled(&self) {}

    /// Commits the last batches before a hand-over, while `elected` goes on.
    fn finish(&self) -> BoxFuture<'_, ()>;

    /// Cleans up after each lead, or each attempt at one.
    fn deposed(&self) -> BoxFuture<'_, ()>;

    /// Gets the capacity of the group's disks, ten times a second. Returns whether the service
    /// refuses all grants for a reason of its own.
    fn on_capacity(&self, capacity: LogCapacity) -> bool;

    /// Runs before each review publishes the leader, and after that. This node was last elected at
    /// that time.
    fn before_leader(&self, _leader: Option<&KnownLeader>, _elected: Instant) {}
    fn after_leader(&self) {}

    /// Chooses among successors that are equally fit.
    fn prefers(&self, _voter: u64) -> Option<bool> {
        None
    }

    /// A part of each answer to a ping, for `on_report` of the other node.
    fn report(&self) -> Vec<u8> {
        vec![]
    }
    fn on_report(&self, _node: u64, _report: &[u8]) {}

    /// Gets a message that another service has broadcast.
    fn on_message(&self, _message: &[u8]) {}

    /// Answers [`RaftMember::ask`].
    fn answer(&self, _query: &[u8]) -> Vec<u8> {
        vec![]
    }

    /// Gets a pipe that another service has opened.
    fn on_pipe(&self, _pipe: Pipe, _purpose: BytesMut) {}

    /// The connection to a node has ended, after that much silence.
    fn on_disconnect(&self, _silence: Duration) {}

    /// The process of that node has ended.
    fn on_closed_port(&self, _node: u64) {}
}
