//! The options of a node.

use std::time::Duration;

use super::label::{cut_label, default_label};
use super::server::NodeServer;
use super::{HandleOrigin, Node, Routing, seam};
use crate::clock::limits::Drift;
use crate::error::BuildError;
use crate::manager::Builder;
use crate::routing::{EPOCH_BITS, NodeRoutes};
use crate::types::{HashSeed, KeyHash};

/// # Creating a node
impl Node {
    /// Returns a builder for a node with other options.
    pub fn builder(cluster: &str, routing: Routing) -> NodeBuilder {
        NodeBuilder::new(cluster, routing)
    }

    /// Creates a node of the cluster with that name, with the default options. No shard is open
    /// yet.
    ///
    /// # Errors
    ///
    /// Those of [`NodeBuilder::build`].
    pub fn new(cluster: &str, routing: Routing) -> Result<Self, BuildError> {
        Self::builder(cluster, routing).build()
    }
}

/// The options of a [`Node`], made by [`Node::builder`].
///
/// ```
/// use tenure::LockManager;
/// use tenure::node::{Node, Routing};
///
/// let node = Node::builder("bank", Routing::Hashed { slots: 16_384 })
///     .locks(LockManager::builder().deadlock_detection(64))
///     .max_leases_per_shard(100_000)
///     .build()?;
/// assert!(node.shards().is_empty());
/// # Ok::<(), tenure::BuildError>(())
/// ```
#[must_use = "a builder does nothing until `build`"]
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct NodeBuilder {
    cluster: String,
    label: Option<String>,
    routing: Routing,
    locks: Builder,
    epoch_bits: u32,
    has_spare_epochs: bool,
    limit: Option<usize>,
    has_term: bool,
    has_shard_terms: bool,
    indexes_shards: bool,
    grants: Grants,
    key_names: Option<bool>,
    tokio_time: bool,
    clock_drift: f64,
    max_wait: Duration,
    max_pending_requests: usize,
}

/// How the guards of a node get their locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Grants {
    /// Lock-free, and by the coordinator from the node's first log on.
    DurableIfReplicated,
    Coordinated,
    BeforeDurable,
}

impl NodeBuilder {
    pub(super) fn new(cluster: &str, routing: Routing) -> Self {
        Self {
            cluster: cluster.to_owned(),
            label: None,
            routing,
            locks: Builder::default(),
            epoch_bits: 20,
            has_spare_epochs: false,
            limit: None,
            has_term: false,
            has_shard_terms: false,
            indexes_shards: false,
            grants: Grants::DurableIfReplicated,
            key_names: None,
            tokio_time: false,
            clock_drift: 0.01,
            max_wait: Duration::from_secs(60),
            max_pending_requests: 1 << 18,
        }
    }
}

/// # Building
impl NodeBuilder {
    /// Sets the options of the node's manager: its clock, its limits, deadlock detection and so on.
    /// It can't have a [`reservation`](Builder::reservation), since tokens come from epochs.
    ///
    /// All nodes need one [`key_hash`](Builder::key_hash) and one
    /// [`hash_seed`](Builder::hash_seed). By default the seed follows from the cluster's name. Set
    /// a secret one if clients must not be able to search for two names that share a lock or a
    /// space: see [security](crate::manual::security).
    pub fn locks(mut self, locks: Builder) -> Self {
        self.locks = locks;
        self
    }

    /// Gives the node a name for operators, such as that of its host or its service. Default: eight
    /// hexadecimal digits, which differ from one start to the next.
    ///
    /// [Lists](Node::inspect) show it for the locks that the node serves or has asked for. So a
    /// coordinator sends it with each request. Labels need not be unique, and no call is routed by
    /// one. A label is cut to 128 bytes.
    ///
    /// ```
    /// use tenure::node::{Node, Routing};
    ///
    /// let node = Node::builder("bank", Routing::Ranges).label("billing-2").build()?;
    /// assert_eq!(node.label(), "billing-2");
    /// # Ok::<(), tenure::BuildError>(())
    /// ```
    pub fn label(mut self, label: impl Into<String>) -> Self {
        self.label = Some(cut_label(&label.into()).to_owned());
        self
    }

    /// Sets the label, unless the user has chosen one.
    pub(in crate::node) fn label_or(self, default: &str) -> Self {
        match self.label {
            Some(_) => self,
            None => self.label(default),
        }
    }

    /// Follows Tokio's clock and starts no thread, whichever clock [`locks`](Self::locks) has: see
    /// [`Builder::tokio_time`]. Needs the feature `tokio`.
    #[cfg(feature = "tokio")]
    pub fn tokio_time(mut self) -> Self {
        self.tokio_time = true;
        self
    }

    /// Builds the node, and starts its driver thread.
    ///
    /// # Errors
    ///
    /// [`BuildError::Node`] if an option of the node is out of range, and the errors of
    /// [`Builder::build`].
    pub fn build(mut self) -> Result<Node, BuildError> {
        if let Some(reason) = self.bad_option() {
            return Err(BuildError::Node { reason });
        }
        // Exports store the fingerprint, and keys that were made under the seed. Neither may change
        // between versions.
        let of_name = HashSeed::new(0).derive(self.cluster.as_bytes());
        let hash = self.locks.given_hash().unwrap_or_default();
        let seed = self
            .locks
            .given_seed()
            .unwrap_or(of_name)
            .with_key_hash(hash);
        let kind: u32 = match self.routing {
            Routing::Hashed { .. } => 1,
            Routing::Caller { .. } => 2,
            Routing::Ranges => 3,
        };
        let settings = [kind, self.routing.slots(), self.epoch_bits].map(u32::to_le_bytes);
        let label: &[u8] = match hash {
            KeyHash::SipHash => b"tenure: node",
            KeyHash::Xxh3 => b"tenure: XXH3 node",
        };
        let identity = [label, settings.as_flattened(), self.cluster.as_bytes()];
        let mut routes = NodeRoutes::new(self.routing, self.epoch_bits, self.limit);
        if self.indexes_shards {
            routes = routes.and_then(NodeRoutes::indexing_shards);
        }
        let mut routes = routes.ok_or(BuildError::OutOfMemory)?;
        routes.has_spare_epochs = self.has_spare_epochs;
        routes.drift = Drift::new(self.clock_drift).ok_or(BuildError::Node {
            reason: "choose a `clock_drift` from 0 to 0.5, such as 0.01 for 1 %",
        })?;
        let terms = (self.has_term, self.has_shard_terms);
        self.locks.tokio_time |= self.tokio_time;
        let locks = self.locks.build_for_node(seed, routes, terms)?;
        let fingerprint = seed.derive(&identity.concat()).get();
        let logs = std::sync::Arc::default();
        let origin = locks.engine().origin;
        let given = self.label.clone();
        let label = self.label.unwrap_or_else(|| default_label(origin));
        let holders = seam::attach(locks.engine(), &label);
        let node = Node {
            server: NodeServer::attach(
                locks.engine(),
                &holders,
                &logs,
                (self.routing, fingerprint),
                given,
                self.max_wait,
                self.max_pending_requests,
            ),
            fingerprint,
            holders,
            locks,
            logs,
            retry_throttle: std::sync::Arc::default(),
            routing: self.routing,
            name: self.cluster.into(),
            label: label.into(),
            origin: HandleOrigin::Builder,
            grants: self.grants,
        };
        if let Some(keeps) = self.key_names {
            node.keep_names(keeps);
        }
        if self.grants == Grants::Coordinated {
            node.start_coordinating();
        }
        Ok(node)
    }
}

/// # Locks on other nodes
impl NodeBuilder {
    /// Lets the node's transactions, sessions and leases lock any key or range, whichever node
    /// serves it. That is the default for a member of a [cluster](super::cluster), and for a node
    /// with a [`LogReplica`](super::LogReplica). Any other node grants its own keys lock-free, and
    /// fails with `NotServed` for those of other nodes.
    ///
    /// A node without shards is then a client. The other nodes need no option. Carry the messages
    /// with [`Node::forward_with`]; a [cluster](super::cluster) and [the
    /// network](crate::manual::network) do that by themselves.
    ///
    /// Each call that needs a shard then waits for its answer, so a task uses the forms that end in
    /// `_async`. Keys of this node take the same path without the network, and are not lock-free.
    /// The manual says [what a caller is told](crate::manual::remote_locks).
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::AcquireError;
    /// use tenure::node::{Node, Routing};
    ///
    /// let client = Node::builder("bank", Routing::Hashed { slots: 16 }).coordinating().build()?;
    /// let refused = client.try_acquire("alice", 1, Duration::from_secs(30));
    /// assert!(matches!(refused, Err(AcquireError::NotForwarding)));
    /// # Ok::<(), tenure::BuildError>(())
    /// ```
    ///
    /// # Losses and ends
    ///
    /// - Without a journal, no deadline is beyond the [term](Node#terms) of the key's node. The
    ///   coordinator checks a lock with a longer TTL twice in each term, and its `deadline` moves
    ///   on.
    /// - A guard is over once its own deadline has passed. It learns of another node's renewal by
    ///   token only from a pending `lost`, or from a call before that deadline.
    /// - A deposed leader reports no loss, true or false. `lost` then waits until that node learns
    ///   of its successor, until the next renewal, or until the deadline.
    /// - A watch by token has no guard, and may resolve up to 250 ms late if its node falls silent.
    /// - A renewal gives up after a third of its TTL, to leave time for the next one.
    /// - After a drop, the coordinator tries to free the locks for two TTLs, up to five minutes.
    /// - The waiters of a crashed coordinator leave their queues within six seconds. One whose turn
    ///   comes before may still get the key, which is then locked for one TTL.
    /// - A session expires unless, within each TTL, the shards of all its leases answer one
    ///   heartbeat.
    /// - A shard remembers the end of a holder for one TTL. A request that the network delays for
    ///   longer may be granted, and block its key for one more TTL.
    ///
    /// # Calls by key and token
    ///
    /// Each takes effect once, however often the coordinator retries it: the shard keeps its result
    /// for twice the call's timeout. With a journal the answer is durable, also that of `holder`.
    ///
    /// # Waits and deadlocks
    ///
    /// - After a move or a failover, the next node waits 20 to 270 ms for the waiters of a key, and
    ///   puts them before newcomers. A waiter that returns later may find that the key has gone to
    ///   another one.
    /// - A transaction that asks again within 5 ms of each timeout keeps its place in the queue.
    /// - A range across shards waits in all of them, and holds none of its pieces meanwhile. It
    ///   counts as a waiter in each. A queue of hundreds of such ranges is costly.
    /// - The victim of a deadlock follows the `deadlock_victim` of the coordinator that has closed
    ///   the cycle, or that of the key's node if the coordinator has the default. It is no
    ///   `acquire_all`, unless the key's node has `deadlock_detection`.
    /// - Ages start from the time of day. A wrong clock can change a victim or a turn, and nothing
    ///   else.
    /// - A cycle that has just ended may still get a victim, and overlapping cycles may each get
    ///   one.
    /// - Detection may take a few seconds after a move or a failover, behind ranges across shards,
    ///   or if a transaction without a coordinator closes the cycle. On a node with over 1,000
    ///   waiting holders, it takes a round trip for each wait.
    /// - Under wound-wait, a node tells the coordinator of a wound, which then frees the locks on
    ///   all other nodes. That takes up to a second more after a move. Neither wound-wait nor
    ///   wait-die applies to a wait behind a range that waits across shards.
    ///
    /// # Differences from a single manager
    ///
    /// These are the details of the [list in the
    /// manual](crate::manual::remote_locks#differences-from-a-single-manager).
    ///
    /// 1. The last replies decide a guard's `deadline`, a session's `len`, a further request for a
    ///    key that a transaction has, and the `InSession` of `renew`. `mode` leaves out the holds
    ///    without a guard on this node. A grant may be revoked before it is polled, and has its
    ///    `lock_delay` even if it is never taken. After a cancelled upgrade, the shard may list a
    ///    newer token. After a renewal that was answered too late, the shard keeps the lease for
    ///    that TTL. Another node's change reaches the `deadline` only while `lost` is pending.
    /// 2. A request misses a loss in another shard. A failed `lock_all`, `prepare` or renewal may
    ///    have changed some locks. A try behind a waiting range may name that range. `at_least`
    ///    skips 2^20 tokens at most, and an unknown token may be `Expired`. A pool's members are
    ///    not in the order of joining. Under `Ranges`, a long key needs its name.
    /// 3. A cycle through a lease, a permit or a limit of capacity lasts until `max_wait`, even
    ///    with `deadlock_detection`. A wait keeps its place between two timeouts only in a loop.
    /// 4. `prepare` renews too. Another node's `set_ttl` does not stop `auto_renew`.
    /// 5. Each acquisition of a reentrant lease is a *hold*. A guard may end with the TTL of its
    ///    own hold, while other holds keep the lease. A release by token may end another hold than
    ///    on a manager. It may wait until a guard on another node is dropped or detached.
    /// 6. No reentrant request enters a lease after its `transfer`, since its new owner may be on
    ///    any coordinator. The search for deadlocks does not follow it either.
    /// 7. `lost` by token may resolve at any time after an upgrade.
    /// 8. Checkpoints, calls by token for a range, and the outcomes that a `Once`
    ///    keeps in memory are also about one node. Other nodes learn only that an operation is
    ///    done, unless it [shares](crate::recipes::Once::share_outcomes) its outcomes.
    ///
    /// # Limits
    ///
    /// A transaction or a set has up to 100,000 locks. A position, a bound of a range, or a key
    /// under [`Routing::Ranges`] has up to 1 MiB. Beyond that, a request fails at once with
    /// [`TooManyLocks`](crate::AcquireError::TooManyLocks) or
    /// [`KeyTooLong`](crate::AcquireError::KeyTooLong).
    ///
    /// # Cost
    ///
    /// | call | requests |
    /// |---|---|
    /// | `lock_all` of free keys, `prepare`, `commit`, a heartbeat, a drop | one to each node |
    /// | a key that the transaction has in that mode | none |
    /// | one lock, a renewal, a release, `is_live`, a call by key or token | one |
    /// | a refusal, `unlock`, the upgrade of a lease | two |
    /// | the renewal of all leases with `auto_renew` and one TTL | one to each node |
    /// | a range across nodes | two, and then one to each node |
    /// | a wait, an observer | one |
    /// | a wait of a transaction with other locks | also a few to each of their nodes |
    /// | `lost` | one to each node; all watches in a shard share a further one, which waits |
    /// | `lost` by token | also a check whenever half of the known time has passed |
    ///
    /// A request has up to 2,048 locks or 256 KiB. A heartbeat, `prepare` or commit sends a digest
    /// or the shards in place of the locks. It names them in a second request only after a change,
    /// such as a move. With a journal, each call but a transaction's grant waits for one commit.
    ///
    /// So the heartbeat of a session, or of the leases with `auto_renew` and one TTL, does not grow
    /// with their number. These are the exceptions:
    ///
    /// - It names a lease once after its grant, after a change such as a `renew`, and after a move
    ///   or failover of its shard.
    /// - It names all leases on a node once, if over 1,024 of them have changed since the last
    ///   heartbeat.
    /// - It always names a transaction, the keys of an `acquire_all`, a lease that was entered
    ///   again, and one near its `max_hold`.
    ///
    /// A drop is cheaper than `release`. It usually shares the next write of the key's node, for
    /// which it waits up to 20 ms.
    ///
    /// A shard remembers each ended lease of a coordinator for a TTL.
    pub fn coordinating(mut self) -> Self {
        self.grants = Grants::Coordinated;
        self
    }

    /// Sets for how long a request of a [coordinating](Self::coordinating) node waits for its
    /// locks, on the node's clock. Default: a minute. `Duration::MAX` sets no limit.
    ///
    /// That includes round trips, and the time for which a shard has no leader.
    /// The request then fails with [`TimedOut`](crate::AcquireError::TimedOut). If its owner asks
    /// for that key again within two seconds, it keeps its turn.
    ///
    /// The limit does not apply to a campaign, nor to a call with a timeout of its own, such as
    /// [`wait_timeout`](crate::Acquire::wait_timeout).
    pub fn max_wait(mut self, limit: Duration) -> Self {
        self.max_wait = limit;
        self
    }

    /// Sets by how much the rates of the nodes' clocks may differ, as a fraction from 0 to 0.5.
    /// Default: 0.01, which is 1 %.
    ///
    /// A lock may expire on another clock than that of its holder. So the node takes this part off
    /// each time that it promises for another node: the deadlines of a
    /// [coordinator](Self::coordinating), and the result of [`durable`](crate::Lease::durable).
    /// With the default, a holder counts on 29.7 s of a TTL of 30 s. The key stays locked for the
    /// whole TTL.
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::node::{Node, Routing};
    /// use tenure::{LockManager, ManualClock};
    ///
    /// let builder = Node::builder("bank", Routing::Hashed { slots: 1 }).clock_drift(0.05);
    /// let locks = LockManager::builder().clock(ManualClock::new());
    /// let node = builder.locks(locks).coordinating().build()?;
    /// node.open(0..1, 1)?;
    /// let lease = node.try_acquire("alice", 1, Duration::from_secs(100))?;
    /// assert_eq!(lease.deadline(), node.now().saturating_add(Duration::from_secs(95)));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn clock_drift(mut self, fraction: f64) -> Self {
        self.clock_drift = fraction;
        self
    }

    /// Sets whether the node keeps the names of the keys that coordinators lock on it, so that
    /// [lists](Node::inspect) show no hashes. Default: only if it is a member of a
    /// [cluster](super::cluster), listens on the network, or has
    /// [`introspection`](Builder::introspection).
    ///
    /// A coordinator sends the first 160 bytes of each name that its key does not have, unless it
    /// has found that no node keeps them. With `false`, it never sends any: set that if they are
    /// secret. [`Routing::Ranges`] and the node's own `introspection` use names in any case. The
    /// manual has [the cost](crate::manual::inspection#costs).
    pub fn key_names(mut self, keeps: bool) -> Self {
        self.key_names = Some(keeps);
        self
    }

    /// Lets a member of a cluster, or a node with a log, grant its own keys lock-free, **before
    /// they are durable**. Default: it [coordinates](Self::coordinating), and returns a lease only
    /// once that has committed.
    ///
    /// A failover undoes each grant that has not committed. The next leader may then give the key
    /// to a second holder, while the first one has time left. So write only after
    /// [`durable`](crate::Lease::durable), [`flush`](Node::flush) or `prepare` has succeeded. Use
    /// it to take many locks, and wait once for all of them.
    ///
    /// The keys of other nodes fail with `NotServed`. A guard ends when its shard leaves the node,
    /// and its lease lives on by token. Of this option and `coordinating`, the later one counts.
    ///
    /// The automatic renewal of a lease or a transaction moves with the lock. That of a session or
    /// a `MultiLease` does not. A guard works again if the move is cancelled, or if the shard
    /// returns.
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::node::{LogReplica, Node, Routing};
    ///
    /// let node = Node::builder("bank", Routing::Hashed { slots: 16 });
    /// let node = node.grant_before_durable().build()?;
    /// let replica = LogReplica::new(&node, 1, 0..16)?;
    /// let mut index = 0;
    /// let mut commit = || {
    ///     while let Some(proposal) = replica.next_proposal().now() {
    ///         index += 1; // your log commits it here
    ///         replica.apply(index, proposal.bytes()).expect("it is the next entry");
    ///     }
    /// };
    /// replica.elected(0);
    /// commit();
    ///
    /// let lease = node.try_acquire("alice", 1, Duration::from_secs(30))?; // not durable yet
    /// let durable = lease.durable();
    /// commit();
    /// durable.wait()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn grant_before_durable(mut self) -> Self {
        self.grants = Grants::BeforeDurable;
        self
    }

    /// Coordinates, unless the user has chosen otherwise.
    pub(in crate::node) fn coordinating_by_default(self) -> Self {
        match self.grants {
            Grants::DurableIfReplicated => self.coordinating(),
            Grants::Coordinated | Grants::BeforeDurable => self,
        }
    }
}

/// # Limits
impl NodeBuilder {
    /// Sets the number of leases that one shard may have. Default: no limit.
    ///
    /// At the limit, an acquisition first reclaims expired leases. Then it fails with
    /// [`ShardFull`](crate::AcquireError::ShardFull), and so does a waiter whose turn comes. An
    /// import or a merge may take a shard above the limit: no lease is dropped.
    ///
    /// Each grant and each end then takes one more compare-and-swap, on a word of its slot. They
    /// take a lock of the shard instead under [`Routing::Ranges`], near the limit of a shard with
    /// several slots, or if it has more slots than the limit.
    pub fn max_leases_per_shard(mut self, leases: usize) -> Self {
        self.limit = Some(leases);
        self
    }

    /// Sets how many requests of coordinators may wait on this node, for a lock or for a commit.
    /// Default: 262,144.
    ///
    /// At the limit, requests for further locks fail with
    /// [`Overloaded`](crate::AcquireError::Overloaded). Renewals and releases are taken up to twice
    /// the limit, and have to wait beyond that. See [overload](crate::manual::overload).
    ///
    /// # A slow node
    ///
    /// Apart from this option, a node limits the requests for new locks that each coordinator may
    /// have under way. It lowers that limit while its messages arrive over 200 ms late. Further
    /// requests wait on the coordinator, but not those of a transaction with a lock on that node.
    ///
    /// They fail with `Overloaded` once callers give up before their requests are sent, or if a
    /// request would wait for half the call timeout. If the node does not answer at all, a wait
    /// goes on, and a try fails with `Unanswered` after the call timeout.
    ///
    /// While a node is slow, a coordinator sends only one exclusive wait for each key, and keeps
    /// the others back. No list shows those, and a later caller of another coordinator may pass
    /// them.
    ///
    /// With very many clients, the node asks each one to pause for up to 8 s between its requests.
    /// A failover or a dead client is then noticed later.
    pub fn max_pending_requests(mut self, requests: usize) -> Self {
        self.max_pending_requests = requests;
        self
    }

    /// The advice for the first option that is out of range.
    fn bad_option(&self) -> Option<&'static str> {
        if !self.routing.is_valid() {
            Some("choose from 1 to 16,777,216 slots")
        } else if !EPOCH_BITS.contains(&self.epoch_bits) {
            Some("choose from 8 to 24 `epoch_bits`")
        } else if self.limit == Some(0) {
            Some("`max_leases_per_shard` has to be 1 or more")
        } else if self.max_pending_requests == 0 {
            Some("`max_pending_requests` has to be 1 or more")
        } else if self.locks.has_reservation() {
            Some("its tokens come from epochs, so leave out the `reservation`")
        } else {
            None
        }
    }
}

/// # Shards and epochs
impl NodeBuilder {
    /// Keeps an index of the keys by shard. Default: none.
    ///
    /// With it, a freeze, a close and [`Shard::stats`](super::Shard::stats) take time in the leases
    /// of their shards. Without it, each such call reads the node's whole table. Choose it if a
    /// node with many leases often moves small shards one by one. The nodes of a cluster may differ
    /// in this.
    ///
    /// Each grant then takes one of 32 mutexes, and so is no longer lock-free. Releases and
    /// renewals don't touch the index. A key in use takes about 80 bytes more, and a copy of its
    /// name if that is long and the node routes by ranges. See
    /// [performance](crate::manual::performance) for the times.
    ///
    /// ```
    /// use tenure::node::{Node, Routing};
    ///
    /// let node = Node::builder("bank", Routing::Hashed { slots: 16_384 }).index_shards().build()?;
    /// # Ok::<(), tenure::BuildError>(())
    /// ```
    pub fn index_shards(mut self) -> Self {
        self.indexes_shards = true;
        self
    }

    /// Sets how many of a token's 63 bits are the epoch of its shard, from 8 to 24. Default: 20.
    /// All nodes need the same, for as long as any resource remembers a token.
    ///
    /// The default gives a shard a million epochs, with some 2^42 to 2^43 tokens each. The node's
    /// busiest key uses them up for all of its shards: in 50 days at a million grants a second.
    /// Each further bit halves that, and doubles the epochs.
    pub fn epoch_bits(mut self, bits: u32) -> Self {
        self.epoch_bits = bits;
        self
    }

    /// Gives each shard 65,536 more epochs, with higher tokens. Default: they are held back.
    ///
    /// Set it when a [check](Node::check_epochs) warns, and restart the nodes one at a time. Locks
    /// and stored data stay as they are. It also revives a shard that has run out of epochs. The
    /// nodes may differ in this option, but only those that have it can serve a spare epoch.
    ///
    /// A member of a cluster without this option stops if it is given a spare epoch. So after the
    /// last regular epoch, restart all nodes.
    ///
    /// The check warns again when half of the spare epochs are used. After the last one, tokens
    /// have no bits left. Then start a new cluster once all locks have ended, and reset the tokens
    /// that your resources have stored.
    ///
    /// A spare epoch has 2^38 to 2^39 tokens, as with 24 [`epoch_bits`](Self::epoch_bits).
    ///
    /// ```
    /// use tenure::node::{Node, Routing};
    ///
    /// let node = Node::builder("bank", Routing::Ranges).spare_epochs().build()?;
    /// assert_eq!(node.max_epoch(), 1_040_383 + 65_536);
    /// # Ok::<(), tenure::BuildError>(())
    /// ```
    pub fn spare_epochs(mut self) -> Self {
        self.has_spare_epochs = true;
        self
    }
}

/// # Terms of your own
impl NodeBuilder {
    /// Lets the node grant only under an authority lease, its *term*, which [`Node::extend_term`]
    /// prolongs. It starts without one.
    pub fn with_term(mut self) -> Self {
        self.has_term = true;
        self
    }

    /// Lets each shard grant only during a term of its own, which [`Node::extend_shard_term`]
    /// prolongs: for a node on which each shard has its own leader lease. Otherwise like
    /// [`with_term`](Self::with_term). With both, a shard needs both.
    pub fn with_shard_terms(mut self) -> Self {
        self.has_shard_terms = true;
        self
    }
}
