//! Seeded callers that use many features, and the trace of what they see.

use std::fmt::Debug;
use std::sync::{Arc, Mutex};

use fastrand::Rng;
use tenure::{AcquireError, LockManager, Mode, Retry};
use tenure_test_support::setup::ms;
use tokio::time::{sleep, timeout};

/// What the tasks of a run have seen, in the order in which they ran.
#[derive(Clone, Default)]
pub(crate) struct Trace(Arc<Mutex<Vec<String>>>);

impl Trace {
    pub(crate) fn note(&self, what: impl Debug) {
        self.0.lock().expect("no panic").push(format!("{what:?}"));
    }

    /// Notes the output of a new task.
    pub(crate) fn spawn(&self, id: u64, task: impl Future<Output: Debug> + Send + 'static) {
        let trace = self.clone();
        tokio::spawn(async move { trace.note((id, task.await)) });
    }

    pub(crate) fn lines(&self) -> Vec<String> {
        self.0.lock().expect("no panic").clone()
    }
}

/// Starts an owner that makes random calls.
pub(crate) fn spawn_caller(locks: &LockManager, owner: u64, seed: u64, trace: &Trace) {
    let mut caller = Caller {
        locks: locks.clone(),
        owner,
        random: Rng::with_seed(seed << 16 | owner),
        trace: trace.clone(),
    };
    tokio::spawn(async move {
        for _ in 0..12 {
            let result = timeout(ms(250), caller.call()).await;
            caller.note(result);
            caller.pause().await;
        }
    });
}

struct Caller {
    locks: LockManager,
    owner: u64,
    random: Rng,
    trace: Trace,
}

impl Caller {
    fn note(&self, what: impl Debug) {
        self.trace.note((self.locks.now(), self.owner, what));
    }

    fn key(&mut self) -> (&'static str, u8) {
        ("row", self.random.u8(..12))
    }

    fn mode(&mut self) -> Mode {
        [Mode::Exclusive, Mode::Shared, Mode::IntentionExclusive][self.random.usize(..3)]
    }

    /// Few lengths, so that much happens at one tick. The longest is above the TTL.
    async fn pause(&mut self) {
        sleep(ms([0, 10, 10, 20, 120][self.random.usize(..5)])).await;
    }

    async fn call(&mut self) -> Result<(), AcquireError> {
        let locks = self.locks.clone();
        let ttl = ms(100);
        let keys = [self.key(), self.key(), self.key()];
        match self.random.u8(..8) {
            kind @ 0..3 => {
                let request = locks.acquire(keys[0], self.owner, ttl).mode(self.mode());
                let lease = match kind {
                    0 => request.await?,
                    1 => request.lock_delay(ms(10)).await?,
                    _ => request.auto_renew(2 * ttl).await?,
                };
                self.note(lease.token());
                self.pause().await;
            }
            3 => {
                let all = locks.acquire_all(keys, self.owner, ttl).await?;
                self.note(all.tokens());
                self.pause().await;
            }
            4 => {
                let session = locks.session(self.owner, ttl).expect("valid");
                for key in keys {
                    let token = session.acquire(key).await?.detach();
                    self.note(token);
                }
                self.pause().await;
            }
            kind => {
                let space = locks.space(("index", self.random.u8(..2)));
                let mut transaction = locks.transaction(self.owner, ttl);
                for key in keys {
                    let start = u64::from(key.1);
                    let token = match kind {
                        5 => {
                            transaction
                                .lock_range(&space, start..start + 4, self.mode())
                                .await?
                        }
                        _ => transaction.lock(key, self.mode()).await?,
                    };
                    self.note(token);
                    self.pause().await;
                }
                let committed = transaction.commit_async().await;
                self.note(committed);
            }
        }
        Ok(())
    }
}

/// Starts a task that retries with jitter.
pub(crate) fn spawn_retries(locks: &LockManager, owner: u64, trace: &Trace) {
    let locks = locks.clone();
    trace.spawn(owner, async move {
        let lease = Retry::new()
            .acquire_async(&locks, ("row", 0), owner, ms(50), sleep)
            .await;
        (locks.now(), lease.map(tenure::Lease::detach))
    });
}

/// Takes many locks of each kind for a second, each with a waiter. No task keeps the manager alive.
pub(crate) fn spawn_crowd(locks: &LockManager, trace: &Trace) {
    let ttl = ms(1000);
    let large = locks.session(1000, ttl).expect("valid").into_owned();
    let mut ranges = locks.transaction(1001, ttl).into_owned();
    for at in 0..100 {
        let lease = locks
            .try_acquire(("plain", at), 2000 + at, ttl)
            .expect("free")
            .into_owned();
        trace.spawn(at, async move { (lease.token(), lease.lost().await) });

        let session = locks.session(3000 + at, ttl).expect("valid").into_owned();
        trace.note(session.try_acquire(("small", at)).expect("free").detach());
        trace.spawn(at, async move { session.lost().await });

        trace.note(large.try_acquire(("large", at)).expect("free").detach());
        for kind in ["plain", "small", "large"] {
            let waiter = locks.acquire((kind, at), 4000 + at, ttl).into_owned();
            trace.spawn(at, async move { waiter.await.map(|lease| lease.token()) });
        }

        let space = locks.space(at % 40);
        trace.note(ranges.try_lock_at(&space, at, Mode::Exclusive));
        let mut waiter = locks.transaction(5000 + at, ttl).into_owned();
        trace.spawn(
            at,
            async move { waiter.lock_at(&space, at, Mode::Shared).await },
        );
    }
    tokio::spawn(async move {
        sleep(2 * ttl).await;
        drop((large, ranges));
    });
}
