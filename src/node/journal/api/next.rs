//! The wait for a journal's next delta.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use super::Journal;
use crate::engine::block_on::block_on;

/// A future for the next delta, made by [`Journal::next`].
///
/// # Cancel safety
///
/// May be dropped at any time. It cuts only in the poll that returns the delta.
#[must_use = "it does nothing until it is awaited or waited for"]
pub struct NextDelta {
    journal: Journal,
    /// Its id among the journal's wakers.
    number: Option<u64>,
}

impl NextDelta {
    pub(super) fn new(journal: Journal) -> Self {
        Self {
            journal,
            number: None,
        }
    }

    /// Blocks the thread until there is a delta.
    #[must_use = "no further delta comes until this one is applied"]
    pub fn wait(self) -> Vec<u8> {
        // Without a deadline there is always an answer.
        self.block(None).unwrap_or_default()
    }

    /// Blocks the thread for `timeout` of real time at most.
    #[must_use = "no further delta comes until this one is applied"]
    pub fn wait_timeout(self, timeout: Duration) -> Option<Vec<u8>> {
        self.block(Instant::now().checked_add(timeout))
    }

    fn block(self, deadline: Option<Instant>) -> Option<Vec<u8>> {
        let journal = self.journal.clone();
        block_on(self, deadline, Some(journal.0.node.locks.engine()))
    }
}

impl Future for NextDelta {
    type Output = Vec<u8>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Vec<u8>> {
        let Self { journal, number } = self.get_mut();
        // First, so that a change during the cut wakes the task.
        drop(journal.0.log.add_cutter(number, context.waker().clone()));
        journal.cut().map_or(Poll::Pending, Poll::Ready)
    }
}

impl Drop for NextDelta {
    fn drop(&mut self) {
        if let Some(number) = self.number {
            drop(self.journal.0.log.remove_cutter(number));
        }
    }
}

impl fmt::Debug for NextDelta {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NextDelta").finish_non_exhaustive()
    }
}
