//! What the coordinator does for one holder by itself, and the timer for such work.

use std::time::Duration;

use super::calls::ItemOutcome;
use super::timers::TimerId;
use super::{Coordinator, NEVER};
use crate::clock::limits::Drift;
use crate::routing::Span;
use crate::sync::{Arc, AtomicU64, Mutex, Ordering};
use crate::types::{Key, Nanos, Timestamp};

/// A call comes early by this part of the time before it, at most.
const EARLIEST: u64 = 8;

/// When a holder is due, and a number that orders those of one time.
pub(super) type ScheduleSlot = (Timestamp, u64);

/// Most holders have none.
#[derive(Default)]
pub(super) struct Chores(Option<Box<Plan>>);

#[derive(Default)]
pub(super) struct Plan {
    /// The end of its automatic renewal, or 0.
    pub(super) renewed_until: Timestamp,
    /// The next renewal of a transaction or a set is not before this, once that end cuts it short.
    pub(super) own_turn: Timestamp,
    pub(super) terms: TermChecks,
    pub(super) slot: Option<ScheduleSlot>,
    pub(super) member: Option<GroupPlace>,
}

/// The place of a holder in its group (`groups.rs`). It changes under the lock of the roster.
pub(super) struct GroupPlace {
    pub(super) key: Key,
    pub(super) cohort: Option<Arc<Deadline>>,
    /// Its `max_hold` does not end before this.
    pub(super) cap: Timestamp,
}

/// The deadline of a cohort, which its members read without the lock of the roster.
pub(super) struct Deadline {
    pub(super) shard: Span,
    until: AtomicU64,
}

impl Deadline {
    pub(super) fn new(shard: Span) -> Self {
        let until = AtomicU64::new(0);
        Self { shard, until }
    }

    pub(super) fn get(&self) -> Timestamp {
        Timestamp::from_nanos(self.until.load(Ordering::Acquire))
    }

    pub(super) fn extend(&self, until: Timestamp) {
        self.until.fetch_max(until.as_nanos(), Ordering::Release);
    }
}

impl GroupPlace {
    #[inline]
    pub(super) fn is_in_cohort(&self) -> bool {
        self.cohort.is_some()
    }

    /// The deadline that its cohort gives it.
    #[inline]
    pub(super) fn until(&self) -> Option<Timestamp> {
        Some(self.cohort.as_ref()?.get().min(self.cap))
    }

    /// When it has to ask for the end of its `max_hold` again. The allowance for clocks makes a
    /// distant end vague.
    pub(super) fn review_at(&self, ttl: Duration) -> Option<Timestamp> {
        (self.cap < NEVER).then(|| self.cap.saturating_sub(ttl))
    }
}

/// Without a journal, no answer reaches beyond the term of its node. Locks with a longer TTL are
/// checked when half of the known time has passed. So their deadline moves on with the term.
#[derive(Clone, Copy, Default)]
pub(super) struct TermChecks {
    /// The locks last until then if their terms do, or 0.
    pub(super) expected_until: Timestamp,
}

impl TermChecks {
    /// Set if a term has cut short an answer that lasts `until` then, to a request for that TTL.
    #[inline]
    pub(super) fn of(
        outcome: &ItemOutcome,
        until: Timestamp,
        ttl: Nanos,
        drift: Drift,
    ) -> Option<Self> {
        let ttl = ttl.saturating_sub(drift.of(ttl));
        let is_short = !outcome.is_durable && until.nanos_since(outcome.sent) < ttl / 8 * 7;
        is_short.then(|| Self {
            expected_until: outcome.sent.saturating_plus(ttl),
        })
    }

    pub(super) fn add(&mut self, other: Self) {
        self.expected_until = self.expected_until.max(other.expected_until);
    }
}

/// Rounds down to a multiple of a power of two. So calls that are due at about the same time share
/// a message.
pub(super) fn bring_forward(due: Timestamp, pause: Nanos) -> Timestamp {
    let step = 1 << (pause.0 / EARLIEST).max(1).ilog2();
    Timestamp::from_nanos(due.as_nanos() / step * step)
}

impl Chores {
    #[inline]
    pub(super) fn plan(&self) -> Option<&Plan> {
        self.0.as_deref()
    }

    pub(super) fn plan_mut(&mut self) -> &mut Plan {
        self.0.get_or_insert_default()
    }

    #[inline]
    pub(super) fn member(&self) -> Option<&GroupPlace> {
        self.plan()?.member.as_ref()
    }

    /// The end of the automatic renewal, or 0.
    pub(super) fn renewed_until(&self) -> Timestamp {
        self.plan().map_or(Timestamp::ZERO, |own| own.renewed_until)
    }

    #[inline]
    pub(super) fn is_scheduled(&self) -> bool {
        self.plan().is_some_and(|own| own.slot.is_some())
    }

    /// Notes an answer to a request for that TTL. True if a term has cut it short.
    #[inline]
    pub(super) fn note(&mut self, outcome: &ItemOutcome, ttl: Nanos, drift: Drift) -> bool {
        let terms = TermChecks::of(outcome, outcome.until, ttl, drift);
        terms.map(|own| self.plan_mut().terms.add(own)).is_some()
    }
}

/// One timer for the earliest of several times. Its sequel calls [`clear`](Self::clear), *then*
/// reads what is due. Other threads change what is due, *then* call [`set`](Self::set).
#[derive(Default)]
pub(super) struct Alarm(Mutex<Option<(Timestamp, Option<TimerId>)>>);

impl Alarm {
    /// Runs the sequel at that time, unless the alarm is set to an earlier one.
    pub(super) fn set(
        &self,
        coordinator: &Arc<Coordinator>,
        at: Timestamp,
        sequel: impl FnOnce(&Arc<Coordinator>) + Send + 'static,
    ) {
        let mut state = self.0.lock();
        if state.map_or(NEVER, |(set, _)| set) <= at {
            return;
        }
        let replaced = state.replace((at, None)).and_then(|(_, timer)| timer);
        drop(state);
        let timer = coordinator.set_timer(at, sequel);
        let needless = match &mut *self.0.lock() {
            Some((set, own @ None)) if *set == at => own.replace(timer),
            _ => Some(timer),
        };
        for timer in [replaced, needless].into_iter().flatten() {
            coordinator.cancel_timer(timer);
        }
    }

    pub(super) fn clear(&self, coordinator: &Coordinator) {
        let set = self.0.lock().take();
        if let Some((_, Some(timer))) = set {
            coordinator.cancel_timer(timer);
        }
    }
}
