//! The term of an engine's authority, in the words that operations read.
//!
//! A lease has its true deadline, whatever the term. The term only decides whether anything is
//! granted, renewed or confirmed *now*, and how much of a lease its holder may count on
//! (`authority/lapse.rs`). So a renewal of the term changes these words, and no lease.
//!
//! A writer holds the mutex, and stores each word with release. A reader loads one word with
//! acquire. An old value is a promise that still holds: no other manager gets the keys before it.

use std::time::Duration;

use super::Timeline;
use crate::sync::{AtomicU64, Mutex, Ordering};
use crate::types::{Nanos, Tick, Timestamp};

/// The end of a term that has none.
const ENDLESS: Timestamp = Timestamp::MAX;

/// A word that holds a clock reading.
#[derive(Debug)]
struct AtomicReading(AtomicU64);

impl AtomicReading {
    fn new(reading: Timestamp) -> Self {
        Self(AtomicU64::new(reading.as_nanos()))
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn load(&self) -> Timestamp {
        Timestamp::from_nanos(self.0.load(Ordering::Acquire))
    }

    fn store(&self, reading: Timestamp) {
        self.0.store(reading.as_nanos(), Ordering::Release);
    }
}

#[derive(Debug)]
pub(super) struct TermLimits {
    /// The reading until which the engine grants and renews; 0 once it has lost the authority.
    limit: AtomicReading,
    /// The tick until which no other manager grants the keys. It stays when the authority is lost.
    safe: AtomicU64,
    /// The first reading at which a grant has to check the term of its key.
    grants: AtomicReading,
    /// The first reading at which a release has to check the term of its key, if it says whether
    /// its lease was in force.
    releases: AtomicReading,
    /// The last reading from which a deadline may be computed without a check of a term or a shard;
    /// 0 if there is a term or a shard.
    standalone: AtomicReading,
    /// Each shard has a term of its own.
    is_by_shard: bool,
    is_node: bool,
    /// A reading before which each shard has its term, unless its gate refuses grants.
    horizon: Mutex<Timestamp>,
}

impl TermLimits {
    pub(super) fn endless(last_end: Timestamp) -> Self {
        Self {
            limit: AtomicReading::new(ENDLESS),
            safe: AtomicU64::new(Tick::ENDLESS.0),
            grants: AtomicReading::new(ENDLESS),
            releases: AtomicReading::new(ENDLESS),
            standalone: AtomicReading::new(last_end),
            is_by_shard: false,
            is_node: false,
            horizon: Mutex::new(ENDLESS),
        }
    }
}

impl Timeline {
    /// Notes that the engine is a node's, whose shards may have terms of their own.
    pub(crate) fn of_node(mut self, has_shard_terms: bool) -> Self {
        self.term.is_node = true;
        self.term.is_by_shard = has_shard_terms;
        self.change_term(|_| ());
        self
    }

    fn change_term(&self, change: impl FnOnce(&mut Timestamp)) {
        let mut horizon = self.term.horizon.lock();
        change(&mut horizon);
        self.derive_words(*horizon);
    }

    /// Stores the words that follow from the limit and the horizon. The caller holds the mutex.
    #[inline(never)]
    fn derive_words(&self, horizon: Timestamp) {
        let term = &self.term;
        let limit = term.limit.load();
        let safe = self.safe_tick();
        let grants = match limit.min(horizon) {
            ENDLESS => ENDLESS,
            reading => self.saturating_start_of(self.tick_of(reading)),
        };
        let releases = if term.is_by_shard {
            Timestamp::ZERO
        } else {
            self.saturating_start_of(safe)
        };
        let is_distributed = term.is_node || limit != ENDLESS;
        let standalone = if is_distributed {
            Timestamp::ZERO
        } else {
            self.last_end
        };
        term.standalone.store(standalone);
        term.releases.store(releases);
        term.grants.store(grants);
    }

    /// When a tick begins, which may be [`Tick::ENDLESS`].
    fn saturating_start_of(&self, tick: Tick) -> Timestamp {
        Timestamp::from_nanos(tick.0.saturating_mul(self.tick.0))
    }

    /// Begins a term that ends at that reading, or never. No lease of an earlier term is left.
    pub(crate) fn begin_term(&self, end: Timestamp) {
        self.change_term(|_| self.store_term(end, |_, new| new));
    }

    /// Grants and renewals go on until that reading. The deadlines that holders were given stay
    /// valid, even if they are later.
    pub(crate) fn renew_term(&self, end: Timestamp) {
        self.change_term(|_| self.store_term(end, Tick::max));
    }

    /// Renews the term up to that reading. It never gets shorter, and keeps an end.
    pub(crate) fn extend_term(&self, end: Timestamp) {
        self.change_term(|_| {
            let old = self.term.limit.load();
            self.store_term(end.min(self.last_end.minus(Nanos(1))).max(old), Tick::max);
        });
    }

    fn store_term(&self, end: Timestamp, safe: impl Fn(Tick, Tick) -> Tick) {
        let (limit, tick) = if end < self.last_end {
            (end, self.tick_of(end))
        } else {
            (ENDLESS, Tick::ENDLESS)
        };
        let tick = safe(self.safe_tick(), tick);
        self.term.safe.store(tick.0, Ordering::Release);
        self.term.limit.store(limit);
    }

    /// Stops grants and renewals at once. One that is under way may still succeed, and is safe
    /// until the old end.
    pub(crate) fn stop_grants(&self) {
        self.change_term(|_| self.term.limit.store(Timestamp::ZERO));
    }

    /// Sets the horizon, and returns whether it has fallen. The caller holds the write lock of the
    /// map of shards.
    pub(crate) fn set_horizon(&self, new: impl FnOnce(Timestamp) -> Timestamp) -> bool {
        let mut has_fallen = false;
        self.change_term(|horizon| {
            let old = std::mem::replace(horizon, new(*horizon));
            has_fallen = *horizon < old;
        });
        has_fallen
    }

    /// How long the authority lasts from `now`; `None` if it has no end.
    pub(crate) fn authority(&self, now: Timestamp) -> Option<Duration> {
        let limit = self.term.limit.load();
        (limit != ENDLESS).then(|| limit.saturating_duration_since(now))
    }

    /// Whether the authority of the whole engine allows a grant at that reading.
    pub(crate) fn has_authority(&self, now: Timestamp) -> bool {
        let limit = self.term.limit.load();
        limit == ENDLESS || self.tick_of(now) < self.tick_of(limit)
    }

    pub(crate) fn has_term(&self) -> bool {
        self.term.limit.load() != ENDLESS
    }

    #[inline]
    pub(crate) fn has_shard_terms(&self) -> bool {
        self.term.is_by_shard
    }

    /// Whether a lease that is in the table may still not be in force: there is a term, or there
    /// are shards.
    #[inline]
    pub(crate) fn is_distributed(&self) -> bool {
        self.standalone_end() == Timestamp::ZERO
    }

    #[inline]
    pub(super) fn standalone_end(&self) -> Timestamp {
        self.term.standalone.load()
    }

    /// The tick until which no other manager grants a key of this one, or [`Tick::ENDLESS`]. A
    /// shard's own term may end before.
    #[inline]
    pub(crate) fn safe_tick(&self) -> Tick {
        Tick(self.term.safe.load(Ordering::Acquire))
    }

    /// Whether each key that its gate lets through may be granted at that reading.
    #[inline]
    pub(in crate::engine) fn grants_all(&self, now: Timestamp) -> bool {
        now < self.term.grants.load()
    }

    /// A tick before which the term of no lease ends that is granted from now on, unless the
    /// horizon falls.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn horizon_tick(&self) -> Tick {
        match self.term.grants.load() {
            ENDLESS => self.last_tick,
            reading => self.tick_of(reading),
        }
    }

    /// Whether the term of each lease is valid at that reading. If not, the term of its key has to
    /// be checked.
    #[inline]
    pub(crate) fn vouches_for_all(&self, now: Timestamp) -> bool {
        now < self.term.releases.load()
    }
}
