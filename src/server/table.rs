//! The locks as data, built from the effects in a log. Nothing here reads a clock, waits, or
//! decides a grant.
//!
//! A server that serves a table changes it and logs each change as an *effect*. Recovery and the
//! followers of a group [apply](ServerTable::apply) those effects, and get the same table.
//!
//! # Time
//!
//! Deadlines are milliseconds of the table's own time. It begins at zero, and each batch records
//! it. The next server goes on from the last recorded time, by its own monotonic clock. So the
//! table's time never runs faster than real time, and no lock ends early, whatever the wall clocks
//! do.
//!
//! # Compaction
//!
//! Effects are idempotent, and `Put` carries a whole lock. So a *rewrite* logs every lock once
//! more, a few in each batch, among the effects of clients. When its last batch has committed, the
//! log before its first batch is not needed. There is no snapshot file, and nothing uncommitted can
//! get into one. A log that begins with a rewrite may change an element before it has the rest of
//! that collection, so no effect depends on another record.

mod batch;
mod copied;
mod entry;
mod locks;
mod record;
mod remains;
mod tokens;

pub(super) use self::batch::{BatchHeader, BatchWriter, ChannelMessage, ReplyReceipt};
pub(super) use self::copied::Copied;
pub(super) use self::entry::NameEntry;
pub(super) use self::locks::{
    BLOCKED, Db, DbTable, DbUsage, SCRIPTS, STRIPES, ScanCursor, ServerTable,
};
pub(super) use self::record::{
    EXPIRY_TOKEN, Element, MAX_TOKEN, NEVER, NameRecord, RecordKind, millis_up, rank_of,
};
pub(super) use self::tokens::{TOKEN_MARGIN, above_lost_tokens, token_of_time};
