//! A lock that a quorum has granted, and its renewal.
//!
//! A renewal asks each node to extend its lease, or to grant a new one. It succeeds under two
//! conditions.
//!
//! 1. **A majority answers before the deadline.** Until the deadline, the old majority keeps other
//!    clients out, even if some of its nodes are down. From then on, the new majority does.
//! 2. **A majority are witnesses** that no other client has had the lock. This notices leases that
//!    were revoked. Another holder would have needed one of the witnesses.
//!
//! The request to a node depends on its [`Part`]:
//!
//! - `Member`: `renew`. The node is a witness if it renews, or is silent while its lease should
//!   last. It becomes `Unknown` if the lease is over.
//! - `Unknown`: `find`, then `renew`. The node is a witness if it renews. It becomes `Out` if it
//!   has no lease.
//! - `Out`: `acquire`. The node is a witness if its token is not above the lock's: a later holder
//!   would have raised it.
//!
//! If a member has lost its lease early, silent members may have lost theirs too. They are no
//! witnesses until that node finds its lease or is a member again. A renewal that needs them fails
//! with `Unavailable`.
//!
//! Only a renewal that succeeds makes members of the nodes that have answered it. Renewals raise no
//! counter, since a majority has the token forever. `tests/spin/clusters/quorum_renewal.pml`
//! checks both conditions.

use std::time::{Duration, Instant};

use super::round::{Answers, Grant, RoundTimer, deadline, grace};
use super::{Asking, Claim, Node, NodeError, Quorum, QuorumError};
use crate::FencingToken;
use crate::clock::Suspension;

/// A lock that a majority of nodes has granted.
///
/// Dropping it does not release it: the nodes then keep it until its TTL is over. Call
/// [`release`](Self::release).
#[must_use = "the nodes keep the lock until it is released, or its TTL is over"]
#[derive(Debug)]
pub struct QuorumLease<N> {
    quorum: Quorum<N>,
    claim: Claim,
    token: FencingToken,
    /// One for each node.
    parts: Vec<Part>,
    until: Instant,
    /// The nodes count this time too. It has yet to be taken off `until` and the parts.
    suspension: Suspension,
}

impl<N: Node> QuorumLease<N> {
    /// The lock that these answers grant; `None` if it is over already.
    pub(super) fn new(
        quorum: &Quorum<N>,
        claim: &Claim,
        token: FencingToken,
        answers: &Answers<Grant>,
        suspension: Suspension,
    ) -> Option<Self> {
        let parts = answers.iter().map(|answer| match answer {
            Some(Ok(grant)) => Part::Member(*grant),
            // A request that has timed out may arrive after another client has had the lock.
            Some(Err(_)) => Part::Out { lost_early: false },
            None => Part::Unknown { lost_early: false },
        });
        let lease = Self {
            quorum: quorum.clone(),
            claim: claim.clone(),
            token,
            parts: parts.collect(),
            until: deadline(answers, quorum.majority())?,
            suspension,
        };
        lease.is_live().then_some(lease)
    }

    /// The fencing token: higher than that of every lease that was granted before this one was
    /// asked for.
    #[must_use]
    pub fn token(&self) -> FencingToken {
        self.token
    }

    /// The time until which the lock lasts if it isn't renewed.
    ///
    /// It is a little earlier than a majority has promised, as the nodes' clocks may be faster.
    /// Managers with an authority lease may promise much less than the TTL. It moves to an earlier
    /// time if `Instant` has stood still while the machine was suspended.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        earlier_by(self.until, self.suspension.length())
    }

    /// Whether the deadline has not passed, and no renewal has found the lock lost.
    ///
    /// To protect a resource, let it check the [`token`](Self::token).
    #[must_use]
    pub fn is_live(&self) -> bool {
        self.deadline() > Instant::now()
    }

    /// Asks all nodes to keep the lock for its TTL from now. Its token stays.
    ///
    /// Call it when a third of the time to the [`deadline`](Self::deadline) has passed. Nodes that
    /// had no part in the lock replace those that have failed. It waits for a majority until the
    /// deadline, and for the other nodes [briefly](Quorum#unresponsive-nodes).
    ///
    /// A node that has crashed and restarted has lost its lease. If only a bare majority had
    /// granted the lock, the lock may be lost with it. A revocation may go unnoticed if its node is
    /// now silent, or if a request of this client reaches another node only after the next holder
    /// has come and gone. The token still protects the resource.
    ///
    /// # Errors
    ///
    /// - [`Lost`](QuorumError::Lost) if the deadline has passed, or another client may have had the
    ///   lock. The nodes have released the rest of it.
    /// - [`Unavailable`](QuorumError::Unavailable) if too few nodes are available, or if one has
    ///   lost its lease and only a silent one could rule out another holder. The deadline stays,
    ///   and the lock may be renewed until then.
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any time. The deadline is not extended then.
    pub fn renew(&mut self) -> Asking<'_, Result<(), QuorumError>> {
        Asking(Box::pin(async move {
            let renewed = self.extend().await;
            if renewed == Err(QuorumError::Lost) {
                self.until = self.until.min(Instant::now());
                // The holder has to learn of the loss soon, even if nodes hang.
                self.quorum.release(&self.claim, self.until).await;
            }
            renewed
        }))
    }

    /// Makes its times comparable with those of a new round.
    fn deduct_suspension(&mut self) {
        let length = self.suspension.take();
        self.until = earlier_by(self.until, length);
        for part in &mut self.parts {
            if let Part::Member(grant) = part {
                grant.until = earlier_by(grant.until, length);
            }
        }
    }

    async fn extend(&mut self) -> Result<(), QuorumError> {
        self.deduct_suspension();
        if !self.is_live() {
            return Err(QuorumError::Lost);
        }
        let majority = self.quorum.majority();
        let renewal = QuorumRenewal {
            timer: &self.quorum.timer,
            token: self.token,
            began: Instant::now(),
            until: self.until,
            suspension: self.suspension,
        };
        let nodes = self.quorum.each(&self.claim).zip(&mut self.parts);
        let requests = nodes.map(|((node, claim), part)| renewal.ask(node, claim, part));
        let timeout = |answers: &Answers<Grant>| deadline(answers, majority).map(grace);
        let answers = renewal
            .timer
            .round(requests.collect(), self.until, timeout)
            .await;

        let grants = answers.iter().map(|answer| match answer {
            Some(Ok(grant)) => Some(*grant),
            _ => None,
        });
        let mut witnesses = 0;
        let mut silent = 0;
        let mut has_doubt = false;
        for (part, grant) in self.parts.iter().zip(grants.clone()) {
            match (*part, grant) {
                (Part::Member(_) | Part::Unknown { .. }, Some(_)) => witnesses += 1,
                (Part::Member(old), None) => silent += usize::from(renewal.began < old.until),
                (Part::Unknown { lost_early } | Part::Out { lost_early }, new) => {
                    witnesses += usize::from(new.is_some_and(|new| new.token <= self.token));
                    has_doubt |= lost_early;
                }
            }
        }
        if witnesses + silent < majority {
            return Err(QuorumError::Lost);
        }
        let until = if witnesses >= majority || !has_doubt {
            deadline(&answers, majority)
        } else {
            None
        };
        if let Some(until) = until {
            self.until = self.until.max(until);
            for (part, grant) in self.parts.iter_mut().zip(grants) {
                if let Some(grant) = grant {
                    *part = Part::Member(grant);
                }
            }
        }
        match until {
            _ if !self.is_live() => Err(QuorumError::Lost),
            None => Err(QuorumError::unavailable(&answers, majority)),
            Some(_) => Ok(()),
        }
    }

    /// Has all nodes release the lock. Waits for a majority, and for the other nodes
    /// [briefly](Quorum#unresponsive-nodes).
    pub fn release<'a>(self) -> Asking<'a, ()>
    where
        N: 'a,
    {
        Asking(Box::pin(async move {
            let end = Instant::now() + self.claim.safe_ttl();
            self.quorum.release(&self.claim, end).await;
        }))
    }
}

/// A time too early for an `Instant` has passed in any case.
fn earlier_by(time: Instant, length: Duration) -> Instant {
    time.checked_sub(length).unwrap_or_else(Instant::now)
}

/// The client's knowledge of its lease at one node.
///
/// `lost_early`: the node was a member, and refused to renew a lease that should have lasted.
#[derive(Clone, Copy, Debug)]
enum Part {
    Member(Grant),
    /// The node may have a lease whose token the client doesn't know: its answer was late, or it
    /// has restarted.
    Unknown {
        lost_early: bool,
    },
    /// The node has been without a lease of this claim, or may have been.
    Out {
        lost_early: bool,
    },
}

/// The common arguments of the requests of one renewal.
struct QuorumRenewal<'t> {
    timer: &'t RoundTimer,
    token: FencingToken,
    began: Instant,
    until: Instant,
    suspension: Suspension,
}

impl QuorumRenewal<'_> {
    /// Extends the node's lease or acquires a new one, and returns its token. `part` is right at
    /// each `await`, since the future may be dropped there.
    async fn prolong(
        &self,
        node: &impl Node,
        claim: &Claim,
        part: &mut Part,
    ) -> Result<FencingToken, NodeError> {
        loop {
            let (found, next) = match *part {
                Part::Member(grant) => {
                    let lost_early = self.began < grant.until;
                    (Ok(grant.token), Part::Unknown { lost_early })
                }
                Part::Unknown { lost_early } => (node.find(claim).await, Part::Out { lost_early }),
                Part::Out { .. } => {
                    return self.timer.retry(self.until, || node.acquire(claim)).await;
                }
            };
            let renewed = async {
                let own = found?;
                let renew = || node.renew(claim, own, own.min(self.token));
                self.timer.retry(self.until, renew).await.map(|()| own)
            };
            match renewed.await {
                Err(NodeError::Over | NodeError::Held) => *part = next,
                answer => return answer,
            }
        }
    }

    async fn ask(
        &self,
        node: &impl Node,
        claim: Claim,
        part: &mut Part,
    ) -> Result<Grant, NodeError> {
        let own = self.prolong(node, &claim, part).await?;
        if Instant::now() + self.suspension.length() >= self.until {
            return Err(NodeError::Over);
        }
        Ok(Grant::new(own, &claim, self.began))
    }
}
