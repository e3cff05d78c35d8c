//! The locks and waiters of spaces, for the lists of a node.

use super::{SpaceCore, SpaceHandler};
use crate::queue::{LockName, Waiter};
use crate::routing::Span;
use crate::snapshot::SpaceRange;
use crate::table::Layout;
use crate::types::{Interval, OwnerId, Timestamp};

/// The bounds of a position or a range.
pub(crate) struct RangePlacement {
    pub(crate) range: SpaceRange,
    /// The span of the shards that may have a piece of it.
    pub(crate) extent: Span,
}

impl<L: Layout> SpaceHandler<'_, L> {
    /// Visits all locks, under the lock of their space.
    pub(crate) fn each_lock(self, visit: &mut dyn FnMut(LockName, OwnerId)) {
        self.with_each(&mut |locked| {
            for (name, lock) in locked.local_locks() {
                visit(name, lock.owner);
            }
        });
    }

    pub(in crate::engine) fn granted_at(
        self,
        space: &SpaceCore,
        name: LockName,
    ) -> Option<Timestamp> {
        self.with(space, |locked| locked.get(name)?.granted)
    }

    /// `None` unless a space has that lock.
    pub(crate) fn placement_of_lock(self, name: LockName) -> Option<RangePlacement> {
        let space = self.of(name.0)?;
        let bounds = self.with(&space, |locked| {
            let lock = locked.get(name)?;
            Some((lock.whole.clone(), lock.is_numeric))
        });
        self.placement(&space, bounds?)
    }

    /// `None` unless it waits in a space.
    pub(crate) fn placement_of_waiter(self, waiter: &Waiter) -> Option<RangePlacement> {
        let space = self.of(waiter.key())?;
        let bounds = self.with(&space, |locked| {
            let (_, ask) = locked.state.table.waiter(waiter.number())?;
            Some((ask.interval.clone(), ask.is_numeric))
        });
        self.placement(&space, bounds?)
    }

    fn placement(
        self,
        space: &SpaceCore,
        (interval, is_numeric): (Interval, bool),
    ) -> Option<RangePlacement> {
        Some(RangePlacement {
            range: SpaceRange::new(space.name, &interval, is_numeric),
            extent: self.extent_of(space, &interval)?,
        })
    }
}
