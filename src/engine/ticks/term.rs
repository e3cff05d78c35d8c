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

/// The end of a term that has none.
pub(crate) const ENDLESS: u64 = u64::MAX;

#[derive(Debug)]
pub(super) struct Term {
    /// The reading until which the engine grants and renews; 0 once it has lost the authority.
    limit: AtomicU64,
    /// The tick until which no other manager grants the keys. It stays when the authority is lost.
    safe: AtomicU64,
    /// The first reading at which a grant has to check the term of its key.
    grants: AtomicU64,
    /// The same for a release that says whether its lease was in force.
    releases: AtomicU64,
    /// The last reading from which a deadline may be computed without a check of a term or a shard;
    /// 0 if there is a term or a shard.
    unconfined: AtomicU64,
    /// Each shard has a term of its own.
    is_by_shard: bool,
    is_node: bool,
    /// A reading before which each shard has its term, unless its gate refuses grants.
    horizon: Mutex<u64>,
}

impl Term {
    pub(super) fn endless(last_end: u64) -> Self {
        Self {
            limit: AtomicU64::new(ENDLESS),
            safe: AtomicU64::new(ENDLESS),
            grants: AtomicU64::new(ENDLESS),
            releases: AtomicU64::new(ENDLESS),
            unconfined: AtomicU64::new(last_end),
            is_by_shard: false,
            is_node: false,
            horizon: Mutex::new(ENDLESS),
        }
    }
}

impl Timeline {
    /// The same for the engine of a node, whose shards may have terms of their own.
    pub(crate) fn of_node(mut self, has_shard_terms: bool) -> Self {
        self.term.is_node = true;
        self.term.is_by_shard = has_shard_terms;
        self.change_term(|_| ());
        self
    }

    fn change_term(&self, change: impl FnOnce(&mut u64)) {
        let term = &self.term;
        let mut horizon = term.horizon.lock();
        change(&mut horizon);
        let limit = term.limit.load(Ordering::Acquire);
        let safe = self.safe_tick();
        let start = |tick: u64| tick.saturating_mul(self.tick);
        let grants = match limit.min(*horizon) {
            ENDLESS => ENDLESS,
            reading => start(self.tick_of(reading)),
        };
        let releases = if term.is_by_shard { 0 } else { start(safe) };
        let is_confined = term.is_node || limit != ENDLESS;
        let unconfined = if is_confined { 0 } else { self.last_end };
        term.unconfined.store(unconfined, Ordering::Release);
        term.releases.store(releases, Ordering::Release);
        term.grants.store(grants, Ordering::Release);
    }

    /// Begins a term that ends at that reading, or never. No lease of an earlier term is left.
    pub(crate) fn begin_term(&self, end: u64) {
        self.change_term(|_| self.store_term(end, |_, new| new));
    }

    /// Grants and renewals go on until that reading. The deadlines that holders were given stay
    /// valid, even if they are later.
    pub(crate) fn renew_term(&self, end: u64) {
        self.change_term(|_| self.store_term(end, u64::max));
    }

    /// The same, but the term never gets shorter, and keeps an end.
    pub(crate) fn extend_term(&self, end: u64) {
        self.change_term(|_| {
            let old = self.term.limit.load(Ordering::Acquire);
            self.store_term(end.min(self.last_end - 1).max(old), u64::max);
        });
    }

    fn store_term(&self, end: u64, safe: impl Fn(u64, u64) -> u64) {
        let (limit, tick) = if end < self.last_end {
            (end, self.tick_of(end))
        } else {
            (ENDLESS, ENDLESS)
        };
        let tick = safe(self.safe_tick(), tick);
        self.term.safe.store(tick, Ordering::Release);
        self.term.limit.store(limit, Ordering::Release);
    }

    /// Stops grants and renewals at once. One that is under way may still succeed, and is safe
    /// until the old end.
    pub(crate) fn stop_grants(&self) {
        self.change_term(|_| self.term.limit.store(0, Ordering::Release));
    }

    /// Sets the horizon, and returns whether it has fallen. The caller holds the write lock of the
    /// map of shards.
    pub(crate) fn set_horizon(&self, new: impl FnOnce(u64) -> u64) -> bool {
        let mut has_fallen = false;
        self.change_term(|horizon| {
            let old = std::mem::replace(horizon, new(*horizon));
            has_fallen = *horizon < old;
        });
        has_fallen
    }

    /// How long the authority lasts from `now`; `None` if it has no end.
    pub(crate) fn authority(&self, now: u64) -> Option<Duration> {
        let limit = self.term.limit.load(Ordering::Acquire);
        (limit != ENDLESS).then(|| Duration::from_nanos(limit.saturating_sub(now)))
    }

    /// Whether the authority of the whole engine allows a grant at that reading.
    pub(crate) fn has_authority(&self, now: u64) -> bool {
        let limit = self.term.limit.load(Ordering::Acquire);
        limit == ENDLESS || self.tick_of(now) < self.tick_of(limit)
    }

    pub(crate) fn has_term(&self) -> bool {
        self.term.limit.load(Ordering::Acquire) != ENDLESS
    }

    #[inline]
    pub(crate) fn has_shard_terms(&self) -> bool {
        self.term.is_by_shard
    }

    /// Whether a lease that is in the table may still not be in force: there is a term, or there
    /// are shards.
    #[inline(always)]
    pub(crate) fn is_confined(&self) -> bool {
        self.unconfined_end() == 0
    }

    #[inline(always)]
    pub(super) fn unconfined_end(&self) -> u64 {
        self.term.unconfined.load(Ordering::Acquire)
    }

    /// The tick until which no other manager grants a key of this one, or [`ENDLESS`]. A shard's
    /// own term may end before.
    #[inline]
    pub(crate) fn safe_tick(&self) -> u64 {
        self.term.safe.load(Ordering::Acquire)
    }

    /// Whether each key that its gate lets through may be granted at that reading.
    #[inline(always)]
    pub(in crate::engine) fn grants_all(&self, now: u64) -> bool {
        now < self.term.grants.load(Ordering::Acquire)
    }

    /// A tick before which the term of no lease ends that is granted from now on, unless the
    /// horizon falls.
    #[inline(always)]
    pub(crate) fn horizon_tick(&self) -> u64 {
        match self.term.grants.load(Ordering::Acquire) {
            ENDLESS => self.last_tick,
            reading => self.tick_of(reading),
        }
    }

    /// Whether the term of each lease is valid at that reading. If not, the term of its key has to
    /// be checked.
    #[inline(always)]
    pub(crate) fn vouches_for_all(&self, now: u64) -> bool {
        now < self.term.releases.load(Ordering::Acquire)
    }
}
