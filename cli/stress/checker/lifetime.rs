//! The bounds on the end of a lease.

use std::fmt::Debug;
use std::time::{Duration, Instant};

use tenure::Timestamp;

use crate::stress::tally::Violation;

/// A lag up to this is below the resolution of a manager's clock, and may be an error of
/// measurement.
const IGNORED_LAG: Duration = Duration::from_micros(500);

/// The error is a violation with its description.
pub(in crate::stress) type Checked = Result<(), (Violation, String)>;

/// The time of a subject. By default it keeps real time, on a clock that can't be read.
pub(in crate::stress) trait Clock: Debug + Sync {
    /// The time on the clock of its deadlines. `None` if it has no single one that can be read.
    fn now(&self) -> Option<Timestamp> {
        None
    }

    /// The most that a TTL from now may be short in real time. The arguments were just read, in
    /// this order.
    fn lag(&self, _now: Option<Timestamp>, _real: Instant) -> Duration {
        Duration::ZERO
    }
}

/// The earliest end of a lease, in real time and on the subject's clock.
#[derive(Clone, Copy, Debug)]
pub(in crate::stress) struct Lifetime {
    pub(super) clock: &'static dyn Clock,
    /// The time and the lag of that clock before the acquisition.
    begun: Option<Timestamp>,
    pub(super) lag: Duration,
    pub(super) real_end: Instant,
    end: Option<Timestamp>,
    /// `end` is also the latest end.
    is_fixed: bool,
    /// Not even the crash of its node ends it before.
    pub(super) safe_until: Instant,
}

impl Lifetime {
    /// Reads the clocks, before a call that grants or renews a lease for `ttl`.
    pub(in crate::stress) fn from_now(clock: &'static dyn Clock, ttl: Duration) -> Self {
        let (now, real) = (clock.now(), Instant::now());
        let lag = clock.lag(now, real);
        let excused = lag * u32::from(lag > IGNORED_LAG);
        Self {
            clock,
            begun: now,
            lag,
            real_end: real + ttl.saturating_sub(excused),
            end: now.map(|now| now.saturating_add(ttl)),
            is_fixed: false,
            safe_until: real,
        }
    }

    /// The earliest end on the subject's clock.
    pub(in crate::stress) fn end(&self) -> Option<Timestamp> {
        self.end
    }

    /// The time for which the lease must still last.
    pub(in crate::stress) fn left(&self) -> Duration {
        let real = self.real_end.saturating_duration_since(Instant::now());
        let ends = self.end.zip(self.clock.now());
        ends.map_or(real, |(end, now)| {
            real.max(end.saturating_duration_since(now))
        })
    }

    /// Checks and records a deadline that the subject has named.
    pub(in crate::stress) fn set_deadline(
        &mut self,
        deadline: Timestamp,
        is_fixed: bool,
    ) -> Checked {
        let Some(end) = self.end else {
            return Ok(());
        };
        self.end = Some(deadline);
        self.is_fixed = is_fixed;
        early("its deadline is", end.saturating_duration_since(deadline))
    }

    /// The deadline may have moved without an answer that names it.
    pub(in crate::stress) fn unfix(&mut self) {
        self.is_fixed = false;
    }

    /// A call that began at `begun` has found the lease live, and may have named its deadline.
    pub(in crate::stress) fn was_live(
        &mut self,
        begun: Option<Timestamp>,
        deadline: Option<Timestamp>,
    ) -> Checked {
        let latest = if self.is_fixed { self.end } else { deadline };
        if let (Some(begun), Some(latest)) = (begun, latest)
            && begun >= latest
        {
            let late = begun.saturating_duration_since(latest);
            return Err((
                Violation::Resurrection,
                format!("live {late:?} past its deadline"),
            ));
        }
        match deadline {
            Some(deadline) if !self.is_fixed => self.set_deadline(deadline, false),
            _ => Ok(()),
        }
    }

    /// A renewal has succeeded. `renewal` was read before it.
    pub(in crate::stress) fn renew(
        &mut self,
        renewal: Self,
        deadline: Option<Timestamp>,
    ) -> Checked {
        let in_time = self.was_live(renewal.begun, deadline);
        self.real_end = self.real_end.max(renewal.real_end);
        self.end = self.end.max(renewal.end);
        let named = deadline.map_or(Ok(()), |deadline| {
            self.set_deadline(deadline, self.is_fixed)
        });
        in_time.and(named)
    }

    /// The subject has just said that the lease is over. `was_interrupted` is asked after the
    /// clocks.
    pub(in crate::stress) fn is_over(&mut self, was_interrupted: impl FnOnce() -> bool) -> Checked {
        let left = self.left();
        if left.is_zero() || was_interrupted() {
            return self.ends_by(Instant::now());
        }
        // One early end counts once.
        *self = Self::from_now(self.clock, Duration::ZERO);
        early("over", left)
    }

    /// A node has said that the lease ends at that time or before.
    pub(super) fn ends_by(&mut self, end: Instant) -> Checked {
        let lost = self.safe_until.saturating_duration_since(end);
        self.safe_until = self.safe_until.min(end);
        early("it ends", lost)
    }
}

fn early(what: &str, by: Duration) -> Checked {
    if by.is_zero() {
        return Ok(());
    }
    Err((
        Violation::EarlyExpiry,
        format!("{what} {by:?} before its end"),
    ))
}
