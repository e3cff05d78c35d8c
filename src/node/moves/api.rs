//! The methods of a node that change its shards.

use std::slice::from_ref;

use crate::node::{Export, Node, ShardError, Span};
use crate::types::Epoch;

/// # Changing shards
///
/// Your consensus, or a [cluster](crate::node::cluster), decides which node has a shard, and gives
/// each decision an *epoch*. For each key, later decisions need higher epochs, and no two nodes may
/// be given the same one. A shard's tokens are then above those of all its earlier epochs, on
/// whichever node.
///
/// - **Never use an epoch twice for the same key.** A node refuses an epoch that is not above its
///   last one, but it forgets that at a restart, and knows nothing of other nodes. Shards at epochs
///   3 and 8 merge at 9 or higher. Different shards may have unrelated epochs.
/// - **[Raise the epoch](Self::raise_epoch) before its tokens run out.** Otherwise grants fail with
///   `EpochExhausted`.
///
/// A node remembers the epochs of its closed shards, until the process ends. One call at a time
/// changes shards; the others wait for it. Operations on leases never do.
///
/// All these methods fail with [`BadSpan`](ShardError::BadSpan) if the span does not fit the
/// routing, and with [`BadEpoch`](ShardError::BadEpoch) if the epoch is out of range. Those that
/// name a shard need its exact span, and fail with [`Overlaps`](ShardError::Overlaps) or
/// [`NotInState`](ShardError::NotInState) otherwise.
///
/// On [the node of a cluster](crate::node::cluster::Cluster::node), a group or a client they all
/// fail with [`Managed`](ShardError::Managed): ask the cluster for the change. For the shards of a
/// [`LogReplica`](crate::node::LogReplica) they fail with
/// [`ManagedByLog`](ShardError::ManagedByLog), and so does any `open` or `import` on its node.
///
/// [`Export`] shows a move. After a crash, open the shard on another node:
///
/// ```
/// use std::time::Duration;
/// use tenure::node::{Node, Routing};
///
/// let (routing, ttl) = (Routing::Hashed { slots: 16 }, Duration::from_secs(30));
/// let (old, new) = (Node::new("bank", routing)?, Node::new("bank", routing)?);
/// old.open(0..16, 1)?;
/// new.open(0..16, 2)?; // `old` is only partitioned, and does not hear of this
///
/// let lease = new.try_acquire("alice", 1, ttl)?;
/// let stale = old.try_acquire("alice", 2, ttl)?;
/// assert!(stale.token() < lease.token()); // so a resource refuses it
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// To rule out the second holder too, give the nodes [terms](Self#terms).
impl Node {
    /// Opens a shard without leases, at `epoch`. Takes time in its slots, and in the logarithm of
    /// the shards.
    ///
    /// Only a [log](crate::node::LogReplica) keeps the leases of a node that has crashed. Without
    /// one, their holders are fenced by the higher tokens. To keep a key from two holders as well,
    /// wait for the end of that node's [term](Self::extend_term), or for its longest TTL.
    ///
    /// # Errors
    ///
    /// [`StaleEpoch`](ShardError::StaleEpoch) if a part of the span has had that epoch here, or a
    /// higher one. [`Overlaps`](ShardError::Overlaps) if a part of it is open or frozen.
    pub fn open(&self, span: impl Into<Span>, epoch: u64) -> Result<(), ShardError> {
        self.opener()?.open(&span.into(), Epoch(epoch))
    }

    /// Closes a shard that is open or frozen. Its waiters fail with `NotServed`. Its leases end,
    /// unless it was exported or has a journal.
    ///
    /// Reads the whole table, unless the shard is frozen or the node has an
    /// [index](crate::node::NodeBuilder::index_shards).
    ///
    /// # Errors
    ///
    /// [`NotInState`](ShardError::NotInState) if it is closed.
    pub fn close(&self, span: impl Into<Span>) -> Result<(), ShardError> {
        self.close_all(&[span.into()])
    }

    /// Closes several shards, and reads the table only once.
    ///
    /// # Errors
    ///
    /// Those of [`close`](Self::close) for any of them. Then none is closed.
    pub fn close_all(&self, spans: &[Span]) -> Result<(), ShardError> {
        self.changer(spans)?.close(spans)
    }

    /// Gives an open shard a higher epoch, and so fresh tokens. Its leases, guards and waiters
    /// continue.
    ///
    /// Call it before [`tokens_left`](crate::node::ShardInfo::tokens_left) reaches zero.
    ///
    /// While the shard's [term](Self::extend_term) has lapsed, an epoch that skips one ends its
    /// leases: another node may have had that epoch. The same holds for a split and a merge. With a
    /// journal, the call fails with [`NoAuthority`](ShardError::NoAuthority) instead: close the
    /// shard, and lead it again.
    ///
    /// # Errors
    ///
    /// [`StaleEpoch`](ShardError::StaleEpoch) if the epoch is not above the shard's.
    pub fn raise_epoch(&self, span: impl Into<Span>, epoch: u64) -> Result<(), ShardError> {
        let span = &span.into();
        self.changer(from_ref(span))?
            .reshape([span], [span], span, Epoch(epoch))
    }

    /// Splits an open shard into these two parts, at a higher epoch. Its leases, guards and waiters
    /// continue, and no call is refused meanwhile.
    ///
    /// Touches no lease, unless there is a [limit](crate::node::NodeBuilder::max_leases_per_shard)
    /// on them.
    ///
    /// # Errors
    ///
    /// [`StaleEpoch`](ShardError::StaleEpoch) if the epoch is not above the shard's.
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::node::{Node, Routing, Span};
    ///
    /// let node = Node::new("bank", Routing::Ranges)?;
    /// node.open(Span::keys("", ""), 1)?;
    /// let lease = node.try_acquire("zoe", 1, Duration::from_secs(30))?;
    /// node.split(Span::keys("", "m"), Span::keys("m", ""), 2)?;
    /// assert!(lease.is_live());
    /// assert_eq!(node.route("zoe").map(|shard| shard.span), Some(Span::keys("m", "")));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn split(
        &self,
        left: impl Into<Span>,
        right: impl Into<Span>,
        epoch: u64,
    ) -> Result<(), ShardError> {
        let left = &left.into();
        let right = &right.into();
        let whole = &left.join_or_fail(right)?;
        self.changer(from_ref(whole))?
            .reshape([whole], [left, right], whole, Epoch(epoch))
    }

    /// Merges two adjacent open shards, at a higher epoch. Otherwise like [`split`](Self::split).
    ///
    /// To merge shards of two nodes, move one of them first.
    ///
    /// # Errors
    ///
    /// [`StaleEpoch`](ShardError::StaleEpoch) if the epoch is not above both of theirs.
    /// [`OtherJournal`](ShardError::OtherJournal) unless both have the same journal, or none.
    pub fn merge(
        &self,
        left: impl Into<Span>,
        right: impl Into<Span>,
        epoch: u64,
    ) -> Result<(), ShardError> {
        let left = &left.into();
        let right = &right.into();
        let whole = &left.join_or_fail(right)?;
        self.changer(from_ref(whole))?
            .reshape([left, right], [whole], whole, Epoch(epoch))
    }

    /// Freezes an open shard: the first step of a move.
    ///
    /// Later grants and calls by token fail with `NotServed`. Its waiters stay in their queues.
    /// Guards, transactions and sessions continue with their locks, and so does automatic renewal,
    /// however long the freeze lasts.
    ///
    /// Reads the whole table, unless the node has an
    /// [index](crate::node::NodeBuilder::index_shards). Takes 16 bytes for each key of the shard.
    /// In async code, use a thread that may block if the node has very many leases.
    ///
    /// # Errors
    ///
    /// [`NotInState`](ShardError::NotInState) if it is not open, and
    /// [`OutOfMemory`](ShardError::OutOfMemory).
    pub fn freeze(&self, span: impl Into<Span>) -> Result<(), ShardError> {
        self.freeze_all(&[span.into()])
    }

    /// Freezes several shards, and reads the table only once.
    ///
    /// # Errors
    ///
    /// Those of [`freeze`](Self::freeze) for any of them.
    pub fn freeze_all(&self, spans: &[Span]) -> Result<(), ShardError> {
        self.changer(spans)?.freeze(spans)
    }

    /// Returns the leases of a frozen shard, for an [import](Self::import) at `next_epoch`. It may
    /// be called again.
    ///
    /// The shard stays frozen. [Close](Self::close) it once the move is decided, or
    /// [thaw](Self::thaw) it.
    ///
    /// Each call that has succeeded is in the export. From now on this node confirms nothing about
    /// these locks: their local guards fail with `NotServed` or `Moved`.
    ///
    /// # Errors
    ///
    /// [`NotInState`](ShardError::NotInState) if it is not frozen.
    /// [`StaleEpoch`](ShardError::StaleEpoch) if `next_epoch` is not above the shard's.
    pub fn export(&self, span: impl Into<Span>, next_epoch: u64) -> Result<Export, ShardError> {
        let span = &span.into();
        let shard = self
            .changer(from_ref(span))?
            .export(span, Epoch(next_epoch))?;
        Ok(Export::new(self.fingerprint, shard))
    }

    /// Cancels a move: opens a frozen shard again, at `epoch`, with its leases, their guards and
    /// its waiters.
    ///
    /// If the shard was not exported, it may keep its epoch. Otherwise the epoch has to be above
    /// that of each export, which makes these stale. Thaw only once it is decided that no node
    /// imports them.
    ///
    /// # Errors
    ///
    /// [`NotInState`](ShardError::NotInState) if it is not frozen, and
    /// [`StaleEpoch`](ShardError::StaleEpoch).
    pub fn thaw(&self, span: impl Into<Span>, epoch: u64) -> Result<(), ShardError> {
        let span = &span.into();
        self.changer(from_ref(span))?.thaw(span, Epoch(epoch))
    }

    /// Opens the shard of an export at `epoch`, with its leases. Takes time in their number.
    ///
    /// Pass the epoch that was decided for this move, so that the export of a move that was
    /// cancelled is refused.
    ///
    /// Each lease keeps its token, owner, mode, holds, lock-delay, minimum hold and automatic
    /// renewal. Its remaining time counts from now. The guards of a coordinating node go on with
    /// their locks. Other holders continue by token, or [resume](crate::Transaction::resume) them.
    ///
    /// # Errors
    ///
    /// - [`ForeignExport`](ShardError::ForeignExport) if it is of another cluster.
    /// - [`WrongEpoch`](ShardError::WrongEpoch) if it was made for another epoch.
    /// - [`RepeatedExport`](ShardError::RepeatedExport) and
    ///   [`StaleExport`](ShardError::StaleExport) if this node has had it, or knows of a later
    ///   epoch.
    /// - [`Overlaps`](ShardError::Overlaps) if a part of its span is open or frozen here.
    /// - [`Malformed`](ShardError::Malformed), [`NoAuthority`](ShardError::NoAuthority) and
    ///   [`OutOfMemory`](ShardError::OutOfMemory).
    pub fn import(&self, export: &Export, epoch: u64) -> Result<(), ShardError> {
        let changer = self.opener()?;
        if export.fingerprint != self.fingerprint {
            return Err(ShardError::ForeignExport);
        }
        let exported_for = export.epoch();
        if epoch != exported_for {
            return Err(ShardError::WrongEpoch {
                epoch,
                exported_for,
            });
        }
        changer.import(&export.shard)
    }
}
