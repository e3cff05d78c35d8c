//! `tenure` as a contender: a node with long keys, and a manager with integers.

use std::borrow::Borrow;
use std::time::Duration;

use tenure::{AcquireError, FencingToken, Lease, LockManager, Mode, Node};

use crate::attempt::Attempt;
use crate::contender::Contender;
use crate::nodes::TTL;

/// A node. If it routes `BY_CALLER`, calls go to the shard that they name.
pub struct RealNode<const BY_CALLER: bool>(pub Node);

impl<const BY_CALLER: bool> Contender for RealNode<BY_CALLER> {
    type Lease<'table> = Lease<'table>;
    type Refusal = AcquireError;

    #[inline(always)]
    fn acquire(
        &self,
        shard: u32,
        key: &[u8],
        owner: u64,
        ttl: Duration,
    ) -> Result<Lease<'_>, AcquireError> {
        if BY_CALLER {
            self.0.shard(shard).try_acquire(key, owner, ttl)
        } else {
            self.0.try_acquire(key, owner, ttl)
        }
    }

    #[inline(always)]
    fn release(&self, lease: Lease<'_>) -> bool {
        lease.release().is_ok()
    }

    fn keep(&self, lease: Lease<'_>) {
        lease.detach();
    }

    fn token(lease: &Lease<'_>) -> u64 {
        lease.token().get()
    }

    #[inline(always)]
    fn renew(&self, shard: u32, key: &[u8], token: u64, ttl: Duration) -> Option<bool> {
        Some(match FencingToken::new(token) {
            Ok(token) if BY_CALLER => self.0.shard(shard).renew(key, token, ttl).is_ok(),
            Ok(token) => self.0.renew(key, token, ttl).is_ok(),
            Err(_) => false,
        })
    }

    #[inline(always)]
    fn transaction(
        &self,
        shard: u32,
        owner: u64,
        table: &[u8],
        mut rows: impl Iterator<Item: Borrow<[u8]>>,
    ) -> Option<bool> {
        let mut transaction = if BY_CALLER {
            self.0.shard(shard).transaction(owner, TTL)
        } else {
            self.0.transaction(owner, TTL)
        };
        let has_table = transaction
            .lock(table, Mode::IntentionExclusive)
            .wait()
            .is_ok();
        let mut lock = |key: &[u8]| transaction.lock(key, Mode::Exclusive).wait().is_ok();
        Some(has_table && rows.all(|row| lock(row.borrow())) && transaction.commit().is_ok())
    }

    fn attempt(
        &self,
        id: u64,
        attempt: &mut Attempt<'_>,
    ) -> impl Future<Output = Option<bool>> + Send {
        LockManager::attempt(&self.0, id, attempt)
    }
}

impl Contender<u64> for LockManager {
    type Lease<'table> = Lease<'table>;
    type Refusal = AcquireError;

    #[inline(always)]
    fn acquire(
        &self,
        _: u32,
        key: &u64,
        owner: u64,
        ttl: Duration,
    ) -> Result<Lease<'_>, AcquireError> {
        self.try_acquire(*key, owner, ttl)
    }

    #[inline(always)]
    fn release(&self, lease: Lease<'_>) -> bool {
        lease.release().is_ok()
    }

    #[inline]
    fn keep(&self, lease: Lease<'_>) {
        lease.detach();
    }

    #[inline(always)]
    fn token(lease: &Lease<'_>) -> u64 {
        lease.token().get()
    }

    #[inline(always)]
    fn renew(&self, _: u32, key: &u64, token: u64, ttl: Duration) -> Option<bool> {
        let token = FencingToken::new(token);
        Some(token.is_ok_and(|token| self.renew(*key, token, ttl).is_ok()))
    }

    async fn attempt(&self, id: u64, attempt: &mut Attempt<'_>) -> Option<bool> {
        let mut transaction = self.transaction(id, TTL);
        for step in attempt.steps() {
            match transaction.lock(step.key(), step.mode()).await {
                Ok(_) => attempt.work(step).await,
                Err(AcquireError::Deadlock { .. }) => return Some(false),
                Err(error) => panic!("{error}"),
            }
        }
        attempt.commit();
        transaction.commit().expect("no lock was lost");
        Some(true)
    }
}
