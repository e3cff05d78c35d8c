//! A lease as a caller sees it, in the table or in a queue.

use super::lease_times::reported_deadline;
use super::ticks::Timeline;
use crate::queue::Holder;
use crate::table::{Contents, FIRST_HOLD, Found, Handle, Layout};
use crate::types::{Attributes, Key, Mode};

/// A lease as it was seen, in the table or in a queue.
#[derive(Clone, Debug)]
pub(crate) struct Seen {
    pub(crate) contents: Contents,
    pub(crate) handle: Handle,
    pub(crate) mode: Mode,
    pub(crate) attributes: Attributes,
}

impl Seen {
    pub(in crate::engine) fn in_table<L: Layout>(found: &Found<L>) -> Self {
        Self {
            handle: found.handle(),
            ..Self::plain(found.contents)
        }
    }

    /// A lease with these contents, for a caller that does not need to know where it is stored.
    #[inline]
    pub(crate) fn plain(contents: Contents) -> Self {
        Self {
            contents,
            handle: Handle::queued(contents.mode.get().code(), FIRST_HOLD),
            mode: contents.mode.get(),
            attributes: Attributes::default(),
        }
    }

    /// A lease that a queue holds, for the guard of its first hold. It has the deadline that is
    /// reported to other callers.
    pub(in crate::engine) fn reported(time: &Timeline, key: Key, holder: &Holder) -> Self {
        Self {
            contents: holder.contents(key, reported_deadline(time, holder)),
            handle: Handle::queued(holder.mode.code(), FIRST_HOLD),
            mode: holder.mode,
            attributes: holder.attributes.clone(),
        }
    }
}
