//! Turns of tasks, in a runtime of many threads or of one.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use tenure::{Lease, LockManager};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::yield_now;

use super::meeting::{Meeting, Tally};
use crate::turns::{Kind, Metrics, Trial};

const TTL: Duration = Duration::from_secs(60);

/// A lock that is awaited.
trait Lock: Send + Sync + 'static {
    type Guard<'l>: Send;

    fn lock(&self, me: u64) -> impl Future<Output = Self::Guard<'_>> + Send;
}

impl Lock for LockManager {
    type Guard<'l> = Lease<'l>;

    async fn lock(&self, me: u64) -> Lease<'_> {
        self.acquire(1, me, TTL).await.expect("its turn")
    }
}

impl Lock for Semaphore {
    type Guard<'l> = SemaphorePermit<'l>;

    async fn lock(&self, _: u64) -> SemaphorePermit<'_> {
        self.acquire().await.expect("never closed")
    }
}

/// Each turn takes so many of [`PERMITS`], so that no two fit.
const WEIGHT: u32 = 60;
const PERMITS: u32 = 100;

/// A semaphore of which each turn takes several permits.
struct Weighted<S>(S);

impl Lock for Weighted<LockManager> {
    type Guard<'l> = Lease<'l>;

    async fn lock(&self, me: u64) -> Lease<'_> {
        let request = self.0.acquire(1, me, TTL).permits(WEIGHT, PERMITS);
        request.await.expect("its turn")
    }
}

impl Lock for Weighted<Semaphore> {
    type Guard<'l> = SemaphorePermit<'l>;

    async fn lock(&self, _: u64) -> SemaphorePermit<'_> {
        self.0.acquire_many(WEIGHT).await.expect("never closed")
    }
}

/// One task's turns.
async fn turns<L: Lock>(lock: Arc<L>, meeting: Arc<Meeting>, me: u64) -> Tally {
    let mut tally = Tally::default();
    while !meeting.is_over() {
        meeting.want();
        let guard = lock.lock(me).await;
        meeting.begin(me, &mut tally);
        while !meeting.may_end() {
            yield_now().await;
        }
        meeting.end();
        drop(guard);
    }
    tally
}

/// Takes turns in as many tasks.
fn among<L: Lock>(runtime: &Runtime, lock: &Arc<L>, tasks: u64, length: Duration) -> Metrics {
    let meeting = Arc::new(Meeting::new(length));
    let tallies = runtime.block_on(async {
        let tasks: Vec<_> = (0..tasks)
            .map(|me| {
                let (lock, meeting) = (Arc::clone(lock), Arc::clone(&meeting));
                runtime.spawn(turns(lock, meeting, me))
            })
            .collect();
        let mut tallies = vec![];
        for task in tasks {
            tallies.push(task.await.expect("no panic"));
        }
        tallies
    });
    meeting.metrics(tallies)
}

/// A runtime of that many threads; of the calling one if there are none.
pub fn runtime(threads: usize) -> Runtime {
    let built = match threads {
        0 => Builder::new_current_thread().build(),
        threads => Builder::new_multi_thread().worker_threads(threads).build(),
    };
    built.expect("a runtime without drivers")
}

/// The contenders, each with slices of that length.
pub fn trials(runtime: &Runtime, tasks: u64, length: Duration) -> Vec<Trial<'_>> {
    let (locks, semaphore) = (Arc::new(LockManager::new()), Arc::new(Semaphore::new(1)));
    vec![
        Trial::new("tenure, acquire().await", Kind::Tenure, move |_| {
            among(runtime, &locks, tasks, length)
        }),
        Trial::new("tokio Semaphore", Kind::Product, move |_| {
            among(runtime, &semaphore, tasks, length)
        }),
    ]
}

/// The same with several permits in each turn.
pub fn weighted_trials(runtime: &Runtime, tasks: u64, length: Duration) -> Vec<Trial<'_>> {
    let locks = Arc::new(Weighted(LockManager::new()));
    let semaphore = Arc::new(Weighted(Semaphore::new(PERMITS as usize)));
    vec![
        Trial::new("tenure, permits().await", Kind::Tenure, move |_| {
            among(runtime, &locks, tasks, length)
        }),
        Trial::new("tokio Semaphore, acquire_many", Kind::Product, move |_| {
            among(runtime, &semaphore, tasks, length)
        }),
    ]
}
