//! The public API of a journal. `../journal.rs` has the protocol.

mod next;
#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

pub use self::next::NextDelta;
use super::format::Framing;
use super::{Delta, Edges, FORMAT, JournalHandler, Log, PORTABLE, format};
use crate::error::DurableError;
use crate::manager::{Durable, Flush};
use crate::node::{Node, NotServed, ShardError, ShardState, Span};
use crate::routing::ShardJournal;
use crate::sync::Mutex;
use crate::types::{Epoch, FencingToken, Nanos, Tick, ToKey};

const TIMEOUT: Duration = Duration::from_secs(10);

/// The part of a [`LogReplica`](crate::node::LogReplica) that turns locks into deltas, for an
/// embedder that runs the log's protocol by itself.
///
/// **Use a `LogReplica` instead**, as [the manual](crate::manual::own_log) teaches. It keeps
/// all of the [duties](#duties) below, and carries on with the logs of a `Journal`.
///
/// Each replica of a log has one journal, for any number of shards. The leader grants as any node
/// does, and [cuts](Self::cut) what has changed into *deltas*. You put them into your log, and
/// [apply](Self::apply) them on every replica once they have committed. Any replica can then
/// [take over](Self::lead). The journal has no thread, and does no I/O.
///
/// A lock that was acknowledged as [durable](Node::durable) keeps its token, and has no second
/// holder before its deadline or its release, whichever node fails.
///
/// Cheap to clone. Dropping the last clone closes the shards that it leads.
///
/// # Duties
///
/// The journal can't check these. A mistake may give a lock two holders.
///
/// - Lead only after applying all that has committed, and at a higher [epoch] than any
///   earlier leader, split or merge. Only a later delta can show that an entry is missing: for a
///   `snapshot_of`, or one of two deltas that were in flight together, only one of the same shard.
/// - Propose each delta until it has committed, and resign when you are deposed.
/// - If a late delta of the former leader closes a shard, lead it again at a higher epoch. Raft
///   rules that out if a leader proposes only in its own Raft term, and no span returns meanwhile.
/// - Open the shards only by `lead`. After [`Node::open`] or `import` a shard has no journal, and a
///   transaction's `prepare` does not wait for it.
/// - With an authority lease, call `extend_term` before `lead`, or `extend_shard_term` after it.
/// - Commit an entry of your own before [`Node::split`] or `merge`, to count its epoch.
/// - To move a span, await [`hand_over`](Self::hand_over). Then, at one index on each replica, take
///   its [`snapshot_of`](Self::snapshot_of) and [`forget`](Self::forget) it. Apply that snapshot in
///   the other log, and never again after a `forget` there: it would bring the span back. Never
///   lead the span in its old log: it would open without its locks.
/// - Confirm a leader's answers as you confirm a read. One that is cut off does not know it, and a
///   `flush` with nothing to write succeeds there.
///
/// [epoch]: super::RaftEpochs
///
/// # Cost
///
/// A grant also writes its key to a list of its thread. A lock that comes and goes between two cuts
/// is in no delta. Another lease without options takes 52 bytes in one delta, and 17 in a later
/// one. A heartbeat takes one row for its holder. Each replica keeps a copy of each lock in memory.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use tenure::node::{Journal, Node, Routing};
///
/// let routing = Routing::Hashed { slots: 16 };
/// let (a, b) = (Node::new("bank", routing)?, Node::new("bank", routing)?);
/// let (leader, follower) = (Journal::new(&a), Journal::new(&b));
/// leader.lead(0..16, 1)?;
///
/// let token = a.try_acquire("alice", 1, Duration::from_secs(30))?.detach();
/// let durable = a.durable("alice", token);
/// while let Some(delta) = leader.cut() {
///     // Your log commits it here.
///     leader.apply(&delta)?;
///     follower.apply(&delta)?;
/// }
/// durable.wait()?;
///
/// drop((a, leader)); // a crash
/// follower.lead(0..16, 2)?;
/// b.validate("alice", token)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct Journal(Arc<Handle>);

struct Handle {
    node: Node,
    log: Arc<Log>,
    /// The last delta that it has cut, with its bytes. The leader need not read these again.
    last_cut: Mutex<Option<(Vec<u8>, Delta)>>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.resign();
    }
}

impl Handle {
    fn resign(&self) {
        // It fails only without memory for the sweep. The shards stay frozen then.
        let _ = self.node.handler().journals().resign(&self.log);
    }
}

/// The state of a shard in a journal, as far as it was applied.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct JournalShard {
    /// Its slots or keys.
    pub span: Span,
    /// The epoch of its last delta.
    pub epoch: u64,
    /// The number of that delta, from 1 in each epoch.
    pub number: u64,
    /// The number of its locks. Some may have expired since.
    pub locks: usize,
    /// Whether this journal leads it, or a part of it.
    pub is_led: bool,
}

impl Journal {
    /// Creates an empty journal for one log on that node.
    #[must_use]
    pub fn new(node: &Node) -> Self {
        let log = Log::new(TIMEOUT);
        log.count_among(&node.old_logs);
        node.locks.engine().telemetry().add_source(&log);
        Self(Arc::new(Handle {
            node: node.clone(),
            log,
            last_cut: Mutex::new(None),
        }))
    }

    /// One that writes format 1 until it is raised, or applies an entry of a later one.
    pub(in crate::node) fn in_format_1(node: &Node) -> Self {
        let journal = Self::new(node);
        journal.0.log.choose_format(1);
        journal
    }

    /// Raises format 1 to format 2, the newest one to which the members of a cluster can agree.
    pub(in crate::node) fn raise_format(&self) {
        if self.0.log.writes_format_1() {
            self.0.log.choose_format(PORTABLE);
        }
    }

    pub(in crate::node) fn log(&self) -> &Arc<Log> {
        &self.0.log
    }

    fn handler(&self) -> JournalHandler<'_> {
        self.0.node.handler().journals()
    }

    /// Applies a delta that has committed, or the [snapshot of a span](Self::snapshot_of).
    ///
    /// Call it on every replica, in the order of the log. On the leader this makes locks durable,
    /// and lets it cut again. A duplicate delta changes nothing, and neither does one of a leader
    /// that has been replaced. If a delta of another leader changes a shard that this journal
    /// leads, the shard is closed.
    ///
    /// Times count from this call. So a log that is replayed after a restart ends no lock early.
    ///
    /// # Errors
    ///
    /// - [`NotADelta`](ShardError::NotADelta) for an entry of another kind. Nothing has changed.
    /// - [`Format`](ShardError::Format), [`Damaged`](ShardError::Damaged),
    ///   [`Malformed`](ShardError::Malformed) or [`ForeignExport`](ShardError::ForeignExport). No
    ///   lock has changed. Apply the right bytes next: until then, [`lead`](Self::lead) and the
    ///   snapshots fail in the same way.
    /// - [`Gap`](ShardError::Gap) if an earlier delta is missing. Apply the log again from there,
    ///   or [install](Self::install) a snapshot. Until then, the journal leads no shard that the
    ///   delta may have changed.
    pub fn apply(&self, bytes: &[u8]) -> Result<(), ShardError> {
        self.apply_aged(bytes, Nanos::ZERO)
    }

    /// Applies a delta or snapshot that was made at least `age` ago. That time is taken off its
    /// locks.
    pub(in crate::node) fn apply_aged(&self, bytes: &[u8], age: Nanos) -> Result<(), ShardError> {
        self.apply_framed(bytes, Framing::Bare, age)
    }

    /// Applies a delta that the checksum of its entry has covered.
    pub(in crate::node) fn apply_enclosed(&self, bytes: &[u8]) -> Result<(), ShardError> {
        self.apply_framed(bytes, Framing::Enclosed, Nanos::ZERO)
    }

    fn apply_framed(&self, bytes: &[u8], framing: Framing, age: Nanos) -> Result<(), ShardError> {
        let delta = self.read_framed(bytes, framing).inspect_err(|error| {
            if *error != ShardError::NotADelta {
                let edges = Edges::new(bytes, format::HEAD);
                self.0.log.fail_to_read(edges, error.clone());
            }
        })?;
        self.handler().apply(&self.0.log, delta, age)?;
        self.0.log.has_read(bytes);
        Ok(())
    }

    /// Stops the time of the locks in a span until it is led again, as of `age` nanoseconds ago.
    pub(in crate::node) fn pause(&self, span: &Span, age: Nanos) {
        self.handler().pause(&self.0.log, span, age);
    }

    /// The spans that are paused. A snapshot does not say so.
    pub(in crate::node) fn paused(&self) -> Vec<Span> {
        self.0.log.paused()
    }

    pub(in crate::node) fn read(&self, bytes: &[u8]) -> Result<Delta, ShardError> {
        self.read_framed(bytes, Framing::Bare)
    }

    fn read_framed(&self, bytes: &[u8], framing: Framing) -> Result<Delta, ShardError> {
        let (format, reader) = format::open(self.0.node.fingerprint, bytes, framing)?;
        let parse = || format::read(format, reader, &self.0.log);
        let own = self.0.last_cut.lock().take_if(|(own, _)| own == bytes);
        if let Some((_, delta)) = own {
            debug_assert!(parse().is_ok_and(|read| read.is_like(&delta)), "{delta:?}");
            return Ok(delta);
        }
        let delta = parse()?;
        let handler = self.handler();
        for section in &delta.sections {
            handler.check(section, &delta)?;
        }
        Ok(delta)
    }

    /// Takes over: opens `span` on the node at `epoch`, with the locks, transactions and sessions
    /// that were applied there.
    ///
    /// Apply all that has committed first. If a delta of the former leader commits later, the shard
    /// closes again, and no lock of it has become durable meanwhile. The span need not be that of
    /// an earlier shard. Takes time in the number of its locks.
    ///
    /// The shard's splits, merges and further epochs go into the journal by themselves. When the
    /// node is no longer the leader, [`resign`](Self::resign).
    ///
    /// # Errors
    ///
    /// Those of [`Node::open`]. [`StaleEpoch`](ShardError::StaleEpoch) also if the journal has that
    /// epoch there, or a higher one. The error of [`apply`](Self::apply) if it lacks an entry.
    /// [`NoAuthority`](ShardError::NoAuthority) and [`OutOfMemory`](ShardError::OutOfMemory).
    pub fn lead(&self, span: impl Into<Span>, epoch: u64) -> Result<(), ShardError> {
        let span = &span.into();
        let changer = self.0.node.changer(std::slice::from_ref(span))?;
        changer.lead(&self.0.log, span, Epoch(epoch))
    }

    /// Closes all shards that the journal leads. Call it when the node is no longer the leader of
    /// the log.
    ///
    /// Waits for them fail. Their guards behave as after a move: they [forward](Node::forward_with)
    /// their calls, or fail with [`Remedy::Elsewhere`](crate::Remedy::Elsewhere). To
    /// [close](Node::close) one of the shards does the same for that one.
    pub fn resign(&self) {
        self.0.resign();
    }

    /// Returns the next delta: what has changed in all shards that the journal leads.
    ///
    /// Prefer [`next`](Self::next), which waits for a delta. This call is for a loop that polls.
    ///
    /// Returns `None` if nothing has, and while the last delta has not been applied. So changes
    /// gather while the log is busy. Propose each delta until it has committed, again if need be,
    /// or else [`resign`](Self::resign). The journal retries nothing itself. Retry after a
    /// failure, or with pauses that grow: a fixed timeout floods a log that is only slow.
    ///
    /// The time counts as a change of a shard with locks, once a second at most. So a replay gives
    /// them [no new TTL](crate::manual::guarantees#time-at-a-failover).
    ///
    /// A delta stays below 512 KiB, unless one key, space or holder has more changes than that, or
    /// one shard replaces thousands.
    #[must_use = "no further delta comes until this one is applied"]
    pub fn cut(&self) -> Option<Vec<u8>> {
        let delta = self.handler().cut(&self.0.log)?;
        self.0.node.locks.engine().telemetry().sample_later();
        let bytes = format::write(self.0.node.fingerprint, &delta);
        *self.0.last_cut.lock() = Some((bytes.clone(), delta));
        Some(bytes)
    }

    /// Waits until [`cut`](Self::cut) has a delta. Await the result, or call its `wait`.
    ///
    /// A change that a caller waits for is cut at once, and any other within a few ticks of the
    /// node's clock. The wait does not end when the journal resigns: drop the future, or give it a
    /// timeout.
    pub fn next(&self) -> NextDelta {
        NextDelta::new(self.clone())
    }

    /// Returns all that was applied, for [`install`](Self::install). It replaces the deltas so far.
    ///
    /// It reads no lock on the node, and stops no grant.
    ///
    /// # Errors
    ///
    /// The error of [`apply`](Self::apply) if the journal lacks an entry. Apply that, or install
    /// the snapshot of another replica.
    pub fn snapshot(&self) -> Result<Vec<u8>, ShardError> {
        let snapshot = self.handler().snapshot(&self.0.log)?;
        Ok(format::write(self.0.node.fingerprint, &snapshot))
    }

    /// Puts a [snapshot](Self::snapshot) in place of all that was applied, and
    /// [resigns](Self::resign). Apply the later entries next.
    ///
    /// # Errors
    ///
    /// Those of [`apply`](Self::apply) for bytes that it can't read.
    /// [`NotADelta`](ShardError::NotADelta) also if they are a delta.
    pub fn install(&self, snapshot: &[u8]) -> Result<(), ShardError> {
        self.handler().install(&self.0.log, self.read(snapshot)?)
    }

    /// Returns what was applied in one span, to move it into another log. There it is an entry for
    /// [`apply`](Self::apply), which replaces only what is earlier.
    ///
    /// # Errors
    ///
    /// [`BadSpan`](ShardError::BadSpan) if the span does not fit the routing. The error of
    /// [`apply`](Self::apply) if the journal lacks an entry.
    pub fn snapshot_of(&self, span: impl Into<Span>) -> Result<Vec<u8>, ShardError> {
        let snapshot = self.handler().snapshot_of(&self.0.log, &span.into())?;
        Ok(format::write(self.0.node.fingerprint, &snapshot))
    }

    /// Drops what was applied in a span that has left this log, and closes the shards that the
    /// journal leads there.
    ///
    /// Call it on every replica at the same index in the log. Late deltas for the span are ignored,
    /// and a later [`lead`](Self::lead) there needs a higher epoch than it had.
    ///
    /// # Errors
    ///
    /// [`BadSpan`](ShardError::BadSpan) if the span does not fit the routing.
    pub fn forget(&self, span: impl Into<Span>) -> Result<(), ShardError> {
        self.handler().forget(&self.0.log, &span.into())
    }

    /// Returns what was applied, in the order of the spans. Takes time in the number of locks.
    #[must_use]
    pub fn shards(&self) -> Vec<JournalShard> {
        let summaries = self.0.log.summaries().into_iter();
        summaries
            .map(|summary| JournalShard {
                span: summary.span,
                epoch: summary.version.epoch.0,
                number: summary.version.number,
                locks: summary.locks,
                is_led: summary.is_led,
            })
            .collect()
    }

    /// Begins a planned move, which keeps the locks that no caller has waited for, too.
    ///
    /// It freezes the shard, and its guards forward their calls from now on. The result resolves
    /// when the last delta is applied. Then [close](Node::close) the shard, and let the next node
    /// [lead](Self::lead) it. To cancel the move, [thaw](Node::thaw) it two epochs higher. With
    /// [`RaftEpochs`](super::RaftEpochs), first commit an entry that counts two
    /// [reshapes](super::RaftEpochs::reshaped).
    ///
    /// # Errors
    ///
    /// Those of [`Node::freeze`], but the shard may be frozen.
    /// [`OtherJournal`](ShardError::OtherJournal) if this journal does not lead it.
    pub fn hand_over(&self, span: impl Into<Span>) -> Result<Flush, ShardError> {
        let span = span.into();
        self.0.node.handler().hand_over(&self.0.log, &span)?;
        Ok(self.0.node.flush(span))
    }

    /// Returns the format in which this journal writes deltas and snapshots.
    ///
    /// It reads all formats. A log keeps that of its entries, since a replica of an earlier release
    /// may have to read them. A new log gets the newest one, or format 2 while the node has a log
    /// in an earlier format.
    #[must_use]
    pub fn format(&self) -> u32 {
        self.0.log.format()
    }

    /// Sets the format in which this journal writes: 1 is that of release 0.2.0, and 2 that of
    /// 0.3.0. In format 3, the bytes of a change do not grow with the other holders of its key.
    ///
    /// Raise it when all replicas run this release. The first delta in that format raises it for
    /// all of them, and it never goes back. Ask for an earlier one only for a new log with a
    /// replica of that release.
    ///
    /// In format 1, epochs that differ by a multiple of 4,093 give the holds of a reentrant lease
    /// the same numbers, and so may a leader with over 32,768 holds of one lease that never
    /// commit. The guard of a lost hold could then end a later one. Format 2 has no such limit.
    ///
    /// # Errors
    ///
    /// [`Format`](ShardError::Format) if this release has no such format.
    pub fn set_format(&self, format: u32) -> Result<(), ShardError> {
        if !(1..=FORMAT).contains(&format) {
            return Err(ShardError::Format {
                found: format,
                known: FORMAT,
            });
        }
        self.0.log.choose_format(format);
        Ok(())
    }

    /// Sets after how long without a commit a wait fails with [`Stalled`](DurableError::Stalled),
    /// on the node's clock. Default: 10 s.
    ///
    /// After that, further waits fail at once until a delta has committed. Grants continue.
    pub fn set_timeout(&self, timeout: Duration) {
        self.0.log.set_timeout(timeout);
    }
}

impl fmt::Debug for Journal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Journal")
            .field("cluster", &self.0.node.name)
            .finish_non_exhaustive()
    }
}

/// # Waiting for a journal
impl Node {
    /// Waits until the lock with that token is durable in the [log](crate::node::LogReplica) of its
    /// shard, as it is now.
    ///
    /// Await the result, or call its `wait`. It gives the time until which the lock is safe,
    /// whichever node fails. On a new leader it shows whether the lock has survived. Guards have
    /// [a method of their own](crate::Lease::durable), and a transaction waits in its `prepare`.
    pub fn durable(&self, key: impl ToKey, token: FencingToken) -> Durable {
        let engine = self.locks.engine();
        let raw = self.key(&key);
        let _pin = engine.shards().pin(raw, &key);
        if let Some(coordinator) = engine.coordinator()
            && let Some(target) = self.locks.named(&key).target(engine, coordinator)
            && engine.shards().is_closed_at(target.place.start())
            && engine.forwarding().is_on()
        {
            let check = coordinator.confirm(target, token.to_token());
            return Durable::coordinated(engine, check);
        }
        if let Err(NotServed { state, epoch }) = engine.shards().check(raw)
            && state == ShardState::Unrouted
            && engine.spaces().of(raw).is_none()
        {
            return Durable::of(engine, Err(DurableError::NotServed { state, epoch }));
        }
        let deadline = engine.transactions().deadline(raw, token.to_token());
        Durable::new(
            engine,
            &[(raw, token.to_token())],
            &[],
            deadline.unwrap_or(Tick::ENDLESS),
        )
    }

    /// Waits until all that this node has done in `span` so far is durable: releases, too.
    ///
    /// The span may have any part of any shards that journals lead here. To flush one key, pass its
    /// [`span_of`](Self::span_of).
    ///
    /// With a [`LogReplica`](crate::node::LogReplica) it always takes a commit. So it also confirms
    /// the answers that this node has given in the span: no other node had taken over, and no
    /// failover brings a lock back that had expired.
    pub fn flush(&self, span: impl Into<Span>) -> Flush {
        Flush::new(self.locks.engine(), span.into())
    }
}
