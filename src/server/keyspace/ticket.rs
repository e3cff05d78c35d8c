//! Tickets hold replies back until their batches have committed.
//!
//! Batches commit in the order of their numbers. One mutex orders a ticket's poll and a commit:
//! either the poll sees the commit, or the commit finds the waker.
//!
//! When a keyspace ends, the fate of its other batches is unknown, unless the caller takes a
//! [`FateReporter`]. Then the open batch is lost, and the tickets of the one in flight wait on.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use smallvec::SmallVec;

/// One for each shard that a command has used.
pub(crate) type Tickets = SmallVec<CommitTicket, 1>;

/// What has become of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Committed,
    /// It never commits, so its commands have had no effect.
    Lost,
    /// This node will not find out.
    Unknown,
}

/// How far the batches of one keyspace have committed.
#[derive(Debug, Default)]
pub(super) struct BatchCommits(Mutex<CommitProgress>);

#[derive(Debug, Default)]
struct CommitProgress {
    committed: u64,
    /// The batches from this one on were never sent.
    first_lost: Option<u64>,
    /// The fate of the batches between those two, once no commit is reported any more.
    rest: Option<Fate>,
    /// Each with the number of the batch that it waits for.
    wakers: Vec<(u64, Waker)>,
}

impl CommitProgress {
    fn fate(&self, batch: u64) -> Option<Fate> {
        if batch <= self.committed {
            Some(Fate::Committed)
        } else if self.first_lost.is_some_and(|first| batch >= first) {
            Some(Fate::Lost)
        } else {
            self.rest
        }
    }
}

impl BatchCommits {
    pub(super) fn advance(&self, batch: u64) {
        self.update(|progress| progress.committed = batch);
    }

    /// No further batch will be reported, except by a verdict.
    pub(super) fn end(&self) {
        self.update(|progress| {
            if progress.first_lost.is_none() {
                progress.rest = Some(Fate::Unknown);
            }
        });
    }

    /// Gives up the batch `open`, and leaves the one before it to the caller.
    pub(super) fn abandon(self: &Arc<Self>, open: u64) -> FateReporter {
        self.update(|progress| progress.first_lost = Some(open));
        FateReporter {
            commits: Arc::clone(self),
            fate: Fate::Unknown,
        }
    }

    fn update(&self, change: impl FnOnce(&mut CommitProgress)) {
        let mut progress = self.0.lock();
        change(&mut progress);
        let mut wakers = std::mem::take(&mut progress.wakers);
        let due: Vec<_> = wakers
            .extract_if(.., |(batch, _)| progress.fate(*batch).is_some())
            .collect();
        progress.wakers = wakers;
        drop(progress);
        for (_, waker) in due {
            waker.wake();
        }
    }
}

/// The duty to report the fate of the batch that was in flight when its keyspace ended. Dropping
/// it reports [`Fate::Unknown`].
#[derive(Debug)]
pub(crate) struct FateReporter {
    commits: Arc<BatchCommits>,
    fate: Fate,
}

impl FateReporter {
    pub(crate) fn report(mut self, fate: Fate) {
        self.fate = fate;
    }
}

impl Drop for FateReporter {
    fn drop(&mut self) {
        self.commits
            .update(|progress| progress.rest = Some(self.fate));
    }
}

#[derive(Debug)]
pub(crate) struct CommitTicket {
    commits: Arc<BatchCommits>,
    batch: u64,
    is_registered: bool,
}

impl Clone for CommitTicket {
    /// The clone is for another task, so it registers its own waker.
    fn clone(&self) -> Self {
        Self::new(&self.commits, self.batch)
    }
}

impl CommitTicket {
    pub(super) fn new(commits: &Arc<BatchCommits>, batch: u64) -> Self {
        Self {
            commits: Arc::clone(commits),
            batch,
            is_registered: false,
        }
    }

    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.batch == other.batch && Arc::ptr_eq(&self.commits, &other.commits)
    }

    /// Only one task may poll a ticket.
    pub(crate) fn poll(&mut self, context: &Context<'_>) -> Poll<Fate> {
        let mut progress = self.commits.0.lock();
        if let Some(fate) = progress.fate(self.batch) {
            return Poll::Ready(fate);
        }
        if !std::mem::replace(&mut self.is_registered, true) {
            progress.wakers.push((self.batch, context.waker().clone()));
        }
        Poll::Pending
    }
}
