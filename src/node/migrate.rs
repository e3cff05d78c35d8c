//! Reads what earlier releases have stored. Old bytes come in, and today's values go out.
//!
//! The user owns a log and replays it at each start, so old entries can't be converted once. An
//! export or a `Journal` checks the frame, and passes older content here. Nothing writes an old
//! format.
//!
//! The entries of a `LogReplica` and the records of a member's stream have only ever had one
//! format, and the deltas in them may have any. Format 1 of a cluster's map is a subset of today's.
//! Checkpoints need no node, so `checkpoint/bytes.rs` reads their formats.

pub(super) mod deltas;
pub(super) mod exports;
mod records;
#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
