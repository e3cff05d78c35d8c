//! When a call without a verdict is sent again.

use std::time::Duration;

use crate::engine::seam::Op;
use crate::node::pacing::{Copies, Latency, Throttle, backoff, jitter};
use crate::node::wire::forwarded::Call;
use crate::types::Timestamp;

const FIRST_PAUSE: Duration = Duration::from_millis(10);
const FIRST_SILENCE: Duration = Duration::from_millis(250);
/// Unless round trips take longer.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// All receivers share one estimate. A slow one delays the retries to others by this at most.
const LONGEST_TIMEOUT: Duration = Duration::from_secs(8);
/// Each call that is pending lengthens the wait for a verdict by this. It bounds the CPU time for
/// calls that are overdue.
const SILENCE_PER_CALL: Duration = Duration::from_micros(50);

/// What the verdicts so far say about the transport.
#[derive(Default)]
pub(super) struct Retries {
    latency: Latency,
    throttle: Throttle<64>,
    ambiguous: Option<Ambiguous>,
}

/// A retried call with one verdict. Its time counts only if a second one shows that it was slow.
struct Ambiguous {
    number: u64,
    elapsed: Duration,
    /// From then on, another call may take its place.
    until: Timestamp,
}

impl Retries {
    /// The wait for a verdict, after that many copies without one.
    pub(super) fn silence(&self, call: &Call, copies: u32, pending: usize) -> Duration {
        let timeout = self.timeout(call);
        let silence = if copies == 1 {
            call.pause(FIRST_SILENCE).max(timeout)
        } else {
            let longest = call.pause(LONGEST_PAUSE).max(timeout * 2);
            jitter(longest, call.number, copies)
        };
        silence + allowance(pending)
    }

    /// For how long a call that is due is held back, if it is.
    pub(super) fn delay(
        &mut self,
        call: &Call,
        copies: Copies,
        now: Timestamp,
        pending: usize,
    ) -> Option<Duration> {
        let pause = call.pause(FIRST_SILENCE);
        let timeout = self.timeout(call);
        let is_sent = copies.count == 0 || self.throttle.admits(copies, now, timeout, pause * 4);
        (!is_sent).then(|| pause + allowance(pending))
    }

    /// Notes a verdict that the transport has brought, with the copies that were waiting for one.
    pub(super) fn note_verdict(&mut self, number: u64, copies: Copies, now: Timestamp) {
        if copies.count == 0 {
            self.throttle.note_duplicate(now);
            if let Some(call) = self.ambiguous.take_if(|call| call.number == number) {
                self.latency.note(call.elapsed, LONGEST_PAUSE);
            }
            return;
        }
        self.throttle.note_answer(copies, now);
        let elapsed = now.saturating_duration_since(copies.first);
        if copies.count == 1 {
            self.latency.note(elapsed, LONGEST_PAUSE);
        } else if self.ambiguous.as_ref().is_none_or(|call| call.until < now) {
            self.ambiguous = Some(Ambiguous {
                number,
                elapsed,
                until: now.saturating_add(elapsed),
            });
        }
    }

    fn timeout(&self, call: &Call) -> Duration {
        let timeout = self.latency.timeout().min(LONGEST_TIMEOUT);
        match call.op {
            Op::Renew(ttl) => timeout.min(ttl / 3),
            _ => timeout,
        }
    }
}

/// The pause after the verdict `Later`. It needs no budget: the last copy has left all queues.
pub(super) fn pause_after_refusal(call: &Call, tries: u32) -> Duration {
    call.pause(backoff(FIRST_PAUSE, tries.saturating_sub(1), LONGEST_PAUSE))
}

fn allowance(pending: usize) -> Duration {
    SILENCE_PER_CALL * u32::try_from(pending).unwrap_or(u32::MAX)
}
