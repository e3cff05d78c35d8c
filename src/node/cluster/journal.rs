//! The stored form of a member's journal: one *stream* of records for each session.
//!
//! The member drives these parts. `member/writer.rs` appends to the stream, and
//! `member/journaled.rs` explains why a durable lock survives a takeover.
//!
//! | file | job |
//! |---|---|
//! | `stream.rs` | the records of a stream: how they are appended and replayed |
//! | `commands.rs` | the worker's commands for the thread that writes the stream |
//! | `stream_ends.rs` | notices a stream that has lost records |
//! | `sweeper.rs` | removes the streams that no shard needs |

pub(super) mod commands;
pub(super) mod stream;
pub(super) mod stream_ends;
pub(super) mod sweeper;
