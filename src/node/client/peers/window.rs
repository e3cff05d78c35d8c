//! How many requests for new work may be on their way to one node.
//!
//! An overloaded node can't see its queue, which is in the user's network. So the sender goes by
//! the *delay* of each reply: its round trip, less the time for which the node has kept the
//! request. A reply is *late* if its delay is [`TARGET`] above the least one so far, and
//! neither jitter nor an accepted delay explains that.
//!
//! | the window | event | then |
//! |---|---|---|
//! | is open | all replies are late for [`TARGET`], by a small, steady delay | that is accepted |
//! | is open | the same, by another delay or again | it is limited to half of what was answered |
//! | is limited | the same, for a request that was sent after the last cut | it is halved |
//! | is either | a *lone* reply is late, and [`HARMFUL`] | it is one request, or is halved |
//! | is limited | a reply is not late, and the window is in use | it grows |
//! | is limited | [`FUTILE_CUTS`] have not changed the delay | that is accepted, and it is open |
//! | is limited | nothing is late or held back for [`MEMORY`] | it is open |
//! | is limited | a reply takes no time: the clock stands still | it is open |
//!
//! A reply is lone if its request was sent [`TARGET`] after all that were answered before. Such a
//! client would wait seconds for a second measurement.
//!
//! Silence changes nothing. A window below one request is a pause between requests, so that more
//! clients can share a node than its queue should hold.

use crate::types::{Nanos, Timestamp};

/// The time that requests may spend in a queue.
pub(super) const TARGET: Nanos = Nanos(100_000_000);
pub(super) const MEMORY: Nanos = Nanos(5_000_000_000);
/// The least delay is taken to be no more than this: a client may begin during an overload.
const SLOWEST_PATH: Nanos = Nanos(400_000_000);
/// A delay above this endangers short TTLs, so it is taken for a queue until cuts disprove that.
const HARMFUL: Nanos = Nanos(600_000_000);
/// All clients see a queue, so it shrinks if they cut their windows so often. A longer path stays.
const FUTILE_CUTS: u32 = 4;
/// A full queue has a steady delay too. Above this, that is more likely than a long path.
const UNLIKELY_PATH: Nanos = Nanos(2_000_000_000);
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
    pub(super) fn is_harmful(self) -> bool {
        self.delay() > HARMFUL
    }

    #[inline]
    fn delay(self) -> Nanos {
        self.arrived
            .nanos_since(self.sent.saturating_plus(self.held))
    }
}

/// See the head of this file.
pub(super) struct Window {
    least_delay: Nanos,
    /// Up to this, a delay is taken for that of the path.
    plateau: Recent,
    jitter: Recent,
    /// When the newest request was sent that has its reply, and its delay.
    newest: (Timestamp, Nanos),
    late: Option<Late>,
    limit: Option<Limit>,
}

/// A maximum that is forgotten after [`MEMORY`], unless it is nearly reached again.
#[derive(Clone, Copy, Default)]
struct Recent {
    value: Nanos,
    until: Timestamp,
}

impl Recent {
    fn at(self, now: Timestamp) -> Nanos {
        if now < self.until {
            self.value
        } else {
            Nanos::ZERO
        }
    }

    fn raise(&mut self, value: Nanos, now: Timestamp) {
        if value > self.at(now) / 2 {
            self.value = value.max(self.at(now));
            self.until = now.saturating_plus(MEMORY);
        }
    }
}

/// The last replies, which were all late.
struct Late {
    since: Timestamp,
    replies: u64,
    first_delay: Nanos,
    /// That of the last one.
    delay: Nanos,
}

struct Limit {
    size: u64,
    /// That of the last reply.
    delay: Nanos,
    /// The time between two replies, when the node was found to be at its capacity; or zero.
    spacing: Nanos,
    cut_at: Timestamp,
    needed_at: Timestamp,
    /// The number of cuts in a row at about the same delay, and that delay.
    futile: (u32, Nanos),
    /// It takes more once cuts have helped: many clients keep a queue at about the target.
    most_futile: u32,
}

impl Default for Window {
    fn default() -> Self {
        Self {
            least_delay: SLOWEST_PATH,
            plateau: Recent::default(),
            jitter: Recent::default(),
            newest: (Timestamp::ZERO, Nanos::ZERO),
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

    /// The delay of the last reply if that was late, or zero.
    pub(super) fn lateness(&self) -> Nanos {
        self.late.as_ref().map_or(Nanos::ZERO, |late| late.delay)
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
        let previous = self.newest.0;
        if sample.sent > previous {
            self.newest = (sample.sent, delay);
        }
        if delay - self.least_delay > TARGET && !self.is_explained(sample) {
            let is_lone = sample.sent.nanos_since(previous) >= TARGET;
            return self.note_late(sample, is_lone, is_overloaded);
        }
        self.late = None;
        if self.is_limited() {
            self.grow(sample);
        }
    }

    /// Whether a high delay comes from jitter or from the path.
    #[cold]
    fn is_explained(&mut self, sample: Sample) -> bool {
        let now = sample.arrived;
        let delay = sample.delay();
        let (sent, of_newest) = self.newest;
        // A queue lets no request overtake another, and keeps the few of a small window together.
        let is_of_few = self
            .limit
            .as_ref()
            .is_some_and(|limit| limit.size <= 2 * ONE && limit.cut_at <= sent);
        if sample.sent < sent || is_of_few && sample.sent == sent {
            let overtaken = sample
                .sent
                .saturating_plus(delay)
                .nanos_since(sent.saturating_plus(of_newest));
            if overtaken > TARGET / 4 {
                self.jitter.raise(overtaken.min(HARMFUL / 2) * 2, now);
            }
        }
        let plateau = self.plateau.at(now);
        self.plateau.raise(plateau, now);
        delay.saturating_sub(self.jitter.at(now))
            <= plateau.max(self.least_delay.saturating_add(TARGET))
    }

    #[cold]
    fn grow(&mut self, sample: Sample) {
        self.limit.take_if(|_| sample.arrived == sample.sent);
        let Some(limit) = &mut self.limit else { return };
        limit.delay = sample.delay();
        limit.futile.0 = 0;
        limit.most_futile = 3 * FUTILE_CUTS;
        if sample.sent.nanos_since(limit.needed_at) > TARGET && limit.size >= ONE {
            return;
        }
        let queued =
            (limit.delay - self.least_delay).saturating_sub(self.jitter.at(sample.arrived));
        limit.size += if queued <= TARGET / 4 {
            // The queue is about to run empty.
            limit.size.min(ONE) / 2
        } else {
            (ONE * ONE / limit.size).min(ONE / 16)
        };
    }

    #[cold]
    fn note_late(&mut self, sample: Sample, is_lone: bool, is_overloaded: bool) {
        let now = sample.arrived;
        let delay = sample.delay();
        self.note_need(now);
        let late = self.late.get_or_insert(Late {
            since: now,
            replies: 0,
            first_delay: delay,
            delay,
        });
        let lasted = now.nanos_since(late.since);
        let is_rising = delay > late.delay && delay.saturating_sub(late.first_delay) > TARGET / 4;
        late.replies += 1;
        late.delay = delay;
        let is_alarming = is_lone && sample.is_harmful();
        if let Some(limit) = &mut self.limit {
            limit.delay = delay;
            if (lasted >= TARGET || is_alarming) && sample.sent >= limit.cut_at {
                self.cut(sample, is_overloaded);
            }
        } else if lasted >= TARGET {
            // An overload goes on to raise the delay, and a longer path does not.
            if self.plateau.at(now) == Nanos::ZERO && !is_rising && delay < HARMFUL {
                return self.accept(sample);
            }
            let spacing = (lasted / late.replies).max(Nanos(1));
            let round_trip = delay.min(HARMFUL).saturating_add(sample.held.min(MEMORY));
            self.limit_to((round_trip.0 / spacing.0 / 2).max(1), spacing, sample);
        } else if is_alarming {
            self.limit_to(1, Nanos::ZERO, sample);
        }
    }

    fn limit_to(&mut self, requests: u64, spacing: Nanos, sample: Sample) {
        self.plateau = Recent::default();
        self.limit = Some(Limit {
            size: requests * ONE,
            delay: sample.delay(),
            spacing,
            cut_at: sample.arrived,
            needed_at: sample.arrived,
            futile: (1, sample.delay()),
            most_futile: FUTILE_CUTS,
        });
    }

    fn cut(&mut self, sample: Sample, is_overloaded: bool) {
        let Some(limit) = &mut self.limit else { return };
        let smallest = match (is_overloaded, limit.delay > HARMFUL) {
            (true, _) => SMALLEST,
            (false, true) => ONE / 2,
            (false, false) => ONE,
        };
        if limit.size <= smallest {
            // Without a cut, a steady delay says little. One request at a time costs little, too.
            if smallest == ONE {
                limit.size = ONE;
                return;
            }
            limit.most_futile = 3 * FUTILE_CUTS;
        }
        if limit.delay > UNLIKELY_PATH {
            limit.most_futile = 3 * FUTILE_CUTS;
        }
        let (cuts, before) = limit.futile;
        if cuts == 0 || limit.delay.0.abs_diff(before.0) > before.0 / 4 {
            limit.futile = (1, limit.delay);
        } else if cuts < limit.most_futile {
            limit.futile.0 += 1;
        } else {
            return self.accept(sample);
        }
        limit.size = (limit.size / 2).max(smallest);
        limit.cut_at = sample.arrived;
    }

    /// Takes the delay of this reply for that of the path.
    fn accept(&mut self, sample: Sample) {
        self.plateau.raise(
            sample
                .delay()
                .saturating_add(TARGET.max(sample.delay() / 4)),
            sample.arrived,
        );
        self.late = None;
        self.limit = None;
    }
}
