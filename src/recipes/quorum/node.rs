//! The trait for the nodes of a quorum, and its implementation for a [`LockManager`].

use std::future::{Future, ready};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::{AcquireError, FencingToken, LockManager, OwnerId, RenewError};

/// The longest time, in nanoseconds, for which a client relies on a grant: ten years, which any
/// `Instant` can add.
const LONGEST: u64 = 10 * 365 * 24 * 3600 * 1_000_000_000;

/// The bits of a claim's id that differ from node to node.
const NODE_BITS: u64 = 0x3FF;

/// A client's claim to a lock at one node.
#[derive(Clone, Debug)]
pub struct Claim {
    name: Vec<u8>,
    id: u64,
    ttl: Duration,
    /// The nanoseconds that the node has granted. They travel in the claim, so that they pass
    /// through a [`Node`] that only forwards its calls.
    granted: Arc<AtomicU64>,
}

impl PartialEq for Claim {
    fn eq(&self, other: &Self) -> bool {
        (&self.name, self.id, self.ttl) == (&other.name, other.id, other.ttl)
    }
}

impl Eq for Claim {}

impl Claim {
    pub(super) fn new(name: Vec<u8>, ttl: Duration) -> Self {
        Self::with_id(name, OwnerId::unique().0, ttl)
    }

    fn with_id(name: Vec<u8>, id: u64, ttl: Duration) -> Self {
        let granted = Arc::new(AtomicU64::new(LONGEST));
        Self {
            name,
            id,
            ttl,
            granted,
        }
    }

    /// The claim for one round at the node of that number. A node that is named twice sees two ids,
    /// and grants one.
    pub(super) fn for_node(&self, number: u64) -> Self {
        Self::with_id(self.name.clone(), self.id ^ number, self.ttl)
    }

    /// The answer of a node at which another id has the lock.
    pub(super) fn refusal(&self, holder: u64) -> NodeError {
        if (1..=NODE_BITS).contains(&(holder ^ self.id)) {
            NodeError::Failed("a node is named twice: give the quorum independent nodes".to_owned())
        } else {
            NodeError::Held
        }
    }

    /// The name of the lock.
    #[must_use]
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// A random number, which no other claim has. It differs from node to node.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// How long the node is asked to keep the lock.
    #[must_use]
    pub fn ttl(&self) -> Duration {
        self.ttl
    }

    /// Reports that the node keeps the lock only for `granted`, counted from the arrival of the
    /// request.
    ///
    /// A [`Node`] that grants or renews for less than the [TTL](Self::ttl) must call this before it
    /// answers, on the claim that it was given or on a clone. The implementation for
    /// [`LockManager`] does.
    pub fn shorten_to(&self, granted: Duration) {
        let nanos = u64::try_from(granted.as_nanos()).unwrap_or(u64::MAX);
        // The node's answer orders this before the load in `safe_ttl`.
        self.granted.fetch_min(nanos, Ordering::Relaxed);
    }

    /// How long the client may rely on it: 1 % and 2 ms less than granted, for clock drift.
    pub(super) fn safe_ttl(&self) -> Duration {
        let granted = Duration::from_nanos(self.granted.load(Ordering::Relaxed)).min(self.ttl);
        granted.saturating_sub(granted / 100 + Duration::from_millis(2))
    }
}

/// Why a node has not done what it was asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NodeError {
    /// Another claim has the lock.
    Held,
    /// The lease is over.
    Over,
    /// The node can do it soon.
    NotYet,
    /// The node is unreachable, or temporarily unavailable.
    Failed(String),
}

/// A node of a [`Quorum`](super::Quorum): an independent lock manager.
///
/// Implement it for a client of your own server. The answer of a node that can't be reached has to
/// come too, as [`NodeError::Failed`]: give the client a timeout well below the TTLs. A node that
/// grants less than the TTL has to [report it](Claim::shorten_to).
pub trait Node: Send + Sync {
    /// Grants the lock, or extends it if this claim has it already. Returns the token of that
    /// lease.
    fn acquire(
        &self,
        claim: &Claim,
    ) -> impl Future<Output = Result<FencingToken, NodeError>> + Send;

    /// Extends the lease with that `token`, and no other one of the claim. All later leases of the
    /// lock get higher tokens than `at_least`, also after a restart of the node.
    fn renew(
        &self,
        claim: &Claim,
        token: FencingToken,
        at_least: FencingToken,
    ) -> impl Future<Output = Result<(), NodeError>> + Send;

    /// Returns the token of the claim's lease, or [`NodeError::Over`] if it has none. Never grants
    /// the lock.
    ///
    /// A renewal asks this if the node's answer to the acquisition was late, or if a restart may
    /// have changed the token. The default finds nothing. That is safe, but a lock may then be lost
    /// when a node restarts.
    fn find(&self, claim: &Claim) -> impl Future<Output = Result<FencingToken, NodeError>> + Send {
        let _ = claim;
        ready(Err(NodeError::Over))
    }

    /// Ends the lease of the claim, if there is one.
    fn release(&self, claim: &Claim) -> impl Future<Output = ()> + Send;
}

/// Answers at once.
impl Node for LockManager {
    fn acquire(
        &self,
        claim: &Claim,
    ) -> impl Future<Output = Result<FencingToken, NodeError>> + Send {
        let owner = OwnerId(claim.id);
        let arrived = self.now();
        let granted = match self.try_acquire(&*claim.name, owner, claim.ttl) {
            Ok(lease) => Ok((lease.deadline(), lease.detach())),
            Err(AcquireError::Held {
                owner: holder,
                token,
                ..
            }) if holder == owner => {
                let renewed = self.renew(&*claim.name, token, claim.ttl);
                renewed
                    .map(|deadline| (deadline, token))
                    .map_err(|_| NodeError::Over)
            }
            Err(AcquireError::Held { owner, .. }) => Err(claim.refusal(owner.0)),
            Err(AcquireError::Delayed { .. }) => Err(NodeError::Held),
            Err(AcquireError::TokensNotReserved { .. }) => Err(NodeError::NotYet),
            Err(error) => Err(NodeError::Failed(error.to_string())),
        };
        ready(granted.map(|(deadline, token)| {
            claim.shorten_to(deadline.saturating_duration_since(arrived));
            token
        }))
    }

    fn renew(
        &self,
        claim: &Claim,
        token: FencingToken,
        at_least: FencingToken,
    ) -> impl Future<Output = Result<(), NodeError>> + Send {
        match token_of(self, claim) {
            Ok(own) if own == token => {}
            found => return ready(found.and(Err(NodeError::Over))),
        }
        let arrived = self.now();
        let renewed = self.renew_at_least(&*claim.name, token, claim.ttl, at_least);
        let renewed = renewed.map(|end| claim.shorten_to(end.saturating_duration_since(arrived)));
        ready(renewed.map_err(|error| match error {
            RenewError::Expired { .. } | RenewError::NeverGranted { .. } => NodeError::Over,
            RenewError::TokensNotReserved { .. } => NodeError::NotYet,
            error => NodeError::Failed(error.to_string()),
        }))
    }

    fn find(&self, claim: &Claim) -> impl Future<Output = Result<FencingToken, NodeError>> + Send {
        ready(token_of(self, claim))
    }

    fn release(&self, claim: &Claim) -> impl Future<Output = ()> + Send {
        if let Ok(token) = token_of(self, claim) {
            // It may have ended just now.
            let _ = self.release(&*claim.name, token);
        }
        ready(())
    }
}

fn token_of(locks: &LockManager, claim: &Claim) -> Result<FencingToken, NodeError> {
    match locks.holder(&*claim.name) {
        Ok(Some(holder)) if holder.owner == OwnerId(claim.id) => Ok(holder.token),
        Ok(_) => Err(NodeError::Over),
        Err(error) => Err(NodeError::Failed(error.to_string())),
    }
}
