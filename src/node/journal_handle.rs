//! The handle of a journal, and the waits of a node for it. `journal.rs` has the protocol.

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use super::journal::format::{self, FORMAT, Framing};
use super::journal::{Delta, EntryEdges, JournalCore, JournalHandler};
use super::{Node, NotServed, ShardError, ShardState, Span, migrate};
use crate::error::DurableError;
use crate::manager::{Durable, Flush};
use crate::sync::Mutex;
use crate::types::{Epoch, FencingToken, Nanos, Tick, ToKey};

const TIMEOUT: Duration = Duration::from_secs(10);

/// Turns the locks of shards into deltas, and deltas into the locks of the next leader. A
/// `LogReplica` has one, and so has a member of a `Cluster`.
///
/// Its owner stores each [delta](Self::cut), and [applies](Self::apply) it once it has committed.
/// The journal has no thread, and does no I/O. A drop closes the shards that it leads.
///
/// # Duties of the owner
///
/// The journal can't check these. A mistake may give a lock two holders.
///
/// - Lead only after applying all that has committed, and at a higher epoch than any earlier
///   leader, split or merge.
/// - Store each delta until it has committed, or resign.
/// - To move a span, await [`hand_over`](Self::hand_over). Then take its
///   [`snapshot_of`](Self::snapshot_of), and apply that in the other journal. Never apply it there
///   again after a [`forget`](Self::forget): it would bring the span back.
pub(super) struct JournalHandle {
    node: Node,
    log: Arc<JournalCore>,
    /// The last delta that it has cut, with its bytes. The leader need not read these again.
    last_cut: Mutex<Option<(Vec<u8>, Delta)>>,
}

impl Drop for JournalHandle {
    fn drop(&mut self) {
        self.resign();
    }
}

impl JournalHandle {
    pub(super) fn new(node: &Node) -> Self {
        let log = JournalCore::new(TIMEOUT);
        node.locks.engine().telemetry().add_source(&log);
        Self {
            node: node.clone(),
            log,
            last_cut: Mutex::new(None),
        }
    }

    pub(super) fn log(&self) -> &Arc<JournalCore> {
        &self.log
    }

    fn handler(&self) -> JournalHandler<'_> {
        self.node.handler().journals()
    }

    /// Applies a delta that has committed, or the [snapshot of a span](Self::snapshot_of).
    ///
    /// On the leader this makes locks durable, and lets it cut again. A duplicate changes nothing,
    /// and neither does the delta of a leader that has been replaced. Times count from this call,
    /// so a replay ends no lock early.
    ///
    /// After bytes that it can't read, or after a gap, the journal refuses to lead and to make
    /// snapshots until it has got the missing entry.
    pub(super) fn apply(&self, bytes: &[u8]) -> Result<(), ShardError> {
        self.apply_aged(bytes, Nanos::ZERO)
    }

    /// Applies a delta or snapshot that was made at least `age` ago. That time is taken off its
    /// locks.
    pub(super) fn apply_aged(&self, bytes: &[u8], age: Nanos) -> Result<(), ShardError> {
        self.apply_framed(bytes, Framing::Bare, age)
    }

    /// Applies a delta that the checksum of its entry has covered.
    pub(super) fn apply_enclosed(&self, bytes: &[u8]) -> Result<(), ShardError> {
        self.apply_framed(bytes, Framing::Enclosed, Nanos::ZERO)
    }

    fn apply_framed(&self, bytes: &[u8], framing: Framing, age: Nanos) -> Result<(), ShardError> {
        let delta = self.read_framed(bytes, framing).inspect_err(|error| {
            if *error != ShardError::NotADelta {
                let edges = EntryEdges::new(bytes, format::HEAD);
                self.log.fail_to_read(edges, error.clone());
            }
        })?;
        self.handler().apply(&self.log, delta, age)?;
        self.log.has_read(bytes);
        Ok(())
    }

    /// Stops the time of the locks in a span until it is led again, as of `age` nanoseconds ago.
    pub(super) fn pause(&self, span: &Span, age: Nanos) {
        self.handler().pause(&self.log, span, age);
    }

    /// The spans that are paused. A snapshot does not say so.
    pub(super) fn paused(&self) -> Vec<Span> {
        self.log.paused()
    }

    pub(super) fn read(&self, bytes: &[u8]) -> Result<Delta, ShardError> {
        self.read_framed(bytes, Framing::Bare)
    }

    fn read_framed(&self, bytes: &[u8], framing: Framing) -> Result<Delta, ShardError> {
        let (found, reader) = format::open(self.node.fingerprint, bytes, framing)?;
        let parse = || {
            format::read(reader, |reader, delta| match found {
                FORMAT => format::sections::read(reader, delta, &self.log),
                _ => migrate::deltas::read(reader, found, delta, &self.log),
            })
        };
        let own = self.last_cut.lock().take_if(|(own, _)| own == bytes);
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
    /// that were applied there. The span need not be that of an earlier shard.
    ///
    /// The shard's splits, merges and further epochs go into the journal by themselves.
    pub(super) fn lead(&self, span: impl Into<Span>, epoch: u64) -> Result<(), ShardError> {
        let span = &span.into();
        let changer = self.node.changer(std::slice::from_ref(span))?;
        changer.lead(&self.log, span, Epoch(epoch))
    }

    /// Closes all shards that the journal leads. Waits for them fail.
    pub(super) fn resign(&self) {
        // It fails only without memory for the sweep. The shards stay frozen then.
        let _ = self.handler().resign(&self.log);
    }

    /// Returns the next delta: what has changed in all shards that the journal leads.
    ///
    /// Returns `None` if nothing has, and while the last delta has not been applied. So changes
    /// gather while the log is busy.
    ///
    /// A delta stays below 512 KiB, unless one key, space or holder has more changes than that, or
    /// one shard replaces thousands.
    #[must_use = "no further delta comes until this one is applied"]
    pub(super) fn cut(&self) -> Option<Vec<u8>> {
        let delta = self.handler().cut(&self.log)?;
        self.node.locks.engine().telemetry().sample_later();
        let bytes = format::write(self.node.fingerprint, &delta);
        *self.last_cut.lock() = Some((bytes.clone(), delta));
        Some(bytes)
    }

    /// Returns all that was applied, for [`install`](Self::install). It replaces the deltas so far.
    ///
    /// It reads no lock on the node, and stops no grant.
    pub(super) fn snapshot(&self) -> Result<Vec<u8>, ShardError> {
        let snapshot = self.handler().snapshot(&self.log)?;
        Ok(format::write(self.node.fingerprint, &snapshot))
    }

    /// Puts a [snapshot](Self::snapshot) in place of all that was applied, and resigns.
    pub(super) fn install(&self, snapshot: &[u8]) -> Result<(), ShardError> {
        self.handler().install(&self.log, self.read(snapshot)?)
    }

    /// Returns what was applied in one span, to move it into another journal. There it is an entry
    /// for [`apply`](Self::apply), which replaces only what is earlier.
    pub(super) fn snapshot_of(&self, span: impl Into<Span>) -> Result<Vec<u8>, ShardError> {
        let snapshot = self.handler().snapshot_of(&self.log, &span.into())?;
        Ok(format::write(self.node.fingerprint, &snapshot))
    }

    /// Drops what was applied in a span that has left, and closes the shards that the journal leads
    /// there. Late deltas for the span are ignored, and a later lead needs a higher epoch.
    pub(super) fn forget(&self, span: impl Into<Span>) -> Result<(), ShardError> {
        self.handler().forget(&self.log, &span.into())
    }

    /// Freezes a shard for a planned move, which keeps the locks that no caller has waited for,
    /// too. The result resolves when the last delta is applied.
    pub(super) fn hand_over(&self, span: impl Into<Span>) -> Result<Flush, ShardError> {
        let span = span.into();
        self.node.handler().hand_over(&self.log, &span)?;
        Ok(self.node.flush(span))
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
            && engine.has_transport()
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
