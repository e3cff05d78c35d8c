//! How many requests for new work may be on their way to one node.
//!
//! An overloaded node can't see its queue, which is in the user's network. So the sender goes by
//! the *delay* of each reply: its round trip, less the time for which the node has kept the
//! request. A reply is *late* if its delay is [`TARGET`] above the least one so far.
//!
//! | the window | event | then |
//! |---|---|---|
//! | is open | all replies are late for [`TARGET`] | it is limited to half of what was answered |
//! | is limited | the same, for a request that was sent after the last cut | it is halved |
//! | is limited | a reply is not late, and the window is in use | it grows |
//! | is limited | [`FUTILE_CUTS`] have not changed the delay | that delay is no longer late |
//! | is limited | nothing is late or held back for [`MEMORY`] | it is open |
//! | is limited | a reply takes no time: the clock stands still | it is open |
//!
//! Silence changes nothing. A window below one request is a pause between requests, so that more
//! clients can share a node than its queue should hold.

use crate::types::{Nanos, Timestamp};

/// The time that requests may spend in a queue.
pub(super) const TARGET: Nanos = Nanos(100_000_000);
pub(super) const MEMORY: Nanos = Nanos(5_000_000_000);
/// The least delay is taken to be no more than this: a client may begin during an overload.
const SLOWEST_PATH: Nanos = Nanos(400_000_000);
/// All clients see a queue, so it shrinks if they cut their windows so often. A longer path stays.
const FUTILE_CUTS: u32 = 4;
/// The size of a window of one request.
const ONE: u64 = 1 << 10;
const SMALLEST: u64 = ONE / 32;

/// The times of one reply.
#[derive(Clone, Copy)]
pub(crate) struct Sample {
    pub(crate) sent: Timestamp,
    pub(crate) arrived: Timestamp,
    /// For so long, the node has kept the request.
    pub(crate) held: Nanos,
}

impl Sample {
    #[inline]
    fn delay(self) -> Nanos {
        self.arrived
            .nanos_since(self.sent.saturating_plus(self.held))
    }
}

/// See the head of this file.
pub(super) struct Window {
    least_delay: Nanos,
    /// A higher delay that was found not to come from a queue, or zero.
    plateau: Nanos,
    /// Since when all replies are late, and their number.
    late: Option<(Timestamp, u64)>,
    limit: Option<Limit>,
}

struct Limit {
    size: u64,
    /// That of the last reply.
    delay: Nanos,
    /// The time between two replies, when the node was found to be at its capacity.
    spacing: Nanos,
    cut_at: Timestamp,
    needed_at: Timestamp,
    /// The number of cuts in a row at about the same delay, and that delay.
    futile: (u32, Nanos),
}

impl Default for Window {
    fn default() -> Self {
        Self {
            least_delay: SLOWEST_PATH,
            plateau: Nanos::ZERO,
            late: None,
            limit: None,
        }
    }
}

impl Window {
    #[inline]
    pub(super) fn is_limited(&self) -> bool {
        self.limit.is_some()
    }

    /// Whether the last reply has come through a standing queue.
    pub(super) fn is_late(&self) -> bool {
        self.is_limited() && self.late.is_some()
    }

    /// The delay of the last reply. Zero while the window is open.
    pub(super) fn delay(&self) -> Nanos {
        self.limit.as_ref().map_or(Nanos::ZERO, |limit| limit.delay)
    }

    pub(super) fn slots(&self) -> usize {
        self.limit
            .as_ref()
            .map_or(usize::MAX, |limit| (limit.size / ONE).max(1) as usize)
    }

    /// The least time between two requests.
    pub(super) fn gap(&self) -> Nanos {
        match &self.limit {
            Some(limit) if limit.size < ONE => {
                (limit.delay.clamp(TARGET, MEMORY) * ONE / limit.size).min(MEMORY)
            }
            _ => Nanos::ZERO,
        }
    }

    /// Notes that the limit has held a request back.
    pub(super) fn note_need(&mut self, now: Timestamp) {
        if let Some(limit) = &mut self.limit {
            limit.needed_at = limit.needed_at.max(now);
        }
    }

    /// Whether so many messages in that time would take over half of the node's capacity.
    pub(super) fn would_fill(&self, messages: usize, time: Nanos) -> bool {
        self.limit
            .as_ref()
            .is_some_and(|limit| limit.spacing > time / (2 * messages as u64))
    }

    pub(super) fn open_if_idle(&mut self, now: Timestamp) {
        self.limit.take_if(|limit| {
            now.nanos_since(limit.needed_at.saturating_plus(limit.delay)) > MEMORY
        });
    }

    /// Takes a reply. The window goes below one request only if the node `is_overloaded`.
    #[inline]
    pub(super) fn note(&mut self, sample: Sample, is_overloaded: bool) {
        let delay = sample.delay();
        self.least_delay = self.least_delay.min(delay);
        if delay - self.least_delay <= TARGET {
            self.plateau = Nanos::ZERO;
        } else if delay > self.plateau {
            return self.note_late(sample, is_overloaded);
        }
        self.late = None;
        if self.is_limited() {
            self.grow(sample);
        }
    }

    #[cold]
    fn grow(&mut self, sample: Sample) {
        self.limit.take_if(|_| sample.arrived == sample.sent);
        let Some(limit) = &mut self.limit else { return };
        limit.delay = sample.delay();
        limit.futile.0 = 0;
        if sample.sent.nanos_since(limit.needed_at) > TARGET && limit.size >= ONE {
            return;
        }
        limit.size += if limit.delay - self.least_delay <= TARGET / 4 {
            // The queue is about to run empty.
            limit.size.min(ONE) / 2
        } else if self.plateau > Nanos::ZERO {
            limit.size.min(ONE) / 4
        } else {
            (ONE * ONE / limit.size).min(ONE / 16)
        };
    }

    #[cold]
    fn note_late(&mut self, sample: Sample, is_overloaded: bool) {
        let now = sample.arrived;
        let delay = sample.delay();
        self.note_need(now);
        let (since, replies) = self.late.get_or_insert((now, 0));
        let lasted = now.nanos_since(*since);
        *replies += 1;
        let Some(limit) = &mut self.limit else {
            if lasted >= TARGET {
                let spacing = (lasted / *replies).max(Nanos(1));
                let round_trip = self.least_delay.0 + TARGET.0 + sample.held.min(MEMORY).0;
                self.limit = Some(Limit {
                    size: (round_trip / spacing.0 / 2).max(1) * ONE,
                    delay,
                    spacing,
                    cut_at: now,
                    needed_at: now,
                    futile: (1, delay),
                });
            }
            return;
        };
        limit.delay = delay;
        if lasted < TARGET || sample.sent < limit.cut_at {
            return;
        }
        self.plateau = Nanos::ZERO;
        let (cuts, before) = limit.futile;
        if cuts == 0 || delay.0.abs_diff(before.0) > before.0 / 4 {
            limit.futile = (1, delay);
        } else if cuts < FUTILE_CUTS {
            limit.futile.0 += 1;
        } else {
            self.plateau = Nanos(before.0.saturating_add(before.0 / 2));
            return;
        }
        limit.size = (limit.size / 2).max(if is_overloaded { SMALLEST } else { ONE });
        limit.cut_at = now;
    }
}
