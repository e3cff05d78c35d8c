//! The options of a member, and the start of its threads.

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use super::journal::stream_ends::StreamEnds;
use super::map::ClusterSettings;
use super::map::record::{are_in_order, bounds};
#[cfg(feature = "network")]
use super::member::direct::Direct;
use super::member::shared::SharedMember;
#[cfg(feature = "network")]
use super::member::shared::default_call_timeout;
use super::member::term;
use super::member::worker::{PendingJoin, Worker};
use super::pending::channel;
use super::recovery::Recovery;
use super::threads::spawn;
use super::{Cluster, ClusterError, Hooks, MemberHandle, Pending, Store};
#[cfg(feature = "network")]
use crate::node::network::{BoundSocket, Network};
use crate::node::telemetry::MemberProbe;
use crate::node::{HandleOrigin, Node, NodeBuilder, Routing, Span};
use crate::types::{Epoch, SharedSort};

const DEFAULT_SHARDS: u32 = 64;
const SHORTEST_TERM: Duration = Duration::from_millis(10);
const LONGEST_TERM: Duration = Duration::from_hours(24);
const LONGEST_ADDRESS: usize = 1024;

/// The options of a member. See [`Cluster::builder`].
#[must_use = "a builder does nothing until `join` is called"]
pub struct ClusterBuilder {
    node: NodeBuilder,
    store: Arc<dyn Store>,
    address: String,
    term: Duration,
    margin: Option<Duration>,
    shards: Shards,
    first_epoch: Epoch,
    join_timeout: Duration,
    leave_timeout: Duration,
    waits_for_term: bool,
    only_routes: bool,
    /// `None` for that of the cluster.
    has_journal: Option<bool>,
    has_own_transport: bool,
    hooks: Option<Hooks>,
    #[cfg(feature = "network")]
    listens: Option<Listens>,
    /// Only tests set it: they can't use up an epoch.
    token_reserve: Option<u64>,
}

#[cfg(feature = "network")]
struct Listens {
    network: Network,
    /// `None` for the member's own.
    address: Option<String>,
}

#[derive(Debug)]
enum Shards {
    Default,
    Count(u32),
    Spans(Vec<Span>),
}

impl ClusterBuilder {
    pub(super) fn new(node: NodeBuilder, store: Arc<dyn Store>, address: String) -> Self {
        Self {
            node,
            store,
            address,
            term: Duration::from_secs(10),
            margin: None,
            shards: Shards::Default,
            first_epoch: Epoch(1),
            join_timeout: Duration::from_secs(30),
            leave_timeout: Duration::from_secs(10),
            waits_for_term: false,
            only_routes: false,
            has_journal: None,
            has_own_transport: false,
            hooks: None,
            #[cfg(feature = "network")]
            listens: None,
            token_reserve: None,
        }
    }
}

/// # Joining
impl ClusterBuilder {
    /// Makes the member listen at its address, such as `10.0.0.1:7000`, and publish that in the
    /// store. Needs the feature `network`.
    ///
    /// [Clients](Network::connect) and other members call it there, and it calls them. With the
    /// port 0, the system chooses one, and [`Cluster::address`] has it. The manual has
    /// [an example](crate::manual::cluster#write-a-member).
    #[cfg(feature = "network")]
    pub fn listen(mut self, network: &Network) -> Self {
        self.listens = Some(Listens {
            network: network.clone(),
            address: None,
        });
        self
    }

    /// Like [`listen`](Self::listen), at another address than the member's. Use it if that one is
    /// for the requests of your own protocol.
    #[cfg(feature = "network")]
    pub fn listen_at(mut self, network: &Network, address: impl Into<String>) -> Self {
        self.listens = Some(Listens {
            network: network.clone(),
            address: Some(address.into()),
        });
        self
    }

    /// Builds the node, and joins the cluster, which has to be [founded](Cluster::found) unless its
    /// store is [`Memory`](super::Memory). The first member sets the options and the shards.
    ///
    /// The answer comes when the store lists the member. Its shards follow: see
    /// [`Cluster::served`]. A member that listens takes none until callers reach it at its address,
    /// and [`Cluster::check_within`] says so.
    ///
    /// # Errors
    ///
    /// - [`ClusterError::BadOption`] or [`ClusterError::Build`] before the store is asked. So does
    ///   `ClusterError::Network`, if it can't listen.
    /// - [`ClusterError::NoTransport`], also before the store is asked, if others could not call
    ///   the member. It has to [listen](crate::manual::network), have its
    ///   [own transport](Self::own_transport), be on [`Memory`](super::Memory), or
    ///   [only route](Self::routes_only).
    /// - [`ClusterError::NoJournals`] if the store can't keep the cluster's journal.
    /// - [`ClusterError::Thread`].
    /// - [`ClusterError::Store`] if the store refuses the member, or is unavailable for too long.
    /// - [`ClusterError::NotFounded`] at once if the store has no cluster. Nothing is written then.
    /// - [`ClusterError::OtherFingerprint`] or [`ClusterError::OtherJournal`] if the member does
    ///   not fit the cluster.
    /// - [`ClusterError::AddressTaken`] if a running member listens at the same address.
    /// - [`ClusterError::OtherProtocol`] if members of an earlier release still run after two
    ///   terms.
    /// - `ClusterError::Network` also if the members that listen refuse its secret or certificate.
    /// - [`ClusterError::Damaged`] or [`ClusterError::Format`] if it can't read the store's
    ///   entries.
    /// - [`ClusterError::RolledBack`] if the store has lost data, and is yet to be
    ///   [recovered](Self::recover).
    pub fn join(self) -> Pending<Cluster> {
        let hooks = self.hooks.clone();
        if hooks.as_ref().is_some_and(|hooks| !hooks.claim()) {
            let reason = "these hooks belong to another member: give each member new ones";
            return Pending::ready(Err(ClusterError::BadOption { reason }));
        }
        self.start().unwrap_or_else(|error| {
            if let Some(hooks) = hooks {
                hooks.end(&error);
            }
            Pending::ready(Err(error))
        })
    }
}

/// # Times
impl ClusterBuilder {
    /// Sets the *term* of a member's authority lease: how long it keeps its shards without reaching
    /// the store, from 10 ms to a day. Default: 10 s.
    ///
    /// The shards of a dead member are not served for this long, unless the others can
    /// [evict](super#evictions) it. Members may have different terms, so a rolling restart changes
    /// the term. Meanwhile, a failover without a journal takes up to twice the longer one.
    pub fn term(mut self, term: Duration) -> Self {
        self.term = term;
        self
    }

    /// Sets how long before the end of its session the node stops granting leases. Default: a tenth
    /// of the term.
    ///
    /// It must be less than half of the term. It has to cover the difference that the clocks of the
    /// node and of the store can build up in one term.
    pub fn margin(mut self, margin: Duration) -> Self {
        self.margin = Some(margin);
        self
    }

    /// Makes the others wait for this member's whole term when it fails, and never
    /// [evict](super#evictions) it.
    ///
    /// Choose it if your program takes [`Cluster::routes`] or [`Cluster::owner_of`] as proof that
    /// it alone has a shard, and has no [`hooks`](Self::hooks). It also keeps the shards on a
    /// member that is paused for less than a term.
    pub fn wait_for_term(mut self) -> Self {
        self.waits_for_term = true;
        self
    }

    /// Sets how long [`join`](Self::join) keeps trying while the store is unavailable. Default: 30
    /// s.
    pub fn join_timeout(mut self, timeout: Duration) -> Self {
        self.join_timeout = timeout;
        self
    }

    /// Sets how long [`Cluster::leave`] waits, before it fails with [`ClusterError::TimedOut`].
    /// Default: 10 s.
    ///
    /// Keep it below the time after which your supervisor kills the process. Raise it for slow
    /// [hooks](Self::hooks), or millions of locks.
    pub fn leave_timeout(mut self, timeout: Duration) -> Self {
        self.leave_timeout = timeout;
        self
    }
}

/// # A new cluster
impl ClusterBuilder {
    /// Sets the number of equal shards of a new cluster. Only the first member's choice counts.
    ///
    /// Default: 64, or the number of slots if that is less. Under [`Routing::Ranges`] it is one
    /// shard, and more need [`spans`](Self::spans).
    pub fn shards(mut self, count: u32) -> Self {
        self.shards = Shards::Count(count);
        self
    }

    /// Sets the shards of a new cluster. Only the first member's choice counts. A gap between spans
    /// is never served.
    pub fn spans(mut self, spans: impl IntoIterator<Item = impl Into<Span>>) -> Self {
        self.shards = Shards::Spans(spans.into_iter().map(Into::into).collect());
        self
    }

    /// Sets the epoch at which the shards of a new cluster begin. Default: 1.
    ///
    /// Tokens are then above those of all lower epochs. After the loss of a store, call
    /// [`recover`](Self::recover), which also waits for the locks that are still held.
    pub fn first_epoch(mut self, epoch: u64) -> Self {
        self.first_epoch = Epoch(epoch);
        self
    }

    /// Selects the default of a new cluster: a [journal](super#the-journal), which keeps its locks
    /// through a crash.
    ///
    /// With this call, the member refuses an existing cluster that has none, with
    /// [`ClusterError::OtherJournal`]. Without it, the member follows the cluster.
    pub fn with_journal(mut self) -> Self {
        self.has_journal = Some(true);
        self
    }

    /// Makes a new cluster without a [journal](super#the-journal), so that no lock waits for the
    /// store. **When a member crashes, its locks are lost.**
    ///
    /// No holder is given a deadline beyond the term of its key's member. So a key still has one
    /// holder, unless the store ends a session early: then it can have two for the rest of that
    /// term. Tokens rise in any case.
    ///
    /// The member refuses an existing cluster that has a journal, with
    /// [`ClusterError::OtherJournal`]. Give the option to all members that may be the first. For
    /// lock-free grants, also choose [`NodeBuilder::grant_before_durable`].
    pub fn lose_locks_on_crash(mut self) -> Self {
        self.has_journal = Some(false);
        self
    }
}

/// # Your own protocol and state
impl ClusterBuilder {
    /// Says that your own protocol brings calls to this member, at its address. The cluster then
    /// carries none, unless the member also [listens](crate::manual::network).
    ///
    /// Your protocol can do that in two ways:
    ///
    /// - It carries the node's messages. Call [`Node::forward_with`] on [`Cluster::node`], and send
    ///   each call to the address that [`Routes::find`](super::Routes::find) has for its span.
    ///   There, pass it to [`Node::receive_with`].
    /// - It takes each request to the [owner](Cluster::owner_of) of its key, which grants the lock.
    ///   For the key of another member, a node that coordinates says `NotForwarding`, and one that
    ///   [does not](NodeBuilder::grant_before_durable) says `NotServed`.
    pub fn own_transport(mut self) -> Self {
        self.has_own_transport = true;
        self
    }

    /// Makes a member that takes no shard. It knows the routes, and may move, split and merge the
    /// shards of the others.
    ///
    /// No member calls it, so it joins without a transport too. Its own calls about locks then fail
    /// with [`NotForwarding`](crate::AcquireError::NotForwarding). A program that only takes locks
    /// is better off as a [client](crate::manual::network), which needs no store.
    pub fn routes_only(mut self) -> Self {
        self.only_routes = true;
        self
    }

    /// Makes the member wait for these [`Hooks`] before it hands a shard over, and before it serves
    /// one.
    pub fn hooks(mut self, hooks: &Hooks) -> Self {
        self.hooks = Some(hooks.clone());
        self
    }
}

/// # After a loss of the store's data
impl ClusterBuilder {
    /// Makes a store usable again that has lost data: it was restored from a backup, or is empty.
    /// **It stops all members, and ends all locks.** Call it once, with the options of a member.
    ///
    /// It waits until no member has a session, and then for a term and `longest_ttl`. Until the
    /// answer, members fail to join with [`ClusterError::RolledBack`]. After it they find the
    /// shards and pins of the backup, without locks. An empty store gets this builder's shards, and
    /// needs no founding.
    ///
    /// - `longest_ttl` is the longest TTL that any holder may have asked for, plus its lock-delay.
    ///   So no lock that the backup lacks gets a second holder.
    /// - `skipped_epochs` is at least the number of epochs that one shard can have used since the
    ///   backup, or on an empty store since [`first_epoch`](Self::first_epoch). A move, split,
    ///   merge or takeover uses two at most, and an earlier recovery what it has skipped and two
    ///   more. So tokens are above all earlier ones. The skip counts from the highest epoch in the
    ///   backup, or from a higher one that members have left in the store when they stopped.
    ///
    /// # What members notice
    ///
    /// Each member compares the store with what it has read and written, four times a term. If
    /// something is missing, it closes its shards, and stops with [`ClusterError::RolledBack`]. It
    /// also notes that in the store, which stops the other members until the recovery. A gap in the
    /// middle of a journal is noticed at its takeover.
    ///
    /// In these cases a key can get a second holder, unless you stop all members before a restore
    /// and recover after it:
    ///
    /// - No running member has seen what is lost. All have stopped, or only the last records of a
    ///   dead member are lost. Such a store looks like one that was only down. So does a
    ///   [`File`](super::File) whose last record is damaged.
    /// - A member starts right after the restore, and grants until the others have noticed it.
    /// - A restore ends the sessions early, as a dump in a running PostgreSQL does.
    ///
    /// # Errors
    ///
    /// Those of [`join`](Self::join), but for `NotFounded`, `NoTransport` and `RolledBack`.
    /// [`ClusterError::BadOption`] also if no epoch would be left. A wrong option changes nothing.
    ///
    /// # Cancel safety
    ///
    /// Dropping the answer gives the recovery up. Members may then be unable to join until another
    /// one has ended.
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::node::cluster::{Cluster, Memory};
    /// use tenure::node::{Node, Routing};
    ///
    /// let (store, ttl) = (Memory::new(), Duration::from_millis(100));
    /// let builder = || {
    ///     let node = Node::builder("bank", Routing::Ranges);
    ///     Cluster::builder(node, store.connect(), "a").term(Duration::from_secs(1))
    /// };
    /// builder().recover(ttl, 1_000).wait()?;
    /// let member = builder().join().wait()?;
    /// assert!(member.serving("alice").wait()?.epoch > 1_000);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn recover(self, longest_ttl: Duration, skipped_epochs: u64) -> Pending<()> {
        self.start_recovery(longest_ttl, skipped_epochs)
            .unwrap_or_else(|error| Pending::ready(Err(error)))
    }

    fn start_recovery(
        self,
        longest_ttl: Duration,
        skipped_epochs: u64,
    ) -> Result<Pending<()>, ClusterError> {
        let margin = self.check()?;
        let (node, spans) = build(self.node, self.shards, self.first_epoch)?;
        let recovery = Recovery {
            store: self.store,
            settings: ClusterSettings {
                cluster_id: term::draw_session().get(),
                fingerprint: node.fingerprint(),
                term: self.term,
                ..ClusterSettings::default()
            },
            has_journal: self.has_journal,
            spans,
            first_epoch: self.first_epoch,
            skipped_epochs,
            max_epoch: node.last_epoch(),
            wait: longest_ttl.saturating_add(margin),
            timeout: self.join_timeout,
        };
        let (reply, pending) = channel();
        spawn("tenure-recovery", Box::new(move || recovery.run(&reply)))?;
        Ok(pending)
    }

    /// Checks the options that need no node. Returns the margin.
    fn check(&self) -> Result<Duration, ClusterError> {
        let margin = self.margin.unwrap_or(self.term / 10);
        require(
            (SHORTEST_TERM..=LONGEST_TERM).contains(&self.term),
            "the term must be between 10 ms and a day",
        )?;
        require(
            margin < self.term / 2,
            "the margin must be less than half of the term",
        )?;
        require(
            (1..=LONGEST_ADDRESS).contains(&self.address.len()),
            "the address must have 1 to 1,024 bytes",
        )?;
        Ok(margin)
    }

    /// Binds the socket of the listener, if there is to be one.
    #[cfg(feature = "network")]
    fn bind(&mut self) -> Result<Option<(Network, BoundSocket)>, ClusterError> {
        let Some(Listens { network, address }) = self.listens.take() else {
            return Ok(None);
        };
        let bound = network.bind_socket(address.as_ref().unwrap_or(&self.address))?;
        bound.check_published()?;
        if address.is_none() {
            self.address.clone_from(&bound.address);
        }
        Ok(Some((network, bound)))
    }

    #[cfg_attr(not(feature = "network"), expect(unused_mut))]
    fn start(mut self) -> Result<Pending<Cluster>, ClusterError> {
        let margin = self.check()?;
        let memory = self.store.in_process().filter(|_| !self.has_own_transport);
        let has_transport = self.has_own_transport || memory.is_some();
        #[cfg(feature = "network")]
        let has_transport = has_transport || self.listens.is_some();
        if !has_transport && !self.only_routes {
            return Err(ClusterError::NoTransport);
        }
        #[cfg(feature = "network")]
        let bound = self.bind()?;
        let node = self.node.label_or(&self.address).coordinating_by_default();
        let (node, spans) = build(node, self.shards, self.first_epoch)?;
        #[cfg(feature = "network")]
        let listener = bound
            .map(|(network, bound)| network.serve(&node, bound, default_call_timeout(self.term)))
            .transpose()?;
        // A new epoch has about half of its range left, or more.
        let shared = Arc::new(SharedMember {
            token_reserve: self.token_reserve.unwrap_or(node.token_reserve()),
            probe: MemberProbe::new(node.locks.engine().telemetry()),
            node,
            address: self.address.into(),
            only_routes: self.only_routes,
            journaling: OnceLock::new(),
            stream_ends: StreamEnds::default(),
            guards_data: self.waits_for_term || self.hooks.is_some(),
            has_own_transport: self.has_own_transport,
            leave_timeout: self.leave_timeout,
            hooks: self.hooks,
            term: self.term,
            margin,
            routes: arc_swap::ArcSwap::default(),
            memory,
            #[cfg(feature = "network")]
            direct: (listener.map(|listener| Direct::new(listener, self.term))).transpose()?,
            state: parking_lot::Mutex::default(),
            changed: parking_lot::Condvar::new(),
        });
        shared.start_forwarding();
        shared.start_reports();
        #[cfg(feature = "network")]
        shared.start_heartbeats();
        let (reply, pending) = channel();
        let joining = PendingJoin {
            cluster: Cluster(Arc::new(MemberHandle {
                shared: Arc::clone(&shared),
                node: shared.node.handed_out_by(HandleOrigin::Member),
            })),
            reply,
            begun: Instant::now(),
            deadline: Instant::now().checked_add(self.join_timeout),
            has_journal: self.has_journal,
            spans,
            first_epoch: self.first_epoch,
        };
        let store = self.store;
        let worker = Worker::new(Arc::clone(&shared), Arc::clone(&store), joining);
        spawn(
            "tenure-term",
            Box::new(move || term::keep(&shared, &*store)),
        )?;
        spawn("tenure-cluster", Box::new(move || worker.run()))?;
        Ok(pending)
    }
}

/// The node, and the shards of a new cluster.
fn build(
    node: NodeBuilder,
    shards: Shards,
    first_epoch: Epoch,
) -> Result<(Node, Vec<Span>), ClusterError> {
    let node = node.with_term().build();
    let node = node.map_err(|error| ClusterError::Build(Arc::new(error)))?;
    require(
        (Epoch(1)..=node.last_epoch()).contains(&first_epoch),
        "the first epoch must be at least 1, and fit the node's `epoch_bits`",
    )?;
    let spans = shards.into_spans(node.routing())?;
    Ok((node, spans))
}

impl Shards {
    fn into_spans(self, routing: Routing) -> Result<Vec<Span>, ClusterError> {
        let slots = match routing {
            Routing::Hashed { slots } | Routing::Caller { slots } => Some(slots),
            Routing::Ranges => None,
        };
        let mut spans = match (self, slots) {
            (Self::Spans(spans), _) => spans,
            (Self::Default, Some(slots)) => equal_spans(slots, slots.min(DEFAULT_SHARDS)),
            (Self::Count(count), Some(slots)) => {
                require(count <= slots, "there can't be more shards than slots")?;
                equal_spans(slots, count)
            }
            (Self::Default | Self::Count(1), None) => vec![Span::keys([], [])],
            (Self::Count(_), None) => Vec::new(),
        };
        require(
            !spans.is_empty(),
            "a cluster needs a shard; for more than one range of keys, give `spans`",
        )?;
        for span in &spans {
            let fits = match (span.as_slots(), slots) {
                (Some(range), Some(slots)) => range.end <= slots,
                (None, None) => true,
                _ => false,
            };
            require(fits, "all spans must fit the node's routing")?;
        }
        spans.order_by(|one, other| bounds(one).cmp(&bounds(other)));
        require(
            are_in_order(&spans),
            "spans must not be empty, and must not overlap",
        )?;
        Ok(spans)
    }
}

fn equal_spans(slots: u32, count: u32) -> Vec<Span> {
    debug_assert!(count <= slots, "a shard would be empty");
    let mut spans = Vec::with_capacity(count as usize);
    let mut start = 0;
    for shard in 1..=u64::from(count) {
        let end = (shard * u64::from(slots) / u64::from(count)) as u32;
        spans.push(Span::slots(start..end));
        start = end;
    }
    spans
}

fn require(holds: bool, reason: &'static str) -> Result<(), ClusterError> {
    if holds {
        Ok(())
    } else {
        Err(ClusterError::BadOption { reason })
    }
}

impl fmt::Debug for ClusterBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterBuilder")
            .field("address", &self.address)
            .field("term", &self.term)
            .field("shards", &self.shards)
            .finish_non_exhaustive()
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
