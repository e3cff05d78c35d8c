//! The credits that a node gives to its links, so that the queue in front of it stays short.
//!
//! That queue is in the network, where the node can't see it. So each frame has the time of its
//! sending. Its *delay* is the time that it has taken beyond the quickest frame of its coordinator,
//! which needs no common clock. A frame is *late* if its delay is above [`TARGET`].
//!
//! All links get the same *share*. A share below one credit is a pause between two requests, so
//! that more coordinators can use a node than its queue should hold.
//!
//! | event | the share |
//! |---|---|
//! | all frames are late for [`TARGET`] | is cut, if they were sent after the last cut or stall |
//! | a frame has half of that delay at most | grows |
//! | a frame is late, but the node was idle | is whole again: the path has become longer |
//!
//! Credits only delay or refuse new work. No lock's safety depends on them.

use crate::node::wire::link::{Allowance, FrameHead, LONGEST_PAUSE};
use crate::sync::shrink::shrink;
use crate::types::{Nanos, Timestamp};

/// The time that a frame may spend in a queue.
const TARGET: Nanos = Nanos(200_000_000);
/// While a node keeps up, its links share so many credits, within these bounds for each.
const CREDITS: usize = 1 << 14;
const FEWEST_CREDITS: usize = 16;
const MOST_CREDITS: usize = 1 << 12;
/// A share of one credit.
const ONE: u64 = 1 << 16;
const WHOLE: u64 = ONE * MOST_CREDITS as u64;
/// Fewer late requests show no queue.
const FEWEST_LATE: u64 = 8;
/// Any node takes so many requests within the target. A lower count comes from their senders.
const LEAST_CAPACITY: u64 = 4;
/// After such a gap between two frames, the next ones may be late from a stall, and not from load.
const STALL: Nanos = Nanos(1_000_000_000);
/// A coordinator sends a frame again that is so late.
const RETRIED: Nanos = Nanos(3_000_000_000);
/// A large share about doubles within this.
const GROWTH: Nanos = Nanos(1_000_000_000);
/// A coordinator's clock may be slower than the node's by one part in so many.
const DRIFT: u64 = 64;
const PATH_MEMORY: Nanos = Nanos(60_000_000_000);
const MILLISECOND: Nanos = Nanos(1_000_000);

/// The quickest frame of a coordinator.
struct Path {
    /// The node's time at its arrival, less its time of sending. Both wrap.
    least_offset: u32,
    /// The drift is allowed for up to this time.
    aged: Timestamp,
}

/// The last frames, which were all late.
struct Late {
    since: Timestamp,
    requests: u64,
}

/// See the head of this file.
pub(super) struct Credits {
    /// In parts of [`ONE`].
    share: u64,
    /// By the origins of their coordinators. They outlast links, which end after a short pause.
    paths: foldhash::HashMap<u64, Path>,
    swept: Timestamp,
    /// When the last frame has come, and its delay.
    heard: Timestamp,
    delay: Nanos,
    late: Option<Late>,
    /// The last cut, or the end of the last stall.
    cut_at: Timestamp,
}

impl Default for Credits {
    fn default() -> Self {
        Self {
            share: WHOLE,
            paths: foldhash::HashMap::default(),
            swept: Timestamp::ZERO,
            heard: Timestamp::ZERO,
            delay: Nanos::ZERO,
            late: None,
            cut_at: Timestamp::ZERO,
        }
    }
}

impl Credits {
    /// Takes a frame of another node, with so many requests.
    pub(super) fn note_frame(&mut self, head: &FrameHead<'_>, requests: usize, now: Timestamp) {
        let idle = now.nanos_since(self.heard);
        self.heard = self.heard.max(now);
        if idle > STALL {
            self.cut_at = now;
        }
        self.forget_old_paths(now);
        self.delay = self.delay_of(head, idle, now);
        if self.delay > TARGET {
            return self.note_late(requests.max(1) as u64, now);
        }
        self.late = None;
        if self.delay <= TARGET / 2 && self.share < WHOLE {
            // A change of a long pause shows only after that pause.
            let period = GROWTH.saturating_add(TARGET * 4 * ONE / self.share);
            let growth = u128::from(self.share) * u128::from(idle.0) / u128::from(period.0);
            self.share = (u128::from(self.share) + growth).min(WHOLE.into()) as u64;
        }
    }

    fn forget_old_paths(&mut self, now: Timestamp) {
        if now.nanos_since(self.swept) > PATH_MEMORY {
            self.swept = now;
            (self.paths).retain(|_, path| now.nanos_since(path.aged) < PATH_MEMORY);
            shrink(&mut self.paths);
        }
    }

    fn delay_of(&mut self, head: &FrameHead<'_>, idle: Nanos, now: Timestamp) -> Nanos {
        let offset = FrameHead::stamp(now).wrapping_sub(head.sent);
        // A first frame has met the same queue as the one before it. The guess has to fade.
        let fading = if idle > TARGET { self.delay } else { idle / 8 };
        let guess = self.delay.saturating_sub(fading).0 / MILLISECOND.0;
        let path = self.paths.entry(head.origin).or_insert(Path {
            least_offset: offset.wrapping_sub(guess as u32),
            aged: now,
        });
        let drift = now.nanos_since(path.aged).0 / (MILLISECOND.0 * DRIFT);
        path.aged = path.aged.saturating_plus(MILLISECOND * DRIFT * drift);
        path.least_offset = path.least_offset.wrapping_add(drift as u32);
        let excess = offset.wrapping_sub(path.least_offset).cast_signed();
        let mut delay = MILLISECOND * u64::try_from(excess).unwrap_or(0);
        // A node with a queue takes one frame after the other.
        if delay > TARGET && delay < idle / 5 * 3 {
            self.share = WHOLE;
            delay = Nanos::ZERO;
        }
        if delay == Nanos::ZERO {
            path.least_offset = offset;
        }
        delay
    }

    #[cold]
    fn note_late(&mut self, requests: u64, now: Timestamp) {
        let knows_last_cut =
            now.nanos_since(self.cut_at) >= self.delay.saturating_add(self.pause());
        let late = self.late.get_or_insert(Late {
            since: now,
            requests: 0,
        });
        late.requests += requests;
        let lasted = now.nanos_since(late.since);
        if lasted < TARGET || late.requests < FEWEST_LATE || !knows_last_cut {
            return;
        }
        // The node was busy all the time. So this is the queue that it clears within the target.
        let capacity = late.requests.saturating_mul(TARGET.0) / lasted.0;
        let capacity = capacity.clamp(LEAST_CAPACITY, MOST_CREDITS as u64) * ONE;
        let is_active = |path: &&Path| now.nanos_since(path.aged) < LONGEST_PAUSE * 2;
        let links = self.paths.values().filter(is_active).count().max(1) as u64;
        // Each request for new work has a release. So all links together leave a third unused.
        let mut least = capacity / links / 3;
        if capacity / links < ONE && self.delay > RETRIED {
            // Retries can keep the queue of a crowd full at that share too.
            least = least.min(self.share * 2 / 3);
        }
        let least = least.max(ONE * TARGET.0 / LONGEST_PAUSE.0);
        self.share = (self.share.min(capacity) * (TARGET.0 / 2) / self.delay.0).max(least);
        self.cut_at = now;
        self.late = None;
    }

    fn pause(&self) -> Nanos {
        if self.share < ONE {
            TARGET * ONE / self.share
        } else {
            Nanos::ZERO
        }
    }

    /// What each of so many links may send.
    pub(super) fn allowance(&self, links: usize) -> Allowance {
        let most = (CREDITS / links.max(1)).clamp(FEWEST_CREDITS, MOST_CREDITS);
        Allowance {
            credits: ((self.share / ONE) as usize).clamp(1, most),
            pause: self.pause(),
            is_slow: self.share < WHOLE,
        }
    }
}
