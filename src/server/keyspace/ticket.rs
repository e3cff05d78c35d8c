//! Tickets hold replies back until their batches have committed.
//!
//! Batches commit in the order of their numbers. One mutex orders a ticket's poll and a commit:
//! either the poll sees the commit, or the commit finds the waker.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use smallvec::SmallVec;

/// One for each shard that a command has used.
pub(crate) type Tickets = SmallVec<[Ticket; 1]>;

/// How far the batches of one keyspace have committed.
#[derive(Debug, Default)]
pub(super) struct Commits(Mutex<Progress>);

#[derive(Debug, Default)]
struct Progress {
    committed: u64,
    has_ended: bool,
    /// Each with the number of the batch that it waits for.
    wakers: Vec<(u64, Waker)>,
}

impl Commits {
    pub(super) fn advance(&self, batch: u64) {
        self.update(|progress| progress.committed = batch);
    }

    /// No further batch will be reported.
    pub(super) fn end(&self) {
        self.update(|progress| progress.has_ended = true);
    }

    fn update(&self, change: impl FnOnce(&mut Progress)) {
        let mut progress = self.0.lock();
        change(&mut progress);
        let last = if progress.has_ended {
            u64::MAX
        } else {
            progress.committed
        };
        let due: Vec<_> = progress
            .wakers
            .extract_if(.., |(batch, _)| *batch <= last)
            .collect();
        drop(progress);
        for (_, waker) in due {
            waker.wake();
        }
    }
}

#[derive(Debug)]
pub(crate) struct Ticket {
    commits: Arc<Commits>,
    batch: u64,
    is_registered: bool,
}

impl Clone for Ticket {
    /// The clone is for another task, so it registers its own waker.
    fn clone(&self) -> Self {
        Self::new(&self.commits, self.batch)
    }
}

impl Ticket {
    pub(super) fn new(commits: &Arc<Commits>, batch: u64) -> Self {
        Self {
            commits: Arc::clone(commits),
            batch,
            is_registered: false,
        }
    }

    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.batch == other.batch && Arc::ptr_eq(&self.commits, &other.commits)
    }

    /// True when the batch has committed. False if its outcome will not be known. Only one task may
    /// poll a ticket.
    pub(crate) fn poll(&mut self, context: &Context<'_>) -> Poll<bool> {
        let mut progress = self.commits.0.lock();
        let has_committed = progress.committed >= self.batch;
        if has_committed || progress.has_ended {
            return Poll::Ready(has_committed);
        }
        if !std::mem::replace(&mut self.is_registered, true) {
            progress.wakers.push((self.batch, context.waker().clone()));
        }
        Poll::Pending
    }
}
