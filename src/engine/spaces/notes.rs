//! The locks of spaces in journals (`node/journal`). Their notes are made and taken under the
//! lock of the space.

use std::collections::BTreeMap;

use super::{LockedSpace, SpaceCore, SpaceHandler};
use crate::checkpoint::SavedRange;
use crate::engine::seam::{NotedHolder, RangeChange, RangeNoted};
use crate::queue::{LockName, RangeLock};
use crate::routing::{Routing, Span};
use crate::table::Layout;
use crate::types::{Interval, Key};

impl<L: Layout> SpaceHandler<'_, L> {
    #[inline(never)]
    pub(crate) fn note_holder(self, space: &SpaceCore, name: LockName, core: NotedHolder) {
        self.with(space, |locked| {
            locked.note_present(name, || RangeChange::Listed(core));
        });
    }

    /// Whether a cut would find that lock now. Its shard may be exported, or have yet to open.
    pub(crate) fn is_present(self, name: LockName) -> bool {
        self.of(name.0).is_some_and(|space| {
            self.with(&space, |locked| {
                locked.get(name).is_some_and(|lock| !lock.has_left())
            })
        })
    }

    /// The locks whose notes `take` returns, as they are at that moment. Their times are readings
    /// of the clock.
    pub(crate) fn read_for_journal<T>(
        self,
        space: Key,
        take: impl FnOnce() -> BTreeMap<LockName, T>,
    ) -> Vec<(LockName, T, Option<SavedRange>)> {
        self.with(&self.open(space), |locked| {
            let mut read = vec![];
            for (name, note) in take() {
                let lock = locked.get(name).filter(|lock| !lock.has_left());
                let saved = lock.map(|lock| SavedRange {
                    remaining: self.engine.time.start_of(lock.deadline).since_origin(),
                    ..locked.save(name, lock, locked.now)
                });
                read.push((name, note, saved));
            }
            read
        })
    }
}

impl<L: Layout> LockedSpace<'_, L> {
    /// Notes a change of a lock that is not in the table at the moment.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn note(
        &mut self,
        name: LockName,
        lock: &RangeLock,
        change: impl FnOnce() -> RangeChange,
    ) {
        if self.base.table.has_journals() {
            self.note_slow(name, Some(&lock.whole), &change());
        }
    }

    /// Notes a change of a lock, if the table has it.
    #[inline]
    pub(super) fn note_present(&mut self, name: LockName, change: impl FnOnce() -> RangeChange) {
        if self.base.table.has_journals() {
            self.note_slow(name, None, &change());
        }
    }

    #[cold]
    #[inline(never)]
    fn note_slow(&mut self, name: LockName, whole: Option<&Interval>, change: &RangeChange) {
        let whole = whole.or_else(|| Some(&self.state.table.get(name)?.whole));
        let (Some(routes), Some(whole)) = (self.base.shards().routes(), whole) else {
            return;
        };
        let span = match routes.routing {
            Routing::Ranges => Span::of_positions(whole),
            slots => Span::from(slots.slot(self.space.name)),
        };
        let note = RangeNoted {
            space: self.space.name,
            lock: name,
            span,
            change,
        };
        if let Some(host) = self.base.seam.host() {
            host.note_range(routes, self.thread, &note);
        }
    }
}
