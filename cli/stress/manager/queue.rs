//! Whether a key is granted in the order of arrival.
//!
//! Arrivals can't be observed from outside, but they can be put in order. A worker takes a ticket
//! under the lock of the key's queue here, and polls its acquisition for the first time under the
//! same lock, which enqueues it. So of two tickets, the smaller one was in the queue before the
//! other asked.
//!
//! Tokens tell the order of the grants, however late the workers notice them. Of two tickets that
//! were both granted, the greater must have the greater token. That includes an acquisition that
//! was granted at its first poll: while others wait, a newcomer is not granted the key. Tickets
//! that were cancelled or refused are not compared. Acquisitions without a ticket may stand
//! anywhere in between.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;

/// The tickets of one key.
#[derive(Debug, Default)]
pub(super) struct Queue(Mutex<Line>);

#[derive(Debug, Default)]
struct Line {
    next: u64,
    waiting: BTreeSet<u64>,
    /// Tokens by ticket, of the grants that an earlier ticket, still waiting, must be compared
    /// with.
    granted: BTreeMap<u64, u64>,
    /// The greatest token of all other grants. Every later ticket is greater than theirs.
    passed: u64,
}

/// A position in the order of arrival.
#[derive(Debug)]
#[must_use = "a ticket that is kept keeps all later ones in memory"]
pub(super) struct Ticket(u64);

impl Queue {
    /// Makes an arrival, by polling an acquisition for the first time, and takes its ticket.
    pub(super) fn arrive<R>(&self, poll: impl FnOnce() -> R) -> (R, Ticket) {
        let mut line = self.0.lock();
        let polled = poll();
        let ticket = line.next;
        line.next += 1;
        line.waiting.insert(ticket);
        (polled, Ticket(ticket))
    }

    /// A ticket was granted; false if that was out of order.
    #[expect(clippy::needless_pass_by_value, reason = "a ticket is used once")]
    pub(super) fn granted(&self, ticket: Ticket, token: u64) -> bool {
        let Ticket(ticket) = ticket;
        let mut line = self.0.lock();
        // An inversion among any two shows between neighbours when the later one is noticed.
        let before = line.granted.range(..ticket).next_back();
        let after = line.granted.range(ticket..).next();
        let in_order = token > line.passed
            && before.is_none_or(|(_, &before)| before < token)
            && after.is_none_or(|(_, &after)| token < after);
        line.granted.insert(ticket, token);
        line.settled(ticket);
        in_order
    }

    /// A ticket was given up, or its grant proves nothing.
    #[expect(clippy::needless_pass_by_value, reason = "a ticket is used once")]
    pub(super) fn gone(&self, ticket: Ticket) {
        self.0.lock().settled(ticket.0);
    }
}

impl Line {
    fn settled(&mut self, ticket: u64) {
        self.waiting.remove(&ticket);
        let first = self.waiting.first().copied().unwrap_or(self.next);
        while let Some(entry) = self.granted.first_entry()
            && *entry.key() < first
        {
            self.passed = self.passed.max(entry.remove());
        }
    }
}

#[cfg(test)]
mod tests;
