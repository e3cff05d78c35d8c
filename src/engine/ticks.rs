//! Time in ticks: the only place that converts between the clock's nanoseconds and the ticks of the
//! table and the wheel.
//!
//! Tick `t` begins at `t * tick` nanoseconds. A lease with deadline `d` is live in every tick below
//! `d`. A deadline is rounded up to a tick, and lengthened by the clock's resolution, because a
//! reading may lag by that much. So a lease lasts for its TTL or longer, and never shorter (I3).

mod term;

use std::sync::Arc;
use std::time::Duration;

use self::term::TermLimits;
use crate::clock::{Clock, CoarseClock};
use crate::sync::{AtomicU64, Ordering};
use crate::table::WantedDeadline;
use crate::types::{Nanos, Tick, Timestamp};

/// The last tick that a deadline may have, counted from the start. The wheel's words hold 42 bits.
/// That is 139 years with a tick of 1 ms, and 13.9 years with the shortest tick, 100 microseconds.
pub(crate) const LAST_TICK: u64 = (1 << 42) - (1 << 22);
const _: () = assert!(LAST_TICK <= crate::wheel::LAST_NOW);

/// More seconds than the greatest TTL of any manager, and few enough for nanoseconds in 64 bits.
const MAX_SECS: u64 = 1 << 33;

/// How late a thread may notice that the machine was suspended.
const LONGEST_SLEEP: Duration = Duration::from_secs(1);

/// A duration in nanoseconds, or [`Nanos::MAX`] if it is longer.
#[inline]
pub(crate) fn nanos(length: Duration) -> Nanos {
    Nanos(u64::try_from(length.as_nanos()).unwrap_or(u64::MAX))
}

#[derive(Debug)]
enum ClockSource {
    /// Never goes backwards.
    Coarse(CoarseClock),
    Other(Arc<dyn Clock>),
}

/// Why a TTL is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BadTtl {
    TooShort {
        min: Duration,
    },
    TooLong {
        max: Duration,
    },
    /// The TTL is valid, but the manager has no authority to grant or renew anything.
    NoAuthority,
}

/// A renewal: the deadline that it wants, and the clock reading that it counts from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TimedRenewal<'a> {
    time: &'a Timeline,
    now: Timestamp,
    /// The wanted deadline is the tick of this reading.
    end: Timestamp,
}

impl WantedDeadline for TimedRenewal<'_> {
    #[inline]
    fn is_met_by(&self, deadline: Tick) -> bool {
        // The wanted deadline is after `now`, so a deadline that is not earlier is after `now` too.
        // The comparison is `end / tick <= deadline`, without a division:
        self.end.nanos_since(self.time.start_of(deadline)) < self.time.tick
    }

    #[inline]
    fn later_than(&self, deadline: Tick) -> Option<Tick> {
        let wanted = self.time.tick_of(self.end);
        (self.time.is_before(self.now, deadline) && deadline < wanted).then_some(wanted)
    }

    #[inline]
    fn at_least(&self, deadline: Tick) -> Option<Tick> {
        let wanted = self.time.tick_of(self.end).max(deadline);
        self.time.is_before(self.now, deadline).then_some(wanted)
    }

    #[inline]
    fn ticks(&self) -> (Tick, Tick) {
        (self.time.tick_of(self.now), self.time.tick_of(self.end))
    }
}

/// The manager's clock, cut into ticks.
#[derive(Debug)]
pub(crate) struct Timeline {
    /// The coarse clock. If the manager has another clock, this one never ticks. So a reading is
    /// tried here first, without a check which clock it is.
    ticking: CoarseClock,
    source: ClockSource,
    tick: Nanos,
    /// `floor((2^64 - 1) / tick)`.
    reciprocal: u64,
    /// Added to each TTL: the clock's resolution, and one tick less a nanosecond for rounding up.
    slack: Nanos,
    /// The highest reading so far, for a clock that might go backwards.
    highest: AtomicU64,
    /// The tick of the first reading. No reading is earlier.
    start: Tick,
    min_ttl: Duration,
    max_ttl: Duration,
    /// The highest reading from which a deadline may be computed.
    last_end: Timestamp,
    last_tick: Tick,
    term: TermLimits,
    /// The clock may go on while the machine is suspended.
    counts_suspend: bool,
    /// The shortest TTL, and by how much the longest exceeds it.
    min_nanos: Nanos,
    range_nanos: Nanos,
}

impl Timeline {
    pub(crate) fn new(
        clock: Arc<dyn Clock>,
        tick: Nanos,
        min_ttl: Duration,
        max_ttl: Duration,
    ) -> Self {
        let resolution = nanos(clock.resolution());
        let (ticking, source) = match clock.as_coarse() {
            Some(coarse) => (coarse.clone(), ClockSource::Coarse(coarse.clone())),
            None => (CoarseClock::stopped(), ClockSource::Other(clock)),
        };
        let mut time = Self {
            ticking,
            source,
            tick,
            reciprocal: u64::MAX / tick.0,
            slack: resolution.saturating_add(tick - Nanos(1)),
            highest: AtomicU64::new(0),
            start: Tick::ZERO,
            min_ttl,
            max_ttl,
            last_end: Timestamp::ZERO,
            last_tick: Tick::ZERO,
            term: TermLimits::endless(Timestamp::ZERO),
            counts_suspend: false,
            min_nanos: Nanos(min_ttl.as_nanos() as u64),
            range_nanos: nanos(max_ttl.saturating_sub(min_ttl)),
        };
        time.start = time.current_tick();
        // To the end of that tick.
        let last = time.start.saturating_add(LAST_TICK);
        time.last_end =
            Timestamp::from_nanos(last.0.saturating_mul(tick.0)).saturating_plus(tick - Nanos(1));
        time.last_tick = time.tick_of(time.last_end);
        time.term = TermLimits::endless(time.last_end);
        time
    }

    /// Notes that the clock goes on while the machine is suspended.
    pub(crate) fn counting_suspend(mut self) -> Self {
        self.counts_suspend = true;
        self
    }

    /// How long a thread may sleep if it has work after `left`.
    pub(crate) fn max_sleep(&self, left: Duration) -> Duration {
        // The system's timers stand still while the machine is suspended. With one long sleep, work
        // that has become due meanwhile would wait for the rest of that sleep.
        if self.counts_suspend && !self.is_simulated() {
            left.min(LONGEST_SLEEP)
        } else {
            left
        }
    }

    /// Whether a thread can sleep until one of the clock's readings.
    pub(crate) fn is_real_time(&self) -> bool {
        match &self.source {
            ClockSource::Coarse(clock) => clock.is_real_time(),
            ClockSource::Other(clock) => clock.is_real_time(),
        }
    }

    /// Whether each run has to give the same results.
    pub(crate) fn is_simulated(&self) -> bool {
        matches!(&self.source, ClockSource::Other(clock) if clock.is_simulated())
    }

    #[inline]
    pub(crate) fn is_coarse(&self) -> bool {
        matches!(self.source, ClockSource::Coarse(_))
    }

    /// The tick at which the clock was read first.
    pub(crate) fn start(&self) -> Tick {
        self.start
    }

    /// The clock's reading, never less than an earlier one.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn now(&self) -> Timestamp {
        match self.ticking.ticked() {
            Some(nanos) => Timestamp::from_nanos(nanos),
            None => self.now_slow(),
        }
    }

    /// The clock's reading, if one load is enough. If not, a number that is not below
    /// [`now`](Self::now), and equals no reading that a deadline was made of. So a fast path
    /// compares it without another test, and falls back if that fails.
    #[inline]
    pub(crate) fn now_at_most(&self) -> Timestamp {
        Timestamp::from_nanos(self.ticking.at_most())
    }

    /// A number that is before that tick if and only if the clock's reading is. It is that reading,
    /// unless the clock is coarse and the tick is over a century ahead.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn now_for(&self, tick: Tick) -> Timestamp {
        let at_most = self.now_at_most();
        if self.is_before(at_most, tick) {
            at_most
        } else {
            self.now_slow()
        }
    }

    #[cold]
    #[inline(never)]
    fn now_slow(&self) -> Timestamp {
        match &self.source {
            ClockSource::Coarse(clock) => clock.now(),
            ClockSource::Other(clock) => self.clamp(clock.now()),
        }
    }

    /// The clock's reading, as fresh as it can be read, and never less than an earlier one.
    #[inline(never)]
    pub(crate) fn precise_now(&self) -> Timestamp {
        match &self.source {
            ClockSource::Coarse(clock) => clock.precise_now(),
            ClockSource::Other(clock) => self.clamp(clock.precise_now()),
        }
    }

    fn clamp(&self, now: Timestamp) -> Timestamp {
        let highest = Timestamp::from_nanos(self.highest.load(Ordering::Acquire));
        if now <= highest {
            return highest;
        }
        let highest = self.highest.fetch_max(now.as_nanos(), Ordering::AcqRel);
        Timestamp::from_nanos(highest).max(now)
    }

    /// The tick of a reading.
    #[inline]
    pub(crate) fn tick_of(&self, reading: Timestamp) -> Tick {
        Tick(self.ticks_in(reading.since_origin()))
    }

    /// The tick of the clock's reading.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn current_tick(&self) -> Tick {
        self.tick_of(self.now())
    }

    /// The number of whole ticks in a length of time.
    #[inline]
    pub(crate) fn ticks_in(&self, Nanos(nanos): Nanos) -> u64 {
        // The product falls short of `nanos / tick` by less than one, so the quotient is too low by
        // one at most.
        let quotient = ((u128::from(nanos) * u128::from(self.reciprocal)) >> 64) as u64;
        quotient + u64::from(nanos - quotient * self.tick.0 >= self.tick.0)
    }

    /// When a tick begins. This does not overflow for a deadline, which was computed from a 64-bit
    /// reading.
    #[inline]
    pub(crate) fn start_of(&self, tick: Tick) -> Timestamp {
        Timestamp::from_nanos(tick.0.wrapping_mul(self.tick.0))
    }

    /// Whether a reading is before a tick.
    #[inline]
    pub(crate) fn is_before(&self, reading: Timestamp, tick: Tick) -> bool {
        reading < self.start_of(tick)
    }

    /// The time from the reading to the deadline, in nanoseconds, not yet rounded down to a tick.
    #[inline]
    fn length(&self, ttl: Duration) -> Result<Nanos, BadTtl> {
        if ttl.as_secs() > MAX_SECS {
            return Err(self.bad_ttl(ttl));
        }
        let nanos = ttl.as_secs() * 1_000_000_000 + u64::from(ttl.subsec_nanos());
        if nanos.wrapping_sub(self.min_nanos.0) > self.range_nanos.0 {
            return Err(self.bad_ttl(ttl));
        }
        Ok(Nanos(nanos).saturating_add(self.slack))
    }

    /// The tick at which a lease of `ttl` is over that is granted at the reading `now`. If shards
    /// have terms, a slow path asks
    /// [`TermHandler::deadline`](super::authority::TermHandler::deadline) instead.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn deadline(&self, now: Timestamp, ttl: Duration) -> Result<Tick, BadTtl> {
        let deadline = self.deadline_of(now, ttl)?;
        if self.grants_all(now) {
            Ok(deadline)
        } else {
            Err(BadTtl::NoAuthority)
        }
    }

    /// The tick at which a lease of `ttl` is over that is granted at the reading `now`, whatever
    /// the term is.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn deadline_of(&self, now: Timestamp, ttl: Duration) -> Result<Tick, BadTtl> {
        Ok(self.tick_of(self.renewal(now, ttl)?.end))
    }

    /// The tick at which a lease is over that has `left` nanoseconds left at the reading `now`;
    /// `None` if that is after the last tick. Rounded up as for a grant, but without the limits of
    /// TTLs.
    pub(crate) fn resumed(&self, now: Timestamp, left: Nanos) -> Option<Tick> {
        let end = now.checked_plus(left)?.checked_plus(self.slack)?;
        (end <= self.last_end).then(|| self.tick_of(end))
    }

    /// The deadline of a renewal whatever the term is, with the division left for later.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn renewal(
        &self,
        now: Timestamp,
        ttl: Duration,
    ) -> Result<TimedRenewal<'_>, BadTtl> {
        match now.checked_plus(self.length(ttl)?) {
            Some(end) if end <= self.last_end => Ok(TimedRenewal {
                time: self,
                now,
                end,
            }),
            _ => Err(self.out_of_time(now)),
        }
    }

    /// The deadline of a renewal, if the TTL is in range and the engine has neither a term nor
    /// shards.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn plain_renewal(&self, now: Timestamp, ttl: Duration) -> Option<TimedRenewal<'_>> {
        // First, so that a distributed engine does not convert the TTL twice.
        let left = self
            .standalone_end()
            .as_nanos()
            .checked_sub(now.as_nanos())?;
        let length = self.length(ttl).ok()?;
        (length.0 <= left).then(|| TimedRenewal {
            time: self,
            now,
            end: Timestamp::from_nanos(now.as_nanos() + length.0),
        })
    }

    pub(crate) fn shortest_ttl(&self) -> Duration {
        self.min_ttl
    }

    /// The TTL in range that is nearest to this one.
    pub(crate) fn nearest_ttl(&self, ttl: Duration) -> Duration {
        ttl.min(self.max_ttl).max(self.min_ttl)
    }

    #[cold]
    fn bad_ttl(&self, ttl: Duration) -> BadTtl {
        if ttl < self.min_ttl {
            BadTtl::TooShort { min: self.min_ttl }
        } else {
            BadTtl::TooLong { max: self.max_ttl }
        }
    }

    #[cold]
    fn out_of_time(&self, now: Timestamp) -> BadTtl {
        let left = self.last_end.nanos_since(now).saturating_sub(self.slack);
        BadTtl::TooLong {
            max: left.to_duration(),
        }
    }

    /// The time from `now` to the start of `tick`.
    pub(crate) fn until(&self, tick: Tick, now: Timestamp) -> Duration {
        self.nanos_until(tick, now).to_duration()
    }

    /// The time from `now` to the start of `tick`, in nanoseconds.
    #[inline]
    pub(crate) fn nanos_until(&self, tick: Tick, now: Timestamp) -> Nanos {
        self.start_of(tick).nanos_since(now)
    }

    /// The last tick that a deadline may have.
    pub(crate) fn last_tick(&self) -> Tick {
        self.last_tick
    }

    /// The first tick that begins `length` or longer after the start of `tick`.
    pub(crate) fn after(&self, tick: Tick, length: Duration) -> Tick {
        let ticks = nanos(length).0.div_ceil(self.tick.0);
        tick.saturating_add(ticks).min(self.last_tick())
    }

    /// The tick that comes one of `parts` equal parts of `length` after `tick`, and one tick or
    /// more.
    #[inline]
    pub(crate) fn part(&self, tick: Tick, length: Duration, parts: u32) -> Tick {
        let ticks = self.ticks_in(Nanos(nanos(length).0 / u64::from(parts)));
        tick.saturating_add(ticks.max(1)).min(self.last_tick())
    }

    /// The time that comes half of `length` after `now`, and two ticks or more.
    #[inline]
    pub(crate) fn halfway(&self, now: Timestamp, length: Duration) -> Timestamp {
        now.saturating_plus(Nanos(
            (nanos(length).0 / 2).max(self.tick.0.saturating_mul(2)),
        ))
    }

    pub(crate) fn tick(&self) -> Duration {
        self.tick.to_duration()
    }

    /// How far a reading may lag.
    pub(crate) fn resolution(&self) -> Duration {
        (self.slack - (self.tick - Nanos(1))).to_duration()
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
