//! A journal that runs its own protocol, on any log that delivers its entries in one order.
//!
//! | file | job |
//! |---|---|
//! | this file, `builder.rs`, `next.rs`, `change.rs`, `error.rs` | the public API |
//! | `entry.rs`, `format.rs` | the entries, and their bytes |
//! | `state.rs`, `transit.rs` | the replicated state besides the locks |
//! | `replica.rs`, `setup.rs`, `shared.rs` | one replica: its role, options, lock and alarms |
//! | `candidate.rs`, `lead.rs`, `proposal.rs` | what it proposes, and when it retries that |
//! | `meter.rs` | how long its proposals take to commit |
//! | `serving.rs`, `requests.rs`, `shipments.rs` | the leader's shards, and their changes |
//! | `directory.rs`, `liveness.rs` | the logs of one node; the probes that their standbys share |
//! | `founders.rs` | the refusal of two logs that begin with the same keys |
//!
//! # Roles
//!
//! The log decides the lead. The embedder's word only makes a replica propose a *claim*. A
//! leader's entries are *commands*: the journal's deltas, and the changes of shards.
//!
//! | role | event | becomes |
//! |---|---|---|
//! | follower | `elected` | a candidate, with a new nonce |
//! | candidate | applies a claim with its nonce, which has an effect | the leader: shards open |
//! | leader | applies another claim with an effect, or a snapshot | a candidate that stands by |
//! | leader | its node hears of a rival log | a candidate that stands by |
//! | leader | its command does not commit in time | a candidate |
//! | any | `deposed` | a follower |
//!
//! A leader that becomes anything else closes its shards, and never uses its nonce again.
//!
//! # Why no mistake about the lead gives a durable lock a second holder
//!
//! 1. A replica applies each index in turn. So all have the same state at each index.
//! 2. A claim raises the epoch of each shard, and one replica at most takes it for its own. That
//!    one has applied all earlier entries, since it applies the claim after them.
//! 3. A command names the claim or command before it, and has no effect after any other. So the
//!    next claim voids all commands of the former leader that are under way, whatever that one
//!    believes.
//! 4. A lock is durable only by a command with an effect (`node/journal.rs`). So the next leader
//!    has it.
//! 5. A span and its locks leave the state by one command. Only a move brings that span back.
//!
//! `tests/spin/clusters/claim.pml` checks these.

mod builder;
mod candidate;
mod change;
mod directory;
mod entry;
mod error;
mod format;
mod founders;
mod lead;
mod liveness;
mod meter;
mod next;
mod proposal;
mod replica;
mod requests;
mod serving;
mod setup;
mod shared;
mod shipments;
mod state;
#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
mod transit;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

pub use self::builder::LogBuilder;
pub use self::change::Change;
pub(super) use self::directory::Directory;
pub use self::error::LogError;
#[cfg(feature = "network")]
pub(super) use self::founders::{Founder, Founders};
pub use self::next::NextProposal;
pub use self::proposal::Proposal;
pub(super) use self::proposal::SharedThrottle;
use self::replica::ReplicaCore;
use self::requests::Request;
use self::shared::SharedReplica;
use super::{Node, ShardError, Span};

/// One node's replica of the locks in a replicated log of yours.
///
/// It has four calls: [`elected`](Self::elected), [`next_proposal`](Self::next_proposal),
/// [`apply`](Self::apply), and [`snapshot`](Self::snapshot) or [`install`](Self::install). It opens
/// and closes the log's shards on the node, makes their epochs, and retries lost proposals. It has
/// no thread, and does no I/O.
///
/// On any log that delivers its entries in one order, no mistake about leadership gives a
/// [durable](Node::durable) lock a second holder. The manual has [a complete example, and your
/// duties](crate::manual::own_log).
///
/// Cheap to clone. Dropping the last clone and the last [`NextProposal`] closes the shards that it
/// leads.
///
/// # Changes that have not committed
///
/// A node with a replica [coordinates](super::NodeBuilder::coordinating): its calls wait for the
/// log. So the thread that drives the log must not make the blocking ones: it would wait for
/// itself, until `Unanswered`. The replica can't refuse that, since another thread may drive the
/// log from then on, as after a replay at the start or in a pool of tasks.
///
/// With [`grant_before_durable`](super::NodeBuilder::grant_before_durable) they don't wait. Then
/// wait for [`durable`](Node::durable), `prepare` or [`flush`](Node::flush) yourself. A failover
/// undoes each change that has not committed, although its call has returned `Ok`:
///
/// | not yet committed | on the next leader |
/// |---|---|
/// | a grant | The key is free. The holder's next call says `Expired` or `Lost`. |
/// | a renewal, upgrade, transfer or `resume` | It has its former deadline, mode and holder. |
/// | a release | The lock is back until its deadline, or with `auto_renew` its `max_hold`. |
/// | an expiry | The lock may be back for a moment, if that replica applied its entries late. |
///
/// Waiters are not in the log. A coordinator asks the next leader by itself, and other waiters fail
/// with `NotServed`.
///
/// A deposed leader may grant until it learns of its successor, though never durably. Under
/// wound-wait it may also abort a transaction that has not prepared. A [term](Node#terms) keeps it
/// from granting at all.
///
/// # Several logs
///
/// Give each log its own id, and give a server the same number in all its logs. Let one log begin
/// with all keys. Build the replicas of each further one with `LogReplica::builder` and no shards.
/// Then call `move_to` on the leader of the old log.
///
/// During a move, the two logs talk through their proposals. So pass each proposal to the log that
/// `Proposal::log` names, even if another server leads it.
///
/// # Logs without elections
///
/// Call [`elected`](Self::elected) once on each node. The last claim wins, and the other replicas
/// *stand by*. One of them takes over when the leader is silent for twice the
/// [`patience`](LogBuilder::patience). A node that restarts and calls `elected` takes the lead, so
/// a crash then costs two failovers.
///
/// # A table as the log
///
/// Number the rows without gaps, in the order of their commits. A sequence such as `bigserial` does
/// neither. Count in a row of its own instead, whose lock orders the writers. Insert that row
/// first, with `last = 0`:
///
/// ```sql
/// WITH next AS (UPDATE logs SET last = last + 1 WHERE id = $1 RETURNING last)
/// INSERT INTO entries (log, index, bytes) SELECT $1, last, $2 FROM next
/// ```
///
/// Each replica polls for the rows above [`applied`](Self::applied), and applies them in order. Any
/// replica may compact the table:
///
/// 1. Read `applied`, and then take a `snapshot`. So it contains at least the entries up to that
///    index.
/// 2. In one transaction, store it with the index, and delete the rows up to there. Keep the
///    snapshot with the highest index.
///
/// A replica below the stored index calls `install` first. Read the snapshot and the rows in one
/// statement, or a compaction could delete rows in between.
///
/// # Idle logs
///
/// A log without locks and standbys gets no entries at rest. A standby can tell an idle leader from
/// a dead one only by proposing a small *probe*, which the leader answers. The logs of a node share
/// these probes if their leaders have the same name.
///
/// So if one replica of an idle log stops while its node leads other logs, a standby notices that
/// late. It probes when a call reaches its node, or when it is asked for the
/// [`leader`](Self::leader). Without a caller, it probes within 120 times the `patience`.
///
/// # Slow logs
///
/// Each replica measures its commits, and derives a timeout from them, as TCP does. On a slow log,
/// that prolongs the times of [`LogBuilder::patience`]. A standby then takes over after two such
/// timeouts, a hand-over is taken back after three, and waits fail after four.
///
/// The logs of a node share a budget for retries. If one disk stalls while other logs of the node
/// commit, that budget does not limit them. So bound the queue in front of your log, and drop the
/// proposals that don't fit.
///
/// # Cost
///
/// A grant also writes its key to a list of its thread. One entry has the changes of all shards,
/// and an idle log gets [a few](crate::manual::guarantees#time-at-a-failover) while it has locks. A
/// lock that comes and goes between two entries is in neither. Each replica keeps a copy of each
/// lock in memory. A takeover takes one commit, and time in the number of locks.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use tenure::node::{LogReplica, Node, Routing};
///
/// let routing = Routing::Hashed { slots: 16 };
/// let (a, b) = (Node::new("bank", routing)?, Node::new("bank", routing)?);
/// let replicas = [LogReplica::new(&a, 1, 0..16)?, LogReplica::new(&b, 1, 0..16)?];
/// let mut index = 0;
/// let mut commit = |leader: &LogReplica| {
///     while let Some(proposal) = leader.next_proposal().now() {
///         index += 1; // your log commits it here
///         for replica in &replicas {
///             replica.apply(index, proposal.bytes()).expect("it is the next entry");
///         }
///     }
/// };
///
/// replicas[0].elected(0);
/// commit(&replicas[0]);
/// let token = std::thread::scope(|scope| {
///     let caller = scope.spawn(|| a.try_acquire("alice", 1, Duration::from_secs(30)));
///     while !caller.is_finished() {
///         commit(&replicas[0]);
///     }
///     caller.join().unwrap().map(|lease| lease.detach())
/// })?;
///
/// replicas[1].elected(1);
/// commit(&replicas[1]);
/// assert_eq!(b.local_holder("alice")?.map(|holder| holder.token), Some(token));
/// assert!(a.shards().is_empty());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct LogReplica(Arc<SharedReplica>);

/// # Creating a replica
impl LogReplica {
    /// Creates the node's replica of the log with that id, which
    /// [begins with](LogBuilder::shards) one shard.
    ///
    /// # Errors
    ///
    /// Those of [`LogBuilder::build`].
    pub fn new(node: &Node, log: u64, shard: impl Into<Span>) -> Result<Self, LogError> {
        Self::builder(node, log).shards([shard]).build()
    }

    /// Returns a builder for a replica with other options, or for a log that begins without shards.
    pub fn builder(node: &Node, log: u64) -> LogBuilder {
        LogBuilder::new(node, log)
    }
}

/// # Driving it
impl LogReplica {
    /// Says that this node should lead the log. `name` is your number for the node, which
    /// [`leader`](Self::leader) then returns on all replicas.
    ///
    /// The replica proposes a claim, and opens the shards when it applies that. It need not have
    /// applied all entries, and it is safe if the election was a mistake. Further calls change
    /// nothing until [`deposed`](Self::deposed).
    ///
    /// If a later claim displaces it, it stands by, and takes over again when that leader is
    /// silent. So for a log without elections, call this once on each node. A log at rest then gets
    /// a small entry from each of them, once in the [base timeout](LogBuilder::patience). Logs
    /// whose leaders have the same name [share these](Self#idle-logs).
    pub fn elected(&self, name: u64) {
        self.0.elect(name);
    }

    /// Says that this node should no longer lead. It closes the shards, and proposes nothing more.
    ///
    /// It is optional: the next claim closes the shards too, and so does a timeout. It frees the
    /// waiters sooner, and lets the next [`elected`](Self::elected) claim at once. Further calls
    /// change nothing.
    pub fn deposed(&self) {
        self.0.with(ReplicaCore::depose);
    }

    /// Waits for the next entry that the replica wants to have in a log. Call it in a loop on each
    /// replica, and propose each result to [its log](Proposal::log).
    ///
    /// Await the result, or call its `wait` or `now`. Ignore a proposal that fails: it comes again.
    /// A follower has none. A change that a caller waits for is proposed at once, and any other
    /// within a few ticks of the node's clock. The grants of a coordinator's transaction wait for
    /// its `prepare` or heartbeat, and for 50 ms at most.
    pub fn next_proposal(&self) -> NextProposal {
        NextProposal {
            shared: Arc::clone(&self.0),
            number: None,
        }
    }

    /// Applies the entry that has committed at that index. Call it on each replica, for each index
    /// from 1 on. **For an entry that is no proposal, pass no bytes.**
    ///
    /// So the replica notices each entry that it has missed. An index that it has had changes
    /// nothing. If your log counts from 0 or leaves holes, count its entries yourself, and make
    /// sure that no hole can be filled later. A claim or a move
    /// takes time in the number of its locks.
    ///
    /// # Errors
    ///
    /// [`Gap`](LogError::Gap), [`Diverged`](LogError::Diverged),
    /// [`NotAnEntry`](LogError::NotAnEntry), [`WrongLog`](LogError::WrongLog), and
    /// [`Shard`](LogError::Shard) for bytes that are damaged or of another cluster. The replica
    /// stays at its index then, and makes nothing durable until it has got the right entry.
    pub fn apply(&self, index: u64, entry: &[u8]) -> Result<(), LogError> {
        let apply = |replica: &mut ReplicaCore, setup: &_| replica.apply(setup, index, entry);
        if entry.is_empty() {
            self.0.with(apply)
        } else {
            self.0.change(apply)
        }
    }

    /// Returns all that was applied, for [`install`](Self::install). It replaces the entries so
    /// far.
    ///
    /// It stops no grant, but `apply` waits for it.
    ///
    /// # Errors
    ///
    /// The error of an earlier [`apply`](Self::apply), if that has cast doubt on the state.
    pub fn snapshot(&self) -> Result<Vec<u8>, LogError> {
        self.0.with(|replica, setup| replica.snapshot(setup))
    }

    /// Puts a snapshot in place of all entries up to `index`. Apply the later ones next.
    ///
    /// The snapshot may be that of any replica, and may have been taken after further entries.
    ///
    /// # Errors
    ///
    /// [`Gap`](LogError::Gap) if it was taken before that index.
    /// [`NotASnapshot`](LogError::NotASnapshot), [`WrongLog`](LogError::WrongLog), and
    /// [`Shard`](LogError::Shard) for bytes that are damaged or of another cluster. Nothing has
    /// changed then.
    pub fn install(&self, index: u64, snapshot: &[u8]) -> Result<(), LogError> {
        self.0
            .change(|replica, setup| replica.install(setup, index, snapshot))
    }
}

/// # Queries
///
/// They tell what this replica has applied, and wait for an `apply` that is under way.
impl LogReplica {
    /// Returns `true` if this replica leads, as far as it knows.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.0.with(|replica, _| replica.is_leader())
    }

    /// Returns the name that the last leader has passed to [`elected`](Self::elected).
    ///
    /// A replica that stands by takes this for a caller, and checks that the leader of an [idle
    /// log](Self#idle-logs) lives.
    #[must_use]
    pub fn leader(&self) -> Option<u64> {
        let setup = &self.0.setup;
        setup.node.logs.note_caller(setup.id);
        self.0.with(|replica, _| replica.state.leader)
    }

    /// Says why the replica can't do its work. Call it from a health check, or when callers get
    /// `NotServed` or `Stalled` for long. A [slow log](Self#slow-logs) is in order here:
    /// [`check_within`](Self::check_within) reports that too.
    ///
    /// # Errors
    ///
    /// Each [`LogError`] names the duty that was left out, or the obstacle. A follower is in order
    /// once the log has had a leader. [`FewEpochs`](ShardError::FewEpochs) is an early
    /// warning on all replicas, which still work.
    pub fn check(&self) -> Result<(), LogError> {
        self.0.with(|replica, setup| replica.check(setup))
    }

    /// Like [`check`](Self::check), and also fails while commits take longer than `limit`. Use it
    /// for a readiness check or an alert: a restart does not make the log faster.
    ///
    /// # Errors
    ///
    /// Those of `check`, and [`SlowCommits`](LogError::SlowCommits) if a proposal of this replica,
    /// or a caller's wait for one, has been under way for longer than `limit`. A commit that has
    /// taken longer counts until the next one, or for as long again as it took. A follower proposes
    /// nothing, and so is never slow.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::node::{LogError, LogReplica, Node, Routing};
    ///
    /// let node = Node::new("bank", Routing::Hashed { slots: 16 })?;
    /// let replica = LogReplica::new(&node, 1, 0..16)?;
    /// replica.elected(0);
    /// let _claim = replica.next_proposal().wait(); // it never reaches the log
    /// std::thread::sleep(Duration::from_millis(20));
    /// let checked = replica.check_within(Duration::from_millis(10));
    /// assert!(matches!(checked, Err(LogError::SlowCommits { .. })));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn check_within(&self, limit: Duration) -> Result<(), LogError> {
        self.0.with(|replica, setup| match replica.check(setup) {
            // This warning may last for months, and must hide no stall.
            checked @ (Ok(()) | Err(LogError::Shard(ShardError::FewEpochs { .. }))) => {
                replica.check_commits(setup, limit).and(checked)
            }
            failed => failed,
        })
    }

    /// Returns the index of the last entry, or 0.
    #[must_use]
    pub fn applied(&self) -> u64 {
        self.0.with(|replica, _| replica.state.applied)
    }

    /// Returns the spans of the log's shards, in their order.
    #[must_use]
    pub fn shards(&self) -> Vec<Span> {
        self.0
            .with(|replica, setup| replica.state.shards.spans_in(&setup.whole()))
    }

    /// Returns `true` if the log has no shard, and all that have left it have arrived. You can
    /// delete it then, unless you have begun a move to it.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.with(|replica, _| {
            replica.state.shards.iter().next().is_none() && replica.state.departures.is_empty()
        })
    }
}

/// # Changing shards
///
/// Call these on the leader, which makes one change after the other. A crash leaves each either
/// made or not made, and no shard frozen. So after an error, retry the call on the leader: one
/// that was made already succeeds.
///
/// They fail with [`NotLeader`](LogError::NotLeader), with the errors of [`check`](Self::check),
/// and with [`NoSuchShard`](LogError::NoSuchShard), [`OtherLog`](LogError::OtherLog) or
/// [`Shard`](LogError::Shard) for a span that does not fit.
impl LogReplica {
    /// Waits until this replica leads, all its shards are open, and all earlier changes are made or
    /// have failed. It does not wait for the arrival of a span that has left.
    pub fn ready(&self) -> Change {
        self.request(Request::Ready)
    }

    fn request(&self, request: Request) -> Change {
        let (change, reply) = Change::new(&self.0.setup.node);
        self.0.change(|replica, _| replica.request(request, reply));
        change
    }

    /// Prepares a planned change of the leader, which keeps the locks that no caller has waited
    /// for, too. Await the result, and then transfer the lead of your log.
    ///
    /// It freezes all shards, and commits their changes. A replica that [stands by](Self::elected)
    /// takes over at once. If none does in [time](LogBuilder::patience), the shards thaw. A
    /// shard that arrives from another log meanwhile is not frozen, and keeps its durable locks.
    pub fn hand_over(&self) -> Change {
        self.request(Request::HandOver)
    }

    /// Splits a shard into these two parts. Its leases, guards and waiters continue, and no call is
    /// refused meanwhile.
    pub fn split(&self, left: impl Into<Span>, right: impl Into<Span>) -> Change {
        self.request(Request::Split(left.into(), right.into()))
    }

    /// Merges two adjacent shards of this log, in the same way.
    pub fn merge(&self, left: impl Into<Span>, right: impl Into<Span>) -> Change {
        self.request(Request::Merge(left.into(), right.into()))
    }

    /// Moves a shard, or a part of one, to the log with that id, with all its locks. The result
    /// resolves when that log has it.
    ///
    /// The two logs need no node in common: they talk by [proposals](Proposal::log). The span is
    /// served until the target's leader has answered. Then it is frozen, for about three commits
    /// and two more for each further 500 KiB of locks. Its locks do not age on their way. Once it
    /// has left, each leader of this log goes on with the move.
    ///
    /// Your data may move before or after its locks, since the tokens keep rising.
    pub fn move_to(&self, span: impl Into<Span>, log: u64) -> Change {
        self.request(Request::Move {
            span: span.into(),
            to: log,
        })
    }
}

/// For a group.
#[cfg(feature = "group")]
impl LogReplica {
    pub(super) fn journal(&self) -> &super::journal::JournalCore {
        self.0.setup.journal.log()
    }

    /// Whether the next entry may make it the leader.
    pub(super) fn is_candidate(&self) -> bool {
        self.0
            .with(|replica, _| replica.is_elected() && !replica.is_leader())
    }

    /// The highest epoch of its shards, if it has any.
    pub(super) fn epoch(&self) -> Option<u64> {
        let epoch = self
            .0
            .with(|replica, setup| replica.state.epoch_of(&setup.whole()));
        (epoch.0 > 0).then_some(epoch.0)
    }

    /// Applies an entry that ends the lead, and raises all shards by so many epochs after the
    /// higher of `above` and their own. A log without a claim takes the nonce for its identity.
    pub(super) fn skip_epochs(
        &self,
        index: u64,
        nonce: u64,
        above: u64,
        epochs: u64,
    ) -> Result<(), LogError> {
        self.0
            .change(|replica, setup| replica.skip_epochs(setup, index, nonce, above, epochs))
    }
}

impl fmt::Debug for LogReplica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogReplica")
            .field("log", &self.0.setup.id)
            .finish_non_exhaustive()
    }
}

/// # Logs
impl Node {
    /// Returns the id of the log in which the span begins, as far as this node's replicas know. It
    /// waits for none of them.
    #[must_use]
    pub fn log_of(&self, span: impl Into<Span>) -> Option<u64> {
        let span = span.into();
        self.routing.check(&span).ok()?;
        self.logs.log_of(&span)
    }

    /// Returns the [leader](LogReplica::leader) of that log, if this node has a replica of it.
    #[must_use]
    pub fn leader_of(&self, span: impl Into<Span>) -> Option<u64> {
        let span = span.into();
        self.routing.check(&span).ok()?;
        self.logs.leader_at(span.start())
    }
}
