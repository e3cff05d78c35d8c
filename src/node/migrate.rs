//! Reads what earlier releases have stored. Old bytes come in, and today's values go out.
//!
//! The user owns a log and replays it at each start, so old entries can't be converted once. No
//! other module knows an old format, and nothing writes one.

pub(super) mod deltas;
pub(super) mod exports;
pub(super) mod receipts;
pub(super) mod tallies;
