//! The dates at which runs are due.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::JobError;

/// The milliseconds since 1970. The date at which a run is due is its name on all machines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Date(pub(super) u64);

impl Date {
    /// The end of the year 9999, which the `SystemTime` of each system can hold.
    pub(super) const LAST: Self = Self(253_402_300_799_999);

    /// The last date that is not after that time.
    pub(super) fn of(time: SystemTime) -> Self {
        let passed = time.duration_since(UNIX_EPOCH).unwrap_or_default();
        Self(passed.as_millis().min(Self::LAST.0.into()) as u64)
    }

    pub(super) fn time(self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.0)
    }

    pub(super) fn minus(self, millis: u64) -> Self {
        Self(self.0.saturating_sub(millis))
    }
}

type Next = dyn Fn(SystemTime) -> Option<SystemTime> + Send + Sync;

/// The dates at which the runs of a [`Job`](super::Job) are due.
///
/// They are rounded up to a millisecond, and end with the year 9999.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use tenure::recipes::Schedule;
///
/// // At 00:00, 00:15, 00:30, and so on.
/// let often = Schedule::every(Duration::from_mins(15));
/// // At 03:00 UTC.
/// let nightly = Schedule::every(Duration::from_hours(24)).offset(Duration::from_hours(3));
/// ```
#[derive(Clone)]
pub struct Schedule(Arc<Next>);

impl Schedule {
    /// A run at each multiple of `period` since 1970-01-01 00:00 UTC, which was a Thursday.
    ///
    /// With a period of zero, the job's calls fail with [`JobError::BadSchedule`].
    #[must_use]
    pub fn every(period: Duration) -> Self {
        Self::from_fn(move |after| {
            let remainder = |length: Duration| {
                let nanos = length.as_nanos().checked_rem(period.as_nanos());
                Duration::from_nanos_u128(nanos.unwrap_or(0))
            };
            // An offset may lead to a time before 1970.
            let since_last = match after.duration_since(UNIX_EPOCH) {
                Ok(passed) => remainder(passed),
                Err(early) => remainder(period.saturating_sub(remainder(early.duration()))),
            };
            after.checked_add(period.saturating_sub(since_last))
        })
    }

    /// A schedule of your own, such as a cron expression in a time zone.
    ///
    /// `next` returns the first due time that is later than its argument, or `None` if there is
    /// none. It must depend on nothing else, so that all machines get the same answers. A lookup of
    /// the job calls it about once for each run that may be [caught up](super::Job::catch_up), and
    /// some dozen times more.
    #[must_use]
    pub fn from_fn(
        next: impl Fn(SystemTime) -> Option<SystemTime> + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(next))
    }

    /// Makes each run due so much later.
    #[must_use]
    pub fn offset(self, offset: Duration) -> Self {
        Self::from_fn(move |after| self.0(after.checked_sub(offset)?)?.checked_add(offset))
    }

    /// The first run after that date.
    pub(super) fn after(&self, date: Date) -> Result<Option<Date>, JobError> {
        let after = date.time();
        let Some(next) = self.0(after) else {
            return Ok(None);
        };
        let gap = next.duration_since(after).unwrap_or_default();
        if gap.is_zero() {
            return Err(JobError::BadSchedule { after });
        }
        let due = u128::from(date.0) + gap.as_nanos().div_ceil(1_000_000);
        Ok((due <= Date::LAST.0.into()).then_some(Date(due as u64)))
    }

    /// The last `count` runs that are due after `floor` and by `now`, the oldest first.
    ///
    /// A schedule only goes forwards. So this doubles the span before `now` until it has enough
    /// runs, and a long downtime costs no step for each run that it has missed.
    pub(super) fn latest(
        &self,
        count: usize,
        floor: Date,
        now: Date,
    ) -> Result<Vec<Date>, JobError> {
        let mut runs = VecDeque::new();
        let mut searched_from = now;
        let mut span = 1;
        while runs.len() < count && searched_from > floor {
            let from = now.minus(span).max(floor);
            let mut earlier = VecDeque::new();
            let mut last = from;
            while let Some(due) = self.after(last)?.filter(|&due| due <= searched_from) {
                earlier.push_back(due);
                if earlier.len() + runs.len() > count {
                    earlier.pop_front();
                }
                last = due;
            }
            earlier.append(&mut runs);
            runs = earlier;
            searched_from = from;
            span *= 2;
        }
        Ok(runs.into())
    }
}

impl fmt::Debug for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Schedule").finish_non_exhaustive()
    }
}
