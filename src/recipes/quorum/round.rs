//! One round of requests to all nodes, and its timeouts.

use std::future::{Future, poll_fn};
use std::panic::AssertUnwindSafe;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::{Duration, Instant};

use super::{Claim, NodeError};
use crate::sync::process::Process;
use crate::types::SharedSort;
use crate::{FencingToken, LockManager};

/// The pauses, in milliseconds, before a node that says [`NodeError::NotYet`] is asked again.
const BACKOFF: [u64; 8] = [1, 4, 15, 40, 100, 200, 400, 800];

/// The answer of each node; `None` while it is outstanding.
pub(super) type Answers<T> = [Option<Result<T, NodeError>>];

/// A lease at one node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Grant {
    /// The node's own token, which names the lease.
    pub(super) token: FencingToken,
    /// The node keeps it until then at least.
    pub(super) until: Instant,
}

impl Grant {
    /// The lease that a node has granted or renewed for `claim`, in a round that began at `began`.
    pub(super) fn new(token: FencingToken, claim: &Claim, began: Instant) -> Self {
        let until = began + claim.safe_ttl();
        Self { token, until }
    }
}

/// The answers that are no refusals.
pub(super) fn granted<T>(answers: &Answers<T>) -> impl Iterator<Item = &T> {
    answers.iter().flatten().flatten()
}

/// The time until which a majority of the leases lasts; `None` if there are too few.
pub(super) fn deadline(answers: &Answers<Grant>, majority: usize) -> Option<Instant> {
    let mut ends: Vec<Instant> = granted(answers).map(|grant| grant.until).collect();
    ends.order();
    ends.into_iter().nth_back(majority - 1)
}

/// How long a round waits for the minority, if the lock lasts until then.
pub(super) fn grace(until: Instant) -> Duration {
    let left = until.saturating_duration_since(Instant::now());
    (left / 20).min(Duration::from_millis(500))
}

/// Timeouts that need no async runtime: each is the expiry of a lease in a private manager.
#[derive(Debug, Default)]
pub(super) struct RoundTimer {
    /// Built, with its thread, when a node first fails to answer at once. A panic can't leave it
    /// inconsistent.
    locks: AssertUnwindSafe<OnceLock<Option<(Process, LockManager)>>>,
    next_key: AtomicU64,
}

impl RoundTimer {
    /// Resolves to `true` at that time. Resolves to `false` at once if it can't wait, as in a
    /// forked child.
    pub(super) async fn sleep_until(&self, end: Instant) -> bool {
        let start = || Some((Process::this(), LockManager::builder().build().ok()?));
        while let Some(left) = end.checked_duration_since(Instant::now()) {
            let built = self.locks.get_or_init(start).as_ref();
            let Some((_, locks)) = built.filter(|(process, _)| process.is_this()) else {
                return false;
            };
            let key = self.next_key.fetch_add(1, Ordering::Relaxed);
            let Ok(lease) = locks.try_acquire(key, 0, left.max(locks.tick())) else {
                return false;
            };
            lease.lost().await;
        }
        true
    }

    /// Retries a request while the node says `NotYet`, as it does while it reserves a block of
    /// tokens.
    pub(super) async fn retry<T, F: Future<Output = Result<T, NodeError>>>(
        &self,
        end: Instant,
        request: impl Fn() -> F,
    ) -> Result<T, NodeError> {
        for pause in BACKOFF.map(Duration::from_millis) {
            match request().await {
                // The pause has to leave time for an answer.
                Err(NodeError::NotYet) if Instant::now() + 2 * pause < end => {}
                answer => return answer,
            }
            self.sleep_until(Instant::now() + pause).await;
        }
        request().await
    }

    /// Sends the requests at once, and waits until all are answered or until `end`.
    ///
    /// `timeout` sees the answers so far, and may limit the rest of the wait. Outstanding requests
    /// are dropped.
    pub(super) async fn round<T, F: Future<Output = Result<T, NodeError>>>(
        &self,
        requests: Vec<F>,
        mut end: Instant,
        timeout: impl Fn(&Answers<T>) -> Option<Duration>,
    ) -> Vec<Option<Result<T, NodeError>>> {
        let mut requests: Vec<_> = requests.into_iter().map(Box::pin).collect();
        let mut answers: Vec<_> = requests.iter().map(|_| None).collect();
        let mut alarm = None;
        poll_fn(|context| {
            for (request, answer) in requests.iter_mut().zip(&mut answers) {
                if answer.is_none()
                    && let Poll::Ready(ready) = request.as_mut().poll(context)
                {
                    *answer = Some(ready);
                }
            }
            let now = Instant::now();
            if let Some(timeout) = timeout(&answers)
                && now + timeout < end
            {
                end = now + timeout;
                alarm = None;
            }
            if end <= now || answers.iter().all(Option::is_some) {
                return Poll::Ready(());
            }
            let sleep = alarm.get_or_insert_with(|| Box::pin(self.sleep_until(end)));
            match sleep.as_mut().poll(context) {
                Poll::Ready(true) => return Poll::Ready(()),
                // The nodes' own timeouts end the round.
                Poll::Ready(false) => alarm = None,
                Poll::Pending => {}
            }
            Poll::Pending
        })
        .await;
        answers
    }
}
