//! The answer of the journals to a caller that waits until its locks are durable.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use crate::queue::LockName;
use crate::routing::NotServed;
use crate::sync::Mutex;
use crate::types::Timestamp;

/// Why a wait has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CommitFailure {
    Lost(LockName),
    /// With a lock in that shard, if the wait has one.
    NotServed(NotServed, Option<LockName>),
    Stalled,
    NoJournal,
}

/// The answer that a caller waits for: a clock reading until which all its locks are safe.
#[derive(Debug)]
pub(crate) struct Commit(Mutex<AwaitedCommit>);

#[derive(Debug)]
struct AwaitedCommit {
    /// The number of journals that have yet to answer.
    missing: usize,
    result: Result<Timestamp, CommitFailure>,
    waker: Option<Waker>,
}

impl Commit {
    pub(crate) fn new(missing: usize, result: Result<Timestamp, CommitFailure>) -> Arc<Self> {
        Arc::new(Self(Mutex::new(AwaitedCommit {
            missing,
            result,
            waker: None,
        })))
    }

    pub(crate) fn failed(why: CommitFailure) -> Arc<Self> {
        Self::new(0, Err(why))
    }

    /// The caller wakes the result.
    pub(crate) fn answer(&self, result: Result<Timestamp, CommitFailure>) -> Option<Waker> {
        let answer = &mut *self.0.lock();
        if answer.missing == 0 {
            return None;
        }
        answer.result = answer.result.and_then(|until| Ok(until.min(result?)));
        answer.missing = if result.is_ok() {
            answer.missing - 1
        } else {
            0
        };
        if answer.missing > 0 {
            return None;
        }
        answer.waker.take()
    }

    pub(crate) fn now(&self) -> Option<Result<Timestamp, CommitFailure>> {
        let answer = self.0.lock();
        (answer.missing == 0).then_some(answer.result)
    }

    pub(crate) fn poll(&self, context: &Context<'_>) -> Poll<Result<Timestamp, CommitFailure>> {
        // Wakers are cloned and dropped outside of the lock.
        let mut waker = Some(context.waker().clone());
        let mut answer = self.0.lock();
        if answer.missing == 0 {
            return Poll::Ready(answer.result);
        }
        std::mem::swap(&mut answer.waker, &mut waker);
        Poll::Pending
    }
}
