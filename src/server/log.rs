//! The write-ahead log of a data directory. A single server and a node of a group have the same
//! files:
//!
//! - `log/entries.db`, `log/entries.db-wal`: the entries and the [`State`], in `SQLite`, each with
//!   a checksum of its own
//! - `log/synced`: how far the log was synced, so that a lost end is not taken for a torn one
//! - `log/reserve`: space for renewals, releases and a rewrite on a full disk
//! - `log/origin`, `log/run`, `log/witness-…`: show whether the files are copies
//! - `log/skip`: says that the next keyspace has to skip the tokens of lost entries
//! - `log/peers`: in a group, the progress of the other nodes
//! - `tokens`: a line that keeps earlier versions from taking the directory for a new one
//!
//! `SQLite` overwrites its own log in place. A sync of that is faster than one of a file that
//! grows, as those of the crates `raft-log` and `raft-engine` do. It also runs on Windows, and goes
//! on after a full disk.

mod database;
mod directory;
mod disk;
mod entry;
mod origin;
mod peers;
mod reserve;
mod runs;
mod sync_point;
mod witness;
mod writer;

pub(super) use self::database::{Database, Found, Write};
pub(super) use self::directory::{Directory, TOKENS, about};
pub(super) use self::entry::{
    Base, Content, Entry, GroupState, Members, Position, State, Vote, index_after,
};
pub(super) use self::origin::Origin;
pub(super) use self::peers::Known;
pub(super) use self::runs::{Progress, Runs};
pub(super) use self::sync_point::SyncPoint;
pub(super) use self::writer::Log;
