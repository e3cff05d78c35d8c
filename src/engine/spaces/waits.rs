//! The queries of deadlock detection on spaces (`engine/deadlock`).

use super::{SpaceCore, SpaceHandler};
use crate::engine::deadlock::{Blocker, BlockerQuery};
use crate::queue::{LockName, RangeLock, Waiter};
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
            let ahead: Vec<&Arc<Waiter>> = match what {
                BlockerQuery::Rivals(_) if ask.passes => vec![],
                BlockerQuery::Rivals(_) => {
                    let against = table.waiters_against(&ask.interval, ask.mode);
                    against
                        .map(|entry| &entry.0)
                        .filter(|other| other.number() < number)
                        .collect()
                }
                _ => {
                    let nearest = table.nearest_ahead(ask, number).into_iter();
                    // A waiter that asks for the same has no further blockers.
                    let is_needed =
                        |entry: &(_, bool)| !entry.1 || matches!(what, BlockerQuery::Edges);
                    nearest.filter(is_needed).map(|entry| entry.0).collect()
                }
            };
            found.extend(ahead.into_iter().cloned().map(Blocker::Waiter));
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
            let is_of_ahead =
                |_, lock: &RangeLock| (Some(lock.transaction) == of_ahead).then_some(());
            nearest.iter().any(|entry| Arc::ptr_eq(entry.0, ahead))
                && table.find_conflict(ask, is_of_ahead).is_none()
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
    pub(in crate::engine) fn behind(self, waiter: &Arc<Waiter>) -> Vec<Arc<Waiter>> {
        let behind = self.with_waiter(waiter, |locked, ask| {
            let against = locked.state.table.waiters_against(&ask.interval, ask.mode);
            let later =
                against.filter(|entry| !entry.1.passes && entry.0.number() > waiter.number());
            later.map(|entry| Arc::clone(&entry.0)).collect()
        });
        behind.unwrap_or_default()
    }

    /// Waiters of other transactions that the lock blocks, but no more than `most`.
    pub(in crate::engine) fn blocked_by(
        self,
        space: &SpaceCore,
        name: LockName,
        most: usize,
    ) -> Vec<Arc<Waiter>> {
        self.with(space, |locked| {
            let table = &locked.state.table;
            let Some(lock) = table.get(name) else {
                return vec![];
            };
            let against = lock
                .intervals()
                .iter()
                .flat_map(|interval| table.waiters_against(interval, lock.mode));
            let others = against.filter(|(_, ask)| ask.transaction != lock.transaction);
            others
                .take(most)
                .map(|entry| Arc::clone(&entry.0))
                .collect()
        })
    }

    pub(in crate::engine) fn waiter(self, space: &SpaceCore, number: u64) -> Option<Arc<Waiter>> {
        self.with(space, |locked| {
            Some(Arc::clone(&locked.state.table.waiter(number)?.0))
        })
    }

    pub(in crate::engine) fn all_waiters(self, all: &mut Vec<Arc<Waiter>>) {
        self.with_each(|locked| {
            all.extend(
                locked
                    .state
                    .table
                    .waiters()
                    .map(|entry| Arc::clone(&entry.0)),
            );
        });
    }
}
