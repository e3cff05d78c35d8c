//! A transaction whose calls go into the history.

use std::time::Duration;

use scopeguard::ScopeGuard;
use tenure::node::Node;
use tenure::{AcquireError, Mode, OwnerId, Transaction, TransactionError};

use super::history::{Lock, RequestId};
use super::{Millis, SECOND, Setting, Target, World};

pub struct Caller<'w> {
    node: &'w Node,
    transaction: Transaction<'w>,
    grants: Grants<'w>,
}

/// The granted requests of a transaction. They end when this is dropped.
struct Grants<'w> {
    world: &'w World,
    ids: Vec<RequestId>,
}

impl Grants<'_> {
    async fn record<T>(
        &mut self,
        owner: OwnerId,
        locks: Vec<Lock>,
        request: impl IntoFuture<Output = Result<T, AcquireError>>,
    ) -> Result<(), AcquireError> {
        let history = &self.world.history;
        let id = history.borrow_mut().ask(owner, locks);
        let pending = scopeguard::guard(id, |id| history.borrow_mut().end(id));
        let answer = request.await;
        if let Err(AcquireError::Deadlock { cycle }) = &answer {
            history.borrow_mut().deadlock(id, &cycle.waits);
        }
        answer?;
        history.borrow_mut().grant(id);
        self.ids.push(ScopeGuard::into_inner(pending));
        Ok(())
    }

    fn end(&mut self) -> Vec<RequestId> {
        for &id in &self.ids {
            self.world.history.borrow_mut().end(id);
        }
        std::mem::take(&mut self.ids)
    }
}

impl Drop for Grants<'_> {
    fn drop(&mut self) {
        self.end();
    }
}

impl World {
    /// Begins a transaction of a new owner on that caller's node, with a TTL of 30 s.
    pub fn begin(&self, caller: usize) -> Caller<'_> {
        self.begin_with_ttl(caller, 30 * SECOND)
    }

    pub fn begin_with_ttl(&self, caller: usize, ttl: Millis) -> Caller<'_> {
        let node = self.client(caller);
        let owner = self.history.borrow_mut().new_owner();
        Caller {
            node,
            transaction: node.transaction(owner, Duration::from_millis(ttl)),
            grants: Grants {
                world: self,
                ids: vec![],
            },
        }
    }
}

impl Caller<'_> {
    pub fn with_age(mut self, age: u64) -> Self {
        self.transaction = self.transaction.with_age(age);
        self
    }

    pub fn auto_renew(mut self, max_hold: Millis) -> Self {
        self.transaction = self.transaction.auto_renew(Duration::from_millis(max_hold));
        self
    }

    pub fn owner(&self) -> OwnerId {
        self.transaction.owner()
    }

    fn name(&self, key: usize) -> String {
        self.grants.world.setting.key(key)
    }

    fn describe(&self, target: Target, mode: Mode) -> Lock {
        let key = match target {
            Target::Key(key) => Some(self.node.key(self.name(key))),
            Target::Range(..) => None,
        };
        Lock { target, mode, key }
    }

    /// Locks a key exclusively.
    pub async fn write(&mut self, key: usize) -> Result<(), AcquireError> {
        self.lock(Target::Key(key), Mode::Exclusive).await
    }

    pub async fn lock(&mut self, target: Target, mode: Mode) -> Result<(), AcquireError> {
        let owner = self.owner();
        let locks = vec![self.describe(target, mode)];
        match target {
            Target::Key(key) => {
                let request = self.transaction.lock(self.name(key), mode);
                self.grants.record(owner, locks, request).await
            }
            Target::Range(first, last) => {
                let space = self.node.space("rows");
                let [first, last] = [first, last].map(Setting::position);
                let request = if first == last {
                    self.transaction.lock_bytes(&space, first, mode)
                } else {
                    let range = first.as_str()..=last.as_str();
                    self.transaction.lock_byte_range(&space, range, mode)
                };
                self.grants.record(owner, locks, request).await
            }
        }
    }

    pub async fn lock_all(
        &mut self,
        keys: impl IntoIterator<Item = usize>,
        mode: Mode,
    ) -> Result<(), AcquireError> {
        let owner = self.owner();
        let (names, locks): (Vec<_>, _) = keys
            .into_iter()
            .map(|key| {
                (
                    (self.name(key), mode),
                    self.describe(Target::Key(key), mode),
                )
            })
            .unzip();
        let request = self.transaction.lock_all(names);
        self.grants.record(owner, locks, request).await
    }

    /// Locks these keys one by one, and restarts until it has all. Returns the number of restarts.
    pub async fn write_each(&mut self, keys: &[usize]) -> usize {
        let mut restarts = 0;
        let mut rest = keys.iter();
        while let Some(&key) = rest.next() {
            let asked = self.grants.world.now();
            if self.write(key).await.is_err() {
                self.restart();
                restarts += 1;
                rest = keys.iter();
                // A loop of immediate refusals would stop the clock.
                self.grants.world.sleep_until(asked + 1).await;
            }
        }
        restarts
    }

    pub fn restart(&mut self) {
        self.grants.end();
        self.transaction.restart();
    }

    pub async fn prepare(&mut self) -> Result<(), TransactionError> {
        self.transaction.prepare_async().await
    }

    pub async fn commit(mut self) -> Result<(), TransactionError> {
        let ids = self.grants.end();
        self.transaction.commit_async().await?;
        self.grants.world.history.borrow_mut().commit(ids);
        Ok(())
    }
}
