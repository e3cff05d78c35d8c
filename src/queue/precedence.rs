//! The place of a transaction among the waiters of a key: ahead of those with fewer locks.
//!
//! In FIFO order, transactions on hot keys *thrash*. A free key goes to one that has only begun,
//! and that then waits for its next key. The waiters behind it keep their own keys idle meanwhile.
//! So the chains of waits grow, and close to cycles. If the waiters with more locks come first, the
//! one that has only begun gets a key that no such waiter wants. It then lengthens no chain of
//! theirs.
//!
//! A queue is in the order of its waiters' numbers. So a transaction reserves the [`PASSES`]
//! numbers below its own, and a later one *passes* it by taking one of these.
//!
//! The *run* of a queue is its last waiters, as far as they have the same [`weight`] and can still
//! be passed. A new waiter gets:
//!
//! | if its weight is | the number | the run then |
//! |---|---|---|
//! | higher than that of the run | the lowest that the run has reserved | begins behind it |
//! | the same | the next one | ends with it |
//! | lower, or the run is empty | the next one | is only this waiter |
//!
//! # Invariants
//!
//! 1. *No waiter starves.* At most [`PASSES`] take a place right before a waiter, and they are in
//!    no run. A waiter that returns to its old position is in none either.
//! 2. *Leases are served in FIFO order.* They have no weight, so they neither pass nor are passed.
//! 3. *A number is given once.* Only one queue has it in reserve, and its run begins ever later.
//! 4. *Passing grants nothing.* Only an exclusive request passes the first waiter, and the leases
//!    that block that waiter block it too. So the queue need not be served.
//! 5. *Passing closes no cycle.* A passed waiter has no lock, or is exclusive and so gets no new
//!    blocker. So the search for a deadlock may treat the new waiter as the last one.

use super::{AskingTransaction, KeyQueue, Queues, Waiter};
use crate::sync::Ordering;
use crate::types::Mode;

/// So many transactions can take a place right before one waiter. Each that has to stay behind it
/// lengthens a chain of waits. With fewer than four, the rate falls again as callers are added.
const PASSES: u64 = 8;

/// The locks of a waiter that may be passed.
fn weight(waiter: &Waiter) -> Option<usize> {
    let work = waiter.request.work.as_ref()?;
    let locks = work.weight.filter(|_| work.position.is_none())?;
    (locks == 0 || waiter.request.mode == Mode::Exclusive).then_some(locks)
}

impl KeyQueue {
    /// The number with which a request passes the run, if that has one left.
    fn number_to_pass(&self, mode: Mode) -> Option<u64> {
        // The first waiter may have a ticket for what it lacks.
        let lowest = if mode == Mode::Exclusive && self.wants.is_none() {
            self.run_start
        } else {
            self.run_start.max(self.head()?.number() + 1)
        };
        let passed = self.waiters.first_after(lowest)?;
        Some(lowest.max(passed.number() - PASSES))
    }
}

impl Queues {
    /// The number of a new waiter that has `work`; see the head of this file.
    #[inline(never)]
    pub(super) fn number_of_work(
        &self,
        queue: &mut KeyQueue,
        waiter: &Waiter,
        work: &AskingTransaction,
    ) -> u64 {
        if let Some(position) = work.position {
            queue.run_start = queue.run_start.max(position + 1);
            return position;
        }
        let of_run = (queue.waiters.last_before(u64::MAX)).and_then(|last| weight(last));
        if of_run.is_some()
            && work.weight > of_run
            && let Some(number) = queue.number_to_pass(waiter.request.mode)
        {
            queue.run_start = number + 1;
            return number;
        }
        let next = &self.written().counts.next_number;
        // The waiter takes the last of these numbers. The others are for transactions that pass it.
        let reserved = next.fetch_add(PASSES + 1, Ordering::Relaxed);
        if of_run.is_none() || weight(waiter) != of_run {
            queue.run_start = reserved;
        }
        reserved + PASSES
    }
}
