//! The wait for a quorum's lock. The nodes have no common queue, so the client retries.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use super::{Asking, Node, Quorum, QuorumError, QuorumLease, has_passed};
use crate::HashSeed;

/// The longest backoff before the first retry. It doubles up to the last one.
const PAUSES: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));

type Answer<N> = Result<QuorumLease<N>, QuorumError>;

impl<N: Node> Quorum<N> {
    /// Asks for the lock until it is granted, or until the `limit`. `pause` returns `false` if it
    /// can't wait.
    pub(super) async fn claim_until<S: Future<Output = bool>>(
        &self,
        name: Vec<u8>,
        ttl: Duration,
        limit: Option<Instant>,
        mut pause: impl FnMut(Duration) -> S,
    ) -> Answer<N> {
        let (mut longest, last) = PAUSES;
        // A caller without any time still gets one whole attempt.
        let limit_of_attempts = limit.filter(|_| !has_passed(limit));
        loop {
            let held = match self.claim(name.clone(), ttl, limit_of_attempts).await {
                Err(held @ QuorumError::Held { .. }) => held,
                Err(QuorumError::TooSlow) if has_passed(limit_of_attempts) => break,
                answer => return answer,
            };
            let part = HashSeed::random().get() as u32;
            let can_pause = pause(longest.mul_f64(f64::from(part) / f64::from(u32::MAX))).await;
            if has_passed(limit) {
                break;
            }
            if !can_pause {
                return Err(held);
            }
            longest = (2 * longest).min(last);
        }
        Err(QuorumError::TimedOut)
    }
}

/// A request for the lock of a quorum, made by [`Quorum::request`]: a future that resolves to the
/// [`QuorumLease`].
///
/// It retries with jittered backoff, since clients that retry at the same moment would split the
/// vote again. So it has no place in a queue, and a later request may overtake it. The future works
/// on every async runtime.
///
/// # Errors
///
/// Those of [`Quorum::try_acquire`], except [`Held`](QuorumError::Held). Only a forked child gets
/// that too, if its parent has started the quorum's thread: call [`Quorum::acquire`] there.
///
/// # Cancel safety
///
/// If it is dropped during an attempt, some nodes may have granted the lock. They keep it until its
/// TTL is over.
#[must_use = "nothing is asked before this is awaited or waited for"]
#[derive(Debug)]
pub struct QuorumRequest<'q, N> {
    quorum: &'q Quorum<N>,
    name: Vec<u8>,
    ttl: Duration,
    /// `None` once the future has resolved.
    waiting: Option<Asking<'q, Answer<N>>>,
}

impl<'q, N: Node> QuorumRequest<'q, N> {
    pub(super) fn new(quorum: &'q Quorum<N>, name: Vec<u8>, ttl: Duration) -> Self {
        let mut request = Self {
            quorum,
            name,
            ttl,
            waiting: None,
        };
        request.waiting = Some(request.until(None));
        request
    }

    fn until(&self, limit: Option<Instant>) -> Asking<'q, Answer<N>> {
        let quorum = self.quorum;
        let pause = move |length| {
            let end = Instant::now() + length;
            let end = limit.map_or(end, |limit| limit.min(end));
            quorum.timer.sleep_until(end)
        };
        let claim = quorum.claim_until(self.name.clone(), self.ttl, limit, pause);
        Asking(Box::pin(claim))
    }

    /// Blocks the thread until the lock is granted.
    ///
    /// # Errors
    ///
    /// See [`QuorumRequest`].
    pub fn wait(self) -> Result<QuorumLease<N>, QuorumError> {
        self.until(None).wait()
    }

    /// Blocks the thread until the lock is granted, for up to `timeout` of real time. With zero it
    /// tries once.
    ///
    /// At the timeout, the nodes release what they have granted. If one of them hangs, that takes
    /// up to [half a second](Quorum#unresponsive-nodes) more.
    ///
    /// # Errors
    ///
    /// Those of [`QuorumRequest`], and [`QuorumError::TimedOut`].
    pub fn wait_timeout(self, timeout: Duration) -> Result<QuorumLease<N>, QuorumError> {
        // `None` if the sum overflows: then there is no limit.
        self.until(Instant::now().checked_add(timeout)).wait()
    }

    /// Like [`wait_timeout`](Self::wait_timeout), until `deadline` in real time.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub fn wait_until(self, deadline: Instant) -> Result<QuorumLease<N>, QuorumError> {
        self.until(Some(deadline)).wait()
    }

    /// Asks all nodes once, and blocks the thread for their answers.
    ///
    /// # Errors
    ///
    /// Those of [`Quorum::try_acquire`].
    pub fn try_now(self) -> Result<QuorumLease<N>, QuorumError> {
        self.quorum.try_acquire(self.name, self.ttl).wait()
    }

    /// Like [`try_now`](Self::try_now), for a task.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub async fn try_async(self) -> Result<QuorumLease<N>, QuorumError> {
        self.quorum.try_acquire(self.name, self.ttl).await
    }
}

impl<N> Future for QuorumRequest<'_, N> {
    type Output = Result<QuorumLease<N>, QuorumError>;

    /// Polls the request. Does not panic: after it has resolved, it stays pending.
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Some(waiting) = &mut self.waiting else {
            return Poll::Pending;
        };
        let answer = ready!(Pin::new(waiting).poll(context));
        self.waiting = None;
        Poll::Ready(answer)
    }
}
