//! The wait-for graph, for a detector that sees several managers.

use std::collections::BTreeSet;

use super::{Blocker, BlockerQuery, WaitHandler, cycle_of};
use crate::queue::{HolderCache, Waiter};
use crate::snapshot::WaitEdge;
use crate::sync::Arc;
use crate::sync::wake::postpone;
use crate::table::Layout;
use crate::types::{HolderId, Key};

impl<L: Layout> WaitHandler<'_, L> {
    /// The edges of all waiters, in the order of their arrival.
    pub(crate) fn edges(self) -> Vec<WaitEdge> {
        let _postponed = postpone();
        let mut waiters = vec![];
        let mut edges = vec![];
        self.engine.queues().all_waiters(&mut waiters);
        self.engine.spaces().all_waiters(&mut waiters);
        waiters.sort_by_key(|waiter| waiter.number());
        let now = self.engine.time.now();
        for waiter in &waiters {
            let blockers = self.blockers(waiter, BlockerQuery::Edges, usize::MAX);
            let mut owners = vec![];
            for blocker in &blockers.unwrap_or_default() {
                owners.push(blocker.owner());
            }
            owners.sort_unstable();
            owners.dedup();
            for owner in owners {
                edges.push(WaitEdge {
                    waiter: waiter.request.plain.owner,
                    waits_for: owner,
                    key: waiter.key(),
                    mode: waiter.request.mode,
                    number: waiter.number(),
                    age: now.saturating_duration_since(waiter.since),
                });
            }
        }
        edges
    }

    /// The transactions that a waiter waits for, directly or behind other waiters.
    pub(crate) fn transactions_before(self, waiter: Arc<Waiter>) -> Vec<HolderId> {
        let _postponed = postpone();
        let mut holders = HolderCache::default();
        let mut ids = vec![];
        let mut open = vec![waiter];
        let mut seen = BTreeSet::new();
        while let Some(waiter) = open.pop() {
            let blockers = self.blockers(&waiter, BlockerQuery::Cycles, usize::MAX);
            for blocker in blockers.unwrap_or_default() {
                match blocker {
                    Blocker::Lease {
                        owner, key, token, ..
                    } => {
                        let core = holders.get(&self.engine.transactions, owner, (key, token));
                        if let Some(core) = core {
                            ids.push(core.id_in(&core.state.lock()));
                        }
                    }
                    Blocker::Waiter(ahead) => {
                        if seen.insert(ahead.number()) {
                            open.push(ahead);
                        }
                    }
                }
            }
        }
        ids
    }

    /// Answers the waiter of that key and number with `Deadlock`. False if it waits no more.
    pub(crate) fn fail_waiter(self, key: Key, number: u64) -> bool {
        let engine = self.engine;
        let _postponed = postpone();
        let waiter = match engine.spaces().of(key) {
            Some(space) => engine.spaces().waiter(&space, number),
            None => engine.queues().waiter(key, number),
        };
        let waiter = waiter.filter(|waiter| waiter.key() == key);
        waiter.is_some_and(|waiter| {
            self.fail_victim(&waiter, &cycle_of(std::slice::from_ref(&waiter)))
        })
    }
}
