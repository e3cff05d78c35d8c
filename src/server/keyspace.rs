//! A table that is being served: the rules of grants, the waiters, and the effects that have yet to
//! commit.
//!
//! A command runs under one mutex ([`SharedKeyspaces`]), changes the table at once, and appends its
//! effects to the open batch. It never waits for the disk, so its result depends on its time of
//! arrival. Its reply is held back by a [`CommitTicket`] until all that it has seen has committed.
//! That holds for reads and refusals too.
//!
//! - An *open* keyspace runs commands. Its tickets wait for their batches.
//! - A *closed* one refuses, redirects or forwards commands. Its tickets still wait.
//! - One that has *ended* does the same with commands. A group finds out the [`Fate`] of its
//!   uncommitted tickets. Other servers disconnect their clients.
//!
//! A keyspace is never opened again. If it ends with effects that have not committed, its table is
//! dropped too, and the next one is read from the log.
//!
//! The server does not keep its locks in a `LockManager`. A follower would have to import them all
//! before it could lead, and a manager grants to waiters outside of the order of a log.

mod channels;
mod collections;
mod commit;
mod error;
mod journal;
mod receipts;
mod recent;
mod shards;
mod state;
#[cfg(test)]
mod tests;
mod ticket;
mod undo;
mod view;
mod waiters;
mod watch;

pub(super) use self::channels::{
    ChannelDelivery, ChannelKind, Channels, ClientInbox, SubscriberCounts, SubscriberQuery,
};
pub(super) use self::commit::{Sink, serve};
pub(super) use self::error::{LockError, WrongType};
pub(super) use self::journal::LogPolicy;
pub(super) use self::receipts::Receipts;
pub(super) use self::shards::{KeyspaceAccess, SharedKeyspaces, Unserved};
pub(super) use self::state::{Keyspace, KeyspaceClock, LOG_BEHIND, max_batch, max_changes};
pub(super) use self::ticket::{CommitTicket, Fate, FateReporter, Tickets};
pub(super) use self::view::DbView;
pub(super) use self::waiters::{ClientWait, ListEnd, ServedWait, Want};
pub(super) use self::watch::NameWatch;
pub(super) use crate::raft::log::LogCapacity;
pub(super) use crate::raft::random;
