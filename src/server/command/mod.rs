//! The commands. Replies and errors are those of Redis 7.0.
//!
//! `table.rs` has one row for each command: name, arity, keys, flags and handler. Dispatch, cluster routing and
//! `COMMAND` all read it, so a new command is a row and a handler.
//!
//! A handler is atomic ([`View`](super::keyspace::View)) and never waits. `TENURE.LOCK … WAIT` and `BLPOP` tell the
//! connection what to wait for ([`Next`]).

#![expect(clippy::unnecessary_wraps, reason = "all handlers have one type")]

mod arguments;
mod call;
mod cluster;
mod connection;
mod dispatch;
mod error;
pub(super) mod glob;
mod introspection;
mod keys;
mod lock;
mod script;
mod set;
mod table;
mod transaction;

pub(super) use self::call::{Client, LockRequest, Next};
pub(super) use self::dispatch::dispatch;
pub(super) use self::error::{CLOSED, WRONG_TYPE, reply_text};
pub(super) use self::keys::reply_signal;
pub(super) use self::lock::reply_granted;
