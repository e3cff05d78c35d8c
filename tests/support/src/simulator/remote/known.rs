//! The known failures: all that the checker excuses. `docs/verification.md` lists them for users.
//!
//! None of them gives a lock a second holder. Each has to occur in a run of 1,000 seeds, so an
//! entry goes when its fault is mended.

/// A node that has no shard says `Ok` to an abort, a rollback, or a session's heartbeat or close.
pub(super) const OK_WITHOUT_SHARD: &str = "known failure: Ok from a node without a shard";

/// The end of a holder that had no lock in the journal is lost with its leader, and the close of an
/// expired session is not recorded. A late copy of its request is granted.
pub(super) const LATE_GRANT: &str = "known failure: a late request is granted after the end";

/// A node keeps its own opinion of a transaction. It reports a lock as lost whose reply has never
/// arrived, that was rolled back, or that is in another shard than the request.
pub(super) const STALE_LOSS: &str = "known failure: a stale lock is reported as lost";

pub const KNOWN_FAILURES: [&str; 3] = [OK_WITHOUT_SHARD, LATE_GRANT, STALE_LOSS];
