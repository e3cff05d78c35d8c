//! Things that are due at certain times. Most are over before that, and then stay as stale entries.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::NEVER;
use crate::types::Timestamp;

/// So many stale entries are never worth a search.
const FEW: usize = 128;

/// An entry of a slab. Its number tells it from earlier ones in that slot, and orders those of one
/// time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct DeadlineTicket {
    pub(super) number: u64,
    pub(super) slot: usize,
}

/// See the head of this file.
#[derive(Default)]
pub(super) struct Deadlines(BinaryHeap<Reverse<(Timestamp, DeadlineTicket)>>);

impl Deadlines {
    #[inline]
    pub(super) fn add(&mut self, at: Timestamp, ticket: DeadlineTicket) {
        if at < NEVER {
            self.0.push(Reverse((at, ticket)));
        }
    }

    /// Drops the stale entries if they are the majority. At most `live` entries are not stale.
    #[inline]
    pub(super) fn prune(&mut self, live: usize, is_live: impl Fn(DeadlineTicket) -> bool) {
        if self.0.len() > 2 * live + FEW {
            self.0.retain(|Reverse((_, ticket))| is_live(*ticket));
            self.0.shrink_to(4 * (live + FEW));
        }
    }

    pub(super) fn first(&self) -> Timestamp {
        self.0.peek().map_or(NEVER, |Reverse((at, _))| *at)
    }

    pub(super) fn pop_due(&mut self, now: Timestamp) -> Option<DeadlineTicket> {
        (self.first() <= now).then(|| Some(self.0.pop()?.0.1))?
    }
}

/// Gives back the memory of a slab after a burst.
#[inline]
pub(super) fn shrink_slab<T>(slab: &mut slab::Slab<T>) {
    if slab.is_empty() && slab.capacity() > 8 * FEW {
        *slab = slab::Slab::new();
    }
}
