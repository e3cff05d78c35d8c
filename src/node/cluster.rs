//! Nodes that share their shards through a store.
//!
//! Each [`Cluster`] is one member: a [`Node`], and its threads that talk to the [`Store`]. The
//! members spread the shards evenly, and take over those of a member that has died. A shard that
//! moves, splits or merges keeps its leases. Each member takes any lock, and gets a lease only when
//! that is durable.
//!
//! The manual [sets up a cluster](crate::manual::cluster). Its [store](Store) is `Etcd`,
//! `Postgres`, [`File`], [`Memory`], or one of your own.
//!
//! | you need | use |
//! |---|---|
//! | a new cluster, on any store but `Memory` | [`Cluster::found`] |
//! | calls between members, on any store but `Memory` | [a listener](crate::manual::network) |
//! | the same by your own protocol | [`ClusterBuilder::own_transport`] |
//! | lock-free grants of a member's own keys | [`NodeBuilder::grant_before_durable`] |
//! | no writes to the store for locks | [`ClusterBuilder::lose_locks_on_crash`] |
//! | your own data to move with its shard | [`Hooks`] |
//! | a shard that stays on one member | [`Cluster::pin`] |
//! | a member that is never [evicted](#evictions) | [`ClusterBuilder::wait_for_term`] |
//! | a member that takes no shard | [`ClusterBuilder::routes_only`] |
//! | to continue from a backup of the store | [`ClusterBuilder::recover`] |
//!
//! ```
//! use std::time::Duration;
//! use tenure::node::cluster::{Cluster, Memory};
//! use tenure::node::{Node, Routing};
//!
//! let store = Memory::new();
//! let join = |address: &str| {
//!     let node = Node::builder("bank", Routing::Hashed { slots: 1024 });
//!     Cluster::builder(node, store.connect(), address).shards(8).join()
//! };
//! let a = join("a").wait()?; // or `.await`
//! a.served().wait()?;
//! let lease = a.node().try_acquire("alice", 1, Duration::from_secs(60))?;
//!
//! let b = join("b").wait()?;
//! a.leave().wait()?;
//! b.node().validate("alice", lease.token())?; // the lease has moved with its shard
//! lease.release()?; // and its guard has followed it
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # The journal
//!
//! A new cluster has a journal, and an existing one keeps what its store says. The store has to
//! [keep journals](Store::keeps_journals).
//!
//! A third thread of each member stores the changes of its locks. A lock that is stored is
//! *durable*: it keeps its token, and has no second holder before its deadline or release,
//! whichever members fail. All locks that change during one call of the store share the next one.
//!
//! A member [coordinates](NodeBuilder::coordinating), so it returns a lease only when that is
//! durable. The locks of a transaction are durable after `prepare`. With
//! [`grant_before_durable`](NodeBuilder::grant_before_durable), wait for
//! [`Lease::durable`](crate::Lease::durable) yourself.
//!
//! ```
//! use std::time::Duration;
//! use tenure::node::cluster::{Cluster, Memory};
//! use tenure::node::{Node, Routing};
//!
//! let store = Memory::new();
//! let join = |address: &str| {
//!     let node = Node::builder("bank", Routing::Ranges);
//!     Cluster::builder(node, store.connect(), address).term(Duration::from_secs(2)).join()
//! };
//! let a = join("a").wait()?;
//! let token = a.node().try_acquire("alice", 1, Duration::from_secs(60))?.detach();
//! drop(a); // a crash
//!
//! let b = join("b").wait()?;
//! b.node().served("alice").wait(); // after a's term
//! b.node().validate("alice", token)?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! - An outage of the store ends no lock before its deadline, and no wait. A member that does not
//!   coordinate can still renew its own locks. A coordinator counts only durable renewals, since it
//!   can't tell an outage from a partition. So its guard is over at its deadline, and the key comes
//!   free within a further TTL.
//! - If a release by token says `AuthorityLost`, retry it on the shard's next owner.
//! - A member whose journal can't write for a term gives up its shards, if there is another member.
//!   It is [rejoining](Status::Rejoining) until it can write again. If no member can write, as at
//!   etcd's quota, no shard may be served until then.
//! - A shard whose journal is damaged or gone is not served, and [`Cluster::last_error`] says so.
//!   To continue without the locks, [recover](ClusterBuilder::recover) the store.
//!
//! In the store, a journal is one snapshot of the member's locks, followed by their later changes.
//! When the changes have grown to twice the size of the snapshot, or to 1 MiB if that is more, the
//! member replaces both by a new snapshot. So a snapshot of 10 MiB needs up to 30 MiB. While shards
//! move, the member lets the changes grow three times as large, so that no frozen shard waits for a
//! snapshot.
//!
//! # Failures
//!
//! | event | shards | locks without a journal |
//! |---|---|---|
//! | a term lapses, but its session lives | not served until the next keep-alive | kept |
//! | the store is down, and sessions end | taken back, unless another member was first | kept |
//! | a member dies, or alone is partitioned | taken over after its eviction or term | lost |
//! | the store is unreachable for three terms | closed, and the member joins again | lost |
//! | all members crash | served again after their eviction or term | lost |
//! | the last member leaves with locks | served at once; without a journal after a term | lost |
//! | the export of a moving shard is lost | opened after a term | lost |
//!
//! With a journal, durable locks are kept in each case.
//!
//! - After an outage of the store, takeovers wait for a term. Otherwise the first member to
//!   reconnect would take the shards of all others, although these still run. A member that its
//!   peers don't hear gets no such time.
//! - A restarted member gets no shard while the store lists its former session. So a crash loop of
//!   a member that can't be evicted attracts no shards.
//! - A member that can renew its session and write its journal keeps its shards, even if its other
//!   calls of the store fail. Moves and takeovers that need it then wait. Watch
//!   [`Cluster::last_error`], and drop such a member.
//!
//! # Evictions
//!
//! Members that listen send each other heartbeats. They *evict* a member whose port is closed, that
//! is silent for 1.5 s, or that says that the store has not answered it for 1.5 s. That ends its
//! session, and the store takes no further record from it. So its shards are taken over at once. A
//! wrong eviction costs a move, and no lock. The evicted member joins again by itself.
//!
//! A member is evicted only if nothing relies on its term alone. In these cases the others wait
//! for the term:
//!
//! - The cluster has no journal.
//! - The member has [`Hooks`], its [own transport](ClusterBuilder::own_transport), or no listener.
//! - It [grants before durable](NodeBuilder::grant_before_durable).
//! - It is built with [`wait_for_term`](ClusterBuilder::wait_for_term).
//!
//! An eviction needs most of the other members, and two at least. Otherwise the accused member has
//! half a second to show through the store that it lives. So:
//!
//! - A member that hears no other one evicts none of them. Two members alone evict each other only
//!   if one is dead, paused, or without the store.
//! - A member that its peers can't call is evicted. If it can't be, it hands its shards over.
//! - A member takes shards only when half of the others hear it. The only member has to reach
//!   itself, or be reached by a client.
//! - An outage of the whole store evicts no member. For 5 s after a slow call of its own, a member
//!   blames no other for the store.
//!
//! An evicted member may not know it yet. Each answer of a coordinator's call still holds. But what
//! is about one node only may be out of date for up to a term: its routes, its lists, and
//! [`Node::local_holder`].
//!
//! # Joins and leaves
//!
//! A member hands its shards over in batches, and freezes the next batch when the last one is
//! served, or after a term. A batch has up to a thirtieth of the member's locks, or 4,096 if that
//! is more. A larger shard moves alone, so split it for shorter pauses. A shard is frozen only
//! after its target has accepted it.
//!
//! The guards of a member that coordinates follow their locks. On one that does not, a guard ends
//! when its shard leaves, and its lease lives on by its token.
//!
//! # Calls between members
//!
//! Members call each other over [the network](crate::manual::network), or by
//! [your own protocol](ClusterBuilder::own_transport). On [`Memory`] they need neither. No call
//! goes through the store, and a member that others could not call fails to join.
//!
//! A call fails after two terms. In a waker that runs on one of the member's threads, a blocking
//! call does not wait for its answer, though a release or commit is still delivered.
//!
//! # Costs
//!
//! At rest a member sends four keep-alives a term, or two a second if it can be evicted. It
//! exchanges four heartbeats a second with each other listener, on a thread of their own. It reads
//! four times a second, or eight times a term if that is more. The number of shards does not
//! matter. A move, split or merge takes each member time for the shards that change, and little for
//! the others.
//!
//! Without a journal the store has no copy of the leases: when a member dies, they are lost. With
//! one, a member has a third thread, and one append at a time for the changes of all its shards. It
//! asks four times a term how far the journals of all members are. At rest it appends only the
//! time, once a second at most, and nothing if it has no lock. A member that can be evicted also
//! confirms refusals and queries by an append, unless it has begun one in the last 100 ms.

// builder    the options of a member, and the start of its threads
// member/    those threads; its head has the path of a failover
// founding   the step before the first member
// recovery   the steps after a store has lost data
// journal/   the streams in which members store their locks
// routes     the public view of the map
// map/       the state on which all members agree, and its log
// stores/    Memory, File, Etcd and Postgres
// store      the trait that they implement
// hooks      the application's steps in a move
// pending    an answer that comes later
// error      why a call has failed

mod builder;
mod error;
mod founding;
mod hooks;
mod journal;
mod map;
mod member;
mod pending;
mod recovery;
mod routes;
mod store;
mod stores;
mod threads;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

pub use self::builder::ClusterBuilder;
pub use self::error::ClusterError;
pub use self::hooks::{Hook, HookKind, Hooks};
#[cfg(fuzzing)]
pub use self::map::fuzzing::fuzz_map;
use self::map::log::Charter;
use self::member::lookup::RouteLookup;
use self::member::request::{Goal, Halves, MoveGoal, ShardRequest};
use self::member::shared::{SharedMember, SharedMemberState, Watcher};
pub use self::pending::Pending;
use self::pending::{PendingReply, channel};
pub use self::routes::{Member, Route, Routes};
pub use self::store::{Changes, MAX_VALUE, SessionId, Store, StoreError};
#[cfg(feature = "etcd")]
pub use self::stores::etcd::Etcd;
pub use self::stores::file::File;
pub use self::stores::memory::Memory;
#[cfg(feature = "postgres")]
pub use self::stores::postgres::Postgres;
#[cfg(any(feature = "etcd", feature = "postgres"))]
#[doc(hidden)]
pub use self::stores::registry::{Registry, Swap};
use crate::ToKey;
use crate::node::{Node, NodeBuilder, ShardError, Span};

/// One member of a cluster. Clones are handles to the same member.
///
/// No call blocks. A call that needs the store returns a [`Pending`] answer, and waits for as long
/// as the store is unavailable. Any member can change any shard. If the member stops, all such
/// calls fail with the reason.
///
/// A member stops granting if it can't reach the store within its *term*, the length of its
/// authority lease. When the store is back, it continues with the locks and waiters of each shard
/// that no other member has taken over. After three terms without the store it closes its shards,
/// unless it has a [journal](self#the-journal).
///
/// Dropping the last handle is like a crash: the member's thread closes the shards, and the others
/// take them over after its [eviction](self#evictions) or its term. The drop does not wait for
/// that. To keep the leases, [`leave`](Self::leave) first.
#[derive(Clone)]
pub struct Cluster(Arc<MemberHandle>);

/// Stops the member when it is dropped.
struct MemberHandle {
    shared: Arc<SharedMember>,
    /// The member's node, as its user gets it.
    node: Node,
}

impl Drop for MemberHandle {
    fn drop(&mut self) {
        self.shared.stop(ClusterError::Stopped);
    }
}

/// The state of a member.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Status {
    /// It has a term.
    Joined,
    /// It has no term, and serves no shard. It tries to renew its session, or else to join again.
    Rejoining,
    /// It has stopped forever, for this reason.
    Stopped(ClusterError),
}

/// # Joining, locking and leaving
impl Cluster {
    /// Founds a cluster in an empty store, so that members whose nodes have that name can
    /// [join](ClusterBuilder::join). The command `tenure cluster found` does the same.
    ///
    /// Call it once, as you would create a database. A member that founded at each start would make
    /// a second cluster on a wrong store, with the same locks and tokens. For a store that has lost
    /// its cluster, call [`recover`](ClusterBuilder::recover) instead.
    ///
    /// It appends one entry to the store's log. The first member sets all other options.
    ///
    /// # Errors
    ///
    /// - [`ClusterError::AlreadyFounded`] if the store has a cluster. Nothing has changed then.
    /// - [`ClusterError::RolledBack`] if members have noticed that the store has lost data.
    /// - [`ClusterError::Store`] if the store refuses, or stays unavailable for 5 s after its first
    ///   failure.
    /// - [`ClusterError::Damaged`], [`ClusterError::Format`] or [`ClusterError::Thread`].
    ///
    /// ```
    /// use tenure::node::cluster::{Cluster, ClusterError, File};
    ///
    /// # let directory = tempfile::tempdir()?;
    /// let found = || Cluster::found(File::new(directory.path()), "bank").wait();
    /// found()?;
    /// assert!(matches!(found(), Err(ClusterError::AlreadyFounded)));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn found(store: impl Store, name: &str) -> Pending<()> {
        let charter = Charter::new(name, member::term::draw_session().get());
        let (reply, pending) = channel();
        let body = Box::new(move || founding::run(&store, charter, &reply));
        match threads::spawn("tenure-founding", body) {
            Ok(()) => pending,
            Err(error) => Pending::ready(Err(error)),
        }
    }

    /// Begins to configure a member. The node is built when the member joins. It has a term, and
    /// coordinates unless it is to [grant before durable](NodeBuilder::grant_before_durable).
    ///
    /// The address is any text by which callers find this member, such as `10.0.0.7:7000`. The
    /// cluster only passes it on, unless the member [listens](crate::manual::network) there. Give
    /// each member its own. It is also the default [label](NodeBuilder::label) of its node.
    pub fn builder(
        node: NodeBuilder,
        store: impl Store,
        address: impl Into<String>,
    ) -> ClusterBuilder {
        ClusterBuilder::new(node, Arc::new(store), address.into())
    }

    fn shared(&self) -> &SharedMember {
        &self.0.shared
    }

    /// The node, for all calls about locks.
    ///
    /// The cluster alone changes its shards: such calls of the node fail with
    /// [`Managed`](crate::node::ShardError::Managed), and `extend_term` does nothing. Leave its
    /// forwarding to the cluster too, unless the member has its
    /// [own transport](ClusterBuilder::own_transport).
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.0.node
    }

    /// Hands all shards with their leases to the other members, and stops this one.
    ///
    /// Once its shards have gone, its waits and campaigns fail with `Closed`, and so do later ones.
    ///
    /// If another member has just died, this waits for that failover. Before the answer, the member
    /// waits until the drops, rollbacks and releases that it has begun so far are answered, for a
    /// further term at most. It carries later ones until the last handle is dropped.
    ///
    /// The last member closes its shards. With a [journal](self#the-journal), it stores all their
    /// locks first, and a new member serves them at once. Without one, their leases end. A new
    /// member then waits for a term, unless they had no lock and no lock-delay. The same wait
    /// follows a member with [`Hooks`] or [`wait_for_term`](ClusterBuilder::wait_for_term).
    ///
    /// # Errors
    ///
    /// - [`ClusterError::TimedOut`] after the [`leave_timeout`](ClusterBuilder::leave_timeout),
    ///   10 s by default. The member goes on leaving until it is dropped, which is like a crash.
    /// - [`ClusterError::TermLost`] if its session has ended first. It has stopped then too.
    pub fn leave(&self) -> Pending<()> {
        let left = self.submit(|state, reply| state.leave_replies.push(reply));
        // The member's own threads may all be waiting for the store.
        let timeout = self.shared().leave_timeout;
        let (reply, pending) = channel();
        let body = Box::new(move || reply.send(left.wait_timeout(timeout)));
        match threads::spawn("tenure-leave", body) {
            Ok(()) => pending,
            Err(error) => Pending::ready(Err(error)),
        }
    }
}

/// # Health
impl Cluster {
    /// Whether the member has a term, or why it has stopped.
    #[must_use]
    pub fn status(&self) -> Status {
        let has_term = self.shared().has_term_for(Duration::ZERO);
        match self.shared().state.lock().stopped.clone() {
            Some(reason) => Status::Stopped(reason),
            None if has_term => Status::Joined,
            None => Status::Rejoining,
        }
    }

    /// Says why the member can't serve its callers within `limit`. It asks no store. Use it for a
    /// readiness check or an alert: a restart does not make the store faster.
    ///
    /// # Errors
    ///
    /// - The reason why the member has [stopped](Status::Stopped).
    /// - [`ClusterError::NoTerm`] while it is [rejoining](Status::Rejoining).
    /// - [`ClusterError::Unreachable`] while callers don't reach its listener, and
    ///   `ClusterError::Network` while they would refuse its certificate.
    /// - [`ClusterError::NotServing`] until it serves its first shard, or the other members serve
    ///   all and it is due none.
    /// - [`ClusterError::SlowCommits`] if an append of its journal, or a caller's wait for one, has
    ///   been under way for longer than `limit`. An append that has taken longer counts until the
    ///   next one ends, or for as long again as it took.
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::node::cluster::{Cluster, Memory};
    /// use tenure::node::{Node, Routing};
    ///
    /// let node = Node::builder("bank", Routing::Ranges);
    /// let member = Cluster::builder(node, Memory::new(), "a").join().wait()?;
    /// member.served().wait()?;
    /// member.check_within(Duration::from_secs(5))?;
    /// member.leave().wait()?;
    /// assert!(member.check_within(Duration::from_secs(5)).is_err());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn check_within(&self, limit: Duration) -> Result<(), ClusterError> {
        match self.status() {
            Status::Stopped(reason) => return Err(reason),
            Status::Rejoining => return Err(ClusterError::NoTerm),
            Status::Joined => {}
        }
        self.shared().check_serving()?;
        let delay = self.shared().commit_delay();
        if delay > limit {
            return Err(ClusterError::SlowCommits { delay });
        }
        Ok(())
    }

    /// Warns if any shard of the cluster is running out of epochs. It asks no store.
    ///
    /// # Errors
    ///
    /// Those of [`Node::check_epochs`].
    pub fn check_epochs(&self) -> Result<(), ShardError> {
        let limits = self.node().handler().routes;
        for record in self.routes().map().shards.iter() {
            limits.check_epochs_left(&record.span, record.epoch)?;
        }
        Ok(())
    }

    /// The last error of the store, even if later calls have worked.
    #[must_use]
    pub fn last_error(&self) -> Option<Arc<StoreError>> {
        self.shared().state.lock().last_error.clone()
    }
}

/// # Routes
impl Cluster {
    /// Waits until every shard is served, and no shard is moving. It reads the store at least once.
    ///
    /// A member that has just died counts as serving until its session has ended.
    ///
    /// # Errors
    ///
    /// [`ClusterError::OutOfEpochs`] if a shard has no epoch left for its next owner.
    pub fn served(&self) -> Pending<()> {
        self.request(Goal::Served)
    }

    /// Waits until a member serves the key, and returns its route. It reads the store at least
    /// once.
    ///
    /// Call it after a `NotServed` error, instead of polling [`owner_of`](Self::owner_of). A member
    /// that has just died counts as serving until its session has ended. If the caller routes the
    /// keys, pass `node.shard(slot).key(…)`.
    ///
    /// While shards move in batches, the route may be to a member that has just frozen the shard.
    ///
    /// # Errors
    ///
    /// [`ClusterError::Unroutable`], [`ClusterError::NoSuchShard`] or [`ClusterError::OutOfEpochs`]
    /// if no member will ever serve the key.
    ///
    /// ```
    /// use tenure::node::cluster::{Cluster, Memory};
    /// use tenure::node::{Node, Routing};
    ///
    /// let node = Node::builder("bank", Routing::Ranges);
    /// let member = Cluster::builder(node, Memory::new(), "a").join().wait()?;
    /// assert_eq!(member.serving("alice").wait()?.address.as_deref(), Some("a"));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn serving(&self, key: impl ToKey) -> Pending<Route> {
        match self.node().span_of(key) {
            Some(span) => {
                self.submit(|state, reply| state.lookups.push(RouteLookup::new(span, reply)))
            }
            None => Pending::ready(Err(ClusterError::Unroutable)),
        }
    }

    /// The key's shard and its owner's address.
    ///
    /// After a `NotServed` error, prefer [`serving`](Self::serving), which waits until a member
    /// serves the key.
    ///
    /// `None` if no shard has the key. If the caller routes the keys, use [`Routes::find`] with the
    /// slot.
    pub fn owner_of(&self, key: impl ToKey) -> Option<Route> {
        self.routes().find(self.node().span_of(key)?)
    }

    /// The members and shards, as this member last read them. Without a term it names itself for no
    /// shard.
    #[must_use]
    pub fn routes(&self) -> Routes {
        self.shared().own_routes()
    }

    /// Waits until the [version](Routes::version) of this member's routes is above `version`. It
    /// adds no call of the store.
    pub fn changed(&self, version: u64) -> Pending<()> {
        let mut state = self.shared().state.lock();
        if let Some(reason) = &state.stopped {
            return Pending::ready(Err(reason.clone()));
        }
        // Under the lock: the worker stores new routes first, and then checks for watchers.
        if self.shared().routes.load().version() > version {
            return Pending::ready(Ok(()));
        }
        // Callers that time out again and again must not fill the list.
        if state.watchers.len() == state.watchers.capacity() {
            state
                .watchers
                .retain(|watcher| !watcher.reply.is_abandoned());
        }
        let (reply, pending) = channel();
        state.watchers.push(Watcher { version, reply });
        pending
    }

    /// The address that this member has announced.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.shared().address
    }

    /// The member's [listener](ClusterBuilder::listen), for its addresses and its peers. Leave the
    /// choice of those to the cluster.
    #[cfg(feature = "network")]
    #[must_use]
    pub fn listener(&self) -> Option<&super::network::Listener> {
        Some(&self.shared().direct.as_ref()?.listener)
    }
}

/// # Placing shards
impl Cluster {
    /// Moves a shard with its leases to the member at that address. The answer comes when it is
    /// served there.
    ///
    /// Once the target has accepted it, the shard is frozen for a few calls of the store. If either
    /// member dies then, and there is no journal, the leases may end as in any crash. The shard
    /// stays with its new owner until the members change, or until [`rebalance`](Self::rebalance).
    ///
    /// # Errors
    ///
    /// - [`ClusterError::NoSuchShard`], [`ClusterError::NoSuchMember`], [`ClusterError::Pinned`] or
    ///   [`ClusterError::OutOfEpochs`].
    /// - [`ClusterError::CalledOff`] if the target has gone, the store did not take the export, a
    ///   [hook](Hook::fail) has failed, or the shard has moved on.
    pub fn move_shard(&self, span: impl Into<Span>, address: impl Into<String>) -> Pending<()> {
        self.request(Goal::Moved(MoveGoal {
            span: span.into(),
            address: address.into(),
            pins: false,
        }))
    }

    /// Pins a shard to that address, and moves it there. No rebalancing takes it from the member at
    /// that address.
    ///
    /// If that member leaves or dies, the shard goes to another like any shard. It comes back when
    /// a member joins at the address. Both halves of a split keep the pin, and only shards with the
    /// same pin merge.
    ///
    /// # Errors
    ///
    /// Those of [`move_shard`](Self::move_shard), except that an earlier pin is replaced. After
    /// `CalledOff` the pin stays, and the next rebalancing tries the move again.
    pub fn pin(&self, span: impl Into<Span>, address: impl Into<String>) -> Pending<()> {
        self.request(Goal::Moved(MoveGoal {
            span: span.into(),
            address: address.into(),
            pins: true,
        }))
    }

    /// Removes a shard's pin, if it has one. The shard stays where it is until the next
    /// rebalancing.
    ///
    /// # Errors
    ///
    /// [`ClusterError::NoSuchShard`].
    pub fn unpin(&self, span: impl Into<Span>) -> Pending<()> {
        self.request(Goal::Unpinned(span.into()))
    }

    /// Splits a shard into these two. Both stay with its owner, and are served all the time.
    ///
    /// It is no error if the two shards exist already.
    ///
    /// # Errors
    ///
    /// [`ClusterError::NotAdjacent`], [`ClusterError::NoSuchShard`] or
    /// [`ClusterError::OutOfEpochs`].
    pub fn split(&self, left: impl Into<Span>, right: impl Into<Span>) -> Pending<()> {
        self.reshape(Halves::new(left.into(), right.into()).map(Goal::Split))
    }

    /// Merges two neighbors. If they have two owners, the right one first moves to the owner of the
    /// left one.
    ///
    /// It is no error if the merged shard exists already.
    ///
    /// # Errors
    ///
    /// [`ClusterError::NotAdjacent`], [`ClusterError::NoSuchShard`], [`ClusterError::Pinned`] or
    /// [`ClusterError::OutOfEpochs`].
    pub fn merge(&self, left: impl Into<Span>, right: impl Into<Span>) -> Pending<()> {
        self.reshape(Halves::new(left.into(), right.into()).map(Goal::Merged))
    }

    /// Spreads the shards evenly again, with the fewest moves. The cluster does this itself when
    /// its members change.
    ///
    /// # Errors
    ///
    /// Those of [`served`](Self::served).
    pub fn rebalance(&self) -> Pending<()> {
        self.request(Goal::Rebalanced)
    }
}

impl Cluster {
    fn reshape(&self, goal: Option<Goal>) -> Pending<()> {
        match goal {
            Some(goal) => self.request(goal),
            None => Pending::ready(Err(ClusterError::NotAdjacent)),
        }
    }

    fn request(&self, goal: Goal) -> Pending<()> {
        self.submit(|state, reply| state.requests.push(ShardRequest::new(goal, reply)))
    }

    fn submit<T>(&self, queue: impl FnOnce(&mut SharedMemberState, PendingReply<T>)) -> Pending<T> {
        self.shared().update(|state| {
            if let Some(reason) = &state.stopped {
                return Pending::ready(Err(reason.clone()));
            }
            let (reply, pending) = channel();
            queue(state, reply);
            pending
        })
    }
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster")
            .field("address", &self.address())
            .field("status", &self.status())
            .finish_non_exhaustive()
    }
}
