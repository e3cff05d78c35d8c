//! A lease as a caller sees it, wherever it stands.

use crate::engine::Base;
use crate::engine::queued::terms::told_deadline;
use crate::engine::thread_state::ThreadState;
use crate::engine::ticks::Timeline;
use crate::queue::{Holder, KeyQueue};
use crate::table::{Contents, FIRST_ENTRY, Found, Handle, Layout};
use crate::types::{Key, Mode};

/// A lease as it was seen, in the table or in a queue.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seen {
    pub(crate) contents: Contents,
    pub(crate) handle: Handle,
    pub(crate) mode: Mode,
}

impl Seen {
    pub(in crate::engine) fn in_table<L: Layout>(found: &Found<L>) -> Self {
        Self {
            handle: found.handle(),
            ..Self::plain(found.contents)
        }
    }

    /// A lease with these contents, for a caller that does not need to know where it stands.
    pub(crate) fn plain(contents: Contents) -> Self {
        Self {
            contents,
            handle: Handle::queued(contents.mode.get().code(), FIRST_ENTRY),
            mode: contents.mode.get(),
        }
    }

    /// A lease that a queue holds, with that deadline, for the guard of its first entry.
    pub(in crate::engine) fn queued(key: Key, holder: &Holder, deadline: u64) -> Self {
        Self {
            contents: Contents {
                key,
                token: holder.token,
                owner: holder.owner,
                deadline,
                mode: holder.mode.into(),
            },
            handle: Handle::queued(holder.mode.code(), FIRST_ENTRY),
            mode: holder.mode,
        }
    }

    /// The same with the deadline that other callers are told.
    pub(in crate::engine) fn told(time: &Timeline, key: Key, holder: &Holder) -> Self {
        Self::queued(key, holder, told_deadline(time, holder))
    }
}

/// The leases of a key that the table holds, with a reading of the clock at which none of them was over, nor was
/// any more of the queue's than when the table was read. The flag says whether the key has a mark.
pub(in crate::engine) fn all_in_table<L: Layout>(
    base: &Base<L>,
    thread: &mut ThreadState,
    (key, hash): (Key, u64),
    queue: Option<&KeyQueue>,
) -> (Vec<Found<L>>, bool, u64) {
    let over_in_queue = |now| queue.map_or(0, |queue| queue.holders.over(now).len());
    let mut now = thread.refresh_now(&base.time);
    loop {
        let before = thread.now;
        let (found, marked) = base.table.all_live(thread, key, hash);
        now = now.max(thread.refresh_now(&base.time));
        let is_over = |it: &Found<L>| it.contents.deadline <= thread.now;
        if !found.iter().any(is_over) && over_in_queue(before) == over_in_queue(thread.now) {
            return (found, marked, now);
        }
    }
}
