//! The methods of a node for transactions and sessions whose coordinator is on another machine.

pub(crate) mod confirmation;
pub(crate) mod lock;
pub(crate) mod part;

use std::time::Duration;

use self::part::TransactionPart;
use crate::error::AcquireError;
use crate::manager::Session;
use crate::node::Node;
use crate::types::HolderId;

/// # Holders by id
impl Node {
    /// Returns this node's part of the transaction with that id, whose locks last for `ttl`.
    ///
    /// It costs nothing. The first call begins the part and sets its TTL, so pass the same one each
    /// time. [`TransactionPart`] has the rules and an example.
    #[inline]
    pub fn transaction_by_id(&self, id: HolderId, ttl: Duration) -> TransactionPart<'_> {
        TransactionPart::new(self.locks.engine(), &self.holders, id, ttl, None)
    }

    /// Returns the session with that id. It is opened with `ttl` if this node does not know it.
    ///
    /// Dropping the result leaves the session open. It has a record in each shard where it has
    /// asked for a lease, which moves with that shard. Send its heartbeats, and its
    /// [`close`](Session::close), to each node that serves one of these shards, or that had it and
    /// [forwards](Self::forward_with). [`within`](Session::within) names the shard.
    ///
    /// Without `within`, a node that serves some keys takes an unknown id for a new session, which
    /// lives. So that `Ok` says nothing about leases that are on other nodes, or that a crash has
    /// lost. [`durable`](Session::durable) fails on a node without any record of the session. To
    /// learn whether one lease has survived, ask [`Node::durable`] with its token. A node that
    /// serves no key says `NotServed`.
    ///
    /// A running node knows the sessions that have expired with a record on it, or in a log of
    /// which it is a replica. It keeps the last 4,096 ids, and older ones in a filter of 4 MiB. So
    /// after millions of expiries, the heartbeats of some new sessions fail until their first
    /// lease. It also knows the last 4,096 sessions that were closed.
    ///
    /// A shard remembers the end of a session for its TTL, so a late call does not open it again.
    /// Never use that id again, not even later: another node may still know of the close, and would
    /// end the new leases.
    ///
    /// A session has one deadline on each node, and expires on each by itself. If a shard where it
    /// has expired comes to a node where it lives, the session goes on without those leases. Only a
    /// heartbeat `within` that shard says `Over`, until the session asks there again or the shard
    /// merges.
    ///
    /// A session's requests have no steps: the retry of one that was granted is refused by that
    /// lease, or waits for it. If requests may be retried, use a transaction.
    ///
    /// The sessions of a [coordinating](crate::node::NodeBuilder::coordinating) node need none of
    /// this.
    ///
    /// # Errors
    ///
    /// Those of [`session`](crate::LockManager::session).
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::HolderId;
    /// use tenure::node::{Node, Routing};
    ///
    /// let routing = Routing::Hashed { slots: 16 };
    /// let (a, b) = (Node::new("jobs", routing)?, Node::new("jobs", routing)?);
    /// let (id, ttl) = (HolderId::new(7, 1), Duration::from_secs(30));
    /// a.open(0..16, 1)?;
    /// let token = a.session_by_id(id, ttl)?.try_acquire("report")?.detach();
    ///
    /// a.freeze(0..16)?;
    /// b.import(&a.export(0..16, 2)?, 2)?;
    /// a.close(0..16)?;
    ///
    /// b.session_by_id(id, ttl)?.keep_alive()?;
    /// b.validate("report", token)?;
    /// b.session_by_id(id, ttl)?.close()?;
    /// assert!(b.is_empty());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn session_by_id(&self, id: HolderId, ttl: Duration) -> Result<Session<'_>, AcquireError> {
        self.locks.session_of(id, ttl)
    }
}
