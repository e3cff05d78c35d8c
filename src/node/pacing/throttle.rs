//! Decides which overdue messages are retried, among many that may share one queue.
//!
//! The first row that fits decides:
//!
//! | evidence | the message is probably | it is retried |
//! |---|---|---|
//! | a later message was answered | lost | at once |
//! | answers to earlier ones still arrive | queued | not yet |
//! | silence | either | within a budget; then one message at a time, as a probe |
//!
//! So a stall adds few messages to the queue, however many wait. After an outage that has lost them
//! all, the answer to one probe releases the others. TCP detects losses in a similar way (RACK).

use std::time::Duration;

use super::RetryBudget;
use crate::types::Timestamp;

/// So many answers pay for one retry without evidence of a loss.
const COST: u32 = 20;

/// When the copies of one message were sent.
#[derive(Clone, Copy, Debug)]
pub(in crate::node) struct CopyTimes {
    pub(in crate::node) first: Timestamp,
    pub(in crate::node) last: Timestamp,
    pub(in crate::node) count: u32,
}

impl CopyTimes {
    pub(in crate::node) const NONE: Self = Self {
        first: Timestamp::ZERO,
        last: Timestamp::ZERO,
        count: 0,
    };

    #[inline]
    pub(in crate::node) fn add(&mut self, now: Timestamp) {
        if self.count == 0 {
            self.first = now;
        }
        self.last = now;
        self.count = self.count.saturating_add(1);
    }
}

/// Each of its two budgets holds `BURST` retries.
#[derive(Debug, Default)]
pub(in crate::node) struct Throttle<const BURST: u32> {
    /// A copy that was sent then, or later, has been answered.
    answered: Option<Timestamp>,
    /// The last copy of the message that was answered last. If no further answer follows, that copy
    /// is in no queue any more.
    presumed: Option<Timestamp>,
    /// The time of the last answer.
    heard: Option<Timestamp>,
    /// For messages that have just become overdue, so that those to a dead peer can't starve them.
    young: ThrottleLane<BURST>,
    old: ThrottleLane<BURST>,
}

#[derive(Debug, Default)]
struct ThrottleLane<const BURST: u32> {
    budget: RetryBudget<BURST, COST>,
    last_probe: Option<Timestamp>,
    /// The earliest last copy of the messages that were refused since. That one probes next.
    next_in_turn: Option<Timestamp>,
}

impl<const BURST: u32> Throttle<BURST> {
    /// Notes the first answer to a message.
    #[inline]
    pub(in crate::node) fn note_answer(&mut self, copies: CopyTimes, now: Timestamp) {
        self.answered = self.answered.max(Some(copies.first));
        self.presumed = Some(copies.last);
        self.heard = Some(now);
        self.young.budget.note_success();
        self.old.budget.note_success();
    }

    /// Notes a further answer to a message.
    pub(in crate::node) fn note_duplicate(&mut self, now: Timestamp) {
        self.heard = Some(now);
    }

    /// Whether an overdue message is retried now. If not, ask again in a quarter of the
    /// `base_timeout`. `timeout` is the measured one.
    pub(in crate::node) fn admits(
        &mut self,
        copies: CopyTimes,
        now: Timestamp,
        timeout: Duration,
        base_timeout: Duration,
    ) -> bool {
        let timeout = timeout.max(base_timeout / 4);
        let is_silent = has_passed(self.heard, timeout, now);
        if is_silent {
            self.answered = self.answered.max(self.presumed);
        }
        // Messages that were sent at about the same time may be answered in any order.
        if self.answered > Some(copies.last.saturating_add(base_timeout / 16)) {
            return true;
        }
        let lane = if has_passed(Some(copies.first), timeout + base_timeout, now) {
            &mut self.old
        } else {
            &mut self.young
        };
        is_silent
            && (lane.budget.try_spend() || lane.probes(copies, now, timeout.max(base_timeout)))
    }
}

impl<const BURST: u32> ThrottleLane<BURST> {
    /// Whether this message is the one probe of an interval.
    fn probes(&mut self, copies: CopyTimes, now: Timestamp, interval: Duration) -> bool {
        let next = self.next_in_turn.unwrap_or(copies.last).min(copies.last);
        // The message whose turn it is may have been answered or given up.
        let pause = if next == copies.last {
            interval
        } else {
            interval * 3 / 2
        };
        let is_due = has_passed(self.last_probe, pause, now);
        if is_due {
            self.last_probe = Some(now);
        }
        self.next_in_turn = (!is_due).then_some(next);
        is_due
    }
}

fn has_passed(since: Option<Timestamp>, length: Duration, now: Timestamp) -> bool {
    since.is_none_or(|since| since.saturating_add(length) <= now)
}
