//! The methods of a node for its authority lease, and those of its shards.

mod horizon;

use std::time::Duration;

use super::{HandleOrigin, Node, ShardError, Span};
use crate::types::Timestamp;

/// # Terms
///
/// A *term* is an authority lease: your own lease on the shards, during which no other node can be
/// given them. It is not a Raft term. While it has lapsed, nothing is granted or confirmed. Calls
/// fail with `AuthorityLost`, guards are not live, and waiters stay in their queues. So a successor
/// that waits for the end of your lease meets no live lock, even if this process is paused.
///
/// A term does not shorten locks. Each lasts for its TTL, and is live again once the term is
/// renewed. [`Lease::deadline`](crate::Lease::deadline) says how long it is safe if the term is
/// not.
impl Node {
    /// Returns `true` if the node was built [with a term](super::NodeBuilder::with_term).
    #[must_use]
    pub fn has_term(&self) -> bool {
        self.locks.engine().time.has_term()
    }

    /// Lets the node grant until that time on its clock. It takes constant time, unless it ends a
    /// lapse.
    ///
    /// Call it each time that your own lease on the shards is renewed. Count from a
    /// [reading](Self::precise_now) from before you asked for the renewal, and take off a margin
    /// for clocks of different speed. After a lapse, first [close](Self::close) the shards that
    /// another node may have had meanwhile.
    ///
    /// An earlier time than the present one changes nothing, and neither does any call on a node
    /// without a term, or on [the node of a cluster](super::cluster::Cluster::node).
    ///
    /// A term *lapses* if it ends before this call. The node then keeps its locks, but confirms
    /// none:
    ///
    /// - Renewals and heartbeats fail, but still keep their locks from expiring. So keep sending
    ///   them.
    /// - `holder` fails with `NotServed`. Queries without an error, such as `iter`,
    ///   name the last holders, with no time left.
    /// - A transaction with a lock in a lapsed shard gets no further lock. If its turn comes
    ///   meanwhile, it has to ask again.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::AcquireError;
    /// use tenure::node::{Node, Routing};
    ///
    /// let node = Node::builder("bank", Routing::Hashed { slots: 16 }).with_term().build()?;
    /// node.open(0..16, 1)?;
    /// let ttl = Duration::from_secs(60);
    /// assert!(matches!(node.try_acquire("alice", 1, ttl), Err(AcquireError::AuthorityLost)));
    ///
    /// let asked_at = node.precise_now(); // so a slow reply can't lengthen the term
    /// // Your consensus renews the node's lease for 10 s. One second is the margin.
    /// node.extend_term(asked_at.saturating_add(Duration::from_secs(9)));
    ///
    /// let lease = node.try_acquire("alice", 1, ttl)?;
    /// assert!(lease.remaining() < Duration::from_secs(10)); // it lasts 60 s if terms follow
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn extend_term(&self, until: Timestamp) {
        if self.has_term() && self.origin != HandleOrigin::Member {
            self.locks.engine().authority().extend_term(until);
        }
    }

    /// Lets one shard, open or frozen, grant until that time, on a node
    /// [with shard terms](super::NodeBuilder::with_shard_terms). Call it each time that the leader
    /// lease of the shard's Raft group is renewed.
    ///
    /// A shard that is opened or imported has no term until this call. The parts of a split inherit
    /// the term, and a merge has the earlier of the two. The call takes time in the logarithm of
    /// the shards.
    ///
    /// # Errors
    ///
    /// [`NotInState`](ShardError::NotInState) if the shard is closed, and
    /// [`Overlaps`](ShardError::Overlaps) or [`BadSpan`](ShardError::BadSpan) unless the span is
    /// exactly that of a shard. [`NoShardTerms`](ShardError::NoShardTerms) on a node that was built
    /// without them.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::AcquireError;
    /// use tenure::node::{Node, Routing};
    ///
    /// let node = Node::builder("bank", Routing::Caller { slots: 2 }).with_shard_terms().build()?;
    /// let ttl = Duration::from_secs(30);
    /// node.open(0, 1)?;
    /// node.open(1, 1)?;
    /// node.extend_shard_term(0, node.precise_now().saturating_add(Duration::from_secs(9)))?;
    /// assert!(node.shard(0).try_acquire("alice", 1, ttl).is_ok());
    /// let refused = node.shard(1).try_acquire("bob", 1, ttl);
    /// assert!(matches!(refused, Err(AcquireError::AuthorityLost)));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn extend_shard_term(
        &self,
        span: impl Into<Span>,
        until: Timestamp,
    ) -> Result<(), ShardError> {
        self.handler().extend_term(&span.into(), until)
    }

    /// Returns the rest of the node's term, or `None` if it was built without one.
    #[must_use]
    pub fn term_left(&self) -> Option<Duration> {
        let time = &self.locks.engine().time;
        time.authority(time.now())
    }

    /// Returns the time on the node's clock, without the lag of [`now`](crate::LockManager::now).
    #[must_use]
    pub fn precise_now(&self) -> Timestamp {
        self.locks.engine().time.precise_now()
    }
}
