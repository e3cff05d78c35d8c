//! The known failures: all that the checker excuses. `docs/verification.md` lists them for users.
//!
//! None of them gives a lock a second holder. Each has to occur in a run of the default size, so an
//! entry goes when its fault is mended.

/// A node that has no shard says `Ok` to an abort, a rollback, or a session's heartbeat or close.
pub(super) const OK_WITHOUT_SHARD: &str = "known failure: Ok from a node without a shard";

/// The end of a holder that had no lock in the journal is lost with its leader. The next leader
/// grants a late copy of its request.
pub(super) const LATE_GRANT: &str = "known failure: a late request is granted after the end";

/// A node has granted a lock whose reply never arrived, or whose rollback went to another node. It
/// reports that lock as lost, although the transaction does not count on it.
pub(super) const UNWANTED_LOCK_LOST: &str = "known failure: a lock that is not wanted counts as lost";

pub const KNOWN_FAILURES: [&str; 3] = [OK_WITHOUT_SHARD, LATE_GRANT, UNWANTED_LOCK_LOST];
