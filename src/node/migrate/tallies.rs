//! The tallies and shields in the records of releases 0.3.0 and 0.4.0. Both are stored as rollbacks
//! of steps that no request uses.
//!
//! A *tally* belongs to a reentrant lease that has one hold on its shard, since its coordinator has
//! counted the others. That count has ended with the coordinator. If a release by token ended the
//! lease, it would free the key under the other holds (I1). So the lease becomes *uncounted*: such
//! a release succeeds and changes nothing. The lease ends at its deadline, or when it is revoked.
//!
//! A *shield* has kept nodes of 0.3.0 from ending a lease whose holds the shard counts. It says
//! nothing that the lease does not say.

use std::ops::Range;

/// No count reaches the next one.
const WIDTH: u64 = 1 << 48;
/// The first steps of a tally's three counts.
const ENTERED: u64 = 0xe417_9b3d_52c6_08a1;
const DETACHED: u64 = ENTERED + WIDTH;
const RELEASED: u64 = DETACHED + WIDTH;

const SHIELD: Range<u64> = DETACHED..DETACHED + WIDTH - 1;

/// Stays in the record of an uncounted lease, through all later moves and failovers.
const UNCOUNTED: Range<u64> = ENTERED..ENTERED + 1;

/// Drops the counts and the shield from a record's rollbacks. Returns whether its lease is
/// uncounted.
pub(in crate::node) fn decode(undone: &mut Vec<Range<u64>>) -> bool {
    undone.retain(|steps| *steps != SHIELD);
    let before = undone.len();
    undone.retain(|steps| !matches!(steps.start, ENTERED | DETACHED | RELEASED));
    let has_tally = undone.len() < before;
    if has_tally {
        undone.push(UNCOUNTED);
    }
    has_tally
}
