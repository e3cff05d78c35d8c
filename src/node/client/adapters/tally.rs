//! What a shard knows of a lease that was entered again, so that a release by token, on any node,
//! ends only one hold.
//!
//! The coordinator counts the guards, and the shard counts the releases by token.
//!
//! | the lease on its shard | event | then |
//! |---|---|---|
//! | has one hold | a release by token | it ends |
//! | has one hold | [`entered`], durable before the second hold is made | it is entered |
//! | is entered | a release by token | that is counted |
//! | is entered | its last guard goes, and none was detached: a commit | it ends |
//! | is entered | its last guard goes, and some were: [`detached`] | it has no guards |
//! | has no guards | as many releases as detached holds, in any order | it ends |
//!
//! A lease without a guard is never entered again, so the number of its detached holds is final.
//!
//! Each count is kept as a rollback of so many steps that no request uses. A rollback may be
//! sent twice, only grows, and is in every format of exports and journals. Two nodes that have
//! counted apart keep the higher count, which is never too high.
//!
//! # The shield
//!
//! A node of release 0.3.0 does not learn that a further hold of the engine is detached. Its
//! release by token would end the first hold instead, whose guard goes on (I1). So a node that
//! grants such a hold gives the first holder a [`shield`]: a count that no releases reach. An old
//! node then only counts them, and the hold is left to expire. To later nodes it is no count.
//! The shield is noted for the journal, *then* the verdict on the grant waits for its commit. It
//! ends with the first hold.
//!
//! `tests/spin/clusters/entries.pml` checks the counts.

use std::ops::Range;

use crate::queue::Undone;

/// No count reaches the next one.
const WIDTH: u64 = 1 << 48;
/// An arbitrary step. A transaction by id is unlikely to have a rollback that begins just there.
const ENTERED: u64 = 0xe417_9b3d_52c6_08a1;
const DETACHED: u64 = ENTERED + WIDTH;
const RELEASED: u64 = DETACHED + WIDTH;

/// The steps of a lease's requests. Their rollback ends it.
pub(crate) const REQUESTS: Range<u64> = 0..ENTERED - 1;

/// The rollback that says that a lease gets a second hold.
pub(super) fn entered() -> Range<u64> {
    ENTERED..ENTERED + 1
}

/// The rollback that says that all guards are gone, and that so many were detached.
pub(super) fn detached(count: u64) -> Range<u64> {
    debug_assert!(
        (1..WIDTH).contains(&count),
        "a count stays within its steps"
    );
    DETACHED..DETACHED + count
}

/// See the head of this file.
pub(crate) const fn shield() -> Range<u64> {
    DETACHED..DETACHED + WIDTH - 1
}

/// The rollback that counts a further release by token.
pub(crate) fn next_release(undone: &Undone) -> Range<u64> {
    let count = undone.length_from(RELEASED) + 1;
    RELEASED..RELEASED + count
}

/// Whether it is one of these rollbacks, and not the shield.
#[inline]
pub(crate) fn is_count(steps: &Range<u64>) -> bool {
    matches!(steps.start, ENTERED | DETACHED | RELEASED) && *steps != shield()
}

/// Whether the lease has no hold left.
pub(crate) fn is_over(undone: &Undone) -> bool {
    (1..=undone.length_from(RELEASED)).contains(&undone.length_from(DETACHED))
}
