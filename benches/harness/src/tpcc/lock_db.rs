//! `lock-db`, with Tokio's `Notify` beside it: the crate detects deadlocks, but leaves waiting to
//! its caller.
//!
//! In its favour: it has no tokens and no deadlines; a key is only a 64-bit hash; and it is not
//! fair, so a new request may pass the waiters. Against it: a release wakes all waiters of its key,
//! and they ask again.

use std::hash::BuildHasher;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use foldhash::fast::RandomState;
use lock_db::{Acquisition, LockError, LockManager, LockMode, ResourceId, TxnId};
use tenure::Mode;
use tokio::sync::Notify;

use crate::attempt::Attempt;
use crate::contender::Contender;

const SIGNALS: usize = 4_096;

pub(super) struct LockDb {
    locks: LockManager,
    hasher: RandomState,
    /// By the hash of a key.
    signals: Box<[Signal]>,
}

#[derive(Default)]
struct Signal {
    /// Raised before a waiter asks for the lock, and read after a release: so one of the two sees
    /// the other.
    waiters: AtomicU32,
    released: Notify,
}

impl LockDb {
    pub(super) fn new() -> Self {
        Self {
            locks: LockManager::new(),
            hasher: RandomState::default(),
            signals: (0..SIGNALS).map(|_| Signal::default()).collect(),
        }
    }

    fn signal(&self, hash: u64) -> &Signal {
        &self.signals[hash as usize % SIGNALS]
    }

    /// Waits for a lock that was refused. Returns `false` if that would close a cycle.
    ///
    /// `request` builds the whole wait-for graph under one mutex, so a wait calls it only once.
    async fn wait(&self, id: TxnId, hash: u64, mode: LockMode) -> bool {
        let (signal, key) = (self.signal(hash), ResourceId::new(hash));
        signal.waiters.fetch_add(1, SeqCst);
        scopeguard::defer! { signal.waiters.fetch_sub(1, SeqCst); }
        let mut released = signal.released.notified();
        match self.locks.request(id, key, mode) {
            Acquisition::Granted => return true,
            Acquisition::Deadlock(_) => return false,
            Acquisition::Waiting => {}
        }
        loop {
            released.await;
            released = signal.released.notified();
            if self.locks.try_acquire(id, key, mode).is_ok() {
                self.locks.cancel_wait(id);
                return true;
            }
        }
    }
}

impl Contender<u64> for LockDb {
    type Lease<'table> = (TxnId, ResourceId);
    type Refusal = LockError;

    fn acquire(
        &self,
        _: u32,
        key: &u64,
        owner: u64,
        _: Duration,
    ) -> Result<Self::Lease<'_>, LockError> {
        let (id, key) = (TxnId::new(owner), ResourceId::new(*key));
        self.locks.try_acquire(id, key, LockMode::Exclusive)?;
        Ok((id, key))
    }

    fn release(&self, (id, key): Self::Lease<'_>) -> bool {
        self.locks.release(id, key).is_ok()
    }

    async fn attempt(&self, id: u64, attempt: &mut Attempt<'_>) -> Option<bool> {
        let id = TxnId::new(id);
        let mut held = scopeguard::guard(Vec::with_capacity(64), |hashes| {
            self.locks.release_all(id);
            for signal in hashes.into_iter().map(|hash| self.signal(hash)) {
                if signal.waiters.load(SeqCst) > 0 {
                    signal.released.notify_waiters();
                }
            }
        });
        for step in attempt.steps() {
            let hash = self.hasher.hash_one(step.key());
            let mode = match step.mode() {
                Mode::IntentionShared => LockMode::IntentionShared,
                Mode::IntentionExclusive => LockMode::IntentionExclusive,
                Mode::Shared => LockMode::Shared,
                _ => LockMode::Exclusive,
            };
            let is_granted = self
                .locks
                .try_acquire(id, ResourceId::new(hash), mode)
                .is_ok();
            if !is_granted && !self.wait(id, hash, mode).await {
                return Some(false);
            }
            held.push(hash);
            attempt.work(step).await;
        }
        attempt.commit();
        Some(true)
    }
}
