//! A lock on a majority of independent managers or servers, with one fencing token.
//!
//! # The protocol
//!
//! The nodes are independent, each with its own token counter. With N nodes, M = N / 2 + 1 is a
//! majority.
//!
//! 1. The client asks all nodes for the lock. Each node that grants it answers with its own token.
//! 2. If M answers are the same, that is the token T. Otherwise T is the highest answer, and the
//!    client has each node with a lower one *raise* its counter: from then on, that node grants
//!    only tokens above T. The node does so only while the lease lives that it has answered with.
//! 3. The client has the lock when M nodes have answered T, or have raised their counter to it.
//!
//! If too few nodes confirm T, the client ignores the highest answer, as if it were lost, and
//! repeats step 2 while M answers are left. If it has not waited for all answers, it begins again,
//! and waits for them this time.
//!
//! The lock lasts while M of the leases do. `lease.rs` describes its renewal.
//!
//! # Why the tokens rise
//!
//! When client A has the lock with the token T, the counters of M nodes are T or higher. A client B
//! that begins later needs answers of M nodes, so one of them comes from such a node, and is above
//! T.
//!
//! If A and B ask at the same time, their tokens differ: one node has confirmed both. There, one of
//! the two leases came first, and was confirmed while it lived. So the other one's answer is above
//! that token.
//!
//! It depends on three things. A lease is named by the token that the node has granted, since an
//! answer that was lost may belong to another lease of the same client. Only answers from which T
//! was chosen count. And a node never forgets its counter. `tests/spin/clusters/quorum.pml` checks
//! all this, and fails without any one of them.
//!
//! # A node that has lost its counter
//!
//! A restarted manager without a reservation begins at the date. All tokens have begun at some
//! node's earlier date, and rise more slowly than dates do. So the new counter is above them if the
//! nodes' dates differ by less than the time for which the manager was down. To copy the counters
//! of the others would not be enough: an acquisition may be between its two steps.

mod error;
mod lease;
mod node;
mod request;
mod round;
#[cfg(feature = "quorum-servers")]
mod server;

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

pub use self::error::QuorumError;
use self::error::failures;
pub use self::lease::QuorumLease;
pub use self::node::{Claim, Node, NodeError};
pub use self::request::QuorumRequest;
use self::round::{Answers, Grant, RoundTimer, deadline, grace, granted};
#[cfg(feature = "quorum-servers")]
pub use self::server::Server;
use crate::FencingToken;
use crate::clock::Suspension;
use crate::engine::block_on::block_on;

/// A lock that a majority of independent nodes has to grant, with one fencing token.
///
/// This is Redlock with a token. The nodes are [`LockManager`](crate::LockManager)s, or
/// [lock servers](crate::manual::server) (`recipes::Server`, with the feature `quorum-servers`).
/// They do not communicate. Locks are granted while a majority of them is available. A holder may
/// [lose](QuorumLease::renew) its lock when a node crashes.
///
/// Every acquisition gets a higher token than all that had succeeded before it began. Pass the
/// token along with each write, to a resource that rejects lower ones ([`Fenced`](crate::Fenced)).
///
/// # Requirements
///
/// - **Delayed restarts.** A node without a disk can't tell a restart from its first start, and has
///   lost its leases. Start it when the longest TTL has passed. Its tokens then rise if the nodes'
///   dates differ by less than that; a [reservation](crate::reservation) makes them independent of
///   dates. Lock servers keep their locks and tokens on disk.
/// - **Fixed membership.** A node can't be added or replaced while clients are active.
/// - For speed, the same [`hash_seed`](crate::Builder::hash_seed) in all managers. After a
///   key's first acquisition its tokens then agree, which saves one of two round trips.
///
/// # Unresponsive nodes
///
/// Once a majority has answered, a call waits for the other nodes for a twentieth of the TTL, and
/// half a second at most. For these timeouts, a quorum and its clones share one thread. It starts
/// when a node first fails to answer at once, or a [request](Self::request) first pauses.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use tenure::LockManager;
/// use tenure::recipes::Quorum;
///
/// let nodes: Vec<LockManager> = (0..3).map(|_| LockManager::new()).collect();
/// let quorum = Quorum::new(nodes.clone());
/// let ttl = Duration::from_secs(10);
///
/// let first = quorum.try_acquire("report", ttl).wait()?;
/// assert!(quorum.try_acquire("report", ttl).wait().is_err());
/// let token = first.token();
/// first.release().wait();
///
/// // One node is busy with another client's attempt.
/// let other = nodes[0].try_acquire("report", 1, ttl)?;
/// let second = quorum.try_acquire("report", ttl).wait()?;
/// assert!(second.token() > token);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Quorum<N> {
    nodes: Arc<[N]>,
    timer: Arc<RoundTimer>,
}

impl<N> Clone for Quorum<N> {
    fn clone(&self) -> Self {
        Self {
            nodes: Arc::clone(&self.nodes),
            timer: Arc::clone(&self.timer),
        }
    }
}

/// A pending operation of a [`Quorum`]: await it, or block on it with [`wait`](Self::wait).
///
/// If it is dropped before it is ready, some nodes may have granted the lock. They keep it until
/// its TTL is over.
#[must_use = "nothing is asked before this is awaited or waited for"]
pub struct Asking<'a, T>(Pin<Box<dyn Future<Output = T> + Send + 'a>>);

impl<T> Asking<'_, T> {
    /// Blocks the thread until the answer is there.
    ///
    /// In a task, await it instead: the thread may be the one that drives the connections to the
    /// nodes.
    #[expect(clippy::must_use_candidate, reason = "a release has no answer")]
    pub fn wait(mut self) -> T {
        loop {
            if let Some(answer) = block_on(&mut self.0, None, None) {
                return answer;
            }
        }
    }
}

impl<T> Future for Asking<'_, T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        self.0.as_mut().poll(context)
    }
}

impl<T> fmt::Debug for Asking<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Asking").finish_non_exhaustive()
    }
}

impl<N: Node> Quorum<N> {
    /// A quorum of these nodes. Take an odd number: an even one tolerates no more failures than one
    /// less.
    ///
    /// A node that is named twice has one vote. Its second entry counts as a node that has failed.
    pub fn new(nodes: impl IntoIterator<Item = N>) -> Self {
        Self {
            nodes: nodes.into_iter().collect(),
            timer: Arc::default(),
        }
    }

    /// Returns a request for the lock of that name. Await it, block on it, or try it once, like an
    /// [`Acquire`](crate::Acquire).
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::LockManager;
    /// use tenure::recipes::{Quorum, QuorumError};
    ///
    /// let quorum = Quorum::new((0..3).map(|_| LockManager::new()));
    /// let ttl = Duration::from_secs(60);
    /// let first = quorum.request("report", ttl).wait()?;
    /// let second = quorum.request("report", ttl).wait_timeout(Duration::from_millis(10));
    /// assert_eq!(second.err(), Some(QuorumError::TimedOut));
    /// first.release().wait();
    /// # Ok::<(), QuorumError>(())
    /// ```
    pub fn request(&self, name: impl Into<Vec<u8>>, ttl: Duration) -> QuorumRequest<'_, N> {
        QuorumRequest::new(self, name.into(), ttl)
    }

    /// Asks all nodes once for the lock of that name.
    ///
    /// Takes one round trip if the tokens of a majority agree, and two otherwise. It doesn't wait
    /// for the other nodes. Nodes may grant less than `ttl`, so use the lock's
    /// [`deadline`](QuorumLease::deadline).
    ///
    /// # Errors
    ///
    /// See [`QuorumError`]. The nodes that have granted the lock have released it then, as far as
    /// they can be reached.
    pub fn try_acquire(
        &self,
        name: impl Into<Vec<u8>>,
        ttl: Duration,
    ) -> Asking<'_, Result<QuorumLease<N>, QuorumError>> {
        Asking(Box::pin(self.claim(name.into(), ttl, None)))
    }

    /// Like an awaited [`request`](Self::request), but `sleep` makes the pauses, with the timer of
    /// your runtime.
    ///
    /// # Errors
    ///
    /// Those of [`try_acquire`](Self::try_acquire), except [`Held`](QuorumError::Held).
    ///
    /// # Examples
    ///
    /// ```
    /// # let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    /// # runtime.block_on(async {
    /// use std::time::Duration;
    /// use tenure::LockManager;
    /// use tenure::recipes::Quorum;
    ///
    /// let quorum = Quorum::new([LockManager::new()]);
    /// let ttl = Duration::from_secs(60);
    /// let first = quorum.try_acquire("report", ttl).await?;
    /// let token = first.token();
    /// // It is granted when the first lease is released.
    /// let second = quorum.acquire("report", ttl, tokio::time::sleep);
    /// let (second, ()) = tokio::join!(second, async { first.release().await });
    /// assert!(second?.token() > token);
    /// # Ok::<(), tenure::recipes::QuorumError>(())
    /// # })?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub async fn acquire<S: Future<Output = ()>>(
        &self,
        name: impl Into<Vec<u8>>,
        ttl: Duration,
        mut sleep: impl FnMut(Duration) -> S,
    ) -> Result<QuorumLease<N>, QuorumError> {
        let pause = |length| {
            let sleeping = sleep(length);
            async {
                sleeping.await;
                true
            }
        };
        self.claim_until(name.into(), ttl, None, pause).await
    }

    /// Each node, with its own copy of the claim.
    fn each(&self, claim: &Claim) -> impl Iterator<Item = (&N, Claim)> {
        self.nodes
            .iter()
            .zip((0..).map(|number| claim.for_node(number)))
    }

    /// Asks for the lock once. It waits for no answer beyond the `limit`, but for its release.
    async fn claim(
        &self,
        name: Vec<u8>,
        ttl: Duration,
        limit: Option<Instant>,
    ) -> Result<QuorumLease<N>, QuorumError> {
        let limited = |end: Instant| limit.map_or(end, |limit| limit.min(end));
        let majority = self.majority();
        let spare_nodes = self.nodes.len().saturating_sub(majority);
        let mut retries = 0;
        let mut straggler_wait = Duration::ZERO;
        loop {
            let claim = Claim::new(name.clone(), ttl);
            let suspension = Suspension::from_now();
            let began = Instant::now();
            let end = limited(began + claim.safe_ttl());
            let mut answers = self.ask_all(&claim, began, end, straggler_wait).await;
            let failed_before = failures(&answers).count();
            // If a node fails between the two steps, one whose answer was not awaited can replace
            // it.
            let has_spare = retries < spare_nodes
                && granted(&answers).count() >= majority
                && answers.iter().any(Option::is_none);
            straggler_wait = grace(end).max(4 * began.elapsed());
            let timeout = has_spare.then(|| limited(Instant::now() + straggler_wait));
            let error = match self.agree(&claim, &mut answers, timeout.or(limit)).await {
                Some(token) => match QuorumLease::new(self, &claim, token, &answers, suspension) {
                    Some(lease) => return Ok(lease),
                    None => QuorumError::TooSlow,
                },
                None => match QuorumError::of(&answers, majority) {
                    QuorumError::Held { .. }
                        if Instant::now() >= end && !is_contended(&answers) =>
                    {
                        QuorumError::TooSlow
                    }
                    error => error,
                },
            };
            self.release(&claim, end).await;
            let has_failed = retries < spare_nodes && failures(&answers).count() > failed_before;
            if !has_spare && !has_failed || has_passed(limit) {
                return Err(error);
            }
            retries += 1;
        }
    }

    /// The first step: asks all nodes for the lock. After a majority of grants, it waits for
    /// `straggler_wait`.
    async fn ask_all(
        &self,
        claim: &Claim,
        began: Instant,
        end: Instant,
        straggler_wait: Duration,
    ) -> Vec<Option<Result<Grant, NodeError>>> {
        let majority = self.majority();
        let requests = self.each(claim).map(|(node, claim)| async move {
            let token = self.timer.retry(end, || node.acquire(&claim)).await?;
            Ok(Grant::new(token, &claim, began))
        });
        let timeout = |answers: &Answers<Grant>| {
            let grants = granted(answers).count();
            let answered = answers.iter().flatten().count();
            if grants >= majority {
                return Some(straggler_wait);
            }
            if grants + (answers.len() - answered) < majority {
                return Some(Duration::ZERO);
            }
            // A split vote must not wait for a node that hangs: its leases keep the other clients
            // out.
            (answered - failures(answers).count() >= majority).then(|| grace(end))
        };
        self.timer.round(requests.collect(), end, timeout).await
    }

    /// The second step: chooses the token, and has the nodes raise their counters to it. Returns it
    /// if a majority has confirmed it. A refusal replaces the node's answer to the first step,
    /// unless a lower token is agreed on.
    async fn agree(
        &self,
        claim: &Claim,
        answers: &mut Answers<Grant>,
        limit: Option<Instant>,
    ) -> Option<FencingToken> {
        let majority = self.majority();
        let end = deadline(answers, majority)?;
        let end = limit.map_or(end, |limit| limit.min(end));
        let mut tokens: Vec<FencingToken> = granted(answers).map(|grant| grant.token).collect();
        tokens.sort_unstable();
        debug_assert!(tokens.len() >= majority, "a deadline needs a majority");
        if let Some(same) = tokens
            .windows(majority)
            .find(|window| window.first() == window.last())
        {
            return Some(same[0]);
        }

        // Each of these is the highest answer of a majority.
        let mut candidates = tokens.split_off(majority - 1);
        candidates.dedup();
        let mut refusals = vec![];
        let mut agreed = None;
        while agreed.is_none()
            && let Some(token) = candidates.pop()
        {
            let confirmed = self.raise(claim, answers, token, end).await;
            if granted(&confirmed).count() >= majority {
                agreed = Some(token);
                refusals = vec![];
            }
            for (node, confirmed) in confirmed.into_iter().enumerate() {
                if let (Some(Ok(own)), Some(Err(error))) = (&answers[node], confirmed)
                    && own.token < token
                {
                    refusals.push((node, error));
                }
            }
        }
        for (node, error) in refusals {
            answers[node] = Some(Err(error));
        }
        agreed
    }

    /// Has the nodes with lower answers raise their counters to `token`. A node with a higher
    /// answer can't confirm it.
    async fn raise(
        &self,
        claim: &Claim,
        answers: &Answers<Grant>,
        token: FencingToken,
        end: Instant,
    ) -> Vec<Option<Result<(), NodeError>>> {
        let nodes = self.each(claim).zip(answers);
        let requests = nodes.map(|((node, claim), answer)| async move {
            match *answer {
                Some(Ok(own)) if own.token == token => Ok(()),
                Some(Ok(own)) if own.token < token => {
                    let raise = || node.renew(&claim, own.token, token);
                    self.timer.retry(end, raise).await
                }
                _ => Err(NodeError::Over),
            }
        });
        let timeout = |confirmed: &Answers<()>| {
            (granted(confirmed).count() >= self.majority()).then_some(Duration::ZERO)
        };
        self.timer.round(requests.collect(), end, timeout).await
    }

    /// Waits for a majority until `end`, and briefly in any case.
    async fn release(&self, claim: &Claim, end: Instant) {
        let now = Instant::now();
        let grace = grace(now + claim.safe_ttl());
        let end = end.max(now + grace);
        let requests = self.each(claim).map(|(node, claim)| async move {
            node.release(&claim).await;
            Ok(())
        });
        let timeout =
            |done: &Answers<()>| (granted(done).count() >= self.majority()).then_some(grace);
        self.timer.round(requests.collect(), end, timeout).await;
    }

    /// How many nodes have to grant a lock.
    #[must_use]
    pub fn majority(&self) -> usize {
        self.nodes.len() / 2 + 1
    }
}

fn has_passed(limit: Option<Instant>) -> bool {
    limit.is_some_and(|limit| limit <= Instant::now())
}

/// Whether a node has refused because of another claim.
fn is_contended(answers: &Answers<Grant>) -> bool {
    answers
        .iter()
        .any(|answer| matches!(answer, Some(Err(NodeError::Held))))
}
