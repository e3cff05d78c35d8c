//! The queries of deadlock detection on spaces (`engine/deadlock`).

use super::{SpaceCore, SpaceHandler};
use crate::engine::deadlock::{Blocker, BlockerQuery};
use crate::queue::{LockName, Waiter};
use crate::sync::Arc;
use crate::table::Layout;

impl<L: Layout> SpaceHandler<'_, L> {
    /// The blockers of the waiter, but no more than `most` leases. `None` if it has its answer.
    pub(in crate::engine) fn blockers(
        self,
        waiter: &Arc<Waiter>,
        what: BlockerQuery,
        most: usize,
    ) -> Option<Vec<Blocker>> {
        self.with_waiter(waiter, |locked, ask| {
            let table = &locked.state.table;
            let number = waiter.number();
            let mut found = vec![];
            table.find_conflict(ask, |(key, token), lock| {
                found.push(Blocker::lease(lock.owner, key, token));
                (found.len() >= most).then_some(())
            });
            match what {
                BlockerQuery::Rivals(_) if ask.passes => {}
                BlockerQuery::Rivals(_) => {
                    for (other, _) in table.waiters_against(&ask.interval, ask.mode) {
                        // A cycle through a placeholder needs no victim: its waiter passes.
                        if other.number() < number && !other.request.is_placeholder() {
                            found.push(Blocker::Waiter(Arc::clone(other)));
                        }
                    }
                }
                _ => {
                    for (other, asks_the_same) in table.nearest_ahead(ask, number) {
                        // A waiter that asks for the same has no further blockers.
                        if !asks_the_same || matches!(what, BlockerQuery::Edges) {
                            found.push(Blocker::Waiter(Arc::clone(other)));
                        }
                    }
                }
            }
            found
        })
    }

    /// Whether the waiter waits for that one because it came later, and for no lock of its
    /// transaction.
    pub(in crate::engine) fn is_only_behind(
        self,
        waiter: &Arc<Waiter>,
        ahead: &Arc<Waiter>,
    ) -> bool {
        let is_only_behind = self.with_waiter(waiter, |locked, ask| {
            let table = &locked.state.table;
            let nearest = table.nearest_ahead(ask, waiter.number());
            let of_ahead = ahead.request.core().map(|core| core.id);
            // It may be behind a placeholder of that transaction.
            let is_ahead = |other: &Waiter| other.request.core().map(|core| core.id) == of_ahead;
            if !nearest.iter().any(|(other, _)| is_ahead(other)) {
                return false;
            }
            let conflict = table.find_conflict(ask, |_, lock| {
                (Some(lock.transaction) == of_ahead).then_some(())
            });
            conflict.is_none()
        });
        is_only_behind == Some(true)
    }

    /// From now on the waiter waits for locks only, and not for earlier waiters.
    pub(in crate::engine) fn let_pass(self, waiter: &Arc<Waiter>) {
        self.with_waiter(waiter, |locked, _| {
            locked.state.table.let_pass(waiter.number());
        });
    }

    /// The later waiters that this one blocks.
    #[inline(never)]
    pub(in crate::engine) fn behind(self, waiter: &Arc<Waiter>) -> Vec<Arc<Waiter>> {
        let behind = self.with_waiter(waiter, |locked, ask| {
            let mut later = vec![];
            for (other, its_ask) in locked.state.table.waiters_against(&ask.interval, ask.mode) {
                if !its_ask.passes && other.number() > waiter.number() {
                    later.push(Arc::clone(other));
                }
            }
            later
        });
        behind.unwrap_or_default()
    }

    /// Waiters of other transactions that the lock blocks, but no more than `most`.
    #[inline(never)]
    pub(in crate::engine) fn blocked_by(
        self,
        space: &SpaceCore,
        name: LockName,
        most: usize,
    ) -> Vec<Arc<Waiter>> {
        debug_assert!(most > 0, "the caller wants a waiter");
        self.with(space, |locked| {
            let table = &locked.state.table;
            let Some(lock) = table.get(name) else {
                return vec![];
            };
            let mut blocked = vec![];
            for interval in lock.intervals() {
                for (waiter, ask) in table.waiters_against(interval, lock.mode) {
                    if ask.transaction != lock.transaction {
                        blocked.push(Arc::clone(waiter));
                        if blocked.len() == most {
                            return blocked;
                        }
                    }
                }
            }
            blocked
        })
    }

    pub(in crate::engine) fn waiter(self, space: &SpaceCore, number: u64) -> Option<Arc<Waiter>> {
        self.with(space, |locked| {
            Some(Arc::clone(&locked.state.table.waiter(number)?.0))
        })
    }

    pub(in crate::engine) fn all_waiters(self, all: &mut Vec<Arc<Waiter>>) {
        self.with_each(&mut |locked| {
            for (waiter, _) in locked.state.table.waiters() {
                all.push(Arc::clone(waiter));
            }
        });
    }
}
