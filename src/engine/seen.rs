//! A lease as a caller sees it, in the table or in a queue.

use super::lease_times::reported_deadline;
use super::ticks::Timeline;
use crate::queue::QueuedLease;
use crate::table::{CellContents, FIRST_HOLD, FoundLease, Handle, Layout};
use crate::types::{Attributes, Key, Mode};

/// A lease as it was seen, in the table or in a queue.
#[derive(Clone, Debug)]
pub(crate) struct SeenLease {
    pub(crate) contents: CellContents,
    pub(crate) handle: Handle,
    pub(crate) mode: Mode,
    pub(crate) attributes: Attributes,
}

impl SeenLease {
    pub(in crate::engine) fn in_table<L: Layout>(found: &FoundLease<L>) -> Self {
        Self {
            handle: found.handle(),
            ..Self::plain(found.contents)
        }
    }

    /// A lease with these contents, for a caller that does not need to know where it is stored.
    #[inline]
    pub(crate) fn plain(contents: CellContents) -> Self {
        Self {
            contents,
            handle: Handle::queued(contents.mode.get().code(), FIRST_HOLD),
            mode: contents.mode.get(),
            attributes: Attributes::default(),
        }
    }

    /// A lease that a queue holds, for the guard of its first hold. It has the deadline that is
    /// reported to other callers.
    pub(in crate::engine) fn reported(time: &Timeline, key: Key, holder: &QueuedLease) -> Self {
        Self {
            contents: holder.contents(key, reported_deadline(time, holder)),
            handle: Handle::queued(holder.mode.code(), FIRST_HOLD),
            mode: holder.mode,
            attributes: holder.attributes.clone(),
        }
    }
}
