//! The wait-for graph, for a detector that sees several managers.

use super::{Blocker, BlockerQuery, FEW_LOCKS, WaitHandler, cycle_of};
use crate::queue::{FIRST_NUMBER, HolderCache, LockName, TransactionCore, Waiter};
use crate::snapshot::WaitEdge;
use crate::sync::Arc;
use crate::sync::wake::postpone;
use crate::table::Layout;
use crate::types::{Key, SharedSort, Token};

/// A transaction in the way of a waiter.
pub(crate) struct BlockingTransaction {
    pub(crate) core: Arc<TransactionCore>,
    /// That of its lock, or [`Token::NONE`] if it is an earlier waiter.
    pub(crate) token: Token,
    /// It is an earlier waiter in a space.
    pub(crate) may_pass: bool,
}

/// A lock that excludes a waiter, or a waiter right before it.
pub(crate) enum Rival {
    Lock(LockName),
    Waiter(Arc<Waiter>),
}

impl<L: Layout> WaitHandler<'_, L> {
    /// All waiters, in any order.
    pub(crate) fn all(self) -> Vec<Arc<Waiter>> {
        let _postponed = postpone();
        let mut waiters = vec![];
        self.engine.queues().all_waiters(&mut waiters);
        self.engine.spaces().all_waiters(&mut waiters);
        waiters
    }

    /// The rivals of a waiter, but not many more than `most`.
    pub(crate) fn in_the_way_of(self, waiter: &Arc<Waiter>, most: usize) -> Vec<Rival> {
        let _postponed = postpone();
        let blockers = self.blockers(waiter, BlockerQuery::Edges, most);
        let rival = |blocker| match blocker {
            Blocker::Lease { key, token, .. } => Rival::Lock((key, token)),
            Blocker::Waiter(ahead) => Rival::Waiter(ahead),
        };
        blockers.into_iter().flatten().map(rival).collect()
    }

    /// The edges of all waiters, in the order of their numbers.
    pub(crate) fn edges(self) -> Vec<WaitEdge> {
        let _postponed = postpone();
        let mut waiters = self.all();
        let mut edges = vec![];
        waiters.order_by_key(|waiter| waiter.number());
        let now = self.engine.time.now();
        for waiter in &waiters {
            let blockers = self.blockers(waiter, BlockerQuery::Edges, usize::MAX);
            let mut owners = vec![];
            for blocker in &blockers.unwrap_or_default() {
                owners.push(blocker.owner());
            }
            owners.order();
            owners.dedup();
            for owner in owners {
                edges.push(WaitEdge {
                    waiter: waiter.request.plain.owner,
                    waits_for: owner,
                    key: waiter.key(),
                    mode: waiter.request.mode,
                    number: waiter.number().wrapping_sub(FIRST_NUMBER),
                    age: now.saturating_duration_since(waiter.since),
                });
            }
        }
        edges
    }

    /// The transactions that a waiter waits for, as far as they have published their locks. `None`
    /// if it has its answer.
    pub(crate) fn obstacles(self, waiter: &Arc<Waiter>) -> Option<Vec<BlockingTransaction>> {
        let _postponed = postpone();
        let mut holders = HolderCache::default();
        let mut found: Vec<BlockingTransaction> = vec![];
        for blocker in self.blockers(waiter, BlockerQuery::Cycles, usize::MAX)? {
            let may_pass = matches!(blocker, Blocker::Waiter(_));
            let (core, token) = match blocker {
                Blocker::Waiter(ahead)
                | Blocker::Lease {
                    behind: Some(ahead),
                    ..
                } if ahead.request.core().is_some() => (ahead.request.core().cloned(), Token::NONE),
                Blocker::Waiter(_) => continue,
                Blocker::Lease {
                    owner, key, token, ..
                } => (
                    holders.get(&self.engine.transactions, owner, (key, token)),
                    token,
                ),
            };
            if let Some(core) = core
                && found.last().is_none_or(|last| last.core.id != core.id)
            {
                found.push(BlockingTransaction {
                    core,
                    token,
                    may_pass,
                });
            }
        }
        Some(found)
    }

    /// False if no waiter waits for the transaction, apart from those that came after its own.
    pub(crate) fn may_be_awaited(self, core: &TransactionCore) -> bool {
        let _postponed = postpone();
        let own = core.waiter();
        let work = own.as_ref().and_then(|own| own.request.work.as_ref());
        let has_many = core.state.lock().locks.len() > FEW_LOCKS;
        if has_many || work.is_some_and(|work| work.position.is_some()) {
            return self.engine.queues().waiting() > usize::from(own.is_some());
        }
        let mut locks = core.locks().into_iter();
        locks.any(|lock| self.is_awaited(lock, own.as_ref()))
    }

    /// The waiter of that key and number.
    pub(crate) fn waiter(self, key: Key, number: u64) -> Option<Arc<Waiter>> {
        let engine = self.engine;
        let _postponed = postpone();
        let waiter = match engine.spaces().of(key) {
            Some(space) => engine.spaces().waiter(&space, number),
            None => engine.queues().waiter(key, number),
        };
        waiter.filter(|waiter| waiter.key() == key)
    }

    /// Answers the waiter of an [edge](Self::edges) with `Deadlock`. False if it waits no more.
    pub(crate) fn fail_waiter(self, key: Key, number: u64) -> bool {
        let _postponed = postpone();
        let waiter = self.waiter(key, number.wrapping_add(FIRST_NUMBER));
        waiter.is_some_and(|waiter| {
            self.fail_victim(&waiter, &cycle_of(std::slice::from_ref(&waiter)))
        })
    }
}
