//! Wait-die and wound-wait (Rosenkrantz, Stearns and Lewis, 1978), among the transactions that were
//! given an age.
//!
//! Each rule allows waits in one direction of age only, so no cycle can form, across any number of
//! managers. A wait begins in one of two ways, and the thread that causes it checks it:
//!
//! - *A transaction joins a queue.* It is checked against the holders that exclude it or a waiter
//!   before it, and against those waiters. If it is not the last, the waiters behind it are checked
//!   too.
//! - *A transaction is granted a lock, or resumes one.* The waiters of that lock are checked.
//!
//! The waiter joins, *then* looks for the holder's transaction. The holder publishes its lock,
//! *then* looks for waiters. Each side writes and reads under the mutexes of the queue and of the
//! transaction, so one of them sees the other. Until then a search of a third thread may find a
//! cycle with the forbidden wait. That thread then applies the rule.

use super::{Blocker, BlockerQuery, WaitHandler, waits_of};
use crate::error::AcquireError;
use crate::queue::{AgeRank, HolderCache, TransactionCore, TransactionPhase, Waiter};
use crate::sync::Arc;
use crate::sync::wake::postpone;
use crate::table::Layout;
use crate::types::{Key, Prevention, Token};

impl<L: Layout> WaitHandler<'_, L> {
    /// Checks the waits that begin with a new waiter. The caller has postponed wakers.
    pub(super) fn prevent(self, waiter: &Arc<Waiter>) {
        let request = &waiter.request;
        let rule = self.engine.detector.policy.prevention;
        let (Some(rule), Some(rank), Some(core)) = (rule, request.rank(), request.core()) else {
            return;
        };
        let rivals = self.rivals(rule, waiter).into_iter();
        let (indirect, direct): (Vec<_>, _) = rivals.partition(Blocker::is_indirect);
        // The waiters before it may be gone after the first step, and with them the wait for their
        // blockers.
        let may_wait = self.allow_waits(rule, waiter, direct)
            && (indirect.is_empty() || self.allow_waits(rule, waiter, self.rivals(rule, waiter)));
        if !may_wait {
            return;
        }
        let is_back = request
            .work
            .as_ref()
            .is_some_and(|work| work.position.is_some());
        if is_back || request.upgrade.is_some() {
            let behind = if request.is_in_space() {
                self.engine.spaces().behind(waiter)
            } else {
                self.engine.queues().behind(waiter, rule, rank)
            };
            self.allow_all(rule, &behind, core);
        }
    }

    /// The blockers that the rule checks a waiter against.
    fn rivals(self, rule: Prevention, waiter: &Arc<Waiter>) -> Vec<Blocker> {
        self.blockers(waiter, BlockerQuery::Rivals(rule), usize::MAX)
            .unwrap_or_default()
    }

    /// False if the waiter has failed.
    #[inline(never)]
    fn allow_waits(self, rule: Prevention, waiter: &Arc<Waiter>, blockers: Vec<Blocker>) -> bool {
        let mut holders = HolderCache::default();
        for blocker in blockers {
            let other = match blocker {
                Blocker::Lease {
                    owner, key, token, ..
                } => holders.get(&self.engine.transactions, owner, (key, token)),
                Blocker::Waiter(ahead) => ahead.request.core().cloned(),
            };
            if let Some(other) = other
                && !self.allow(rule, waiter, &other)
            {
                return false;
            }
        }
        true
    }

    /// Checks the waits for a lock that the transaction has just published.
    pub(crate) fn prevent_waits_for(
        self,
        core: &Arc<TransactionCore>,
        rank: AgeRank,
        lock: (Key, Token),
    ) {
        let Some(rule) = self.engine.detector.policy.prevention else {
            return;
        };
        let _postponed = postpone();
        let waiters = match self.engine.spaces().of(lock.0) {
            Some(space) => self.engine.spaces().blocked_by(&space, lock, usize::MAX),
            None => self.engine.queues().blocked_by(lock, rule, rank),
        };
        self.allow_all(rule, &waiters, core);
    }

    /// Ends a wait of the cycle that the rule forbids. False if it has none.
    pub(super) fn prevent_in(self, cycle: &[Arc<Waiter>]) -> bool {
        let Some(rule) = self.engine.detector.policy.prevention else {
            return false;
        };
        waits_of(cycle).any(|(waiter, next)| {
            let Some(other) = next.request.core() else {
                return false;
            };
            let may_wait = self.allow(rule, waiter, other);
            let phase = other.state.lock().phase;
            // The thread that has aborted it may not have failed its waiter yet.
            if let TransactionPhase::Aborted(by) = phase {
                self.fail(next, AcquireError::Aborted { by });
            }
            !may_wait || waiter.is_answered() || next.is_answered()
        })
    }

    fn allow_all(self, rule: Prevention, waiters: &[Arc<Waiter>], other: &Arc<TransactionCore>) {
        for waiter in waiters {
            self.allow(rule, waiter, other);
        }
    }

    /// Applies the rule to the wait of one transaction for another. False if the waiter has failed.
    fn allow(self, rule: Prevention, waiter: &Arc<Waiter>, other: &Arc<TransactionCore>) -> bool {
        let (Some(own), Some(others)) = (waiter.request.rank(), other.rank()) else {
            return true;
        };
        match rule {
            Prevention::WaitDie if own > others => {
                let older = other.owner;
                self.fail(waiter, AcquireError::TooYoung { older });
                return false;
            }
            Prevention::WoundWait if own < others && !waiter.is_answered() => {
                let by = waiter.request.plain.owner;
                self.engine
                    .transactions
                    .hooks()
                    .wound(self.engine, other, by);
            }
            _ => {}
        }
        true
    }
}
