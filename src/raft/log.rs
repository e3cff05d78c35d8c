//! The write-ahead log of a data directory. A single lock server and the members of both kinds of
//! group have the same files:
//!
//! - `log/entries.db`, `log/entries.db-wal`: the entries and the [`LogMetadata`], in `SQLite`, each
//!   with a checksum of its own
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
//! disk. `fjall` appends and syncs about a quarter faster, which is a tenth of a commit. That does
//! not pay for a new format of the directories.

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

pub(crate) use self::capacity::LogCapacity;
pub(crate) use self::database::{CheckedLog, LogDatabase, LogWrite};
pub(crate) use self::directory::{
    DataDirectory, DirectoryOwner, Format, OwnerStamp, TOKENS, about, create_directory,
    create_file, sync_directory,
};
pub(crate) use self::entry::{
    EntryContent, GroupState, LogBase, LogMetadata, LogPosition, LoggedMembers, RaftEntry, Vote,
    index_after,
};
pub(crate) use self::origin::LogOrigin;
pub(crate) use self::peers::KnownProgress;
pub(crate) use self::runs::{RunHistory, RunProgress};
pub(crate) use self::sync_point::SyncPoint;
pub(crate) use self::writer::RaftLog;
