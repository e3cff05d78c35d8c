//! The commands. Replies and errors are those of Redis 7.0.
//!
//! `table.rs` has one row for each command: name, arity, keys, flags and handler. Dispatch, cluster
//! routing and `COMMAND` all read it, so a new command is a row and a handler.
//!
//! A handler runs under the mutex of the shards, and never waits. A command that takes time returns
//! an [`AfterCommand`], which the connection waits for.

#![expect(clippy::unnecessary_wraps, reason = "all handlers have one type")]

mod arguments;
mod call;
mod clients;
mod cluster;
mod collections;
mod connection;
mod dispatch;
mod error;
mod expiry;
mod forward;
mod group;
mod hashes;
mod info;
mod introspection;
mod keys;
mod lists;
mod lock;
mod pubsub;
mod scan;
mod script;
mod sentinel;
mod set;
mod shard_wait;
mod sorted_sets;
mod strings;
mod subscriptions;
mod table;
mod transaction;

pub(super) use self::call::{AfterCommand, ClientContext, Forward, ReplyFuture, WaitingClient};
pub(super) use self::dispatch::dispatch;
pub(super) use self::forward::{Repetition, wait as forward_wait};
