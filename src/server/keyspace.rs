//! A table that is being served: the rules of grants, the waiters, and the effects that have yet to
//! commit.
//!
//! A command runs under one mutex ([`Shards`]), changes the table at once, and appends its effects
//! to the open batch. It never waits for the disk, so its result depends on its time of arrival.
//! Its reply is held back by a [`Ticket`] until all that it has seen has committed. That holds for
//! reads and refusals too.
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

pub(super) use self::channels::{Channels, Counts, Delivery, Inbox, Query, Space};
pub(super) use self::commit::{Sink, serve};
pub(super) use self::error::{LockError, WrongType};
pub(super) use self::journal::Policy;
pub(super) use self::receipts::Receipts;
pub(super) use self::shards::{Access, Shards, Unserved};
pub(super) use self::state::{Clock, Keyspace, LOG_BEHIND, max_batch, max_changes};
pub(super) use self::ticket::{Fate, Ticket, Tickets, Verdict};
pub(super) use self::view::View;
pub(super) use self::waiters::{End, Served, Wait, Want};
pub(super) use self::watch::Watch;
pub(super) use crate::raft::log::Capacity;
pub(super) use crate::raft::random;
