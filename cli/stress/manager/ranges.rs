//! A worker's transactions on one manager, by their guards.

use std::time::{Duration, Instant};

use tenure::{
    AcquireError, FencingToken, Key, LockManager, Space, Timestamp, Transaction, TransactionError,
    TransactionHandle,
};

use crate::stress::args::TICK;
use crate::stress::ranges::{Grant, Lock, Locks, MAX_HOLD, Outcome};
use crate::stress::tally::{Count, Tally, Violation};

pub(super) struct Guard<'m> {
    manager: &'m LockManager,
    space: Space,
    owner: u64,
    ttl: Duration,
    transaction: Transaction<'m>,
    /// None of its locks ends before.
    promised: Option<Timestamp>,
}

impl<'m> Guard<'m> {
    pub(super) fn new(manager: &'m LockManager, owner: u64, ttl: Duration) -> Self {
        let space = manager.space("rows");
        let transaction = manager.transaction(owner, ttl);
        Self {
            manager,
            space,
            owner,
            ttl,
            transaction,
            promised: None,
        }
    }

    fn take(&mut self) -> Transaction<'m> {
        self.promised = None;
        let next = self.manager.transaction(self.owner, self.ttl);
        std::mem::replace(&mut self.transaction, next)
    }
}

impl Locks for Guard<'_> {
    const NEEDS_AGE: bool = false;

    fn begin(&mut self, age: Option<u64>, is_renewed: bool) {
        let mut transaction = self.take();
        if let Some(age) = age {
            transaction = transaction.with_age(age);
        }
        self.transaction = if is_renewed {
            transaction.auto_renew(MAX_HOLD)
        } else {
            transaction
        };
    }

    fn handle(&mut self) -> TransactionHandle {
        self.transaction.handle()
    }

    fn ask(&mut self, lock: &Lock, tally: &mut Tally) -> Outcome<Grant> {
        let manager = self.manager;
        // Other workers have the low numbers.
        let name = lock.range.start | 1 << 32;
        let key = lock.key(manager, &self.space, name);
        let old = self.transaction.token(key);
        let begun = Instant::now();
        let answer = lock.take(&mut self.transaction, &self.space, name);
        // A grant may have come as the call failed, or have expired before this thread ran again.
        let ttls = begun.elapsed().as_nanos() / self.ttl.as_nanos();
        tally[Count::Unseen] += u64::from(answer.is_err()) + ttls as u64;
        if ttls > 0 && matches!(answer, Err(AcquireError::Lapsed { .. })) {
            self.promised = Some(Timestamp::ZERO);
        }
        let token = answer?;
        let deadline = manager
            .validate(key, token)
            .map_or(Timestamp::ZERO, |holder| holder.deadline);
        self.promised = self.promised.into_iter().chain([deadline]).min();
        let new = (old != Some(token)).then_some(token);
        let tokens = lock.range.clone().map(|_| new).collect();
        Ok(Grant { key, tokens })
    }

    fn keep_alive(&mut self, _: &mut Tally) -> Outcome<bool> {
        self.promised = self.transaction.keep_alive()?;
        Ok(true)
    }

    fn prepare(&mut self) -> Outcome {
        Ok(self.transaction.prepare()?)
    }

    fn unlock(&mut self, key: Key) -> Outcome {
        self.transaction.unlock(key)?;
        Ok(())
    }

    fn commit(&mut self, tally: &mut Tally) -> bool {
        let transaction = self.take();
        let locks: Vec<(Key, FencingToken)> = transaction.tokens().collect();
        let has_committed = transaction.commit().is_ok();
        let ghost = locks
            .iter()
            .find(|(key, token)| self.manager.validate(key, *token).is_ok());
        if has_committed && let Some((key, token)) = ghost {
            tally.violate(
                Violation::Ghost,
                format!("{key:?}: {token} after its commit"),
            );
        }
        has_committed
    }

    fn restart(&mut self) {
        self.transaction.restart();
        self.promised = None;
    }

    fn end(&mut self) {
        drop(self.take());
    }

    fn may_have_lost_a_lock(&self) -> bool {
        self.promised
            .is_some_and(|end| self.manager.now().saturating_add(2 * TICK) >= end)
            || matches!(
                self.transaction.keep_alive(),
                Err(TransactionError::Aborted { .. })
            )
    }
}
