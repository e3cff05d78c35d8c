//! Applies the log to the replica.
//!
//! The replica's snapshot is in the log itself, as the pieces of a rewrite (`raft/machine.rs`). A
//! member that has all entries only counts them. One that begins at a base *restores*: it collects
//! the pieces, and holds the other entries back until it can install the snapshot.
//!
//! # Raft's thread
//!
//! Entries are applied and proposed on that thread, which saves changes of threads. But heartbeats
//! must go on while a call takes time in the number of the locks. So a takeover, a snapshot and a
//! restore run on other threads. With [many](LARGE) locks every call does, since the first delta of
//! a leader or the growth of a map may then take long too.
//!
//! **Each call of this module holds the `turn`**, for which Raft's thread can wait without
//! blocking. Only a user's `check` calls the replica without it, and that call is short.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Notify;

use super::entry::BatchHead;
use crate::node::{LogError, LogReplica, Node, Proposal};
use crate::raft::log::{LogPosition, index_after};
use crate::raft::{self, Rewrite};

/// The id of the replica's log.
const LOG: u64 = 1;
/// With plenty of disk space, a log is not rewritten for less growth than this.
pub(super) const SLACK: usize = 4 << 20;
/// A log of this size may have 100,000 locks.
const LARGE: usize = 2 * SLACK;
/// About the bytes that the files take for an entry, beside its batch.
const ENTRY_COST: usize = 32;

/// The replica of a node, which begins with all keys.
pub(super) fn replica_of(node: &Node) -> Result<LogReplica, LogError> {
    LogReplica::new(node, LOG, node.routing.whole())
}

/// The sizes in a log, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sizes {
    /// The last snapshot.
    pub(super) snapshot: usize,
    /// The entries after it.
    pub(super) growth: usize,
}

/// The state of one pass through a log. Each call may block.
pub(super) struct LogReplay {
    replica: LogReplica,
    restore: Option<Restore>,
    /// The offset of the next piece, during a rewrite.
    offset: Option<u64>,
    sizes: Sizes,
}

struct Restore {
    /// The replica's index of the base.
    base: u64,
    snapshot: Vec<u8>,
    /// The entries after the base, without the pieces.
    later: Vec<Option<(BatchHead, Bytes)>>,
}

impl LogReplay {
    /// Begins after that base.
    pub(super) fn new(replica: LogReplica, base: Option<LogPosition>) -> Self {
        Self {
            replica,
            restore: base.is_some().then(|| Restore {
                base: index_after(base),
                snapshot: vec![],
                later: vec![],
            }),
            offset: None,
            sizes: Sizes::default(),
        }
    }

    /// Whether the entry may take time in the number of the locks.
    fn is_slow(&self, entry: Option<BatchHead>) -> bool {
        match entry {
            Some(BatchHead::Piece { is_last, .. }) => is_last && self.restore.is_some(),
            Some(BatchHead::Proposal) => self.replica.is_candidate(),
            _ => false,
        }
    }

    pub(super) fn apply(
        &mut self,
        at: LogPosition,
        mut entry: Option<(BatchHead, Bytes)>,
    ) -> Result<Rewrite, LogError> {
        self.sizes.growth += ENTRY_COST + entry.as_ref().map_or(0, |(_, bytes)| bytes.len());
        let of_rewrite = entry
            .take_if(|(entry, _)| matches!(entry, BatchHead::Rewrite | BatchHead::Piece { .. }));
        let rewrite = of_rewrite.map_or_default(|(entry, bytes)| self.follow(entry, &bytes));
        match &mut self.restore {
            Some(restore) => restore.later.push(entry),
            // Raft counts from 0, and a replica from 1.
            None => self.apply_to_replica(at.index + 1, entry)?,
        }
        if let Some(restore) = self.restore.take_if(|_| rewrite.ends) {
            self.replica.install(restore.base, &restore.snapshot)?;
            for (entry, index) in restore.later.into_iter().zip(restore.base + 1..) {
                self.apply_to_replica(index, entry)?;
            }
        }
        Ok(rewrite)
    }

    /// One leader at a time proposes the entries of a rewrite, in their order. Each may come twice.
    fn follow(&mut self, entry: BatchHead, bytes: &[u8]) -> Rewrite {
        let BatchHead::Piece { offset, is_last } = entry else {
            self.offset = Some(0);
            return Rewrite {
                begins: true,
                ends: false,
            };
        };
        if self.offset != Some(offset) {
            return Rewrite::default();
        }
        let end = offset + bytes.len() as u64;
        self.offset = (!is_last).then_some(end);
        if let Some(restore) = &mut self.restore {
            restore.snapshot.truncate(offset as usize);
            restore.snapshot.extend_from_slice(bytes);
        }
        if is_last {
            self.sizes = Sizes {
                snapshot: end as usize,
                growth: 0,
            };
        }
        Rewrite {
            begins: false,
            ends: is_last,
        }
    }

    fn apply_to_replica(
        &self,
        index: u64,
        entry: Option<(BatchHead, Bytes)>,
    ) -> Result<(), LogError> {
        match entry {
            Some((BatchHead::Proposal, bytes)) => self.replica.apply(index, &bytes),
            Some((
                BatchHead::Skip {
                    nonce,
                    above,
                    epochs,
                },
                _,
            )) => self.replica.skip_epochs(index, nonce, above, epochs),
            _ => self.replica.apply(index, &[]),
        }
    }
}

/// A wake-up that is kept until it is awaited.
#[derive(Default)]
struct KeptWakeUp(Notify);

impl Wake for KeptWakeUp {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

pub(super) struct ReplicaMachine {
    /// For a call that is short, on a thread that may block.
    pub(super) replica: LogReplica,
    turn: Arc<tokio::sync::Mutex<()>>,
    has_proposal: Arc<KeptWakeUp>,
    /// Only Raft's calls lock it, one at a time.
    replay: Arc<Mutex<LogReplay>>,
    /// A copy of those of `replay`. `None` during a restore.
    sizes: Mutex<Option<Sizes>>,
    /// The active callers of the journal before the last entry was applied.
    pub(super) callers: AtomicUsize,
    /// It has the threads for slow calls.
    runtime: Handle,
}

impl ReplicaMachine {
    pub(super) fn new(replica: LogReplica, base: Option<LogPosition>) -> Self {
        Self {
            replay: Arc::new(Mutex::new(LogReplay::new(replica.clone(), base))),
            replica,
            turn: Arc::default(),
            has_proposal: Arc::default(),
            sizes: Mutex::default(),
            callers: AtomicUsize::new(0),
            runtime: Handle::current(),
        }
    }

    pub(super) fn sizes(&self) -> Option<Sizes> {
        *self.sizes.lock()
    }

    /// Makes a call that may take long. Calls run in the order in which they get the turn, and go
    /// on if the future is dropped after that.
    pub(super) async fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(&LogReplica) -> T + Send + 'static,
    ) -> io::Result<T> {
        let turn = Arc::clone(&self.turn).lock_owned().await;
        let replica = self.replica.clone();
        let called = self
            .runtime
            .spawn_blocking(move || (call(&replica), drop(turn)).0);
        Ok(called.await?)
    }

    /// Makes a call on this thread, unless it is slow or there are many locks.
    async fn call_in_place<T: Send + 'static>(
        &self,
        is_slow: impl FnOnce() -> bool,
        call: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let turn = self.turn.lock().await;
        let is_large = self
            .sizes()
            .is_some_and(|sizes| sizes.snapshot + sizes.growth > LARGE);
        if is_large || is_slow() {
            drop(turn);
            return self.call(|_| call()).await;
        }
        Ok(call())
    }

    pub(super) async fn next_proposal(&self) -> io::Result<Proposal> {
        let mut next = self.replica.next_proposal();
        loop {
            let waker = Waker::from(Arc::clone(&self.has_proposal));
            let poll = move || (next.poll_unpin(&mut Context::from_waker(&waker)), next);
            match self.call_in_place(|| false, poll).await? {
                (Poll::Ready(proposal), _) => return Ok(proposal),
                (Poll::Pending, pending) => next = pending,
            }
            self.has_proposal.0.notified().await;
        }
    }

    async fn apply_entry(&self, at: LogPosition, batch: Bytes) -> io::Result<Rewrite> {
        let entry = BatchHead::read(&batch)?;
        let kind = entry.as_ref().map(|(entry, _)| *entry);
        let callers = self.replica.journal().active_callers();
        self.callers.store(callers, Ordering::Relaxed);
        let replay = Arc::clone(&self.replay);
        let is_slow = || self.replay.lock().is_slow(kind);
        let applied = self
            .call_in_place(is_slow, move || replay.lock().apply(at, entry))
            .await?;
        let replay = self.replay.lock();
        *self.sizes.lock() = replay.restore.is_none().then_some(replay.sizes);
        applied.map_err(io::Error::other)
    }
}

impl raft::RaftMachine for ReplicaMachine {
    fn apply(&self, at: LogPosition, batch: Bytes) -> BoxFuture<'_, io::Result<Rewrite>> {
        Box::pin(self.apply_entry(at, batch))
    }

    /// The replica keeps its old state until the restore replaces it. It can't lead meanwhile.
    fn install(&self, base: Option<LogPosition>) {
        *self.replay.lock() = LogReplay::new(self.replica.clone(), base);
        *self.sizes.lock() = None;
    }

    /// A snapshot grows by no more than the log does.
    fn rewrite_space(&self) -> Option<usize> {
        self.sizes()
            .map(|sizes| sizes.snapshot + sizes.growth.max(SLACK))
    }
}
