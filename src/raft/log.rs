//! The write-ahead log of a data directory. A single lock server and the members of both kinds of
//! group have the same files:
//!
//! - `log/entries.db`, `log/entries.db-wal`: the entries and the [`State`], in `SQLite`, each with
//!   a checksum of its own
//! - `log/synced`: how far the log was synced, so that a lost end is not taken for a torn one
//! - `log/reserve`: space for renewals, releases and a rewrite on a full disk
//! - `log/origin`, `log/run`, `log/witness-…`: show whether the files are copies
//! - `log/skip`: says that the next leader has to skip the tokens of lost entries
//! - `log/peers`: in a group, the progress of the other nodes
//! - `tokens`: a line that says who owns the directory, and keeps earlier versions of the server
//!   from taking it for a new one
//!
//! `SQLite` overwrites its own log in place. A sync of that is faster than one of a file that
//! grows, as those of the crate `raft-log` do. It also runs on Windows, and goes on after a full
//! disk. `docs/contributors/benchmarks.md` compares it with other crates.

mod capacity;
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

pub(crate) use self::capacity::Capacity;
pub(crate) use self::database::{Database, Found, Write};
pub(crate) use self::directory::{
    Directory, Format, Owner, Stamp, TOKENS, about, create_directory, create_file, sync_directory,
};
pub(crate) use self::entry::{
    Base, Content, Entry, GroupState, Members, Position, State, Vote, index_after,
};
pub(crate) use self::origin::Origin;
pub(crate) use self::peers::Known;
pub(crate) use self::runs::{Progress, Runs};
pub(crate) use self::sync_point::SyncPoint;
pub(crate) use self::writer::Log;
